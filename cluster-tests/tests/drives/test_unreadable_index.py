"""Index files that a disk fails to read for minutes. Requires root."""

import os
import time

import pytest

from harness import NO_RETRIES, assert_equal, wait_until
from harness.healing import PUBLIC_METRICS, wait_healed
from harness.io_errors import NO_FAULT, FailingDisk, FailingDiskServer, on_failing_disk
from harness.mounts import assert_readable, log_contains, store

pytestmark = [pytest.mark.root, pytest.mark.slow]

DISCARDED = "excluded from the read quorum"
KEPT = "a part of the drive's index is unreadable"


def fill_index(server, bucket):
    """Writes keys until each drive has an index file of many blocks."""
    s3 = server.client()
    for number in range(300):
        s3.put_object(Bucket=bucket, Key=f"{number:03}{'x' * 500}")
    server.stop()
    server.start()
    wait_healed(server)


def largest_run(drive):
    return max((drive / "index/runs").iterdir(), key=lambda path: path.stat().st_size)


def list_until(server, bucket, runs, *messages):
    """Lists the bucket without the page cache until the log has one of the messages."""

    def is_logged():
        for run in filter(os.path.exists, runs):
            with open(run, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        s3 = server.client(**NO_RETRIES)
        try:
            s3.list_objects_v2(Bucket=bucket)
        except s3.exceptions.ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500
        time.sleep(2)
        return any(log_contains(server, message) for message in messages)

    wait_until(f"the log has one of {messages}", is_logged, 200)


def assert_complete(server, bucket, keys):
    wait_healed(server)
    s3 = server.client()
    assert_equal(s3.list_objects_v2(Bucket=bucket)["KeyCount"], 300 + len(keys), "number of listed keys")
    assert_readable(s3, bucket, keys, "after the fault")


def test_drive_is_rebuilt_if_the_others_have_its_data():
    with on_failing_disk() as (server, disk, _, bucket, keys):
        fill_index(server, bucket)
        run = largest_run(server.drives[0])
        offset = disk.disk_offset(run)
        disk.set(f"reads {offset} {offset + run.stat().st_size}")
        list_until(server, bucket, [run], DISCARDED)
        wait_until("the drive is rebuilt", lambda: log_contains(server, "rebuild complete"), 90)
        disk.set(NO_FAULT)
        assert_complete(server, bucket, keys)


def test_nothing_is_discarded_while_a_shared_controller_fails():
    server = FailingDiskServer(variables=PUBLIC_METRICS)
    shared = server.drives[0]
    with FailingDisk(server.home, shared) as disk:
        server.disk = disk
        server.drives = server.drive_args = [shared / f"drive{number}" for number in range(1, 5)]
        for drive in server.drives:
            drive.mkdir()
        with server:
            bucket = server.bucket(server.client())
            keys = store(server.client(), bucket, "before")
            fill_index(server, bucket)
            runs = [largest_run(drive) for drive in server.drives]
            disk.set(f"reads 0 {1 << 40}")
            list_until(server, bucket, runs, KEPT, DISCARDED)
            disk.set(NO_FAULT)
            assert_equal(log_contains(server, DISCARDED), False, "index blocks were discarded")
            assert_complete(server, bucket, keys)
