"""Share links, used directly as S3 credentials so that the console cannot be what limits them."""

import json

import pytest
import requests

from harness import SECRET, USER, Server, assert_error
from harness.admin_api import admin_request
from harness.cli import client_and_bucket
from harness.cluster.clocks import Clock
from harness.iam import admin, create_link, grant, new_service_account, new_user
from harness.multipart import complete_upload, create_upload, upload_parts


def test_links_grant_only_their_target(server):
    (mc, bucket, remote), s3 = client_and_bucket(server), server.client()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    key = "a*/${b}?"
    old = s3.put_object(Bucket=bucket, Key=key, Body=b"old")["VersionId"]
    for name in key, f"{key}2", "ab/c":
        s3.put_object(Bucket=bucket, Key=name)
    requests = {
        "get": ("get_object", {"Key": key}),
        "get old": ("get_object", {"Key": key, "VersionId": old}),
        "get sibling": ("get_object", {"Key": f"{key}2"}),
        "get outside": ("get_object", {"Key": "ab/c"}),
        "list": ("list_objects_v2", {"Prefix": "a*/"}),
        "list outside": ("list_objects_v2", {"Prefix": "ab/"}),
        "list all": ("list_objects_v2", {}),
        "put": ("put_object", {"Key": "a*/new"}),
        "put with tags": ("put_object", {"Key": "a*/new", "Tagging": "public=yes"}),
        "multipart with tags": ("create_multipart_upload", {"Key": "a*/new", "Tagging": "public=yes"}),
        "put outside": ("put_object", {"Key": "ab/new"}),
        "copy": ("copy_object", {"Key": "a*/copy", "CopySource": f"{bucket}/ab/c"}),
        "delete": ("delete_object", {"Key": key}),
    }
    for args, allowed in [
        ([f"{remote}/{key}"], {"get"}),
        ([f"{remote}/{key}", "--version-id", old], {"get old"}),
        ([f"{remote}/a*/"], {"get", "get sibling", "list"}),
        ([f"{remote}/a*/", "--upload"], {"put"}),
    ]:
        link = create_link(mc, *args)
        holder = server.client(**link)
        for name, (method, parameters) in requests.items():
            if name in allowed:
                getattr(holder, method)(Bucket=bucket, **parameters)
            else:
                assert_error("AccessDenied", getattr(holder, method), Bucket=bucket, **parameters)
        shared = admin_request(server, "GET", "share-links/self", **link)
        assert f"{remote}/{shared['key']}" == args[0] and "owner" not in shared
        for route in (
            "GET whoami",
            "GET accountinfo",
            "GET share-links",
            "POST share-links",
            "POST access/explain",
            "POST bulk-jobs",
        ):
            admin_request(server, *route.split(), code=403, **link)


def test_access_key_with_only_the_name_of_a_link_can_describe_itself(server):
    name, _ = new_user(server, "readwrite")
    user, secret = new_service_account(admin(server, name, SECRET), name="share-link")
    for route, code in {"whoami": 200, "access/actions": 200, "share-links/self": 403, "bulk-jobs": 403}.items():
        admin_request(server, "GET", route, code=code, user=user, secret=secret)


@pytest.mark.parametrize("versioning", ["Suspended", "Enabled"])
def test_upload_link_adds_objects_but_replaces_none(server, versioning):
    (mc, bucket, remote), s3 = client_and_bucket(server), server.client()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": versioning})
    link = create_link(mc, remote, "--upload")
    holder, target = server.client(**link), {"Bucket": bucket, "Key": "k"}
    upload = create_upload(holder, bucket, "k")
    parts = upload_parts(holder, bucket, "k", upload, {1: b"late"})
    etag = holder.put_object(**target, Body=b"first")["ETag"]
    assert_error("PreconditionFailed", holder.put_object, **target)
    assert_error("AccessDenied", holder.put_object, **target, IfMatch=etag)
    assert_error("PreconditionFailed", create_upload, holder, bucket, "k")
    assert_error("PreconditionFailed", complete_upload, holder, bucket, "k", upload, parts)
    assert_error("AccessDenied", holder.copy_object, **target, CopySource=f"{bucket}/k", MetadataDirective="REPLACE")
    assert_error("AccessDenied", holder.put_object, **target, Metadata={"snowball-auto-extract": "true"})
    assert requests.put(holder.generate_presigned_url("put_object", target), timeout=60).status_code == 412
    for key, status in ("k", 412), ("form", 204):
        form = holder.generate_presigned_post(bucket, key)
        assert requests.post(form["url"], form["fields"], files={"file": b"x"}, timeout=60).status_code == status
    assert s3.get_object(**target)["Body"].read() == b"first"
    upload = create_upload(holder, bucket, "large")
    parts = upload_parts(holder, bucket, "large", upload, {1: b"new"})
    for _ in "attempt", "retry":
        complete_upload(holder, bucket, "large", upload, parts)


def test_upload_link_spares_a_null_version_below_a_delete_marker(server):
    (mc, bucket, remote), s3 = client_and_bucket(server), server.client()
    holder, target = server.client(**create_link(mc, remote, "--upload")), {"Bucket": bucket, "Key": "k"}
    s3.put_object(**target, Body=b"first")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.delete_object(**target)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    assert_error("AccessDenied", holder.put_object, **target)
    upload = create_upload(holder, bucket, "k")
    parts = upload_parts(holder, bucket, "k", upload, {1: b"late"})
    assert_error("AccessDenied", complete_upload, holder, bucket, "k", upload, parts)
    assert s3.get_object(**target, VersionId="null")["Body"].read() == b"first"
    s3.delete_object(**target)
    holder.put_object(**target, Body=b"second")


def test_deny_of_a_bucket_binds_the_links_of_root(server):
    mc, bucket, remote = client_and_bucket(server)
    folder, upload = create_link(mc, remote), create_link(mc, remote, "--upload")
    for number, (rule, is_allowed) in enumerate(
        [
            ({"Principal": "*", "Condition": {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}}, True),
            ({"Principal": "*", "Condition": {"Bool": {"aws:SecureTransport": "false"}}}, False),
            ({"NotPrincipal": {"AWS": "arn:aws:iam:::user/tenant"}}, False),
            ({"Principal": {"AWS": "arn:aws:iam::123456789012:root"}}, False),
        ]
    ):
        grant(server, bucket, {"Effect": "Deny", **rule})
        responses = (
            server.signed_request("GET", f"/{bucket}", **folder),
            server.signed_request("PUT", f"/{bucket}/{number}", **upload),
        )
        assert [status for status, *_ in responses] == [200 if is_allowed else 403] * 2, rule
        server.client().list_objects_v2(Bucket=bucket)


def test_link_follows_its_owner_and_ends_when_revoked(server):
    (mc, bucket, _), root = client_and_bucket(server), admin(server)
    (owner, s3), (other, _) = new_user(server, "readwrite"), new_user(server, "readonly")
    s3.put_object(Bucket=bucket, Key="k")
    for name in owner, other:
        mc("alias", "set", name, server.endpoint, name, SECRET)
    link = create_link(mc, f"{owner}/{bucket}/k")

    def download_status():
        return server.signed_request("GET", f"/{bucket}/k", **link)[0]

    (listed,) = mc.records("share", "link", "list", owner)
    assert (listed["id"], listed["owner"]) == (link["user"], owner) and link["secret"] not in json.dumps(listed)
    assert link["user"] in root.list_service_account(owner)
    assert mc.records("share", "link", "list", other) == []
    mc.assert_fails("Denied", "share", "link", "list", other, "--user", owner)
    mc.assert_fails("Denied", "share", "link", "revoke", other, link["user"])
    mc.assert_fails("s3:PutObject", "share", "link", "create", f"{other}/{bucket}", "--upload")
    root.policy_set("writeonly", user=owner)
    assert download_status() == 403
    root.policy_set("readonly", user=owner)
    root.user_disable(owner)
    assert download_status() == 403
    root.user_enable(owner)
    assert download_status() == 200
    mc("share", "link", "revoke", owner, link["user"])
    assert download_status() == 403


def test_invalid_links_are_rejected(server):
    valid = {"kind": "object", "bucket": server.bucket(), "key": "k", "expiresSecs": 900}
    for change, code in [
        ({}, 200),
        ({"expiresSecs": 899}, 400),
        ({"expiresSecs": 2**64 - 1}, 400),
        ({"kind": "folder"}, 400),
        ({"key": ""}, 400),
        ({"versionId": "*"}, 400),
        ({"bucket": "*"}, 400),
        ({"bucket": "missing"}, 404),
    ]:
        status, _, text = server.signed_request(
            "POST", "/minio/admin/v3/share-links", json.dumps(valid | change).encode()
        )
        assert status == code, (change, text)


@pytest.mark.slow
def test_links_are_limited_per_user_and_removed_after_they_expire():
    server = Server(drives=1)
    clock = Clock(server)
    # Signatures stay valid within 15 minutes of the real time.
    clock.set(-700)
    with server:
        mc, bucket, remote = client_and_bucket(server)
        link = create_link(mc, remote, "--expire", "22m")
        request = json.dumps({"kind": "object", "bucket": bucket, "key": "k", "expiresSecs": 1000}).encode()
        for _ in range(499):
            assert server.signed_request("POST", "/minio/admin/v3/share-links", request)[0] == 200
        mc.assert_fails("at most 500", "share", "link", "create", remote)
        assert server.signed_request("GET", f"/{bucket}", **link)[0] == 200
        clock.set(700)
        assert server.signed_request("GET", f"/{bucket}", **link)[0] == 403
        create_link(mc, remote)
        assert len(mc.records("share", "link", "list", "mycluster1")) == 1
        assert len(json.loads(admin(server).list_service_account(USER))["accounts"]) == 500 - 8 + 1
