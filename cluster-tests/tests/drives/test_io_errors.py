"""Unreadable sectors, failed syncs, read-only remounts, and hung or slow disks under a running
server. Requires root.
"""

import contextlib
import os
import pathlib
import re
import shutil
import subprocess
import time

import pytest

from harness import KIB, MIB, NO_RETRIES, assert_equal, body, shard_files, wait_until
from harness.healing import PUBLIC_METRICS, run_census, wait_healed
from harness.io_errors import NO_FAULT, active_segment, on_failing_disk, online_drives
from harness.mounts import assert_readable, log_contains, mount, run, server_with_disks, status_of, store
from harness.scrub import SCRUB_ENV, used_bytes, wait_scrubbed


def drop_cache(path):
    """Evicts a file from the page cache, unless it is being read."""
    with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
        os.fsync(file)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def assert_fully_healed(server, bucket, keys, label):
    """Waits for healing, runs the census, and verifies the objects before and after a restart."""
    wait_healed(server)
    assert_readable(server.client(), bucket, keys, label)
    server.stop()
    run_census(server)
    server.start()
    assert_readable(server.client(), bucket, keys, f"{label}, and after a restart")


@pytest.mark.root
def test_unreadable_sectors_are_tolerated_and_rewritten():
    with on_failing_disk(SCRUB_ENV) as (server, disk, s3, bucket, keys):
        drive = server.drives[0]
        wait_healed(server)
        log = active_segment(drive)
        # Fail the middle of a shard file, then every record in the log.
        file = min(shard_files(drive))
        for path, size in ((file, 8 * KIB), (log, used_bytes(log) - 4 * KIB)):
            healed_before, offset = server.metric("minio_heal_objects_heal_total"), disk.disk_offset(path) + 4 * KIB
            disk.set(f"reads {offset} {offset + size}")
            drop_cache(path)
            assert_readable(s3, bucket, keys, f"{path} cannot be read")
            wait_until(
                "the healed objects metric increases",
                lambda: drop_cache(path) or server.metric("minio_heal_objects_heal_total") > healed_before,
            )
            if path == file:
                wait_until("the unreadable shard file is replaced", lambda: not path.exists())
            wait_scrubbed(server)
        errors = server.drive_metric("minio_node_drive_errors_availability", drive)
        assert_equal((online_drives(server), errors > 0), (4, True), "online drives and error count")
        # With two other drives gone, reads depend on the rewritten data. The bad sectors remain.
        for other in server.drives[2:]:
            shutil.rmtree(other)
        assert_readable(s3, bucket, keys, "after the rewrite")


@pytest.mark.root
def test_transient_index_read_error_does_not_trigger_a_rebuild():
    with on_failing_disk() as (server, disk, s3, bucket, keys):
        for number in range(300):
            s3.put_object(Bucket=bucket, Key=f"{number:03}{'x' * 500}")
        server.stop()
        server.start()
        wait_healed(server)
        run = max((server.drives[0] / "index/runs").iterdir(), key=lambda path: path.stat().st_size)
        offset = disk.disk_offset(run)
        disk.set(f"reads {offset} {offset + run.stat().st_size}")

        def hits_fault():
            drop_cache(run)
            assert_equal(s3.list_objects_v2(Bucket=bucket)["KeyCount"], 300 + len(keys), "number of listed keys")
            return "failed to recover an index block; will retry" in server.log.read_text()

        wait_until("the index read error is logged", hits_fault)
        time.sleep(2)
        disk.set(NO_FAULT)
        assert_equal(
            (
                bool(
                    re.search(
                        "excluded from the read quorum|does not count toward quorum|failed to activate rebuilt drive",
                        server.log.read_text(),
                    )
                ),
                server.metric("sarsen_drives_rebuilding"),
            ),
            (False, 0),
            "rebuild triggered",
        )
        assert_fully_healed(server, bucket, keys, "after the read error cleared")


@pytest.mark.root
def test_batch_with_a_failed_sync_is_not_trusted_after_restart():
    with on_failing_disk() as (server, disk, s3, bucket, keys):
        disk.fail_writes(active_segment(server.drives[0]))
        keys |= store(s3, bucket, "unsynced")
        wait_until("the drive is out of service", lambda: online_drives(server) == 3)
        server.kill()
        disk.set(NO_FAULT)
        # Without a remount, the page cache may hold data that never reached the disk.
        server.start()
        s3 = server.client(**NO_RETRIES)
        keys |= store(s3, bucket, "after")
        assert_readable(s3, bucket, keys, "after the drive was reopened")
        wait_healed(server)
        server.kill()
        disk.remount()
        server.start()
        assert_equal(log_contains(server, "drive is damaged"), False, "drive damage is logged")
        assert_fully_healed(server, bucket, keys, "a sync failed")


@pytest.mark.root
@pytest.mark.timing
def test_hung_disk_blocks_no_request_and_is_healed():
    with on_failing_disk() as (server, disk, s3, bucket, keys):
        disk.hang()
        # Requests must not wait for the disk, even before the hang is detected.
        started = time.monotonic()
        keys |= store(s3, bucket, "hung")
        assert_readable(s3, bucket, keys, "a disk hangs")
        if time.monotonic() - started > 5:
            raise AssertionError(f"requests took {time.monotonic() - started:.1f} s with a hung disk")
        wait_until("the hung drive is offline", lambda: store(s3, bucket, "tick") and online_drives(server) == 3)
        assert_equal(server.raw_request("GET", "/minio/health/cluster")[0], 200, "status of the cluster write probe")
        keys |= store(s3, bucket, "offline", 20)
        assert_readable(s3, bucket, keys, "with the hung drive offline")
        threads = len(os.listdir(f"/proc/{server.process.pid}/task"))
        if threads > 100:
            raise AssertionError(f"too many threads with a hung disk: {threads}")
        disk.resume()
        wait_until(
            "the drive is online again",
            lambda: online_drives(server) == 4 and log_contains(server, "drive is responding again"),
        )
        assert_fully_healed(server, bucket, keys, "after the disk resumed")


@pytest.mark.root
@pytest.mark.timing
def test_slow_disk_does_not_delay_requests():
    with on_failing_disk() as (server, disk, s3, bucket, keys):
        large = body("large", 12 * MIB)
        disk.set("slow 0.2")
        for path in [*shard_files(server.drives[0]), active_segment(server.drives[0])]:
            drop_cache(path)
        # These requests let the server detect the slow disk.
        s3.put_object(Bucket=bucket, Key="large", Body=large)
        assert_equal(
            s3.get_object(Bucket=bucket, Key="large")["Body"].read() == large,
            True,
            "content of the large object matches",
        )
        times = []
        for number in range(8):
            started = time.monotonic()
            keys |= store(s3, bucket, f"slow{number}", 2)
            times.append(time.monotonic() - started)
        assert_readable(s3, bucket, keys, "a disk is slow")
        started = time.monotonic()
        assert_equal(
            s3.get_object(Bucket=bucket, Key="large")["Body"].read() == large,
            True,
            "content of the large object matches",
        )
        times.append(time.monotonic() - started)
        # Waiting for that disk's syncs would take over a second per round.
        if sorted(times)[len(times) // 2] > 0.3:
            raise AssertionError(f"requests were delayed by a slow disk: {[round(seconds, 2) for seconds in times]} s")
        disk.set(NO_FAULT)
        keys["large"] = large
        assert_fully_healed(server, bucket, keys, "after the disk returned to normal speed")


def is_idle(server, drive):
    """Returns whether the drive writes nothing for longer than its longest write delay."""
    before = server.drive_metric("sarsen_node_drive_log_batches_total", drive)
    time.sleep(2)
    return server.drive_metric("sarsen_node_drive_log_batches_total", drive) == before


@pytest.mark.root
def test_file_system_that_turns_read_only_still_serves_reads():
    with server_with_disks(1, "256M", "mkfs.ext4 -q -e remount-ro") as server:
        server.variables = PUBLIC_METRICS
        with server:
            s3, drive = server.client(**NO_RETRIES), server.drives[0]
            bucket = server.bucket(s3)
            keys = store(s3, bucket, "before")
            device = os.path.basename(subprocess.check_output(["findmnt", "-no", "SOURCE", drive], text=True).strip())
            # A sync in flight would fail with EIO and take the drive offline, which another test covers.
            wait_until("the drive is idle", lambda: is_idle(server, drive))
            # Makes ext4 remount read-only although files are open for writing.
            pathlib.Path(f"/sys/fs/ext4/{device}/trigger_fs_error").write_text("as told")
            later = store(s3, bucket, "read-only")
            wait_until("the read-only drive is logged", lambda: log_contains(server, "drive became read-only"))
            assert_equal(
                status_of(s3.delete_object, Bucket=bucket, Key="before/0"),
                204,
                "status of DELETE with one read-only drive",
            )
            del keys["before/0"]
            assert_readable(s3, bucket, keys | later, "one file system is read-only")
            server.stop()
            server.start()
            assert_equal(
                log_contains(server, "drive is read-only path="), True, "the read-only drive is logged at startup"
            )
            # With two other drives offline, half of the shards come from this one.
            others = [(other, other.with_suffix(".away")) for other in server.drives[2:]]
            for other, moved in others:
                other.rename(moved)
            assert_readable(server.client(**NO_RETRIES), bucket, keys, "from the read-only drive and one other")
            server.stop()
            for other, moved in others:
                moved.rename(other)
            run(f"umount {drive}; e2fsck -fy {drive}.img >/dev/null || [ $? = 1 ]")
            mount(drive)
            server.start()
            assert_fully_healed(server, bucket, keys | later, "the file system is repaired")
