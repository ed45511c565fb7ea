"""Authentication: signatures, clock skew and presigned URLs."""

import json
import re
import urllib.parse
from datetime import timedelta

import pytest
from urllib3 import encode_multipart_formdata

from harness import REGION, USER, Server, assert_equal, assert_error, body, sign

pytestmark = pytest.mark.smoke


def status_and_code(response):
    status, _, text = response
    _, _, rest = text.partition(b"<Code>")
    return status, rest.partition(b"</Code>")[0].decode()


def test_unknown_users_and_wrong_secrets_are_rejected(server):
    bucket = server.bucket()
    assert_error("SignatureDoesNotMatch", server.client(secret="wrong").list_objects_v2, Bucket=bucket)
    assert_error("SignatureDoesNotMatch", server.client(secret="wrong").put_object, Bucket=bucket, Key="k", Body=b"x")
    assert_error("InvalidAccessKeyId", server.client(user="nobody").list_objects_v2, Bucket=bucket)
    for method, path in (("GET", "/"), ("GET", f"/{bucket}"), ("PUT", f"/{bucket}/k"), ("DELETE", f"/{bucket}/k")):
        assert_equal(
            status_and_code(server.raw_request(method, path)), (403, "AccessDenied"), f"anonymous {method} {path}"
        )
    assert_equal(server.client().list_objects_v2(Bucket=bucket)["KeyCount"], 0, "key count after the rejected requests")


def test_anonymous_requests_are_denied_by_default(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="k", Body=b"stays")
    bucket_routes = [
        ("GET", ""),
        ("HEAD", ""),
        ("PUT", ""),
        ("DELETE", ""),
        ("POST", "delete="),
        ("GET", "location="),
        ("GET", "list-type=2"),
        ("GET", "versions="),
        ("GET", "uploads="),
        ("GET", "versioning="),
        ("PUT", "versioning="),
        ("GET", "tagging="),
        ("GET", "acl="),
        ("GET", "policy="),
        ("PUT", "policy="),
        ("GET", "analytics="),
    ]
    object_routes = [
        ("GET", ""),
        ("HEAD", ""),
        ("PUT", ""),
        ("DELETE", ""),
        ("POST", "uploads="),
        ("POST", "uploadId=x"),
        ("PUT", "partNumber=1&uploadId=x"),
        ("GET", "uploadId=x"),
        ("DELETE", "uploadId=x"),
        ("GET", "tagging="),
        ("PUT", "tagging="),
        ("DELETE", "tagging="),
        ("GET", "acl="),
        ("GET", "torrent="),
        ("GET", "versionId=null"),
        ("DELETE", "versionId=null"),
    ]
    routes = [("GET", "/"), ("POST", "/"), ("PUT", "/new-bucket"), ("GET", "/not-there"), ("GET", "/not-there/k")]
    routes += [(method, f"/{bucket}?{query}") for method, query in bucket_routes] + [
        (method, f"/{bucket}/k?{query}") for method, query in object_routes
    ]
    for method, target in routes:
        status, error_code = status_and_code(
            server.raw_request(method, target, b"" if method in ("PUT", "POST") else None)
        )
        assert_equal((status, error_code), (403, "" if method == "HEAD" else "AccessDenied"), f"{method} {target}")
    status, error_code = status_and_code(
        server.raw_request("PUT", f"/{bucket}/copy", b"", {"x-amz-copy-source": f"{bucket}/k"})
    )
    assert_equal((status, error_code), (403, "AccessDenied"), "anonymous CopyObject")
    form, kind = encode_multipart_formdata({"key": "form", "file": ("name", b"x")})
    assert_equal(
        status_and_code(server.raw_request("POST", f"/{bucket}", form, {"content-type": kind})),
        (403, "AccessDenied"),
        "anonymous PostObject",
    )
    assert_equal(
        status_and_code(server.raw_request("POST", f"/{bucket}", b"")),
        (412, "PreconditionFailed"),
        "POST without a form",
    )
    assert_equal(
        [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]], ["k"], "keys after the denied requests"
    )
    assert_equal(
        "Status" in s3.get_bucket_versioning(Bucket=bucket), False, "versioning is configured after the denied requests"
    )


def test_malformed_credentials_get_exact_codes():
    with Server(variables={"SARSEN_REGION": REGION}) as server:
        path = f"/{server.bucket()}"

        def send(change=lambda headers: headers, **kwargs):
            status, _, text = server.raw_request(
                "GET", path, None, change(sign("GET", server.address, path, "", {}, b"", **kwargs))
            )
            return status_and_code((status, None, text))

        def authorization(old, new):
            return lambda headers: {**headers, "authorization": headers["authorization"].replace(old, new)}

        def without(name):
            return lambda headers: {key: value for key, value in headers.items() if key != name}

        malformed = (400, "AuthorizationHeaderMalformed")
        table = [
            ("a valid signature", lambda headers: headers, (200, "")),
            ("another region", authorization(REGION, "eu-west-1"), malformed),
            ("another service", authorization("/s3/", "/ec2/"), malformed),
            ("a scope that does not end in aws4_request", authorization("aws4_request", "aws4"), malformed),
            ("an unknown field", authorization("SignedHeaders=", "Headers="), malformed),
            (
                "a date that differs from the scope",
                lambda headers: {**headers, "x-amz-date": "20200101T000000Z"},
                malformed,
            ),
            ("only the algorithm name", lambda headers: {**headers, "authorization": "AWS4-HMAC-SHA256"}, malformed),
            (
                "a wrong SigV2 signature",
                lambda headers: {**headers, "authorization": f"AWS {USER}:signature"},
                (403, "SignatureDoesNotMatch"),
            ),
            (
                "Basic authentication",
                lambda headers: {**headers, "authorization": "Basic dTpw"},
                (400, "InvalidRequest"),
            ),
            ("no x-amz-content-sha256", without("x-amz-content-sha256"), (400, "InvalidRequest")),
            ("no date", without("x-amz-date"), (403, "AccessDenied")),
            ("an unsigned Host header", authorization("SignedHeaders=host;", "SignedHeaders="), (403, "AccessDenied")),
            ("an unsigned x-amz header", lambda headers: {**headers, "x-amz-meta-a": "1"}, (403, "AccessDenied")),
            (
                "an invalid session token",
                lambda headers: {**headers, "x-amz-security-token": "t"},
                (403, "InvalidTokenId"),
            ),
        ]
        for label, change, want in table:
            assert_equal(send(change), want, label)
        for content in ("nonsense", "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD"):
            assert_equal(send(payload_hash=content), (400, "InvalidArgument"), content)


def test_malformed_presigned_urls_get_exact_codes(server):
    s3 = server.client(signature_version="s3v4")
    bucket = server.bucket(s3)
    parts = urllib.parse.urlsplit(s3.generate_presigned_url("list_objects_v2", {"Bucket": bucket}, 60))
    good = f"{parts.path}?{parts.query}"
    malformed = (400, "AuthorizationQueryParametersError")
    table = [
        (good, (200, "")),
        (good + "&X-Amz-Signature=00", malformed),
        (f"/{bucket}?AWSAccessKeyId=a&Expires=9999999999", malformed),
        (good.replace("AWS4-HMAC-SHA256", "AWS4-HMAC-SHA512"), (400, "InvalidRequest")),
    ]
    table += [
        (good.replace("X-Amz-Expires=60", f"X-Amz-Expires={seconds}"), malformed)
        for seconds in ("0", "-1", "604801", "x", "")
    ]
    table += [
        (re.sub(f"&?X-Amz-{name}=[^&]*", "", good), malformed)
        for name in ("Date", "Signature", "SignedHeaders", "Credential", "Expires")
    ]
    for target, want in table:
        assert_equal(status_and_code(server.raw_request("GET", target)), want, target)
    both = sign("GET", server.address, f"/{bucket}", "", {}, b"")
    assert_equal(
        status_and_code(server.raw_request("GET", good, None, both)),
        (400, "InvalidRequest"),
        "response to a request signed in both the query and the header",
    )


def test_old_and_future_signatures_are_rejected(server):
    bucket = server.bucket()
    for minutes in (-20, 20):
        response = server.signed_request("GET", f"/{bucket}", age=timedelta(minutes=minutes))
        assert_equal(
            status_and_code(response), (403, "RequestTimeTooSkewed"), f"response with a clock skew of {minutes} minutes"
        )
    for minutes in (-10, 10):
        assert_equal(
            server.signed_request("GET", f"/{bucket}", age=timedelta(minutes=minutes))[0],
            200,
            f"status with a clock skew of {minutes} minutes",
        )


def test_presigned_urls_work_until_they_expire_or_are_changed(server):
    # By default, boto3 and awscli presign with SigV2.
    for version in ({"signature_version": "s3v4"}, {}):
        check_presigned_urls(server, server.client(**version))


def check_presigned_urls(server, s3):
    bucket, key, data = server.bucket(s3), "dir/ü +&=x.txt", body("presigned", 70000)

    def url(call, seconds=60, **kwargs):
        presigned = s3.generate_presigned_url(call, {"Bucket": bucket, "Key": key, **kwargs}, seconds)
        parts = urllib.parse.urlsplit(presigned)
        return f"{parts.path}?{parts.query}"

    assert_equal(server.raw_request("PUT", url("put_object"), data)[0], 200, "presigned PUT")
    status, headers, got = server.raw_request("GET", url("get_object", ResponseContentType="a/b"))
    assert_equal((status, headers["content-type"], got), (200, "a/b", data), "presigned GET")
    good = url("get_object")
    assert_equal(
        status_and_code(server.raw_request("GET", re.sub(r"Expires=(\d+)", r"Expires=1\1", good)))[1],
        "SignatureDoesNotMatch",
        "error code of a presigned URL with a modified expiry",
    )
    assert_equal(
        status_and_code(server.raw_request("DELETE", good)),
        (403, "SignatureDoesNotMatch"),
        "response to a presigned GET URL used with DELETE",
    )
    assert_equal(
        status_and_code(server.raw_request("GET", good.replace("dir/", "dir2/")))[1],
        "SignatureDoesNotMatch",
        "error code of a presigned URL with a modified key",
    )
    expired = url("get_object", seconds=1)
    response = server.raw_request("GET", expired)
    while response[0] == 200:
        response = server.raw_request("GET", expired)
    assert_equal(status_and_code(response), (403, "AccessDenied"), "response to an expired presigned URL")
    assert_equal(
        s3.get_object(Bucket=bucket, Key=key)["Body"].read(), data, "object content after the rejected requests"
    )


def test_metrics_require_authentication_and_probes_do_not(server):
    for path in ("live", "ready", "cluster", "cluster/read"):
        assert_equal(server.raw_request("GET", f"/minio/health/{path}")[0], 200, path)
    assert_equal(server.raw_request("GET", "/minio/v2/metrics/cluster")[0], 403, "metrics without a token")


def test_unsupported_admin_api_version_returns_426(server):
    for method, path, status, code in (
        ("GET", "v4/info", 426, "XMinioAdminVersionMismatch"),
        ("POST", "v4/service", 426, "XMinioAdminVersionMismatch"),
        ("PUT", "v1/add-user", 426, "XMinioAdminVersionMismatch"),
        ("GET", "v3/add-user", 405, "MethodNotAllowed"),
        ("PUT", "v3/tier", 501, "NotImplemented"),
    ):
        response = server.signed_request(method, f"/minio/admin/{path}", b"x" if method == "PUT" else b"")
        assert_equal((response[0], json.loads(response[2])["Code"]), (status, code), f"{method} {path}")


def test_sigv2_presigned_url_carries_headers_in_the_query(server):
    s3 = server.client(signature_version="s3")
    params = {"Bucket": server.bucket(), "Key": "k"}
    parts = urllib.parse.urlsplit(
        s3.generate_presigned_url(
            "put_object", {**params, "ServerSideEncryption": "aws:kms", "Metadata": {"a": "b c"}}, 60
        )
    )
    good = f"{parts.path}?{parts.query}"
    for target in (
        good.replace("aws%3Akms", "AES256"),
        re.sub("&x-amz-meta-a=[^&]*", "", good),
        good + "&x-amz-tagging=a%3Db",
    ):
        assert_equal(
            status_and_code(server.raw_request("PUT", target, b"bytes")), (403, "SignatureDoesNotMatch"), target
        )
    assert_equal(
        status_and_code(server.raw_request("PUT", good.replace("b%20c", "b%20c%09") + "&x-amz-meta-a=later", b"bytes")),
        (200, ""),
        "response to a URL with changes that the signature ignores",
    )
    got = server.client().get_object(**params)
    assert_equal(
        (got["ServerSideEncryption"], got["Metadata"], got["Body"].read()), ("aws:kms", {"a": "b c"}, b"bytes")
    )
