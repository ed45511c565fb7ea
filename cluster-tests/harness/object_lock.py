"""Helpers for buckets with object lock."""

from datetime import UTC, datetime, timedelta

from harness import assert_error


def locked_bucket(server, s3=None):
    return server.bucket(s3, ObjectLockEnabledForBucket=True)


def in_days(days):
    return (datetime.now(UTC) + timedelta(days=days)).replace(microsecond=0)


def lock_params(mode, days=1):
    """Returns the parameters that give a new version a retention."""
    return {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": in_days(days)}


def put_version(s3, bucket, key="k", data=b"kept", **params):
    """Writes a version, and returns the parameters that address it."""
    version = s3.put_object(Bucket=bucket, Key=key, Body=data, **params)["VersionId"]
    return {"Bucket": bucket, "Key": key, "VersionId": version}


def set_default(s3, bucket, **default):
    """Enables object lock, with the given default retention if any."""
    rule = {"Rule": {"DefaultRetention": default}} if default else {}
    config = {"ObjectLockEnabled": "Enabled", **rule}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=config)
    return config


def assert_protected(s3, version, data=b"kept", bypass=True):
    """Asserts that a version cannot be deleted, and still has its content."""
    error = assert_error("AccessDenied", s3.delete_object, **version, BypassGovernanceRetention=bypass)
    assert "object lock" in error["Error"]["Message"]
    assert s3.get_object(**version)["Body"].read() == data
