"""Several pools, each with its own erasure sets and parity, form one namespace."""

import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import (
    MIB,
    Server,
    assert_equal,
    assert_error,
    assert_same_tree,
    body,
    read_tree,
    shard_files,
    wait_until,
    write_tree,
)
from harness.healing import PUBLIC_METRICS, run_census, wait_healed, wipe_drive
from harness.pools import SIZES, assert_bucket_contents, decommission, fill, start_rebalance, wait_for_relocation


def test_several_pools_form_one_namespace():
    with Server(pools=(4, 3, 8), variables=PUBLIC_METRICS) as server:
        s3 = server.client()
        bucket = server.bucket(s3)
        stored = fill(s3, bucket)
        assert_bucket_contents(s3, bucket, stored, "after writing")
        files = server.home / "files"
        files.mkdir()
        written = write_tree(files, 200, "pools")
        back = server.home / "back"
        server.tool("aws", "s3", "sync", files, f"s3://{bucket}/tree")
        server.tool("aws", "s3", "sync", f"s3://{bucket}/tree", back)
        assert_same_tree(read_tree(back), written, "aws s3 sync round trip")
        server.tool("aws", "s3", "rm", "--recursive", f"s3://{bucket}/tree")
        upload = s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
        parts = [body(number, 5 * MIB) for number in (1, 2)]
        tags = [
            {
                "PartNumber": number,
                "ETag": s3.upload_part(Bucket=bucket, Key="parts", UploadId=upload, PartNumber=number, Body=part)[
                    "ETag"
                ],
            }
            for number, part in enumerate(parts, 1)
        ]
        s3.complete_multipart_upload(Bucket=bucket, Key="parts", UploadId=upload, MultipartUpload={"Parts": tags})
        stored["parts"] = b"".join(parts)
        server.stop()
        server.start()
        assert_bucket_contents(s3, bucket, stored, "after a restart")
        # Remove parity-many drives from every pool at once.
        for drive in server.drives[0:2] + server.drives[4:5] + server.drives[7:11]:
            shutil.rmtree(drive)
        assert_bucket_contents(s3, bucket, stored, "with parity-many drives removed from each pool")


@pytest.mark.slow
def test_drives_of_every_pool_are_replaced():
    with Server(pools=(4, 3), variables=PUBLIC_METRICS) as server:
        s3 = server.client()
        bucket = server.bucket(s3)
        stored = fill(s3, bucket)
        wait_healed(server)
        for drives in (server.drives[:4], server.drives[4:]):
            server.stop()
            wipe_drive(drives[1])
            server.start()
            wait_healed(server)
        server.stop()
        run_census(server)
        server.start()
        assert_bucket_contents(s3, bucket, stored, "after the rebuild")
        for name in stored:
            s3.delete_object(Bucket=bucket, Key=name)
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="key/000")
        s3.delete_bucket(Bucket=bucket)


@pytest.mark.slow
def test_added_pool_receives_its_share_under_load():
    with Server(pools=(4,), variables=PUBLIC_METRICS) as server:
        s3 = server.client()
        bucket = server.bucket(s3)
        stored = fill(s3, bucket, 200)
        server.stop()
        new = server.add_pool(6)
        server.start()
        stop, written = threading.Event(), {}

        def load(writer):
            own, number = server.client(), 0
            while not stop.is_set():
                name, data = f"load/{writer}/{number % 30:02}", body(number, SIZES[number % len(SIZES)])
                own.put_object(Bucket=bucket, Key=name, Body=data)
                written[name] = data
                assert_equal(own.get_object(Bucket=bucket, Key=name)["Body"].read(), data, name)
                number += 1

        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(load, writer) for writer in range(4)]
            try:
                wait_for_relocation(server)
            finally:
                stop.set()
            for writer in writers:
                writer.result()
        stored |= written
        assert_bucket_contents(s3, bucket, stored, "after the relocation")
        if not shard_files(*new):
            raise AssertionError("the new pool has no shard files")
        wait_healed(server)
        server.stop()
        run_census(server)
        server.start()
        assert_bucket_contents(s3, bucket, stored, "after a restart")


@pytest.mark.slow
def test_rebalance_that_is_stopped_moves_nothing_until_it_is_started_again():
    with Server(pools=(4,), variables=PUBLIC_METRICS) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket)
        # Open uploads keep their slots relocating.
        uploads = {str(key): s3.create_multipart_upload(Bucket=bucket, Key=str(key))["UploadId"] for key in range(40)}
        server.stop()
        server.add_pool(4)
        server.start()
        wait_until("the slot relocation starts", lambda: server.metric("sarsen_slots_moving") > 1)
        assert_equal(
            server.signed_request("POST", "/minio/admin/v3/rebalance/stop")[0], 200, "status of rebalance/stop"
        )
        server.kill()
        server.start()
        left = server.metric("sarsen_slots_moving")
        for key, upload in uploads.items():
            s3.abort_multipart_upload(Bucket=bucket, Key=key, UploadId=upload)
        server.stop()
        server.start()
        time.sleep(3)
        assert_bucket_contents(s3, bucket, stored, "while the rebalance is stopped")
        assert_equal(
            (
                server.metric("sarsen_slots_moving"),
                b"Stopped" in server.signed_request("GET", "/minio/admin/v3/rebalance/status")[2],
            ),
            (left, True),
            "relocating slots and status while the rebalance is stopped",
        )
        start_rebalance(server)
        wait_for_relocation(server)
        assert_bucket_contents(s3, bucket, stored, "after the relocation")


def test_pool_is_decommissioned_under_load():
    with Server(pools=(4, 3), variables=PUBLIC_METRICS) as server:
        s3 = server.client()
        bucket = server.bucket(s3)
        stored = fill(s3, bucket, 150)
        upload = s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
        part = body("part", 5 * MIB)
        tag = s3.upload_part(Bucket=bucket, Key="parts", UploadId=upload, PartNumber=1, Body=part)["ETag"]
        decommission(server, "start", 0)
        server.kill()
        server.start()
        # Cancel the decommission and start it again.
        decommission(server, "cancel", 0)
        assert_equal(
            "in use" in decommission(server, "status").splitlines()[0],
            True,
            "the pool is in use after the cancellation",
        )
        decommission(server, "start", 0)
        for number, name in enumerate(sorted(stored)[:60]):
            if number % 3:
                stored[name] = body(f"again {number}", SIZES[number % len(SIZES)])
                s3.put_object(Bucket=bucket, Key=name, Body=stored[name])
            else:
                s3.delete_object(Bucket=bucket, Key=name)
                del stored[name]
        s3.complete_multipart_upload(
            Bucket=bucket, Key="parts", UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]}
        )
        stored["parts"] = part
        assert_bucket_contents(s3, bucket, stored, "during the relocation")
        wait_for_relocation(server)
        wait_until("the pool is empty", lambda: "empty" in decommission(server, "status").splitlines()[0])
        wait_healed(server)
        server.stop()
        run_census(server, server.drives[4:])
        for drive in server.drives[1:3]:
            shutil.rmtree(drive)
        server.start()
        assert_bucket_contents(s3, bucket, stored, "with half of the old pool's drives removed")
        decommission(server, "cancel", 0)
        start_rebalance(server)
        assert_equal(decommission(server, "status").count("in use"), 2, "pools in use")


@pytest.mark.slow
def test_decommission_names_the_dead_drive_that_it_waits_for():
    with Server(pools=(4, 3), variables=PUBLIC_METRICS) as server:
        s3, dead = server.client(), server.drives[1]
        bucket = server.bucket(s3)
        stored = fill(s3, bucket)
        shutil.rmtree(dead)
        decommission(server, "start", 0)
        wait_until(
            "the status names the drive",
            lambda: f"waiting for offline drive {dead}" in decommission(server, "status"),
            60,
        )
        dead.mkdir()
        wait_until("the pool is empty", lambda: decommission(server, "status").splitlines()[0].endswith("empty"), 120)
        assert_bucket_contents(s3, bucket, stored, "after the relocation")
