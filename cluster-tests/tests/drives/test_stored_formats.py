"""Drives of every supported format level keep opening. Older ones are refused and left unchanged.

Never regenerate an archive in `fixtures/drives`. For a new level, add `level-N` and `level-N-relocating`:

    cd cluster-tests && PYTHONPATH=. ../.venv/bin/python tests/drives/test_stored_formats.py NAME
"""

import hashlib
import json
import subprocess
import sys
import tarfile

import pytest

from harness import FIXTURES, KIB, MIB, SECRET, Server, assert_equal, assert_error, body, layout, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.copies import MULTIPART, SINGLE, copy_path
from harness.encryption import KEY, assert_start_fails, connect, sse_c_params
from harness.healing import PUBLIC_METRICS, run_census, wait_healed, wipe_drive
from harness.iam import admin, policy, statement
from harness.tls import TlsServer, install_certificate
from harness.usage import wait_for_exact_usage

ARCHIVES = FIXTURES / "drives"
REMEDY = "`sarsen migrate`"
# The archives contain open uploads, which must not expire however old the archives become.
VARIABLES = {**PUBLIC_METRICS, "SARSEN_KMS_AUTO_ENCRYPTION": "off", "SARSEN_API_STALE_UPLOADS_EXPIRY": "1000000h"}
MODES = {
    "plain": {},
    "sse-s3": {"ServerSideEncryption": "AES256"},
    "sse-kms": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "tenant-key"},
    "sse-c": sse_c_params(KEY),
}
ATTRIBUTES = {"ContentType": "text/x-fixture", "Metadata": {"origin": "fixture"}, "Tagging": "team=storage"}
TAGS = [{"Key": "team", "Value": "storage"}]
SMALL = body(1, KIB)
# Shard files. Only one is encrypted, because ciphertext does not compress in the archive.
LARGE = {"plain": SMALL * (MIB // KIB + 1), "sse-s3": SMALL * 129}


def create_servers():
    """Returns an HTTP server and an HTTPS server, which SSE-C needs, for the same drives."""
    server, secure = Server(variables=VARIABLES), TlsServer(drives=0, variables=VARIABLES)
    install_certificate(secure.home / "certs", "fixture")
    secure.flags, secure.drive_args = ["--certs-dir", str(secure.home / "certs")], server.drive_args
    return server, secure


def customer_key(key):
    return MODES["sse-c"] if key.startswith("sse-c/") else {}


def write_cluster_state(server):
    root, s3, mc = admin(server), server.client(), client(server)
    for bucket in ("objects", "versions"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    public = statement("Allow", ["s3:GetObject"], "objects/plain/*", Principal="*")
    s3.put_bucket_policy(Bucket="objects", Policy=json.dumps(policy(public)))
    root.policy_add("read-objects", policy=policy(statement("Allow", ["s3:GetObject"], "objects/*")))
    for user in ("alice", "disabled"):
        root.user_add(user, SECRET)
    mc("admin", "group", "add", ALIAS, "readers", "alice", "disabled")
    root.policy_set("read-objects", group="readers")
    mc("admin", "kms", "key", "create", ALIAS, "tenant-key")
    s3.put_bucket_tagging(Bucket="objects", Tagging={"TagSet": TAGS})
    root.user_disable("disabled")
    narrow = policy(statement("Allow", ["s3:GetObject"], "objects/sse-s3/*"))
    admin(server, "alice", SECRET).add_service_account(access_key="alice-service", secret_key=SECRET, policy=narrow)


def verify_cluster_state(server):
    def read(user, key):
        return server.client(user=user, secret=SECRET).get_object(Bucket="objects", Key=key)["Body"].read()

    assert_equal((read("alice", "sse-kms/inline"), read("alice-service", "sse-s3/inline")), (SMALL, SMALL))
    assert_error("AccessDenied", read, "alice-service", "sse-kms/inline")
    assert_error("InvalidAccessKeyId", read, "disabled", "sse-s3/inline")
    assert_error("AccessDenied", server.client(user="alice", secret=SECRET).put_object, Bucket="objects", Key="new")
    assert_equal([server.raw_request("GET", f"/objects/{mode}/inline")[0] for mode in ("plain", "sse-s3")], [200, 403])
    assert_equal(server.client().get_bucket_tagging(Bucket="objects")["TagSet"], TAGS)
    assert_equal(server.client().get_bucket_versioning(Bucket="versions")["Status"], "Enabled")


def start_upload(s3, mode, name):
    """Uploads one part, and returns the arguments that complete the upload."""
    upload = {"Bucket": "objects", "Key": f"{mode}/{name}"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **MODES[mode], **ATTRIBUTES)["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=SMALL, **customer_key(upload["Key"]))["ETag"]
    return {**upload, "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}


def complete_upload(s3, upload):
    s3.complete_multipart_upload(**upload, **customer_key(upload["Key"]))


def write_objects(s3):
    for mode, encryption in MODES.items():
        s3.put_object(Bucket="objects", Key=f"{mode}/inline", Body=SMALL, **encryption, **ATTRIBUTES)
        complete_upload(s3, start_upload(s3, mode, "multipart"))
    for mode, content in LARGE.items():
        s3.put_object(Bucket="objects", Key=f"{mode}/large", Body=content, **MODES[mode], **ATTRIBUTES)
    s3.put_object(Bucket="objects", Key="deleted", Body=SMALL)
    s3.delete_object(Bucket="objects", Key="deleted")
    for number in range(3):
        s3.put_object(Bucket="versions", Key="key", Body=body(number, 100))
    s3.delete_object(Bucket="versions", Key="key")


def verify_objects(s3):
    contents = {(mode, name): SMALL for mode in MODES for name in ("inline", "multipart", "open")}
    for (mode, name), content in (contents | {(mode, "large"): LARGE[mode] for mode in LARGE}).items():
        key = f"{mode}/{name}"
        response = s3.get_object(Bucket="objects", Key=key, **customer_key(key))
        assert_equal(response["Body"].read(), content, key)
        assert_equal(response.get("ServerSideEncryption"), MODES[mode].get("ServerSideEncryption"), key)
        assert_equal((response["ContentType"], response["Metadata"]), ("text/x-fixture", {"origin": "fixture"}), key)
        assert_equal(s3.get_object_tagging(Bucket="objects", Key=key)["TagSet"], TAGS, key)
    assert_error("NoSuchKey", s3.get_object, Bucket="versions", Key="key")
    versions = [version["VersionId"] for version in s3.list_object_versions(Bucket="versions")["Versions"]]
    stored = [s3.get_object(Bucket="versions", Key="key", VersionId=version)["Body"].read() for version in versions]
    assert_equal(stored, [body(number, 100) for number in (2, 1, 0)], "versions")


def list_versions(s3):
    pages = [s3.list_object_versions(Bucket=bucket) for bucket in ("objects", "versions")]
    entries = [entry for page in pages for kind in ("Versions", "DeleteMarkers") for entry in page.get(kind, [])]
    fields = ("Key", "VersionId", "IsLatest", "LastModified", "ETag", "Size")
    return [[str(entry.get(field)) for field in fields] for entry in entries]


def interrupt_change_of_width(server):
    """Leaves the objects in namespace 1, in a paused change of width to namespace 2."""
    layout.wait_until_online(server)
    layout.apply(server, "--width", 3, "--force")
    layout.wait_until_settled(server)
    layout.admin_command(server, "jobs", "pause", "relocation")
    layout.apply(server, "--width", 4)
    wait_until("new keys go to namespace 2", lambda: "store the layout" not in str(layout.status(server)), 60)
    server.stop()


def finish_change_of_width(server):
    assert_equal(layout.status(server)["widthChange"]["previousWidth"], 3)
    layout.admin_command(server, "jobs", "resume", "relocation")
    assert_equal(layout.wait_until_settled(server)["width"], 4)
    wait_for_exact_usage(server, "objects", "versions")
    server.stop()


def write_archive(name):
    archive = ARCHIVES / f"{name}.tar.xz"
    assert not archive.exists(), f"{archive} exists and must not change"
    server, secure = create_servers()
    with server:
        write_cluster_state(server)
        server.stop()
        with secure:
            write_objects(connect(secure))
            # A clean stop flushes the index. The kill at the end leaves the open uploads in the log.
            secure.stop()
            if name.endswith("-relocating"):
                interrupt_change_of_width(server.start())
            s3 = connect(secure.start())
            expected = {"uploads": [start_upload(s3, mode, "open") for mode in MODES], "versions": list_versions(s3)}
        (server.home / "expected.json").write_text(json.dumps(expected))
        names = ["expected.json", *(drive.name for drive in server.drives)]
        subprocess.run(
            ["find", *server.drives, "-type", "f", "-size", "+1M", "-exec", "fallocate", "-d", "{}", ";"], check=True
        )
        subprocess.run(["tar", "--sparse", "-cJf", archive, "-C", server.home, *names], check=True)


def extract(name, directory):
    with tarfile.open(ARCHIVES / f"{name}.tar.xz") as archive:
        archive.extractall(directory)


def fingerprint(*directories):
    """Returns the modification time of every entry, and the hash of every file."""
    return {
        path.relative_to(directory.parent): (
            path.stat().st_mtime_ns,
            path.is_file() and hashlib.sha256(path.read_bytes()).digest(),
        )
        for directory in directories
        for path in directory.rglob("*")
    }


@pytest.mark.parametrize(
    "name", [pytest.param("level-9", marks=pytest.mark.smoke), "level-9-relocating", "level-10", "level-10-relocating"]
)
def test_archived_drives_are_readable_and_healable(name):
    server, secure = create_servers()
    extract(name, server.home)
    expected = json.loads((server.home / "expected.json").read_text())
    with server:
        verify_cluster_state(server)
        wait_for_exact_usage(server, "objects", "versions")
        server.stop()
        with secure:
            s3 = connect(secure)
            assert_equal(list_versions(s3), expected["versions"], "listings")
            for upload in expected["uploads"]:
                complete_upload(s3, upload)
            verify_objects(s3)
            secure.stop()
            if name.endswith("-relocating"):
                wait_for_exact_usage(server.start(), "objects", "versions")
                finish_change_of_width(server)
            wipe_drive(server.drives[0])
            wait_healed(secure.start())
            verify_objects(connect(secure))
            secure.stop()
        run_census(server)
        admin_request(server.start(), "POST", "update/finalize")
        server.stop()
        verify_cluster_state(server.start())


@pytest.mark.parametrize("shape", [SINGLE, MULTIPART], ids=["single", "multipart"])
def test_copies_use_the_shards_of_their_source_only_at_level_10(shape):
    server = Server(variables=VARIABLES)
    extract("level-9", server.home)
    with server:
        s3, sources = server.client(), ("first", "second")
        for source in sources:
            shape.put(s3, "objects", source)
        for source, paths in zip(sources, (["streamed", "streamed"], ["on_drives", "in_place"]), strict=True):
            params = {"Bucket": "objects", "CopySource": f"objects/{source}", "MetadataDirective": "REPLACE"}
            assert [copy_path(server, s3, Key=key, **params)[0] for key in ("copy", source)] == paths
            got = s3.get_object(Bucket="objects", Key="copy")
            assert got["Body"].read() == shape.data
            if "streamed" in paths:
                assert "-" not in got["ETag"]
                admin_request(server, "POST", "update/finalize")


def test_parts_from_before_and_after_level_10_form_one_healable_object():
    server = Server(variables=VARIABLES)
    extract("level-9", server.home)
    with server:
        s3, pieces = server.client(), [LARGE["plain"] * 5, LARGE["plain"]]
        upload = {"Bucket": "objects", "Key": "mixed"}
        upload["UploadId"] = s3.create_multipart_upload(**upload, **MODES["sse-s3"])["UploadId"]
        etags = [s3.upload_part(**upload, PartNumber=1, Body=pieces[0])["ETag"]]
        assert json.loads((server.drives[0] / "sarsen.json").read_text())["level"] == 9
        admin_request(server, "POST", "update/finalize")
        etags.append(s3.upload_part(**upload, PartNumber=2, Body=pieces[1])["ETag"])
        parts = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        server.stop()
        wipe_drive(server.drives[0])
        wait_healed(server.start())
        assert server.client().get_object(Bucket="objects", Key="mixed")["Body"].read() == b"".join(pieces)
        server.stop()
        run_census(server)


def test_large_settings_and_names_with_spaces_wait_for_level_10():
    server = Server(variables=VARIABLES)
    extract("level-9", server.home)
    changes = [
        ("admin", "config", "set", ALIAS, "site", f"comment={'x' * 20_000}"),
        ("admin", "user", "add", ALIAS, "Jane Doe", SECRET),
        ("admin", "accesskey", "create", ALIAS, "--access-key", "Key of root", "--secret-key", SECRET),
    ]
    with server:
        mc = client(server)
        for change in changes:
            mc.assert_fails("sarsen admin update finalize", *change)
        mc("admin", "update", "finalize", ALIAS)
        for change in changes:
            mc(*change)
        assert server.client(SECRET, "Key of root").list_buckets()["Buckets"]


@pytest.mark.parametrize("name", ["level-8", "too-old", "too-old-unencrypted"])
def test_too_old_drives_prevent_the_start_and_stay_unchanged(name):
    server = Server()
    extract(name, server.home)
    wipe_drive(server.drives[0])
    before = fingerprint(*server.drives)
    assert_start_fails(server, REMEDY)
    assert_equal(fingerprint(*server.drives), before)


def test_too_old_drive_among_new_ones_stays_offline_and_unchanged():
    with Server() as server:
        drive = server.drives[0]
        extract("level-8", server.home / "old")
        old = server.home / "old" / drive.name
        before = fingerprint(old)
        server.client().create_bucket(Bucket="objects")
        drive.rename(server.home / "removed")
        old.rename(drive)
        server.client().put_object(Bucket="objects", Key="attached", Body=SMALL)
        wait_until("the attached drive is refused", lambda: REMEDY in server.log.read_text(), 60)
        server.stop()
        server.start().client().put_object(Bucket="objects", Key="restarted", Body=SMALL)
        server.stop()
        assert_equal(fingerprint(drive), before)


@pytest.mark.parametrize("level", [{}, {"format_level": 8}])
def test_too_old_state_directory_prevents_the_start_and_stays_unchanged(tmp_path, level):
    record = {"deployment": "dededede-dede-dede-dede-dededededede", **level}
    (tmp_path / "deployment.json").write_text(json.dumps(record))
    server = Server(variables={"SARSEN_STATE_DIR": str(tmp_path)})
    assert_start_fails(server, REMEDY, untouched=[tmp_path, *server.drives])


if __name__ == "__main__":
    write_archive(sys.argv[1])
