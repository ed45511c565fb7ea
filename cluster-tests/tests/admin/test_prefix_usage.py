"""The view of a bucket's largest prefixes, through the admin API and `du --top`."""

import json
from urllib.parse import quote, urlencode

import pytest

from harness import SECRET, Server
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.healing import PUBLIC_METRICS
from harness.iam import new_policy, new_user, statement
from harness.lifecycle import PAST, document, rule
from harness.metrics import MetricsPage
from harness.s3 import put, versioned_bucket

COLUMNS = ("objects", "currentBytes", "noncurrentVersions", "noncurrentBytes", "deleteMarkers", "uploads")


def send(server, bucket, user=None, **parameters):
    identity = {"user": user, "secret": SECRET} if user else {}
    query = urlencode({"bucket": bucket, **parameters}, quote_via=quote)
    status, _, text = server.signed_request("GET", "/minio/admin/v3/prefix-usage", query=query, **identity)
    return status, text


def scan(server, bucket, user=None, **parameters):
    status, text = send(server, bucket, user, **parameters)
    assert status == 200, text
    last = json.loads(text.strip().splitlines()[-1])
    assert "report" in last, last
    return last["report"]


def figures(usage):
    return tuple(usage[column] for column in COLUMNS)


def rows(report):
    return [(row["prefix"], figures(row["usage"])) for row in report["prefixes"]]


def filled_bucket(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    sizes = [("big/a", 500), ("big/sub/b", 400), ("edited/a", 300), ("edited/a", 10), ("gone/a", 70), ("top", 5)]
    for key, size in sizes:
        put(s3, bucket, key, bytes(size))
    s3.delete_object(Bucket=bucket, Key="gone/a")
    s3.create_multipart_upload(Bucket=bucket, Key="pending/a")
    return bucket


@pytest.mark.also_on_cluster
def test_prefixes_have_their_uploaded_sizes_and_add_up(server):
    bucket = filled_bucket(server)
    report = scan(server, bucket)
    assert rows(report) == [
        ("big/", (2, 900, 0, 0, 0, 0)),
        ("edited/", (1, 10, 1, 300, 0, 0)),
        ("gone/", (0, 0, 1, 70, 1, 0)),
        ("pending/", (0, 0, 0, 0, 0, 1)),
    ]
    assert figures(report["direct"]) == (1, 5, 0, 0, 0, 0)
    assert figures(report["total"]) == (4, 915, 2, 370, 1, 1)
    assert report["total"]["bytesByAge"] == [1285, 0, 0, 0, 0, 0]

    limited = scan(server, bucket, sort="noncurrent", limit=1)
    assert [name for name, _ in rows(limited)] == ["edited/"]
    assert (limited["otherPrefixes"], figures(limited["other"])) == (3, (2, 900, 1, 70, 1, 1))
    assert limited["total"] == report["total"]

    inside = scan(server, bucket, prefix="big/")
    assert (rows(inside), inside["direct"]["bytes"]) == ([("big/sub/", (1, 400, 0, 0, 0, 0))], 500)


def test_du_ranks_prefixes_and_keeps_odd_names_on_one_line(server):
    s3, bucket, mc = server.client(), server.bucket(), client(server)
    path = f"{ALIAS}/{bucket}"
    for key, size in ("a//x", 30), ("a/line\nbreak/x", 20), ("a/z/x", 10), ("a/", 0), ("ab/x", 1):
        put(s3, bucket, key, bytes(size))
    [record] = mc.records("du", "--top", "2", f"{path}/a")
    assert [name for name, _ in rows(record)] == ["a//", "a/line\nbreak/"]
    assert (record["other"]["bytes"], record["direct"]["objects"], record["total"]["bytes"]) == (10, 1, 60)
    lines = mc("du", "--sort", "size", "--reverse", f"{path}/a/").splitlines()
    assert [line.split()[-1] for line in lines[1:4]] == ["a/z/", "a/line\\u000abreak/", "a//"]
    assert mc("du", f"{path}/ab") == f"1B\t1 objects\t{bucket}/ab"
    mc.assert_fails("NoSuchBucket", "du", "--top", "1", f"{ALIAS}/no-such-bucket")


def test_user_sees_only_what_a_listing_would_show(server):
    bucket = filled_bucket(server)
    current_only, _ = new_user(server, new_policy(server, statement("Allow", "s3:ListBucket", bucket)))
    report = scan(server, bucket, current_only)
    assert rows(report) == [("big/", (2, 900, 0, 0, 0, 0)), ("edited/", (1, 10, 0, 0, 0, 0))]
    assert (report["includesVersions"], report["includesUploads"]) == (False, False)
    assert send(server, server.bucket(), current_only)[0] == 403

    listing = ["s3:ListBucket", "s3:ListBucketVersions"]
    allowed = statement("Allow", listing, bucket, Condition={"StringLike": {"s3:prefix": "big/*"}})
    denied = statement("Deny", listing, bucket, Condition={"StringLike": {"s3:prefix": "big/sub/*"}})
    rules = statement("Allow", "s3:PutLifecycleConfiguration", bucket)
    limited, _ = new_user(server, new_policy(server, allowed, denied, rules))
    for prefix, status in ("big/", 200), ("", 403), ("edited/", 403), ("big/sub/", 403):
        assert send(server, bucket, limited, prefix=prefix)[0] == status, prefix
        preview = document(rule("a", {"Prefix": prefix}, Expiration={"Date": PAST}))
        query = f"bucket={bucket}"
        admin_request(server, "POST", "lifecycle/dry-run", preview, query, status, user=limited, secret=SECRET)

    one_level = statement("Allow", listing, bucket, Condition={"StringEquals": {"s3:delimiter": "/"}})
    assert send(server, bucket, new_user(server, new_policy(server, one_level))[0])[0] == 403


def test_invalid_requests_are_rejected(server):
    bucket = server.bucket()
    for parameters in {"limit": 0}, {"limit": 1001}, {"sort": "largest"}, {"prefix": "x" * 1025}:
        assert send(server, bucket, **parameters)[0] == 400, parameters
    assert send(server, "no-such-bucket")[0] == 404


def test_scans_are_counted_in_the_metrics():
    with Server(drives=1, variables=PUBLIC_METRICS) as server:
        scan(server, filled_bucket(server))
        page = MetricsPage(server, "v2/metrics/node")
        assert page.total("sarsen_prefix_scans_total", result="completed") == 1
        assert page.total("sarsen_prefix_scans_total") == 1
        assert page.total("sarsen_prefix_scan_entries_total") == 8
