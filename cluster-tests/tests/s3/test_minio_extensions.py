"""MinIO's extensions: forced delete, versioning exclusions, snowball archives and ZIP members."""

import base64
import bz2
import contextlib
import gzip
import http.client
import io
import random
import tarfile
import zipfile

import minio
import pytest
from minio.commonconfig import SnowballObject

from harness import MIB, PASSWORD, SECRET, USER, Server, assert_error
from harness.cli import client_and_bucket
from harness.floods import open_connections
from harness.iam import new_policy, new_user, statement
from harness.raw_http import request_head
from harness.s3 import list_keys, put, set_versioning, versioned_bucket
from harness.tenants import Tenant

FORCE = {"x-minio-force-delete": "true"}
EXTRACT = {"x-minio-extract": "true"}
SNOWBALL = {"x-amz-meta-snowball-auto-extract": "true"}
EXCLUSIONS = "<VersioningConfiguration><Status>%s</Status>%s</VersioningConfiguration>"
PREFIX = "<ExcludedPrefixes><Prefix>%s</Prefix></ExcludedPrefixes>"
S2_FILES = {f"{n}.txt": b"".join(b"line %d: %s\n" % (i, b"abcdefgh" * n) for i in range(8)) for n in (1, 9, 90, 9000)}
# A tar archive of these files, compressed by the S2 encoder that minio-go uses.
S2_ARCHIVE = base64.b64decode(
    "/wYAAFMyc1R3TwA0AgBm0238gKAkFDEudHh0ABEBFQBOGDAwMDA2NDQFCAgwMDAVAAgIMDIxFRQNGBg2NjM3ACAwxmsAxgUAGHVzdGFyADARbBUA"
    "VREFFQCDQGxpbmUgMDogYWJjZGVmZ2gKBREAMRUACAAyFQAIADMVAAgANBUACAA1FQAIADYVAAgANx0REdMVADsRBBkAIQAAOZEAFQByADEVAAwE"
    "NTAZAHIAcZHeCABCQAR+MQB+CABCgAQRGd4IAELABH4xAH4IAEIABREZ3ggAQkAFfjEAfggAQoAFERneCABCwAV+MQB+CADRABkAbgAAMNEBFQBS"
    "dgAGCDEzMxUACgg3MzQZALIAcdERCBkAdAHuiAgVAA0RWREIGQB0Ae4QCxUADRFZEQgZAHQB7pgNFQANEVkRCBkAdAHuIBAVAA0RWREIGQB0Ae6o"
    "EhUADRFZEQgZAHQB7jAVFQANEVkRCBkAdAHuuBcVAA0RWREIGQB0Ae5AGhUA9Qg5MDDuAhoVAB1uABoQMjE0NTEVAAkMNzEwMhkAOgNRKB0AZBYA"
    "/3AwAQAZAJUBUeERCB0AXBYA/+BGAgAZAJUB7hGOGQD4ie6gRRkA+In/UF0DABkAlQHueUgZAGBEEQgZAMTP/8BzBAAZAJUBUeERCB0AXBYA/zCK"
    "BQAZAJUB7hGOGQD4ie6gRRkA+In/oKAGABkAlQHueUgZAGBEEQgZAMTP/xC3BwAZAJUBUeERCB0AXBYA/4DNCAAVAPERBRkAdB0="
)


def versions(s3, bucket):
    """Returns the key of every version and delete marker."""
    listing = s3.list_object_versions(Bucket=bucket)
    return sorted(entry["Key"] for entry in listing.get("Versions", []) + listing.get("DeleteMarkers", []))


def contents(s3, bucket):
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in list_keys(s3, bucket)}


def user_with(server, *statements):
    """Returns the credentials of a new user, as arguments of `signed_request`."""
    return {"user": new_user(server, new_policy(server, *statements))[0], "secret": SECRET}


def build_tar(entries, **attributes):
    """Builds an archive from pairs of name and data. A name that ends with a slash is a directory."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for name, data in entries:
            entry = tarfile.TarInfo(name)
            entry.size, entry.type = len(data), tarfile.DIRTYPE if name.endswith("/") else tarfile.REGTYPE
            for attribute, value in attributes.items():
                setattr(entry, attribute, value)
            archive.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def build_zip(files, compression=zipfile.ZIP_DEFLATED):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", compression) as archive:
        for name, data in files.items():
            with archive.open(name, "w", force_zip64=zipfile.ZIP64_LIMIT == 0) as file:
                file.write(data)
    return buffer.getvalue()


def with_header(s3, headers):
    s3.meta.events.register("before-call.s3", lambda params, **_: params["headers"].update(headers))
    return s3


@pytest.mark.also_on_cluster
def test_forced_delete_removes_all_versions_at_and_below_a_key(server):
    mc, bucket, target = client_and_bucket(server)
    s3 = server.client()
    put(s3, bucket, "a", b"null version")
    set_versioning(s3, bucket, "Enabled")
    for key in ("a", "a", "a.txt", "ab", "a/b", "a/c/d", "e", "e/", "e/f"):
        put(s3, bucket, key, b"x")
    s3.delete_object(Bucket=bucket, Key="a/b")
    mc("rm", "--force", "--purge", f"{target}/a")
    assert server.signed_request("DELETE", f"/{bucket}/e/", headers=FORCE)[0] == 204
    assert versions(s3, bucket) == ["a.txt", "ab", "e"]

    assert server.signed_request("DELETE", f"/{bucket}", headers=FORCE, query="prefix=a")[0] == 400
    s3.create_multipart_upload(Bucket=bucket, Key="upload")
    assert server.signed_request("DELETE", f"/{bucket}", headers=FORCE)[0] == 204
    assert_error("NoSuchBucket", s3.list_objects_v2, Bucket=bucket)


def test_forced_delete_continues_past_one_page(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    put(s3, bucket, "a", b"")
    # The versions of `b` span two pages.
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": f"a{n}"} for n in range(995)]})
    for key in "bbbbbbbbc":
        put(s3, bucket, key, b"")
    assert server.signed_request("DELETE", f"/{bucket}", headers=FORCE)[0] == 204


@pytest.mark.slow
def test_interrupted_forced_delete_keeps_the_newest_version_of_a_long_history(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    oldest, second = (put(s3, bucket, "k", b"old") for _ in range(2))
    for _ in range(10):
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k"}] * 100})
    put(s3, bucket, "k", b"new")
    condition = {"StringEquals": {"s3:VersionId": second}}
    denial = statement("Deny", ["s3:DeleteObjectVersion"], f"{bucket}/*", Condition=condition)
    user = user_with(server, statement("Allow", ["s3:*"], "*"), denial)
    assert server.signed_request("DELETE", f"/{bucket}/k", headers=FORCE, **user)[0] == 403
    assert contents(s3, bucket) == {"k": b"new"} and s3.list_object_versions(Bucket=bucket)["IsTruncated"]
    assert_error("NoSuchVersion", s3.get_object, Bucket=bucket, Key="k", VersionId=oldest)


def test_forced_delete_authorizes_the_bucket_and_every_version(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    put(s3, bucket, "a/keep", b"x")
    everything = statement("Allow", ["s3:*"], "*")
    for path, denial in [
        ("", statement("Deny", ["s3:ForceDeleteBucket"], bucket)),
        ("", statement("Deny", ["s3:DeleteBucket"], bucket)),
        ("", statement("Deny", ["s3:DeleteObject"], f"{bucket}/a/keep")),
        ("/a", statement("Deny", ["s3:DeleteObjectVersion"], f"{bucket}/a/keep")),
    ]:
        user = user_with(server, everything, denial)
        assert server.signed_request("DELETE", f"/{bucket}{path}", headers=FORCE, **user)[0] == 403, denial
    assert versions(s3, bucket) == ["a/keep"]


def test_object_lock_forbids_forced_delete_and_exclusions(server):
    s3, bucket = server.client(), f"{server.bucket()}-locked"
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    put(s3, bucket, "k", b"not even protected")
    assert server.signed_request("DELETE", f"/{bucket}", headers=FORCE)[0] == 405
    assert server.signed_request("DELETE", f"/{bucket}/k", headers=FORCE)[0] == 400
    assert versions(s3, bucket) == ["k"]

    document, excluding = (EXCLUSIONS % ("Enabled", PREFIX % "a")).encode(), server.bucket()
    assert b"InvalidBucketState" in server.signed_request("PUT", f"/{bucket}", document, query="versioning")[2]
    assert server.signed_request("PUT", f"/{excluding}", document, query="versioning")[0] == 200
    lock = {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}}
    assert_error("InvalidBucketState", s3.put_object_lock_configuration, Bucket=excluding, **lock)


def test_presigned_url_cannot_be_widened_by_an_unsigned_header(server):
    s3, bucket = server.client(), server.bucket()
    files = {"a/b": b"x", "a.zip": build_zip({"b": b"secret"})}
    for key, data in files.items():
        put(s3, bucket, key, data)
    for version, refusal in [("s3v4", 403), ("s3", 501)]:
        signer = server.client(signature_version=version)
        for method, key, headers in [("delete", "a", FORCE), ("get", "a.zip/b", EXTRACT)]:
            url = signer.generate_presigned_url(f"{method}_object", {"Bucket": bucket, "Key": key})
            assert server.raw_request(method.upper(), url.removeprefix(server.endpoint), None, headers)[0] == refusal
        url = signer.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "t"})
        assert server.raw_request("PUT", url.removeprefix(server.endpoint), build_tar([("c", b"")]), SNOWBALL)[0] == 403
        # The application has signed the metadata that its user chose.
        params = {"Bucket": bucket, "Key": "t", "Metadata": {"snowball-auto-extract": "true"}}
        url = signer.generate_presigned_url("put_object", params)
        assert server.raw_request("PUT", url.removeprefix(server.endpoint), build_tar([("c", b"")]), SNOWBALL)[0] == 501
    assert contents(s3, bucket) == files


@pytest.mark.also_on_cluster
def test_excluded_keys_keep_no_versions(server):
    mc, bucket, target = client_and_bucket(server)
    s3 = server.client()
    set_versioning(s3, bucket, "Enabled")
    old = put(s3, bucket, "tmp/old", b"before the exclusion")
    mc("version", "enable", target, "--excluded-prefixes", "tmp/,*/_staging/", "--exclude-folders")
    shown = mc.records("version", "info", target)[0]["versioning"]
    assert (shown["ExcludedPrefixes"], shown["ExcludeFolders"]) == (["tmp/", "*/_staging/"], True)
    keys = ["a/b/_staging/c", "folder/", "kept", "tmp/new", "tmp/old"]
    for key in keys * 2:
        put(s3, bucket, key, b"x")
    assert versions(s3, bucket) == sorted([*keys, "kept", "tmp/old"])
    for key in [*keys, "tmp/missing"]:
        s3.delete_object(Bucket=bucket, Key=key)
    # A delete marker hides the version from before the exclusion.
    assert (list_keys(s3, bucket), versions(s3, bucket)) == ([], ["kept"] * 3 + ["tmp/old"] * 2)
    assert s3.get_object(Bucket=bucket, Key="tmp/old", VersionId=old)["Body"].read() == b"before the exclusion"
    set_versioning(s3, bucket, "Enabled")
    assert put(s3, bucket, "tmp/new", b"x") != "null"


def test_invalid_exclusions_are_rejected(server):
    bucket = server.bucket()
    for fields in [("Suspended", PREFIX % "a"), ("Enabled", PREFIX % "a" * 11), ("Enabled", PREFIX % "")]:
        text = server.signed_request("PUT", f"/{bucket}", (EXCLUSIONS % fields).encode(), query="versioning")[2]
        assert b"IllegalVersioningConfigurationException" in text
    assert "Status" not in server.client().get_bucket_versioning(Bucket=bucket)


@pytest.mark.also_on_cluster
def test_minio_py_uploads_snowball_objects(server):
    client = minio.Minio(server.address, access_key=USER, secret_key=PASSWORD, secure=False)
    files = {f"dir/{n}": random.Random(n).randbytes(n * n * 1000) for n in range(1, 25, 2)}
    for compression in (False, True):
        bucket = server.bucket()
        objects = [SnowballObject(name, data=io.BytesIO(data), length=len(data)) for name, data in files.items()]
        client.upload_snowball_objects(bucket, objects, compression=compression)
        assert contents(server.client(), bucket) == files


def test_snowball_decodes_s2_from_minio_go(server):
    bucket = server.bucket()
    assert server.signed_request("PUT", f"/{bucket}/t", S2_ARCHIVE, SNOWBALL)[0] == 200
    assert contents(server.client(), bucket) == S2_FILES


def test_snowball_decodes_bzip2_and_guesses_content_types(server):
    bucket = server.bucket()
    assert server.signed_request("PUT", f"/{bucket}/t", bz2.compress(build_tar(S2_FILES.items())), SNOWBALL)[0] == 200
    assert contents(server.client(), bucket) == S2_FILES
    assert server.client().head_object(Bucket=bucket, Key="1.txt")["ContentType"] == "text/plain"


def test_snowball_applies_options_and_entry_metadata(server):
    s3, bucket = server.client(), server.bucket()
    records = {"minio.metadata.X-Amz-Meta-Colour": "red", "minio.metadata.Content-Type": "text/csv"}
    archive = build_tar([("./", b""), ("d/", b""), ("./d//a", b"first"), ("/d/a", b"last")], pax_headers=records)
    for prefix, ignore_dirs in [("with", "false"), ("without/", "true")]:
        options = {"x-amz-meta-minio-snowball-prefix": prefix, "x-amz-meta-minio-snowball-ignore-dirs": ignore_dirs}
        assert server.signed_request("PUT", f"/{bucket}/t", archive, SNOWBALL | options)[0] == 200
    link = build_tar([("link", b"")], type=tarfile.SYMTYPE, linkname="/etc/passwd")
    assert server.signed_request("PUT", f"/{bucket}/t", link, SNOWBALL)[0] == 200
    assert contents(s3, bucket) == {"with/d/": b"", "with/d/a": b"last", "without/d/a": b"last"}
    head = s3.head_object(Bucket=bucket, Key="with/d/a")
    assert (head["Metadata"], head["ContentType"]) == ({"colour": "red"}, "text/csv")


@pytest.mark.slow
def test_stalled_snowball_upload_does_not_block_a_small_archive(server):
    def large_head(tenant):
        head = request_head(server, "PUT", f"/{tenant.bucket}/t", SNOWBALL, **tenant.credentials)
        return head + f"Content-Length: {256 * MIB}\r\nExpect: 100-continue\r\n\r\n".encode()

    attacker, other = Tenant(server), Tenant(server)
    with open_connections(server, [large_head(attacker)]) as (stalled,):
        # The server asks for the body once it has reserved the memory.
        assert stalled.recv(100).startswith(b"HTTP/1.1 100")
        assert other.status("PUT", "t", build_tar([("a", b"x")]), headers=SNOWBALL) == 200
        with open_connections(server, [large_head(other)]) as (large,):
            assert large.recv(100).startswith(b"HTTP/1.1 100")
        assert b"RequestTimeout" in stalled.makefile("rb").read()


def test_links_and_anonymous_users_cannot_extract_archives(server):
    mc, bucket, remote = client_and_bucket(server)
    token = mc.records("share", "link", "create", f"{remote}/in/", "--upload")[0]["token"]
    path, archive = f"/{bucket}/in/t", build_tar([("in/a", b"")])
    link = {"user": token[:20], "secret": token[20:]}
    mc("anonymous", "set", "upload", remote)
    for headers, status in (SNOWBALL, 403), ({}, 200):
        assert server.signed_request("PUT", path, archive, headers=headers, **link)[0] == status
        assert server.raw_request("PUT", path, archive, headers)[0] == status
    assert list_keys(server.client(), bucket) == ["in/t"]


def test_snowball_authorizes_each_entry_before_it_writes_any(server):
    s3, bucket = server.client(), server.bucket()
    user = user_with(server, statement("Allow", ["s3:PutObject"], f"{bucket}/own/*"))
    archive = build_tar([("own/a", b"x"), ("other/b", bytes(MIB)), ("own/c", b"y")])
    assert server.signed_request("PUT", f"/{bucket}/own/t", archive, SNOWBALL, **user)[0] == 403
    assert list_keys(s3, bucket) == []
    tolerant = SNOWBALL | {"x-amz-meta-minio-snowball-ignore-errors": "true"}
    assert server.signed_request("PUT", f"/{bucket}/own/t", archive, tolerant, **user)[0] == 200
    assert contents(s3, bucket) == {"own/a": b"x", "own/c": b"y"}


def test_snowball_writes_nothing_from_an_invalid_or_oversized_archive(server):
    bucket, first = server.bucket(), ("first", b"x")
    valid = build_tar([first, ("second", bytes(2000))])
    for archive, headers, code in [
        (valid, {"content-md5": base64.b64encode(bytes(16)).decode()}, "BadDigest"),
        (valid[:2500], {}, "BadRequest"),
        (gzip.compress(valid)[:-8] + bytes(8), {}, "BadRequest"),
        (S2_ARCHIVE[:-1] + b"\xaa", {}, "BadRequest"),
        (bz2.compress(valid)[:-4], {}, "BadRequest"),
        (build_tar([first, ("a/../../b", b"")]), {}, "InvalidArgument"),
        (build_tar([first], pax_headers={"minio.metadata.X-Amz-Tagging": "a=b"}), {}, "NotImplemented"),
        (build_tar([first, ("n" * MIB, b"")]), {}, "EntityTooLarge"),
        (gzip.compress(build_tar([first, ("bomb", bytes(65 * MIB))])), {}, "EntityTooLarge"),
    ]:
        assert code.encode() in server.signed_request("PUT", f"/{bucket}/t", archive, SNOWBALL | headers)[2], code
    assert list_keys(server.client(), bucket) == []


def test_zip_members_are_read_and_listed(server, monkeypatch):
    mc, bucket, target = client_and_bucket(server)
    s3 = with_header(server.client(), EXTRACT)
    large = random.Random(1).randbytes(MIB) + bytes(2 * MIB)
    files = {"top.txt": b"top", "dir/large": large, "dir/ä": b"", "dir/sub/x": b"x"}
    for compression in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        put(s3, bucket, "a.zip", build_zip({"dir/": b"", **files}, compression))
        for name, data in files.items():
            assert s3.get_object(Bucket=bucket, Key=f"a.zip/{name}")["Body"].read() == data
        part = s3.get_object(Bucket=bucket, Key="a.zip/dir/large", Range="bytes=1000000-1100000")
        assert part["Body"].read() == large[1000000:1100001]
        # The next archive has ZIP64 records.
        monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 0)
    head = s3.head_object(Bucket=bucket, Key="a.zip/top.txt")
    assert (head["ContentLength"], head["ContentType"]) == (3, "text/plain")
    for key in ("a.zip/none", "a.zip/dir/", "none.zip/a"):
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=key)

    def listing(prefix, **fields):
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix, MaxKeys=1, **fields)
        return [name for name in pages.search("[Contents[].Key, CommonPrefixes[].Prefix][]") if name]

    assert listing("a.zip/") == sorted(f"a.zip/{name}" for name in files)
    assert listing("a.zip/dir/", Delimiter="/") == ["a.zip/dir/large", "a.zip/dir/sub/", "a.zip/dir/ä"]
    assert listing("none.zip/") == []
    assert [entry["key"] for entry in mc.records("ls", "--zip", f"{target}/a.zip/")] == ["dir/", "top.txt"]
    assert mc.raw("cat", "--zip", f"{target}/a.zip/dir/large") == large


def test_client_copies_files_out_of_a_zip(server, tmp_path):
    mc, bucket, target = client_and_bucket(server)
    s3 = server.client()
    put(s3, bucket, "a.zip", build_zip({"top": b"1", "dir/a": b"2", "dir/sub/b": b"3"}))
    mc("cp", "--zip", f"{target}/a.zip/top", tmp_path / "top")
    assert (tmp_path / "top").read_bytes() == b"1"
    assert mc.raw("head", "--zip", f"{target}/a.zip/top") == b"1"
    mc("cp", "--zip", "--recursive", f"{target}/a.zip/dir/", f"{target}/out/")
    mc.assert_fails("use cp", "mv", "--zip", f"{target}/a.zip/top", tmp_path / "moved")
    s3.delete_object(Bucket=bucket, Key="a.zip")
    assert contents(s3, bucket) == {"out/a": b"2", "out/sub/b": b"3"}


def test_responses_for_a_path_inside_a_zip_vary_by_the_extract_header(server):
    bucket = server.bucket()
    put(server.client(), bucket, "a.zip", build_zip({"b": b"x"}))
    with contextlib.closing(http.client.HTTPConnection(server.address)) as connection:
        for key, headers, varies in [("a.zip/b", EXTRACT, True), ("a.zip/b", {}, True), ("a.zip", {}, False)]:
            connection.request("GET", f"/{bucket}/{key}", headers=headers)
            response = connection.getresponse()
            response.read()
            assert ("x-minio-extract" in response.getheader("vary")) == varies, key


def test_zip_access_needs_permission_to_read_the_archive(server):
    bucket = server.bucket()
    put(server.client(), bucket, "a.zip", build_zip({"b": b"secret"}))
    for resource, status in [("a.zip/*", 403), ("a.zip", 200)]:
        user = user_with(
            server,
            statement("Allow", ["s3:GetObject"], f"{bucket}/{resource}"),
            statement("Allow", ["s3:ListBucket"], bucket),
        )
        assert server.signed_request("GET", f"/{bucket}/a.zip/b", headers=EXTRACT, **user)[0] == status
        query = "list-type=2&prefix=a.zip%2F"
        assert server.signed_request("GET", f"/{bucket}", headers=EXTRACT, query=query, **user)[0] == status


def test_corrupt_zip_returns_an_error(server):
    s3, bucket = with_header(server.client(), EXTRACT), server.bucket()
    valid = build_zip({"b": b"content"}, zipfile.ZIP_STORED)
    for archive in (b"", b"no archive", valid[10:], valid.replace(b"content", b"CONTENT")):
        put(s3, bucket, "a.zip", archive)
        assert_error("InvalidRequest", s3.get_object, Bucket=bucket, Key="a.zip/b")


def test_extensions_and_preflight_requests_are_counted():
    with Server(drives=1, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as server:
        bucket = server.bucket()
        server.signed_request("PUT", f"/{bucket}/t", build_tar([("a", b"")]), SNOWBALL)
        server.raw_request("OPTIONS", "/", None, {"origin": "https://a.org", "access-control-request-method": "GET"})
        for series, count in [
            ('sarsen_s3_extension_requests_total{extension="snowball"', 1),
            ('sarsen_s3_extension_requests_total{extension="zip"', 0),
            ('sarsen_cors_preflights_total{result="allowed"', 1),
        ]:
            assert server.sample("node", series) == count, series
