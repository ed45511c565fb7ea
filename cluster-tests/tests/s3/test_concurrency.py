"""Under contention, conditional writes have one winner and reads see one version."""

import hashlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import KIB, MIB, NO_RETRIES, assert_equal, assert_error, body, shard_files
from harness.scenarios import s3 as scenarios

pytestmark = [pytest.mark.smoke, pytest.mark.also_on_cluster]


def test_concurrent_if_none_match_has_one_winner(server):
    scenarios.concurrent_if_none_match_has_one_winner(server)


def test_concurrent_if_match_has_one_winner(server):
    scenarios.concurrent_if_match_has_one_winner(server)


def test_reads_are_atomic_during_overwrites(server):
    s3 = server.client()
    bucket, stop, wrong = server.bucket(s3), threading.Event(), []
    bodies = [bytes([letter]) * (64 * KIB + 150 * KIB * (letter % 2)) for letter in range(8)]
    s3.put_object(Bucket=bucket, Key="k", Body=bodies[0])

    def write(start):
        number = start
        while not stop.is_set():
            s3.put_object(Bucket=bucket, Key="k", Body=bodies[number % 8])
            number += 1

    def read():
        for _ in range(60):
            got = s3.get_object(Bucket=bucket, Key="k")["Body"].read()
            if got not in bodies:
                wrong.append((len(got), set(got)))

    with ThreadPoolExecutor(8) as pool:
        writers = [pool.submit(write, start) for start in range(4)]
        readers = [pool.submit(read) for _ in range(4)]
        try:
            for reader in readers:
                reader.result()
        finally:
            stop.set()
        for writer in writers:
            writer.result()
    assert_equal(wrong, [], "responses that mix two versions")


def test_read_completes_after_overwrite_or_delete(server):
    s3 = server.client()

    def files():
        return set(shard_files(*server.drives))

    bucket, old, new, before = server.bucket(s3), body("old", 24 * MIB), body("new", 24 * MIB), files()
    s3.put_object(Bucket=bucket, Key="k", Body=old)
    # The object exceeds the socket buffers, so the server is still reading it.
    readers = [s3.get_object(Bucket=bucket, Key="k")["Body"] for _ in range(4)]
    read = [reader.read(MIB) for reader in readers]
    s3.put_object(Bucket=bucket, Key="k", Body=new)
    time.sleep(1)
    assert_equal(
        read[0] + readers[0].read() == old, True, "a GET in progress returns the old content after an overwrite"
    )
    late = s3.get_object(Bucket=bucket, Key="k")["Body"]
    s3.delete_object(Bucket=bucket, Key="k")
    time.sleep(1)
    for number in (1, 2, 3):
        assert_equal(
            read[number] + readers[number].read() == old,
            True,
            f"reader {number} returns the old content after an overwrite and a delete",
        )
    assert_equal(late.read() == new, True, "a GET in progress returns the content after a delete")
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="k")
    deadline = time.monotonic() + 20
    while files() - before:
        assert_equal(time.monotonic() < deadline, True, "unreferenced shards are removed")
        time.sleep(0.1)


def test_copies_and_reads_succeed_while_their_source_changes(server):
    s3 = server.client(**NO_RETRIES)
    bucket, stop = server.bucket(s3), threading.Event()
    bodies = [body(f"source {number}", 2 * MIB) for number in range(2)]
    etags = [f'"{hashlib.md5(data).hexdigest()}"' for data in bodies]
    s3.put_object(Bucket=bucket, Key="k", Body=bodies[0])
    upload = s3.create_multipart_upload(Bucket=bucket, Key="copy")["UploadId"]

    def write():
        number = 0
        while not stop.is_set():
            number += 1
            s3.put_object(Bucket=bucket, Key="k", Body=bodies[number % 2])

    with ThreadPoolExecutor(2) as pool:
        writers = [pool.submit(write) for _ in range(2)]
        try:
            for _ in range(60):
                source = {"Bucket": bucket, "Key": "k"}
                part = s3.upload_part_copy(Bucket=bucket, Key="copy", UploadId=upload, PartNumber=1, CopySource=source)
                assert_equal(
                    part["CopyPartResult"]["ETag"] in etags,
                    True,
                    "the ETag of UploadPartCopy belongs to a source version",
                )
                assert_equal(
                    s3.copy_object(Bucket=bucket, Key="whole", CopySource=source)["CopyObjectResult"]["ETag"] in etags,
                    True,
                    "the ETag of CopyObject belongs to a source version",
                )
                assert_equal(
                    s3.get_object(Bucket=bucket, Key="k")["Body"].read() in bodies,
                    True,
                    "GET returns one complete version",
                )
        finally:
            stop.set()
        for writer in writers:
            writer.result()
