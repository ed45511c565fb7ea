"""Object lock: configuration, retention, legal holds and their permissions."""

import contextlib
import io
import zipfile
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
import urllib3
from botocore.exceptions import ClientError
from minio import Minio
from minio.objectlockconfig import DAYS, ObjectLockConfig
from minio.retention import Retention

from harness import PASSWORD, USER, assert_error, wait_until
from harness.admin_api import admin_request, build_zip
from harness.iam import new_policy, new_user, statement
from harness.object_lock import assert_protected, in_days, lock_params, locked_bucket, put_version, set_default
from harness.s3 import set_versioning

ON, OFF = {"Status": "ON"}, {"Status": "OFF"}
BYPASS = {"BypassGovernanceRetention": True}
CONFIG = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>%s</ObjectLockConfiguration>"
RULE = CONFIG % "<Rule><DefaultRetention>%s</DefaultRetention></Rule>"


def retention(mode, days):
    return {"Mode": mode, "RetainUntilDate": in_days(days)}


def stored_lock(s3, version):
    head = s3.head_object(**version)
    return tuple(head.get(f"ObjectLock{name}") for name in ("Mode", "RetainUntilDate", "LegalHoldStatus"))


def write_in_every_way(s3, bucket, source, **params):
    """Creates a version with PutObject, CopyObject and a multipart upload, and returns them."""
    target = {"Bucket": bucket, "Key": "k"}
    upload = {**target, "UploadId": s3.create_multipart_upload(**target, **params)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"kept")["ETag"]}
    responses = [
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]}),
        s3.put_object(**target, Body=b"kept", **params),
        s3.copy_object(**target, CopySource=source, **params),
    ]
    return [{**target, "VersionId": response["VersionId"]} for response in responses]


def post_form(s3, bucket, fields):
    form = s3.generate_presigned_post(bucket, "k", fields, [{name: value} for name, value in fields.items()])
    response = urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("file", b"kept")})
    assert response.status == 204, response.data
    return {"Bucket": bucket, "Key": "k", "VersionId": response.headers["x-amz-version-id"]}


def test_object_lock_requires_versioning_and_keeps_it_enabled(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    null = {"Bucket": bucket, "Key": "k", "VersionId": "null"}
    assert_error("ObjectLockConfigurationNotFoundError", s3.get_object_lock_configuration, Bucket=bucket)
    assert_error("InvalidBucketState", set_default, s3, bucket)
    assert_error("InvalidRequest", put_version, s3, bucket, **lock_params("COMPLIANCE"))
    assert_error("InvalidRequest", s3.create_multipart_upload, Bucket=bucket, Key="k", ObjectLockLegalHoldStatus="ON")
    assert_error("InvalidRequest", s3.put_object_legal_hold, **null, LegalHold=ON)
    assert_error("InvalidRequest", s3.get_object_retention, **null)

    set_versioning(s3, bucket, "Enabled")
    set_default(s3, bucket, Mode="COMPLIANCE", Years=1)
    assert_error("NoSuchObjectLockConfiguration", s3.get_object_retention, **null)
    s3.put_object_legal_hold(**null, LegalHold=ON)
    assert_protected(s3, null)
    for name in bucket, locked_bucket(server):
        assert_error("InvalidBucketState", set_versioning, s3, name, "Suspended")
        assert s3.get_bucket_versioning(Bucket=name)["Status"] == "Enabled"


def test_invalid_requests_change_nothing(server):
    s3, bucket = server.client(), locked_bucket(server)
    config = set_default(s3, bucket, Mode="GOVERNANCE", Days=1)
    version = put_version(s3, bucket)
    before, mode = stored_lock(s3, version), "<Mode>GOVERNANCE</Mode>"
    date = "<RetainUntilDate>%s-01-01T00:00:00Z</RetainUntilDate>"
    for query, document, code in [
        ("object-lock", "<ObjectLockConfiguration/>", "MalformedXML"),
        ("object-lock", CONFIG.replace(">Enabled", ">Disabled") % "", "MalformedXML"),
        ("object-lock", CONFIG % "<Rule/>", "MalformedXML"),
        ("object-lock", RULE % mode, "MalformedXML"),
        ("object-lock", RULE % "<Mode>governance</Mode><Days>1</Days>", "MalformedXML"),
        ("object-lock", RULE % f"{mode}<Days>1</Days><Years>1</Years>", "MalformedXML"),
        *[("object-lock", RULE % f"{mode}<Days>{days}</Days>", "InvalidArgument") for days in (0, -1, 36501, 65537)],
        ("object-lock", RULE % f"{mode}<Years>101</Years>", "InvalidArgument"),
        ("retention", "", "MissingRequestBodyError"),
        ("retention", f"<Retention>{mode}</Retention>", "MalformedXML"),
        ("retention", f"<Retention>{date % 2999}</Retention>", "MalformedXML"),
        ("retention", f"<Retention>{mode}{date % 'never'}</Retention>", "MalformedXML"),
        ("retention", f"<Retention>{mode}{date % 2001}</Retention>", "InvalidArgument"),
        ("retention", f"<Retention>{mode}<EventHold>ON</EventHold></Retention>", "NotImplemented"),
        ("legal-hold", "<LegalHold><Status>yes</Status></LegalHold>", "MalformedXML"),
    ]:
        path = f"/{bucket}" if query == "object-lock" else f"/{bucket}/k"
        bypass = {"x-amz-bypass-governance-retention": "true"}
        text = server.signed_request("PUT", path, document.encode(), bypass, query)[2]
        assert f"<Code>{code}<".encode() in text, (document, text)
    for params in lock_params("GOVERNANCE", -1), lock_params("FOREVER"), {"ObjectLockMode": "GOVERNANCE"}:
        assert_error("InvalidArgument", put_version, s3, bucket, **params)
    assert s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"] == config
    assert len(s3.list_object_versions(Bucket=bucket)["Versions"]) == 1
    assert stored_lock(s3, version) == before


@pytest.mark.also_on_cluster
def test_every_kind_of_write_gets_the_requested_or_the_default_retention(server):
    s3, bucket = server.client(signature_version="s3v4"), locked_bucket(server)
    source = put_version(s3, bucket, "source", **lock_params("COMPLIANCE"), ObjectLockLegalHoldStatus="ON")
    for version in write_in_every_way(s3, bucket, source):
        assert stored_lock(s3, version) == (None, None, None)

    # The default applies when an upload is completed, not when it starts.
    upload = {"Bucket": bucket, "Key": "k", "UploadId": s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"kept")["ETag"]}
    set_default(s3, bucket, Mode="COMPLIANCE", Days=3)
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    mode, until, _ = stored_lock(s3, {"Bucket": bucket, "Key": "k"})
    assert mode == "COMPLIANCE" and abs(until - in_days(3)) < timedelta(minutes=10)
    for version in *write_in_every_way(s3, bucket, source), post_form(s3, bucket, {}):
        assert_protected(s3, version)

    params = {**lock_params("GOVERNANCE"), "ObjectLockLegalHoldStatus": "OFF"}
    until = params["ObjectLockRetainUntilDate"]
    fields = {"mode": "GOVERNANCE", "retain-until-date": until.isoformat(), "legal-hold": "OFF"}
    posted = post_form(s3, bucket, {f"x-amz-object-lock-{name}": value for name, value in fields.items()})
    for version in *write_in_every_way(s3, bucket, source, **params), posted:
        assert stored_lock(s3, version) == ("GOVERNANCE", until, "OFF")

    set_default(s3, bucket)
    s3.delete_object(**put_version(s3, bucket))


@pytest.mark.smoke
@pytest.mark.also_on_cluster
@pytest.mark.parametrize("mode, other", [("GOVERNANCE", "COMPLIANCE"), ("COMPLIANCE", "GOVERNANCE")])
def test_retention_can_be_extended_but_is_weakened_only_by_a_governance_bypass(server, mode, other):
    s3, bucket = server.client(), locked_bucket(server)
    version, longer = put_version(s3, bucket, **lock_params(mode)), retention(mode, 2)
    s3.put_object_retention(**version, Retention=longer)
    s3.put_object_tagging(**version, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.put_object_legal_hold(**version, LegalHold=OFF)
    weaker = [retention(mode, 1), retention(other, 3), {}]
    for change in weaker:
        assert_error("AccessDenied", s3.put_object_retention, **version, Retention=change)
    assert s3.get_object_retention(**version)["Retention"] == longer

    # A newer version and a delete marker only hide it.
    s3.delete_object(**put_version(s3, bucket, data=b"newer"))
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    assert_error("MethodNotAllowed", s3.put_object_legal_hold, **version | {"VersionId": marker}, LegalHold=ON)
    entries = [{"Key": "k", "VersionId": name} for name in (version["VersionId"], marker)]
    result = s3.delete_objects(Bucket=bucket, Delete={"Objects": entries})
    assert [error["Code"] for error in result["Errors"]] == ["AccessDenied"] and len(result["Deleted"]) == 1
    assert_protected(s3, version, bypass=False)

    if mode == "COMPLIANCE":
        for change in weaker:
            assert_error("AccessDenied", s3.put_object_retention, **version, Retention=change, **BYPASS)
        assert_protected(s3, version)
    else:
        s3.put_object_retention(**version, Retention=weaker[0], **BYPASS)
        assert "Errors" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": entries}, **BYPASS)
        s3.delete_bucket(Bucket=bucket)


@pytest.mark.also_on_cluster
def test_legal_hold_outlasts_the_retention_and_cannot_be_bypassed(server):
    s3, bucket = server.client(), locked_bucket(server)
    version = put_version(s3, bucket)
    assert_error("NoSuchObjectLockConfiguration", s3.get_object_legal_hold, **version)
    s3.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold=ON)
    assert s3.get_object_legal_hold(**version)["LegalHold"] == ON

    def succeeds(code, call, **params):
        try:
            return call(**version, **params)
        except ClientError as error:
            assert error.response["Error"]["Code"] == code

    # On a slow machine the date can pass before the request arrives.
    wait_until(
        "a short retention is set",
        lambda: succeeds("InvalidArgument", s3.put_object_retention, Retention=retention("COMPLIANCE", 2 / 86400)),
    )
    wait_until("it expires", lambda: succeeds("AccessDenied", s3.put_object_retention, Retention={}), 60)
    assert_protected(s3, version)
    s3.put_object_legal_hold(**version, LegalHold=OFF)
    s3.delete_object(**version)
    s3.delete_bucket(Bucket=bucket)


@pytest.mark.also_on_cluster
def test_acknowledged_retention_wins_against_a_concurrent_delete(server):
    s3, bucket = server.client(), locked_bucket(server)

    def delete(version):
        with contextlib.suppress(ClientError):
            s3.delete_object(**version)

    with ThreadPoolExecutor(2) as pool:
        for _ in range(20):
            version = put_version(s3, bucket)
            retained = pool.submit(s3.put_object_retention, **version, Retention=retention("COMPLIANCE", 1))
            pool.submit(delete, version).result()
            if retained.exception():
                assert_error("NoSuchVersion", retained.result)
            else:
                assert_protected(s3, version)


def test_locks_and_their_bypass_need_their_own_permissions(server):
    s3, bucket = server.client(), locked_bucket(server)

    def user(*statements):
        return new_user(server, new_policy(server, *statements))[1]

    basic = ["s3:PutObject", "s3:GetObject*Version", "s3:DeleteObject*", "s3:CreateBucket"]
    writer = user(statement("Allow", basic, "*"))
    denied = user(statement("Allow", ["s3:*"], "*"), statement("Deny", ["s3:BypassGovernanceRetention"], "*/k"))
    version = put_version(s3, bucket, **lock_params("GOVERNANCE"), ObjectLockLegalHoldStatus="OFF")
    entries = {"Objects": [{"Key": "k", "VersionId": version["VersionId"]}]}
    for client in writer, denied:
        assert_protected(client, version)
        assert client.delete_objects(Bucket=bucket, Delete=entries, **BYPASS)["Errors"][0]["Code"] == "AccessDenied"
        assert_error("AccessDenied", client.put_object_retention, **version, Retention={}, **BYPASS)
        client.delete_object(**put_version(client, bucket), **BYPASS)
    denied.delete_object(**put_version(s3, bucket, "other", **lock_params("GOVERNANCE")), **BYPASS)

    assert stored_lock(writer, version) == (None, None, None)
    assert stored_lock(denied, version) == stored_lock(s3, version)
    assert_error("AccessDenied", put_version, writer, bucket, **lock_params("COMPLIANCE"))
    assert_error("AccessDenied", put_version, writer, bucket, ObjectLockLegalHoldStatus="ON")
    assert_error("AccessDenied", writer.create_bucket, Bucket=f"{bucket}-new", ObjectLockEnabledForBucket=True)
    assert_error("404", s3.head_bucket, Bucket=f"{bucket}-new")


def test_policies_can_test_the_requested_lock(server):
    s3, bucket = server.client(), locked_bucket(server)

    def deny(action, operator, key, value):
        return statement("Deny", [action], "*", Condition={operator: {f"s3:object-lock-{key}": value}})

    policy = new_policy(
        server,
        statement("Allow", ["s3:*"], "*"),
        deny("s3:PutObject", "StringNotEquals", "mode", "GOVERNANCE"),
        deny("s3:PutObjectRetention", "NumericGreaterThan", "remaining-retention-days", "10"),
        deny("s3:PutObjectRetention", "DateLessThan", "retain-until-date", f"{in_days(2):%FT%TZ}"),
        deny("s3:PutObjectLegalHold", "StringEquals", "legal-hold", "OFF"),
    )
    _, user = new_user(server, policy)
    for params in {}, lock_params("COMPLIANCE", 5), lock_params("GOVERNANCE", 11), lock_params("GOVERNANCE", 1):
        assert_error("AccessDenied", put_version, user, bucket, **params)
    version, *_ = write_in_every_way(user, bucket, put_version(s3, bucket), **lock_params("GOVERNANCE", 5))
    user.put_object_retention(**version, Retention=retention("GOVERNANCE", 10))
    assert_error("AccessDenied", user.put_object_retention, **version, Retention=retention("GOVERNANCE", 11))
    user.put_object_legal_hold(**version, LegalHold=ON)
    assert_error("AccessDenied", user.put_object_legal_hold, **version, LegalHold=OFF)


def test_configuration_is_exported_and_imported(server):
    s3, bucket = server.client(), locked_bucket(server)
    config, copy = set_default(s3, bucket, Mode="COMPLIANCE", Years=2), f"{bucket}-imported"
    archive = zipfile.ZipFile(
        io.BytesIO(admin_request(server, "GET", "export-bucket-metadata", query=f"bucket={bucket}"))
    )
    files = {name.replace(bucket, copy): archive.read(name) for name in archive.namelist()}
    report = admin_request(server, "PUT", "import-bucket-metadata", build_zip(files))["buckets"][copy]
    assert report["olock"]["isSet"] and not report.get("error")
    assert s3.get_object_lock_configuration(Bucket=copy)["ObjectLockConfiguration"] == config
    assert_protected(s3, put_version(s3, copy))


def test_minio_py_manages_locks(server):
    client, bucket = Minio(server.address, USER, PASSWORD, secure=False), f"{server.bucket()}-minio"
    client.make_bucket(bucket, object_lock=True)
    client.set_object_lock_config(bucket, ObjectLockConfig("GOVERNANCE", 2, DAYS))
    assert client.get_object_lock_config(bucket).duration == 2
    client.put_object(bucket, "k", io.BytesIO(b"kept"), 4)
    assert not client.is_object_legal_hold_enabled(bucket, "k")
    client.enable_object_legal_hold(bucket, "k")
    assert client.is_object_legal_hold_enabled(bucket, "k")
    longer = Retention("GOVERNANCE", in_days(5))
    client.set_object_retention(bucket, "k", longer)
    assert client.get_object_retention(bucket, "k").retain_until_date == longer.retain_until_date
