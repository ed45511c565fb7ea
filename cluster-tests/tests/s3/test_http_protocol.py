"""Raw HTTP behaviour, including requests that SDKs never send."""

import base64
import contextlib
import re
import threading
import time
import urllib.parse
import zlib
from datetime import UTC, datetime, timedelta

from harness import KIB, MIB, REGION, Server, assert_equal, assert_error, body, mac, sha256, sign, signing_key
from harness.raw_http import Response, raw_connection, request_head
from harness.s3 import CHECKSUMS

DATA = b"hello world"


def is_closed(connection):
    """Returns whether the server has closed the connection."""
    try:
        return connection.recv(1) == b""
    except ConnectionResetError, BrokenPipeError:
        return True


def exchange(server, text, method="GET"):
    """Sends bytes on a new connection. Returns the response and whether the server then closed it."""
    with raw_connection(server) as connection:
        connection.sendall(text)
        response = Response(connection, method)
        connection.settimeout(0.3)
        try:
            return response, is_closed(connection)
        except TimeoutError:
            return response, False


def test_expect_continue_is_accepted_or_rejected_before_the_body(server):
    bucket = server.bucket()
    length = b"Content-Length: 11\r\nExpect: 100-continue\r\n\r\n"
    with raw_connection(server) as connection:
        connection.sendall(request_head(server, "PUT", f"/{bucket}/k", payload=DATA) + length)
        assert_equal(
            connection.recv(4096), b"HTTP/1.1 100 Continue\r\n\r\n", "interim response to Expect: 100-continue"
        )
        connection.sendall(DATA)
        assert_equal(Response(connection).status, 200, "status after the body was sent")
    etag = server.client().head_object(Bucket=bucket, Key="k")["ETag"]
    response, closed = exchange(
        server, request_head(server, "PUT", f"/{bucket}/empty") + b"Content-Length: 0\r\nExpect: 100-continue\r\n\r\n"
    )
    assert_equal(
        (response.status, closed),
        (200, True),
        "an empty body gets no 100 Continue, so the connection must close for botocore",
    )
    huge = f"Content-Length: {(5 << 40) + 1}\r\nExpect: 100-continue\r\n\r\n".encode()
    table = [
        (
            "a wrong secret",
            request_head(server, "PUT", f"/{bucket}/k", payload=DATA, secret="wrong") + length,
            403,
            "SignatureDoesNotMatch",
        ),
        ("no such bucket", request_head(server, "PUT", "/not-there/k", payload=DATA) + length, 404, "NoSuchBucket"),
        (
            "more than 5 TiB",
            request_head(server, "PUT", f"/{bucket}/k", payload_hash="UNSIGNED-PAYLOAD") + huge,
            400,
            "EntityTooLarge",
        ),
    ]
    for label, key, condition, status, code in [
        ("If-None-Match: * on an existing key", "k", {"if-none-match": "*"}, 412, "PreconditionFailed"),
        ("If-None-Match with the current ETag", "k", {"if-none-match": etag}, 412, "PreconditionFailed"),
        ("If-Match with another ETag", "k", {"if-match": '"0"'}, 412, "PreconditionFailed"),
        ("If-Match: * on a missing key", "absent", {"if-match": "*"}, 404, "NoSuchKey"),
    ]:
        table.append(
            (label, request_head(server, "PUT", f"/{bucket}/{key}", condition, payload=DATA) + length, status, code)
        )
    for label, text, status, code in table:
        response, closed = exchange(server, text)
        assert_equal((response.status, response.code, closed), (status, code, True), label)
    for key, condition in (("k", {"if-match": etag}), ("fresh", {"if-none-match": "*"})):
        with raw_connection(server) as connection:
            connection.sendall(request_head(server, "PUT", f"/{bucket}/{key}", condition, payload=DATA) + length)
            assert_equal(
                connection.recv(4096),
                b"HTTP/1.1 100 Continue\r\n\r\n",
                f"interim response to the conditional PUT of {key}",
            )
            connection.sendall(DATA)
            assert_equal(Response(connection).status, 200, f"status of the conditional PUT of {key}")


def test_rejected_upload_receives_its_error_while_sending(server):
    payload, bucket = body("refused", 24 * MIB), server.bucket()
    server.client().put_object(Bucket=bucket, Key="k", Body=DATA)
    for path, headers, status, code in (
        ("/not-there/k", {}, 404, "NoSuchBucket"),
        (f"/{bucket}/k", {"if-none-match": "*"}, 412, "PreconditionFailed"),
    ):
        with raw_connection(server) as connection:
            connection.sendall(
                request_head(server, "PUT", path, headers, payload_hash="UNSIGNED-PAYLOAD")
                + b"Content-Length: %d\r\n\r\n" % len(payload)
            )
            connection.sendall(payload[: 4 * MIB])
            response = Response(connection)
            assert_equal(
                (response.status, response.code, response.headers["connection"]),
                (status, code, "close"),
                "error response after sending 4 MiB of a 24 MiB body",
            )
            connection.sendall(payload[4 * MIB :])


def test_connection_is_reused_after_errors_with_a_consumed_body(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="k", Body=DATA)
    get = request_head(server, "GET", f"/{bucket}/k") + b"\r\n"
    length = b"Content-Length: 11\r\n\r\n"
    table = [
        ("GET", request_head(server, "GET", f"/{bucket}/absent") + b"\r\n", 404),
        ("HEAD", request_head(server, "HEAD", f"/{bucket}/absent") + b"\r\n", 404),
        ("HEAD", b"HEAD /%s/k HTTP/1.1\r\nHost: a\r\n\r\n" % bucket.encode(), 403),
        ("DELETE", request_head(server, "DELETE", f"/{bucket}/k", {"if-match": '"0"'}) + b"\r\n", 412),
        ("PUT", request_head(server, "PUT", f"/{bucket}/k", {"if-none-match": "*"}, DATA) + length + DATA, 412),
        ("PUT", request_head(server, "PUT", f"/{bucket}/k", payload=b"other") + length + DATA, 400),
        ("GET", request_head(server, "GET", f"/{bucket}/k", {"if-none-match": "*"}) + b"\r\n", 304),
        ("GET", request_head(server, "GET", f"/{bucket}/k", {"range": "bytes=50-"}) + b"\r\n", 416),
    ]
    with raw_connection(server) as connection:
        for method, text, status in table:
            connection.sendall(text)
            response = Response(connection, method)
            assert_equal(
                (response.status, "connection" in response.headers),
                (status, False),
                f"status and Connection header for {text[:60]}",
            )
            if method == "HEAD" or status == 304:
                assert_equal(response.body, b"", f"body of the {status} response to {method}")
            connection.sendall(get)
            assert_equal(Response(connection).body, DATA, f"the next request after {method} {status}")
        connection.sendall(get * 5)
        responses = b""
        while responses.count(DATA) < 5:
            responses += connection.recv(65536)
        assert_equal(responses.count(b"HTTP/1.1 200 OK\r\n"), 5, "successful responses to pipelined requests")


def test_errors_use_the_s3_xml_format_with_request_ids(server):
    bucket = server.bucket()
    response, _ = exchange(server, request_head(server, "GET", f"/{bucket}/a b") + b"\r\n")
    fields = dict(re.findall(r"<(\w+)>([^<]*)</\1>", response.body.decode()))
    want = {
        "Code": "NoSuchKey",
        "Message": "The specified key does not exist.",
        "Resource": f"/{bucket}/a%20b",
        "RequestId": response.headers["x-amz-request-id"],
        "HostId": response.headers["x-amz-id-2"],
    }
    assert_equal(fields, want, "fields of the error document")
    assert_equal(response.headers["content-type"], "application/xml", "Content-Type of the error document")
    ids = {
        exchange(server, request_head(server, "GET", f"/{bucket}") + b"\r\n")[0].headers["x-amz-request-id"]
        for _ in range(5)
    }
    assert_equal(len(ids), 5, "distinct request IDs in five responses")


def test_conditional_get_returns_validators(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    etag = s3.put_object(Bucket=bucket, Key="k", Body=DATA)["ETag"]
    modified = s3.head_object(Bucket=bucket, Key="k")["LastModified"]

    def date(seconds, form="%a, %d %b %Y %H:%M:%S GMT"):
        return (modified + timedelta(seconds=seconds)).strftime(form)

    old = "%A, %d-%b-%y %H:%M:%S GMT"
    table = [
        ({"if-none-match": etag}, 304),
        ({"if-none-match": f'"x", {etag}'}, 304),
        ({"if-none-match": f"W/{etag}"}, 304),
        ({"if-none-match": '"x"', "if-modified-since": date(0)}, 200),
        ({"if-modified-since": date(0)}, 304),
        ({"if-modified-since": date(-1)}, 200),
        ({"if-modified-since": date(-1, old)}, 200),
        ({"if-modified-since": date(0, old)}, 304),
        ({"if-modified-since": "yesterday"}, 200),
        ({"if-unmodified-since": date(0)}, 200),
        ({"if-unmodified-since": date(-1)}, 412),
        ({"if-unmodified-since": "Wed, 31 Dec 1969 23:59:59 GMT"}, 412),
        ({"if-match": etag, "if-unmodified-since": date(-9)}, 200),
        ({"if-match": "*"}, 200),
        ({"if-match": '"x"'}, 412),
    ]
    for method in ("GET", "HEAD"):
        for headers, status in table:
            response, _ = exchange(server, request_head(server, method, f"/{bucket}/k", headers) + b"\r\n", method)
            assert_equal(response.status, status, f"status of {method} with {headers}")
            if status != 412:
                assert_equal(
                    (response.headers["etag"], response.headers["last-modified"]),
                    (etag, date(0)),
                    f"ETag and Last-Modified of {method} with {headers}",
                )


def test_unsatisfiable_and_malformed_ranges_match_s3(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="k", Body=DATA)
    s3.put_object(Bucket=bucket, Key="empty", Body=b"")
    full, part = (200, DATA), lambda start, end: (206, DATA[start:end])
    table = [
        ("bytes=-0", (416, None)),
        ("bytes=11-", (416, None)),
        ("bytes=0-1,3-4", full),
        ("bytes=5-2", full),
        ("bytes=x-y", full),
        ("items=0-1", full),
        ("bytes=0-99999999999999999999999", part(0, 11)),
        ("bytes=-99999999999999999999", part(0, 11)),
        ("bytes=10-10", part(10, 11)),
        ("bytes=-1", part(10, 11)),
    ]
    for text, (status, data) in table:
        response, _ = exchange(server, request_head(server, "GET", f"/{bucket}/k", {"range": text}) + b"\r\n")
        assert_equal(
            (response.status, response.code if status == 416 else response.body),
            (status, "InvalidRange" if status == 416 else data),
            text,
        )
        assert_equal(status != 416 or response.headers["content-range"] == "bytes */11", True, f"{text}: Content-Range")
    for text in ("bytes=0-", "bytes=-1", "bytes=0-0"):
        response, _ = exchange(server, request_head(server, "GET", f"/{bucket}/empty", {"range": text}) + b"\r\n")
        assert_equal(
            (response.status, response.code), (416, "InvalidRange"), f"response to range {text} of an empty object"
        )


def test_request_smuggling_is_rejected(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    put = request_head(server, "PUT", f"/{bucket}/smuggled", payload=DATA)
    chunks, host = b"b\r\nhello world\r\n0\r\n\r\n", b"Host: a\r\n"
    table = [
        (
            "Content-Length with chunked encoding",
            put + b"Content-Length: 11\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks,
        ),
        ("two Content-Length headers", put + b"Content-Length: 11\r\nContent-Length: 12\r\n\r\n" + DATA),
        ("a list in Content-Length", put + b"Content-Length: 11, 11\r\n\r\n" + DATA),
        ("a plus sign in Content-Length", put + b"Content-Length: +11\r\n\r\n" + DATA),
        ("an unknown Transfer-Encoding", put + b"Transfer-Encoding: xchunked\r\n\r\n" + chunks),
        (
            "two Transfer-Encoding headers",
            put + b"Transfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n\r\n" + chunks,
        ),
        ("a space before the header colon", b"GET / HTTP/1.1\r\nHost : a\r\n\r\n"),
        ("a folded line", b"GET / HTTP/1.1\r\n" + host + b"X: a\r\n b\r\n\r\n"),
        ("a bare carriage return", b"GET / HTTP/1.1\r\nHost: a\rX: b\r\n\r\n"),
        ("no host", b"GET / HTTP/1.1\r\n\r\n"),
        ("two hosts", b"GET / HTTP/1.1\r\n" + host + host + b"\r\n"),
        ("no HTTP at all", b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n"),
        ("1,300 headers", b"GET / HTTP/1.1\r\n" + host + b"X: y\r\n" * 1300 + b"\r\n"),
        ("70 KiB of headers", b"GET / HTTP/1.1\r\n" + host + b"X: " + b"y" * 70000 + b"\r\n\r\n"),
        ("a 70 KiB request target", b"GET /" + b"y" * 70000 + b" HTTP/1.1\r\n" + host + b"\r\n"),
    ]
    for label, text in table:
        response, closed = exchange(server, text + b"GET /minio/health/live HTTP/1.1\r\nHost: a\r\n\r\n")
        assert_equal((response.status in (400, 411, 431), closed), (True, True), f"{label}: {response.status}")
    assert_equal(s3.list_objects_v2(Bucket=bucket)["KeyCount"], 0, "key count after the rejected requests")
    response, _ = exchange(
        server,
        request_head(server, "PUT", f"/{bucket}/chunks", payload=DATA) + b"Transfer-Encoding: chunked\r\n\r\n" + chunks,
    )
    assert_equal(
        (response.status, response.code),
        (411, "MissingContentLength"),
        "response to chunked encoding without Content-Length",
    )


def test_truncated_body_stores_nothing(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="k", Body=b"before")
    for size in (11, 3 * MIB):
        payload = body("torn", size)
        with raw_connection(server) as connection:
            connection.sendall(
                request_head(server, "PUT", f"/{bucket}/k", payload=payload) + b"Content-Length: %d\r\n\r\n" % size
            )
            connection.sendall(payload[: size // 2])
    deadline = time.monotonic() + 5
    while time.monotonic() < deadline:
        assert_equal(
            s3.get_object(Bucket=bucket, Key="k")["Body"].read(), b"before", "object content after truncated uploads"
        )
        time.sleep(0.5)


def test_keys_are_not_normalized_as_paths(server):
    s3 = server.client()
    bucket = server.bucket(s3)

    def put(path):
        target = f"/{bucket}{path}"
        quote = urllib.parse.quote
        urllib.parse.quote = lambda text, *_: text  # The path is signed as it is sent.
        try:
            signed = sign("PUT", server.address, target, "", {}, DATA)
        finally:
            urllib.parse.quote = quote
        lines = "".join(f"{name}: {value}\r\n" for name, value in signed.items())
        return exchange(server, f"PUT {target} HTTP/1.1\r\n{lines}Content-Length: 11\r\n\r\n".encode() + DATA)[0]

    good = {
        "/..": "..",
        "/../..//": "../..//",
        "/%2e%2e/x": "../x",
        "/a%2Fb": "a/b",
        "//": "/",
        "/+": "+",
        "/a%20b": "a b",
        "/a%0Ab": "a\nb",
        "/%7F": "\x7f",
        "/%EF%BF%BF": "\uffff",
        "/%E2%80%AE": "\u202e",
        "/" + "%C3%BC" * 512: "ü" * 512,
    }
    for path in good:
        assert_equal(put(path).status, 200, path[:40])
    bad = {
        "/a%00b": "InvalidArgument",
        "/%FF": "InvalidURI",
        "/%zz": "InvalidURI",
        "/%": "InvalidURI",
        "/%ED%A0%80": "InvalidURI",
        "/" + "%C3%BC" * 513: "KeyTooLongError",
    }
    for path, code in bad.items():
        response = put(path)
        assert_equal((response.status, response.code), (400, code), path[:40])
    listed = [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert_equal(listed, sorted(good.values(), key=str.encode), "listed keys in byte order")
    for key in good.values():
        assert_equal(s3.get_object(Bucket=bucket, Key=key)["Body"].read(), DATA, f"content of {key[:20]!r}")


def test_virtual_hosted_style_is_supported():
    with Server(variables={"SARSEN_DOMAIN": "s3.example.org"}) as server:
        bucket = server.bucket()
        length_header = b"Content-Length: 11\r\n\r\n"

        def virtual(method, host, path, payload=b"", query=""):
            signed = sign(method, host, path, query, {}, payload)
            lines = "".join(f"{name}: {value}\r\n" for name, value in signed.items())
            return f"{method} {urllib.parse.quote(path)}{'?' + query if query else ''} HTTP/1.1\r\n{lines}".encode()

        host = f"{bucket}.s3.example.org"
        response, _ = exchange(server, virtual("PUT", host, "/dir/ü", DATA) + length_header + DATA)
        assert_equal(response.status, 200, "PUT to a virtual host")
        response, _ = exchange(server, virtual("GET", f"{host}:9000", "/dir/ü") + b"\r\n")
        assert_equal((response.status, response.body), (200, DATA), "GET from a virtual host with a port")
        response, _ = exchange(server, virtual("GET", host, "/", query="list-type=2") + b"\r\n")
        assert_equal(
            (response.status, b"<Key>dir/\xc3\xbc</Key>" in response.body),
            (200, True),
            "ListObjectsV2 on a virtual host",
        )
        for host in ("s3.example.org", "minio.s3.example.org"):
            response, _ = exchange(server, virtual("GET", host, f"/{bucket}/dir/ü") + b"\r\n")
            assert_equal((response.status, response.body), (200, DATA), f"path-style GET at {host}")
        assert_equal(
            server.client().get_object(Bucket=bucket, Key="dir/ü")["Body"].read(), DATA, "path-style GET by IP address"
        )


def aws_chunked(data, signed, trailer, mode, forge=None):
    """Encodes an aws-chunked body for signed headers. `forge` selects a chunk or the trailer to get
    a wrong signature.
    """
    stamp, previous = signed["x-amz-date"], signed["authorization"].rpartition("=")[2]
    key, scope, text = signing_key(stamp[:8]), f"{stamp[:8]}/{REGION}/s3/aws4_request", b""
    is_signed = "UNSIGNED" not in mode

    def next_signature(*args):
        return mac(key, "\n".join([args[0], stamp, scope, previous, *args[1:]])).hex()

    for number, offset in enumerate([*range(0, len(data), 8 * KIB), len(data)]):
        piece = data[offset : offset + 8 * KIB]
        if is_signed:
            previous = next_signature("AWS4-HMAC-SHA256-PAYLOAD", sha256(b""), sha256(piece))
        signature = previous[::-1] if forge == number else previous
        text += b"%x" % len(piece) + (f";chunk-signature={signature}".encode() if is_signed else b"") + b"\r\n"
        text += piece + (b"\r\n" if piece or not trailer else b"")
    if trailer:
        text += trailer + b"\r\n"
        if is_signed:
            previous = next_signature("AWS4-HMAC-SHA256-TRAILER", sha256(trailer + b"\n"))
            signature = previous[::-1] if forge == "trailer" else previous
            text += f"x-amz-trailer-signature:{signature}\r\n".encode()
        text += b"\r\n"
    return text


def test_every_checksum_is_checked_in_headers_and_trailers(server):
    s3 = server.client()
    bucket, data = server.bucket(s3), body("sums", 20 * KIB)
    for name, compute in CHECKSUMS.items():
        valid_checksum = base64.b64encode(compute(data)).decode()
        for value, status in ((valid_checksum, 200), (base64.b64encode(compute(data + b"!")).decode(), 400)):
            path, field = f"/{bucket}/{name}", f"x-amz-checksum-{name}"
            headers = {field: value}
            responses = [server.signed_request("PUT", path, data, headers)]
            for mode in ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"):
                headers = {
                    "content-encoding": "aws-chunked",
                    "x-amz-trailer": field,
                    "x-amz-decoded-content-length": str(len(data)),
                }
                signed = sign("PUT", server.address, path, "", headers, b"", payload_hash=mode)
                responses.append(
                    server.raw_request(
                        "PUT", path, aws_chunked(data, signed, f"{field}:{value}".encode(), mode), signed
                    )
                )
            for response in responses:
                assert_equal(
                    (response[0], b"<Code>BadDigest</Code>" in response[2]),
                    (status, status == 400),
                    f"status and BadDigest error for the {name} checksum {value}",
                )
            if status == 400:
                continue
            response = server.signed_request("GET", path, headers={"x-amz-checksum-mode": "ENABLED"})
            assert_equal(
                (response[1].get(field), response[2] == data, "content-encoding" in response[1]),
                (valid_checksum, True, False),
                name,
            )
    status, _, response = server.signed_request("PUT", f"/{bucket}/none", data, {"x-amz-trailer": "x-amz-meta-a"})
    assert_equal((status, b"<Code>InvalidRequest</Code>" in response), (400, True), "response to an unknown trailer")


def test_malformed_chunk_framing_is_rejected(server):
    bucket = server.bucket()
    valid_checksum = b"x-amz-checksum-crc32:" + base64.b64encode(zlib.crc32(b"hello").to_bytes(4, "big")) + b"\r\n"
    table = [
        (b"5\r\nhello\r\n0\r\n" + valid_checksum + b"\r\n", 200, ""),
        (b"6\r\nhello!\r\n0\r\n" + valid_checksum + b"\r\n", 400, "IncompleteBody"),
        (b"4\r\nhell\r\n0\r\n" + valid_checksum + b"\r\n", 400, "IncompleteBody"),
        (b"5\r\nhello\r\n0\r\n" + valid_checksum, 400, "IncompleteBody"),
        (b"5\r\nhello\r\n0\r\n\r\n", 400, "MalformedTrailerError"),
        (b"5\r\nhello\r\n0\r\n" + valid_checksum * 2 + b"\r\n", 400, "MalformedTrailerError"),
        (b"5\r\nhello\r\n0\r\n" + valid_checksum + b"x-other:1\r\n\r\n", 400, "MalformedTrailerError"),
        (b"5\r\nhello\r\n0\r\n" + valid_checksum + b"\r\nmore", 400, "InvalidRequest"),
        (b"f" * 18 + b"\r\nhello\r\n", 400, "InvalidRequest"),
        (b"-5\r\nhello\r\n0\r\n\r\n", 400, "InvalidRequest"),
        (b"5\nhello\n0\n\n", 400, "InvalidRequest"),
        (b"5;" + b"a" * 100_000 + b"\r\nhello\r\n", 400, "InvalidRequest"),
    ]
    headers = {
        "content-encoding": "aws-chunked",
        "x-amz-trailer": "x-amz-checksum-crc32",
        "x-amz-decoded-content-length": "5",
    }
    for text, status, code in table:
        signed = sign(
            "PUT", server.address, f"/{bucket}/k", "", headers, b"", payload_hash="STREAMING-UNSIGNED-PAYLOAD-TRAILER"
        )
        response = server.raw_request("PUT", f"/{bucket}/k", text, signed)
        found = re.search(rb"<Code>(.*?)</Code>", response[2])
        assert_equal(
            (response[0], found[1].decode() if found else ""), (status, code), f"response to the body {text[:60]}"
        )
    assert_equal(
        server.client().get_object(Bucket=bucket, Key="k")["Body"].read(),
        b"hello",
        "content stored by the valid upload",
    )


def test_forged_chunks_and_trailers_are_rejected(server):
    s3 = server.client()
    bucket, data = server.bucket(s3), body("forged", 20 * KIB)
    mode, trailer = (
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
        b"x-amz-checksum-crc32:" + base64.b64encode(zlib.crc32(data).to_bytes(4, "big")),
    )
    headers = {
        "content-encoding": "gzip,aws-chunked",
        "x-amz-trailer": "x-amz-checksum-crc32",
        "x-amz-decoded-content-length": str(len(data)),
    }
    for forge in (0, 1, 2, 3, "trailer", None):
        path = f"/{bucket}/{forge}"
        signed = sign("PUT", server.address, path, "", headers, b"", payload_hash=mode)
        status, _, response = server.raw_request("PUT", path, aws_chunked(data, signed, trailer, mode, forge), signed)
        if forge is None:
            assert_equal(
                (status, s3.get_object(Bucket=bucket, Key="None")["ContentEncoding"]),
                (200, "gzip"),
                "status and Content-Encoding of a correctly signed upload",
            )
        else:
            assert_equal(
                (status, b"<Code>SignatureDoesNotMatch</Code>" in response),
                (403, True),
                f"forged signature of chunk {forge} is rejected: {response}",
            )
            assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=f"{forge}")
    signed = sign(
        "PUT",
        server.address,
        f"/{bucket}/short",
        "",
        {**headers, "x-amz-decoded-content-length": "20481"},
        b"",
        payload_hash=mode,
    )
    status, _, response = server.raw_request(
        "PUT", f"/{bucket}/short", aws_chunked(data, signed, trailer, mode), signed
    )
    assert_equal(
        (status, b"<Code>IncompleteBody</Code>" in response),
        (400, True),
        f"a body one byte shorter than declared is rejected: {response}",
    )


def test_idle_client_releases_its_request_slot():
    with Server(
        flags=["--idle-timeout", "2s"],
        variables={"MINIO_API_REQUESTS_MAX": "2", "MINIO_API_REQUESTS_DEADLINE": "300ms"},
    ) as server:
        bucket = server.bucket()
        put = (
            request_head(server, "PUT", f"/{bucket}/slow", payload_hash="UNSIGNED-PAYLOAD")
            + b"Content-Length: 100000\r\n\r\n"
        )
        with raw_connection(server) as silent, raw_connection(server) as slow_sender:
            silent.sendall(put)
            slow_sender.sendall(put)
            # Both slots are in use, so further requests are rejected until the idle timeout.
            time.sleep(0.5)
            response, closed = exchange(server, request_head(server, "GET", f"/{bucket}") + b"\r\n")
            assert_equal(
                (response.status, response.code, closed),
                (503, "SlowDown", True),
                "response while all request slots are in use",
            )
            assert_equal(len(response.headers["x-amz-request-id"]), 16, "request ID length")
            stop = threading.Event()

            def send_slowly():
                with contextlib.suppress(OSError):
                    while not stop.wait(0.2):
                        slow_sender.sendall(b"x")

            thread = threading.Thread(target=send_slowly)
            thread.start()
            for connection in (silent, slow_sender):
                response = Response(connection)
                assert_equal((response.status, response.code), (400, "RequestTimeout"), "response to a stalled upload")
            stop.set()
            thread.join()
        assert_equal(
            server.client().list_objects_v2(Bucket=bucket)["KeyCount"],
            0,
            "key count after the request slots were released",
        )


def test_memory_stays_bounded_under_a_burst_of_uploads():
    with Server(variables={"MINIO_API_REQUESTS_MAX": "8", "MINIO_API_REQUESTS_DEADLINE": "200ms"}) as server:
        bucket = server.bucket()
        put = (
            request_head(server, "PUT", f"/{bucket}/k", payload_hash="UNSIGNED-PAYLOAD")
            + b"Content-Length: 67108864\r\n\r\n"
        )
        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(raw_connection(server)) for _ in range(300)]
            for connection in connections:
                connection.sendall(put + b"x" * (64 * KIB))
            codes = []
            time.sleep(2)
            for connection in connections:
                connection.settimeout(0.05)
                with contextlib.suppress(TimeoutError):
                    codes.append(Response(connection).code)
            assert_equal(set(codes), {"SlowDown"}, "error codes")
            if len(codes) < 280:
                raise AssertionError(f"only {len(codes)} of 292 uploads were rejected")
            memory = int(re.search(r"VmRSS:\s+(\d+)", open(f"/proc/{server.process.pid}/status").read())[1])
            if memory > 200 * KIB:
                raise AssertionError(f"{memory} KiB resident with 300 pending uploads")


def test_presigned_urls_cannot_be_modified(server):
    s3 = server.client(signature_version="s3v4")
    bucket, data = server.bucket(s3), body("signed", 1000)
    s3.put_object(Bucket=bucket, Key="k", Body=data)

    def url(call="get_object", seconds=60, **kwargs):
        parts = urllib.parse.urlsplit(
            s3.generate_presigned_url(call, {"Bucket": bucket, "Key": "k", **kwargs}, seconds)
        )
        return f"{parts.path}?{parts.query}"

    def code(target, method="GET", payload=None, headers=None):
        status, _, text = server.raw_request(method, target, payload, headers)
        return status, re.search(rb"<Code>(.*?)</Code>", text)[1].decode() if status >= 400 else ""

    overrides = {
        "ResponseContentType": "text/x",
        "ResponseContentLanguage": "de",
        "ResponseExpires": datetime(2030, 1, 1, tzinfo=UTC),
        "ResponseCacheControl": "no-store",
        "ResponseContentDisposition": 'attachment; filename="a b"',
        "ResponseContentEncoding": "x",
    }
    status, headers, got = server.raw_request("GET", url(**overrides))
    assert_equal((status, got), (200, data), "status and body with all response overrides")
    assert_equal(
        [
            headers.get(name)
            for name in ("content-type", "content-language", "cache-control", "content-disposition", "content-encoding")
        ],
        ["text/x", "de", "no-store", 'attachment; filename="a b"', "x"],
        "overridden headers",
    )
    good = url(**overrides)
    assert_equal(
        code(good.replace("text%2Fx", "text%2Fhtml"))[1],
        "SignatureDoesNotMatch",
        "error code with a modified response-content-type",
    )
    assert_equal(
        code(good + "&response-content-type=text%2Fhtml")[1],
        "SignatureDoesNotMatch",
        "error code with an added query parameter",
    )
    assert_equal(code(url() + "&versionId=null")[1], "SignatureDoesNotMatch", "error code with an added versionId")
    assert_equal(code(url(seconds=604801))[0], 400, "status with an expiry longer than a week")
    assert_equal(
        code(url("put_object", ContentType="text/plain"), "PUT", data, {"Content-Type": "text/html"})[1],
        "SignatureDoesNotMatch",
        "error code with a Content-Type other than the signed one",
    )
    assert_equal(
        code(url("put_object", ContentType="text/plain"), "PUT", data, {"Content-Type": "text/plain"})[0],
        200,
        "status with the signed Content-Type",
    )
    status, _, response = server.signed_request("GET", f"/{bucket}/k", query="response-content-type=a%2Fb")
    assert_equal(status, 200, f"status of a header-signed GET with an override: {response}")
    assert_equal(
        code(f"/{bucket}/k?response-content-type=a%2Fb")[1],
        "AccessDenied",
        "error code of an anonymous GET with an override",
    )
