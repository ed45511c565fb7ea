"""Bucket usage follows every kind of change and survives failures, without counting again."""

import random

import pytest

from harness import KIB, Server, assert_equal, layout, wait_until
from harness.healing import PUBLIC_METRICS, wait_healed, wipe_drive
from harness.mounts import log_contains
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.usage import reported_usage, wait_for_exact_usage


def change_randomly(s3, bucket, seed, steps=40):
    """Overwrites, tags and deletes a few keys, first without versioning, then enabled and suspended."""
    rng = random.Random(seed)
    for step in range(steps):
        if status := {steps // 4: "Enabled", 3 * steps // 4: "Suspended"}.get(step):
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
        key, data = f"key{rng.randrange(8)}", bytes(rng.choice([0, 100, 5 * KIB, 200 * KIB]))
        match rng.choice(["put", "put", "tag", "upload", "delete", "delete version"]):
            case "put":
                s3.put_object(Bucket=bucket, Key=key, Body=data)
            case "tag":
                s3.put_object(Bucket=bucket, Key=key, Body=data)
                s3.put_object_tagging(Bucket=bucket, Key=key, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
            case "upload":
                upload = create_upload(s3, bucket, key)
                complete_upload(s3, bucket, key, upload, upload_parts(s3, bucket, key, upload, {1: data}))
            case "delete":
                s3.delete_object(Bucket=bucket, Key=key)
            case "delete version":
                page = s3.list_object_versions(Bucket=bucket)
                if entries := page.get("Versions", []) + page.get("DeleteMarkers", []):
                    entry = rng.choice(entries)
                    s3.delete_object(Bucket=bucket, Key=entry["Key"], VersionId=entry["VersionId"])


def test_usage_is_exact_after_a_restart_and_a_crash_without_a_full_count():
    with Server() as server:
        bucket = server.bucket()
        for seed, stop in enumerate([server.stop, server.kill]):
            change_randomly(server.client(), bucket, seed)
            stop()
            wait_for_exact_usage(server.start(), bucket)
        assert not log_contains(server, "the bucket usage of a drive")


def test_bucket_that_is_created_again_starts_empty(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=bytes(KIB))
    wait_for_exact_usage(server, bucket)
    headers = {"x-minio-force-delete": "true"}
    assert_equal(server.signed_request("DELETE", f"/{bucket}", headers=headers)[0], 204, "status of the deletion")
    s3.create_bucket(Bucket=bucket)
    wait_for_exact_usage(server, bucket)


@pytest.mark.slow
def test_usage_stays_the_same_while_a_drive_is_drained():
    with Server(groups=(5,), variables={"SARSEN_ERASURE_SET_DRIVE_COUNT": "4"}) as server:
        s3, bucket = server.client(), server.bucket()
        for number in range(200):
            s3.put_object(Bucket=bucket, Key=f"fixed{number}", Body=bytes(number))
        wait_for_exact_usage(server, bucket)
        expected, seen = reported_usage(server), []
        layout.apply(server, "--force", "--drain", server.drives[0])

        def is_finished():
            seen.append(reported_usage(server))
            status = layout.status(server)
            return status["settled"] and not any(drive["releasedSlots"] for drive in status["drives"])

        wait_until("the drive is empty", is_finished, 240)
        assert_equal([usage for usage in seen if usage != expected], [], "other totals during the moves")
        change_randomly(s3, bucket, 1)
        wait_for_exact_usage(server, bucket)


@pytest.mark.slow
def test_usage_is_exact_after_replacing_and_appending_drives():
    with Server(groups=(4,), variables=PUBLIC_METRICS) as server:
        bucket = server.bucket()
        change_randomly(server.client(), bucket, 1)
        # In the end, the median depends on the rebuilt drives.
        for drive in server.drives[:3]:
            server.stop()
            wipe_drive(drive)
            wait_healed(server.start())
        change_randomly(server.client(), bucket, 2, steps=12)
        wait_for_exact_usage(server, bucket)
        server.stop()
        server.add_group(4)
        server.start()
        layout.wait_until_filled(server, 8)
        server.client().put_object(Bucket=bucket, Key="last", Body=b"x")
        wait_for_exact_usage(server, bucket)


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_usage_follows_writes_while_the_leader_is_down_and_after_it_returns(lab):
    bucket, leader = lab.nodes[0].bucket(), lab.leader()
    survivor = lab.others(leader)[0]
    change_randomly(survivor.s3, bucket, 1, steps=20)
    wait_for_exact_usage(survivor, bucket)
    leader.kill()
    try:
        for key in (f"late{number}" for number in range(10)):
            wait_until(key, lambda key=key: survivor.signed_request("PUT", f"/{bucket}/{key}", b"x")[0] == 200, 60)
        wait_for_exact_usage(survivor, bucket)
        expected = reported_usage(survivor)[bucket]
    finally:
        leader.start()
    lab.wait_healed()
    assert_equal(reported_usage(leader)[bucket], expected, "usage after the node returned")
    leader.s3.put_object(Bucket=bucket, Key="last", Body=b"x")
    wait_for_exact_usage(leader, bucket)
