"""Writes a reproducible set of objects and verifies it."""

from botocore.exceptions import ClientError

from harness import KIB, MIB, assert_equal, body, sha256

SIZES = [0, 1, 4 * KIB, 100 * KIB, 128 * KIB + 1, MIB, 2 * MIB + 333]


def fill(server, count=60):
    """Writes, overwrites and deletes objects of various sizes. Returns the bucket and the expected digests."""
    s3, want = server.client(), {}
    bucket = server.bucket(s3)
    for number in range(count):
        key = f"dir/{number:03}"
        for round_number in range(1 + number % 2):
            data = body(f"{key}/{round_number}", SIZES[number % len(SIZES)])
            s3.put_object(Bucket=bucket, Key=key, Body=data)
        want[key] = sha256(data)
        if number % 10 == 9:
            s3.delete_object(Bucket=bucket, Key=key)
            want[key] = None
    return bucket, want


def verify(server, bucket, want, label, **options):
    """Verifies every object, every deleted key and the listing."""
    s3 = server.client(**options)
    for key, digest in want.items():
        try:
            got = sha256(s3.get_object(Bucket=bucket, Key=key)["Body"].read())
        except ClientError as error:
            assert_equal(error.response["Error"]["Code"], "NoSuchKey", f"{label}: {key}")
            got = None
        assert_equal(got, digest, f"{label}: {key}")
    listed = [item["Key"] for item in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    assert_equal(listed, sorted(key for key, digest in want.items() if digest), f"{label}: list")
