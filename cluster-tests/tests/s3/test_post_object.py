"""PostObject with forms signed by boto3 and minio-py."""

import hashlib
import json
import re
from datetime import UTC, datetime, timedelta

import urllib3
from minio import Minio
from minio.datatypes import PostPolicy

from harness import KIB, MIB, PASSWORD, REGION, SECRET, USER, assert_equal, assert_error, body
from harness.encryption import INSECURE, KEY, connect, md5_etag, new_tls_server, sse_c_headers, sse_c_params
from harness.iam import new_user
from harness.sts import assume


def post(form, data=b"x", trailing=(), **changed):
    """Sends a form. Returns the error code (or else the status) and the response."""
    fields = [*{**form["fields"], **changed}.items(), ("file", ("photo ü.jpg", data)), *trailing]
    response = urllib3.PoolManager(cert_reqs="CERT_NONE").request("POST", form["url"], fields=fields, retries=False)
    code = re.search(b"<Code>(.*?)</Code>", response.data)
    return code[1].decode() if code else response.status, response


def presigned_form(s3, bucket, key, fields=None, *conditions, **kwargs):
    fields = fields or {}
    return s3.generate_presigned_post(
        bucket, key, fields, [*({name: value} for name, value in fields.items()), *conditions], **kwargs
    )


def test_forms_are_rejected_unless_their_policy_and_their_signer_allow(server):
    bucket, other = server.bucket(), server.bucket()
    for version in ("s3", "s3v4"):
        s3 = server.client(signature_version=version)
        form = presigned_form(s3, bucket, "up/${filename}", {}, ["content-length-range", 1, 10])
        wider = presigned_form(s3, bucket, "${filename}")["fields"]["policy"]
        reader = server.client(SECRET, new_user(server, "readonly")[0], signature_version=version)
        image = presigned_form(s3, bucket, "k", {}, ["starts-with", "$Content-Type", "image/"])
        for want, (got, response) in [
            ("EntityTooSmall", post(form, b"")),
            ("EntityTooLarge", post(form, bytes(11))),
            ("AccessDenied", post(form, key="elsewhere")),
            ("AccessDenied", post(form, **{"x-amz-meta-more": "x"})),
            ("AccessDenied", post(form | {"url": f"{server.endpoint}/{other}"})),
            ("InvalidArgument", post(form, KEY="elsewhere")),
            ("SignatureDoesNotMatch", post(form, policy=wider)),
            ("AccessDenied", post(image, **{"Content-Type": "image/png,text/html"})),
            ("AccessDenied", post(presigned_form(s3, bucket, "k", ExpiresIn=-5))),
            ("AccessDenied", post(presigned_form(reader, bucket, "k"))),
            ("AccessDenied", post(form | {"fields": {"key": "k"}})),
            ("NoSuchBucket", post(presigned_form(s3, "no-such-bucket", "k"))),
            ("BadDigest", post(presigned_form(s3, bucket, "k", {"x-amz-checksum-crc32": "AAAAAA=="}))),
            ("BadDigest", post(presigned_form(s3, bucket, "k", {"Content-MD5": "A" * 22 + "=="}))),
        ]:
            assert_equal(got, want, f"{version} {response.data}")
    assert_equal(
        post(presigned_form(s3, bucket, "k"), bytes(17 * MIB), [("submit", "Upload")])[0],
        "MalformedPOSTRequest",
        "error code for a form field after a large file",
    )
    assert_equal(
        [s3.list_objects_v2(Bucket=name)["KeyCount"] for name in (bucket, other)],
        [0, 0],
        "key counts after the rejected forms",
    )


def test_form_fields_beyond_ascii_are_stored(server):
    s3, bucket = server.client(signature_version="s3v4"), server.bucket()
    status, response = post(presigned_form(s3, bucket, "k", {"x-amz-meta-by": "ö"}))
    assert status == 204, response.data
    assert s3.head_object(Bucket=bucket, Key="k")["Metadata"] == {"by": "=?UTF-8?B?w7Y=?="}


def test_form_upload_stores_the_file_and_applies_success_actions(server):
    s3, bucket = server.client(signature_version="s3v4"), server.bucket()
    tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    form = presigned_form(
        s3, bucket, "up/${filename}", {"Content-Type": "image/jpeg", "x-amz-meta-by": "me", "tagging": tags}
    )
    for size, trailing in ((0, []), (300 * KIB, [("submit", "Upload")]), (17 * MIB, [])):
        data = body("form", size)
        status, response = post(form, data, trailing)
        assert_equal((status, response.headers["ETag"]), (204, md5_etag(data)), response.data)
        got = s3.get_object(Bucket=bucket, Key="up/photo ü.jpg")
        assert_equal(
            (got["Body"].read(), got["ContentType"], got["Metadata"], got["TagCount"]),
            (data, "image/jpeg", {"by": "me"}, 1),
        )
    status, response = post(
        presigned_form(server.client(**assume(server)), bucket, "k", {"success_action_status": "201"})
    )
    assert_equal((status, b"<Key>k</Key>" in response.data), (201, True), response.data)
    status, response = post(
        presigned_form(s3, bucket, "k", {"success_action_redirect": "https://example.org/done?a=b"})
    )
    assert_equal(
        (status, response.headers["Location"]),
        (303, f"https://example.org/done?a=b&bucket={bucket}&key=k&etag=%22{hashlib.md5(b'x').hexdigest()}%22"),
    )
    policy = PostPolicy(bucket, datetime.now(UTC) + timedelta(hours=1))
    policy.add_starts_with_condition("key", "minio/")
    fields = Minio(server.address, USER, PASSWORD, secure=False, region=REGION).presigned_post_policy(policy)
    assert_equal(post(form | {"fields": fields}, key="minio/k")[0], 204, "status of a form signed by minio-py")
    public = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:PutObject",
        "Resource": f"arn:aws:s3:::{bucket}/open/*",
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [public]}))
    assert_equal(
        [post(form | {"fields": {"key": key}})[0] for key in ("open/k", "k")],
        [204, "AccessDenied"],
        "results of anonymous forms inside and outside the public prefix",
    )


def test_forms_and_presigned_urls_support_every_sse_mode():
    sse, own = "x-amz-server-side-encryption", sse_c_headers(KEY)
    with new_tls_server() as server:
        s3, http = connect(server), urllib3.PoolManager(cert_reqs="CERT_NONE")
        s3.create_bucket(Bucket="sealed")
        for fields, params in (
            ({}, {}),
            ({sse: "aws:kms"}, {"ServerSideEncryption": "aws:kms"}),
            (own, sse_c_params(KEY)),
        ):
            assert_equal(post(presigned_form(s3, "sealed", "form", dict(fields)), b"form")[0], 204, fields)
            link = s3.generate_presigned_url("put_object", {"Bucket": "sealed", "Key": "link", **params})
            response = http.request("PUT", link, body=b"link", headers=fields)
            assert_equal(response.status, 200, response.data)
            for key in ("form", "link"):
                link = s3.generate_presigned_url(
                    "get_object", {"Bucket": "sealed", "Key": key, **(params if fields is own else {})}
                )
                got = http.request("GET", link, headers=own if fields is own else {})
                assert_equal(
                    (got.data.decode(), got.headers.get(sse)),
                    (key, None if fields is own else fields.get(sse, "AES256")),
                )
        assert_error("InvalidRequest", s3.get_object, Bucket="sealed", Key="form")


def test_keys_in_forms_are_rejected_without_tls(server):
    s3, bucket = server.client(signature_version="s3v4"), server.bucket()
    code, response = post(presigned_form(s3, bucket, "k", sse_c_headers(KEY)))
    assert_equal((response.status, code, INSECURE in response.data), (400, "InvalidRequest", True), response.data)
    assert_error("404", s3.head_object, Bucket=bucket, Key="k")
