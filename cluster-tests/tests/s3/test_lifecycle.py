"""Lifecycle rules: the configuration API, response headers, the dry run and expiry."""

import concurrent.futures
import datetime
import email.utils
import io
import json
import os
import subprocess
import zipfile

import minio
import pytest
from minio.commonconfig import ENABLED, Filter
from minio.lifecycleconfig import Expiration, LifecycleConfig, Rule

from harness import BINARY, PASSWORD, REGION, SECRET, USER, Server, assert_equal, assert_error, free_port, wait_until
from harness.admin_api import admin_request, build_zip
from harness.cli import client_and_bucket
from harness.iam import new_policy, new_user, statement
from harness.lifecycle import (
    EXPIRY_SECONDS,
    PAST,
    SHORT_DAY,
    document,
    dry_run,
    put_rules,
    rule,
    to_xml,
    upload_keys,
    version_ids,
)
from harness.s3 import list_keys, put, versioned_bucket

TAG = {"Key": "kind", "Value": "log"}
DAYS = {"Expiration": {"Days": 1}}
NOW = {"Expiration": {"Date": PAST}}
ABORT = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
MARKERS = {"Expiration": {"ExpiredObjectDeleteMarker": True}}
EVERY_ELEMENT = [
    rule(
        "all conditions",
        {"And": {"Prefix": "a/", "Tags": [TAG, {"Key": "b", "Value": ""}], "ObjectSizeGreaterThan": 0}},
        Expiration={"Days": 30},
        NoncurrentVersionExpiration={"NoncurrentDays": 2, "NewerNoncurrentVersions": 3},
    ),
    rule("tag", {"Tag": TAG}, **NOW),
    rule("size", {"ObjectSizeLessThan": 5}, NoncurrentVersionExpiration={"NewerNoncurrentVersions": 500}),
    rule("empty filter", **MARKERS, **ABORT),
    {"ID": "legacy", "Status": "Disabled", "Prefix": "old/", **DAYS},
]
INVALID = [
    ("MalformedXML", []),
    ("MalformedXML", [{**rule("a", **DAYS), "Status": "enabled"}]),
    ("MalformedXML", [rule("a", {"Prefix": "a", "Tag": TAG}, **DAYS)]),
    ("MalformedXML", [rule("a", {"Suffix": ".log"}, **DAYS)]),
    ("MalformedXML", [rule("a", "logs/", **DAYS)]),
    ("MalformedXML", [rule("a", {"And": "logs/"}, **DAYS)]),
    ("MalformedXML", [rule("a", {"Prefix": "b"}, Prefix="a", **DAYS)]),
    ("MalformedXML", [rule("a", {"And": {"Prefix": "a", "ObjectSizeLessThan": 0}}, **DAYS)]),
    ("MalformedXML", [rule("a", NoncurrentVersionExpiration={"NewerNoncurrentVersions": 0})]),
    ("MalformedXML", [rule("a", Expiration={"ExpiredObjectAllVersions": True})]),
    ("InvalidTag", [rule("a", {"Tag": {"Key": "", "Value": "log"}}, **DAYS)]),
    ("MalformedXML", [rule("a", Expiration={})]),
    ("MalformedXML", [rule("a", Expiration={"Days": 1, "Date": PAST})]),
    ("MalformedXML", [rule("a", Expiration={"Days": 1, "ExpiredObjectDeleteMarker": True})]),
    ("MalformedXML", [rule("a", Expiration={"Days": 1 << 31})]),
    ("MalformedXML", [rule("a", Expiration={"Date": "20200101"})]),
    ("MalformedXML", [rule("a", NoncurrentVersionExpiration={})]),
    ("InvalidArgument", [rule("a" * 256, **DAYS)]),
    ("InvalidArgument", [rule("a", **DAYS), rule("a", **ABORT)]),
    ("InvalidArgument", [rule("a", Expiration={"Days": 0})]),
    ("InvalidArgument", [rule("a", Expiration={"Date": PAST.replace(hour=1)})]),
    ("InvalidArgument", [rule("a", NoncurrentVersionExpiration={"NoncurrentDays": -1})]),
    ("InvalidArgument", [rule("a", NoncurrentVersionExpiration={"NewerNoncurrentVersions": -1})]),
    ("InvalidArgument", [rule("a", AbortIncompleteMultipartUpload={"DaysAfterInitiation": 0})]),
    ("InvalidArgument", [rule("a", {"ObjectSizeGreaterThan": -1}, **DAYS)]),
    ("InvalidRequest", [rule("a")]),
    ("InvalidRequest", [rule(f"{number}", **DAYS) for number in range(1001)]),
    ("InvalidRequest", [rule("a", {"And": {"Tags": [TAG, TAG]}}, **DAYS)]),
    ("InvalidRequest", [rule("a", {"Tag": TAG}, **ABORT)]),
    ("InvalidRequest", [rule("a", {"ObjectSizeLessThan": 5}, **ABORT)]),
    ("NotImplemented", [rule("a", Transition={"Days": 1, "StorageClass": "GLACIER"}, **DAYS)]),
    ("NotImplemented", [rule("a", NoncurrentVersionTransition={"NoncurrentDays": 1, "StorageClass": "COLD"})]),
    ("InvalidArgument", [rule("a", Expiration={"Date": PAST, "ExpiredObjectAllVersions": True})]),
    ("InvalidArgument", [rule("a", DelMarkerExpiration={"Days": 0})]),
    ("InvalidArgument", [rule("a", {"Tag": TAG}, DelMarkerExpiration={"Days": 1})]),
]


def get_rules(s3, bucket):
    return s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]


def wait_for_keys(s3, bucket, keys):
    wait_until(f"only {keys} remain", lambda: list_keys(s3, bucket) == keys, EXPIRY_SECONDS)


def midnight_after(start, days):
    return start.replace(hour=0, minute=0, second=0, microsecond=0) + datetime.timedelta(days + 1)


@pytest.mark.also_on_cluster
def test_configuration_is_returned_as_submitted_until_deleted(server):
    s3, bucket = server.client(), server.bucket()
    assert_error("NoSuchLifecycleConfiguration", get_rules, s3, bucket)
    put_rules(s3, bucket, *EVERY_ELEMENT)
    assert_equal(get_rules(s3, bucket), EVERY_ELEMENT)
    put_rules(s3, bucket, *[{"Status": "Enabled", "Filter": {}, **DAYS}] * 2)
    assert_equal(len({item["ID"] for item in get_rules(s3, bucket)}), 2, "generated IDs")
    for _ in range(2):
        s3.delete_bucket_lifecycle(Bucket=bucket)
    assert_error("NoSuchLifecycleConfiguration", get_rules, s3, bucket)
    assert_error("NoSuchBucket", put_rules, s3, "missing", rule("a", **DAYS))


def test_invalid_configuration_is_rejected_and_changes_nothing(server):
    s3, bucket = server.client(), server.bucket()
    put_rules(s3, bucket, rule("kept", **DAYS))
    for code, rules in INVALID:
        text = server.signed_request("PUT", f"/{bucket}", document(*rules), query="lifecycle")[2]
        assert f"<Code>{code}</Code>" in text.decode(), (rules[:2], text)
    assert_equal(get_rules(s3, bucket), [rule("kept", **DAYS)])


def test_filters_that_only_minio_accepts_keep_their_conditions(server):
    s3, bucket = server.client(), server.bucket()
    empty_range = {"And": {"ObjectSizeGreaterThan": 5, "ObjectSizeLessThan": 5}}
    for conditions, fields, stored, is_warned in [
        ({}, {"Prefix": "a"}, {"Prefix": "a"}, False),
        ({"Tag": TAG}, {"Prefix": "a"}, {"And": {"Prefix": "a", "Tags": [TAG]}}, False),
        ({"And": {}, "Prefix": "a", "Tag": {"Key": ""}, "ObjectSizeLessThan": 0}, {}, {"Prefix": "a"}, False),
        ({}, {"NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 0}}, {}, False),
        ({"Tag": TAG}, MARKERS, {"Tag": TAG}, True),
        ({"Tag": TAG}, ABORT, {"Tag": TAG}, True),
        (empty_range, {}, empty_range, True),
    ]:
        payload = document(rule("a", conditions, **DAYS | fields))
        status, headers, _ = server.signed_request("PUT", f"/{bucket}", payload, query="lifecycle")
        assert_equal((status, "x-sarsen-warning" in headers), (200, is_warned), payload)
        assert_equal(get_rules(s3, bucket)[0]["Filter"], stored, payload)
        assert "AbortDate" not in s3.create_multipart_upload(Bucket=bucket, Key="a")


def test_zero_value_that_widens_a_rule_to_the_bucket_is_rejected_or_reported(server):
    mc, bucket, path = client_and_bucket(server)
    warning, zero = "`wide` deletes from the whole bucket", {"ObjectSizeLessThan": 0}
    for conditions, action, is_warned in [
        (zero, DAYS, True),
        ({"And": zero}, DAYS, True),
        ({"Tag": {"Key": ""}}, DAYS, True),
        (zero | {"Prefix": "a"}, DAYS, False),
        (zero, ABORT, False),
    ]:
        # The second rule has a less important warning.
        payload = document(rule("wide", conditions, **action), rule("later", {"Tag": TAG}, **MARKERS))
        headers = server.signed_request("PUT", f"/{bucket}", payload, query="lifecycle")[1]
        assert_equal(warning in headers["x-sarsen-warning"], is_warned, payload)
    wait_until("the warning is logged", lambda: warning in server.log.read_text())
    for conditions, is_warned in (zero, True), ({"And": zero}, True), ({"And": zero | {"Prefix": "a"}}, False):
        rules = json.dumps({"Rules": [rule("wide", conditions, **DAYS)]})
        code, _, stderr = mc.run("ilm", "rule", "import", path, stdin=rules.encode())
        assert_equal((code, warning in stderr), (0, is_warned), rules)
    for command in "add", "edit":
        mc.assert_fails("smaller than 0", "ilm", "rule", command, path, "--id=wide", "--size-lt=0", "--expire-days=1")


def test_removing_all_versions_never_exposes_a_locked_one():
    with Server(1, variables=SHORT_DAY) as server:
        s3 = server.client()
        mc, bucket, path = client_and_bucket(server)
        plain = server.bucket()
        put(s3, plain, "old", b"1")
        add = ["ilm", "rule", "add"]
        all_versions = ["--prefix=old", "--expire-days=1", "--expire-all-object-versions"]
        mc("admin", "jobs", "pause", "mycluster1", "lifecycle")
        mc("version", "enable", path)
        mc(*add, f"mycluster1/{plain}", *all_versions)
        mc(*add, path, *all_versions)
        mc(*add, path, "--prefix=gone", "--purge-deleted-days=1")
        s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        mc.assert_fails("object lock", *add, path, *all_versions)
        for key in ("old-held", "gone-held", "old-deleted", "gone-not", "old", "gone"):
            put(s3, bucket, key, b"1", ObjectLockLegalHoldStatus="ON" if "held" in key else "OFF")
            put(s3, bucket, key, b"2")
            if key in ("gone-held", "old-deleted", "gone"):
                s3.delete_object(Bucket=bucket, Key=key)
        expected = version_ids(s3, bucket)
        del expected["old"], expected["gone"], expected["gone-held"][0][0]
        mc("admin", "jobs", "resume", "mycluster1", "lifecycle")
        wait_until("the unprotected versions expire", lambda: version_ids(s3, bucket) == expected, EXPIRY_SECONDS)
        wait_for_keys(s3, plain, [])
        everything = rule("a", {"Prefix": "old"}, Expiration={"Days": 1, "ExpiredObjectAllVersions": True})
        assert_equal(dry_run(server, bucket, everything)[0], {})


def test_responses_announce_the_earliest_expiration(server):
    s3, bucket = server.client(), server.bucket()
    put_rules(
        s3,
        bucket,
        rule("slow", {"Prefix": "logs/"}, Expiration={"Days": 30}),
        rule('fast "ü"', {"And": {"Tags": [TAG], "ObjectSizeGreaterThan": 1}}, Expiration={"Days": 2}),
        rule("uploads", {"Prefix": "logs/"}, AbortIncompleteMultipartUpload={"DaysAfterInitiation": 7}),
    )

    def check(response, key, days, name):
        head = s3.head_object(Bucket=bucket, Key=key)
        date = email.utils.format_datetime(midnight_after(head["LastModified"], days).astimezone(datetime.UTC), True)
        responses = [response, head, s3.get_object(Bucket=bucket, Key=key)]
        assert_equal({item["Expiration"] for item in responses}, {f'expiry-date="{date}", rule-id="{name}"'}, key)

    tagged, fast = {"Bucket": bucket, "Tagging": "kind=log"}, "fast %22%C3%BC%22"
    check(s3.put_object(Key="logs/small", Body=b"1", **tagged), "logs/small", 30, "slow")
    check(s3.put_object(Key="logs/large", Body=b"12", **tagged), "logs/large", 2, fast)
    check(s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/logs/large"), "copy", 2, fast)
    assert "Expiration" not in s3.put_object(Bucket=bucket, Key="other", Body=b"12")
    assert "AbortDate" not in s3.create_multipart_upload(Bucket=bucket, Key="other")

    created = s3.create_multipart_upload(Key="logs/parts", **tagged)
    upload = {"Bucket": bucket, "Key": "logs/parts", "UploadId": created["UploadId"]}
    initiated = s3.list_multipart_uploads(Bucket=bucket, Prefix="logs/")["Uploads"][0]["Initiated"]
    for response in (created, s3.list_parts(**upload)):
        assert_equal((response["AbortDate"], response["AbortRuleId"]), (midnight_after(initiated, 7), "uploads"))
    part = {"PartNumber": 1, "ETag": s3.upload_part(PartNumber=1, Body=b"12", **upload)["ETag"]}
    check(s3.complete_multipart_upload(MultipartUpload={"Parts": [part]}, **upload), "logs/parts", 2, fast)


@pytest.mark.also_on_cluster
def test_dry_run_predicts_what_the_rules_delete_across_pages(server):
    s3, bucket = server.client(), server.bucket()
    keys = [f"logs/{number:03}" for number in range(300)]
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda key: put(s3, bucket, key, b"1"), [*keys, "logs", "tmp/untagged"]))
    put(s3, bucket, "tmp/tagged", b"123", Tagging="kind=log")
    rules = [
        rule("logs", {"Prefix": "logs/"}, **NOW),
        rule("tagged", {"And": {"Prefix": "tmp/", "Tags": [TAG]}}, **NOW),
        rule("later", **DAYS),
        {**rule("disabled", **NOW), "Status": "Disabled"},
    ]
    counts, examples = dry_run(server, bucket, *rules)
    assert_equal((counts, [item["key"] for item in examples[:100]]), ({"delete-object": 301}, keys[:100]))
    counts, examples = dry_run(server, bucket, *rules[:2], marker="0:null:logs/298")
    assert_equal(
        [(item["key"], item["size"], item["rule"]) for item in examples],
        [("logs/299", 1, "logs"), ("tmp/tagged", 3, "tagged")],
        "changes after a marker",
    )
    assert_error("NoSuchLifecycleConfiguration", get_rules, s3, bucket)
    assert_equal(s3.list_objects_v2(Bucket=bucket)["KeyCount"], 303, "keys after the dry run")
    put_rules(s3, bucket, *rules)
    wait_for_keys(s3, bucket, ["logs", "tmp/untagged"])


def test_key_that_is_excluded_from_versioning_expires_permanently(server):
    s3, bucket = server.client(), server.bucket()
    exclusion = {"Status": "Enabled", "ExcludedPrefixes": {"Prefix": "tmp/"}}
    payload = to_xml("VersioningConfiguration", exclusion).encode()
    assert_equal(server.signed_request("PUT", f"/{bucket}", payload, query="versioning")[0], 200)
    kept, _ = (put(s3, bucket, key, b"1") for key in ("kept", "tmp/a"))
    assert_equal(dry_run(server, bucket, rule("all", **NOW))[0], {"add-delete-marker": 1, "delete-object": 1})
    put_rules(s3, bucket, rule("all", **NOW))
    wait_for_keys(s3, bucket, [])
    assert_equal({key: ids[0] for key, ids in version_ids(s3, bucket).items()}, {"kept": [kept]})


def test_dry_run_reveals_only_what_the_caller_may_list(server):
    bucket, other = server.bucket(), server.bucket()
    actions = ["s3:PutLifecycleConfiguration", "s3:ListBucketVersions"]
    user, _ = new_user(server, new_policy(server, statement("Allow", actions, bucket)))
    for query, action, code in [
        (f"bucket={bucket}", DAYS, 200),
        (f"bucket={bucket}", ABORT, 403),
        (f"bucket={other}", DAYS, 403),
        (f"bucket={bucket}&marker=x", DAYS, 400),
        (f"bucket={bucket}", {}, 400),
    ]:
        payload = document(rule("a", **action))
        admin_request(server, "POST", "lifecycle/dry-run", payload, query, code, user=user, secret=SECRET)


def test_dry_run_with_a_tag_filter_needs_permission_to_read_tags(server):
    bucket = server.bucket()
    listing = statement("Allow", ["s3:PutLifecycleConfiguration", "s3:ListBucketVersions"], bucket)
    tags = statement("Allow", "s3:GetObjectTagging", f"{bucket}/own/*")
    user, _ = new_user(server, new_policy(server, listing, tags))
    noncurrent = {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    for prefix, action, code in [("own/", DAYS, 200), ("o", DAYS, 403), ("own/", noncurrent, 403)]:
        payload = document(rule("a", {"And": {"Prefix": prefix, "Tag": TAG}}, **action))
        admin_request(server, "POST", "lifecycle/dry-run", payload, f"bucket={bucket}", code, user=user, secret=SECRET)


def test_dry_run_with_a_tag_filter_is_denied_if_the_tags_of_some_keys_are(server):
    bucket = server.bucket()
    denial = statement("Deny", "s3:GetObjectTagging", f"{bucket}/own/secret/*")
    user, _ = new_user(server, new_policy(server, statement("Allow", "s3:*", bucket, f"{bucket}/*"), denial))
    for prefix, code in [("own/", 403), ("own/open/", 200)]:
        payload = document(rule("a", {"And": {"Prefix": prefix, "Tag": TAG}}, **DAYS))
        admin_request(server, "POST", "lifecycle/dry-run", payload, f"bucket={bucket}", code, user=user, secret=SECRET)


def test_dry_run_is_denied_like_a_listing_of_the_whole_bucket(server):
    bucket, payload = server.bucket(), document(rule("a", **DAYS))
    denial = statement("Deny", "s3:ListBucketVersions", bucket, Condition={"StringEquals": {"s3:prefix": ""}})
    user, _ = new_user(server, new_policy(server, statement("Allow", "s3:*", bucket), denial))
    admin_request(server, "POST", "lifecycle/dry-run", payload, f"bucket={bucket}", 403, user=user, secret=SECRET)


@pytest.mark.also_on_cluster
def test_long_history_is_trimmed_by_one_scan(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    newest_first = [put(s3, bucket, "k", b"") for _ in range(110)][::-1]
    put_rules(s3, bucket, rule("keep two", NoncurrentVersionExpiration={"NewerNoncurrentVersions": 2}))
    wait_until(
        "three versions remain", lambda: version_ids(s3, bucket) == {"k": (newest_first[:3], [])}, EXPIRY_SECONDS
    )


def test_rule_replaces_the_default_upload_expiry_and_survives_a_restart(tmp_path):
    audit = tmp_path / "audit.log"
    variables = {
        "SARSEN_AUDIT_FILE": str(audit),
        **SHORT_DAY,
        "SARSEN_API_STALE_UPLOADS_EXPIRY": "1s",
        "SARSEN_API_STALE_UPLOADS_CLEANUP_INTERVAL": "1s",
        "SARSEN_PROMETHEUS_AUTH_TYPE": "public",
    }
    with Server(variables=variables) as server:
        s3, bucket = server.client(), server.bucket()
        longer = rule("longer", {"Prefix": "kept"}, AbortIncompleteMultipartUpload={"DaysAfterInitiation": 100_000})
        put_rules(s3, bucket, longer, rule("short", {"Prefix": "ruled"}, **ABORT, **DAYS))
        server.stop()
        server.start()
        for key in ("kept", "ruled", "unruled"):
            s3.create_multipart_upload(Bucket=bucket, Key=key)
            put(s3, bucket, key, b"1")
        wait_until("two uploads are aborted", lambda: upload_keys(s3, bucket) == ["kept"], EXPIRY_SECONDS)
        wait_for_keys(s3, bucket, ["kept", "unruled"])

        def counts():
            actions = ("abort-upload", "delete-object")
            return [server.sample("node", f'sarsen_lifecycle_actions_total{{action="{name}"') for name in actions]

        wait_until("both changes are counted", lambda: counts() == [1, 1])
        wait_until("both changes are audited", lambda: audit.read_text().count("ILMExpiry") == 2)
        server.stop()
        records = [json.loads(line) for line in audit.read_text().splitlines() if "ILMExpiry" in line]
        assert all(it["api"] == {"name": "ILMExpiry", "bucket": bucket, "object": "ruled"} for it in records)
        assert sorted((it["tags"] for it in records), key=len) == [
            {"ilm-action": "abort-upload", "ilm-rule-id": "short"},
            {"ilm-action": "delete-object", "ilm-rule-id": "short", "version-id": "null"},
        ]


def test_short_day_is_refused_outside_development(tmp_path):
    environment = {"HOME": str(tmp_path), **SHORT_DAY}
    command = [BINARY, "server", "--address", f"127.0.0.1:{free_port()}", tmp_path]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
    assert result.returncode != 0 and "SARSEN_DEV=on" in result.stderr, result


def test_rules_are_exported_and_imported_with_the_bucket(server):
    s3, bucket = server.client(), server.bucket()
    put_rules(s3, bucket, *EVERY_ELEMENT)
    archive = server.signed_request("GET", "/minio/admin/v3/export-bucket-metadata", query=f"bucket={bucket}")[2]
    exported = zipfile.ZipFile(io.BytesIO(archive)).read(f"{bucket}/lifecycle.xml")
    tiered = document(rule("a", Transition={"Days": 1, "StorageClass": "COLD"}))
    files = {f"{bucket}-copy/lifecycle.xml": exported, f"{bucket}-tiered/lifecycle.xml": tiered}
    report = admin_request(server, "PUT", "import-bucket-metadata", build_zip(files))["buckets"]
    assert_equal(get_rules(s3, f"{bucket}-copy"), EVERY_ELEMENT)
    assert "transitions are not implemented" in report[f"{bucket}-tiered"]["error"]


@pytest.mark.parametrize("rejected", ["versioning.xml", "object-lock.xml"])
def test_import_skips_rules_if_versioning_or_object_lock_is_rejected(server, rejected):
    s3, bucket = server.client(), server.bucket()
    files = {f"{bucket}/{rejected}": b"<Invalid/>", f"{bucket}/lifecycle.xml": document(rule("a", **NOW))}
    report = admin_request(server, "PUT", "import-bucket-metadata", build_zip(files))["buckets"]
    assert not report[bucket]["lifecycle"]["isSet"], report
    with pytest.raises(s3.exceptions.ClientError, match="NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket=bucket)


def test_misplaced_prefix_never_widens_a_rule(server):
    client, bucket, target = client_and_bucket(server)
    valid, path = document(rule("a", {"Prefix": "x"}, **DAYS)), f"{target}/logs/"
    for stray in (b"a/<Prefix/>", b"<And>a/<Prefix/></And>"):
        payload = valid.replace(b"<Prefix>x</Prefix>", stray)
        admin_request(server, "POST", "lifecycle/dry-run", payload, f"bucket={bucket}", 400)
    client.assert_fails("different prefixes", "ilm", "rule", "add", path, "--prefix", "tmp/", "--expire-days", 1)
    client.assert_fails("whole bucket", "ilm", "rule", "import", path)


def test_minio_sdk_sets_and_reads_rules(server):
    bucket = server.bucket()
    client = minio.Minio(server.address, access_key=USER, secret_key=PASSWORD, secure=False, region=REGION)
    submitted = Rule(ENABLED, rule_filter=Filter(prefix="logs/"), rule_id="a", expiration=Expiration(days=3))
    client.set_bucket_lifecycle(bucket, LifecycleConfig([submitted]))
    (stored,) = client.get_bucket_lifecycle(bucket).rules
    assert_equal((stored.rule_id, stored.rule_filter.prefix, stored.expiration.days), ("a", "logs/", 3))
    client.delete_bucket_lifecycle(bucket)
    assert client.get_bucket_lifecycle(bucket) is None


def check_ilm_commands(server, mc, bucket, path):
    """Runs the commands that `mc` and the built-in client share."""
    s3 = server.client()
    conditions = ["--prefix", "a/", "--tags", "kind=log", "--size-gt", "1KiB"]
    actions = ["--expire-days", "4", "--noncurrent-expire-days", "2", "--noncurrent-expire-newer", "3"]
    first = json.loads(mc("ilm", "rule", "add", path, *conditions, *actions, "--json"))["id"]
    second = json.loads(mc("ilm", "rule", "add", path, "--expire-delete-marker", "--json"))["id"]
    mc("ilm", "rule", "edit", path, "--id", first, "--expire-days", "7")
    mc("ilm", "rule", "edit", path, "--id", second, "--disable")
    expected = [
        rule(
            first,
            {"And": {"Prefix": "a/", "Tags": [TAG], "ObjectSizeGreaterThan": 1024}},
            Expiration={"Days": 7},
            NoncurrentVersionExpiration={"NoncurrentDays": 2, "NewerNoncurrentVersions": 3},
        ),
        {"ID": second, "Status": "Disabled", **MARKERS},
    ]
    exported = mc("ilm", "rule", "export", path)
    assert_equal(json.loads(exported), {"Rules": expected}, "exported rules")
    assert_equal(get_rules(s3, bucket)[0], expected[0], "stored rule")
    assert first in mc("ilm", "rule", "ls", path)
    put(s3, bucket, "a/k", bytes(1025), Tagging="kind=log")
    assert_equal(json.loads(mc("stat", f"{path}/a/k", "--json"))["expirationRuleID"], first)
    mc("ilm", "rule", "rm", path, "--id", first)
    assert_equal([item["ID"] for item in get_rules(s3, bucket)], [second])
    mc("ilm", "rule", "rm", path, "--all", "--force")
    assert_error("NoSuchLifecycleConfiguration", get_rules, s3, bucket)
    mc("ilm", "rule", "import", path, stdin=exported.encode())
    assert_equal(json.loads(mc("ilm", "rule", "ls", path, "--json"))["config"], {"Rules": expected}, "imported rules")


def test_client_manages_rules_and_runs_them_dry(server):
    mc, bucket, path = client_and_bucket(server)
    check_ilm_commands(server, mc, bucket, path)
    before = get_rules(server.client(), bucket)
    text = mc("ilm", "rule", "add", path, "--expiry-date", "2020-01-01", "--dry-run")
    assert "a/k" in text and "1 of 1 versions and uploads are due now" in text, text
    edit = ["ilm", "rule", "edit", path, "--id", before[0]["ID"], "--expiry-date", "2020-01-01", "--dry-run"]
    assert_equal(mc.records(*edit)[0]["dryRun"]["totals"], {"delete-object": {"count": 1, "bytes": 1025}})
    mc.assert_fails("NotImplemented", "ilm", "rule", "add", path, "--transition-days", "1", "--transition-tier", "COLD")
    mc.assert_fails("no lifecycle rule `none`", "ilm", "rule", "rm", path, "--id", "none")
    mc.assert_fails("has no `Rules`", "ilm", "rule", "import", path, stdin=b"{}")
    assert_equal(get_rules(server.client(), bucket), before, "rules after dry runs and errors")
    mc(
        "ilm",
        "rule",
        "import",
        path,
        stdin=json.dumps({"Rules": EVERY_ELEMENT}, default=datetime.datetime.isoformat).encode(),
    )
    # Like mc, the client sends an empty filter as an empty prefix.
    expected = [{**one, "Filter": {"Prefix": ""}} if one.get("Filter") == {} else one for one in EVERY_ELEMENT]
    assert_equal(get_rules(server.client(), bucket), expected, "rules in the form of the AWS CLI")


@pytest.mark.slow
@pytest.mark.also_on_cluster
def test_minio_client_manages_rules(server, tmp_path):
    address = getattr(server, "nodes", [server])[0].address
    environment = {**os.environ, "HOME": str(tmp_path), "MC_HOST_store": f"http://{USER}:{PASSWORD}@{address}"}

    def mc(*args, stdin=b""):
        result = subprocess.run(["mc", *args], input=stdin, env=environment, capture_output=True, timeout=120)
        assert_equal(result.returncode, 0, f"mc {args}: {result.stdout} {result.stderr}")
        return result.stdout.decode()

    bucket = server.bucket()
    check_ilm_commands(server, mc, bucket, f"store/{bucket}")
