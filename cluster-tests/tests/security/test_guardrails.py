"""What `s3:*` cannot do: privileged actions, the maximum retention and the deployment's public access block."""

import io
import json
import tarfile
import zipfile

import pytest
import urllib3

from harness import SECRET, Server, assert_error
from harness.foreign import Foreign, at, replication_user, retention, tags
from harness.iam import admin, assert_admin_error, new_service_account, new_user, policy, statement
from harness.key_rotation import job_counts, json_request, start_batch, wait_for_job
from harness.object_lock import in_days, lock_params, locked_bucket, put_version, set_default

FUTURE = at(0, 2500)


@pytest.fixture(scope="module")
def server():
    with Server(1, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as running:
        yield running


@pytest.fixture
def set_limits(server):
    yield lambda **values: admin(server).config_set("limits", values)
    admin(server).config_reset("limits")


def public_policy(bucket, actions="s3:GetObject", **elements):
    return json.dumps(policy(statement("Allow", actions, f"{bucket}/*", Principal="*", **elements)))


def import_setting(server, path, text):
    with zipfile.ZipFile(archive := io.BytesIO(), "w") as files:
        files.writestr(path, text)
    return str(json_request(server, "PUT", "admin/v3/import-bucket-metadata", payload=archive.getvalue()))


def test_tenant_cannot_obtain_the_replication_actions(server):
    bucket, (name, s3) = locked_bucket(server), new_user(server, "readwrite")
    actions = ["s3:*", "s3:ReplicateObject", "s3:ReplicateDelete"]
    s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket, actions))
    key = new_service_account(admin(server, name, SECRET), policy=policy(statement("Allow", actions, "*")))
    root_key = new_service_account(admin(server), policy=policy(statement("Allow", ["s3:*"], "*")))
    for user, secret in [root_key, key, (name, SECRET)]:
        version = Foreign(server, bucket, at(0), user=user, secret=secret)
        assert [version.put(), version.mark(), version.remove()] == [403] * 3
        assert b"must name it" in version.send("PUT", {})[2]
    assert server.raw_request("DELETE", f"{version.path}?versionId=null", b"", version.headers)[0] == 403
    question = json.dumps({"user": name, "action": "s3:ReplicateObject", "bucket": bucket, "key": "k"})
    answer = json_request(server, "POST", "admin/v3/access/explain", payload=question.encode())
    assert "must name it" in answer["summary"]
    assert {it["outcome"] for it in answer["statements"]} == {"action"}
    admin(server).policy_set("consoleAdmin", user=name)
    assert version.put() == 200


def test_import_is_marked_and_needs_permission_to_skip_the_default_retention(server):
    s3, bucket = server.client(), locked_bucket(server)
    set_default(s3, bucket, Mode="GOVERNANCE", Days=1)
    user = {"user": replication_user(server, without="PutObjectRetention"), "secret": SECRET}
    assert Foreign(server, bucket, at(0), replica=False, **user).put() == 403
    replica, imported = Foreign(server, bucket, at(0), **user), Foreign(server, bucket, at(0), replica=False)
    for version, expected in [(replica, [None, "GOVERNANCE"]), (imported, ["import", None])]:
        assert version.put() == 200
        headers = s3.head_object(**version.params)["ResponseMetadata"]["HTTPHeaders"]
        assert [headers.get(name) for name in ("x-sarsen-origin", "x-amz-object-lock-mode")] == expected


def test_foreign_times_in_the_future_are_rejected(server):
    bucket = locked_bucket(server)
    near, far = (Foreign(server, bucket, f"{in_days(minutes / 1440):%FT%TZ}") for minutes in (14, 17))
    assert [near.put(), far.put(), far.mark()] == [200, 400, 400]
    for name in ("tagging", "retention", "legalhold"):
        assert near.update({f"x-minio-source-replication-{name}-timestamp": FUTURE}) == 400
    assert far.remove({"x-sarsen-source-version-mtime": FUTURE}) == 204


def test_maximum_retention_applies_to_every_request_that_sets_one(server, set_limits):
    s3, bucket = server.client(), locked_bucket(server)
    params = {"Bucket": bucket, "Key": "k", **lock_params("COMPLIANCE", 31)}
    assert_admin_error("XMinioConfigError", set_limits, max_retention="30")
    set_limits(max_retention="30d")
    assert server.sample("node", "sarsen_object_lock_max_retention_seconds") == 30 * 86400
    version = put_version(s3, bucket, **lock_params("COMPLIANCE", 30))
    assert_error("InvalidRequest", s3.put_object, **params)
    assert_error("InvalidRequest", s3.create_multipart_upload, **params)
    assert_error("InvalidRequest", s3.copy_object, **params, CopySource=version)
    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": in_days(31)}
    assert_error("InvalidRequest", s3.put_object_retention, **version, Retention=longer)
    assert_error("InvalidRequest", set_default, s3, bucket, Mode="COMPLIANCE", Days=31)

    lock = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": FUTURE}
    form = s3.generate_presigned_post(bucket, "k", lock, [{name: value} for name, value in lock.items()])
    assert b"max_retention" in urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("f", b"")}).data
    archive = tarfile.TarInfo("entry").tobuf() + bytes(1024)
    extract = {**lock, "x-amz-meta-snowball-auto-extract": "true"}
    assert b"max_retention" in server.signed_request("PUT", f"/{bucket}/tar", archive, extract)[2]
    replica = Foreign(server, bucket, at(0))
    assert [replica.put(headers=lock), replica.put(), replica.update(lock)] == [400, 200, 400]


def test_maximum_retention_neither_shortens_nor_applies_earlier_settings(server, set_limits):
    s3, bucket = server.client(), locked_bucket(server)
    key = {"Bucket": bucket, "Key": "k"}
    set_default(s3, bucket, Mode="COMPLIANCE", Years=1)
    replica, lock = Foreign(server, bucket, at(0)), retention("GOVERNANCE", FUTURE, at(1))
    assert replica.put(headers=lock) == 200
    upload = {**key, "UploadId": s3.create_multipart_upload(**key)["UploadId"]}
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}]
    set_limits(max_retention="30d")

    assert "default retention of 1y" in assert_error("InvalidRequest", s3.put_object, **key)["Error"]["Message"]
    assert_error("InvalidRequest", s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": parts})
    document = server.signed_request("GET", f"/{bucket}", query="object-lock")[2]
    assert "max_retention" in import_setting(server, "imported-lock/object-lock.xml", document)
    assert replica.update({**lock, **tags("a=b", at(2))}) == 200
    assert s3.head_object(**key)["ObjectLockRetainUntilDate"].year == 2500

    def shorten(mode):
        shorter = {"Mode": mode, "RetainUntilDate": in_days(99)}
        s3.put_object_retention(**key, Retention=shorter, BypassGovernanceRetention=True)

    assert_error("InvalidRequest", shorten, "COMPLIANCE")
    shorten("GOVERNANCE")
    put_version(s3, bucket, **lock_params("GOVERNANCE"))


def test_many_narrow_networks_make_a_policy_public(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
    text = public_policy(bucket, Condition={"IpAddress": {"aws:SourceIp": [f"{n}.0.0.0/8" for n in range(256)]}})
    assert_error("AccessDenied", s3.put_bucket_policy, Bucket=bucket, Policy=text)


def test_public_access_block_of_the_deployment_overrides_the_bucket(server, set_limits):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k")
    s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))

    def observe():
        is_public = s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]
        status = server.raw_request("GET", f"/{bucket}/k")[0]
        return status, is_public, server.sample("node", "sarsen_public_access_blocked")

    set_limits(block_public_access="on")
    s3.delete_public_access_block(Bucket=bucket)
    assert observe() == (403, False, 1)
    assert_error("AccessDenied", s3.put_bucket_policy, Bucket=bucket, Policy=public_policy(bucket))
    assert "block_public_access" in import_setting(server, "imported/policy.json", public_policy("imported"))
    server.stop()
    server.start()
    assert observe() == (403, False, 1)
    set_limits(block_public_access="off")
    assert observe() == (200, True, 0)


def test_keyrotate_job_keeps_locked_versions_under_their_key(server):
    s3, bucket = server.client(), locked_bucket(server)
    for name in ("old", "new"):
        admin(server).kms_key_create(name)
    for lock in ({}, lock_params("COMPLIANCE"), {"ObjectLockLegalHoldStatus": "ON"}):
        put_version(s3, bucket, ServerSideEncryption="aws:kms", SSEKMSKeyId="old", **lock)
    assert job_counts(wait_for_job(server, start_batch(server, bucket, "old")))[:2] == (3, 0)
    counts = job_counts(wait_for_job(server, start_batch(server, bucket, "new")))
    assert counts == (1, 2, {"built-in/new": 1, "built-in/old": 2})
