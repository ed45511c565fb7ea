"""The client removes and overwrites only what was requested, and exits with 0 only on full success."""

import base64
import hashlib
import io
import os
import select
import stat
import time

import pytest
from botocore.exceptions import ClientError

from harness import MIB, PASSWORD, SECRET, USER, Server, assert_equal, read_tree, wait_until
from harness.cli import client
from harness.encryption import connect, new_tls_server, sse_c_params
from harness.iam import admin, new_user
from harness.minio import Minio
from harness.proxy import FaultyProxy
from harness.replication import Sites, remote_url


def bucket_with(server, objects):
    """Returns a client, the bucket's alias path and a function that reads its contents."""
    s3, bucket = server.client(), server.bucket()
    for key, data in objects.items():
        s3.put_object(Bucket=bucket, Key=key, Body=data)

    def contents():
        listed = s3.list_objects_v2(Bucket=bucket).get("Contents", [])
        return {item["Key"]: s3.get_object(Bucket=bucket, Key=item["Key"])["Body"].read() for item in listed}

    return client(server), f"mycluster1/{bucket}", contents


def write(mc, files):
    for name, data in files.items():
        (mc.home / name).parent.mkdir(parents=True, exist_ok=True)
        (mc.home / name).write_bytes(data)


def test_mirror_removes_nothing_after_an_error(server):
    stored = {"old": b"renamed", "stage/a": b"a"}
    mc, remote, contents = bucket_with(server, stored)
    write(mc, {"up/new": bytes(2 * MIB), "backup/kept": b"kept"})
    admin(server).bucket_quota_set(remote.partition("/")[2], MIB)
    mc.assert_fails("some copies failed", "mirror", "--remove", "up", remote)
    mc.assert_fails("overlap: omit --remove", "mirror", "--remove", f"{remote}/stage", remote)
    mc.assert_fails("there is no", "mirror", "--remove", f"{remote}/stgae", "backup")
    assert_equal((contents(), read_tree(mc.home / "backup")), (stored, {"kept": b"kept"}))


def test_mirror_from_an_empty_or_missing_source_keeps_the_target(server):
    mc, remote, contents = bucket_with(server, {"k": b"precious"})
    (mc.home / "unmounted/lost+found").mkdir(parents=True)
    write(mc, {"excluded/.keep": b""})
    empty, only_marker = bucket_with(server, {})[1], bucket_with(server, {"folder/": b""})[1]
    for source in ("unmounted", "excluded", empty, f"{only_marker}/folder"):
        mc.assert_fails(
            "--allow-empty-source", "mirror", "--remove", "--skip-errors", "--exclude", ".keep", source, remote
        )
    for source in ("missing", "mycluster1/missing", "mistyped-alias/bucket"):
        mc.assert_fails("", "mirror", "--remove", "--allow-empty-source", source, remote)
    with mc.spawn("mirror", "--watch", "--remove", "unmounted", remote) as watcher:
        try:
            assert watcher.stderr in select.select([watcher.stdout, watcher.stderr], [], [], 120)[0]
            assert b"nothing was removed" in watcher.stderr.readline()
        finally:
            watcher.kill()
    assert contents() == {"k": b"precious"}
    mc("mirror", "--remove", "--allow-empty-source", "unmounted", remote)
    assert contents() == {}


def test_mirror_warns_when_a_new_bucket_lacks_the_settings_of_its_source(server):
    mc, remote, _ = bucket_with(server, {"k": b"data"})
    mc("mirror", remote, f"{remote}-plain")
    mc("version", "enable", remote)
    mc("anonymous", "set", "download", remote)
    mc("quota", "set", remote, "--size", "1GiB")
    status, _, warning = mc.run("mirror", remote, f"{remote}-copy")
    assert status == 0
    assert "versioning, policy, quota" in warning


def test_failed_copy_blocks_removals_only_in_its_bucket():
    with Server() as server:
        s3, mc = server.client(), client(server)
        for bucket in ("first", "second"):
            s3.create_bucket(Bucket=bucket)
            s3.put_object(Bucket=bucket, Key="k", Body=b"new")
        write(mc, {"down/second/extra": b"x"})
        (mc.home / "down/first/k").mkdir(parents=True)
        mc.assert_fails("first/k", "mirror", "--remove", "mycluster1", "down")
        assert_equal(read_tree(mc.home / "down"), {"second/k": b"new"})


def test_removal_does_not_follow_symlinks(server):
    mc, remote, contents = bucket_with(server, {"disk/a": b"a"})
    write(mc, {"outside/precious": b"precious", "down/extra": b"x", "up/file": b"f"})
    for folder in ("down", "up"):
        (mc.home / folder / "link").symlink_to("../outside")
    mc.assert_fails("behind a symbolic link", "mirror", "--remove", remote, "down")
    assert_equal((mc.home / "down/extra").exists(), False, "the extra file still exists")
    mc.assert_fails("behind a symbolic link", "mv", "--recursive", "up/", f"{remote}/moved/")
    assert_equal(read_tree(mc.home / "outside"), {"precious": b"precious"})
    (mc.home / "source").mkdir()
    (mc.home / "source/disk").symlink_to("../not-mounted")
    mc.assert_fails("dangling symbolic link", "mirror", "--remove", "--allow-empty-source", "source", remote)
    assert_equal(contents(), {"disk/a": b"a"})


def test_move_keeps_a_source_that_has_changed(server):
    mc, remote, contents = bucket_with(server, {"k": bytes(MIB)})
    s3, bucket = server.client(), remote.partition("/")[2]
    write(mc, {"log": bytes(20 * MIB)})
    os.mkfifo(mc.home / "pipe")
    move = mc.spawn("mv", f"{remote}/k", "pipe")
    with open(os.open(mc.home / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        assert_equal(select.select([pipe], [], [], 20)[0], [pipe], "the transfer has started")
        os.set_blocking(pipe.fileno(), True)
        s3.put_object(Bucket=bucket, Key="k", Body=b"newer")
        pipe.read()
    assert_equal(
        (b"changed during the copy" in move.communicate(timeout=60)[1], contents()),
        (True, {"k": b"newer"}),
        "mv reports and keeps an object that changed during the copy",
    )
    move = mc.spawn("mv", "--limit-upload", "4MiB", "log", f"{remote}/log")
    wait_until("the transfer has started", lambda: s3.list_multipart_uploads(Bucket=bucket).get("Uploads"))
    with open(mc.home / "log", "ab") as log:
        log.write(b"one more line")
    assert_equal(
        (b"changed during the copy" in move.communicate(timeout=60)[1], (mc.home / "log").exists()),
        (True, True),
        "mv reports and keeps a file that changed during the copy",
    )


def test_move_replaces_none_of_its_sources(server):
    stored = {"logs/app": b"new", "logs/old/app": b"old", "x/r": b"x", "y/r": b"y"}
    mc, remote, contents = bucket_with(server, stored)
    mc.assert_fails("onto itself", "mv", "--recursive", f"{remote}/logs/", f"{remote}/logs/old/")
    mc.variables["MC_HOST_twin"] = f"http://{USER}:{PASSWORD}@localhost:{server.port}"
    mc.assert_fails("was not removed", "mv", f"{remote}/x/r", f"twin/{remote.partition('/')[2]}/x/r")
    mc("mv", "--older-than", "30d", f"{remote}/x/r", "old")
    assert_equal(contents(), stored)
    mc.assert_fails("multiple sources", "mv", f"{remote}/x/r", f"{remote}/y/r", f"{remote}/")
    assert_equal(sorted(contents().values()), sorted(stored.values()))


def test_copy_reports_everything_that_it_skips(server):
    mc, remote, contents = bucket_with(server, {"data": b"key", "data/": b"", "data/1": b"1", "odd/a/": b"bytes"})
    os.mkfifo(mc.home / "pipe")
    mc.assert_fails("use pipe", "cp", "pipe", f"{remote}/data")
    mc.assert_fails("the object is not empty", "mv", "--recursive", f"{remote}/odd/", "odd")
    mc("cp", "--recursive", f"{remote}/data/", "down")
    mc("cp", "--recursive", f"{remote}/data", f"{remote}/copy/")
    assert_equal(
        {key: data for key, data in contents().items() if data},
        {"data": b"key", "data/1": b"1", "odd/a/": b"bytes", "copy/data": b"key", "copy/data/1": b"1"},
    )
    (mc.home / "down/1").chmod(0o600)
    mc("cp", f"{remote}/data", "down/1")
    assert_equal(stat.S_IMODE((mc.home / "down/1").stat().st_mode), 0o600, "mode of the overwritten file")
    reader = os.open(mc.home / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    mc("cp", f"{remote}/data", "pipe")
    assert_equal(os.read(reader, 10), b"key", "content written to a FIFO")
    os.close(reader)


def test_command_completes_when_stdout_is_closed(server):
    mc, remote, _ = bucket_with(server, {})
    write(mc, {f"down/{number}": b"" for number in range(50)})
    mirror = mc.spawn("mirror", "--remove", "--allow-empty-source", remote, "down")
    mirror.stdout.close()
    assert_equal((mirror.wait(60), read_tree(mc.home / "down")), (0, {}))


def test_unreadable_standard_input_is_reported(server):
    mc = client(server)
    for command in ("rm --force --stdin", "admin config import mycluster1"):
        mc.assert_fails("failed to read standard input", *command.split(), stdin=b"\xff\n")


def test_refusal_by_object_lock_has_a_reason(server):
    mc, s3, bucket = client(server), server.client(), f"{server.bucket()}-locked"
    mc("mb", "--with-lock", f"mycluster1/{bucket}")
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"")["VersionId"]
    mc("legalhold", "set", f"mycluster1/{bucket}/k")
    with pytest.raises(ClientError) as refused:
        s3.delete_object(Bucket=bucket, Key="k", VersionId=version)
    assert refused.value.response["ResponseMetadata"]["HTTPHeaders"]["x-sarsen-error-reason"] == "object-locked"
    mc.assert_fails("legalhold info", "rm", "--version-id", version, f"mycluster1/{bucket}/k")


def test_undefined_alias_makes_no_local_copy(server):
    mc, remote, _ = bucket_with(server, {"k": b"data"})
    write(mc, {"all/bucket/f": b"f"})
    for command in ("cp all/bucket/f ", "mv all/bucket/f ", f"mirror {remote} ", "pipe ", "od if=all/bucket/f of="):
        mc.assert_fails("unknown alias `typo`", *f"{command}typo/b/k".split())
        mc.assert_fails("is a URL", *f"{command}s3://b/k".split())
    for source in ("all", "mycluster1"):
        mc.assert_fails("unknown alias `typo`", "mirror", source, "typo")
    assert not (mc.home / "typo").exists()
    for target in ("new/", "./other/deep/", "all/deep/"):
        mc("cp", f"{remote}/k", target)
        assert read_tree(mc.home / target) == {"k": b"data"}


def test_mirror_keeps_the_files_below_a_bare_mount_point(server):
    mc, remote, contents = bucket_with(server, {"disk/a/b": b"precious", "gone": b"x"})
    write(mc, {"up/k": b"k"})
    (mc.home / "up/disk").mkdir()
    mc.assert_fails("--allow-empty-dirs", "mirror", "--remove", "--skip-errors", "up", remote)
    assert set(contents()) == {"disk/a/b", "gone", "k"}
    assert mc("mirror", "--remove", "--allow-empty-dirs", "--quiet", "--summary", "up", remote).count("Removed") == 2
    assert set(contents()) == {"k"}


def test_mirror_keeps_the_copy_of_an_object_that_the_listing_missed(server):
    mc, remote, _ = bucket_with(server, {"k": bytes(MIB)})
    write(mc, {"down/late": b"precious"})
    os.mkfifo(mc.home / "down/k")
    mirror = mc.spawn("mirror", "--remove", remote, "down")
    with open(mc.home / "down/k", "rb") as pipe:
        mc("pipe", f"{remote}/late", stdin=b"precious")
        pipe.read()
    assert b"was not listed" in mirror.communicate(timeout=60)[1]
    assert (mc.home / "down/late").exists()


@pytest.mark.parametrize("command", ["cp", "mv"])
def test_no_clobber_keeps_existing_targets_and_their_sources(server, command):
    mc, path, contents = bucket_with(server, {"from/a": b"new", "from/b": b"new", "to/a": b"old"})
    assert "Skipped" in mc(command, "--no-clobber", "--recursive", f"{path}/from/", f"{path}/to/")
    copied = {"from/b": b"new"} if command == "cp" else {}
    assert_equal(contents(), {"from/a": b"new", "to/a": b"old", "to/b": b"new", **copied})
    write(mc, {"saved/a": b"file"})
    mc(command, "-n", "--recursive", f"{path}/to/", "saved/")
    assert_equal([(mc.home / "saved" / name).read_bytes() for name in "ab"], [b"file", b"new"])


@pytest.mark.parametrize("size", [1, 11 * MIB])
def test_no_clobber_protects_a_target_that_the_user_cannot_see(server, size):
    mc, path, contents = bucket_with(server, {"k": b"old"})
    user, _ = new_user(server, "writeonly")
    mc("alias", "set", "blind", server.endpoint, user, SECRET)
    write(mc, {"file": bytes(size)})
    mc.assert_fails("PreconditionFailed", "mv", "-n", "-s", "5MiB", "file", f"{path.replace('mycluster1', 'blind')}/k")
    assert_equal((contents(), (mc.home / "file").exists()), ({"k": b"old"}, True))


def test_forced_removal_excuses_a_missing_key_but_not_a_missing_bucket(server):
    mc, remote, _ = bucket_with(server, {})
    for flags in ([], ["--version-id", "null"], ["--dry-run"], ["--recursive"], ["--versions"], ["--incomplete"]):
        mc("rm", "--force", *flags, f"{remote}/key")
        mc.assert_fails("NoSuchBucket", "rm", "--force", *flags, f"{remote}-typo/key")
    mc.assert_fails("NoSuchBucket", "rm", "--force", "--purge", f"{remote}-typo/key")
    mc.assert_fails("NoSuchBucket", "rm", "--force", "--stdin", stdin=f"{remote}-typo/key\n".encode())


@pytest.mark.parametrize("flags", [["--recursive"], ["--recursive", "--versions"], []])
def test_removal_by_age_spares_an_object_that_is_replaced_meanwhile(server, flags):
    mc, remote, contents = bucket_with(server, {"replaced": b"old", "stale": b"old"})
    bucket = remote.partition("/")[2]

    def replace_before_deletion(method):
        if method in ("POST", "DELETE"):
            server.client().put_object(Bucket=bucket, Key="replaced", Body=b"new")

    with FaultyProxy(server) as proxy:
        proxy.choose_fault = replace_before_deletion
        mc("alias", "set", "proxy", proxy.endpoint, USER, PASSWORD)
        command = "rm", "--force", "--older-than", "0s", *flags
        assert "replaced" not in mc(*command, f"proxy/{bucket}/{'' if flags else 'replaced'}")
    if not flags:
        assert "Removed" in mc(*command, f"{remote}/stale")
    assert_equal(contents(), {"replaced": b"new"})


@pytest.mark.parametrize("flags", [["--recursive"], ["--recursive", "--versions"], []])
def test_removal_by_age_spares_a_rewrite_with_the_same_data(server, flags):
    mc, remote, contents = bucket_with(server, {"k": b"same"})
    bucket, written = remote.partition("/")[2], int(time.time())
    wait_until("the next second", lambda: int(time.time()) > written)

    def rewrite_before_deletion(method):
        if method == "POST":
            server.client().put_object(Bucket=bucket, Key="k", Body=b"same")

    with FaultyProxy(server) as proxy:
        proxy.choose_fault = rewrite_before_deletion
        mc("alias", "set", "proxy", proxy.endpoint, USER, PASSWORD)
        mc("rm", "--force", "--older-than", "0s", *flags, f"proxy/{bucket}/{'' if flags else 'k'}")
    assert_equal(contents(), {"k": b"same"})


@pytest.mark.parametrize(("status", "code"), [(403, "AccessDenied"), (501, "NotImplemented"), (400, "MalformedXML")])
@pytest.mark.parametrize("is_sarsen", [True, False])
def test_removal_by_age_drops_a_rejected_etag_only_at_other_servers_and_says_so(server, is_sarsen, status, code):
    mc, remote, contents = bucket_with(server, {"k": b"old"})
    with FaultyProxy(server) as proxy:

        class RejectingEtags(proxy.RequestHandlerClass):
            def send_header(self, name, value):
                if is_sarsen or not name.lower().startswith(("server", "x-sarsen-")):
                    super().send_header(name, value)

            def do_POST(self):
                payload = self.rfile.read(int(self.headers["content-length"]))
                if b"<ETag>" not in payload:
                    self.rfile = io.BytesIO(payload)
                    return self.relay()
                self.send_response(status)
                self.send_header("x-amz-request-id", "1")
                self.end_headers()
                return self.wfile.write(f"<Error><Code>{code}</Code></Error>".encode())

        proxy.RequestHandlerClass = RejectingEtags
        mc("alias", "set", "proxy", proxy.endpoint, USER, PASSWORD)
        exit_code, _, stderr = mc.run("rm", "--older-than", "0s", f"proxy/{remote.partition('/')[2]}/k")
    assert_equal((exit_code, contents()), (1, {"k": b"old"}) if is_sarsen else (0, {}), stderr)
    assert (code if is_sarsen else "check for changed objects is unavailable") in stderr


def test_removal_by_age_warns_that_minio_ignores_its_condition(server):
    with Minio() as minio:
        s3, sites = minio.client(), Sites(a=server, minio=minio)
        s3.create_bucket(Bucket="aged")
        for key in "ab":
            s3.put_object(Bucket="aged", Key=key)
        document = b'<Delete><Object><Key>a</Key><ETag>"other"</ETag></Object></Delete>'
        md5 = base64.b64encode(hashlib.md5(document).digest()).decode()
        minio.signed_request("POST", "/aged", document, query="delete=", headers={"content-md5": md5})
        assert_equal(s3.list_objects_v2(Bucket="aged")["KeyCount"], 1, "MinIO ignores the ETag")
        code, _, stderr = sites.run("rm", "--recursive", "--force", "--older-than", "0s", "minio/aged")
        assert_equal((code, stderr.count("is unavailable"), s3.list_objects_v2(Bucket="aged")["KeyCount"]), (0, 1, 0))


def test_older_than_takes_a_bare_date(server):
    mc, remote, contents = bucket_with(server, {"k": b"old"})
    for date, left in ("2020-01-01", {"k": b"old"}), ("2020.01.01T12:00", {"k": b"old"}), ("2999-01-01", {}):
        mc("rm", "--recursive", "--force", "--older-than", date, remote)
        assert_equal(contents(), left)
    mc.assert_fails("duration or date", "rm", "--older-than", "yesterday", f"{remote}/k")


def test_user_add_says_when_it_changes_an_existing_user(server):
    mc = client(server)
    add = "admin", "user", "add", "mycluster1", "added-twice"
    assert "Added user" in mc(*add, SECRET)
    assert "Updated the existing user" in mc(*add, "another-secret-key")
    assert "ends their sessions" in mc(*add[:3], "--help")


def test_removal_by_age_matches_the_etag_of_every_encryption():
    with new_tls_server() as server:
        s3, sites = connect(server), Sites(a=server)
        sites.variables |= {"MC_INSECURE": "on", "MC_HOST_a": remote_url(server).replace("http:", "https:")}
        s3.create_bucket(Bucket="aged")
        kinds = {"s3": {}, "kms": {"ServerSideEncryption": "aws:kms"}, "customer": sse_c_params(bytes(32))}
        for paths in [f"a/aged/{key}" for key in (*kinds, "parts")], ["--recursive", "a/aged"]:
            for key, options in kinds.items():
                s3.put_object(Bucket="aged", Key=key, Body=b"old", **options)
            s3.upload_fileobj(io.BytesIO(bytes(9 * MIB)), "aged", "parts")
            sites("rm", "--force", "--older-than", "0s", *paths)
            assert_equal(s3.list_objects_v2(Bucket="aged")["KeyCount"], 0)


def test_key_with_a_line_break_does_not_add_a_path_to_a_removal(server):
    mc, remote, contents = bucket_with(server, {"precious": b"kept"})
    keys = [f"tmp/x\n{remote}/precious", "precious\r"]
    for key in keys:
        server.client().put_object(Bucket=remote.partition("/")[2], Key=key)
    mc.run("rm", "--force", "--stdin", stdin=mc.raw("find", remote, "--smaller", 1))
    assert contents()["precious"] == b"kept"
    paths = mc.raw("find", remote, "--smaller", 1, "--print0").decode().split("\0")
    assert paths == [f"{remote}/{key}" for key in sorted(keys)] + [""]


def test_command_fails_for_a_mistyped_prefix_but_not_for_an_empty_bucket(server):
    mc, remote, _ = bucket_with(server, {"photos/a": b"a"})
    empty = bucket_with(server, {})[1]
    for command in ("cp -r {} out", "mv -r {} out", "mirror {} out", "stat -r {}", "share download -r {}"):
        for prefix in ("fotos/", "photos/a/"):
            mc.assert_fails("there is no object below", *command.format(f"{remote}/{prefix}").split())
        mc(*command.format(f"{empty}/").split())
    mc.assert_fails("there is no object below", "mirror", f"{remote}/photos/a", "out")
    mc.assert_fails("there is no object below", "tag", "set", "-r", f"{remote}/fotos/", "a=b")


def test_making_a_prefix_private_fails_while_its_bucket_is_public(server):
    mc, remote, _ = bucket_with(server, {"secret/a": b"a"})
    mc("anonymous", "set", "download", remote)
    for permission in ("private", "upload"):
        mc.assert_fails("stays public", "anonymous", "set", permission, f"{remote}/secret/")
    mc("anonymous", "set", "public", f"{remote}/inbox/")
    mc("anonymous", "set", "private", remote)
    mc("anonymous", "set", "private", f"{remote}/secret/")
    assert server.raw_request("GET", f"/{remote.partition('/')[2]}/secret/a")[0] == 403


@pytest.mark.slow
def test_recursive_removal_covers_every_page_of_the_listing(server):
    mc, remote, contents = bucket_with(server, {"d2": b"kept"})
    write(mc, {f"d/{number}": b"" for number in range(1002)})
    mc("cp", "--recursive", "d", remote)
    assert len(mc.records("rm", "--recursive", "--force", f"{remote}/d")) == 1002
    assert contents() == {"d2": b"kept"}
