"""Background disk I/O follows recent writes, and ends when they have been processed."""

import contextlib
import os
import time

import pytest

from harness import MIB, body, shard_files, wait_until
from harness.cluster.lab import Lab

pytestmark = [pytest.mark.root, pytest.mark.slow]
# Longer than the delay of the orphan check, and than the interval of the drive checks.
QUIET_SECONDS = 45


def count_disk_requests(drive):
    """Returns the reads, writes and flushes of the drive's block device."""
    device = drive.stat().st_dev
    with open(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat") as file:
        fields = file.read().split()
    return [int(fields[index]) for index in (0, 4, 15)]


@pytest.mark.parametrize("failpoint", ["publish.after-sync", "drop.before-unlink"])
def test_files_left_by_power_cut_are_removed_without_a_sweep(failpoint):
    with Lab(nodes=1, disks=True) as lab:
        [node] = lab.nodes
        plan = node.home / "failpoint"
        node.variables["DRIVE_FAILPOINT"] = str(plan)
        lab.start()
        bucket, data = node.bucket(), body("data", 2 * MIB)
        node.s3.put_object(Bucket=bucket, Key="key", Body=data)
        wait_until("all drives have the object", lambda: len(shard_files(*node.drives)) == 4)
        plan.with_suffix(".new").write_text(f"{failpoint}:1:0")
        plan.with_suffix(".new").rename(plan)
        with contextlib.suppress(OSError):
            node.signed_request("PUT", f"/{bucket}/key", data)
        node.process.wait(30)
        lab.cut_power()
        plan.unlink()
        assert len(shard_files(*node.drives)) > 4
        lab.start()
        assert all("user.sarsen.swept" in os.listxattr(drive / "shards") for drive in node.drives)
        wait_until("the orphans are removed", lambda: len(shard_files(*node.drives)) == 4, 90)
        assert node.s3.get_object(Bucket=bucket, Key="key")["Body"].read() == data


def test_idle_cluster_sends_no_requests_to_its_disks():
    with Lab(nodes=3, drives=1, disks=True) as lab:
        lab.start()
        node = lab.nodes[0]
        bucket = node.bucket()
        for _ in range(2):
            node.s3.put_object(Bucket=bucket, Key="key", Body=body("data", 2 * MIB))
        first_seen = {}

        def is_quiet():
            counts = str([count_disk_requests(drive) for drive in lab.front.drives])
            return time.monotonic() - first_seen.setdefault(counts, time.monotonic()) > QUIET_SECONDS

        # The usage history is saved after one minute, the capacity history after three, and the usage
        # snapshot after five. XFS itself writes to its log for up to two minutes after each.
        try:
            wait_until("the disks are quiet", is_quiet, 560)
        finally:
            print("seconds with requests:", [round(at - min(first_seen.values())) for at in first_seen.values()])
