"""Helpers for S3 listings, versions, tags and conditional requests."""

import hashlib
import zlib
from datetime import UTC, datetime

import botocore.session

from harness import assert_equal

PAST = datetime(2001, 1, 1, tzinfo=UTC)
FUTURE = datetime(datetime.now(UTC).year + 8, 1, 1, tzinfo=UTC)


CHECKSUMS = {
    "crc32": lambda data: zlib.crc32(data).to_bytes(4, "big"),
    "crc32c": lambda data: crc(data, 0x82F63B78, 32),
    "crc64nvme": lambda data: crc(data, 0x9A6C9329AC4BC9B5, 64),
    "sha1": lambda data: hashlib.sha1(data).digest(),
    "sha256": lambda data: hashlib.sha256(data).digest(),
}


def crc(data, polynomial, bits):
    """Computes a reflected CRC bit by bit, independently of any library."""
    ones = (1 << bits) - 1
    value = ones
    for byte in data:
        value ^= byte
        for _ in range(8):
            value = value >> 1 ^ (polynomial if value & 1 else 0)
    return (value ^ ones).to_bytes(bits // 8, "big")


def get_tags(s3, bucket, key, **kwargs):
    return {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(Bucket=bucket, Key=key, **kwargs)["TagSet"]}


def versioned_bucket(server, s3, status="Enabled"):
    bucket = server.bucket(s3)
    set_versioning(s3, bucket, status)
    return bucket


def set_versioning(s3, bucket, status):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
    assert_equal(s3.get_bucket_versioning(Bucket=bucket)["Status"], status, "versioning status")


def put(s3, bucket, key, data, **kwargs):
    """Writes and returns the version id."""
    return s3.put_object(Bucket=bucket, Key=key, Body=data, **kwargs).get("VersionId")


def list_keys(s3, bucket):
    return [item["Key"] for item in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def service_model():
    """Returns botocore's model of the S3 API.

    A client's own model will not do: calling an operation removes the bucket from its URI template,
    for all clients of that session.
    """
    return botocore.session.Session().get_service_model("s3")
