"""A copy of a multipart object has the parts of its source, and clients' copies stay on the drives."""

from collections.abc import Iterator
from typing import Any

import pytest

from harness import MIB, Server, assert_error, body, shard_files, wait_until
from harness.bulk import BulkApi, job_request
from harness.cli import ALIAS, client
from harness.copies import MULTIPART, Shape, copy_path, count_uploads, counted_paths
from harness.encryption import md5_etag
from harness.events import Receiver, event_rule, put_event_rules, summarize
from harness.healing import PUBLIC_METRICS
from harness.iam import admin, new_policy, new_user, statement
from harness.migration import Migration
from harness.multipart import PART, complete_upload, create_upload, upload_parts
from harness.object_lock import assert_protected, lock_params, locked_bucket, set_default
from harness.replication import add_rule, wait_equal
from harness.s3 import get_tags, list_keys, versioned_bucket
from harness.scenarios.admin import QUOTA_EXCEEDED

REPLACE = {"MetadataDirective": "REPLACE", "Metadata": {"new": "1"}}


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server(variables=dict(PUBLIC_METRICS)) as server:
        yield server


def describe(s3: Any, bucket: str, key: str) -> list[Any]:
    """Returns everything that shows the parts of an object."""
    at = {"Bucket": bucket, "Key": key}
    names = ["ETag", "Checksum", "ObjectParts", "ObjectSize"]
    found = [s3.get_object_attributes(**at, ObjectAttributes=names), s3.get_object(**at, ChecksumMode="ENABLED")]
    found += [s3.get_object(**at, PartNumber=number, ChecksumMode="ENABLED") for number in (1, 2)]
    for response in found:
        response |= {"Body": md5_etag(response["Body"].read())} if "Body" in response else {}
        response |= dict.fromkeys(["ResponseMetadata", "LastModified", "Metadata"])
    return found


@pytest.mark.parametrize("algorithm", ["CRC32", "SHA256"])
@pytest.mark.parametrize("last", [b"end", b""])
def test_copy_has_the_parts_etag_and_checksums_of_its_source_on_every_path(node, algorithm, last):
    s3, bucket = node.client(), node.bucket()
    Shape({1: body(1, PART), 2: body(2, PART + 1), 7: last}).put(s3, bucket, "k", algorithm)
    expected = describe(s3, bucket, "k")
    for key, params, path in [
        ("copy", {}, "on_drives"),
        ("reduced", {"StorageClass": "REDUCED_REDUNDANCY"}, "streamed"),
        ("k", {}, "in_place"),
    ]:
        at = {"Bucket": bucket, "Key": key, "CopySource": f"{bucket}/k"}
        assert copy_path(node, s3, **at, **REPLACE, **params)[0] == path
        found = describe(s3, bucket, key)
        for response in found:
            response.pop("StorageClass", None)
        assert found == expected, path
    assert count_uploads(node, bucket) == 0


def test_copy_has_one_part_if_it_needs_a_checksum_of_the_whole_data(node):
    s3, bucket = node.client(), node.bucket()
    MULTIPART.put(s3, bucket, "composite")
    MULTIPART.put(s3, bucket, "full", ChecksumType="FULL_OBJECT")
    for source, path, etag in [
        ("composite", "streamed", md5_etag(MULTIPART.data)),
        ("full", "on_drives", MULTIPART.etag),
    ]:
        at = {"Bucket": bucket, "Key": "copy"}
        assert copy_path(node, s3, **at, CopySource=f"{bucket}/{source}", ChecksumAlgorithm="CRC32")[0] == path
        # The SDK verifies this checksum.
        got = s3.get_object(**at, ChecksumMode="ENABLED")
        assert (got["Body"].read(), got["ETag"], got["ChecksumType"]) == (MULTIPART.data, etag, "FULL_OBJECT")


def test_copy_of_an_object_without_a_checksum_gains_one_on_the_drives(node):
    s3, bucket = node.client(), node.bucket()
    upload = create_upload(s3, bucket, "none")
    parts = upload_parts(s3, bucket, "none", upload, MULTIPART.parts, ChecksumAlgorithm="SHA1")
    complete_upload(s3, bucket, "none", upload, [{name: it[name] for name in ("PartNumber", "ETag")} for it in parts])
    plain = node.client(request_checksum_calculation="when_required")
    plain.put_object(Bucket=bucket, Key="whole", Body=MULTIPART.data)
    assert copy_path(node, s3, Bucket=bucket, Key="copy", CopySource=f"{bucket}/none")[0] == "on_drives"
    copy, whole = (plain.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED") for key in ("copy", "whole"))
    assert copy["ChecksumCRC64NVME"] == whole["ChecksumCRC64NVME"]


def test_copy_is_one_write_with_conditions_and_an_event():
    with Receiver("Main") as receiver, Server(variables=receiver.variables()) as server:
        s3, bucket = server.client(), server.bucket()
        MULTIPART.put(s3, bucket, "k", Metadata={"old": "1"}, Tagging="a=1")
        put_event_rules(s3, bucket, event_rule(receiver.arn, ["s3:ObjectCreated:*"]))
        at = {"Bucket": bucket, "Key": "copy", "CopySource": f"{bucket}/k"}
        s3.copy_object(**at, IfNoneMatch="*")
        for condition in ({"IfNoneMatch": "*"}, {"IfMatch": '"0"'}):
            assert_error("PreconditionFailed", s3.copy_object, **at, **condition)
        assert s3.head_object(Bucket=bucket, Key="copy")["Metadata"] == {"old": "1"}
        assert get_tags(s3, bucket, "copy") == {"a": "1"}
        s3.copy_object(**at, IfMatch=MULTIPART.etag)
        assert summarize(receiver.wait_for(bucket, 2)) == [("Copy", "copy")] * 2
        wait_until("two objects have files", lambda: len(shard_files(*server.drives)) == 16)
        assert count_uploads(server, bucket) == 0


def test_copy_gets_its_own_lock_and_leaves_that_of_its_source(node):
    s3 = node.client()
    bucket = locked_bucket(node, s3)
    source = MULTIPART.put(s3, bucket, "k", **lock_params("COMPLIANCE"))["VersionId"]
    at = {"Bucket": bucket, "Key": "k"}

    def copy(**params: Any) -> dict[str, str]:
        path, response = copy_path(node, s3, **at, CopySource={**at, "VersionId": source}, **params)
        assert (path, response["CopySourceVersionId"]) == ("on_drives", source)
        return {**at, "VersionId": response["VersionId"]}

    s3.delete_object(**copy())
    held = copy(ObjectLockLegalHoldStatus="ON")
    set_default(s3, bucket, Mode="COMPLIANCE", Days=1)
    for version in (held, copy(), {**at, "VersionId": source}):
        assert_protected(s3, version, MULTIPART.data)


def test_copy_needs_only_the_rights_of_a_single_write_and_gets_its_own_acl(node):
    s3, bucket = node.client(), node.bucket(ObjectOwnership="ObjectWriter")
    MULTIPART.put(s3, bucket, "k", ACL="public-read")
    _, user = new_user(node, new_policy(node, statement("Allow", ["s3:GetObject", "s3:PutObject"], f"{bucket}/*")))
    for key, path in (("copy", "on_drives"), ("k", "in_place")):
        at = {"Bucket": bucket, "Key": key, "CopySource": f"{bucket}/k", **REPLACE}
        assert copy_path(node, user, **at)[0] == path
        assert node.raw_request("HEAD", f"/{bucket}/{key}")[0] == 403
        assert copy_path(node, s3, **at, ACL="public-read")[0] == path
        assert node.raw_request("HEAD", f"/{bucket}/{key}")[0] == 200


def test_copy_is_charged_once_and_a_copy_onto_itself_not_at_all(node):
    s3, origin, bucket = node.client(), node.bucket(), node.bucket()
    MULTIPART.put(s3, origin, "k")
    admin(node).bucket_quota_set(bucket, len(MULTIPART.data) + MIB)
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{origin}/k")
    at = {"Bucket": bucket, "Key": "other", "CopySource": f"{bucket}/k"}
    assert_error(QUOTA_EXCEEDED, s3.copy_object, **at)
    part = {"UploadId": create_upload(s3, bucket, "other"), "PartNumber": 1, "CopySourceRange": f"bytes=0-{PART}"}
    assert_error(QUOTA_EXCEEDED, s3.upload_part_copy, **at, **part)
    assert copy_path(node, s3, **at | {"Key": "k"}, **REPLACE)[0] == "in_place"
    assert list_keys(s3, bucket) == ["k"]


@pytest.mark.slow
def test_clients_copy_on_the_drives_and_verify_the_result(node):
    s3, bucket, mc, data = node.client(), node.bucket(), client(node), body("clients", 17 * MIB)
    file, url, remote = mc.home / "file", f"s3://{bucket}", f"{ALIAS}/{bucket}"
    file.write_bytes(data)
    node.tool("aws", "s3", "cp", file, f"{url}/k")
    etag = s3.head_object(Bucket=bucket, Key="k")["ETag"]
    destination = {"bucket": bucket, "stripPrefix": "", "prefix": "job/", "overwrite": False}
    with counted_paths(node) as paths:
        s3.copy({"Bucket": bucket, "Key": "k"}, bucket, "boto3")
        node.tool("aws", "s3", "mv", f"{url}/boto3", f"{url}/aws")
        node.tool("rclone", "moveto", f"s:{bucket}/aws", f"s:{bucket}/rclone")
        mc("mv", f"{remote}/rclone", f"{remote}/sarsen")
        BulkApi(node).run(job_request(bucket, "move", ["sarsen"], destination=destination), written=1)
    # Three parts for boto3, the AWS CLI and the job, and one request for each of the others.
    assert paths == {"on_drives": 11}
    assert list_keys(s3, bucket) == ["job/sarsen", "k"]
    assert s3.head_object(Bucket=bucket, Key="job/sarsen")["ETag"] == etag
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/k")
    for key in ("job/sarsen", "copy"):
        node.tool("aws", "s3", "cp", "--checksum-mode", "ENABLED", f"{url}/{key}", mc.home / "aws")
        node.tool("rclone", "copyto", "--ignore-times", f"s:{bucket}/{key}", mc.home / "rclone")
        assert (mc.home / "aws").read_bytes() == (mc.home / "rclone").read_bytes() == data
        assert mc.raw("cat", f"{remote}/{key}") == data


@pytest.mark.slow
def test_client_copies_a_large_object_in_one_request(node):
    s3, bucket, mc = node.client(), node.bucket(), client(node)
    with open(mc.home / "large", "wb") as file:
        file.truncate(129 * MIB)
    mc("cp", "large", f"{ALIAS}/{bucket}/k")
    with counted_paths(node) as paths:
        mc("cp", f"{ALIAS}/{bucket}/k", f"{ALIAS}/{bucket}/copy")
    assert paths == {"on_drives": 1}
    assert len({s3.head_object(Bucket=bucket, Key=key)["ETag"] for key in ("k", "copy")}) == 1
    mc("rm", f"{ALIAS}/{bucket}/k", f"{ALIAS}/{bucket}/copy")


@pytest.mark.slow
def test_copies_are_replicated_and_migrated():
    with Server(1) as source, Server(1) as replica, Server(1) as new:
        s3, bucket, plain = source.client(), versioned_bucket(source, source.client()), source.bucket()
        MULTIPART.put(s3, plain, "k", "SHA256")
        s3.copy_object(Bucket=plain, Key="k", CopySource=f"{plain}/k", **REPLACE)
        for key, mode in (("s3", "AES256"), ("kms", "aws:kms")):
            s3.copy_object(Bucket=bucket, Key=key, CopySource=f"{plain}/k", ServerSideEncryption=mode)
        assert Migration(source, new).migrate()[1] == []
        for name, key in ((plain, "k"), (bucket, "s3"), (bucket, "kms")):
            got = new.client().get_object(Bucket=name, Key=key)
            assert (got["Body"].read(), got["ETag"]) == (MULTIPART.data, s3.head_object(Bucket=name, Key=key)["ETag"])

        target = versioned_bucket(replica, replica.client())
        add_rule(source, bucket, replica, target)
        s3.copy_object(Bucket=bucket, Key="copy of a copy", CopySource=f"{bucket}/s3")
        wait_equal((s3, bucket), (replica.client(), target))
