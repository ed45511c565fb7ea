"""Tags, attributes and ACLs of objects, through boto3."""

import pytest

from harness import KIB, MIB, assert_equal, assert_error, body, crc32
from harness.s3 import get_tags, put, set_versioning, versioned_bucket

pytestmark = [pytest.mark.smoke, pytest.mark.also_on_cluster]


def tag_set(pairs):
    return {"TagSet": [{"Key": key, "Value": value} for key, value in pairs.items()]}


def test_tagging_leaves_content_and_metadata_unchanged(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    for size in (0, 100, 300 * KIB, 3 * MIB):
        key, data = f"k{size}", body("tags", size)
        s3.put_object(Bucket=bucket, Key=key, Body=data, Metadata={"a": "b"}, Tagging="one=1&two=%C3%BC+x")
        before = s3.head_object(Bucket=bucket, Key=key)
        assert_equal(get_tags(s3, bucket, key), {"one": "1", "two": "ü x"}, "tags set by x-amz-tagging")
        assert_equal(before["ResponseMetadata"]["HTTPHeaders"]["x-amz-tagging-count"], "2", "x-amz-tagging-count")
        result = s3.put_object_tagging(Bucket=bucket, Key=key, Tagging=tag_set({"three": "", "ü/=+&": "v"}))
        assert_equal("VersionId" in result, False, "PutObjectTagging returns a version ID in an unversioned bucket")
        assert_equal(get_tags(s3, bucket, key), {"three": "", "ü/=+&": "v"}, "tags after PutObjectTagging")
        got = s3.get_object(Bucket=bucket, Key=key)
        assert_equal(
            got["Body"].read() == data, True, f"content of the {size}-byte object matches after PutObjectTagging"
        )
        for name in ("ETag", "LastModified", "ContentLength", "Metadata", "ContentType"):
            assert_equal(got[name], before[name], name)
        s3.delete_object_tagging(Bucket=bucket, Key=key)
        assert_equal(get_tags(s3, bucket, key), {}, "tags after DeleteObjectTagging")
        head = s3.head_object(Bucket=bucket, Key=key)
        assert_equal(
            "x-amz-tagging-count" in head["ResponseMetadata"]["HTTPHeaders"],
            False,
            "HEAD returns x-amz-tagging-count without tags",
        )
        assert_equal(
            s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data,
            True,
            f"content of the {size}-byte object matches after DeleteObjectTagging",
        )


def test_invalid_tags_get_exact_codes(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="kept=1")
    for code, pairs in [
        ("BadRequest", {f"k{number}": "" for number in range(11)}),
        ("InvalidTag", {"k" * 129: ""}),
        ("InvalidTag", {"k": "v" * 257}),
        ("InvalidTag", {"aws:k": "v"}),
    ]:
        assert_error(code, s3.put_object_tagging, Bucket=bucket, Key="k", Tagging=tag_set(pairs))
    twice = {"TagSet": [{"Key": "a", "Value": "1"}, {"Key": "a", "Value": "2"}]}
    assert_error("InvalidTag", s3.put_object_tagging, Bucket=bucket, Key="k", Tagging=twice)
    assert_error("InvalidArgument", s3.put_object, Bucket=bucket, Key="k", Body=b"y", Tagging="a=%zz")
    response = server.signed_request(
        "PUT", f"/{bucket}/k", bytes(100_000), {"x-amz-decoded-content-length": "1"}, "tagging"
    )
    assert_equal(b"EntityTooLarge" in response[2], True, f"oversized tags with a false decoded length: {response}")
    for call, params in (
        (s3.get_object_tagging, {}),
        (s3.delete_object_tagging, {}),
        (s3.put_object_tagging, {"Tagging": tag_set({})}),
    ):
        assert_error("NoSuchKey", call, Bucket=bucket, Key="never", **params)
        assert_error("NoSuchBucket", call, Bucket="never-made", Key="k", **params)
    assert_equal(get_tags(s3, bucket, "k"), {"kept": "1"}, "tags after rejected requests")


def test_each_version_has_its_own_tags(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    put(s3, bucket, "k", b"null", Tagging="v=null")
    set_versioning(s3, bucket, "Enabled")
    first = put(s3, bucket, "k", body("t", 200 * KIB), Tagging="v=1")
    last = put(s3, bucket, "k", b"last")
    result = s3.put_object_tagging(Bucket=bucket, Key="k", VersionId=first, Tagging=tag_set({"v": "one"}))
    assert_equal(result["VersionId"], first, "x-amz-version-id")
    s3.put_object_tagging(Bucket=bucket, Key="k", VersionId="null", Tagging=tag_set({"v": "nil"}))
    assert_equal(
        s3.put_object_tagging(Bucket=bucket, Key="k", Tagging=tag_set({"v": "cur"}))["VersionId"],
        last,
        "version ID when tagging the current version",
    )
    for version, value in ((first, "one"), ("null", "nil"), (last, "cur")):
        assert_equal(get_tags(s3, bucket, "k", VersionId=version), {"v": value}, version)
    listed = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert_equal(
        [(item["VersionId"], item["IsLatest"]) for item in listed],
        [(last, True), (first, False), ("null", False)],
        "versions after changing tags",
    )
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k", VersionId=first)["Body"].read() == body("t", 200 * KIB),
        True,
        "content of the tagged version matches",
    )
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    assert_error("NoSuchKey", s3.get_object_tagging, Bucket=bucket, Key="k")
    assert_error("MethodNotAllowed", s3.get_object_tagging, Bucket=bucket, Key="k", VersionId=marker)
    assert_error("NoSuchKey", s3.put_object_tagging, Bucket=bucket, Key="k", Tagging=tag_set({"a": "b"}))
    assert_error(
        "MethodNotAllowed", s3.put_object_tagging, Bucket=bucket, Key="k", VersionId=marker, Tagging=tag_set({})
    )
    s3.delete_object_tagging(Bucket=bucket, Key="k", VersionId=first)
    assert_equal(get_tags(s3, bucket, "k", VersionId=first), {}, "tags of a version after DeleteObjectTagging")
    s3.delete_object(Bucket=bucket, Key="k", VersionId=first)
    assert_error("NoSuchVersion", s3.get_object_tagging, Bucket=bucket, Key="k", VersionId=first)


def test_get_object_attributes_returns_the_requested_fields(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    data = body("attributes", 5 * KIB)
    created = s3.put_object(
        Bucket=bucket, Key="k", Body=data, ChecksumAlgorithm="CRC32", StorageClass="REDUCED_REDUNDANCY"
    )
    attributes = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
    result = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=attributes)
    crc = crc32(data)
    assert_equal(
        {name: result.get(name) for name in attributes},
        {
            "ETag": created["ETag"].strip('"'),
            "Checksum": {"ChecksumCRC32": crc, "ChecksumType": "FULL_OBJECT"},
            "ObjectParts": None,
            "StorageClass": "REDUCED_REDUNDANCY",
            "ObjectSize": len(data),
        },
        "all object attributes",
    )
    assert_equal(
        (result["VersionId"], "LastModified" in result),
        (created["VersionId"], True),
        "VersionId and presence of LastModified",
    )
    one = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=["ObjectSize"])
    assert_equal(
        [name for name in attributes if name in one],
        ["ObjectSize"],
        "attributes returned when only ObjectSize is requested",
    )
    assert_error("NoSuchKey", s3.get_object_attributes, Bucket=bucket, Key="never", ObjectAttributes=attributes)
    assert_error("InvalidArgument", s3.get_object_attributes, Bucket=bucket, Key="k", ObjectAttributes=["Colour"])
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    assert_error("NoSuchKey", s3.get_object_attributes, Bucket=bucket, Key="k", ObjectAttributes=attributes)
    assert_error(
        "MethodNotAllowed",
        s3.get_object_attributes,
        Bucket=bucket,
        Key="k",
        VersionId=marker,
        ObjectAttributes=attributes,
    )
    result = s3.get_object_attributes(Bucket=bucket, Key="k", VersionId=created["VersionId"], ObjectAttributes=["ETag"])
    assert_equal(result["ETag"], created["ETag"].strip('"'), "ETag attribute of a noncurrent version")


def test_put_acl_accepts_only_private(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    version = put(s3, bucket, "k", b"x")
    grants = s3.get_object_acl(Bucket=bucket, Key="k")["Grants"]
    assert_equal([grant["Permission"] for grant in grants], ["FULL_CONTROL"], "permissions in the object ACL")
    assert_equal(s3.get_bucket_acl(Bucket=bucket)["Grants"], grants, "grants in the bucket ACL")
    s3.put_object_acl(Bucket=bucket, Key="k", ACL="private")
    s3.put_object_acl(Bucket=bucket, Key="k", VersionId=version, ACL="private")
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    policy = s3.get_object_acl(Bucket=bucket, Key="k")
    s3.put_object_acl(Bucket=bucket, Key="k", AccessControlPolicy={name: policy[name] for name in ("Owner", "Grants")})
    s3.put_bucket_acl(Bucket=bucket, AccessControlPolicy={name: policy[name] for name in ("Owner", "Grants")})
    assert_error("NotImplemented", s3.put_object_acl, Bucket=bucket, Key="k", ACL="public-read")
    assert_error("NotImplemented", s3.put_bucket_acl, Bucket=bucket, ACL="public-read")
    assert_error("NoSuchKey", s3.get_object_acl, Bucket=bucket, Key="never")
    assert_error("NoSuchKey", s3.put_object_acl, Bucket=bucket, Key="never", ACL="private")
    assert_error("NoSuchBucket", s3.put_bucket_acl, Bucket="never-made", ACL="private")
    s3.delete_bucket_website(Bucket=bucket)
    assert_error("NoSuchBucket", s3.delete_bucket_website, Bucket="never-made")


def test_delete_bucket_tagging_affects_only_that_bucket(server):
    s3 = server.client()
    bucket, other, expected = server.bucket(s3), server.bucket(s3), tag_set({"of": "bucket"})
    assert_equal(
        assert_error("NoSuchTagSet", s3.get_bucket_tagging, Bucket=bucket)["ResponseMetadata"]["HTTPStatusCode"],
        404,
        "status of GetBucketTagging without tags",
    )
    s3.put_object(Bucket=bucket, Key="k", Body=b"", Tagging="of=object")
    for name in (bucket, other):
        s3.put_bucket_tagging(Bucket=name, Tagging=expected)
    assert_equal(s3.get_bucket_tagging(Bucket=bucket)["TagSet"], expected["TagSet"], "bucket tags")
    for label in ("deleted", "deleted again"):
        assert_equal(s3.delete_bucket_tagging(Bucket=bucket)["ResponseMetadata"]["HTTPStatusCode"], 204, label)
        assert_equal(
            assert_error("NoSuchTagSet", s3.get_bucket_tagging, Bucket=bucket)["ResponseMetadata"]["HTTPStatusCode"],
            404,
            label,
        )
    assert_equal(
        (s3.get_bucket_tagging(Bucket=other)["TagSet"], get_tags(s3, bucket, "k")),
        (expected["TagSet"], {"of": "object"}),
        "tags of another bucket and of an object",
    )
    assert_error("NoSuchBucket", s3.delete_bucket_tagging, Bucket="never-made")
