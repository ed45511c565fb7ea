"""Objects, ZIP archives and share links on the console port."""

import io
import random
import time
import urllib.parse
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import SECRET, Server
from harness.gateway import CROSS_SITE, Gateway, failure, succeed, with_console
from harness.iam import admin, new_policy, new_service_account, new_user, statement


def read_zip(gateway, base="api", **params):
    response = succeed(gateway.get(f"{base}/zip", params=params, headers=CROSS_SITE))
    with zipfile.ZipFile(io.BytesIO(response.content)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def share(gateway, kind, bucket, key):
    """Creates a share link. Returns its relative URL and its ID."""
    request = {"kind": kind, "bucket": bucket, "key": key, "expiresSecs": 3600}
    link = succeed(gateway.post("api/admin/share-links", json=request)).json()
    return f"s/{link['token']}", link["id"]


def test_unusual_keys_round_trip(server, root):
    s3, bucket = server.client(), server.bucket()
    keys = ["../up", "a//b", "/lead", "%2e%2e", "a#b?c&d=e", "a+b c", "*", "ü\u202e"]
    for key in keys:
        params = {"bucket": bucket, "key": key}
        succeed(root.put("api/s3", params=params, data=key.encode()))
        assert root.get("api/download", params=params, headers=CROSS_SITE).content == key.encode()
    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]] == sorted(keys)
    part = root.get(f"api/download?bucket={bucket}&key=../up", headers={"Range": "bytes=3-"})
    assert (part.status_code, part.content, part.headers["Content-Range"]) == (206, b"up", "bytes 3-4/5")
    assert part.headers["Content-Length"] == "2"
    succeed(root.post(f"api/s3?bucket={bucket}&delete", data="<Delete><Object><Key>*</Key></Object></Delete>"))
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == len(keys) - 1


def test_object_routes_reach_only_the_named_object(server, root):
    bucket = server.bucket()
    for query in "bucket=minio&key=admin/v3/list-users", "bucket=minio/admin&key=v3/list-users":
        assert failure(root.get(f"api/download?{query}")) == (400, "InvalidBucketName")
    assert failure(root.post("api/s3?Action=AssumeRole")) == (400, "InvalidRequest")
    assert failure(root.delete(f"api/s3?bucket={bucket}&key=")) == (400, "InvalidRequest")
    assert root.delete(f"api/s3?bucket={bucket}&key=/").status_code in (204, 400)
    succeed(Gateway(server, dict(root.cookies)).head(f"api/s3?bucket={bucket}", headers={"Host": "ui.example.test"}))


def test_objects_are_never_served_as_active_content(server, root):
    s3, bucket = server.client(), server.bucket()
    for key, stored, served in [
        ("a.html", "text/html", None),
        ("a.svg", "image/svg+xml", None),
        ("a.js", "text/javascript", None),
        ("a.xml", "application/xml", None),
        ("list", "image/png, text/html", None),
        ("parameter", "image/png; a=b, text/html", "image/png"),
        ("a.pdf", "text/html", "application/pdf"),
    ]:
        hostile = {"ContentType": stored, "ContentDisposition": "inline", "CacheControl": "public"}
        s3.put_object(Bucket=bucket, Key=key, Body=b"<script>alert(1)</script>", **hostile)
        query = f"bucket={bucket}&key={key}&response-content-type=text/html"
        for url, expected in [
            (f"api/download?{query}&inline=1", served),
            (f"{share(root, 'object', bucket, key)[0]}?inline=1", served),
            (f"api/download?{query}", None),
            (f"api/s3?{query}", None),
        ]:
            headers = succeed(root.get(url)).headers
            assert headers["Content-Type"] == (expected or "application/octet-stream"), url
            assert headers["Content-Disposition"].startswith("inline;" if expected else "attachment;")
            assert headers["Content-Security-Policy"].startswith("sandbox;")
            assert (headers["X-Content-Type-Options"], headers["Cache-Control"]) == ("nosniff", "no-store")


def test_download_and_zip_names_are_safe(server, root):
    bucket = server.bucket()
    names = {"../up": "__/up", "/abs": "_/abs", "C:\\x": "C__x", "C__x": "C__x~3", "a\u202egpj.exe": "a_gpj.exe"}
    for key in names:
        succeed(root.put("api/s3", params={"bucket": bucket, "key": key}, data=key.encode()))
    entries = read_zip(root, bucket=bucket)
    renamed = entries.pop("RENAMED-OBJECTS.txt").decode().splitlines()
    assert entries == {name: key.encode() for key, name in names.items()}
    assert len(renamed) == len(names) and r"a\u{202e}gpj.exe -> a_gpj.exe" in renamed
    headers = root.get("api/download", params={"bucket": bucket, "key": "a\u202egpj.exe"}).headers
    assert urllib.parse.unquote(headers["Content-Disposition"]).endswith("''a_gpj.exe")


def test_zip_holds_the_selection_and_lists_denied_objects(server, root):
    s3, bucket = server.client(), server.bucket()
    files = {"a+b ü": b"", "empty/": b"", "large": random.randbytes(3 << 20), "sub/secret": b"x"}
    for name, data in {**files, "": b""}.items():
        s3.put_object(Bucket=bucket, Key=f"dir/{name}", Body=data)
    s3.put_object(Bucket=bucket, Key="dir-other", Body=b"")
    assert read_zip(root, bucket=bucket, prefix="dir/") == files
    assert set(read_zip(root, bucket=bucket, prefix="dir/", name=["large", "sub/"])) == {"large", "sub/secret"}
    assert failure(root.get("api/zip?bucket=missing")) == (404, "NoSuchBucket")
    deny = new_policy(server, statement("Deny", ["s3:GetObject"], f"{bucket}/*secret"))
    user = Gateway(server).sign_in(new_user(server, "readwrite", deny)[0], SECRET)
    assert read_zip(user, bucket=bucket, prefix="dir/sub/") == {
        "SKIPPED-OBJECTS.txt": b"dir/sub/secret: AccessDenied\n"
    }


def test_zip_rejects_selections_that_multiply_the_request(server, root):
    bucket = server.bucket()
    url = f"{share(root, 'object', bucket, 'a')[0]}/zip?bucket={bucket}"
    assert failure(root.get(url, params={"prefix": "p" * 1024, "name": "a"})) == (400, "KeyTooLongError")
    assert failure(root.get(url, params={"name": range(1001)})) == (400, "InvalidRequest")


@pytest.mark.slow
def test_zip_of_denied_objects_does_not_block_other_requests():
    single_threaded = Server(drives=1, variables={"TOKIO_WORKER_THREADS": "1"})
    with with_console(single_threaded) as server, ThreadPoolExecutor(1) as pool:
        bucket = server.bucket()
        link, _ = share(Gateway(server).sign_in(), "object", bucket, "a")
        download = pool.submit(read_zip, Gateway(server), link, bucket=bucket, name=range(1000))
        waits = []
        while not download.done():
            started = time.monotonic()
            server.raw_request("GET", "/minio/health/live")
            waits.append(time.monotonic() - started)
        assert list(download.result()) == ["SKIPPED-OBJECTS.txt"]
        assert max(waits) < sum(waits) / 2


@pytest.mark.slow
def test_zip_spans_listing_pages(server, root):
    bucket, keys = server.bucket(), {str(number) for number in range(1100)}
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: server.signed_request("PUT", f"/{bucket}/{key}", b"x"), keys))
    assert set(read_zip(root, bucket=bucket)) == keys


def test_links_are_confined_outlive_sign_out_and_can_be_revoked(server, root):
    s3, bucket, visitor = server.client(), server.bucket(), Gateway(server)
    s3.put_object(Bucket=bucket, Key="private", Body=b"private")
    owner = Gateway(server).sign_in(new_user(server, "readwrite")[0], SECRET)
    (upload, _), (folder, _) = (share(owner, kind, bucket, "dir/") for kind in ("upload", "folder"))
    succeed(visitor.put(f"{upload}/s3?bucket={bucket}&key=dir/a", data=b"shared"))
    single, link_id = share(owner, "object", bucket, "dir/a")
    succeed(owner.delete("api/session"))

    assert visitor.get(single, headers=CROSS_SITE).content == b"shared"
    assert visitor.get(folder).headers["Location"] == f"../#/shared?token={folder[2:]}"
    assert visitor.get(f"{folder}/info").json()["key"] == "dir/"
    assert read_zip(visitor, folder, bucket=bucket, prefix="dir/") == {"a": b"shared"}
    for link in single, folder, upload:
        # Root's cookie must not add to the link's permissions.
        for method in "GET", "PUT", "DELETE":
            assert root.request(method, f"{link}/s3?bucket={bucket}&key=private").status_code == 403
        assert root.get(f"{link}/zip?bucket={bucket}").status_code == 403
        assert root.get(f"{link}/admin/whoami").status_code == 404

    succeed(root.delete(f"api/admin/share-links?id={link_id}"))
    ordinary_key = "".join(new_service_account(admin(server), access_key="A" * 20, secret_key="b" * 40))
    for url in single, "s/short", f"s/{ordinary_key}/s3":
        assert failure(visitor.get(url)) == (404, "NoSuchLink")
    assert single[-40:] not in server.log.read_text()
