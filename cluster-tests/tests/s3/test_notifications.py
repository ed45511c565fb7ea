"""Bucket notifications on one node: rules, event records, targets, backlogs and listeners."""

import contextlib
import http.client
import io
import json
import re
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
from minio import Minio

from harness import PASSWORD, SECRET, USER, Server, assert_error, free_port, sign, wait_until
from harness.admin_api import admin_request, build_zip
from harness.advisor import wait_for_findings
from harness.cli import ALIAS, client
from harness.events import (
    CHANGES,
    DELIVERY_SECONDS,
    Receiver,
    event_rule,
    identify,
    put_event_rules,
    summarize,
    target_status,
    wait_for_status,
)
from harness.healing import PUBLIC_METRICS
from harness.iam import admin, new_policy, new_user, statement
from harness.lifecycle import PAST, put_rules, rule
from harness.metrics import MetricsPage
from harness.monitoring import StreamingCommand
from harness.s3 import FUTURE, list_keys
from harness.tls import install_certificate

TOKEN = "a-token-of-a-webhook"
EVERYTHING = (*CHANGES, "s3:ObjectAccessed:*", "s3:BucketRemoved:*")
UNKNOWN_ARN = "A specified destination ARN does not exist"


@pytest.fixture(scope="module")
def receiver():
    with Receiver("Main") as running:
        yield running


@pytest.fixture(scope="module")
def server(receiver):
    """Besides `receiver`, the server has an unreachable and an invalid target, which must not stop it."""
    variables = {
        **PUBLIC_METRICS,
        **receiver.variables(auth_token=TOKEN),
        "MINIO_NOTIFY_WEBHOOK_ENDPOINT_CLOSED": f"http://127.0.0.1:{free_port()}/?token={TOKEN}",
        "MINIO_NOTIFY_WEBHOOK_ENDPOINT_INVALID": "not a URL",
    }
    with Server(variables=variables) as running:
        yield running
        assert TOKEN not in running.log.read_text()


@pytest.fixture(scope="module")
def mc(server):
    return client(server)


@pytest.fixture
def new_target(mc, request):
    """Returns a function that starts a webhook and adds it with `admin config set`."""
    with contextlib.ExitStack() as stack:

        def add(*settings):
            target = stack.enter_context(Receiver(request.node.name[5:30].strip("_")))
            configure(mc, target, f"endpoint={target.url}", *settings)
            return target

        yield add


def configure(mc, target, *settings):
    mc("admin", "config", "set", ALIAS, f"notify_webhook:{target.name}", *settings)


def subscribed_bucket(server, *rules, **options):
    s3 = server.client(retries={"max_attempts": 0}, user_agent="tests")
    bucket = server.bucket(s3, **options)
    put_event_rules(s3, bucket, *rules)
    return s3, bucket


def test_record_has_the_fields_that_minio_sends(server, receiver):
    """The expected documents were recorded from MinIO's release of January 2025."""
    s3, bucket = subscribed_bucket(server, event_rule(receiver.arn))
    key, options = "a b/ü+~*(x).txt", {"ContentType": "text/plain", "CacheControl": "x", "Metadata": {"my-key": "v"}}
    response = s3.put_object(Bucket=bucket, Key=key, Body=b"hello", ServerSideEncryption="AES256", **options)
    s3.delete_object(Bucket=bucket, Key=key)
    created, removed = receiver.wait_for(bucket, 2)
    headers, identity = response["ResponseMetadata"]["HTTPHeaders"], {"principalId": USER}
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", created["eventTime"])
    assert created["source"]["userAgent"].startswith("tests")
    sequencers = [identify(record)[1] for record in (created, removed)]
    assert re.fullmatch("[0-9A-F]{32}", sequencers[0]) and sequencers[0] < sequencers[1]
    assert created == {
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "awsRegion": "",
        "eventTime": created["eventTime"],
        "eventName": "s3:ObjectCreated:Put",
        "userIdentity": identity,
        "requestParameters": {**identity, "region": "", "sourceIPAddress": "127.0.0.1"},
        "responseElements": {
            "x-amz-id-2": headers["x-amz-id-2"],
            "x-amz-request-id": headers["x-amz-request-id"],
            "x-minio-deployment-id": admin_request(server, "GET", "info")["deploymentID"],
            "x-minio-origin-endpoint": server.endpoint,
        },
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": "Config",
            "bucket": {"name": bucket, "ownerIdentity": identity, "arn": f"arn:aws:s3:::{bucket}"},
            "object": {
                "key": "a+b%2F%C3%BC%2B~%2A%28x%29.txt",
                "size": 5,
                "eTag": "5d41402abc4b2a76b9719d911017c592",
                "contentType": "text/plain",
                "userMetadata": {"X-Amz-Meta-My-Key": "v", "cache-control": "x", "content-type": "text/plain"},
                "sequencer": sequencers[0],
            },
        },
        "source": {"host": "127.0.0.1", "port": "", "userAgent": created["source"]["userAgent"]},
    }
    assert removed["s3"]["object"].keys() == {"key", "sequencer"}
    assert {"EventName": "s3:ObjectCreated:Put", "Key": f"{bucket}/{key}", "Records": [created]} in receiver.messages
    assert receiver.authorization == f"Bearer {TOKEN}"


def test_every_change_of_a_key_arrives_in_order(server, receiver):
    s3, bucket = subscribed_bucket(server, event_rule(receiver.arn), ObjectLockEnabledForBucket=True)
    key = {"Bucket": bucket, "Key": "k"}
    versions = [s3.put_object(**key, Body=b"x")["VersionId"]]
    form = s3.generate_presigned_post(bucket, "k")
    versions.append(requests.post(form["url"], data=form["fields"], files={"file": b"x"}).headers["x-amz-version-id"])
    versions.append(s3.copy_object(**key, CopySource={**key, "VersionId": versions[0]})["VersionId"])
    upload = {**key, "UploadId": s3.create_multipart_upload(**key)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    versions += [s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})["VersionId"]] * 5
    s3.put_object_tagging(**key, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_object_tagging(**key)
    s3.put_object_retention(**key, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": FUTURE})
    s3.put_object_legal_hold(**key, LegalHold={"Status": "ON"})
    assert_error("AccessDenied", s3.delete_object, **key, VersionId=versions[-1])
    assert_error("PreconditionFailed", s3.put_object, **key, IfNoneMatch="*")
    versions += [s3.delete_object(**key)["VersionId"]] * 2 + versions[:1]
    s3.delete_object(**key, VersionId=versions[-2])
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k", "VersionId": versions[0]}]})

    names = "Put Post Copy CompleteMultipartUpload PutTagging DeleteTagging PutRetention PutLegalHold"
    records = receiver.wait_for(bucket, len(versions))
    assert [name for name, _ in summarize(records)] == [*names.split(), "DeleteMarkerCreated", "Delete", "Delete"]
    assert [record["s3"]["object"]["versionId"] for record in records] == versions
    assert records[7]["s3"]["object"]["userMetadata"] == {
        "content-type": "binary/octet-stream",
        "x-amz-object-lock-legal-hold": "ON",
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": f"{FUTURE.year}-01-01T00:00:00.000Z",
    }

    put_event_rules(s3, bucket, event_rule(receiver.arn, ["s3:ObjectAccessed:*"]))
    s3.get_object(**key)["Body"].read()
    s3.head_object(**key)
    s3.get_object_attributes(**key, ObjectAttributes=["ETag"])
    s3.get_object_retention(**key)
    s3.get_object_legal_hold(**key)
    reads = summarize(receiver.wait_for(bucket, len(versions) + 5)[len(versions) :])
    assert [name for name, _ in reads] == ["Get", "Head", "Attributes", "GetRetention", "GetLegalHold"]


def test_reads_inside_a_zip_are_events_of_the_archive(server, receiver):
    s3, bucket = subscribed_bucket(server, event_rule(receiver.arn, ["s3:ObjectAccessed:*"]))
    s3.put_object(Bucket=bucket, Key="a.zip", Body=build_zip({"b": "text"}))
    s3.meta.events.register("before-call.s3", lambda params, **_: params["headers"].update({"x-minio-extract": "true"}))
    s3.get_object(Bucket=bucket, Key="a.zip/b")["Body"].read()
    s3.head_object(Bucket=bucket, Key="a.zip/b")
    s3.list_objects_v2(Bucket=bucket, Prefix="a.zip/")
    assert summarize(receiver.wait_for(bucket, 3)) == [(name, "a.zip") for name in ("Get", "Head", "Get")]


def test_expiry_and_bucket_removal_are_events(server, receiver):
    s3, bucket = subscribed_bucket(server, event_rule(receiver.arn, EVERYTHING[1:]))
    s3.put_object(Bucket=bucket, Key="k")
    put_rules(s3, bucket, rule("all", Expiration={"Date": PAST}))
    (expired,) = receiver.wait_for(bucket, 1)
    assert (expired["eventName"], expired["requestParameters"]) == ("s3:ObjectRemoved:Delete", None)
    assert expired["source"] == {"host": server.address, "port": "", "userAgent": "Internal: [ILM-Expiry]"}
    s3.delete_bucket(Bucket=bucket)
    assert receiver.wait_for(bucket, 2)[1]["eventName"] == "s3:BucketRemoved:*"


def test_filters_select_events_and_overlapping_rules_send_one(server, receiver):
    rules = [
        {"Id": "images", **event_rule(receiver.arn, CHANGES[:1], prefix="*/in/", suffix=".jpg")},
        {"Id": "all", **event_rule(receiver.arn.lower().replace("sqs:", "sqs:us-east-1"), suffix="z.jpg")},
    ]
    s3, bucket = subscribed_bucket(server, *rules)
    assert s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"] == rules
    for key in "in/a.jpg", "a/in/a.png", "a/in/a.jpg", "a/in/z.jpg":
        s3.put_object(Bucket=bucket, Key=key)
        s3.delete_object(Bucket=bucket, Key=key)
    s3.delete_object(Bucket=bucket, Key="missing-z.jpg")
    put_event_rules(s3, bucket)
    assert "QueueConfigurations" not in s3.get_bucket_notification_configuration(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="z.jpg")
    wait_for_status(server, receiver.arn, backlog=0)
    sent = [(it["EventName"], it["Key"].partition("/")[2]) for it in receiver.messages if f"{bucket}/" in it["Key"]]
    assert sorted(sent) == [
        ("s3:ObjectCreated:Put", "a/in/a.jpg"),
        ("s3:ObjectCreated:Put", "a/in/z.jpg"),
        ("s3:ObjectRemoved:Delete", "a/in/z.jpg"),
    ]


def test_invalid_configurations_are_rejected(server, receiver):
    def queue(arn=receiver.arn, events=("s3:ObjectCreated:*",), filters=(), name="", tag="Queue"):
        rules = "".join(f"<FilterRule><Name>{it}</Name><Value>{value}</Value></FilterRule>" for it, value in filters)
        events = "".join(f"<Event>{event}</Event>" for event in events)
        content = f"<Id>{name}</Id><Filter><S3Key>{rules}</S3Key></Filter>{events}<{tag}>{arn}</{tag}>"
        return f"<{tag}Configuration>{content}</{tag}Configuration>"

    bucket = server.bucket()
    for document, code, message in [
        (queue("arn:minio:sqs::other:webhook"), "InvalidArgument", UNKNOWN_ARN),
        (queue("arn:minio:sqs::Main:kafka"), "InvalidArgument", UNKNOWN_ARN),
        (queue("arn:minio:sqs::INVALID:webhook"), "InvalidArgument", UNKNOWN_ARN),
        (queue("arn:aws:sqs::Main:webhook"), "InvalidArgument", UNKNOWN_ARN),
        (queue(tag="Topic"), "UnsupportedNotification", ""),
        (queue(tag="CloudFunction"), "UnsupportedNotification", ""),
        ("<EventBridgeConfiguration/>", "UnsupportedNotification", ""),
        (queue(events=["s3:*"]), "InvalidArgument", "event is not supported"),
        (queue(events=["s3:Scanner:*"]), "InvalidArgument", "event is not supported"),
        (queue(events=[]), "MalformedXML", ""),
        (queue(events=CHANGES * 2), "InvalidArgument", "Configurations overlap"),
        (queue() * 2, "InvalidArgument", "overlapping prefixes"),
        (queue(filters=[("infix", "a")]), "InvalidArgument", "either prefix or suffix"),
        (queue(filters=[("prefix", "a"), ("Prefix", "b")]), "InvalidArgument", "more than one prefix"),
        (queue(filters=[("suffix", "a" * 1025)]), "InvalidArgument", "cannot exceed 1024"),
        ("".join(queue(name=number) for number in range(101)), "InvalidArgument", "at most 100"),
    ]:
        body = f"<NotificationConfiguration>{document}</NotificationConfiguration>".encode()
        status, _, text = server.signed_request("PUT", f"/{bucket}", body, query="notification=")
        assert status == 400 and f"<Code>{code}<" in text.decode() and message in text.decode(), (document, text)


def test_rules_are_exported_and_imported_with_the_bucket(server, receiver):
    s3, bucket = subscribed_bucket(server, event_rule(receiver.arn, prefix="a"))
    archive = admin_request(server, "GET", "export-bucket-metadata", query=f"bucket={bucket}")
    document = zipfile.ZipFile(io.BytesIO(archive)).read(f"{bucket}/notification.xml")
    files = {"imported/notification.xml": document, "refused/notification.xml": document.replace(b"Main", b"other")}
    report = admin_request(server, "PUT", "import-bucket-metadata", build_zip(files))["buckets"]
    assert UNKNOWN_ARN in report["refused"]["error"]
    s3.put_object(Bucket="imported", Key="a")
    assert summarize(receiver.wait_for("imported", 1)) == [("Put", "a")]


def test_target_settings_are_checked_and_redacted(server, receiver, mc, new_target):
    target = new_target(f"auth_token={TOKEN}")
    shown = mc("admin", "config", "get", ALIAS, "notify_webhook")
    assert f"notify_webhook:{target.name} " in shown and TOKEN not in shown
    assert "?token" not in mc("admin", "config", "export", ALIAS)
    for message, *settings in [
        ("failed to connect", f"endpoint=http://127.0.0.1:{free_port()}"),
        ("notify_webhook:new endpoint", "endpoint=nonsense"),
        ("link-local", "endpoint=http://169.254.169.254/"),
        ("must be reject or drop", f"endpoint={target.url}", "queue_overflow=block"),
    ]:
        mc.assert_fails(message, "admin", "config", "set", ALIAS, "notify_webhook:new", *settings)
    mc.assert_fails("sasl_password", "admin", "config", "get", ALIAS, "notify_kafka:password_main")
    info = admin_request(server, "GET", "info")
    assert {receiver.arn, target.arn} <= set(info["sqsARN"])
    (listed,) = [kinds["webhook"] for kinds in info["services"]["notifications"]]
    assert {"Main": {"status": "online"}} in listed and {"CLOSED": {"status": "offline"}} in listed
    assert f"{receiver.arn}: online." in mc("admin", "info", ALIAS)
    assert target_status(server, "arn:minio:sqs::INVALID:webhook")["state"] == "invalid"


def test_hung_target_and_failing_key_block_no_other(server, receiver, new_target):
    hung = new_target()
    s3, bucket = subscribed_bucket(server, event_rule(hung.arn), event_rule(receiver.arn))
    hung.responding.clear()
    receiver.failing_keys.add(f"{bucket}/poison")
    for key in "poison", "a", "b":
        s3.put_object(Bucket=bucket, Key=key)
        s3.delete_object(Bucket=bucket, Key=key)
    assert {key for _, key in summarize(receiver.wait_for(bucket, 4))} == {"a", "b"}
    assert not hung.messages
    receiver.failing_keys.clear()
    hung.responding.set()
    for target in receiver, hung:
        assert [name for name, key in summarize(target.wait_for(bucket, 6)) if key == "poison"] == ["Put", "Delete"]


def test_bucket_that_fills_a_backlog_does_not_stop_other_buckets(server, new_target):
    target = new_target("queue_limit=20", "queue_overflow=reject")
    (s3, busy), (_, quiet) = (subscribed_bucket(server, event_rule(target.arn)) for _ in range(2))
    target.is_up = False
    for bucket, accepted in (busy, 20), (quiet, 20):
        for number in range(accepted):
            s3.put_object(Bucket=bucket, Key=str(number))
        assert_error("ServiceUnavailable", s3.put_object, Bucket=bucket, Key="rejected")
    target.is_up = True
    wait_for_status(server, target.arn, backlog=0, sent=40)


def test_refused_events_of_a_recreated_bucket_stop_no_other_owner(server, mc, new_target):
    target = new_target("queue_limit=20", "queue_overflow=reject")
    s3, other = subscribed_bucket(server, event_rule(target.arn))
    user, _ = new_user(server, new_policy(server, statement("Allow", "s3:*", "tenant-*")))
    tenant = server.client(user=user, secret=SECRET, retries={"max_attempts": 0})
    target.bucket_errors = {"tenant-a": 400, "tenant-b": 400}
    target.responding.clear()
    for bucket in ["tenant-a", "tenant-b"] * 15:
        tenant.create_bucket(Bucket=bucket)
        put_event_rules(tenant, bucket, event_rule(target.arn, ["s3:ObjectCreated:*"]))
        for key in "xy":
            with contextlib.suppress(tenant.exceptions.ClientError):
                tenant.put_object(Bucket=bucket, Key=key)
                tenant.delete_object(Bucket=bucket, Key=key)
        tenant.delete_bucket(Bucket=bucket)
    target.responding.set()
    s3.put_object(Bucket=other, Key="kept")
    wait_for_status(server, target.arn, deadLetters=20, backlog=0, sent=1, dropped=0)
    assert MetricsPage(server, "v2/metrics/node").total("sarsen_notify_target_dead_letters") == 20

    def event(*arguments):
        return mc("admin", "event", *arguments, ALIAS, target.arn)

    target.bucket_errors = {other: 500}
    s3.put_object(Bucket=other, Key="waiting")
    server.stop()
    server.start()
    assert event("ls").count("dead letter ") == 20
    assert "Discarded 10 events" in event("purge", "--force", "--bucket", "tenant-a")
    assert "Queued 10 events" in event("retry")
    assert "Discarded 0 events" in event("purge", "--force", "--dead-letters")
    target.wait_for("tenant-b", 10)
    assert "Discarded 1 event" in event("purge", "--force", "--bucket", other)
    assert not target.records("tenant-a")


def test_bucket_list_applies_to_new_rules_imports_and_existing_rules(server, mc, new_target):
    target = new_target()
    (s3, allowed), (_, denied) = (subscribed_bucket(server, event_rule(target.arn, EVERYTHING)) for _ in range(2))
    configure(mc, target, f"buckets={allowed},team-*")
    for bucket in denied, allowed:
        s3.put_object(Bucket=bucket, Key="k")
        s3.head_object(Bucket=bucket, Key="k")
        offered = admin_request(server, "GET", "events/status", query=f"bucket={bucket}")["targets"]
        assert any(it["arn"] == target.arn for it in offered) == (bucket == allowed)
    wait_for_status(server, target.arn, sent=2, denied=2, backlog=0)
    assert not target.records(denied)
    assert_error("InvalidArgument", lambda: put_event_rules(s3, denied, event_rule(target.arn, prefix="new")))
    put_event_rules(s3, denied, *s3.get_bucket_notification_configuration(Bucket=denied)["QueueConfigurations"])
    archive = admin_request(server, "GET", "export-bucket-metadata", query=f"bucket={allowed}")
    document = zipfile.ZipFile(io.BytesIO(archive)).read(f"{allowed}/notification.xml")
    files = {f"{bucket}/notification.xml": document for bucket in ("team-a", "stranger")}
    report = admin_request(server, "PUT", "import-bucket-metadata", build_zip(files))["buckets"]
    assert UNKNOWN_ARN in report["stranger"]["error"] and not report["team-a"].get("error")


def test_full_backlog_rejects_writes_or_counts_dropped_events(server, mc, new_target):
    target = new_target("queue_limit=3", "queue_overflow=reject")
    s3, bucket = subscribed_bucket(server, event_rule(target.arn, prefix="in/"))
    target.is_up = False
    for number in range(3):
        s3.put_object(Bucket=bucket, Key=f"in/{number}")
    assert_error("ServiceUnavailable", s3.put_object, Bucket=bucket, Key="in/rejected")
    s3.put_object(Bucket=bucket, Key="other")
    s3.delete_object(Bucket=bucket, Key="in/0")
    assert list_keys(s3, bucket) == ["in/1", "in/2", "other"]
    assert f"{target.arn} has a full backlog" in mc("admin", "info", ALIAS)
    wait_for_findings(server, "backlog-rejects-writes")
    assert re.search(rf"{target.arn} +\w+ +4 \(full\)", mc("admin", "event", "status", ALIAS))

    configure(mc, target, "queue_overflow=drop")
    s3.put_object(Bucket=bucket, Key="in/dropped")
    wait_for_status(server, target.arn, dropped=1)
    v2, v3 = MetricsPage(server, "v2/metrics/cluster"), MetricsPage(server, "metrics/v3/notification")
    assert v2.total("minio_notify_target_queue_length", target_id=target.name, target_name="webhook") == 4
    assert v3.total("minio_notification_events_skipped_total") >= 1
    target.is_up = True
    wait_for_status(server, target.arn, backlog=0, sent=4)
    assert len(target.records(bucket)) == 4
    assert f"{target.arn} has missed events (1 dropped" in mc("admin", "info", ALIAS)


def test_small_limit_without_a_policy_loses_no_write_expiry_or_event(server, mc, new_target):
    target = new_target("queue_limit=2")
    # Saving the displayed settings again must not select a policy.
    shown = mc("admin", "config", "get", ALIAS, f"notify_webhook:{target.name}")
    configure(mc, target, *shown.split()[1:])
    assert not re.search(rf"{target.name} .*queue_overflow=\w", mc("admin", "config", "export", ALIAS))
    s3, bucket = subscribed_bucket(server, event_rule(target.arn))
    target.is_up = False
    for key in "abcde":
        s3.put_object(Bucket=bucket, Key=key)
    put_rules(s3, bucket, rule("all", Expiration={"Date": PAST}))
    wait_for_status(server, target.arn, backlog=10, queueLimit=100_000, overflow="drop")
    target.is_up = True
    wait_for_status(server, target.arn, sent=10, dropped=0)


def test_lock_changes_pass_a_backlog_that_rejects_writes(server, new_target):
    target = new_target("queue_limit=2", "queue_overflow=reject")
    s3, bucket = subscribed_bucket(server, event_rule(target.arn), ObjectLockEnabledForBucket=True)
    target.is_up = False
    s3.put_object(Bucket=bucket, Key="k")
    for status in "OFF", "ON":
        s3.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold={"Status": status})
    s3.put_object_retention(Bucket=bucket, Key="k", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": FUTURE})
    assert_error("ServiceUnavailable", s3.put_object, Bucket=bucket, Key="rejected")
    wait_for_status(server, target.arn, backlog=2, dropped=2)


def test_rule_may_name_replication_events(server, receiver):
    s3, bucket = subscribed_bucket(server, event_rule(receiver.arn, ["s3:Replication:*", *CHANGES]))
    s3.put_object(Bucket=bucket, Key="k")
    assert summarize(receiver.wait_for(bucket, 1)) == [("Put", "k")]


def test_limits_apply_on_a_node_without_the_variables_of_the_target(receiver):
    with Server(variables=receiver.variables()) as server:
        s3, bucket = subscribed_bucket(server, event_rule(receiver.arn))
        server.stop()
        server.variables = {}
        server.start()
        configure(client(server), receiver, "queue_limit=1", "queue_overflow=drop")
        for key in "ab":
            s3.put_object(Bucket=bucket, Key=key)
        wait_for_status(server, receiver.arn.lower(), state="missing", backlog=1, dropped=1)
        wait_until("the drop is logged", lambda: "dropped queue entries" in server.log.read_text(), 15)


def test_target_starts_once_its_certificate_exists(receiver, tmp_path):
    files = {"client_cert": str(tmp_path / "public.crt"), "client_key": str(tmp_path / "private.key")}
    with Server(variables=receiver.variables(endpoint=f"https://127.0.0.1:{free_port()}", **files)) as server:
        wait_for_status(server, receiver.arn, state="invalid")
        install_certificate(tmp_path, "client")
        # Nothing listens at the endpoint, but the server now tries to connect.
        wait_for_status(server, receiver.arn, state="offline")


def test_backlog_survives_disabling_removal_and_a_crash_until_it_is_purged(server, mc, new_target):
    target = new_target()
    section = f"notify_webhook:{target.name}"
    s3, bucket = subscribed_bucket(server, event_rule(target.arn))
    configure(mc, target, "enable=off")
    s3.put_object(Bucket=bucket, Key="kept")
    wait_for_status(server, target.arn, state="disabled", backlog=1)
    mc.assert_fails(f"bucket {bucket} has a rule", "admin", "config", "reset", ALIAS, section)
    s3.delete_object(Bucket=bucket, Key="kept")
    s3.delete_bucket(Bucket=bucket)
    mc("admin", "config", "reset", ALIAS, section)
    server.kill()
    server.start()
    wait_until("a warning", lambda: "is missing and has undelivered" in mc("admin", "info", ALIAS), DELIVERY_SECONDS)
    configure(mc, target, f"endpoint={target.url}")
    assert summarize(target.wait_for(bucket, 2)) == [("Put", "kept"), ("Delete", "kept")]

    s3, bucket = subscribed_bucket(server, event_rule(target.arn))
    configure(mc, target, "enable=off")
    s3.put_object(Bucket=bucket, Key="purged")
    mc.assert_fails("--force", "admin", "event", "purge", ALIAS, target.arn)
    assert mc("admin", "event", "purge", "--force", ALIAS, target.arn) == f"Discarded 1 event of {target.arn}."
    configure(mc, target, "enable=on")
    s3.put_object(Bucket=bucket, Key="purged", Body=b"new")
    assert target.wait_for(bucket, 1)[0]["s3"]["object"]["size"] == 3


@contextlib.contextmanager
def listen(server, path, **identity):
    """Opens an event stream. Yields an iterator over its records, which ends with the stream."""
    query = "events=s3%3ABucketCreated%3A%2A&events=s3%3AObjectCreated%3A%2A&ping=1"
    with contextlib.closing(http.client.HTTPConnection(server.address, timeout=DELIVERY_SECONDS)) as connection:
        connection.request(
            "GET", f"{path}?{query}", None, sign("GET", server.address, path, query, {}, b"", **identity)
        )
        response = connection.getresponse()
        assert (response.status, response.readline()) == (200, b'{"Records":null}\n')
        yield (record for line in response for record in json.loads(line)["Records"] or [])


def test_listener_sees_only_permitted_buckets_until_its_access_ends(server):
    allowed = statement("Allow", ["s3:ListenNotification"], "*")
    user, _ = new_user(server, new_policy(server, allowed, statement("Deny", ["s3:*"], "secret")))
    s3 = server.client()
    with listen(server, "/", user=user, secret=SECRET) as records:
        for bucket in "secret", "public":
            s3.create_bucket(Bucket=bucket)
            s3.put_object(Bucket=bucket, Key="a b")
        seen = [next(records), next(records)]
        assert [record["s3"]["bucket"]["name"] for record in seen] == ["public"] * 2
        assert summarize(seen) == [("*", ""), ("Put", "a b")]
        admin(server).user_disable(user)
        s3.put_object(Bucket="public", Key="later")
        assert list(records) == []


def test_listeners_hold_no_request_slot_and_leave_nothing_behind(server, mc):
    s3, bucket = server.client(), server.bucket()
    mc("admin", "config", "set", ALIAS, "api", "requests_max=1")
    with listen(server, f"/{bucket}") as first, listen(server, f"/{bucket}") as second:
        s3.put_object(Bucket=bucket, Key="k")
        assert summarize([next(first), next(second)]) == [("Put", "k")] * 2
    mc("admin", "config", "reset", ALIAS, "api")
    wait_for_listeners(server, 0)


def test_user_cannot_pile_up_listeners_by_reconnecting(server):
    user, _ = new_user(server, new_policy(server, statement("Allow", ["s3:ListenNotification"], "*")))
    for _ in range(128):
        with listen(server, "/", user=user, secret=SECRET):
            pass
    with pytest.raises(AssertionError, match="503"), listen(server, "/", user=user, secret=SECRET):
        pass
    with listen(server, "/"):
        wait_for_listeners(server, 1)
    wait_for_listeners(server, 0)


def wait_for_listeners(server, count):
    wait_until(f"{count} listeners", lambda: server.metric("sarsen_notify_listeners") == count, DELIVERY_SECONDS)


def test_minio_sdk_listens(server):
    bucket, sdk = server.bucket(), Minio(endpoint=server.address, access_key=USER, secret_key=PASSWORD, secure=False)
    s3 = server.client()
    # The SDK sends its request when the first event is read.
    with sdk.listen_bucket_notification(bucket_name=bucket, prefix="in/") as events, ThreadPoolExecutor() as pool:
        first = pool.submit(next, events)
        wait_for_listeners(server, 1)
        for key in "out/a", "in/a":
            s3.put_object(Bucket=bucket, Key=key)
        assert summarize(first.result(DELIVERY_SECONDS)["Records"]) == [("Put", "in/a")]


@pytest.mark.parametrize("program", ["sarsen", pytest.param("mc", marks=pytest.mark.slow)])
def test_client_manages_rules_and_watches(server, receiver, program):
    mc, bucket, arn = client(server), server.bucket(), receiver.arn
    if program == "mc":
        mc.program = "mc"
        mc("alias", "set", ALIAS, server.endpoint, USER, PASSWORD)
    path, filters = f"{ALIAS}/{bucket}", ("--event", "put,delete", "--prefix", "p/", "--suffix", ".x")
    assert mc("event", "add", path, arn) == mc("event", "add", "-p", path, arn) == f"Successfully added {arn}"
    assert mc.run("event", "add", path, arn)[0] == 1
    assert mc.records("event", "add", path, arn, *filters) == [
        {"arn": arn, "event": ["put", "delete"], "prefix": "p/", "suffix": ".x", "status": "success"}
    ]
    assert mc("event", "ls", path).splitlines() == [
        f"{arn}   s3:ObjectCreated:*,s3:ObjectRemoved:*,s3:ObjectAccessed:*   Filter: ",
        f'{arn}   s3:ObjectCreated:*,s3:ObjectRemoved:*   Filter: prefix="p/"suffix=".x"',
    ]
    assert mc("event", "rm", path, arn, *filters) == f"Successfully removed {arn}"
    assert mc.records("event", "ls", path, arn) == [
        {"status": "success", "id": "", "event": list(EVERYTHING[:3]), "prefix": "", "suffix": "", "arn": arn}
    ]
    assert mc.run("event", "rm", path)[0] != 0
    mc("event", "rm", "--force", path)
    assert mc("event", "ls", path) == ""

    wait_for_listeners(server, 0)
    with StreamingCommand(mc, "watch", "--json", "--suffix", ".x", path) as watch:
        wait_for_listeners(server, 1)
        for key in "a.y", "a b.x":
            server.client().put_object(Bucket=bucket, Key=key, Body=b"hello")
        wait_until("an event is printed", lambda: watch.lines, DELIVERY_SECONDS)
    event = json.loads(watch.lines[0])["events"]
    assert (event["path"], event["size"], event["type"]) == (
        f"{server.endpoint}/{bucket}/a b.x",
        5,
        "s3:ObjectCreated:Put",
    )
