"""Share links, used directly as S3 credentials so that the console cannot be what limits them."""

import io
import json
import zipfile

import pytest

from harness import SECRET, USER, Server, assert_error
from harness.admin_api import admin_request, build_zip
from harness.cli import client_and_bucket
from harness.cluster.clocks import Clock
from harness.iam import admin, new_user


def create_link(mc, *args):
    token = mc.records("share", "link", "create", *args)[0]["token"]
    return {"user": token[:20], "secret": token[20:]}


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
        link, file = create_link(mc, remote, "--expire", "22m"), "iam-assets/svcaccts.json"
        exported = json.loads(zipfile.ZipFile(io.BytesIO(admin_request(server, "GET", "export-iam"))).read(file))
        copies = {f"copy-{number}": exported[link["user"]] for number in range(499)}
        admin_request(server, "PUT", "import-iam", build_zip({file: copies}))
        mc.assert_fails("at most 500", "share", "link", "create", remote)
        assert server.signed_request("GET", f"/{bucket}", **link)[0] == 200
        clock.set(700)
        assert server.signed_request("GET", f"/{bucket}", **link)[0] == 403
        create_link(mc, remote)
        assert len(mc.records("share", "link", "list", "mycluster1")) == 1
        assert len(json.loads(admin(server).list_service_account(USER))["accounts"]) == 500 - 8 + 1
