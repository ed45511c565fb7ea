"""Nodes and drives that return with stale state."""

import contextlib
import http.client
import itertools
import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import assert_equal, sign, wait_until
from harness.cluster.faults import rounds_for
from harness.cluster.lab import Lab, Node, bind_mount_prefix
from harness.cluster.load import SHORT_TIMEOUTS
from harness.cluster.probes import wait_for_warning, write_until_success
from harness.cluster.state import assert_state_command_fails, run_state_command
from harness.dataset import fill, verify
from harness.healing import wait_healed
from harness.mounts import log_contains


def read(node, bucket, key):
    """Returns the content, the error status, or None after a connection error."""
    with contextlib.suppress(OSError, http.client.HTTPException):
        status, _, data = node.signed_request("GET", f"/{bucket}/{key}")
        return data if status == 200 else status


@pytest.mark.root
@pytest.mark.min_nodes(3)
def test_replaced_node_that_resumes_serves_no_stale_data():
    """It forms a majority with a node that missed a write, while the nodes that have the write are down."""
    with Lab(3, 1, network=True) as lab:
        first, second, old = lab.start().nodes
        bucket = first.bucket()
        first.s3.put_object(Bucket=bucket, Key="key", Body=b"old")
        lab.wait_healed()
        old.pause()
        lab.network.join(4, old.number)
        new = Node(4, old.host, old.port, 1)
        lab.cleanup.push(new.__exit__)
        new.arguments, new.command_prefix = (
            lab.arguments,
            (*lab.network.command_prefix(4), *bind_mount_prefix(new.drives[0], old.drives[0])),
        )
        lab.network.plug(new, instead_of=old)
        for node in (new.start(), first, second):
            wait_healed(node)
        second.pause()
        for key in ("key", "fresh"):
            write_until_success(first.client(**SHORT_TIMEOUTS), bucket, key, time.monotonic())
        acknowledged = {bucket, *(first.bucket() for _ in range(6))}
        first.kill()
        new.kill()
        lab.network.plug(old, instead_of=new)
        second.resume()
        old.resume()
        for _ in rounds_for(12):
            for node, key in itertools.product((second, old), ("key", "fresh")):
                got = read(node, bucket, key)
                assert_equal(
                    got in (key.encode(), 503, None),
                    True,
                    f"GET {key} through {node} returns current data or fails: {got}",
                )
        first.start()
        # A leader tells it about the admission, unless a peer has reported the successor's writes first.
        wait_for_warning(old, "another drive was admitted|drive has lost acknowledged writes")
        old.kill()
        for key in ("key", "fresh"):
            wait_until(f"{key} is readable", lambda: read(second, bucket, key) == key.encode(), 60)
        for node in (first, second):
            assert {entry["Name"] for entry in node.s3.list_buckets()["Buckets"]} == acknowledged


@pytest.mark.min_nodes(4)
def test_upload_fails_if_its_bucket_was_deleted_while_the_node_was_paused():
    with Lab(4, 1) as lab, contextlib.ExitStack() as opened:
        lab.start().wait_healed()
        deleter = lab.leader()
        sleeper, bucket, data, uploads = lab.others(deleter)[0], deleter.bucket(), b"x" * 1000, []
        for number in range(32):
            upload = opened.enter_context(
                contextlib.closing(http.client.HTTPConnection(sleeper.host, sleeper.port, timeout=40))
            )
            path = f"/{bucket}/k{number}"
            upload.request(
                "PUT", path, data[:1], {**sign("PUT", sleeper.address, path, "", {}, data), "Content-Length": len(data)}
            )
            uploads.append(upload)
        time.sleep(0.5)
        sleeper.pause()
        wait_until("the bucket is deleted", lambda: deleter.signed_request("DELETE", f"/{bucket}")[0] == 204, 60)
        grants = lambda: sum(node.log.read_text().count("granted slot leases") for node in lab.nodes)  # noqa: E731
        before, sent = grants(), 1
        sleeper.resume()
        # Trickle the bodies until the resumed node holds leases again.
        while grants() == before and sent < 120:
            time.sleep(0.5)
            for upload in uploads:
                upload.send(b"x")
            sent += 1
        assert_equal(grants() > before, True, "the resumed node was granted leases")
        for upload in uploads:
            upload.send(data[sent:])
        # 404 once the node has applied the deletion, because it authorizes again after the body.
        assert_equal({upload.getresponse().status for upload in uploads} - {404, 503}, set(), "unexpected statuses")


@pytest.mark.root
@pytest.mark.min_nodes(4)
def test_delete_after_a_partition_uses_current_bucket_state():
    """During the partition, one bucket becomes versioned and another is recreated."""

    def delete(bucket, key, pause):
        time.sleep(pause)
        with contextlib.suppress(OSError):
            return cut.signed_request("DELETE", f"/{bucket}/{key}")[0]

    with Lab(4, 1, network=True) as lab, ThreadPoolExecutor(64) as pool:
        lab.start().wait_healed()
        writer = lab.leader()
        cut, keys = lab.others(writer)[0], [f"k{number}" for number in range(30)]
        versioned, recreated = writer.bucket(), writer.bucket()
        lab.network.partition([cut], lab.others(cut))
        wait_until("the bucket is deleted", lambda: writer.signed_request("DELETE", f"/{recreated}")[0] == 204, 60)
        writer.s3.create_bucket(Bucket=recreated)
        for bucket, key in itertools.product((versioned, recreated), keys):
            write_until_success(writer.s3, bucket, key, time.monotonic())
        writer.s3.put_bucket_versioning(Bucket=versioned, VersioningConfiguration={"Status": "Enabled"})
        responses = {
            (bucket, key): pool.submit(delete, bucket, key, number / 10)
            for number, key in enumerate(keys)
            for bucket in (versioned, recreated)
        }
        time.sleep(1)
        lab.network.heal()
        deleted = [position for position, response in responses.items() if response.result() == 204]
        assert_equal(
            {read(writer, *position) for position in deleted} - {404},
            set(),
            "GET results other than 404 after acknowledged deletions",
        )
        assert_equal(
            len(writer.s3.list_object_versions(Bucket=versioned).get("Versions", [])),
            len(keys),
            "number of versions in the versioned bucket",
        )


@pytest.mark.root
@pytest.mark.min_nodes(4)
def test_stale_bucket_state_does_not_cause_a_false_404():
    """The node regains read quorum but not Raft. One bucket was recreated and another is unchanged."""
    with Lab(4, 1, network=True) as lab:
        lab.start().wait_healed()
        writer = lab.leader()
        cut, _, third = lab.others(writer)
        same, recreated = writer.bucket(), writer.bucket()
        writer.s3.put_object(Bucket=same, Key="key", Body=b"key")
        lab.wait_healed()
        # Two of four drives can serve only records that are marked committed.
        time.sleep(2)
        lab.network.partition([cut], lab.others(cut))
        wait_until("the bucket is deleted", lambda: writer.signed_request("DELETE", f"/{recreated}")[0] == 204, 60)
        writer.s3.create_bucket(Bucket=recreated)
        write_until_success(writer.s3, recreated, "key", time.monotonic())
        leader = lab.leader()
        for node in (writer, third if leader in (writer, cut) else leader):
            node.kill()
        lab.network.heal()
        wait_until("a missing key returns 404", lambda: read(cut, same, "never") == 404, 60)
        for path in ("key", ""):
            got = read(cut, recreated, path)
            assert_equal(
                got in (503, None) or got != 404 and b"key" in got,
                True,
                f"GET /{path} in the recreated bucket is not a false 404: {got}",
            )
        lab.clear_faults()
        wait_until("the recreated bucket is readable", lambda: read(cut, recreated, "key") == b"key", 60)


@pytest.mark.min_nodes(4)
def test_rolled_back_drive_is_detected_on_a_full_restart(plan):
    """With a node that was offline, it would form a read quorum that lacks the latest keys."""

    def watch(node):
        return {read(node, bucket, key) for _ in rounds_for(6) for key in keys}

    with Lab(4, 1) as lab:
        rolled_back, writer, _, offline = lab.start().nodes
        drive, copy = rolled_back.drives[0], rolled_back.home / "copy"
        for round_number in range(2 * plan.rounds):
            bucket, keys = writer.bucket(), [f"k{number}" for number in range(3)]
            lab.wait_healed()
            offline.kill()
            write_until_success(writer.client(**SHORT_TIMEOUTS), bucket, "first", time.monotonic())
            rolled_back.pause()
            subprocess.run(["cp", "-a", drive, copy], check=True)
            rolled_back.resume()
            # Each log batch records the positions that the drive's peers had acknowledged.
            for key in [*keys, "later", "last"]:
                time.sleep(0.5)
                writer.s3.put_object(Bucket=bucket, Key=key, Body=b"acknowledged")
            lab.kill()
            shutil.rmtree(drive)
            copy.rename(drive)
            position = len(rolled_back.log.read_text())
            rolled_back.spawn()
            # In every other round, the node stops waiting for its peers and loads the cluster state first.
            time.sleep(3 * (round_number % 2))
            for node in lab.others(rolled_back):
                node.spawn()
            with ThreadPoolExecutor() as pool:
                assert_equal(
                    set().union(*pool.map(watch, (rolled_back, offline))) - {b"acknowledged", 503, None},
                    set(),
                    "stale or incorrect responses",
                )
            lab.clear_faults()
            assert_equal(
                "drive has lost acknowledged writes" in rolled_back.log.read_text()[position:],
                True,
                "the rollback is detected",
            )
        assert_equal(
            [log_contains(node, "lost acknowledged writes") for node in lab.others(rolled_back)],
            [False] * 3,
            "other nodes falsely report a rollback",
        )


def restore_staggered_copies(lab, parts, change):
    """Copies each (node, drives) entry at a different time, kills all nodes and restores the copies."""
    for number, (node, drives) in enumerate(parts):
        # Each log batch records the positions that the drive's peers had acknowledged.
        for step in range(3):
            change(f"k{number}{step}")
            time.sleep(0.5)
        node.pause()
        for drive in drives:
            subprocess.run(["cp", "-a", drive, f"{drive}.copy"], check=True)
        node.resume()
    lab.kill()
    for drive in lab.front.drives:
        shutil.rmtree(drive)
        shutil.move(f"{drive}.copy", drive)


def check_stale_drive_recovery(lab, parts, fail_to_start):
    """The last part is the newest."""
    last = lab.nodes[-1]
    stored, bucket, big = fill(last, 20), last.bucket(), os.urandom(300_000)

    def change(key):
        for name in (key, "again"):
            write_until_success(last.s3, bucket, name, time.monotonic())
        last.s3.put_object(Bucket=bucket, Key=f"{key}-big", Body=big)

    lab.wait_healed()
    restore_staggered_copies(lab, parts, change)
    fail_to_start(bucket, "k00")
    assert_equal(
        "accepted all drives as they are" in run_state_command(last, "recover", "--accept-stale-drives"),
        True,
        "recover reports that it accepted the drives",
    )
    for when in ("trusted", "started again"):
        lab.start()
        for node in lab.nodes:
            verify(node, *stored, f"{when}, through {node}")
            assert_equal(read(node, bucket, "k00-big"), big, "object present in all copies")
        last.s3.put_object(Bucket=bucket, Key="again", Body=when)
        assert_equal(read(lab.nodes[0], bucket, "again"), when.encode(), "object that differed between copies")
        # Each key must be deletable, whether it is intact, lost or rolled back.
        for number, step, end in itertools.product(range(1, len(parts)), range(3), ("", "-big")):
            last.s3.delete_object(Bucket=bucket, Key=f"k{number}{step}{end}")
        lab.wait_healed()
        for node in lab.nodes:
            node.stop()
    return bucket


@pytest.mark.slow
def test_staggered_drive_copies_serve_once_accepted():
    """The second attempt first restores a backup that has no buckets."""

    def fail_to_start(*_):
        node.spawn()
        assert_equal(node.process.wait(30), 1, "exit code with stale drives")
        assert_equal(log_contains(node, "recover --accept-stale-drives"), True, "the error names the remedy")

    def restore(*_):
        fail_to_start()
        assert_equal(
            "recover --accept-stale-drives" in run_state_command(node, "restore", node.home / "backup"),
            True,
            "the error names the remedy",
        )

    for attempt in (fail_to_start, restore):
        with Lab(1, 4) as lab:
            (node,) = lab.start().nodes
            run_state_command(node, "backup", node.address, node.home / "backup")
            check_stale_drive_recovery(lab, [(node, [drive]) for drive in node.drives], attempt)


@pytest.mark.slow
@pytest.mark.min_nodes(4)
def test_staggered_node_copies_serve_once_accepted_and_later_rollbacks_are_detected():
    with Lab(4, 2) as lab:
        first, *_, last = lab.start().nodes

        def fail_to_start(bucket, key):
            for node in lab.nodes:
                node.spawn()
            for node in lab.others(last):
                wait_until(
                    f"{node} detects the rollback", lambda: log_contains(node, "drive has lost acknowledged writes"), 30
                )
            assert_equal(read(last, bucket, key) in (503, None), True, "GET fails while the drives are stale")
            lab.kill()
            # Recovering only the cluster state is not enough.
            run_state_command(last, "recover")
            for node in lab.nodes:
                node.spawn()
            wait_until("the log names the remedy", lambda: log_contains(last, "recover --accept-stale-drives"), 60)
            wait_until("the node responds", lambda: read(last, bucket, key) is not None, 60)
            assert_equal(read(last, bucket, key), 503, "status of GET after recovering only the cluster state")
            lab.kill()

        bucket = check_stale_drive_recovery(lab, [(node, node.drives) for node in lab.nodes], fail_to_start)
        drive, copy = first.drives[0], first.home / "copy"
        subprocess.run(["cp", "-a", drive, copy], check=True)
        lab.start()
        for number in range(3):
            write_until_success(last.s3, bucket, f"later{number}", time.monotonic())
            time.sleep(0.5)
        first.kill()
        assert_state_command_fails(
            r"node \S+:\d+ is running: stop all nodes", first, "recover", "--accept-stale-drives"
        )
        shutil.rmtree(drive)
        copy.rename(drive)
        position = len(first.log.read_text())
        first.start()
        assert_equal(
            "drive; it counts toward quorum after a rebuild" in first.log.read_text()[position:],
            True,
            "the rolled-back drive is scheduled for a rebuild",
        )
