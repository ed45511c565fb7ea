"""Versioning: version IDs, null versions, delete markers and version listings."""

import base64
import contextlib
import hashlib
import http.client
import time
import xml.etree.ElementTree as ElementTree
from urllib.parse import quote, unquote_plus

import pytest

from harness import KIB, assert_equal, assert_error, body, sign
from harness.s3 import put, set_versioning, versioned_bucket

pytestmark = [pytest.mark.smoke, pytest.mark.also_on_cluster]


NULL = "null"


def history(s3, bucket, **kwargs):
    """Returns the versions and delete markers as (key, version ID, is marker, is latest)."""
    page = s3.list_object_versions(Bucket=bucket, **kwargs)
    entries = [(item["Key"], item["VersionId"], False, item["IsLatest"]) for item in page.get("Versions", [])]
    entries += [(item["Key"], item["VersionId"], True, item["IsLatest"]) for item in page.get("DeleteMarkers", [])]
    return entries


def ids(s3, bucket, key):
    return sorted(entry[1] for entry in history(s3, bucket, Prefix=key) if entry[0] == key)


def test_versioning_configuration_is_validated(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    assert_equal("Status" in s3.get_bucket_versioning(Bucket=bucket), False, "a new bucket has a versioning status")
    for status in ("Enabled", "Suspended", "Enabled"):
        set_versioning(s3, bucket, status)
    assert_error("MalformedXML", s3.put_bucket_versioning, Bucket=bucket, VersioningConfiguration={"Status": "On"})
    assert_error(
        "IllegalVersioningConfigurationException", s3.put_bucket_versioning, Bucket=bucket, VersioningConfiguration={}
    )
    assert_error(
        "NotImplemented",
        s3.put_bucket_versioning,
        Bucket=bucket,
        VersioningConfiguration={"Status": "Enabled", "MFADelete": "Enabled"},
    )
    assert_error(
        "NoSuchBucket", s3.put_bucket_versioning, Bucket="never-made", VersioningConfiguration={"Status": "Enabled"}
    )
    assert_error("NoSuchBucket", s3.list_object_versions, Bucket="never-made")
    assert_equal(
        s3.get_bucket_versioning(Bucket=bucket)["Status"], "Enabled", "versioning status after rejected requests"
    )


def test_every_version_is_kept_and_read_by_its_id(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    sizes = [0, 10, 300 * KIB]
    versions = [put(s3, bucket, "k", body("v", size)) for size in sizes]
    assert_equal(len(set(versions)), 3, "number of distinct version IDs")
    for size, version in zip(sizes, versions):
        got = s3.get_object(Bucket=bucket, Key="k", VersionId=version)
        assert_equal(
            (got["VersionId"], got["Body"].read() == body("v", size)),
            (version, True),
            f"version ID and content of the {size}-byte version",
        )
        assert_equal(
            s3.head_object(Bucket=bucket, Key="k", VersionId=version)["VersionId"], version, "version ID in HEAD"
        )
    assert_equal(s3.get_object(Bucket=bucket, Key="k")["VersionId"], versions[-1], "current version ID")
    latest = [entry[1] for entry in history(s3, bucket) if entry[3]]
    assert_equal(latest, versions[-1:], "versions marked IsLatest")
    assert_equal([entry[1] for entry in history(s3, bucket)], versions[::-1], "version IDs, newest first")
    deleted = s3.delete_object(Bucket=bucket, Key="k", VersionId=versions[-1])
    assert_equal(
        (deleted["VersionId"], "DeleteMarker" in deleted), (versions[-1], False), "response to deleting a version"
    )
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["VersionId"],
        versions[1],
        "current version ID after the latest was deleted",
    )
    response = assert_error("NoSuchVersion", s3.get_object, Bucket=bucket, Key="k", VersionId=versions[-1])
    assert_equal(response["ResponseMetadata"]["HTTPStatusCode"], 404, "status of GET for a deleted version")
    s3.delete_object(Bucket=bucket, Key="k", VersionId=versions[-1])
    assert_error("InvalidArgument", s3.get_object, Bucket=bucket, Key="k", VersionId="no-such-id")
    assert_error("InvalidArgument", s3.delete_object, Bucket=bucket, Key="k", VersionId="no-such-id")


def test_delete_marker_hides_the_object_and_is_reported(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    version = put(s3, bucket, "k", b"x")
    result = s3.delete_object(Bucket=bucket, Key="k")
    marker = result["VersionId"]
    assert_equal(result["DeleteMarker"], True, "x-amz-delete-marker of DELETE")
    for method in ("GET", "HEAD"):
        status, headers, text = server.signed_request(method, f"/{bucket}/k")
        assert_equal(
            (status, headers["x-amz-delete-marker"], headers["x-amz-version-id"]), (404, "true", marker), method
        )
        assert_equal("last-modified" in headers, False, f"{method} without a version ID returns Last-Modified")
        status, headers, text = server.signed_request(method, f"/{bucket}/k", query=f"versionId={marker}")
        assert_equal(
            (status, headers["x-amz-delete-marker"], headers["x-amz-version-id"], headers["allow"]),
            (405, "true", marker, "DELETE"),
            f"status and headers of {method} for the delete marker",
        )
        assert_equal("last-modified" in headers, True, f"{method} for the delete marker returns Last-Modified")
        if method == "GET":
            error = ElementTree.fromstring(text)
            assert_equal(
                [error.findtext(name) for name in ("Code", "Method", "ResourceType", "RequestId")],
                ["MethodNotAllowed", "GET", "DeleteMarker", headers["x-amz-request-id"]],
                "fields of the error document",
            )
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="k")
    assert_equal(s3.list_objects_v2(Bucket=bucket)["KeyCount"], 0, "key count while a delete marker is current")
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k", VersionId=version)["Body"].read(),
        b"x",
        "content of the version behind the delete marker",
    )
    assert_equal(
        history(s3, bucket),
        [("k", version, False, False), ("k", marker, True, True)],
        "listed version and delete marker",
    )
    # A marker on top of a marker, and one for a key that never existed.
    second = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    s3.delete_object(Bucket=bucket, Key="never")
    assert_equal(len(ids(s3, bucket, "k")), 3, "entries for one version and two delete markers")
    assert_equal(len(ids(s3, bucket, "never")), 1, "entries after deleting a key that never existed")
    for marker_id in (second, marker):
        deleted = s3.delete_object(Bucket=bucket, Key="k", VersionId=marker_id)
        assert_equal(
            (deleted["DeleteMarker"], deleted["VersionId"]), (True, marker_id), "response to deleting a delete marker"
        )
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["VersionId"],
        version,
        "current version ID after the delete markers were removed",
    )


def test_unversioned_and_suspended_writes_use_the_null_version(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    assert_equal(put(s3, bucket, "k", b"before"), None, "version ID of PUT in an unversioned bucket")
    assert_equal(
        "VersionId" in s3.get_object(Bucket=bucket, Key="k"), False, "GET returns a version ID in an unversioned bucket"
    )
    assert_equal(history(s3, bucket), [("k", NULL, False, True)], "listed versions in an unversioned bucket")
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k", VersionId=NULL)["Body"].read(),
        b"before",
        "content of GET with versionId=null",
    )
    set_versioning(s3, bucket, "Enabled")
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["VersionId"], NULL, "version ID of GET after versioning was enabled"
    )
    first = put(s3, bucket, "k", b"first")
    set_versioning(s3, bucket, "Suspended")
    assert_equal(put(s3, bucket, "k", b"suspended"), NULL, "version ID of PUT while versioning is suspended")
    assert_equal(sorted(ids(s3, bucket, "k")), sorted([first, NULL]), "version IDs after the null version was replaced")
    assert_equal(s3.get_object(Bucket=bucket, Key="k")["Body"].read(), b"suspended", "content of the current version")
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k", VersionId=first)["Body"].read(),
        b"first",
        "content of the version written before the suspension",
    )
    result = s3.delete_object(Bucket=bucket, Key="k")
    assert_equal(
        (result["DeleteMarker"], result["VersionId"]), (True, NULL), "response to DELETE while versioning is suspended"
    )
    assert_equal(
        sorted(history(s3, bucket)),
        sorted([("k", NULL, True, True), ("k", first, False, False)]),
        "versions after a delete marker replaced the null version",
    )
    assert_error("MethodNotAllowed", s3.get_object, Bucket=bucket, Key="k", VersionId=NULL)
    assert_equal(
        put(s3, bucket, "k", b"over the marker"), NULL, "version ID of a PUT that replaces the null delete marker"
    )
    assert_equal(len(ids(s3, bucket, "k")), 2, "number of versions after the null delete marker was replaced")
    deleted = s3.delete_object(Bucket=bucket, Key="k", VersionId=NULL)
    assert_equal(
        (deleted["VersionId"], "DeleteMarker" in deleted), (NULL, False), "response to DELETE with versionId=null"
    )
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["VersionId"],
        first,
        "current version ID after the null version was deleted",
    )
    set_versioning(s3, bucket, "Enabled")
    put(s3, bucket, "k", b"enabled again")
    assert_equal(len(ids(s3, bucket, "k")), 2, "number of versions after versioning was enabled again")


def test_bulk_delete_reports_version_ids_and_delete_markers(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    versions = {key: [put(s3, bucket, key, key.encode()) for _ in range(2)] for key in ("a", "b", "ü/c")}
    result = s3.delete_objects(
        Bucket=bucket, Delete={"Objects": [{"Key": "a"}, {"Key": "b", "VersionId": versions["b"][0]}, {"Key": "never"}]}
    )
    found = {item["Key"]: item for item in result["Deleted"]}
    assert_equal(
        (found["a"]["DeleteMarker"], "VersionId" in found["a"]), (True, False), "result for a key without a version ID"
    )
    marker = found["a"]["DeleteMarkerVersionId"]
    assert_equal(
        (found["b"]["VersionId"], "DeleteMarker" in found["b"]),
        (versions["b"][0], False),
        "result for a deleted version",
    )
    assert_equal(found["never"]["DeleteMarker"], True, "a delete marker is created for a missing key")
    result = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a", "VersionId": marker}]})["Deleted"][0]
    assert_equal(
        (result["VersionId"], result["DeleteMarker"], result["DeleteMarkerVersionId"]),
        (marker, True, marker),
        "result for a deleted delete marker",
    )
    assert_equal(
        s3.get_object(Bucket=bucket, Key="a")["VersionId"],
        versions["a"][1],
        "current version ID after the delete marker was removed",
    )
    errors = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a", "VersionId": "bad"}]})["Errors"]
    assert_equal([item["Code"] for item in errors], ["InvalidArgument"], "error codes for an invalid version ID")
    everything = [{"Key": key, "VersionId": version} for key, version, *_ in history(s3, bucket)]
    assert_equal(
        len(s3.delete_objects(Bucket=bucket, Delete={"Objects": everything})["Deleted"]),
        len(everything),
        "number of deleted versions and delete markers",
    )
    assert_equal(history(s3, bucket), [], "versions after all were deleted")
    s3.delete_bucket(Bucket=bucket)


def test_bucket_with_versions_or_markers_cannot_be_deleted(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    version = put(s3, bucket, "k", b"x")
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    response = assert_error("BucketNotEmpty", s3.delete_bucket, Bucket=bucket)
    assert_equal("all versions" in response["Error"]["Message"], True, response["Error"]["Message"])
    s3.delete_object(Bucket=bucket, Key="k", VersionId=version)
    assert_error("BucketNotEmpty", s3.delete_bucket, Bucket=bucket)
    s3.delete_object(Bucket=bucket, Key="k", VersionId=marker)
    s3.delete_bucket(Bucket=bucket)


def test_preconditions_apply_to_the_current_version(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    old = s3.put_object(Bucket=bucket, Key="k", Body=b"old", IfNoneMatch="*")
    assert_error("PreconditionFailed", s3.put_object, Bucket=bucket, Key="k", Body=b"x", IfNoneMatch="*")
    new = s3.put_object(Bucket=bucket, Key="k", Body=b"new", IfMatch=old["ETag"])
    assert_error("PreconditionFailed", s3.put_object, Bucket=bucket, Key="k", Body=b"x", IfMatch=old["ETag"])
    assert_error("PreconditionFailed", s3.delete_object, Bucket=bucket, Key="k", IfMatch=old["ETag"])
    s3.delete_object(Bucket=bucket, Key="k", IfMatch=new["ETag"])
    # The current version is a delete marker, so the key counts as absent.
    assert_error("NoSuchKey", s3.put_object, Bucket=bucket, Key="k", Body=b"x", IfMatch=new["ETag"])
    assert_error("NoSuchKey", s3.delete_object, Bucket=bucket, Key="k", IfMatch="*")
    s3.put_object(Bucket=bucket, Key="k", Body=b"again", IfNoneMatch="*")
    assert_equal(len(ids(s3, bucket, "k")), 4, "entries for three versions and a delete marker")
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k", VersionId=old["VersionId"])["Body"].read(),
        b"old",
        "content of the first version",
    )


def expected_listing(model, prefix="", delimiter=""):
    """Returns the expected entries: (key, version ID), newest first, and (prefix, None)."""
    entries = []
    for key in sorted((key for key in model if key.startswith(prefix)), key=str.encode):
        rest = key[len(prefix) :]
        if delimiter and delimiter in rest:
            entry = (prefix + rest.split(delimiter, 1)[0] + delimiter, None)
            if entry not in entries:
                entries.append(entry)
        else:
            entries += [(key, version) for version in reversed(model[key])]
    return entries


def pages(server, bucket, prefix, delimiter, size):
    """Pages through ListObjectVersions with raw requests. Returns the entries in response order."""
    names, cursor, rounds = [], {}, 0
    quoted = {"prefix": prefix, "delimiter": delimiter, "max-keys": str(size), "encoding-type": "url"}
    while True:
        query = "&".join(
            f"{name}={quote(value, safe='')}" for name, value in sorted({**quoted, **cursor, "versions": ""}.items())
        )
        status, _, text = server.signed_request("GET", f"/{bucket}", query=query)
        assert_equal(status, 200, query)
        namespace = "{http://s3.amazonaws.com/doc/2006-03-01/}"
        page = ElementTree.fromstring(text)
        found = []
        for item in page:
            kind = item.tag.removeprefix(namespace)
            if kind in ("Version", "DeleteMarker"):
                found.append((unquote_plus(item.findtext(f"{namespace}Key")), item.findtext(f"{namespace}VersionId")))
            elif kind == "CommonPrefixes":
                found.append((unquote_plus(item.findtext(f"{namespace}Prefix")), None))
        truncated = page.findtext(f"{namespace}IsTruncated") == "true"
        if len(found) > size or truncated and len(found) < size:
            raise AssertionError(f"{query}: a page of {len(found)}, truncated {truncated}")
        names += found
        rounds += 1
        if not truncated:
            return names
        if rounds > 5000:
            raise AssertionError(f"{query}: pagination does not terminate")
        cursor = {"key-marker": unquote_plus(page.findtext(f"{namespace}NextKeyMarker"))}
        if version := page.findtext(f"{namespace}NextVersionIdMarker"):
            cursor["version-id-marker"] = version


def test_version_listings_match_a_model(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    model = {}
    keys = ["a", "a/", "a/b", "a/b/c", "a-b", "//", "b ", "b+c&d=e", "é", "日本/語", "dir/one", "dir/two", "z"]
    for key in keys[::2]:
        put(s3, bucket, key, b"null")
        model[key] = [NULL]
    set_versioning(s3, bucket, "Enabled")
    for number, key in enumerate(keys):
        for _ in range(number % 4):
            model.setdefault(key, []).append(put(s3, bucket, key, b"x"))
        if number % 3 == 0:
            model.setdefault(key, []).append(s3.delete_object(Bucket=bucket, Key=key)["VersionId"])
    for prefix in ("", "a", "a/", "dir/", "/", "nothing"):
        for delimiter in ("", "/", "b"):
            want = expected_listing(model, prefix, delimiter)
            for size in (1, 2, 7, 1000):
                got = pages(server, bucket, prefix, delimiter, size)
                # A response lists common prefixes last, so compare versions and prefixes separately.
                label = f"{prefix!r} {delimiter!r} {size}"
                assert_equal([entry for entry in got if entry[1]], [entry for entry in want if entry[1]], label)
                assert_equal([entry for entry in got if not entry[1]], [entry for entry in want if not entry[1]], label)
    page = s3.list_object_versions(Bucket=bucket, MaxKeys=0)
    assert_equal(
        (page["IsTruncated"], "Versions" in page, page["MaxKeys"]), (False, False, 0), "response with max-keys=0"
    )
    assert_equal(
        s3.list_object_versions(Bucket=bucket, MaxKeys=5000)["MaxKeys"],
        1000,
        "MaxKeys when more than 1,000 are requested",
    )
    assert_error("InvalidArgument", s3.list_object_versions, Bucket=bucket, VersionIdMarker=NULL)
    assert_error("InvalidArgument", s3.list_object_versions, Bucket=bucket, KeyMarker="a", VersionIdMarker="bad")
    # A listing can resume after a deleted version.
    key = next(key for key in keys if len(model.get(key, [])) >= 3)
    *older, last, current = model[key]
    s3.delete_object(Bucket=bucket, Key=key, VersionId=last)
    rest = history(s3, bucket, Prefix=key, KeyMarker=key, VersionIdMarker=last)
    assert_equal(
        [entry[1] for entry in rest if entry[0] == key],
        older[::-1],
        "versions listed after a deleted version ID marker",
    )


def test_requests_in_flight_when_versioning_is_enabled_preserve_versions(server):
    s3 = server.client()
    bucket, keys = server.bucket(s3), ("replaced", "deleted", "matched")
    for key in keys:
        put(s3, bucket, key, b"null")
    removal = b"<Delete><Object><Key>deleted</Key></Object></Delete>"
    requests = [
        ("PUT", f"/{bucket}/replaced", "", {}, b"slow"),
        (
            "POST",
            f"/{bucket}",
            "delete=",
            {"content-md5": base64.b64encode(hashlib.md5(removal).digest()).decode()},
            removal,
        ),
        ("PUT", f"/{bucket}/matched", "", {"if-match": f'"{hashlib.md5(b"null").hexdigest()}"'}, b"slow"),
        ("PUT", f"/{bucket}/fresh", "", {"if-none-match": "*"}, b"slow"),
    ]
    with contextlib.ExitStack() as stack:
        connections = [
            stack.enter_context(contextlib.closing(http.client.HTTPConnection(server.address, timeout=30)))
            for _ in requests
        ]
        for connection, (method, path, query, headers, data) in zip(connections, requests):
            headers = {**sign(method, server.address, path, query, headers, data), "Content-Length": len(data)}
            connection.request(method, f"{path}?{query}", data[:1], headers)
        time.sleep(0.5)
        set_versioning(s3, bucket, "Enabled")
        for key in (*keys, "fresh"):
            put(s3, bucket, key, b"first")
        for connection, (*_, data) in zip(connections, requests):
            connection.send(data[1:])
        responses = [connection.getresponse() for connection in connections]
    assert_equal([response.status for response in responses], [200, 200, 412, 412], "statuses")
    assert_equal(
        responses[0].getheader("x-amz-version-id"),
        history(s3, bucket, Prefix="replaced")[0][1],
        "version ID returned by the slow PUT",
    )
    assert_equal(
        [s3.get_object(Bucket=bucket, Key=key, VersionId=NULL)["Body"].read() for key in keys],
        [b"null"] * 3,
        "contents of the null versions",
    )
    assert_equal(
        len(s3.list_object_versions(Bucket=bucket, Prefix="deleted")["DeleteMarkers"]), 1, "number of delete markers"
    )


def test_incomplete_replication_requests_are_rejected_and_change_nothing(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    current = s3.put_object(Bucket=bucket, Key="key", Body=b"current")["VersionId"]
    path, foreign = f"/{bucket}/key", "versionId=7f3c1a52-9d0e-4b6a-8c21-5e4f0a9b3d17"
    for method, query, headers in [
        ("PUT", foreign, {}),
        ("PUT", foreign, {"x-amz-copy-source": path, "x-amz-metadata-directive": "REPLACE"}),
        ("POST", f"uploads=&{foreign}", {}),
        ("PUT", "", {"x-minio-source-mtime": "2020-01-01T00:00:00Z"}),
        ("PUT", "", {"x-minio-source-replication-request": "true"}),
        ("DELETE", foreign, {"x-minio-source-deletemarker": "true"}),
    ]:
        status, _, response = server.signed_request(method, path, headers=headers, query=query)
        assert (status, b"NotImplemented" in response) == (501, True), (method, query, headers)
    listing = s3.list_object_versions(Bucket=bucket)
    assert [version["VersionId"] for version in listing["Versions"]] == [current]
    assert "DeleteMarkers" not in listing
    assert server.signed_request("HEAD", path, headers={"x-minio-source-proxy-request": "false"})[0] == 200
