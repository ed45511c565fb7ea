"""Lifecycle rules, their dry run, and the state of a bucket that they act on."""

import datetime
import urllib.parse

from harness.admin_api import admin_request

# A rule with this date expires objects at once, so a test needs no shortened day.
PAST = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
SHORT_DAY = {"SARSEN_LIFECYCLE_DAY": "1s"}
# How long a loaded machine may take to apply a rule.
EXPIRY_SECONDS = 120


def rule(name, conditions=None, **actions):
    return {"ID": name, "Status": "Enabled", "Filter": conditions or {}, **actions}


def put_rules(s3, bucket, *rules):
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)})


def to_xml(name, value):
    """Serializes a part of boto3's form of a configuration. Does not escape."""
    if isinstance(value, list):
        return "".join(to_xml(name.removesuffix("s"), item) for item in value)
    if isinstance(value, dict):
        value = "".join(to_xml(*field) for field in value.items())
    elif isinstance(value, bool):
        value = str(value).lower()
    elif isinstance(value, datetime.datetime):
        value = value.isoformat()
    return f"<{name}>{value}</{name}>"


def document(*rules):
    return to_xml("LifecycleConfiguration", {"Rules": list(rules)}).encode()


def dry_run(server, bucket, *rules, marker=None):
    """Returns the number of due changes by action, and the examples of all responses."""
    counts, examples = {}, []
    while True:
        query = f"bucket={bucket}" + (f"&marker={urllib.parse.quote(marker, safe='')}" if marker else "")
        report = admin_request(server, "POST", "lifecycle/dry-run", document(*rules), query)
        for action, total in report["totals"].items():
            counts[action] = counts.get(action, 0) + total["count"]
        examples += report["examples"]
        if not (marker := report.get("nextMarker")):
            return counts, examples


def version_ids(s3, bucket):
    """Returns the IDs of each key's objects and of its delete markers, newest first."""
    found = {}
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for position, kind in enumerate(("Versions", "DeleteMarkers")):
            for item in page.get(kind, []):
                found.setdefault(item["Key"], ([], []))[position].append(item["VersionId"])
    return found


def upload_keys(s3, bucket):
    return [upload["Key"] for upload in s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])]
