"""Inbound replication and imports: requests in MinIO's replication protocol."""

import re
from datetime import UTC, datetime

import pytest

from harness import MIB, assert_error, body, sign, wait_until
from harness.foreign import ETAG, Foreign, at, replication_user, retention, tags
from harness.iam import SECRET, new_policy, new_user, statement
from harness.lifecycle import EXPIRY_SECONDS, put_rules, rule
from harness.object_lock import assert_protected, locked_bucket
from harness.s3 import get_tags, list_keys, put, versioned_bucket

pytestmark = pytest.mark.also_on_cluster

SSE = "x-amz-server-side-encryption"
ALLOW_ALL = statement("Allow", ["s3:*", "s3:Replicate*"], "*")


def paged_ids(s3, bucket):
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, PaginationConfig={"PageSize": 1})
    return [entry["VersionId"] for page in pages for entry in page.get("Versions", []) + page.get("DeleteMarkers", [])]


def test_versions_keep_their_identity_and_order_whatever_their_arrival(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    oldest, marker, older, newest = (Foreign(server, bucket, at(nanos)) for nanos in range(4))
    assert [newest.put(b"newest"), oldest.put(b"oldest"), older.put(b"older"), marker.mark()] == [200, 200, 200, 204]
    assert [newest.put(b"again"), marker.mark()] == [412, 204]
    assert Foreign(server, bucket, at(0, 2021), newest.id).put() == 409
    assert paged_ids(s3, bucket) == [newest.id, older.id, marker.id, oldest.id]

    current = s3.get_object(Bucket=bucket, Key="k")
    assert (current["Body"].read(), current["VersionId"], current["ETag"]) == (b"newest", newest.id, f'"{ETAG}"')
    assert current["LastModified"] == datetime(2020, 1, 2, 3, 4, 5, tzinfo=UTC)
    assert current["ReplicationStatus"] == "REPLICA"
    assert s3.get_object(**oldest.params)["Body"].read() == b"oldest"

    assert newest.remove({"x-sarsen-source-version-mtime": at(0, 2021)}) == 204
    assert paged_ids(s3, bucket)[0] == newest.id, "a version with another time is unrelated"
    assert [newest.remove(), newest.remove()] == [204, 204]
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"older"
    s3.delete_object(**older.params)
    assert list_keys(s3, bucket) == []
    local = put(s3, bucket, "k", b"local", IfNoneMatch="*")
    assert paged_ids(s3, bucket) == [local, marker.id, oldest.id]


def test_lifecycle_keeps_the_newest_versions_not_the_last_to_arrive(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    versions = [Foreign(server, bucket, at(0, year)) for year in (2022, 2023, 2020, 2021)]
    assert [version.put() for version in versions] == [200] * 4
    put_rules(s3, bucket, rule("keep one", NoncurrentVersionExpiration={"NewerNoncurrentVersions": 1}))
    wait_until("two versions remain", lambda: len(paged_ids(s3, bucket)) == 2, EXPIRY_SECONDS)
    assert paged_ids(s3, bucket) == [versions[1].id, versions[0].id]


def test_import_into_an_unversioned_bucket_keeps_the_newest_null_version(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    for year, status in [(2020, 200), (2019, 412), (2020, 412), (2021, 200)]:
        assert Foreign(server, bucket, at(0, year), "null", replica=False).put(str(year).encode()) == status
    found = s3.get_object(Bucket=bucket, Key="k")
    assert (found["Body"].read(), found["LastModified"].year, found["ETag"]) == (b"2021", 2021, f'"{ETAG}"')
    assert "ReplicationStatus" not in found
    assert [Foreign(server, bucket, at(0)).put(), Foreign(server, bucket, at(0), "null").mark()] == [400, 400]


@pytest.mark.parametrize("encryption", [{SSE: "AES256"}, {SSE: "aws:kms"}])
def test_multipart_and_encrypted_versions_keep_their_etag(server, encryption):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    single, multipart, data = Foreign(server, bucket, at(2)), Foreign(server, bucket, at(1)), body(1, MIB)
    assert single.put(data, encryption) == 200
    created = multipart.send("POST", encryption, query=f"uploads=&versionId={multipart.id}")[2]
    upload = re.search("<UploadId>(.*)</UploadId>", created.decode())[1]
    part = s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=1, Body=data)
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    assert_error(
        "InvalidRequest", s3.complete_multipart_upload, Bucket=bucket, Key="k", UploadId=upload, MultipartUpload=parts
    )
    listed_part = f"<Part><PartNumber>1</PartNumber><ETag>{part['ETag']}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{listed_part}</CompleteMultipartUpload>"
    identity = {"x-minio-source-mtime": multipart.mtime, "x-minio-source-etag": f"{ETAG}-3"}
    for _ in ("first", "repeated"):
        assert multipart.send("POST", identity, document.encode(), f"uploadId={upload}")[0] == 200
    assert multipart.send("POST", identity, query=f"uploads=&versionId={multipart.id}")[0] == 412

    listed = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert [(it["VersionId"], it["ETag"]) for it in listed] == [(single.id, f'"{ETAG}"'), (multipart.id, f'"{ETAG}-3"')]
    for version in (single, multipart):
        found = s3.get_object(**version.params)
        assert (found["Body"].read() == data, found.get("ServerSideEncryption")) == (True, encryption.get(SSE))
    assert s3.head_object(**multipart.params, PartNumber=1)["PartsCount"] == 1
    put(s3, bucket, "k", b"conditional", IfMatch=ETAG)


def test_tags_and_locks_merge_by_timestamp_and_never_weaken_compliance(server):
    s3 = server.client()
    bucket = locked_bucket(server, s3)
    version = Foreign(server, bucket, at(0))
    assert version.put(headers={**tags("a=1", at(1)), **retention("COMPLIANCE", at(0, 2021), at(1))}) == 200
    assert s3.head_object(**version.params)["ObjectLockRetainUntilDate"].year == 2021
    for headers, expected in [
        (tags("a=3", at(3)), {"a": "3"}),
        (tags("a=2", at(2)), {"a": "3"}),
        (tags("", at(3)), {}),
    ]:
        assert version.update(headers) == 200
        assert get_tags(s3, bucket, "k") == expected
    assert version.put(headers=tags("a=4", at(4))) == 412
    assert get_tags(s3, bucket, "k") == {"a": "4"}
    s3.put_object_tagging(**version.params, Tagging={"TagSet": [{"Key": "a", "Value": "local"}]})
    assert version.update(tags("a=5", at(5))) == 200
    assert get_tags(s3, bucket, "k") == {"a": "local"}

    removed = retention("", "", at(3))
    assert [version.update(retention("GOVERNANCE", at(0, 2200), at(2))), version.remove()] == [200, 403]
    assert version.update(removed) == 200
    assert "ObjectLockMode" not in s3.head_object(**version.params)
    assert version.update(retention("COMPLIANCE", at(0, 2200), at(4))) == 200
    for weaker in (retention("COMPLIANCE", at(0, 2199), at(5)), retention("", "", at(6))):
        assert version.update(weaker) == 200
    assert s3.head_object(**version.params)["ObjectLockRetainUntilDate"].year == 2200
    assert_protected(s3, version.params)
    assert paged_ids(s3, bucket) == [version.id]

    null = Foreign(server, bucket, at(0), "null", key="null")
    assert null.put(headers={"x-amz-object-lock-legal-hold": "ON"}) == 200
    newer = Foreign(server, bucket, at(0, 2021), "null", key="null")
    assert [newer.put(), newer.mark(), null.remove()] == [403, 403, 403]


def test_each_request_needs_its_replication_permission(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    for without, expected in [
        (None, [200, 200, 204, 204]),
        ("ReplicateObject", [403, 403, 204, 204]),
        ("ReplicateTags", [200, 403, 204, 204]),
        ("ReplicateDelete", [200, 200, 403, 403]),
        ("DeleteObject", [200, 200, 403, 403]),
    ]:
        credentials = {"user": replication_user(server, without), "secret": SECRET}
        version, marker = (Foreign(server, bucket, at(nanos), **credentials) for nanos in (1, 2))
        assert [version.put(), version.update(tags("a=b", at(3))), marker.mark(), version.remove()] == expected, without


def credentials_with(server, *statements):
    return {"user": new_user(server, new_policy(server, *statements))[0], "secret": SECRET}


def test_only_the_governance_retention_of_a_replica_yields_without_the_bypass_permission(server):
    bucket = locked_bucket(server)
    allow = statement("Allow", ["s3:*Object*", "s3:ReplicateObject"], "*")
    deny = statement("Deny", "s3:BypassGovernanceRetention", "*")
    for replica, statements, status in [(False, [allow], 403), (True, [allow], 200), (True, [allow, deny], 403)]:
        version = Foreign(server, bucket, at(0), replica=replica, **credentials_with(server, *statements))
        assert version.put(headers=retention("GOVERNANCE", at(0, 2200), at(1))) == 200
        version.headers["x-amz-replication-status"] = "REPLICA"
        assert version.update(retention("", "", at(2))) == status, (replica, statements)


def test_deny_of_the_ordinary_operation_applies(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    is_kept = {"StringEquals": {"s3:ExistingObjectTag/keep": "true"}}
    deny = statement("Deny", ["s3:DeleteObjectVersion", "s3:DeleteObjectTagging"], "*", Condition=is_kept)
    credentials = credentials_with(server, ALLOW_ALL, deny)
    for key, expected in [("true", [403, 403, 403, 403]), ("false", [200, 200, 204, 204])]:
        version, newer = (Foreign(server, bucket, at(0, year), "null", key, **credentials) for year in (2020, 2021))
        assert version.put(headers=tags(f"keep={key}", at(1))) == 200
        assert [version.update(tags("", at(2))), newer.put(), newer.mark(), newer.remove()] == expected


def test_replication_headers_must_be_signed(server):
    version = Foreign(server, versioned_bucket(server, server.client()), at(0))
    query = f"versionId={version.id}"
    signed = sign("PUT", server.address, version.path, query, {**version.headers, "x-minio-source-mtime": at(0)}, b"")
    for added, status in [
        ({"x-minio-source-replication-retention-timestamp": at(0, 2500)}, 403),
        ({"x-sarsen-source-version-mtime": at(0)}, 403),
        ({}, 200),
    ]:
        assert server.raw_request("PUT", f"{version.path}?{query}", b"", {**signed, **added})[0] == status, added


def test_probes_and_invalid_requests_write_nothing(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    version = Foreign(server, bucket, at(0))
    for method in ("PUT", "DELETE"):
        status, _, text = version.send(method, {"x-minio-source-replication-check": "true"})
        assert (status, b"ReplicationPermissionCheck" in text) == (400, True)
    status, headers, _ = server.signed_request(
        "HEAD", version.path, headers={"x-minio-check-replication-ready": "true"}
    )
    assert (status, headers["x-minio-replication-ready"]) == (404, "true")
    assert version.send("PUT", {})[0] == 400
    for headers, status in [
        ({"x-minio-source-mtime": "yesterday"}, 400),
        ({"x-minio-source-etag": "x"}, 400),
        ({"x-amz-object-lock-legal-hold": "ON"}, 400),
        ({"x-minio-replication-server-side-encryption-sealed-key": "AA=="}, 501),
        ({"if-none-match": "*"}, 501),
        ({"x-amz-copy-source": f"/{bucket}/other"}, 501),
    ]:
        assert version.put(b"", headers) == status, headers
    assert version.update(tags("a=b", at(1))) == 404
    assert paged_ids(s3, bucket) == []


def test_delete_marker_that_is_repeated_with_a_later_time_is_removed(server):
    bucket = versioned_bucket(server, server.client())
    marker, version = Foreign(server, bucket, at(2)), Foreign(server, bucket, at(1))
    assert (marker.mark(), version.put()) == (204, 200)
    policy = new_policy(server, ALLOW_ALL, statement("Deny", ["s3:DeleteObjectVersion"], "*"))
    appender = Foreign(server, bucket, at(1, 2021), marker.id, user=new_user(server, policy)[0], secret=SECRET)
    assert (appender.mark(), Foreign(server, bucket, at(1, 2019), marker.id).mark()) == (403, 409)
    assert [Foreign(server, bucket, at(1, 2021), it.id).mark() for it in (marker, version)] == [204, 409]
    assert paged_ids(server.client(), bucket) == [version.id]
