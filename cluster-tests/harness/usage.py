"""Compares reported bucket usage with version listings."""

import json

from harness import wait_until
from harness.iam import admin


def count_usage(s3, bucket):
    """Computes a bucket's usage from a listing, in the form of the admin API."""
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket))
    versions = [version for page in pages for version in page.get("Versions", [])]
    return {
        "size": sum(version["Size"] for version in versions),
        "objectsCount": sum(version["IsLatest"] for version in versions),
        "versionsCount": sum(version["VersionId"] != "null" for version in versions),
        "deleteMarkersCount": sum(len(page.get("DeleteMarkers", [])) for page in pages),
    }


def reported_usage(server):
    """Returns the usage of each bucket by name, or nothing before the first count."""
    return json.loads(admin(server).get_data_usage_info()).get("bucketsUsageInfo") or {}


def wait_for_exact_usage(server, *buckets):
    """Waits until the reported usage of the buckets equals their listings."""
    s3 = server.client()
    expected = {bucket: count_usage(s3, bucket) for bucket in buckets}
    wait_until(f"usage is {expected}", lambda: expected.items() <= reported_usage(server).items(), 60)
