"""CopyObject: content, directives, preconditions and error codes."""

import base64
import hashlib

import pytest

from harness import KIB, MIB, assert_equal, assert_error, body, crc32, sha256
from harness.s3 import FUTURE, PAST, get_tags, put, set_versioning, versioned_bucket

pytestmark = [pytest.mark.smoke, pytest.mark.also_on_cluster]


def test_copy_preserves_content_at_every_size(server):
    s3 = server.client()
    bucket, other = server.bucket(s3), server.bucket(s3)
    for size in (0, 1, 128 * KIB, 128 * KIB + 1, MIB, 5 * MIB + 3):
        data = body("copy", size)
        s3.put_object(Bucket=bucket, Key=f"dir/ü {size}+", Body=data)
        result = s3.copy_object(Bucket=other, Key=f"c{size}", CopySource={"Bucket": bucket, "Key": f"dir/ü {size}+"})
        assert_equal(result["CopyObjectResult"]["ETag"], f'"{hashlib.md5(data).hexdigest()}"', "ETag")
        assert_equal(
            "VersionId" in result or "CopySourceVersionId" in result,
            False,
            "the response has a version ID in an unversioned bucket",
        )
        got = s3.get_object(Bucket=other, Key=f"c{size}")
        assert_equal(sha256(got["Body"].read()), sha256(data), f"content of the {size}-byte copy")
        assert_equal(
            got["LastModified"].replace(microsecond=0),
            result["CopyObjectResult"]["LastModified"].replace(microsecond=0),
            "LastModified of the copy",
        )


def test_directives_select_metadata_and_tags(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    source = {"Bucket": bucket, "Key": "s"}
    s3.put_object(
        Bucket=bucket,
        Key="s",
        Body=b"x",
        ContentType="text/a",
        CacheControl="no-store",
        Metadata={"a": "1"},
        Tagging="t=1",
    )
    new = {"ContentType": "text/b", "Metadata": {"b": "2"}, "Tagging": "u=2"}

    def copy_and_head(**kwargs):
        s3.copy_object(Bucket=bucket, Key="c", CopySource=source, **kwargs)
        head = s3.head_object(Bucket=bucket, Key="c")
        return head["ContentType"], head.get("CacheControl"), head["Metadata"], get_tags(s3, bucket, "c")

    old = ("text/a", "no-store", {"a": "1"}, {"t": "1"})
    assert_equal(copy_and_head(), old, "attributes of a copy without directives")
    assert_equal(copy_and_head(**new), old, "attributes of a copy with new values but no directives")
    assert_equal(
        copy_and_head(MetadataDirective="COPY", TaggingDirective="COPY", **new),
        old,
        "attributes of a copy with COPY directives",
    )
    assert_equal(
        copy_and_head(MetadataDirective="REPLACE", **new),
        ("text/b", None, {"b": "2"}, {"t": "1"}),
        "attributes of a copy with replaced metadata",
    )
    assert_equal(
        copy_and_head(TaggingDirective="REPLACE", **new),
        old[:3] + ({"u": "2"},),
        "attributes of a copy with replaced tags",
    )
    assert_equal(
        copy_and_head(TaggingDirective="REPLACE"), old[:3] + ({},), "attributes of a copy with tags replaced by none"
    )
    assert_equal(
        copy_and_head(MetadataDirective="REPLACE"),
        ("binary/octet-stream", None, {}, {"t": "1"}),
        "attributes of a copy with metadata replaced by none",
    )
    assert_error("InvalidArgument", s3.copy_object, Bucket=bucket, Key="c", CopySource=source, MetadataDirective="KEEP")
    assert_error("InvalidArgument", s3.copy_object, Bucket=bucket, Key="c", CopySource=source, TaggingDirective="KEEP")
    s3.copy_object(Bucket=bucket, Key="c", CopySource=source, StorageClass="REDUCED_REDUNDANCY")
    assert_equal(
        s3.head_object(Bucket=bucket, Key="c")["StorageClass"], "REDUCED_REDUNDANCY", "storage class of the copy"
    )


def test_copy_to_itself_must_change_something(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    source = {"Bucket": bucket, "Key": "k"}
    data = body("self", 300 * KIB)
    s3.put_object(Bucket=bucket, Key="k", Body=data, Metadata={"a": "1"})
    for params in ({}, {"TaggingDirective": "REPLACE", "Tagging": "a=b"}, {"Metadata": {"b": "2"}}):
        response = assert_error("InvalidRequest", s3.copy_object, Bucket=bucket, Key="k", CopySource=source, **params)
        assert_equal(
            response["Error"]["Message"],
            "This copy request is illegal because it is trying to copy an object to itself without changing the "
            "object's metadata, storage class, website redirect location or encryption attributes.",
            "error message",
        )
    s3.copy_object(Bucket=bucket, Key="k", CopySource=source, MetadataDirective="REPLACE", Metadata={"b": "2"})
    got = s3.get_object(Bucket=bucket, Key="k")
    assert_equal(
        (got["Metadata"], got["Body"].read() == data), ({"b": "2"}, True), "metadata and content after copying in place"
    )
    s3.copy_object(Bucket=bucket, Key="k", CopySource=source, StorageClass="REDUCED_REDUNDANCY")
    got = s3.get_object(Bucket=bucket, Key="k")
    assert_equal(
        (got["StorageClass"], got["Body"].read() == data),
        ("REDUCED_REDUNDANCY", True),
        "storage class and content after copying in place",
    )


def test_copy_enforces_source_and_destination_preconditions(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    source = {"Bucket": bucket, "Key": "s"}
    etag = s3.put_object(Bucket=bucket, Key="s", Body=b"x")["ETag"]

    def copy(key="c", **params):
        return s3.copy_object(Bucket=bucket, Key=key, CopySource=source, **params)

    for params in (
        {"CopySourceIfMatch": etag},
        {"CopySourceIfNoneMatch": '"0"'},
        {"CopySourceIfModifiedSince": PAST},
        {"CopySourceIfUnmodifiedSince": FUTURE},
        {"CopySourceIfMatch": etag, "CopySourceIfUnmodifiedSince": PAST},
    ):
        copy(**params)
    for params in (
        {"CopySourceIfMatch": '"0"'},
        {"CopySourceIfNoneMatch": etag},
        {"CopySourceIfUnmodifiedSince": PAST},
        {"CopySourceIfNoneMatch": etag, "CopySourceIfModifiedSince": PAST},
    ):
        assert_error("PreconditionFailed", copy, key="never", **params)
    assert_error("PreconditionFailed", copy, IfNoneMatch="*")
    assert_error("PreconditionFailed", copy, IfMatch='"0"')
    copy(IfMatch=etag)
    copy(key="fresh", IfNoneMatch="*")
    assert_error("NoSuchKey", copy, key="never", IfMatch=etag)
    assert_error("NoSuchKey", s3.copy_object, Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "never"})
    assert_error(
        "NoSuchBucket", s3.copy_object, Bucket=bucket, Key="c", CopySource={"Bucket": "never-made", "Key": "s"}
    )
    assert_error("NoSuchBucket", s3.copy_object, Bucket="never-made", Key="c", CopySource=source)
    assert_error("InvalidArgument", s3.copy_object, Bucket=bucket, Key="c", CopySource="no-key")


def test_versions_are_copied_by_their_ids(server):
    s3 = server.client()
    bucket, plain = versioned_bucket(server, s3), server.bucket(s3)
    old = put(s3, bucket, "k", b"old")
    new = put(s3, bucket, "k", b"new")
    result = s3.copy_object(Bucket=plain, Key="c", CopySource={"Bucket": bucket, "Key": "k"})
    assert_equal(
        (result["CopySourceVersionId"], "VersionId" in result),
        (new, False),
        "version IDs when copying the current version",
    )
    result = s3.copy_object(Bucket=plain, Key="c", CopySource={"Bucket": bucket, "Key": "k", "VersionId": old})
    assert_equal(result["CopySourceVersionId"], old, "source version ID when copying an older version")
    assert_equal(s3.get_object(Bucket=plain, Key="c")["Body"].read(), b"old", "content of the copied older version")
    back = s3.copy_object(Bucket=bucket, Key="k", CopySource={"Bucket": bucket, "Key": "k", "VersionId": old})
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["VersionId"],
        back["VersionId"],
        "current version ID after restoring an older version",
    )
    assert_equal(
        len(s3.list_object_versions(Bucket=bucket)["Versions"]),
        3,
        "number of versions after restoring an older version",
    )
    assert_error(
        "NoSuchVersion",
        s3.copy_object,
        Bucket=plain,
        Key="c",
        CopySource={"Bucket": bucket, "Key": "other", "VersionId": old},
    )
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    assert_error("NoSuchKey", s3.copy_object, Bucket=plain, Key="c", CopySource={"Bucket": bucket, "Key": "k"})
    assert_error(
        "InvalidRequest",
        s3.copy_object,
        Bucket=plain,
        Key="c",
        CopySource={"Bucket": bucket, "Key": "k", "VersionId": marker},
    )
    set_versioning(s3, bucket, "Suspended")
    result = s3.copy_object(Bucket=bucket, Key="n", CopySource={"Bucket": plain, "Key": "c"})
    assert_equal(
        (result["VersionId"], "CopySourceVersionId" in result),
        ("null", False),
        "version IDs when copying into a bucket with versioning suspended",
    )


def test_checksums_are_copied_or_recomputed(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    data = body("sums", 200 * KIB)
    crc = crc32(data)
    sha = base64.b64encode(hashlib.sha256(data).digest()).decode()
    s3.put_object(Bucket=bucket, Key="s", Body=data, ChecksumAlgorithm="CRC32")
    source = {"Bucket": bucket, "Key": "s"}
    kept = s3.copy_object(Bucket=bucket, Key="c", CopySource=source)["CopyObjectResult"]
    assert_equal(
        (kept["ChecksumCRC32"], kept["ChecksumType"]), (crc, "FULL_OBJECT"), "checksum inherited from the source"
    )
    created = s3.copy_object(Bucket=bucket, Key="c", CopySource=source, ChecksumAlgorithm="SHA256")["CopyObjectResult"]
    assert_equal(
        (created["ChecksumSHA256"], "ChecksumCRC32" in created),
        (sha, False),
        "checksum recomputed with another algorithm",
    )
    got = s3.get_object(Bucket=bucket, Key="c", ChecksumMode="ENABLED")
    assert_equal((got["ChecksumSHA256"], got["Body"].read() == data), (sha, True), "checksum and content of the copy")


def test_tools_copy_and_move_on_the_server(server):
    s3 = server.client()
    bucket, data = server.bucket(s3), body("tools", 2 * MIB + 1)
    s3.put_object(Bucket=bucket, Key="s", Body=data, Metadata={"a": "1"})
    url = f"s3://{bucket}"
    server.tool("aws", "s3", "cp", f"{url}/s", f"{url}/aws")
    server.tool("aws", "s3", "mv", f"{url}/aws", f"{url}/dir/aws")
    server.tool("s5cmd", "cp", f"{url}/s", f"{url}/s5cmd")
    server.tool("s5cmd", "mv", f"{url}/s5cmd", f"{url}/dir/s5cmd")
    server.tool("rclone", "copyto", f"s:{bucket}/s", f"s:{bucket}/rclone")
    server.tool("rclone", "moveto", f"s:{bucket}/rclone", f"s:{bucket}/dir/rclone")
    keys = [item["Key"] for item in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert_equal(keys, ["dir/aws", "dir/rclone", "dir/s5cmd", "s"], "keys after the copies and moves")
    for key in keys:
        assert_equal(s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data, True, f"content of {key} matches")
