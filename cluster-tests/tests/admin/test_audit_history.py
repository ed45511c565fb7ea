"""The audit history tells who changed, or was denied, what."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
import urllib3

from harness import PASSWORD, SECRET, USER, Server, assert_error, wait_until
from harness.admin_api import admin_request
from harness.audit import assert_intact, find, search, search_page, status, wait_until_stored
from harness.bulk import BulkApi, job_request
from harness.cli import ALIAS, client
from harness.iam import admin, new_policy, new_service_account, new_user, new_user_with_denial, statement
from harness.lifecycle import PAST, put_rules, rule
from harness.metrics import MetricsPage
from harness.replication import add_rule
from harness.sts import assume


def fields(records, *names):
    return [tuple(record[name] for name in names) for record in records]


def versioned_bucket(server):
    bucket = server.bucket()
    server.client().put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


@pytest.mark.also_on_cluster
def test_history_of_a_key_names_the_user_behind_each_credential(server):
    bucket, (user, s3) = versioned_bucket(server), new_user(server, "readwrite")
    key, secret = new_service_account(admin(server, user, SECRET))
    session = assume(server, user, SECRET)
    target = {"Bucket": bucket, "Key": "reports/q1 é.txt"}
    put = s3.put_object(**target, Body=b"abc")
    s3.get_object(**target)["Body"].read()
    server.client(**session).copy_object(Bucket=bucket, Key="copy", CopySource=target)
    deleted = server.client(user=key, secret=secret).delete_object(**target)

    records = find(server, 2, bucket=bucket, key=target["Key"])
    assert fields(records, "kind", "user", "accessKey", "versionId", "deleteMarker", "size") == [
        ("write", user, user, put["VersionId"], False, 3),
        ("delete", user, key, deleted["VersionId"], True, 0),
    ]
    assert records[1]["address"].startswith("127.")
    assert search(server, request_id=deleted["ResponseMetadata"]["RequestId"]) == records[1:]
    assert search(server, bucket=bucket, prefix="reports/", limit=1) == records
    assert search(server, bucket=bucket, since=records[1]["time"])[-1] == records[1]
    issued, copied = find(server, 2, user=session["user"])
    assert fields([issued, copied], "kind", "user") == [("session", user), ("write", user)]
    assert copied["source"] == f"{bucket}/{target['Key']}?versionId={put['VersionId']}"
    changes = find(server, 2, bucket=bucket, kind="bucket")
    assert fields(changes, "operation", "user") == [("CreateBucket", USER), ("PutBucketVersioning", USER)]

    wait_until_stored(server)
    assert search(server, bucket=bucket, key=target["Key"]) == records
    mc = client(server)
    text = mc("admin", "audit", "search", f"{ALIAS}/{bucket}/reports/", "--kind", "delete")
    assert f"user={user}  access-key={key}" in text and "Found: 1. The history starts at" in text
    assert [it["id"] for it in mc.records("admin", "audit", "search", f"{ALIAS}/{bucket}/copy")] == [copied["id"]]
    assert "is intact" in mc("admin", "audit", "verify", ALIAS)
    assert f"objects:{user}" in mc("admin", "audit", "status", ALIAS)


def test_each_key_of_a_request_has_its_own_record(server):
    bucket, root = server.bucket(), server.client()
    user = new_user_with_denial(server, "s3:DeleteObject", f"{bucket}/kept")
    objects = [{"Key": "gone"}, {"Key": "kept"}]
    response = server.client(user=user, secret=SECRET).delete_objects(Bucket=bucket, Delete={"Objects": objects})
    records = find(server, 2, request_id=response["ResponseMetadata"]["RequestId"])
    assert sorted(fields(records, "key", "kind", "error", "action", "user")) == [
        ("gone", "delete", "", "", user),
        ("kept", "denied", "AccessDenied", "s3:DeleteObject", user),
    ]
    form = root.generate_presigned_post(bucket, "tree/posted")
    assert urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("f", b"x")}).status == 204
    assert server.signed_request("DELETE", f"/{bucket}/tree", headers={"x-minio-force-delete": "true"})[0] == 204
    records = find(server, 2, bucket=bucket, key="tree/posted")
    assert fields(records, "kind", "operation") == [("write", "PostObject"), ("delete", "DeleteObject")]


def test_jobs_rules_and_replication_are_named_as_the_sender(server):
    bucket, (user, s3) = versioned_bucket(server), new_user(server, "readwrite")
    with Server(drives=1) as remote:
        replica = versioned_bucket(remote)
        add_rule(server, bucket, remote, replica)
        for key in ("job", "rule"):
            s3.put_object(Bucket=bucket, Key=key)
        wait_until("a copy arrives", lambda: search(remote, bucket=replica, key="rule"), 60)
        assert search(remote, bucket=replica, key="rule")[0]["via"] == "replication"
    bucket = server.bucket()
    for key in ("job", "rule"):
        s3.put_object(Bucket=bucket, Key=key)
    BulkApi(server, user=user, secret=SECRET).run(job_request(bucket, "delete", ["job"], mode="current"))
    put_rules(s3, bucket, rule("old", Expiration={"Date": PAST}))
    job, expiry = find(server, 2, bucket=bucket, kind="delete")
    assert fields([job, expiry], "key", "user", "via") == [("job", user, "job"), ("rule", "", "lifecycle")]
    assert expiry["detail"].endswith("by rule old")


def test_denials_and_admin_changes_are_recorded_without_secrets(server):
    bucket, (user, s3) = server.bucket(), new_user(server)
    session = assume(server)
    assert_error("AccessDenied", s3.get_object, Bucket=bucket, Key="k")
    assert server.raw_request("GET", f"/{bucket}/k")[0] == 403
    assert server.signed_request("GET", f"/{bucket}/k", user="invented", secret=SECRET)[0] == 403
    assert sorted(fields(find(server, 3, bucket=bucket, kind="denied"), "user", "accessKey", "error")) == [
        ("", "", "AccessDenied"),
        ("", "invented", "InvalidAccessKeyId"),
        (user, user, "AccessDenied"),
    ]
    server.client(**session).put_object(Bucket=bucket, Key="k")
    assert find(server, 1, bucket=bucket, kind="write")[0]["user"] == USER
    admin(server).config_set("logger_webhook:a", {"enable": "off", "auth_token": "canary-token"})
    wait_until("the change is recorded", lambda: "logger_webhook" in json.dumps(search(server, kind="admin")))
    assert any(it["operation"] == "AddUser" and user in it["detail"] for it in search(server, kind="admin"))
    text = json.dumps(search(server))
    assert not [it for it in (PASSWORD, SECRET, session["secret"], session["token"], "canary-token") if it in text]


def test_control_of_a_job_is_recorded_with_its_job_and_action(server):
    mc = client(server)
    for action, *arguments in ("pause", "scrub"), ("resume", "scrub"), ("speed", "scrub", "default"), ("budget", 100):
        mc("admin", "jobs", action, ALIAS, *arguments)
    changes = ["pause job scrub", "resume job scrub", "set speed of job scrub: default", "set budget of jobs: 100%"]
    wait_until("all are recorded", lambda: all(it in json.dumps(search(server, kind="admin")) for it in changes))


def test_secret_key_in_place_of_the_access_key_is_neither_stored_nor_logged():
    with Server(drives=1) as server:
        bucket, user = server.bucket(), "a-user-with-a-name-of-some-length"
        admin(server).user_add(user, SECRET)
        for typed in ("wJalrXUtnFEMIxK7MDENGxbPxRfiCYEXAMPLEKEY", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", user):
            assert server.signed_request("GET", f"/{bucket}/k", user=typed, secret="wrong-secret")[0] == 403
        admin(server).user_disable(user)
        assert server.signed_request("GET", f"/{bucket}/k", user=user, secret=SECRET)[0] == 403
        assert [it["accessKey"] for it in find(server, 4, kind="denied")] == ["wJal…", "wJal…", user, user]
        assert 'name="wJal…"' in server.log.read_text() and "wJalr" not in server.log.read_text()


def test_search_for_the_deletion_of_a_key_on_one_day_names_a_forced_deletion_of_its_bucket(server):
    bucket = server.bucket()
    server.client().put_object(Bucket=bucket, Key="k")
    assert server.signed_request("DELETE", f"/{bucket}", headers={"x-minio-force-delete": "true"})[0] == 204
    day = find(server, 1, bucket=bucket, kind="delete")[0]["time"][:10]
    filters = "--kind", "delete", "--since", day, "--until", day
    text = client(server)("admin", "audit", "search", f"{ALIAS}/{bucket}/k", *filters)
    assert f"DeleteBucket  OK  {bucket}/k  user={USER}" in text, text


def test_history_needs_its_own_permission_and_valid_filters(server):
    auditor = new_policy(server, {"Effect": "Allow", "Action": ["admin:ReadAuditHistory"]})
    everything = new_policy(server, statement("Allow", ["s3:*"], "*"))
    for policies, code in ((("diagnostics", "readonly", everything), 403), ((auditor,), 200)):
        user = new_user(server, *policies)[0]
        for route in ("search", "status", "verify"):
            admin_request(server, "GET", f"audit/{route}", code=code, user=user, secret=SECRET)
    for query in ("kind=read", "since=soon", "request-id=xyz", "limit=0"):
        admin_request(server, "GET", "audit/search", query=query, code=400)


def test_records_survive_a_stop_and_a_crash_and_are_encrypted():
    with Server(drives=1, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as server:
        bucket = server.bucket()
        assert server.raw_request("GET", f"/{bucket}/a-name-that-only-the-history-knows")[0] == 403
        server.stop()
        files = [path.read_bytes() for path in server.drives[0].rglob("*") if path.is_file()]
        assert not any(b"only-the-history" in data for data in files)
        server.start().client().put_object(Bucket=bucket, Key="k")
        find(server, 3, bucket=bucket)
        wait_until_stored(server)
        assert assert_intact(server)["notes"] == []
        page = MetricsPage(server, "v2/metrics/node")
        assert page.total("sarsen_audit_history_records_total") >= 1
        assert page.total("sarsen_audit_history_dropped_total") == 0
        server.kill()
        server.start()
        assert len(search(server, bucket=bucket)) == 3
        assert len(assert_intact(server)["notes"]) == len(search_page(server)["coverage"]["gaps"]) == 1


def test_flood_loses_only_its_own_records_and_all_expire():
    with Server(drives=1) as server:
        bucket, root = server.bucket(), admin(server)
        root.config_set("audit", {"history_size": "16KiB"})
        server.client().put_object(Bucket=bucket, Key="precious")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda number: server.raw_request("GET", f"/{bucket}/{number}"), range(3000)))
        wait_until_stored(server)
        wait_until("the history fits", lambda: status(server)["bytes"] <= 17 * 1024, 60)
        assert len(search(server, bucket=bucket, key="precious")) == 1
        assert [share["name"] for share in search_page(server)["coverage"]["shortened"]] == ["failures:"]
        assert assert_intact(server)["expired"] > 0

        root.config_set("audit", {"history_retention": "2s"})
        wait_until("all records expire", lambda: status(server)["records"] == 0 and not search(server), 60)
        assert_intact(server)


def test_turning_the_history_off_is_its_last_record():
    with Server(drives=1) as server:
        admin(server).config_set("audit", {"history": "off"})
        wait_until("recording is off", lambda: search_page(server)["coverage"]["disabledNodes"])
        server.bucket()
        assert "history=off" in search(server)[-1]["detail"]
        admin(server).config_set("audit", {"history": "on"})
        wait_until("the gap is shown", lambda: "recording was off" in str(search_page(server)["coverage"]["gaps"]))
