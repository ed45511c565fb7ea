"""Hung and slow disks in a cluster under load."""

import contextlib
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import KIB, assert_equal, body, shard_files, wait_until
from harness.cluster.disks import pausable_disks
from harness.cluster.load import SHORT_TIMEOUTS, Load
from harness.healing import run_census
from harness.mounts import log_contains

SLOW_SECONDS = 2
# The longest allowed write stall: with quorum available, and while the hang is still undetected.
PAUSE_SECONDS, DETECT_SECONDS = 4, 9


def offline_drives(node):
    """Returns the number of drives that the node reports offline."""
    return int(node.metric("minio_cluster_drive_offline_total"))


@contextlib.contextmanager
def hang_disks(node, disks):
    """Hangs the disks, and enters the block once the node has detected it."""
    for disk in disks:
        disk.hang()
    try:
        wait_until(
            f"{len(disks)} hung drives are reported offline",
            lambda: offline_drives(node) == len(disks),
            2 * DETECT_SECONDS,
        )
        yield
    finally:
        for disk in disks:
            disk.resume()
    wait_until("all drives are online again", lambda: offline_drives(node) == 0)


@contextlib.contextmanager
def slow_down_disk(disk):
    """Lets the disk respond only every `SLOW_SECONDS`."""
    end = threading.Event()

    def work():
        while not end.is_set():
            disk.hang()
            end.wait(SLOW_SECONDS)
            disk.resume()
            time.sleep(0.02)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        end.set()
        thread.join()


def longest_stall(acknowledged, since):
    """Returns the longest interval after `since` without an acknowledged write."""
    times = sorted([since, *(finished for finished in list(acknowledged) if finished > since), time.monotonic()])
    return max(later - earlier for earlier, later in zip(times, times[1:]))


@pytest.mark.root
@pytest.mark.timing
@pytest.mark.min_nodes(3)
def test_recently_read_objects_are_readable_while_disks_hang(plan):
    with plan.lab() as lab, pausable_disks(lab.nodes[1]) as disks:
        node, objects = lab.start().nodes[1], {key: body(key, 1025 * KIB) for key in "abcdefgh"}
        s3, bucket = node.client(**{**SHORT_TIMEOUTS, "read_timeout": 30}), node.bucket()

        def read(key):
            assert_equal(s3.get_object(Bucket=bucket, Key=key)["Body"].read(), objects[key], key)

        for key, data in objects.items():
            s3.put_object(Bucket=bucket, Key=key, Body=data)
            read(key)
        for disk in disks[:2]:
            disk.hang()
        # The shard files are already open. A request thread must not block on them.
        with ThreadPoolExecutor(len(objects)) as pool:
            list(pool.map(read, objects))
        for disk in disks:
            disk.resume()


@pytest.mark.root
@pytest.mark.timing
@pytest.mark.min_nodes(4)
def test_objects_written_during_a_hang_do_not_depend_on_a_stopping_node(plan):
    """All drives still count as online, but new objects lack a shard. They get enough parity to be
    read without both the hung disk and a node (decision 0032).
    """
    with plan.lab() as lab, pausable_disks(lab.nodes[1]) as disks, ThreadPoolExecutor(1) as pool:
        lab.start().wait_healed()
        front, leaving, data, keys = lab.nodes[0], lab.nodes[2], body("fragile", 1025 * KIB), []
        s3, bucket = front.client(), front.bucket()

        def put():
            """Writes an object. Returns whether the stopping node received a shard."""
            before = shard_files(*leaving.drives)
            keys.append(f"k{len(keys)}")
            s3.put_object(Bucket=bucket, Key=keys[-1], Body=data)
            return bool(shard_files(*leaving.drives).keys() - before.keys())

        def read(key):
            return s3.get_object(Bucket=bucket, Key=key)["Body"].read()

        # A node that takes over slots must scan them, which the hung disk would delay.
        granted = re.compile(f"granted slot leases .* nodes={len(lab.nodes)}$", re.MULTILINE)
        wait_until("all nodes hold leases", lambda: any(granted.search(node.log.read_text()) for node in lab.nodes), 60)
        lab.wait_safe_to_stop(leaving)
        disks[0].hang()
        assert_equal(put(), True, "the node to be stopped received a shard")
        status, headers, _ = leaving.raw_request("GET", "/minio/health/cluster?maintenance=true")
        assert_equal(
            (status, headers.get("x-sarsen-stop-error")),
            (200, None),
            "maintenance probe status while another node's disk hangs",
        )
        stopping = pool.submit(leaving.stop)
        wait_until("new writes avoid the node", lambda: not put())
        stopping.result()
        assert_equal(
            [key for key in keys if read(key) != data], [], "objects with wrong content after the node stopped"
        )
        disks[0].resume()


@pytest.mark.root
@pytest.mark.timing
@pytest.mark.min_nodes(3)
def test_writes_continue_without_loss_while_disks_hang(plan):
    with plan.lab() as lab, pausable_disks(lab.nodes[1]) as disks:
        lab.start()
        wait_until(
            "every node holds slot leases", lambda: any(log_contains(node, f"nodes={plan.nodes}") for node in lab.nodes)
        )
        node, clients = lab.nodes[1], {str(node): node.client(**SHORT_TIMEOUTS) for node in lab.nodes}
        load = Load(clients, lab.nodes[0].bucket(), f"{plan.seed}/disks")
        for label, fault, pause_max in [
            ("a disk is slow", lambda: slow_down_disk(disks[0]), PAUSE_SECONDS),
            ("a disk hangs", lambda: hang_disks(node, disks[1:2]), PAUSE_SECONDS),
            ("all disks of a node hang", lambda: hang_disks(node, disks), DETECT_SECONDS),
        ]:
            with load:
                time.sleep(1)
                started = time.monotonic()
                with fault():
                    detected = time.monotonic()
                    time.sleep(plan.seconds / 3)
                    first, later = longest_stall(load.acknowledged, started), longest_stall(load.acknowledged, detected)
            print(
                f"       {label}, detected after {detected - started:.1f} s: longest write stall {first:.1f} s, then {later:.1f} s",
                flush=True,
            )
            assert_equal((first < pause_max, later < PAUSE_SECONDS), (True, True), f"{label}: writes continue")
        print(f"       {load.finish()}", flush=True)
        for text in ("drive is not responding", "drive is responding again"):
            assert_equal(log_contains(node, text), True, f"{node} logs {text!r}")
        lab.wait_healed()
        for other in lab.nodes:
            other.stop()
        run_census(lab.front)


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_node_starts_while_one_disk_hangs(plan):
    with plan.lab() as lab, pausable_disks(lab.nodes[1]) as disks:
        node, data = lab.start().nodes[1], body("k", 300 * KIB)
        bucket = node.bucket()
        node.client().put_object(Bucket=bucket, Key="k", Body=data)
        node.kill()
        disks[0].hang()
        node.start()
        assert_equal(node.client().get_object(Bucket=bucket, Key="k")["Body"].read(), data)
        disks[0].resume()
        wait_until("the drive is back online", lambda: offline_drives(node) == 0)
