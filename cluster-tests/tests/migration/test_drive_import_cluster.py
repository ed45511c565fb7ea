"""A Sarsen cluster on the drives of a real MinIO cluster. Run by `scripts/soak migration`."""

import os
import time

import pytest

from harness import KIB, MIB, assert_equal, body, wait_until
from harness.advisor import wait_for_findings
from harness.cluster.lab import Lab
from harness.drive_import import (
    DATA_DIR,
    MinioCluster,
    admin_client,
    minio_files,
    subjects,
    wait_for_result,
    wait_for_status,
)
from harness.migration import Migration, assert_same, inventory, populate
from harness.minio import NEEDS_MINIO
from harness.scenarios.migration import read_as

pytestmark = [*NEEDS_MINIO, pytest.mark.root]


def fill(minio, count, size):
    bucket = minio.bucket()
    for number in range(count):
        assert_equal(minio.signed_request("PUT", f"/{bucket}/k{number}", body(number, size))[0], 200)
    return bucket


def coordinator(lab):
    return next(node for node in lab.alive() if 'progress="copying' in node.log.read_text())


def test_pools_are_imported_once_a_late_node_has_started_and_then_freed():
    with Lab(3, 2, network=True) as lab, MinioCluster(lab, pools=True, kms=True) as minio:
        first, *_, late = lab.nodes
        old = minio.start()
        populate(Migration(old, first))
        fill(old, 9, 5 * MIB)
        before = inventory(old)
        minio.stop()
        files = minio_files(minio.drives)
        for node in lab.others(late):
            node.spawn()
        wait_for_status(first, "the node is missed", lambda it: late.address in it.get("progress", {}).get("text", ""))
        wait_until("the page says so", lambda: b"waiting for nodes" in lab.nodes[1].raw_request("GET", "/")[2])
        late.spawn()
        for node in lab.nodes:
            wait_for_result(node)
        assert_same(inventory(late), before)
        assert_equal(read_as(late, "bob"), b"text")
        assert minio_files(minio.drives) == files

        late.kill()
        sarsen = admin_client(first)
        sarsen.assert_fails(late.address, "admin", "import", "free", "--yes", "new")
        late.start()
        sarsen("admin", "import", "free", "--yes", "new")
        for drive in minio.drives:
            assert_equal(sorted(os.listdir(drive)), [".minio.sys", DATA_DIR])
        assert_same(inventory(first), before)


def test_another_node_replaces_the_coordinator_and_does_without_its_drives():
    with Lab(4, 1, network=True) as lab, MinioCluster(lab) as minio:
        old = minio.start()
        bucket = fill(old, 150, 200 * KIB)
        before = inventory(old)
        minio.stop()
        for node in lab.nodes:
            node.spawn()
        wait_for_status(lab.nodes[0], "the copy runs", lambda it: it.get("progress", {}).get("versions", 0) > 0)
        lost = coordinator(lab)
        lost.kill()
        other = lab.others(lost)[0]
        assert_equal(other.signed_request("GET", f"/{bucket}/k0")[0], 503)
        assert f"node {lost.address}" in subjects(wait_for_result(other), "notes")
        assert_same(inventory(other), before)
        other.s3.delete_object(Bucket=bucket, Key="k0")
        assert_equal(lost.start().signed_request("GET", f"/{bucket}/k0")[0], 404)

        lab.kill()
        old = minio.start()
        wait_until("MinIO writes", lambda: old.signed_request("PUT", f"/{bucket}/late", b"data")[0] == 200, 60)
        for node in minio.nodes:
            node.stop()
        wait_for_findings(lab.start().nodes[0], "minio-has-written")
        admin_client(other)("admin", "import", "repeat", "new")
        assert_equal([other.signed_request("GET", f"/{bucket}/{key}")[0] for key in ("k0", "late")], [404, 200])


def test_node_with_empty_drives_uses_the_directories_of_its_peers():
    with Lab(4, 1, network=True) as lab, MinioCluster(lab) as minio:
        old = minio.start()
        fill(old, 5, 300 * KIB)
        before = inventory(old)
        minio.stop()
        empty, replaced, *_ = lab.nodes
        empty.wipe()
        empty.spawn()
        time.sleep(1)
        for node in lab.others(empty):
            node.spawn()
        for node in lab.nodes:
            wait_for_result(node)
        assert_same(inventory(empty), before)

        replaced.kill()
        replaced.wipe()
        replaced.remove_records()
        assert_same(inventory(replaced.start()), before)
        for node in (empty, replaced):
            assert_equal(os.listdir(node.drives[0]), [DATA_DIR])
