"""UploadPartCopy: content, ranges, preconditions, checksums and error codes."""

import base64
import hashlib
from datetime import UTC, datetime, timedelta

from boto3.s3.transfer import TransferConfig

from harness import KIB, MIB, assert_equal, assert_error, body
from harness.multipart import PART, complete_upload, create_upload, etag_of, upload_parts
from harness.s3 import CHECKSUMS, FUTURE, PAST, put, set_versioning, versioned_bucket

RANGE_ERROR = "Range specified is not valid for source object of size: {}"


def copy_part(s3, bucket, key, upload, number, source, **kwargs):
    return s3.upload_part_copy(Bucket=bucket, Key=key, UploadId=upload, PartNumber=number, CopySource=source, **kwargs)


def part_entry(response, number):
    """Returns the CompleteMultipartUpload entry for a copied part."""
    checksums = {name: value for name, value in response["CopyPartResult"].items() if name.startswith("Checksum")}
    return {"PartNumber": number, "ETag": response["CopyPartResult"]["ETag"], **checksums}


def test_upload_part_copy_accepts_empty_small_large_and_multipart_sources(server):
    s3 = server.client()
    bucket, other = server.bucket(s3), server.bucket(s3)
    pieces = {1: body("p", PART), 4: body("q", MIB + 5)}
    upload = create_upload(s3, bucket, "in parts")
    complete_upload(s3, bucket, "in parts", upload, upload_parts(s3, bucket, "in parts", upload, pieces))
    sources = {"small ü+?%2F": body("small", 100 * KIB), "large": body("large", 6 * MIB + 7), "empty": b""}
    for key, data in sources.items():
        s3.put_object(Bucket=bucket, Key=key, Body=data)
    sources["in parts"] = b"".join(pieces.values())
    table = [
        ("large", None),
        ("large", (0, 6 * MIB + 6)),
        ("large", (MIB - 1, 2 * MIB)),
        ("in parts", None),
        ("in parts", (PART - 3, PART + 2)),
        ("in parts", (7, 6 * MIB)),
        ("small ü+?%2F", None),
        ("small ü+?%2F", (99, 99)),
        ("empty", None),
    ]
    for key, bounds in table:
        data, params = sources[key], {}
        if bounds:
            data, params = data[bounds[0] : bounds[1] + 1], {"CopySourceRange": f"bytes={bounds[0]}-{bounds[1]}"}
        upload = create_upload(s3, other, "c")
        before = datetime.now(UTC) - timedelta(seconds=2)
        response = copy_part(s3, other, "c", upload, 1, {"Bucket": bucket, "Key": key}, **params)
        label = f"{key} {bounds}"
        result = response["CopyPartResult"]
        assert_equal(result["ETag"], f'"{hashlib.md5(data).hexdigest()}"', label)
        assert_equal(
            before <= result["LastModified"] <= datetime.now(UTC),
            True,
            f"{label}: LastModified {result['LastModified']} is current",
        )
        assert_equal(
            "CopySourceVersionId" in response,
            False,
            f"{label}: the response has a source version ID in an unversioned bucket",
        )
        listed = s3.list_parts(Bucket=other, Key="c", UploadId=upload)["Parts"]
        assert_equal(
            [(part["PartNumber"], part["Size"], part["ETag"], part["LastModified"]) for part in listed],
            [(1, len(data), result["ETag"], result["LastModified"])],
            f"{label}: ListParts",
        )
        complete_upload(s3, other, "c", upload, [part_entry(response, 1)])
        assert_equal(s3.get_object(Bucket=other, Key="c")["Body"].read() == data, True, f"{label}: content matches")


def test_copied_and_uploaded_parts_combine_into_one_object(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    data = body("itself", 12 * MIB)
    s3.put_object(Bucket=bucket, Key="k", Body=data, Metadata={"a": "1"})
    source = {"Bucket": bucket, "Key": "k"}
    # The upload targets its own source, which must not change before completion.
    upload = create_upload(s3, bucket, "k", Metadata={"b": "2"})
    parts = {1: data[5 * MIB : 11 * MIB], 2: body("sent", PART), 3: data}
    upload_parts(s3, bucket, "k", upload, {1: b"replaced"})
    uploaded = [
        part_entry(copy_part(s3, bucket, "k", upload, 1, source, CopySourceRange=f"bytes={5 * MIB}-{11 * MIB - 1}"), 1)
    ]
    uploaded += upload_parts(s3, bucket, "k", upload, {2: parts[2]})
    uploaded += [part_entry(copy_part(s3, bucket, "k", upload, 3, source), 3)]
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["Body"].read() == data, True, "the source is unchanged before completion"
    )
    assert_equal(complete_upload(s3, bucket, "k", upload, uploaded)["ETag"], etag_of(parts), "ETag")
    got = s3.get_object(Bucket=bucket, Key="k")
    assert_equal(
        (got["Metadata"], got["Body"].read() == b"".join(parts.values())),
        ({"b": "2"}, True),
        "metadata and content after completion",
    )
    # A part outlives its source.
    upload = create_upload(s3, bucket, "heir")
    uploaded = [part_entry(copy_part(s3, bucket, "heir", upload, 1, source, CopySourceRange="bytes=1-300000"), 1)]
    s3.delete_object(Bucket=bucket, Key="k")
    assert_error("NoSuchKey", copy_part, s3, bucket, "heir", upload, 2, source)
    complete_upload(s3, bucket, "heir", upload, uploaded)
    assert_equal(
        s3.get_object(Bucket=bucket, Key="heir")["Body"].read() == b"".join(parts.values())[1:300001],
        True,
        "content matches after the source was deleted",
    )


def test_ranges_of_copied_parts_are_exact(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="s", Body=b"hello world")
    s3.put_object(Bucket=bucket, Key="empty", Body=b"")
    upload = create_upload(s3, bucket, "k")
    for text in (
        "0-1",
        "bytes=0-",
        "bytes=-1",
        "bytes=5-4",
        "bytes=0-1,3-4",
        "bytes=a-b",
        "bytes=+0-1",
        "bytes= 0-1",
        "bytes=0",
        "lines=0-1",
        "bytes=0-18446744073709551616",
    ):
        response = assert_error(
            "InvalidArgument",
            copy_part,
            s3,
            bucket,
            "k",
            upload,
            1,
            {"Bucket": bucket, "Key": "s"},
            CopySourceRange=text,
        )
        error = response["Error"]
        assert_equal(
            (
                error["Message"].startswith("The x-amz-copy-source-range value must be of the form bytes=first-last"),
                error["ArgumentName"],
                error["ArgumentValue"],
                response["ResponseMetadata"]["HTTPStatusCode"],
            ),
            (True, "x-amz-copy-source-range", text, 400),
            text,
        )
    for key, text, size in (
        ("s", "bytes=0-11", 11),
        ("s", "bytes=11-11", 11),
        ("s", "bytes=5-18446744073709551615", 11),
        ("empty", "bytes=0-0", 0),
    ):
        response = assert_error(
            "InvalidArgument",
            copy_part,
            s3,
            bucket,
            "k",
            upload,
            1,
            {"Bucket": bucket, "Key": key},
            CopySourceRange=text,
        )
        error = response["Error"]
        assert_equal(
            (error["Message"], error["ArgumentName"], error["ArgumentValue"]),
            (RANGE_ERROR.format(size), "x-amz-copy-source-range", text),
            f"error details for range {text} of {key}",
        )
    assert_equal(
        "Parts" in s3.list_parts(Bucket=bucket, Key="k", UploadId=upload), False, "a rejected copy created a part"
    )


def test_invalid_part_copies_get_exact_codes(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="s", Body=b"x")
    source, upload = {"Bucket": bucket, "Key": "s"}, create_upload(s3, bucket, "k")
    assert_error("NoSuchKey", copy_part, s3, bucket, "k", upload, 1, {"Bucket": bucket, "Key": "never"})
    assert_error("NoSuchBucket", copy_part, s3, bucket, "k", upload, 1, {"Bucket": "never-made", "Key": "s"})
    assert_error("NoSuchBucket", copy_part, s3, "never-made", "k", upload, 1, source)
    assert_error("NoSuchUpload", copy_part, s3, bucket, "other", upload, 1, source)
    for bad in ("x", "null", "00000000-0000-0001-0000-000000000001"):
        assert_error("NoSuchUpload", copy_part, s3, bucket, "k", bad, 1, source)
    for number in (0, 10_001):
        assert_error("InvalidArgument", copy_part, s3, bucket, "k", upload, number, source)
    for text in ("no-key", f"{bucket}/", f"{bucket}/s?versionId=bad"):
        assert_error("InvalidArgument", copy_part, s3, bucket, "k", upload, 1, text)
    params = {"CopySourceSSECustomerAlgorithm": "AES256", "CopySourceSSECustomerKey": "k" * 32}
    assert_error("InvalidRequest", copy_part, s3, bucket, "k", upload, 1, source, **params)
    assert_equal(
        "Parts" in s3.list_parts(Bucket=bucket, Key="k", UploadId=upload), False, "a rejected copy created a part"
    )
    target = f"/{bucket}/k?partNumber=1&uploadId={upload}"
    status, _, text = server.raw_request("PUT", target, None, {"x-amz-copy-source": f"{bucket}/s"})
    assert_equal((status, b"<Code>AccessDenied</Code>" in text), (403, True), "response to an anonymous UploadPartCopy")
    uploaded = [part_entry(copy_part(s3, bucket, "k", upload, 10_000, source), 10_000)]
    complete_upload(s3, bucket, "k", upload, uploaded)
    assert_error("NoSuchUpload", copy_part, s3, bucket, "k", upload, 1, source)
    upload = create_upload(s3, bucket, "k")
    s3.abort_multipart_upload(Bucket=bucket, Key="k", UploadId=upload)
    assert_error("NoSuchUpload", copy_part, s3, bucket, "k", upload, 1, source)


def test_upload_part_copy_enforces_source_preconditions(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    etag = s3.put_object(Bucket=bucket, Key="s", Body=b"x")["ETag"]
    source, upload = {"Bucket": bucket, "Key": "s"}, create_upload(s3, bucket, "k")
    for params in (
        {"CopySourceIfMatch": '"0"'},
        {"CopySourceIfNoneMatch": etag},
        {"CopySourceIfUnmodifiedSince": PAST},
        {"CopySourceIfModifiedSince": FUTURE},
        {"CopySourceIfNoneMatch": etag, "CopySourceIfModifiedSince": PAST},
    ):
        response = assert_error("PreconditionFailed", copy_part, s3, bucket, "k", upload, 1, source, **params)
        assert_equal(response["ResponseMetadata"]["HTTPStatusCode"], 412, f"status with {params}")
    assert_equal(
        "Parts" in s3.list_parts(Bucket=bucket, Key="k", UploadId=upload), False, "a rejected copy created a part"
    )
    for number, params in enumerate(
        (
            {"CopySourceIfMatch": etag},
            {"CopySourceIfNoneMatch": '"0"'},
            {"CopySourceIfModifiedSince": PAST},
            {"CopySourceIfUnmodifiedSince": FUTURE},
            {"CopySourceIfMatch": etag, "CopySourceIfUnmodifiedSince": PAST},
        ),
        1,
    ):
        assert_equal(
            copy_part(s3, bucket, "k", upload, number, source, **params)["CopyPartResult"]["ETag"],
            etag,
            f"ETag of the part copied with {params}",
        )


def test_upload_part_copy_reads_the_requested_source_version(server):
    s3 = server.client()
    bucket, plain = versioned_bucket(server, s3), server.bucket(s3)
    old, new = put(s3, bucket, "k", b"old"), put(s3, bucket, "k", b"newer")
    upload, source = create_upload(s3, plain, "c"), {"Bucket": bucket, "Key": "k"}

    def copy(**kwargs):
        response = copy_part(s3, plain, "c", upload, 1, {**source, **kwargs})
        return response.get("CopySourceVersionId"), response["CopyPartResult"]["ETag"].strip('"')

    def md5(data):
        return hashlib.md5(data).hexdigest()

    assert_equal(copy(), (new, md5(b"newer")), "source version ID and ETag when copying the current version")
    assert_equal(copy(VersionId=old), (old, md5(b"old")), "source version ID and ETag when copying an older version")
    assert_error("NoSuchVersion", copy_part, s3, plain, "c", upload, 1, {**source, "Key": "other", "VersionId": old})
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    assert_error("NoSuchKey", copy_part, s3, plain, "c", upload, 1, source)
    assert_error("InvalidRequest", copy_part, s3, plain, "c", upload, 1, {**source, "VersionId": marker})
    assert_equal(
        copy(VersionId=old),
        (old, md5(b"old")),
        "source version ID and ETag when copying a version behind a delete marker",
    )
    set_versioning(s3, bucket, "Suspended")
    put(s3, bucket, "k", b"null")
    assert_equal(copy(), ("null", md5(b"null")), "source version ID and ETag when the null version is current")
    assert_equal(
        copy(VersionId="null"), ("null", md5(b"null")), "source version ID and ETag when copying versionId=null"
    )
    assert_equal(
        complete_upload(s3, plain, "c", upload, [{"PartNumber": 1, "ETag": md5(b"null")}]).get("VersionId"),
        None,
        "version ID of the completed object in an unversioned bucket",
    )


def test_copied_parts_use_the_checksum_algorithm_of_their_upload(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    data = body("sums", 300 * KIB)
    # The source's own checksum is irrelevant.
    s3.put_object(Bucket=bucket, Key="s", Body=data, ChecksumAlgorithm="SHA1")
    source = {"Bucket": bucket, "Key": "s"}
    for name, checksum in CHECKSUMS.items():
        field, cut = f"Checksum{name.upper()}", data[1000:250_000]
        upload = create_upload(s3, bucket, "c", ChecksumAlgorithm=name.upper())
        response = copy_part(s3, bucket, "c", upload, 1, source, CopySourceRange="bytes=1000-249999")
        checksums = {key: value for key, value in response["CopyPartResult"].items() if key.startswith("Checksum")}
        assert_equal(checksums, {field: base64.b64encode(checksum(cut)).decode()}, name)
        listed = s3.list_parts(Bucket=bucket, Key="c", UploadId=upload)
        assert_equal(listed["Parts"][0][field], checksums[field], f"{name}: checksum in ListParts")
        created = complete_upload(s3, bucket, "c", upload, [part_entry(response, 1)])
        is_full_object = name == "crc64nvme"
        want = checksum(cut) if is_full_object else checksum(checksum(cut))
        assert_equal(
            created[field],
            base64.b64encode(want).decode() + ("" if is_full_object else "-1"),
            f"{name}: checksum of the completed object",
        )
    upload = create_upload(s3, bucket, "c")
    response = copy_part(s3, bucket, "c", upload, 1, source)["CopyPartResult"]
    assert_equal(
        [name for name in response if name.startswith("Checksum")],
        [],
        "checksums of a part in an upload without a checksum algorithm",
    )


def test_boto3_managed_copy_uses_multipart(server):
    s3 = server.client()
    bucket, other = server.bucket(s3), server.bucket(s3)
    data, config = (
        body("managed", 25 * MIB + 3),
        TransferConfig(multipart_threshold=8 * MIB, multipart_chunksize=6 * MIB, max_concurrency=4),
    )
    source = {"Bucket": bucket, "Key": "ü s+/?&"}
    s3.put_object(Bucket=bucket, Key=source["Key"], Body=data)
    for name, extra in (
        ("plain", {}),
        ("summed", {"ChecksumAlgorithm": "CRC32"}),
        ("meant", {"Metadata": {"a": "1"}, "MetadataDirective": "REPLACE"}),
    ):
        s3.copy(source, other, name, ExtraArgs=extra, Config=config)
        got = s3.get_object(Bucket=other, Key=name, ChecksumMode="ENABLED")
        assert_equal(got["ETag"].endswith('-5"'), True, f"{name}: ETag {got['ETag']} has 5 parts")
        assert_equal(got["Body"].read() == data, True, f"{name}: content matches")
        assert_equal(
            ("ChecksumCRC32" in got, got["Metadata"]), ("ChecksumAlgorithm" in extra, extra.get("Metadata", {})), name
        )
    assert_equal("Uploads" in s3.list_multipart_uploads(Bucket=other), False, "uploads left open")


def test_tools_copy_and_move_in_parts_on_the_server(server):
    s3 = server.client()
    bucket, data = server.bucket(s3), body("tools", 21 * MIB + 1)
    s3.put_object(Bucket=bucket, Key="s", Body=data, Metadata={"a": "1"}, ContentType="text/x", Tagging="t=1")
    url = f"s3://{bucket}"
    server.tool("aws", "s3", "cp", f"{url}/s", f"{url}/aws")
    server.tool("aws", "s3", "mv", f"{url}/aws", f"{url}/dir/aws")
    cutoff = ("--s3-copy-cutoff", "5M")
    server.tool("rclone", "copyto", f"s:{bucket}/s", f"s:{bucket}/rclone", *cutoff)
    server.tool("rclone", "moveto", f"s:{bucket}/rclone", f"s:{bucket}/dir/rclone", *cutoff)
    keys = [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert_equal(keys, ["dir/aws", "dir/rclone", "s"], "keys after the copies and moves")
    for key in keys[:2]:
        got = s3.get_object(Bucket=bucket, Key=key)
        assert_equal(got["Body"].read() == data, True, f"content of {key} matches")
        # awscli v1 does not copy metadata in a multipart copy.
        assert_equal(
            key == "dir/aws" or (got["ContentType"], got["Metadata"]["a"]) == ("text/x", "1"),
            True,
            f"content type and metadata of {key} are preserved",
        )
        assert_equal("-" in got["ETag"], True, f"{key} was copied in parts: {got['ETag']}")
    assert_equal("Uploads" in s3.list_multipart_uploads(Bucket=bucket), False, "uploads left open")
