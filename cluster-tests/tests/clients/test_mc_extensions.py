"""MinIO's `mc` uses CORS, checksums and MinIO's extensions. Needs `mc` in PATH, so CI omits it."""

import base64
import hashlib
import shutil

import pytest

from harness import assert_equal, assert_error
from harness.cli import ALIAS, client

pytestmark = [pytest.mark.slow, pytest.mark.also_on_cluster]

CORS = """<CORSConfiguration><CORSRule>
<AllowedOrigin>https://*.example.org</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>
</CORSRule></CORSConfiguration>"""


@pytest.fixture
def mc(server):
    """MinIO's `mc`, in a directory that contains `site/index.html`."""
    program = shutil.which("mc")
    assert program, "mc not found; conda-forge packages it as minio-client"
    mc = client(server)
    mc.program.unlink()
    mc.program.symlink_to(program)
    (mc.home / "site").mkdir()
    (mc.home / "site/index.html").write_text("hello")
    return mc


def version_keys(s3, bucket):
    listing = s3.list_object_versions(Bucket=bucket)
    return sorted(entry["Key"] for entry in listing.get("Versions", []) + listing.get("DeleteMarkers", []))


def test_mc_sets_and_removes_cors_rules(server, mc):
    s3, bucket = server.client(), server.bucket()
    remote = f"{ALIAS}/{bucket}"
    mc("cors", "set", remote, "-", stdin=CORS.encode())
    rules = [{"AllowedOrigins": ["https://*.example.org"], "AllowedMethods": ["PUT"]}]
    assert_equal(s3.get_bucket_cors(Bucket=bucket)["CORSRules"], rules, "rules set by mc")
    assert "https://*.example.org" in mc("cors", "get", remote)
    mc("cors", "remove", remote)
    assert_error("NoSuchCORSConfiguration", s3.get_bucket_cors, Bucket=bucket)


def test_mc_uploads_with_a_checksum(server, mc):
    remote = f"{ALIAS}/{server.bucket()}/k"
    mc("cp", "--checksum", "sha256", "site/index.html", remote)
    assert f"SHA256:{base64.b64encode(hashlib.sha256(b'hello').digest()).decode()}" in mc("stat", remote)


def test_mc_excludes_keys_from_versioning_and_forces_deletes(server, mc):
    s3, bucket = server.client(), server.bucket()
    remote = f"{ALIAS}/{bucket}"
    mc("version", "enable", remote, "--excluded-prefixes", "*/tmp/", "--exclude-folders")
    for key in ("a/tmp/k", "folder/", "site.zip", "site/k") * 2:
        s3.put_object(Bucket=bucket, Key=key)
    kept = ["a/tmp/k", "folder/", "site.zip", "site.zip"]
    assert_equal(version_keys(s3, bucket), [*kept, "site/k", "site/k"], "versions after two writes of each key")
    mc("rm", "--force", "--purge", f"{remote}/site")
    assert_equal(version_keys(s3, bucket), kept, "versions after a forced delete")
    mc("rb", "--force", remote)
    assert_error("404", s3.head_bucket, Bucket=bucket)


def test_mc_uploads_a_snowball_archive(server, mc):
    s3, bucket = server.client(), server.bucket()
    archive = shutil.make_archive(mc.home / "site", "gztar", mc.home, "site")
    mc("cp", "--attr", "snowball-auto-extract=true;minio-snowball-prefix=p", archive, f"{ALIAS}/{bucket}/")
    assert_equal(version_keys(s3, bucket), ["p/site/", "p/site/index.html"], "extracted keys")
    assert_equal(mc("cat", f"{ALIAS}/{bucket}/p/site/index.html"), "hello", "extracted file")


def test_mc_reads_inside_a_zip_object(server, mc):
    remote = f"{ALIAS}/{server.bucket()}/site.zip"
    mc("cp", shutil.make_archive(mc.home / "site", "zip", mc.home, "site"), remote)
    listed = [entry["key"] for entry in mc.records("ls", "--recursive", "--zip", f"{remote}/")]
    assert_equal(listed, ["site/index.html"], "files in the archive")
    assert_equal(mc("cat", "--zip", f"{remote}/site/index.html"), "hello", "printed file")
    mc("cp", "--zip", f"{remote}/site/index.html", "copy")
    assert_equal((mc.home / "copy").read_text(), "hello", "downloaded file")
