"""Accepted policy statements are enforced, on the operation that is executed and when it takes effect."""

import contextlib
import json

import pytest

from harness import MIB, SECRET, assert_equal, assert_error
from harness.admin_api import admin_request, build_zip
from harness.iam import NUMBERS, admin, assert_admin_error, new_policy, new_service_account, new_user, policy, statement
from harness.raw_http import Response, raw_connection, request_head
from harness.sts import assume, revoke_user_sessions

TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


class Subject:
    """A user whose policy can be replaced cheaply."""

    def __init__(self, server):
        self.server, self.policy = server, new_policy(server, statement("Allow", ["s3:*"], "*"))
        self.name, self.s3 = new_user(server, self.policy)
        self.credentials = {"user": self.name, "secret": SECRET}

    def set_policy(self, *statements):
        admin_request(
            self.server, "PUT", "add-canned-policy", json.dumps(policy(*statements)).encode(), f"name={self.policy}"
        )

    def admin_status(self, method, path, query="", document=b""):
        return self.server.signed_request(method, f"/minio/admin/v3/{path}", document, query=query, **self.credentials)[
            0
        ]


@pytest.fixture
def user(server):
    return Subject(server)


def anywhere(effect, *actions):
    return statement(effect, actions, "*")


def set_bucket_policy(server, bucket, *statements):
    server.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy(*statements)))


@contextlib.contextmanager
def start_request(server, method, path, body, query="", headers=None, **kwargs):
    """Sends the head of a request and waits until it is admitted. Yields a function that completes it."""
    headers = {"content-length": str(len(body)), "expect": "100-continue", **(headers or {})}
    with raw_connection(server) as connection:
        connection.sendall(request_head(server, method, path, headers, body, query, **kwargs) + b"\r\n")
        interim = b""
        while not interim.endswith(b"\r\n\r\n"):
            interim += connection.recv(1) or b"closed\r\n\r\n"
        assert interim.startswith(b"HTTP/1.1 100"), interim

        def complete():
            connection.sendall(body)
            return Response(connection)

        yield complete


def test_repeated_header_does_not_defeat_a_write_once_policy(server, user):
    bucket = server.bucket()
    user.set_policy(
        statement("Allow", ["s3:PutObject"], f"{bucket}/*", Condition={"Null": {"s3:if-none-match": "false"}})
    )
    user.s3.put_object(Bucket=bucket, Key="k", Body=b"first", IfNoneMatch="*")
    for lines, status in [([], 403), (["*"], 412), (["*", "*"], 400), (["*", '"a"'], 400), (['"a"', '"b"'], 403)]:
        unsigned = "".join(f"if-none-match: {line}\r\n" for line in lines).encode()
        with raw_connection(server) as connection:
            signed = request_head(server, "PUT", f"/{bucket}/k", {"content-length": "1"}, b"x", **user.credentials)
            connection.sendall(signed + unsigned + b"\r\nx")
            assert_equal(Response(connection).status, status, lines)
    assert_equal(
        server.signed_request("GET", f"/{bucket}/k")[2], b"first", "object content after the rejected overwrites"
    )


def test_header_that_the_operation_ignores_does_not_meet_a_condition(server, user):
    bucket = server.bucket()
    server.signed_request("PUT", f"/{bucket}/source", b"x")
    condition = {"StringEquals": {"s3:x-amz-metadata-directive": "COPY"}}
    user.set_policy(anywhere("Allow", "s3:GetObject"), statement("Allow", ["s3:PutObject"], "*", Condition=condition))
    for headers, status in [({}, 403), ({"x-amz-copy-source": f"{bucket}/source"}, 200)]:
        headers = {"x-amz-metadata-directive": "COPY", **headers}
        assert_equal(
            server.signed_request("PUT", f"/{bucket}/k", headers=headers, **user.credentials)[0], status, headers
        )


def test_every_spelling_of_a_tag_key_must_meet_the_condition(server, user):
    params, key = {"Bucket": server.bucket(), "Key": "k"}, "s3:RequestObjectTag/team"
    allow = statement("Allow", ["s3:PutObject"], "*", Condition={"StringEquals": {key: "blue"}})
    deny = statement("Deny", ["s3:PutObject"], "*", Condition={"StringNotEquals": {key: "blue"}})
    for statements in ([allow], [anywhere("Allow", "s3:*"), deny]):
        user.set_policy(*statements)
        user.s3.put_object(Tagging="team=blue&Team=blue", **params)
        assert_error("AccessDenied", user.s3.put_object, Tagging="team=red&Team=blue", **params)


def test_tags_that_a_copy_inherits_are_subject_to_conditions(server, user):
    source = {"Bucket": server.bucket(), "Key": "source"}
    server.client().put_object(Tagging="public=yes", **source)
    condition = {"StringEquals": {"s3:RequestObjectTag/public": "yes"}}
    user.set_policy(anywhere("Allow", "s3:*"), statement("Deny", ["s3:PutObject"], "*", Condition=condition))
    copy = {"Bucket": source["Bucket"], "Key": "copy", "CopySource": source}
    assert_error("AccessDenied", user.s3.copy_object, **copy)
    user.s3.copy_object(TaggingDirective="REPLACE", **copy)


def test_pending_request_fails_after_its_permission_is_removed(server, user):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    etag = s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=1, Body=b"part")["ETag"]
    parts = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    )
    public = json.dumps(policy(statement("Allow", ["s3:GetObject"], f"{bucket}/*", Principal="*")))
    for method, path, query, body in [
        ("POST", bucket, "delete", b"<Delete><Object><Key>k</Key></Object></Delete>"),
        ("PUT", f"{bucket}/k", "", b"small"),
        ("PUT", f"{bucket}/k", "", bytes(2 * MIB)),
        ("PUT", f"{bucket}/k", f"partNumber=1&uploadId={upload}", b"other"),
        ("POST", f"{bucket}/k", f"uploadId={upload}", parts.encode()),
        ("PUT", f"{bucket}/k", "tagging", TAGS),
        ("PUT", bucket, "tagging", TAGS),
        ("PUT", bucket, "versioning", VERSIONING),
        ("PUT", bucket, "policy", public.encode()),
        ("PUT", f"{bucket}-new", "", b"<CreateBucketConfiguration/>"),
    ]:
        user.set_policy(anywhere("Allow", "s3:*"))
        with start_request(server, method, f"/{path}", body, query, **user.credentials) as complete:
            user.set_policy(anywhere("Allow", "s3:GetObject"))
            assert_equal(complete().code, "AccessDenied", f"{method} {path}?{query}")
    assert_equal(server.signed_request("GET", f"/{bucket}/k")[2], b"kept", "object content after the denied requests")
    assert_equal(
        [part["ETag"] for part in s3.list_parts(Bucket=bucket, Key="k", UploadId=upload)["Parts"]],
        [etag],
        "part ETags after the denied requests",
    )


def test_pending_form_upload_fails_after_its_permission_is_removed(server, user):
    bucket = server.bucket()
    user.set_policy(anywhere("Allow", "s3:*"))
    fields = user.s3.generate_presigned_post(bucket, "k")["fields"]
    part = '--b\r\nContent-Disposition: form-data; name="{}"\r\n\r\n{}'
    start = "\r\n".join(part.format(*field) for field in [*fields.items(), ("file", "")]).encode()
    # More than socket buffers hold, so the server has authorized the form when this has been sent.
    start, end = start + bytes(15 * MIB), b"\r\n--b--\r\n"
    request = (
        f"POST /{bucket} HTTP/1.1\r\nhost: {server.address}\r\ncontent-type: multipart/form-data; boundary=b\r\n"
        f"content-length: {len(start + end)}\r\n\r\n"
    )
    with raw_connection(server) as connection:
        connection.sendall(request.encode() + start)
        user.set_policy(anywhere("Allow", "s3:GetObject"))
        connection.sendall(end)
        assert_equal(Response(connection).code, "AccessDenied", "error code of the form upload")
    assert_equal(server.signed_request("HEAD", f"/{bucket}/k")[0], 404, "status of HEAD after the denied upload")


def test_pending_request_fails_after_its_credential_is_revoked(server):
    root, bucket, (name, _) = admin(server), server.bucket(), new_user(server, "readwrite")
    key, secret = new_service_account(admin(server, name, SECRET))
    session = assume(server, name, SECRET)
    session["headers"] = {"x-amz-security-token": session.pop("token")}
    for credentials, change, code in [
        ({"user": name, "secret": SECRET}, server.bucket, ""),
        (session, lambda: revoke_user_sessions(server, name), "InvalidTokenId"),
        ({"user": name, "secret": SECRET}, lambda: root.user_add(name, "another-secret"), "SignatureDoesNotMatch"),
        ({"user": key, "secret": secret}, lambda: root.user_remove(name), "InvalidAccessKeyId"),
    ]:
        with start_request(server, "PUT", f"/{bucket}/k", b"data", **credentials) as complete:
            change()
            assert_equal(complete().code, code, credentials["user"])


def test_pending_request_does_not_change_a_recreated_bucket(server):
    s3, bucket = server.client(), server.bucket()
    public = json.dumps(policy(statement("Allow", ["s3:GetObject"], f"{bucket}/*", Principal="*")))
    with start_request(server, "PUT", f"/{bucket}", public.encode(), "policy") as complete:
        s3.delete_bucket(Bucket=bucket)
        s3.create_bucket(Bucket=bucket)
        assert_equal(complete().code, "NoSuchBucket", "error code of the pending request")
    assert_error("NoSuchBucketPolicy", s3.get_bucket_policy, Bucket=bucket)


def test_object_arn_does_not_allow_changes_to_the_bucket(server, user):
    bucket = server.bucket()
    objects = [f"{bucket}/*", f"{bucket}-new/*"]
    all_but_objects = {"Effect": "Deny", "Action": "s3:*", "NotResource": statement("", [], *objects)["Resource"]}
    for statements in ([anywhere("Allow", "s3:*"), all_but_objects], [statement("Allow", ["s3:*"], *objects)]):
        user.set_policy(*statements)
        user.s3.list_objects_v2(Bucket=bucket)
        user.s3.get_bucket_versioning(Bucket=bucket)
        for method, query in [("PUT", "policy"), ("PUT", "versioning"), ("DELETE", "encryption"), ("DELETE", "")]:
            assert_equal(
                server.signed_request(method, f"/{bucket}", query=query, **user.credentials)[0],
                403,
                f"status of {method} {query} on the bucket",
            )
        assert_error("AccessDenied", user.s3.create_bucket, Bucket=f"{bucket}-new")
    assert_error("BucketAlreadyOwnedByYou", user.s3.create_bucket, Bucket=bucket)
    user.set_policy(anywhere("Allow", "s3:*"), statement("Deny", ["s3:*"], f"{bucket}/*"))
    assert_error("AccessDenied", user.s3.delete_bucket, Bucket=bucket)


def test_denied_admin_action_is_enforced_under_a_wildcard_allow(server, user):
    (victim, _), group = new_user(server), f"group-{next(NUMBERS)}"
    admin(server).group_add(group, [victim])
    leave = json.dumps({"group": group, "members": [victim], "isRemove": True}).encode()
    for action, *request in [
        ("admin:DisableUser", "PUT", "set-user-status", f"accessKey={victim}&status=disabled"),
        ("admin:DisableGroup", "PUT", "set-group-status", f"group={group}&status=disabled"),
        ("admin:RemoveUserFromGroup", "PUT", "update-group-members", "", leave),
        ("admin:ListUsers", "GET", "idp/builtin/policy-entities"),
        ("kms:CreateKey", "POST", "kms/key/create", "key-id=by-the-older-route"),
    ]:
        user.set_policy(anywhere("Allow", "admin:*"), anywhere("Deny", action))
        assert_equal(user.admin_status(*request), 403, f"status with a Deny of {action}")
        user.set_policy(anywhere("Allow", "admin:*"))
        assert_equal(user.admin_status(*request), 200, f"status without a Deny of {action}")
    user.set_policy(anywhere("Allow", "admin:*"), anywhere("Deny", "admin:AttachUserOrGroupPolicy"))
    assert_admin_error("AccessDenied", admin(server, user.name, SECRET).attach_policy, ["readonly"], user=victim)


def test_resource_limits_admin_actions_to_its_buckets(server, user):
    own, other = server.bucket(), server.bucket()
    user.set_policy(statement("Allow", ["*"], own, f"{own}/*"))
    # A bucket policy never grants admin actions, even with a wildcard.
    set_bucket_policy(server, other, statement("Allow", ["*"], other, Principal="*"))
    settings = build_zip({f"{name}/tagging.xml": TAGS for name in (own, other)})
    for *request, document in [
        ("PUT", "set-bucket-quota", b'{"quota": 1000000}'),
        ("GET", "get-bucket-quota", b""),
        ("PUT", "import-bucket-metadata", settings),
        ("GET", "export-bucket-metadata", b""),
    ]:
        statuses = [user.admin_status(*request, f"bucket={name}", document) for name in (own, other)]
        assert_equal(statuses, [200, 403], request)
    assert_equal(
        user.admin_status("PUT", "import-bucket-metadata", "", settings), 403, "status of an import of all buckets"
    )
    assert_equal(user.admin_status("GET", "groups"), 403, "status of a cluster-wide action")
    assert_error("NoSuchTagSet", server.client().get_bucket_tagging, Bucket=other)


def test_bucket_import_obeys_a_deny_of_each_setting(server, user):
    bucket, missing = server.bucket(), f"imported-{next(NUMBERS)}"
    public = policy(statement("Allow", ["s3:GetObject"], f"{bucket}/*", Principal="*"))
    files = {"policy.json": public, "quota.json": {"quota": MIB}, "tagging.xml": TAGS, "versioning.xml": VERSIONING}
    settings = build_zip({f"{missing}/tagging.xml": TAGS} | {f"{bucket}/{name}": it for name, it in files.items()})
    actions = {
        "policy": "s3:PutBucketPolicy",
        "quota": "admin:SetBucketQuota",
        "tagging": "s3:PutBucketTagging",
        "versioning": "s3:PutBucketVersioning",
    }
    for denied, action in actions.items():
        denies = statement("Deny", [action], bucket), statement("Deny", ["s3:CreateBucket"], missing)
        user.set_policy(anywhere("Allow", "admin:ImportBucketMetadata"), *denies)
        report = admin_request(server, "PUT", "import-bucket-metadata", settings, **user.credentials)["buckets"]
        assert_equal([name for name in actions if not report[bucket][name]["isSet"]], [denied], "rejected settings")
    assert_error("NoSuchBucket", server.client().list_objects_v2, Bucket=missing)


def test_statement_that_cannot_be_enforced_is_rejected(server):
    for rejected, message in [
        (statement("Deny", ["s3:GetObject"], ""), "names nothing"),
        (statement("Deny", ["s3:GetObject"], "bucket"), "does not apply to any resource"),
        (statement("Deny", ["s3:ListBucket"], "bucket/secret/*"), "does not apply to any resource"),
        (statement("Deny", ["s3:ListAllMyBuckets"], "bucket"), "does not apply to any resource"),
        (statement("Deny", ["s3:HeadBucket"], "bucket"), "Deny s3:ListBucket instead"),
        (statement("Allow", ["admin:Heal"], "bucket"), "cannot be limited"),
        (statement("Allow", ["kms:CreateKey"], "bucket"), "cannot be limited"),
        (statement("Deny", ["admin:*"], "*", Condition={"Null": {"s3:authType": "false"}}), "s3:authType"),
        (statement("Deny", ["s3:*"], "*", Condition={"Null": {"sts:DurationSeconds": "false"}}), "sts:Duration"),
    ]:
        error = admin_request(
            server, "PUT", "add-canned-policy", json.dumps(policy(rejected)).encode(), "name=rejected", 400
        )
        assert message in error["Message"], (rejected, error)
    empty, bucket = statement("Deny", ["s3:GetObject"], ""), server.bucket()
    assert_error("MalformedPolicyDocument", assume, server, Policy=json.dumps(policy(empty)))
    assert_admin_error("XMinioMalformedIAMPolicy", admin(server).add_service_account, policy=policy(empty))
    with_empty = statement("Deny", ["s3:GetObject"], f"{bucket}/*", "", Principal="*")
    assert_error("MalformedPolicy", set_bucket_policy, server, bucket, with_empty)


def test_anonymous_bulk_delete_is_rejected_before_its_body_unless_it_could_be_allowed(server):
    bucket = server.bucket()
    delete = statement("Allow", ["s3:DeleteObject"], f"{bucket}/tmp/*", Principal="*")
    for closed in [
        {**delete, "Effect": "Deny"},
        {**delete, "Action": "s3:GetObject"},
        {**delete, "Principal": {"AWS": "arn:aws:iam:::user/alice"}},
        {**delete, "Condition": {"IpAddress": {"aws:SourceIp": "203.0.113.0/24"}}},
    ]:
        set_bucket_policy(server, bucket, closed)
        with raw_connection(server) as connection:
            connection.sendall(f"POST /{bucket}?delete HTTP/1.1\r\nhost: a\r\ncontent-length: 99\r\n\r\n".encode())
            assert_equal(Response(connection).code, "AccessDenied", closed)
    set_bucket_policy(server, bucket, {**delete, "Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}})
    status, _, text = server.raw_request(
        "POST", f"/{bucket}?delete", b"<Delete><Object><Key>tmp/k</Key></Object></Delete>"
    )
    assert_equal((status, b"<Deleted>" in text), (200, True), text)


def test_explicit_deny_stops_list_buckets(server, user):
    server.bucket()
    user.set_policy(anywhere("Allow", "s3:ListBucket"))
    user.s3.list_buckets()
    user.set_policy(anywhere("Allow", "s3:ListBucket"), anywhere("Deny", "s3:ListAllMyBuckets"))
    assert_error("AccessDenied", user.s3.list_buckets)


def test_objects_are_served_with_nosniff(server):
    path = f"/{server.bucket()}/k"
    server.signed_request("PUT", path, b"<html>")
    assert_equal(
        server.signed_request("GET", path)[1].get("x-content-type-options"), "nosniff", "X-Content-Type-Options header"
    )


def test_not_principal_is_accepted_only_in_a_deny(server):
    s3, bucket = server.client(), server.bucket()
    others = statement("Deny", ["s3:GetObject"], f"{bucket}/*", NotPrincipal={"AWS": "arn:aws:iam:::user/eve"})
    set_bucket_policy(server, bucket, others)
    allow = json.dumps(policy(others | {"Effect": "Allow"}))
    assert_error("MalformedPolicy", s3.put_bucket_policy, Bucket=bucket, Policy=allow)


def test_missing_key_is_404_for_a_caller_who_may_only_list_it(server):
    bucket, s3 = server.bucket(), new_user(server)[1]
    server.client().put_object(Bucket=bucket, Key="open/present")
    condition = {"StringLike": {"s3:prefix": "open/*"}}
    lists = statement("Allow", ["s3:ListBucket"], bucket, Principal="*", Condition=condition)
    set_bucket_policy(server, bucket, lists, statement("Deny", ["s3:GetObject"], f"{bucket}/*/denied", Principal="*"))
    for key, status in {"open/missing": 404, "open/present": 403, "open/denied": 403, "closed/missing": 403}.items():
        assert_error(str(status), s3.head_object, Bucket=bucket, Key=key)
        assert server.raw_request("GET", f"/{bucket}/{key}")[0] == status, key


def test_existing_bucket_is_owned_only_by_callers_who_can_use_it(server, user):
    bucket, creates = server.bucket(), anywhere("Allow", "s3:CreateBucket", "s3:GetBucketLocation")
    user.set_policy(creates)
    assert_error("BucketAlreadyExists", user.s3.create_bucket, Bucket=bucket)
    user.s3.create_bucket(Bucket=f"{bucket}-own")
    assert_error("BucketAlreadyOwnedByYou", user.s3.create_bucket, Bucket=f"{bucket}-own")
    for action, resource in ("s3:ListBucket", bucket), ("s3:PutObject", f"{bucket}/inbox/*"), ("s3:PutObject", "*"):
        user.set_policy(creates, statement("Allow", [action], resource))
        assert_error("BucketAlreadyOwnedByYou", user.s3.create_bucket, Bucket=bucket)
