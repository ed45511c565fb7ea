"""Quotas count metadata, delete markers and uploads, and can limit the number of objects."""

import json
import uuid
from datetime import UTC, datetime

from harness import KIB, assert_error, wait_until
from harness.admin_api import admin_request
from harness.cli import client_and_bucket
from harness.iam import admin
from harness.s3 import set_versioning, versioned_bucket
from harness.scenarios.admin import QUOTA_EXCEEDED


def test_metadata_counts_against_the_size_limit(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="plain")
    admin(server).bucket_quota_set(bucket, 2 * KIB)
    large = {"Bucket": bucket, "Key": "k", "CacheControl": "x" * 4000}
    assert_error(QUOTA_EXCEEDED, s3.put_object, **large)
    assert_error(QUOTA_EXCEEDED, s3.create_multipart_upload, **large)
    assert_error(QUOTA_EXCEEDED, s3.copy_object, **large, CopySource=f"{bucket}/plain", MetadataDirective="REPLACE")
    tags = [{"Key": str(number) * 128, "Value": "v" * 256} for number in range(10)]
    assert_error(QUOTA_EXCEEDED, s3.put_object_tagging, Bucket=bucket, Key="plain", Tagging={"TagSet": tags})
    admin(server).bucket_quota_set(bucket, 1)
    s3.put_object_tagging(Bucket=bucket, Key="plain", Tagging={"TagSet": tags[:1]})


def test_full_bucket_accepts_only_markers_that_hide_an_object(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    version = s3.put_object(Bucket=bucket, Key="live")["VersionId"]
    s3.put_object(Bucket=bucket, Key="replica")
    admin(server).bucket_quota_set(bucket, 1)
    assert_error(QUOTA_EXCEEDED, s3.delete_object, Bucket=bucket, Key="missing")
    result = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "live"}] * 20})
    assert [error["Code"] for error in result["Errors"]] == [QUOTA_EXCEEDED] * 19
    for removed in version, result["Deleted"][0]["DeleteMarkerVersionId"]:
        s3.delete_object(Bucket=bucket, Key="live", VersionId=removed)

    def replicate_marker(marker, time):
        fields = {"replication-request": "true", "deletemarker": "true", "mtime": time}
        headers = {f"x-minio-source-{name}": value for name, value in fields.items()}
        return server.signed_request("DELETE", f"/{bucket}/replica", b"", headers, f"versionId={marker}")[0]

    marker, now = uuid.uuid4(), f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    assert replicate_marker(marker, "2020-01-01T00:00:00Z") == 400
    assert [replicate_marker(sent, now) for sent in (marker, marker, uuid.uuid4())] == [204, 204, 400]


def test_object_limit_counts_versions_markers_and_uploads(server):
    (mc, bucket, remote), s3 = client_and_bucket(server), server.client()
    s3.put_object(Bucket=bucket, Key="k", CacheControl="x" * 4000)
    set_versioning(s3, bucket, "Enabled")
    s3.delete_object(Bucket=bucket, Key="k")
    upload = {"Bucket": bucket, "Key": "k", "UploadId": s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]}
    mc("quota", "set", remote, "--objects", "3")

    def used():
        return mc.records("quota", "info", remote)[0]["used"] or {}

    wait_until("the drives have counted all three", lambda: used().get("objects") == 3)
    assert 6 * KIB < used()["size"] < 7 * KIB
    assert json.loads(admin(server).get_data_usage_info())["bucketsUsageInfo"][bucket]["size"] == 0
    for write in s3.put_object, s3.create_multipart_upload, s3.delete_object:
        assert_error(QUOTA_EXCEEDED, write, Bucket=bucket, Key="new")
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})


def test_each_limit_outlasts_a_change_of_the_other_and_is_exported(server, tmp_path):
    mc, bucket, remote = client_and_bucket(server)

    def limits():
        quota = admin_request(server, "GET", "get-bucket-quota", query=f"bucket={bucket}")
        return quota["size"], quota["objects"]

    mc("quota", "set", remote, "--objects", "3")
    admin(server).bucket_quota_set(bucket, KIB)
    assert limits() == (KIB, 3)
    assert mc("quota", "set", remote, "--objects", "4") == f"`{remote}` has a quota of 1KiB and 4 objects."
    mc("admin", "cluster", "bucket", "export", remote, tmp_path / "buckets.zip")
    mc("quota", "clear", remote)
    assert limits() == (0, 0)
    mc("admin", "cluster", "bucket", "import", remote, tmp_path / "buckets.zip")
    assert limits() == (KIB, 4)
