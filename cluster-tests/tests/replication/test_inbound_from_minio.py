"""A real MinIO replicates into Sarsen."""

import subprocess
import time

import pytest
from botocore.exceptions import ClientError

from harness import MIB, PASSWORD, USER, Server, assert_equal, body, wait_until
from harness.foreign import replication_user
from harness.iam import SECRET
from harness.minio import NEEDS_MINIO, Minio, find_program
from harness.object_lock import in_days, lock_params, locked_bucket, put_version
from harness.s3 import get_tags, set_versioning

pytestmark = [*NEEDS_MINIO, pytest.mark.skipif(not find_program("mc"), reason="needs mc in PATH")]

CONVERGENCE_SECONDS = 60
HEAD_FIELDS = "ContentType Metadata ObjectLockMode ObjectLockRetainUntilDate ObjectLockLegalHoldStatus".split()


def mc(minio, *arguments):
    variables = {"HOME": str(minio.home), "MC_HOST_minio": f"http://{USER}:{PASSWORD}@{minio.address}"}
    result = subprocess.run([find_program("mc"), *arguments], env=variables, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def describe(s3, bucket):
    """Returns all versions and then all delete markers, in listing order, with their tags and locks."""
    page, entries = s3.list_object_versions(Bucket=bucket), []
    for entry in page.get("Versions", []) + page.get("DeleteMarkers", []):
        described = {name: entry.get(name) for name in ("Key", "VersionId", "IsLatest", "LastModified", "ETag", "Size")}
        if "Size" in entry:
            head = s3.head_object(Bucket=bucket, Key=entry["Key"], VersionId=entry["VersionId"])
            described |= {name: head.get(name) for name in HEAD_FIELDS}
            described["Tags"] = get_tags(s3, bucket, entry["Key"], VersionId=entry["VersionId"])
        entries.append(described)
    return entries


def wait_for_equal_buckets(source, target):
    def are_equal():
        time.sleep(1)
        try:
            return describe(*source) == describe(*target)
        except ClientError:
            return False

    try:
        wait_until("both buckets are equal", are_equal, CONVERGENCE_SECONDS)
    finally:
        for replica, original in zip(describe(*target), describe(*source), strict=True):
            assert_equal(replica, original, "the replica")


def upload_in_parts(s3, bucket, key, **params):
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **params)["UploadId"]
    parts = [
        {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=body(number, size))["ETag"]}
        for number, size in [(1, 5 * MIB), (2, 1000)]
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def test_minio_replicates_versions_deletes_tags_and_locks():
    with Minio(kms=True) as minio, Server() as sarsen:
        old, new = minio.client(), sarsen.client()
        source, target = minio.bucket(old), locked_bucket(sarsen, new)
        old.put_object(Bucket=source, Key="before-versioning", Body=b"null version")
        set_versioning(old, source, "Enabled")
        # Only buckets that are created with object lock can have it in MinIO.
        locked_source, locked_target = locked_bucket(minio, old), locked_bucket(sarsen, new)
        url = f"http://{replication_user(sarsen)}:{SECRET}@{sarsen.address}"
        for bucket, remote in [(source, target), (locked_source, locked_target)]:
            mc(minio, "replicate", "add", f"minio/{bucket}", "--remote-bucket", f"{url}/{remote}")
            assert_equal(minio.signed_request("GET", f"/{bucket}", query="replication-check=")[0], 200, "MinIO's check")

        versions = [
            [put_version(old, source, f"key{key:02}", f"{key} {n}".encode(), Tagging=f"n={n}") for n in range(3)]
            for key in range(20)
        ]
        upload_in_parts(old, source, "multipart", Metadata={"colour": "grey"}, ContentType="text/plain")
        upload_in_parts(old, source, "multipart", ServerSideEncryption="AES256")
        put_version(old, source, "encrypted", ServerSideEncryption="AES256")
        held = put_version(old, locked_source, "held", ObjectLockLegalHoldStatus="ON")
        retained = put_version(old, locked_source, "retained", **lock_params("COMPLIANCE"))
        # MinIO sends a null version only in a resync, or when it changes.
        old.put_object_tagging(Bucket=source, Key="before-versioning", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        pairs = [((old, source), (new, target)), ((old, locked_source), (new, locked_target))]
        for pair in pairs:
            wait_for_equal_buckets(*pair)

        markers = [old.delete_object(Bucket=source, Key=history[0]["Key"])["VersionId"] for history in versions[:5]]
        for number, history in enumerate(versions[5:11]):
            old.delete_object(**history[number % 3])
        old.put_object_tagging(**versions[11][0], Tagging={"TagSet": [{"Key": "changed", "Value": "yes"}]})
        old.delete_object_tagging(**versions[12][2])
        old.put_object_legal_hold(**held, LegalHold={"Status": "OFF"})
        old.put_object_retention(**retained, Retention={"Mode": "COMPLIANCE", "RetainUntilDate": in_days(2)})
        for pair in pairs:
            wait_for_equal_buckets(*pair)

        old.delete_object(Bucket=source, Key="key00", VersionId=markers[0])
        wait_for_equal_buckets(*pairs[0])
        assert new.get_object(Bucket=target, Key="key00")["Body"].read() == b"0 2"

        for entry in new.list_object_versions(Bucket=target)["Versions"]:
            version = {"Key": entry["Key"], "VersionId": entry["VersionId"]}
            original, replica = old.get_object(Bucket=source, **version), new.get_object(Bucket=target, **version)
            assert original["Body"].read() == replica["Body"].read(), version
            assert (original["ReplicationStatus"], replica["ReplicationStatus"]) == ("COMPLETED", "REPLICA"), version
