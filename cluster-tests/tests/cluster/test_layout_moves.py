"""Data survives changes of the layout under load, kills and the loss of hardware."""

import datetime
import shutil
import time

import pytest

from harness import assert_equal, layout, wait_until
from harness.cluster.lab import Lab
from harness.cluster.load import SHORT_TIMEOUTS, Load
from harness.dataset import fill, verify
from harness.events import Receiver, event_rule, put_event_rules
from harness.healing import run_census

VERSIONS = [b"small", bytes(range(256)) * 5000]


def new_lab(nodes, drives, width, parity, **variables):
    lab = Lab(nodes, drives)
    for node in lab.nodes:
        node.variables.update(
            variables, SARSEN_ERASURE_SET_DRIVE_COUNT=str(width), MINIO_STORAGE_CLASS_STANDARD=f"EC:{parity}"
        )
    return lab


def new_load(nodes, **options):
    return Load({str(node): node.client(**SHORT_TIMEOUTS) for node in nodes}, nodes[0].bucket(), "layout", **options)


class Content:
    """Plain objects, locked versions, open uploads, and events that their webhook has not accepted yet."""

    def __init__(self, node, receiver):
        s3, self.receiver, self.stored = node.client(), receiver, fill(node, 40)
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        put_event_rules(s3, "locked", event_rule(receiver.arn))
        receiver.is_up = False
        until = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
        self.versions, self.uploads = [], []
        for number in range(12):
            key = {"Bucket": "locked", "Key": f"key-{number}"}
            for data in VERSIONS:
                self.versions.append((key | {"VersionId": s3.put_object(Body=data, **key, **lock)["VersionId"]}, data))
            upload = key | {"UploadId": s3.create_multipart_upload(**key)["UploadId"]}
            self.uploads.append((upload, s3.upload_part(PartNumber=1, Body=VERSIONS[1], **upload)["ETag"]))
        self.complete(s3, self.uploads[6:])

    def complete(self, s3, uploads):
        for upload, etag in uploads:
            s3.complete_multipart_upload(MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]}, **upload)

    def check(self, node):
        s3 = node.client()
        verify(node, *self.stored, "after the changes")
        for version, data in self.versions:
            response = s3.get_object(**version)
            assert (response["Body"].read(), response["ObjectLockMode"]) == (data, "COMPLIANCE"), version
        assert_equal(len(s3.list_multipart_uploads(Bucket="locked")["Uploads"]), 6, "open uploads")
        self.complete(s3, self.uploads[:6])
        for upload, _ in self.uploads:
            assert s3.get_object(Bucket="locked", Key=upload["Key"])["Body"].read() == VERSIONS[1], upload
        self.receiver.is_up = True
        self.receiver.wait_for("locked", len(self.versions) + len(self.uploads))


def wait_for_progress(node):
    """Waits until some more positions have moved, and checks that others remain."""
    before = layout.status(node)["pendingMoves"]
    wait_until("positions move", lambda: layout.status(node)["pendingMoves"] < before, 120)
    assert layout.status(node)["pendingMoves"], "the change ended before the fault"


def test_only_drive_is_exchanged_under_load():
    with Receiver("main") as receiver, Lab(1, 1) as lab:
        [node] = lab.nodes
        node.variables.update(receiver.variables())
        content, [old], new = Content(node.start(), receiver), layout.drives(node), node.new_drive()
        layout.run(node, "add", new)
        layout.wait_until_online(node)
        with new_load([node]) as load:
            layout.apply(node, "--drain", old)
            layout.wait_for_reason(node, "arguments")
        print(load.finish())
        # Without parity, a shard that was staged on the old drive cannot be reconstructed after the switch.
        kinds = [failure.split()[1] for failure in load.failures]
        assert len(kinds) < 5 and set(kinds) <= {"put:", "create:"}, load.failures
        assert_equal(layout.drives(node)[old]["positions"], 0, "positions of the old drive")
        node.kill()
        node.arguments = [old, new]
        layout.wait_until_settled(node.start())
        content.check(node)


@pytest.mark.slow
def test_three_nodes_grow_to_five_and_shrink_to_four_under_load_and_kills():
    with Receiver("main") as receiver, new_lab(3, 2, 6, 2, **receiver.variables()) as lab:
        first, second, third = lab.start().nodes
        content = Content(first, receiver)
        for new in lab.new_node(), lab.new_node():
            new.variables.update(first.variables)
            layout.run(first, "add", *new.urls())
            new.start()
        with new_load([first, third, new]) as load:
            for flags, victims in ((), (new, third)), (("--drain", second.address), (second,)):
                layout.wait_until_online(first)
                layout.apply(first, *flags)
                for victim in victims:
                    wait_for_progress(first)
                    victim.kill()
                    time.sleep(2)
                    victim.start()
                layout.wait_until_settled(first, 400)
        print(load.finish())
        wait_until(
            "it is safe to unplug", lambda: all(layout.drives(first)[url]["safeToUnplug"] for url in second.urls())
        )
        lab.wait_healed()
        lab.kill()
        run_census(first, [drive for node in lab.nodes for drive in node.drives])
        second.wipe()
        lab.start(*lab.others(second))
        third.kill()
        wait_until("the leases have moved", lambda: first.raw_request("GET", "/minio/health/cluster")[0] == 200)
        content.check(new)


def test_more_drives_than_parity_die_one_after_another():
    with Receiver("main") as receiver:
        with new_lab(3, 2, 3, 1, SARSEN_REPROTECT_DRIVE_DELAY="2s", **receiver.variables()) as lab:
            first = lab.start().nodes[0]
            content = Content(first, receiver)
            with new_load(lab.nodes) as load:
                for node in lab.nodes:
                    shutil.rmtree(node.drives[0].rename(node.home / "dead"), ignore_errors=True)
                    wait_until(
                        "the drive is given up", lambda node=node: layout.drives(first)[node.urls()[0]]["lost"], 120
                    )
                    layout.wait_until_settled(first)
            print(load.finish())
            assert_equal(
                sorted(one["positions"] for one in layout.drives(first).values()), [0] * 3 + [1024] * 3, "positions"
            )
            content.check(first)


@pytest.mark.slow
def test_node_that_returns_after_re_protection_is_refilled():
    with new_lab(4, 1, 3, 1, SARSEN_REPROTECT_NODE_DELAY="3s") as lab:
        first, second, _, absent = lab.start().nodes
        bucket, digests = fill(first, 40)
        with new_load([first, second]) as load:
            absent.pause()
            wait_until("the node is given up", lambda: layout.drives(first)[absent.urls()[0]]["lost"], 60)
            layout.wait_until_settled(first)
            absent.resume()
            wait_until("the node is refilled", lambda: layout.drives(first)[absent.urls()[0]]["positions"] > 700, 240)
            layout.wait_until_settled(first)
        print(load.finish())
        lab.wait_healed()
        second.kill()
        verify(absent, bucket, digests, "through the returned node")


@pytest.mark.slow
def test_writes_continue_without_one_of_three_racks():
    with new_lab(6, 1, 3, 1) as lab:
        last = lab.start().nodes[-1]
        stored = fill(last, 40)
        layout.wait_until_online(last)
        layout.apply(last, *(f"--label={node.address}=rack{number // 2}" for number, node in enumerate(lab.nodes)))
        layout.wait_until_settled(last)
        lab.wait_healed()
        with new_load(lab.nodes[2:]) as load:
            time.sleep(1)
            for node in lab.nodes[:2]:
                node.kill()
            time.sleep(10)
        print(load.finish())
        verify(last, *stored, "without a rack")
        verify(last, *fill(last, 40), "written without a rack")
