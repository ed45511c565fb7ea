"""Bucket and object operations through boto3 and raw requests: content, headers and error codes."""

import base64
import hashlib
import re
import zlib
from datetime import UTC, datetime, timedelta

import pytest

from harness import KIB, MIB, assert_equal, assert_error, body, mac, sha256, sign, signing_key

pytestmark = [pytest.mark.smoke, pytest.mark.also_on_cluster]


SIZES = [
    0,
    1,
    15,
    4 * KIB - 1,
    4 * KIB,
    128 * KIB - 1,
    128 * KIB,
    128 * KIB + 1,
    MIB - 1,
    MIB,
    MIB + 1,
    3 * MIB + 7,
    8 * MIB,
]


def test_bodies_of_every_size_round_trip(server):
    s3, sizes = server.client(), SIZES
    bucket = server.bucket(s3)
    for size in sizes:
        data = body("size", size)
        put = s3.put_object(Bucket=bucket, Key=f"size-{size}", Body=data)
        assert_equal(put["ETag"], f'"{hashlib.md5(data).hexdigest()}"', f"ETag of {size} bytes")
    for size in sizes:
        got = s3.get_object(Bucket=bucket, Key=f"size-{size}")
        assert_equal(got["ContentLength"], size, "Content-Length")
        assert_equal(sha256(got["Body"].read()), sha256(body("size", size)), f"content of the {size}-byte object")
        head = s3.head_object(Bucket=bucket, Key=f"size-{size}")
        assert_equal((head["ContentLength"], head["ETag"]), (size, got["ETag"]), "Content-Length and ETag of HEAD")


def test_headers_and_metadata_are_kept(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    sent = {
        "ContentType": "text/x-test",
        "CacheControl": "max-age=7",
        "ContentEncoding": "identity",
        "ContentDisposition": "attachment; filename=a",
        "ContentLanguage": "de",
        "Metadata": {"one": "1", "two-words": "a b"},
    }
    before = datetime.now(UTC) - timedelta(seconds=2)
    s3.put_object(Bucket=bucket, Key="kept", Body=b"x", **sent)
    for response in (s3.get_object(Bucket=bucket, Key="kept"), s3.head_object(Bucket=bucket, Key="kept")):
        assert_equal({name: response.get(name) for name in sent}, sent, "stored headers")
        if not before <= response["LastModified"] <= datetime.now(UTC):
            raise AssertionError(f"Last-Modified is {response['LastModified']}")
    response = s3.get_object(Bucket=bucket, Key="kept", ResponseContentType="a/b", ResponseCacheControl="no-store")
    assert_equal(
        (response["ContentType"], response["CacheControl"]), ("a/b", "no-store"), "overridden response headers"
    )


def test_ranges_are_exact(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    for size in (1000, 3 * MIB + 17):
        data = body("range", size)
        s3.put_object(Bucket=bucket, Key="r", Body=data)
        table = [
            ("0-0", 0, 1),
            ("0-", 0, size),
            ("1-9", 1, 10),
            (f"{size - 1}-", size - 1, size),
            ("-1", size - 1, size),
            (f"-{size + 5}", 0, size),
            ("5-99999999", 5, size),
            (f"{size // 2}-{size // 2 + 300}", size // 2, size // 2 + 301),
        ]
        if size > MIB:
            table += [
                (f"{MIB - 3}-{MIB + 3}", MIB - 3, MIB + 4),
                (f"{MIB // 2 - 1}-{2 * MIB}", MIB // 2 - 1, 2 * MIB + 1),
            ]
        for text, start, end in table:
            got = s3.get_object(Bucket=bucket, Key="r", Range=f"bytes={text}")
            assert_equal(got["ResponseMetadata"]["HTTPStatusCode"], 206, text)
            assert_equal(got["ContentRange"], f"bytes {start}-{end - 1}/{size}", text)
            assert_equal(sha256(got["Body"].read()), sha256(data[start:end]), f"content of range {text}")
        assert_error("InvalidRange", s3.get_object, Bucket=bucket, Key="r", Range=f"bytes={size}-")


def test_read_preconditions_are_enforced(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    etag = s3.put_object(Bucket=bucket, Key="c", Body=b"abc")["ETag"]
    past, future = datetime(2001, 1, 1, tzinfo=UTC), datetime(datetime.now(UTC).year + 8, 1, 1, tzinfo=UTC)
    for params in ({"IfMatch": etag}, {"IfNoneMatch": '"0"'}, {"IfModifiedSince": past}, {"IfUnmodifiedSince": future}):
        assert_equal(s3.get_object(Bucket=bucket, Key="c", **params)["Body"].read(), b"abc", str(params))
    assert_error("PreconditionFailed", s3.get_object, Bucket=bucket, Key="c", IfMatch='"0"')
    assert_error("PreconditionFailed", s3.get_object, Bucket=bucket, Key="c", IfUnmodifiedSince=past)
    assert_error("304", s3.get_object, Bucket=bucket, Key="c", IfNoneMatch=etag)
    assert_error("304", s3.head_object, Bucket=bucket, Key="c", IfNoneMatch=etag)


def test_deleted_object_is_not_found(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    for size in (10, 300 * KIB):
        s3.put_object(Bucket=bucket, Key="d", Body=body("d", size))
        s3.delete_object(Bucket=bucket, Key="d")
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="d")
        assert_error("404", s3.head_object, Bucket=bucket, Key="d")
        s3.delete_object(Bucket=bucket, Key="d")
        s3.put_object(Bucket=bucket, Key="d", Body=b"again")
        assert_equal(s3.get_object(Bucket=bucket, Key="d")["Body"].read(), b"again", "content written after a delete")


def test_bulk_delete_reports_deleted_keys(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    keys = [f"k{number}" for number in range(300)] + ["ü &<>'\"", "x//y", "a", "a/b"]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    requested = [{"Key": key} for key in keys[1:]] + [{"Key": "never-there"}]
    result = s3.delete_objects(Bucket=bucket, Delete={"Objects": requested})
    assert_equal(
        sorted(item["Key"] for item in result["Deleted"]),
        sorted(item["Key"] for item in requested),
        "keys reported as deleted",
    )
    assert_equal(result.get("Errors"), None, "errors of DeleteObjects")
    left = [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert_equal(left, ["k0"], "remaining keys")
    quiet = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k0"}], "Quiet": True})
    assert_equal((quiet.get("Deleted"), quiet.get("Errors")), (None, None), "response of DeleteObjects in quiet mode")
    assert_error(
        "MalformedXML",
        s3.delete_objects,
        Bucket=bucket,
        Delete={"Objects": [{"Key": f"k{number}"} for number in range(1001)]},
    )


def test_invalid_xml_bodies_get_exact_codes(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="a")["UploadId"]

    def send(method, query, text, key=""):
        status, _, response = server.signed_request(method, f"/{bucket}{key}", text, query=query)
        return status, [code.decode() for code in re.findall(rb"<Code>(.*?)</Code>", response)]

    for method, query, key in (
        ("POST", "delete=", ""),
        ("PUT", "versioning=", ""),
        ("PUT", "tagging=", ""),
        ("PUT", "tagging=", "/a"),
    ):
        assert_equal(
            send(method, query, b"", key), (400, ["MissingRequestBodyError"]), f"response to an empty body for {query}"
        )
        for text in (
            b"<Other/>",
            b"<Delete>",
            b"\xff",
            b"<!DOCTYPE a [<!ENTITY b 'c'>]><Delete>&b;</Delete>",
            b"<a>" * 100,
        ):
            assert_equal(
                send(method, query, text, key), (400, ["MalformedXML"]), f"response to {text[:40]} for {query}"
            )
    assert_equal(
        send("POST", f"uploadId={upload}", b"", "/a"),
        (400, ["MalformedXML"]),
        "response to CompleteMultipartUpload with an empty body",
    )

    def bulk(*objects):
        return send(
            "POST",
            "delete=",
            ("<Delete>" + "".join(f"<Object>{item}</Object>" for item in objects) + "</Delete>").encode(),
        )

    assert_equal(bulk(), (400, ["MalformedXML"]), "response to DeleteObjects without objects")
    assert_equal(
        bulk("<Key>a</Key><Key>b</Key>"), (400, ["MalformedXML"]), "response to an Object element with two keys"
    )
    assert_equal(
        bulk(
            "<Key>a</Key><VersionId>bad</VersionId>",
            f"<Key>{'k' * 1025}</Key>",
            "<Key></Key>",
            "<Key>a</Key><ETag>0</ETag>",
            "<Key>absent</Key><ETag>*</ETag>",
            "<Key>a</Key><Size>999</Size>",
        ),
        (
            200,
            [
                "InvalidArgument",
                "KeyTooLongError",
                "InvalidArgument",
                "PreconditionFailed",
                "NoSuchKey",
                "PreconditionFailed",
            ],
        ),
        "per-object error codes of DeleteObjects",
    )
    assert_equal(s3.get_object(Bucket=bucket, Key="a")["Body"].read(), b"x", "surviving object")


def test_bucket_is_created_once_and_deleted_only_when_empty(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    if bucket not in [item["Name"] for item in s3.list_buckets()["Buckets"]]:
        raise AssertionError("a new bucket is not listed")
    assert_equal(s3.head_bucket(Bucket=bucket)["ResponseMetadata"]["HTTPStatusCode"], 200, "status of HeadBucket")
    assert_equal(s3.get_bucket_location(Bucket=bucket)["LocationConstraint"], None, "bucket location")
    assert_error("BucketAlreadyOwnedByYou", s3.create_bucket, Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="inside", Body=b"")
    assert_error("BucketNotEmpty", s3.delete_bucket, Bucket=bucket)
    s3.delete_object(Bucket=bucket, Key="inside")
    s3.delete_bucket(Bucket=bucket)
    assert_error("404", s3.head_bucket, Bucket=bucket)
    for call in (s3.delete_bucket, s3.list_objects_v2, s3.list_objects):
        assert_error("NoSuchBucket", call, Bucket=bucket)
    assert_error("NoSuchBucket", s3.put_object, Bucket=bucket, Key="k", Body=b"x")
    assert_error("NoSuchBucket", s3.get_object, Bucket=bucket, Key="k")
    s3.create_bucket(Bucket=bucket)
    assert_equal(s3.list_objects_v2(Bucket=bucket)["KeyCount"], 0, "key count of the recreated bucket")


def test_invalid_requests_get_exact_codes(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="absent")
    assert_error("KeyTooLongError", s3.put_object, Bucket=bucket, Key="k" * 1025, Body=b"x")
    assert_error("InvalidDigest", s3.put_object, Bucket=bucket, Key="k", Body=b"x", ContentMD5="nonsense")
    wrong = base64.b64encode(hashlib.md5(b"y").digest()).decode()
    assert_error("BadDigest", s3.put_object, Bucket=bucket, Key="k", Body=b"x", ContentMD5=wrong)
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="k")
    status, _, response = server.signed_request("PUT", "/UPPER_case")
    assert_equal(
        (status, b"<Code>InvalidBucketName</Code>" in response),
        (400, True),
        f"invalid bucket name is rejected: {response}",
    )
    status, _, response = server.signed_request("PUT", f"/{bucket}/k", b"body", payload_hash=sha256(b"other"))
    assert_equal(
        (status, b"<Code>XAmzContentSHA256Mismatch</Code>" in response),
        (400, True),
        f"payload hash mismatch is rejected: {response}",
    )


def test_checksums_in_headers_are_checked_and_shown(server):
    s3 = server.client()
    bucket, data = server.bucket(s3), body("sum", 200 * KIB)
    checksums = {
        "CRC32": zlib.crc32(data).to_bytes(4, "big"),
        "SHA1": hashlib.sha1(data).digest(),
        "SHA256": hashlib.sha256(data).digest(),
    }
    for name, raw in checksums.items():
        text = base64.b64encode(raw).decode()
        put = s3.put_object(Bucket=bucket, Key=name, Body=data, **{f"Checksum{name}": text})
        assert_equal(put[f"Checksum{name}"], text, name)
        for read in (s3.get_object, s3.head_object):
            response = read(Bucket=bucket, Key=name, ChecksumMode="ENABLED")
            assert_equal(response[f"Checksum{name}"], text, f"{read.__name__} {name}")
        wrong = base64.b64encode(bytes(len(raw))).decode()
        assert_error(
            "BadDigest", s3.put_object, Bucket=bucket, Key=f"wrong-{name}", Body=data, **{f"Checksum{name}": wrong}
        )
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=f"wrong-{name}")


def encode_chunks(data, trailer):
    """Encodes a body as unsigned 64 KiB chunks with one trailer."""
    pieces = [data[offset : offset + 64 * KIB] for offset in range(0, len(data), 64 * KIB)] + [b""]
    text = b"".join(b"%x\r\n%s%s" % (len(piece), piece, b"\r\n" if piece else b"") for piece in pieces)
    return text + trailer + b"\r\n\r\n"


def test_checksums_in_trailers_are_checked(server):
    s3 = server.client()
    bucket, data = server.bucket(s3), body("trailer", 300 * KIB)
    for name, right in (("good", True), ("bad", False)):
        value = zlib.crc32(data) ^ (0 if right else 1)
        text = base64.b64encode(value.to_bytes(4, "big"))
        payload = encode_chunks(data, b"x-amz-checksum-crc32:" + text)
        headers = {
            "content-encoding": "aws-chunked",
            "x-amz-trailer": "x-amz-checksum-crc32",
            "x-amz-decoded-content-length": str(len(data)),
        }
        status, response_headers, response = server.signed_request(
            "PUT", f"/{bucket}/{name}", payload, headers, payload_hash="STREAMING-UNSIGNED-PAYLOAD-TRAILER"
        )
        if right:
            assert_equal(status, 200, f"status with a valid trailer checksum: {response}")
            assert_equal(response_headers.get("x-amz-checksum-crc32"), text.decode(), "checksum in the response")
            got = s3.get_object(Bucket=bucket, Key=name)
            assert_equal(sha256(got["Body"].read()), sha256(data), "content without the chunk framing")
            assert_equal(got.get("ContentEncoding"), None, "Content-Encoding of an aws-chunked upload")
        else:
            assert_equal(
                (status, b"<Code>BadDigest</Code>" in response),
                (400, True),
                f"wrong trailer checksum is rejected: {response}",
            )
            assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=name)


def test_signed_chunks_are_checked_one_by_one(server):
    s3 = server.client()
    bucket, data = server.bucket(s3), body("chunks", 200 * KIB)
    mode = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
    for name, flip in (("good", False), ("forged", True)):
        headers = {"content-encoding": "aws-chunked", "x-amz-decoded-content-length": str(len(data))}
        path = f"/{bucket}/{name}"
        signed = sign("PUT", server.address, path, "", headers, b"", payload_hash=mode)
        stamp, previous = signed["x-amz-date"], signed["authorization"].rpartition("=")[2]
        scope, text = f"{stamp[:8]}/us-east-1/s3/aws4_request", b""
        for offset in [*range(0, len(data), 64 * KIB), len(data)]:
            piece = data[offset : offset + 64 * KIB]
            to_sign = "\n".join(["AWS4-HMAC-SHA256-PAYLOAD", stamp, scope, previous, sha256(b""), sha256(piece)])
            previous = mac(signing_key(stamp[:8]), to_sign).hex()
            sent = bytes([piece[0] ^ 1]) + piece[1:] if flip and offset == 64 * KIB else piece
            text += b"%x;chunk-signature=%s\r\n%s\r\n" % (len(sent), previous.encode(), sent)
        status, _, response = server.raw_request("PUT", path, text, signed)
        if flip:
            assert_equal(
                (status, b"<Code>SignatureDoesNotMatch</Code>" in response),
                (403, True),
                f"modified chunk is rejected: {response}",
            )
            assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=name)
        else:
            assert_equal(status, 200, f"status with valid chunk signatures: {response}")
            assert_equal(sha256(s3.get_object(Bucket=bucket, Key=name)["Body"].read()), sha256(data), name)


def test_unimplemented_operation_returns_501(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="k", Body=b"stays")
    table = [
        (
            s3.put_bucket_accelerate_configuration,
            {"AccelerateConfiguration": {"Status": "Enabled"}},
        ),
    ]
    for call, params in table:
        response = assert_error("NotImplemented", call, Bucket=bucket, **params)
        assert_equal(response["ResponseMetadata"]["HTTPStatusCode"], 501, call.__name__)
    assert_equal(
        [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]],
        ["k"],
        "keys after the unimplemented operations",
    )


def test_bulk_delete_skips_objects_with_a_different_etag(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    etags = {
        key: s3.put_object(Bucket=bucket, Key=key, Body=key.encode())["ETag"]
        for key in ("any", "bare", "plain", "right", "wrong")
    }
    requested = [
        {"Key": "right", "ETag": etags["right"]},
        {"Key": "wrong", "ETag": etags["right"]},
        {"Key": "bare", "ETag": etags["bare"].strip('"')},
        {"Key": "any", "ETag": "*"},
        {"Key": "plain"},
    ]
    for quiet, objects, deleted in ((False, requested, ["any", "bare", "plain", "right"]), (True, requested[1:2], [])):
        result = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects, "Quiet": quiet})
        assert_equal(sorted(item["Key"] for item in result.get("Deleted", [])), deleted, "keys reported as deleted")
        assert_equal(
            [(item["Key"], item["Code"]) for item in result.get("Errors", [])],
            [("wrong", "PreconditionFailed")],
            "errors of DeleteObjects",
        )
        assert_equal(
            [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]], ["wrong"], "remaining keys"
        )
    assert_equal(s3.get_object(Bucket=bucket, Key="wrong")["Body"].read(), b"wrong", "content of the skipped object")
    result = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "wrong", "ETag": etags["wrong"]}]})
    assert_equal(
        (result["Deleted"], result.get("Errors")),
        ([{"Key": "wrong"}], None),
        "result of DeleteObjects with the matching ETag",
    )
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="wrong")


@pytest.mark.parametrize("versioning", ["Enabled", None])
def test_deletion_evaluates_the_etag_size_and_time_of_a_listing(server, versioning):
    s3, bucket = server.client(), server.bucket()
    if versioning:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": versioning})
    for key in "abcdefgh":
        s3.put_object(Bucket=bucket, Key=key, Body=b"abc")
    listed = {
        it["Key"]: {"Key": it["Key"], "ETag": it["ETag"], "Size": it["Size"], "LastModifiedTime": it["LastModified"]}
        for it in s3.list_objects_v2(Bucket=bucket)["Contents"]
    }
    earlier = listed["a"]["LastModifiedTime"] - timedelta(seconds=1)
    wrong = [listed["a"] | {"LastModifiedTime": earlier}, listed["b"] | {"Size": 4}, listed["c"] | {"ETag": '"0"'}]
    right = [listed["d"], listed["e"], {"Key": "f", "Size": 3}, {"Key": "missing", "Size": 3}]
    errors = s3.delete_objects(Bucket=bucket, Delete={"Objects": wrong + right})["Errors"]
    assert_equal({it["Key"]: it["Code"] for it in errors}, dict.fromkeys("abc", "PreconditionFailed"))

    assert_error("PreconditionFailed", s3.delete_object, Bucket=bucket, Key="g", IfMatchSize=4)
    s3.delete_object(Bucket=bucket, Key="h", IfMatchSize=3, IfMatchLastModifiedTime=listed["h"]["LastModifiedTime"])
    assert_equal([it["Key"] for it in s3.list_objects_v2(Bucket=bucket)["Contents"]], list("abcg"))
