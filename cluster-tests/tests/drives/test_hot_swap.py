"""A running server reattaches returning and replaced drives. Most tests require root."""

import os
import re
import shutil
import subprocess
import time

import pytest

from harness import NO_RETRIES, Server, assert_equal, wait_until
from harness.healing import PUBLIC_METRICS, run_census, wait_healed
from harness.io_errors import NO_FAULT, active_segment, on_failing_disk, online_drives
from harness.mounts import assert_readable, log_contains, mount, run, server_with_disks, shut_down, store

# Covers two probes to detect the loss, two to detect the return, and opening the drive.
RETURN_SECONDS = 60


def wait_offline(server, count=1):
    wait_until(
        f"{count} drives are offline", lambda: online_drives(server) == len(server.drives) - count, RETURN_SECONDS
    )


def wait_online(server, label):
    wait_until(label, lambda: online_drives(server) == len(server.drives), RETURN_SECONDS)
    assert_equal(
        server.raw_request("GET", "/minio/health/cluster")[0], 200, f"{label}: status of the cluster write probe"
    )


def reattachments(server):
    """Returns how often each drive was reattached or replaced."""
    return [server.drive_metric("sarsen_node_drive_reattachments_total", drive) for drive in server.drives]


def try_unmount(drive):
    return subprocess.run(["umount", drive], stderr=subprocess.DEVNULL).returncode == 0


@pytest.mark.root
def test_failed_file_system_is_reattached_after_a_remount():
    with server_with_disks(1) as server:
        server.variables = PUBLIC_METRICS
        with server:
            s3, drive = server.client(**NO_RETRIES), server.drives[0]
            bucket = server.bucket(s3)
            keys = store(s3, bucket, "before")
            shut_down(drive)
            keys |= store(s3, bucket, "failed")
            wait_offline(server)
            wait_until("the server releases the mount", lambda: try_unmount(drive), RETURN_SECONDS)
            keys |= store(s3, bucket, "unmounted")
            wait_until(
                "the missing mount is logged", lambda: log_contains(server, "mount is missing: the directory is empty")
            )
            assert_equal(os.listdir(drive), [], "contents of the mount point")
            assert_equal(reattachments(server), [0, 0, 0, 0], "reattachment counts before the remount")
            mount(drive)
            wait_online(server, "the remounted drive is online")
            assert_equal(reattachments(server), [1, 0, 0, 0], "reattachment counts")
            keys |= store(s3, bucket, "after")
            wait_healed(server)
            assert_equal(log_contains(server, "drive is damaged"), False, "damage is logged")
            for other in server.drives[2:]:
                shutil.rmtree(other)
            wait_offline(server, 2)
            assert_readable(s3, bucket, keys, "from the reattached drive and one other")


@pytest.mark.root
@pytest.mark.slow
def test_hot_swapped_disk_is_rebuilt():
    with server_with_disks(4) as server:
        server.variables = PUBLIC_METRICS
        with server:
            s3 = server.client(**NO_RETRIES)
            bucket = server.bucket(s3)
            keys = store(s3, bucket, "before")
            for number, drive in enumerate(server.drives[:2]):
                run(f"umount -l {drive}")
                wait_offline(server)
                keys |= store(s3, bucket, f"gone{number}")
                assert_equal(os.listdir(drive), [], "contents of the mount point")
                run(f"truncate -s 320M {drive}.new; mkfs.xfs -qf {drive}.new")
                mount(drive, f"{drive}.new")
                wait_online(server, "the new disk is attached")
                keys |= store(s3, bucket, f"new{number}")
                wait_healed(server)
            assert_equal(reattachments(server), [1, 1, 0, 0], "reattachment counts")
            for other in server.drives[2:]:
                run(f"umount -l {other}")
            wait_offline(server, 2)
            assert_readable(s3, bucket, keys, "from the two replacement disks")
            for other in server.drives[2:]:
                mount(other)
            wait_online(server, "the other drives are online again")
            wait_healed(server)
            server.stop()
            run_census(server)


@pytest.mark.root
def test_drive_missing_at_startup_is_attached_later():
    with server_with_disks(4) as server:
        server.variables = PUBLIC_METRICS
        with server:
            s3, late = server.client(), server.drives[2]
            bucket = server.bucket(s3)
            keys = store(s3, bucket, "before")
            server.stop()
            run(f"umount {late}")
            server.start()
            keys |= store(server.client(), bucket, "without")
            assert_equal(online_drives(server), 3, "online drives at startup")
            mount(late)
            wait_online(server, "the late drive is online")
            assert_equal(reattachments(server), [0, 0, 1, 0], "reattachment counts")
            wait_healed(server)
            server.stop()
            run_census(server)


@pytest.mark.root
@pytest.mark.slow
def test_failing_disk_stays_offline_until_writes_succeed():
    with on_failing_disk() as (server, disk, s3, bucket, keys):
        disk.fail_writes(active_segment(server.drives[0]))
        keys |= store(s3, bucket, "failed")
        wait_offline(server)
        wait_until("reattachment fails", lambda: log_contains(server, "drive is offline"), RETURN_SECONDS)
        keys |= store(s3, bucket, "offline")
        assert_equal(
            (online_drives(server), log_contains(server, "reattached drive")), (3, False), "the drive stays offline"
        )
        disk.set(NO_FAULT)
        wait_online(server, "the disk has recovered")
        keys |= store(s3, bucket, "after")
        wait_healed(server)
        assert_readable(s3, bucket, keys, "after a temporary disk failure")
        server.stop()
        run_census(server)


@pytest.mark.slow
def test_returning_drive_reports_heal_progress():
    with Server(variables=PUBLIC_METRICS) as server:
        bucket, drive = server.bucket(), server.drives[0]
        wait_healed(server)
        drive.rename(server.home / "aside")
        for number in range(1500):
            assert_equal(server.signed_request("PUT", f"/{bucket}/{number}", b"x")[0], 200, number)
        wait_offline(server)
        (server.home / "aside").rename(drive)
        deadline, midway = time.monotonic() + 60, False
        while True:
            page = server.raw_request("GET", "/minio/v2/metrics/cluster")[2].decode()
            metrics = {
                name: float(value)
                for name, value in re.findall(r"^sarsen_(heal_complete|heal_scan_\w+){.*} (.*)$", page, re.M)
            }
            if metrics["heal_complete"]:
                break
            midway |= (
                0 < metrics["heal_scan_objects"] < 1500 <= metrics["heal_scan_objects_expected"]
                and "heal_scan_seconds_left" in metrics
            )
            assert_equal(time.monotonic() < deadline, True, "healed before the deadline")
        assert_equal(
            (midway, metrics["heal_scan_objects"], metrics["heal_scan_seconds_left"]),
            (True, 1500, 0),
            "intermediate and final progress",
        )
