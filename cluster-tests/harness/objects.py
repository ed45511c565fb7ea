"""Writes objects whose contents a test keeps, and compares a bucket with them."""

from harness import KIB, MIB, assert_equal, body

SIZES = [0, 100, 9 * KIB, 130 * KIB, MIB + KIB]


def fill(s3, bucket, count=60):
    """Writes objects of various sizes. Returns their contents by key."""
    stored = {f"key/{number:03}": body(number, SIZES[number % len(SIZES)]) for number in range(count)}
    for name, data in stored.items():
        s3.put_object(Bucket=bucket, Key=name, Body=data)
    return stored


def assert_bucket_contents(s3, bucket, stored, label):
    """Asserts that the bucket contains exactly `stored`."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, PaginationConfig={"PageSize": 7})
    listed = [entry["Key"] for page in pages for entry in page.get("Contents", ())]
    assert_equal(listed, sorted(stored), f"{label}: list")
    for name, data in stored.items():
        if s3.get_object(Bucket=bucket, Key=name)["Body"].read() != data:
            raise AssertionError(f"{label}: content of {name} differs")
