"""Requests at and past the limits of docs/reference/limits.md."""

import base64
import http.client
import itertools
import json

import pytest
import urllib3

from harness import MIB, Server, assert_error, sign, wait_until
from harness.encryption import KEY, connect, new_tls_server, sse_c_headers, sse_c_params
from harness.migration import Migration, set_versioning
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.raw_http import Response, raw_connection, request_head
from harness.replication import add_rule, status_of

LARGE = (5 << 30) + MIB
# The digests of that many zeros.
MD5, CRC32 = "d93b3c4a2ec33898e68baf2594f9001b", "as3geg=="
LARGE_SECONDS = 600


def zeros():
    return itertools.repeat(bytes(MIB), LARGE // MIB)


def assert_large(s3, bucket, key, etag=f'"{MD5}"', **options):
    """Checks the description and the end of a large object."""
    params = {"Bucket": bucket, "Key": key, **options}
    head = s3.head_object(**params, ChecksumMode="ENABLED", PartNumber=1)
    assert (head["ContentLength"], head["ChecksumCRC32"], head["ETag"]) == (LARGE, CRC32, etag or head["ETag"])
    assert s3.get_object(**params, Range=f"bytes={LARGE - 2 * MIB - 1}-")["Body"].read() == bytes(2 * MIB + 1)
    return head


def put_large(server, bucket, key):
    headers = {
        "content-length": str(LARGE),
        "content-md5": base64.b64encode(bytes.fromhex(MD5)).decode(),
        "x-amz-checksum-crc32": CRC32,
    }
    path = f"/{bucket}/{key}"
    headers = sign("PUT", server.address, path, "", headers, b"", payload_hash="UNSIGNED-PAYLOAD")
    connection = http.client.HTTPConnection(server.host, server.port, timeout=LARGE_SECONDS)
    connection.request("PUT", path, zeros(), headers)
    response = connection.getresponse()
    assert (response.status, response.headers["etag"]) == (200, f'"{MD5}"'), response.read()
    connection.close()


def post_large(s3, bucket, key, fields):
    form = s3.generate_presigned_post(bucket, key, fields, [{name: value} for name, value in fields.items()])
    document, content_type = urllib3.encode_multipart_formdata([*form["fields"].items(), ("file", ("f", b"<zeros>"))])
    before, after = document.split(b"<zeros>")
    response = urllib3.PoolManager(cert_reqs="CERT_NONE", retries=False).request(
        "POST",
        form["url"],
        body=itertools.chain([before], zeros(), [after]),
        headers={"Content-Type": content_type, "Content-Length": str(len(before) + LARGE + len(after))},
    )
    assert response.status == 204, response.data


@pytest.mark.slow
def test_object_above_5_gib_is_written_in_one_request_and_keeps_its_digests():
    """Needs 11 GiB of disk space."""
    with Server(1) as source:
        s3, bucket = source.client(read_timeout=LARGE_SECONDS), source.bucket()
        set_versioning(s3, bucket, "Enabled")
        put_large(source, bucket, "large")
        assert assert_large(s3, bucket, "large")["ServerSideEncryption"] == "AES256"

        with Server(1) as target:
            Migration(source, target).migrate()
            assert_large(target.client(), bucket, "large")

        with Server(1) as target:
            set_versioning(target.client(), target.bucket(), "Enabled")
            add_rule(source, bucket, target, bucket)
            version = {"Bucket": bucket, "Key": "large"}
            wait_until("the object is replicated", lambda: status_of(s3, version) == "COMPLETED", LARGE_SECONDS)
            assert_large(target.client(), bucket, "large")

        other = source.bucket()
        s3.copy_object(Bucket=other, Key="copy", CopySource=f"{bucket}/large", ServerSideEncryption="aws:kms")
        assert assert_large(s3, other, "copy", etag=None)["ServerSideEncryption"] == "aws:kms"

    with new_tls_server() as server:
        s3 = connect(server, signature_version="s3v4")
        s3.create_bucket(Bucket="forms")
        post_large(s3, "forms", "large", sse_c_headers(KEY) | {"x-amz-checksum-crc32": CRC32})
        assert_large(s3, "forms", "large", etag=None, **sse_c_params(KEY))


def test_objects_and_parts_are_accepted_up_to_5_tib(server):
    bucket = server.bucket()
    part = f"partNumber=1&uploadId={create_upload(server.client(), bucket, 'k')}"
    for query in "", part:
        head = request_head(server, "PUT", f"/{bucket}/k", query=query, payload_hash="UNSIGNED-PAYLOAD")
        head += b"Expect: 100-continue\r\nContent-Length: "
        with raw_connection(server) as connection:
            connection.sendall(head + b"%d\r\n\r\n" % (5 << 40))
            assert connection.recv(4096) == b"HTTP/1.1 100 Continue\r\n\r\n"
        with raw_connection(server) as connection:
            connection.sendall(head + b"%d\r\n\r\n" % ((5 << 40) + 1))
            response = Response(connection)
            assert (response.code, b"(5TiB)" in response.body) == ("EntityTooLarge", True)


def test_upload_does_not_expire_while_parts_arrive():
    variables = {"SARSEN_API_STALE_UPLOADS_EXPIRY": "8s", "SARSEN_API_STALE_UPLOADS_CLEANUP_INTERVAL": "1s"}
    with Server(1, variables=variables) as server:
        bucket, s3 = server.bucket(), server.client()
        active, idle = create_upload(s3, bucket, "active"), create_upload(s3, bucket, "idle")
        upload_parts(s3, bucket, "idle", idle, {1: b"abandoned"})

        def has_idle_upload_expired():
            upload_parts(s3, bucket, "active", active, {1: b"again"})
            return "Uploads" not in s3.list_multipart_uploads(Bucket=bucket, Prefix="idle")

        wait_until("the idle upload expires", has_idle_upload_expired, 60)
        complete_upload(s3, bucket, "active", active, upload_parts(s3, bucket, "active", active, {1: b"last"}))
        assert s3.get_object(Bucket=bucket, Key="active")["Body"].read() == b"last"


def test_too_many_or_too_large_headers_get_an_s3_error(server):
    bucket = server.bucket()
    # The content of an object must never be taken for the rejection.
    lookalike = b"HTTP/1.1 431 Request Header Fields Too Large\r\n\r\n"
    many = {f"x-trace-{number}": "1" for number in range(1000)}
    assert server.signed_request("PUT", f"/{bucket}/k", lookalike, many)[0] == 200
    get = request_head(server, "GET", f"/{bucket}/k")
    for excess in b"X: y\r\n" * 1201, b"X: " + b"y" * 70_000 + b"\r\n":
        for earlier_requests in 0, 2:
            with raw_connection(server) as connection:
                for _ in range(earlier_requests):
                    connection.sendall(get + b"\r\n")
                    assert Response(connection).body == lookalike
                connection.sendall(get + excess + b"\r\n")
                response = Response(connection)
                assert (response.status, response.code) == (400, "RequestHeaderSectionTooLarge")
                assert b"1200 headers, and 65536 bytes" in response.body


def test_errors_state_the_limit(server):
    bucket, s3 = server.bucket(), server.client()
    for code, limit, call, params in [
        ("KeyTooLongError", 1024, s3.put_object, {"Key": "k" * 1025}),
        ("MetadataTooLarge", 2048, s3.put_object, {"Key": "k", "Metadata": {"a": "x" * 2048}}),
        ("MetadataTooLarge", 8192, s3.put_object, {"Key": "k", "ContentDisposition": "x" * 9000}),
        ("PolicyTooLarge", 20480, s3.put_bucket_policy, {"Policy": " " * 20481}),
    ]:
        assert f"The limit is {limit} bytes" in assert_error(code, call, Bucket=bucket, **params)["Error"]["Message"]
    for size, limit in (20481, 20480), (300_000, 262_272):
        text = server.signed_request("PUT", "/minio/admin/v3/add-canned-policy", b" " * size, query="name=large")[2]
        assert f"The limit is {limit} bytes" in json.loads(text)["Message"]
