"""Full, hung, read-only, missing, swapped and cloned drives, on XFS and ext4 images. Requires root and xfsprogs."""

import contextlib
import os
import re

import pytest

from harness import KIB, MIB, NO_RETRIES, Server, assert_equal, assert_error, body, shard_files, wait_until
from harness.mounts import (
    assert_readable,
    log_contains,
    mount,
    read_only,
    run,
    server_with_disks,
    shut_down,
    status_of,
    store,
)


def fill_drive(drive):
    """Fills the file system completely."""
    run(
        f"fallocate -l 1T {drive}/fill 2>/dev/null || true; for unit in 1M 64K 4K; do dd if=/dev/zero bs=$unit of={drive}/fill-$unit 2>/dev/null || true; done"
    )


@pytest.mark.root
def test_drive_on_fuse_causes_a_warning(tmp_path):
    server = Server(drives=1, variables={"SARSEN_DEV": "off"})
    run(f"cd {tmp_path}; mkdir lower upper work")
    layers = ",".join(f"{name}dir={tmp_path / name}" for name in ("lower", "upper", "work"))
    run(f"fuse-overlayfs -o {layers} {server.drives[0]} >/dev/null 2>&1")
    with server:
        try:
            assert log_contains(server, "a FUSE file system may be remote")
        finally:
            server.kill()
            run(f"umount -l {server.drives[0]}")


@pytest.mark.root
def test_full_drive_is_skipped_until_space_is_freed():
    with server_with_disks(1) as server, server:
        s3, full = server.client(**NO_RETRIES), server.drives[0]
        bucket = server.bucket(s3)
        keys = store(s3, bucket, "before")
        fill_drive(full)
        wait_until(
            "the full drive is logged", lambda: store(s3, bucket, "tick", 2) and log_contains(server, "drive is full")
        )
        keys |= store(s3, bucket, "full")
        assert_readable(s3, bucket, keys, "with one drive full")
        assert_equal(server.raw_request("GET", "/minio/health/cluster")[0], 200, "status of the cluster write probe")
        assert_equal(
            status_of(s3.delete_object, Bucket=bucket, Key="before/1"), 204, "status of DELETE with one drive full"
        )
        del keys["before/1"]
        run(f"rm {full}/fill*")
        wait_until("the recovery is logged", lambda: log_contains(server, "drive accepts writes again"))
        before = len(shard_files(full))
        keys |= store(s3, bucket, "after")
        assert_equal(len(shard_files(full)) > before, True, "the drive accepts shards again")
        assert_readable(s3, bucket, keys, "after space was freed")


@pytest.mark.root
# ext3 has no fallocate, and Btrfs needs free space to overwrite a block.
@pytest.mark.parametrize("make", ["mkfs.xfs -qf", "mkfs.ext3 -qF -m 0", "mkfs.btrfs -qf --mixed"])
def test_full_drives_accept_only_deletes(make):
    with server_with_disks(4, make=make) as server, server:
        s3 = server.client(**NO_RETRIES)
        bucket = server.bucket(s3)
        keys = store(s3, bucket, "before", 10)
        for drive in server.drives:
            fill_drive(drive)
        wait_until(
            "large writes are rejected with 507",
            lambda: status_of(s3.put_object, Bucket=bucket, Key="new", Body=b"x" * MIB) == 507,
        )
        assert_error("XMinioStorageFull", s3.put_object, Bucket=bucket, Key="new", Body=b"x" * MIB)
        # Small objects are refused too, before the space that deletions need is used up.
        wait_until(
            "small writes are rejected",
            lambda: status_of(s3.put_object, Bucket=bucket, Key="small", Body=b"x" * 60000) == 507,
        )
        assert_readable(s3, bucket, keys, "with all drives full")
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="new")
        for key in list(keys)[:4]:
            assert_equal(status_of(s3.delete_object, Bucket=bucket, Key=key), 204, f"status of DELETE {key}")
            assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=key)
            del keys[key]
        for drive in server.drives:
            run(f"rm {drive}/fill*")
        wait_until(
            "writes succeed again", lambda: status_of(s3.put_object, Bucket=bucket, Key="new", Body=b"y" * MIB) == 200
        )
        server.stop()
        server.start()
        assert_readable(server.client(), bucket, {**keys, "new": b"y" * MIB}, "after a restart")


@pytest.mark.root
@pytest.mark.slow
def test_full_drives_survive_repeated_restarts():
    """After each kill or power cut, completely full drives still serve reads and accept deletes."""
    with server_with_disks(4, "640M") as server, server:
        s3 = server.client(**NO_RETRIES)
        bucket, keys = server.bucket(s3), {}

        def fill_up(size):
            rejections = 0
            while rejections < 20:
                key = f"{size}/{len(keys)}"
                data = body(key, size)
                status = status_of(s3.put_object, Bucket=bucket, Key=key, Body=data)
                rejections = 0 if status == 200 else rejections + 1
                if status == 200:
                    keys[key] = data
                else:
                    assert_equal(status, 507, key)

        fill_up(8 * MIB)
        fill_up(100 * KIB)
        fill_up(5000)
        for drive in server.drives:
            fill_drive(drive)
            run(f"sync -f {drive}")
        for start in range(12):
            if start % 3 == 2:
                for drive in server.drives:
                    shut_down(drive)
            server.kill()
            for drive in server.drives:
                if start % 3 == 2:
                    run(f"umount {drive}")
                    mount(drive)
                    # Mounting releases some reserved space.
                    fill_drive(drive)
                # Cleaning up rejected uploads frees some space.
                free = os.statvfs(drive)
                run(f"fallocate -l {free.f_bavail * free.f_frsize * 15 // 16 + 1} {drive}/fill{start} || true")
            server.start()
            s3 = server.client(**NO_RETRIES)
            assert_error("XMinioStorageFull", s3.put_object, Bucket=bucket, Key="new", Body=b"x" * MIB)
            key = list(keys)[start]
            assert_equal(
                s3.get_object(Bucket=bucket, Key=key)["Body"].read() == keys[key], True, f"start {start}: {key}"
            )
            # This object is inline, so deleting it frees no disk space.
            key = list(keys)[-1]
            assert_equal(
                status_of(s3.delete_object, Bucket=bucket, Key=key), 204, f"start {start}: status of DELETE {key}"
            )
            assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=key)
            del keys[key]
        assert_readable(s3, bucket, keys, "with all drives full")
        for drive in server.drives:
            run(f"rm {drive}/fill*")
        for key in list(keys)[:20]:
            assert_equal(status_of(s3.delete_object, Bucket=bucket, Key=key), 204, f"status of DELETE {key}")
            del keys[key]
        wait_until(
            "writes succeed again", lambda: status_of(s3.put_object, Bucket=bucket, Key="new", Body=b"y" * MIB) == 200
        )
        assert_readable(s3, bucket, {**keys, "new": b"y" * MIB}, "after space was freed")


@pytest.mark.root
def test_drive_without_free_inodes_counts_as_full():
    with server_with_disks(1, "128M", "mkfs.ext4 -q -N 600") as server, server:
        s3, drive = server.client(**NO_RETRIES), server.drives[0]
        bucket = server.bucket(s3)
        run(
            f"mkdir {drive}/lost+found/junk; cd {drive}/lost+found/junk; for n in $(seq 700); do : 2>/dev/null > $n || break; done"
        )
        keys = store(s3, bucket, "few")
        wait_until(
            "the full drive is logged", lambda: store(s3, bucket, "tick", 2) and log_contains(server, "drive is full")
        )
        assert_readable(s3, bucket, keys, "no inodes on one drive")


@pytest.mark.root
@pytest.mark.slow
def test_drive_that_hangs_at_the_start_is_offline():
    with server_with_disks(1) as server:
        with server:
            s3 = server.client()
            bucket = server.bucket(s3)
            keys = store(s3, bucket, "before")
            server.stop()
            run(f"xfs_freeze -f {server.drives[0]}")
            try:
                server.start()
                assert_readable(server.client(), bucket, keys, "one drive hangs")
                assert_equal(log_contains(server, "timed out opening the drive"), True, "the open timeout is logged")
            finally:
                run(f"xfs_freeze -u {server.drives[0]}")
            wait_until("the drive is reattached", lambda: log_contains(server, "reattached drive"), 60)


@pytest.mark.root
def test_failed_sync_takes_a_drive_offline_until_reopened():
    with server_with_disks(1) as server, server:
        s3, failed = server.client(**NO_RETRIES), server.drives[0]
        bucket = server.bucket(s3)
        keys = store(s3, bucket, "before")
        shut_down(failed)
        keys |= store(s3, bucket, "failed")
        wait_until(
            "the log names the drive",
            lambda: re.search(rf"ERROR drive{{path={failed}}}.*drive taken out of service", server.log.read_text()),
        )
        assert_readable(s3, bucket, keys, "with one failed drive")
        listed = [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]]
        assert_equal(listed, sorted(keys), "listing")
        page = server.raw_request("GET", "/minio/v2/metrics/cluster")
        server.stop()
        run(f"umount {failed}")
        mount(failed)
        server.start()
        assert_readable(server.client(), bucket, keys, "after the drive was remounted")
        assert_equal(page[0], 403, "status of an unauthenticated metrics request")


@pytest.mark.root
def test_empty_drive_that_cannot_be_formatted_is_offline():
    with Server() as server:
        bucket = server.bucket()
        keys = store(server.client(), bucket, "before")
        server.stop()
        run(f"rm -r {server.drives[0]}/*")
        with read_only(server.drives[0]):
            server.start()
            assert_equal(
                log_contains(server, "cannot be formatted: Read-only file system"), True, "the format failure is logged"
            )
            assert_readable(server.client(), bucket, keys, "without the unformatted drive")


def interrupt_formatting(server, drives):
    """Makes a start fail after formatting the first drive, as a kill could."""
    with read_only(drives[1]), contextlib.suppress(AssertionError):
        server.start()
    assert_equal(
        [(drive / "sarsen.json").exists() for drive in drives], [True, False, False, False], "formatted drives"
    )


@pytest.mark.root
def test_interrupted_formatting_resumes():
    server = Server(groups=(4,))
    interrupt_formatting(server, server.drives)
    with server:
        bucket = server.bucket()
        keys = store(server.client(), bucket, "before")
        assert_readable(server.client(), bucket, keys, "after the formatting resumed")


@pytest.mark.root
def test_read_only_drive_serves_reads():
    with server_with_disks(1) as server, server:
        s3 = server.client()
        bucket = server.bucket(s3)
        keys = store(s3, bucket, "before")
        server.stop()
        run(f"mount -o remount,ro {server.drives[0]}")
        server.start()
        assert_equal(log_contains(server, "drive is read-only path="), True, "the read-only drive is logged")
        s3 = server.client()
        after = store(s3, bucket, "after")
        assert_readable(s3, bucket, {**keys, **after}, "one drive is read-only")
        run(f"rm -r {server.drives[1]} {server.drives[2]}")
        assert_readable(s3, bucket, keys, "with only the read-only drive and one other")


@pytest.mark.root
def test_missing_mount_is_detected_among_plain_directories():
    with server_with_disks(1) as server, server:
        unmounted, bucket = server.drives[0], server.bucket()
        keys = store(server.client(), bucket, "before")
        server.stop()
        run(f"umount {unmounted}")
        server.start()
        keys |= store(server.client(), bucket, "without")
        assert_equal(
            (log_contains(server, "mount is missing: the directory is empty"), os.listdir(unmounted)),
            (True, []),
            "log message and contents of the mount point",
        )
        server.stop()
        mount(unmounted)
        server.start()
        assert_readable(server.client(), bucket, keys, "after the drive was remounted")


@pytest.mark.root
def test_mount_that_is_missing_or_hidden_is_never_written_through():
    with server_with_disks(4) as server, server:
        s3, unmounted = server.client(), server.drives[2]
        bucket = server.bucket(s3)
        keys = store(s3, bucket, "before")
        server.stop()
        run(f"umount {unmounted}")
        server.start()
        s3 = server.client()
        keys |= store(s3, bucket, "without")
        assert_equal(
            (os.listdir(unmounted), log_contains(server, "mount is missing: the directory is empty")),
            ([], True),
            "contents of the mount point and log message",
        )
        assert_readable(s3, bucket, keys, "a mount is missing")
        server.stop()
        mount(unmounted)
        server.start()
        s3, hidden, other = server.client(), server.drives[1], server.home / "other"
        run(f"mkdir {other}; mount --bind {other} {hidden}")
        keys |= store(s3, bucket, "hidden")
        wait_until(
            "the hidden mount is logged", lambda: log_contains(server, "the path now refers to a different directory")
        )
        assert_equal(os.listdir(other), [], "contents of the covering mount")
        assert_readable(s3, bucket, keys, "a mount is hidden")
        run(f"umount {hidden}")


@pytest.mark.root
def test_swapped_drives_are_recognized_and_a_clone_is_rejected():
    with server_with_disks(4) as server, server:
        s3, (first, second) = server.client(), server.drives[:2]
        bucket = server.bucket(s3)
        keys = store(s3, bucket, "before")
        server.stop()
        run(f"umount {first}; umount {second}")
        mount(first, f"{second}.img")
        mount(second, f"{first}.img")
        server.start()
        s3 = server.client()
        assert_equal(log_contains(server, "offline"), False, "drives logged as offline")
        keys |= store(s3, bucket, "swapped")
        assert_readable(s3, bucket, keys, "two drives are swapped")
        server.stop()
        run(f"umount {first}; umount {second}; cp {second}.img {server.home}/clone.img")
        mount(first, f"{server.home}/clone.img", "loop,nouuid")
        mount(second)
        server.start()
        assert_equal(
            log_contains(server, f"{second} already occupies this drive position"),
            True,
            "the clone is the rejected drive",
        )
        assert_readable(server.client(), bucket, keys, "a drive is cloned over another")


@pytest.mark.root
def test_full_drives_accept_deletes_if_overwriting_the_log_needs_space():
    with server_with_disks(4, make="mkfs.btrfs -qf --mixed") as server, server:
        s3 = server.client(**NO_RETRIES)
        bucket = server.bucket(s3)
        keys = store(s3, bucket, "before", 10)
        wait_until("the reserves exist", lambda: all((drive / "index/reserve").exists() for drive in server.drives))
        for drive in server.drives:
            # Btrfs copies shared blocks on write, as it does those of a recycled segment.
            run(f"cp -r --reflink=always {drive}/index/log {drive}/copy; sync -f {drive}")
            for _ in range(2):
                fill_drive(drive)
                run(f"sync -f {drive}; for file in {drive}/fill*; do mv $file $(mktemp -up {drive}) || true; done")
        for key in list(keys)[::2]:
            assert_equal(status_of(s3.delete_object, Bucket=bucket, Key=key), 204, f"status of DELETE {key}")
            del keys[key]
        assert_readable(s3, bucket, keys, "with all drives full")
