"""S3 behaviour that clients rely on but the API reference does not specify."""

import base64
import contextlib
import hashlib
import http.client
import io
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.auth import HmacV1Auth, S3SigV4QueryAuth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import (
    MIB,
    PASSWORD,
    REGION,
    USER,
    Server,
    assert_equal,
    assert_error,
    body,
    crc32,
    sha256,
    sign,
    wait_until,
)
from harness.raw_http import Response, raw_connection, request_head
from harness.s3 import service_model


def presigned_put(server, path, **query):
    """The target of a presigned PUT with these parameters."""
    request = AWSRequest("PUT", server.endpoint + path, params=query)
    S3SigV4QueryAuth(Credentials(USER, PASSWORD), "s3", REGION).add_auth(request)
    return request.url.removeprefix(server.endpoint)


def test_presigned_url_with_an_empty_body_checksum_accepts_any_body(server):
    """The JavaScript SDK generates such URLs."""
    path = f"/{server.bucket()}/k"
    for summed, status in [(b"other", 400), (b"hello", 200), (b"", 200)]:
        target = presigned_put(
            server, path, **{"x-amz-checksum-crc32": crc32(summed), "x-amz-sdk-checksum-algorithm": "CRC32"}
        )
        assert_equal(
            server.raw_request("PUT", target, b"hello")[0], status, f"status with the checksum of {summed} in the URL"
        )
    assert_equal(server.signed_request("GET", path)[2], b"hello", "object content")


def test_full_object_checksum_needs_no_part_checksums(server):
    s3 = server.client()
    params, pieces = {"Bucket": server.bucket(s3), "Key": "k"}, [body("first", 5 * MIB), b"last"]

    def send(upload, number):
        return server.raw_request(
            "PUT",
            presigned_put(server, f"/{params['Bucket']}/k", partNumber=number, uploadId=upload),
            pieces[number - 1],
        )

    composite = s3.create_multipart_upload(**params, ChecksumAlgorithm="CRC32")["UploadId"]
    assert_equal(send(composite, 2)[0], 400, "status of a part without a checksum in a composite upload")
    upload = s3.create_multipart_upload(**params, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")["UploadId"]
    parts = [{"PartNumber": number, "ETag": send(upload, number)[1]["etag"]} for number in (1, 2)]
    fields = {**params, "UploadId": upload, "MultipartUpload": {"Parts": parts}, "ChecksumType": "FULL_OBJECT"}
    assert_error("BadDigest", s3.complete_multipart_upload, **fields, ChecksumCRC32=crc32(b"other"))
    s3.complete_multipart_upload(**fields, ChecksumCRC32=crc32(b"".join(pieces)))
    assert_equal(
        s3.head_object(**params, ChecksumMode="ENABLED")["ChecksumCRC32"],
        crc32(b"".join(pieces)),
        "the object's checksum",
    )


def test_unsupported_checksum_is_rejected(server):
    path = f"/{server.bucket()}/k"
    for name in ("md4", "blake3"):
        status, _, text = server.signed_request(
            "PUT", path, b"hello", {f"x-amz-checksum-{name}": base64.b64encode(hashlib.md5().digest()).decode()}
        )
        assert_equal((status, b"NotImplemented" in text), (501, True), name)
    assert_equal(server.signed_request("HEAD", path)[0], 404, "status of HEAD after the rejected uploads")


def test_slow_upload_has_a_later_last_modified_than_the_object_it_replaces(server):
    path = f"/{server.bucket()}/k"
    with contextlib.closing(http.client.HTTPConnection(server.address, timeout=20)) as slow:
        slow.request("PUT", path, b"sl", {**sign("PUT", server.address, path, "", {}, b"slow"), "Content-Length": 4})
        time.sleep(1.1)
        assert_equal(server.signed_request("PUT", path, b"fast")[0], 200, "status of the fast PUT")
        cached = server.signed_request("HEAD", path)[1]["last-modified"]
        time.sleep(1.1)
        slow.send(b"ow")
        assert_equal(slow.getresponse().status, 200, "status of the slow PUT")
    assert_equal(
        server.signed_request("GET", path, headers={"If-Modified-Since": cached})[::2],
        (200, b"slow"),
        "response to If-Modified-Since with the time of the replaced version",
    )


def test_not_modified_includes_caching_headers(server):
    path, caching = f"/{server.bucket()}/k", {"cache-control": "max-age=60", "expires": "Wed, 01 Jan 2031 00:00:00 GMT"}
    etag = server.signed_request("PUT", path, b"hello", caching)[1]["etag"]
    status, headers, _ = server.signed_request("GET", path, headers={"If-None-Match": etag})
    assert_equal((status, {name: headers.get(name) for name in caching}), (304, caching), "status and caching headers")


def test_content_disposition_accepts_latin_1(server):
    path, value = f"/{server.bucket()}/k", 'attachment; filename="café.pdf"'
    assert_equal(
        server.raw_request(
            "PUT", presigned_put(server, path), b"hello", {"Content-Disposition": value.encode("latin-1")}
        )[0],
        200,
        "status of the PUT",
    )
    assert_equal(
        server.signed_request("HEAD", path)[1]["content-disposition"].encode("latin-1"),
        value.encode(),
        "Content-Disposition returned as UTF-8",
    )


def test_copy_in_place_accepts_the_current_storage_class(server):
    s3 = server.client()
    params = {"Bucket": server.bucket(s3), "Key": "k"}
    s3.put_object(**params, Body=b"hello", Metadata={"a": "1"})
    result = s3.copy_object(**params, CopySource=params, StorageClass="STANDARD")["CopyObjectResult"]["LastModified"]
    assert_equal(
        s3.list_objects_v2(Bucket=params["Bucket"])["Contents"][0]["LastModified"],
        result,
        "LastModified in the listing",
    )
    assert_equal(s3.head_object(**params)["Metadata"], {"a": "1"}, "metadata after copying in place")


@pytest.mark.slow
def test_long_copy_sends_a_keep_alive_response():
    """Pausing the server makes the copy slow."""
    with Server() as server, ThreadPoolExecutor() as pool:
        s3, data = server.client(), body("long", MIB) * 200
        bucket = server.bucket(s3)
        etag = s3.put_object(Bucket=bucket, Key="source", Body=data)["ETag"]
        copying = pool.submit(s3.copy_object, Bucket=bucket, Key="copy", CopySource=f"{bucket}/source")
        wait_until("the copy begins", lambda: any(files for _, _, files in os.walk(server.drives[0] / "tmp")))
        server.process.send_signal(signal.SIGSTOP)
        time.sleep(21)
        server.process.send_signal(signal.SIGCONT)
        response = copying.result()
        assert_equal(
            (
                response["CopyObjectResult"]["ETag"],
                response["ResponseMetadata"]["HTTPHeaders"].get("transfer-encoding"),
            ),
            (etag, "chunked"),
            "ETag and Transfer-Encoding of the response",
        )
        assert_equal(
            sha256(s3.get_object(Bucket=bucket, Key="copy")["Body"].read()), sha256(data), "content of the copy"
        )


def test_complete_upload_returns_the_location(server):
    s3 = server.client()
    params = {"Bucket": server.bucket(s3), "Key": "d/a b%?"}
    params["UploadId"] = s3.create_multipart_upload(**params)["UploadId"]
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**params, PartNumber=1, Body=b"x")["ETag"]}]
    result = s3.complete_multipart_upload(**params, MultipartUpload={"Parts": parts})["Location"]
    assert_equal(result, f"{server.endpoint}/{params['Bucket']}/d/a%20b%25%3F", "Location in the response")


def test_object_with_a_canned_acl_is_stored_and_not_public(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    assert_equal(
        (server.signed_request("GET", f"/{bucket}/k")[2], server.raw_request("GET", f"/{bucket}/k")[0]),
        (b"x", 403),
        "signed and anonymous GET",
    )


def test_put_bucket_tagging_returns_200(server):
    s3 = server.client()
    response = s3.put_bucket_tagging(Bucket=server.bucket(s3), Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    assert_equal(response["ResponseMetadata"]["HTTPStatusCode"], 200, "status of PutBucketTagging")


def test_create_bucket_accepts_any_region_unless_one_is_configured():
    elsewhere = {"Bucket": "elsewhere", "CreateBucketConfiguration": {"LocationConstraint": "eu-west-1"}}
    with Server() as server:
        server.client().create_bucket(**elsewhere)
    with Server(variables={"MINIO_SITE_REGION": REGION}) as server:
        assert_error("IllegalLocationConstraintException", server.client().create_bucket, **elsewhere)


def test_cors_allows_only_configured_origins():
    def cors_headers(response, *names):
        return response[0], *(
            response[1].get(f"access-control-{name}") for name in ("allow-origin", "allow-credentials", *names)
        )

    page, other = "https://app.example.org", "https://example.org.evil.org"
    preflight = {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "authorization,content-type"}
    for variables, to_page, to_other in [
        ({}, "*", "*"),
        ({"MINIO_API_CORS_ALLOW_ORIGIN": "https://*.example.org"}, page, None),
    ]:
        with Server(variables=variables) as server:
            path = f"/{server.bucket()}/k"
            assert_equal(
                cors_headers(server.raw_request("OPTIONS", path, None, {"Origin": page, **preflight}), "allow-headers"),
                (204, to_page, None, "authorization,content-type"),
                "CORS preflight from an allowed origin",
            )
            assert_equal(
                cors_headers(server.raw_request("OPTIONS", path, None, {"Origin": other, **preflight})),
                (204 if to_other else 403, to_other, None),
                "CORS preflight from another origin",
            )
            assert_equal(
                cors_headers(
                    server.raw_request("PUT", presigned_put(server, path), b"x", {"Origin": page}), "expose-headers"
                ),
                (200, to_page, None, "ETag, *"),
                "CORS headers of a presigned PUT",
            )
            assert_equal(
                cors_headers(server.raw_request("GET", path, None, {"Origin": page})),
                (403, to_page, None),
                "CORS headers of a denied anonymous GET",
            )
            assert_equal(
                cors_headers(server.signed_request("GET", path, headers={"Origin": other})),
                (200, to_other, None),
                "CORS headers of a GET from another origin",
            )
            assert_equal(
                cors_headers(server.raw_request("POST", "/?Action=AssumeRole", None, {"Origin": page}))[1],
                to_page,
                "allowed origin of an STS request",
            )
            assert_equal(server.signed_request("GET", path)[1]["vary"], "Origin", "Vary header")


def test_unknown_subresource_is_not_treated_as_the_base_operation(server):
    """Regression: annotation operations overwrote and deleted their object. Updating the SDK extends the coverage."""
    s3 = server.client()
    full, bare, model = server.bucket(s3), server.bucket(s3), service_model()
    s3.put_object(Bucket=full, Key="k", Body=b"precious")
    routes = {name: model.operation_model(name).http for name in model.operation_names}
    routes |= {
        f"{method} {path}": {"method": method, "requestUri": f"{path}?novel"}
        for method in ("PUT", "DELETE")
        for path in ("/{Bucket}", "/{Bucket}/{Key+}")
    }
    for name, route in routes.items():
        path, _, query = route["requestUri"].partition("?")
        if query and not query.startswith("list-type"):
            path = path.replace("{Bucket}/{Key+}", f"{full}/k").replace("{Bucket}", bare)
            text = server.signed_request(route["method"], path, query=query)[2]
            assert_equal(
                [word for word in (b"precious", b"<ListBucketResult", b"AlreadyOwned") if word in text],
                [],
                f"signs of the base operation in the response to {name}",
            )
            assert_equal(
                (server.signed_request("GET", f"/{full}/k")[2], server.signed_request("HEAD", f"/{bare}")[0]),
                (b"precious", 200),
                f"object content and bucket status after {name}",
            )


def test_upload_without_a_length_does_not_truncate_the_object(server):
    s3 = server.client()
    params = {"Bucket": server.bucket(s3), "Key": "k"}
    s3.put_object(Body=b"precious", **params)
    for query in ("", f"partNumber=1&uploadId={s3.create_multipart_upload(**params)['UploadId']}"):
        with raw_connection(server) as connection:
            connection.sendall(
                request_head(server, "PUT", f"/{params['Bucket']}/k", query=query, payload_hash="UNSIGNED-PAYLOAD")
                + b"\r\n"
            )
            assert_equal(Response(connection).code, "MissingContentLength", query)
    assert_equal(s3.get_object(**params)["Body"].read(), b"precious")


def test_create_bucket_stores_tags_and_accepts_canned_acls(server):
    """Terraform sends tags this way."""
    s3, tags = server.client(), [{"Key": "team", "Value": "stones"}]
    s3.create_bucket(Bucket="made-with-tags", ACL="public-read", CreateBucketConfiguration={"Tags": tags})
    assert_equal(s3.get_bucket_tagging(Bucket="made-with-tags")["TagSet"], tags, "bucket tags")
    assert_equal(
        server.raw_request("GET", "/made-with-tags")[0],
        403,
        "status of an anonymous listing despite the public-read ACL",
    )
    assert_error("InvalidTag", s3.create_bucket, Bucket="made-with-twins", CreateBucketConfiguration={"Tags": tags * 2})
    assert_error("404", s3.head_bucket, Bucket="made-with-twins")
    s3.delete_bucket(Bucket="made-with-tags")


def test_stored_headers_come_back_as_they_were_sent_or_are_rejected(server):
    s3 = server.client()
    params = {"Bucket": server.bucket(s3), "Key": "k"}
    s3.put_object(ContentEncoding="deflate, gzip", **params)
    assert_error("MetadataTooLarge", s3.put_object, ContentDisposition="x" * 9000, **params)
    assert_equal(s3.head_object(**params)["ContentEncoding"], "deflate, gzip")


def test_quirks_of_minio_and_old_sdks_are_accepted(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    path, repeated = (
        f"/{bucket}/k",
        {"x-amz-acl": "public-read", "x-amz-server-side-encryption": "AES256", "x-amz-security-token": ""},
    )
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k", ServerSideEncryption="AES256")["UploadId"]
    etag = server.signed_request("PUT", path, b"part", repeated, f"partNumber=1&uploadId={upload}")[1]["etag"]
    parts = f"<CompletedMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompletedMultipartUpload>"
    versions = (
        "<VersioningConfiguration><Status>Enabled</Status><MFADelete>Disabled</MFADelete></VersioningConfiguration>"
    )
    for method, target, document, query in [
        ("POST", path, parts, f"uploadId={upload}"),
        ("PUT", path, "<Tagging/>", "tagging"),
        ("PUT", f"/{bucket}", versions, "versioning"),
    ]:
        assert_equal(server.signed_request(method, target, document.encode(), query=query)[0], 200, query)
    through_cloudfront = {**sign("GET", server.address, path, "", {}, b""), "x-amz-cf-id": "added"}
    assert_equal(server.raw_request("GET", path, headers=through_cloudfront)[2], b"part")
    assert_equal(
        [
            server.signed_request("HEAD", target)[1]["x-minio-error-code"]
            for target in (f"/{bucket}/none", "/no-such-bucket/k")
        ],
        ["NoSuchKey", "NoSuchBucket"],
    )


def test_missing_payload_hash_is_treated_as_an_empty_body(server):
    """curl before 8.0 signs this way."""
    path = f"/{server.bucket()}/k"
    for payload, status in [(b"", 200), (b"added", 400)]:
        request = AWSRequest("PUT", server.endpoint + path)
        SigV4Auth(Credentials(USER, PASSWORD), "s3", REGION).add_auth(request)
        assert_equal(
            server.raw_request("PUT", path, payload, dict(request.headers))[0],
            status,
            f"status with the body {payload}",
        )


def test_sigv2_headers_are_accepted_only_by_the_s3_api(server):
    s3 = server.client(signature_version="s3")
    params, data = {"Bucket": server.bucket(s3), "Key": "a b/ü+"}, body("version 2", 9 * MIB)
    s3.upload_fileobj(io.BytesIO(data), **params, ExtraArgs={"Metadata": {"who": "me"}, "ContentType": "text/plain"})
    assert_equal(s3.get_object(**params)["Body"].read() == data, True, "content matches")
    assert_equal(
        [item["Key"] for item in s3.list_objects(Bucket=params["Bucket"], Prefix="a")["Contents"]],
        [params["Key"]],
        "listed keys",
    )
    s3.delete_objects(Bucket=params["Bucket"], Delete={"Objects": [{"Key": params["Key"]}]})
    s3.delete_bucket(Bucket=params["Bucket"])
    assert_error("SignatureDoesNotMatch", server.client(secret="another", signature_version="s3").list_buckets)
    request = AWSRequest("GET", f"{server.endpoint}/minio/admin/v3/info")
    HmacV1Auth(Credentials(USER, PASSWORD)).add_auth(request)
    assert_equal(
        b"use AWS4-HMAC-SHA256" in server.raw_request("GET", "/minio/admin/v3/info", headers=dict(request.headers))[2],
        True,
        "the admin API rejects Signature Version 2",
    )
