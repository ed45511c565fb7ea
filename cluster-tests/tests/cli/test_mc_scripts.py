"""Compatibility with scripts written for `mc`: flags, pipes and JSON fields."""

import base64
import contextlib
import os
import pty
import re
import subprocess
import time

from harness import KIB, MIB, PASSWORD, SECRET, USER, Server, assert_equal, body
from harness.cli import Client, client_and_bucket
from harness.iam import new_policy, new_user, statement
from harness.s3 import list_keys
from harness.scenarios import cli as scenarios
from harness.scenarios.cli import restart
from harness.tls import TlsServer, install_certificate


def test_user_commands_read_stdin_and_are_idempotent(server):
    scenarios.user_commands_read_stdin_and_are_idempotent(server)


def test_accesskey_list_shows_permitted_keys(server):
    scenarios.accesskey_list_shows_permitted_keys(server)


def test_accesskey_list_shows_sts_sessions(server):
    scenarios.accesskey_list_shows_sts_sessions(server)


def test_bucket_commands_print_mc_json_fields(server):
    scenarios.bucket_commands_print_mc_json_fields(server)


def test_admin_commands_print_mc_json_fields(server):
    scenarios.admin_commands_print_mc_json_fields(server)


def test_copy_commands_apply_mc_flags(server):
    scenarios.copy_commands_apply_mc_flags(server)


def test_rate_limits_apply_and_progress_shows_rate_and_eta(server):
    mc, _, remote = client_and_bucket(server)
    (mc.home / "f").write_bytes(body("slow", 512 * KIB))
    for args in (
        ("cp", "--limit-upload", "512KiB", "f", remote),
        ("get", "--limit-download", "512KiB", f"{remote}/f", "back"),
    ):
        (screen, terminal), output, started = pty.openpty(), b"", time.monotonic()
        process = subprocess.Popen(
            [mc.program, *args], env={**mc.variables, "TERM": "xterm"}, cwd=mc.home, stdout=terminal, stderr=terminal
        )
        os.close(terminal)
        # Reading a closed pseudo-terminal fails with EIO.
        with contextlib.suppress(OSError), open(screen, "rb", 0) as screen:
            while chunk := screen.read(KIB):
                output += chunk
        assert_equal(
            (process.wait(), time.monotonic() - started > 0.9),
            (0, True),
            f"exit code, and whether the transfer was rate-limited: {args}",
        )
        assert_equal(
            bool(re.search(r"KiB of 512.00 KiB .* \d+% [\d.]+ .iB/s ETA \d+s", output.decode())),
            True,
            f"progress bar with rate and ETA in {output}",
        )
    assert_equal((mc.home / "back").read_bytes(), (mc.home / "f").read_bytes(), "downloaded content")


def test_encryption_flags_apply():
    server = TlsServer(
        drives=1, variables={"SARSEN_KMS_SECRET_KEY": f"master:{base64.b64encode(body('master', 32)).decode()}"}
    )
    server.flags = ["--certs-dir", str(server.home / "certs")]
    install_certificate(server.home / "certs", "own")
    with server:
        mc, data = Client(server), body("keys", 16 * MIB + 1)
        mc.variables |= {"MC_HOST_s": f"https://{USER}:{PASSWORD}@{server.address}", "MC_INSECURE": "on"}
        one, two = (
            f"--enc-c=s/bucket/={body(1, 32).hex()}",
            f"--enc-c=s/bucket/two={base64.b64encode(body(2, 32)).decode()}",
        )
        mc("mb", "s/bucket")
        mc("pipe", one, "s/bucket/one", stdin=data)
        mc("cp", one, two, "s/bucket/one", "s/bucket/two")
        assert_equal(mc.raw("cat", two, "s/bucket/two"), data, "content of the SSE-C copy")
        mc(
            "pipe",
            "--encrypt-key",
            f"s/bucket={'x' * 32},s/bucket/old={'=' * 32}",
            "s/bucket/old",
            stdin=b"as before 2024",
        )
        assert_equal(
            mc("cat", f"--enc-c=s/bucket/old={'3d' * 32}", "s/bucket/old"),
            "as before 2024",
            "content of an object uploaded with --encrypt-key",
        )
        assert_equal(
            [mc.run("stat", *key, "s/bucket/two")[0] for key in ([], [one], [two])],
            [1, 1, 0],
            "exit codes of stat with no key, a wrong key and the correct key",
        )
        for flag, want in (("--enc-s3=s/bucket", "AES256"), ("--enc-kms=s/bucket=master", "aws:kms")):
            mc("pipe", flag, "s/bucket/k", stdin=b"x")
            assert_equal(mc.records("stat", "s/bucket/k")[0]["metadata"]["X-Amz-Server-Side-Encryption"], want, flag)
        mc.assert_fails("unknown alias", "pipe", "--enc-s3=z/bucket", "s/bucket/k")
        mc.assert_fails("--enc prefix `s/bukcet` matches neither", "pipe", "--enc-s3=s/bukcet", "s/bucket/k")
        mc.assert_fails("matches neither", "cp", "--enc-s3=s/buckets", "s/bucket/k", "s/bucket")
        mc("cp", "--enc-s3=s/bucket/below/k", "s/bucket/k", "s/bucket/below/")
        assert_equal(mc("rm", "--older-than", "1h", "s/bucket/one"), "", "rm of a recent SSE-C object")
        assert_equal(mc("rm", "s/bucket/one"), "Removed `s/bucket/one`.", "rm of an SSE-C object without its key")
        mc.assert_fails("does not exist", "cat", one, "s/bucket/one")


def test_rm_and_pipe_accept_local_files(server):
    mc, _, _ = client_and_bucket(server)
    (mc.home / "dir").mkdir()
    assert mc("pipe", "dir/f", stdin=b"data") == "4 bytes -> `dir/f`"
    mc("rm", "--dry-run", "dir/f")
    mc.assert_fails("local directory", "rm", "--recursive", "--force", "dir")
    assert (mc.home / "dir/f").read_bytes() == b"data"
    assert mc("rm", "dir/f") == "Removed `dir/f`."
    mc.assert_fails("No such file", "rm", "dir/f")
    for command in ("pipe", "rm"):
        mc.assert_fails("unknown alias", command, "mistyped/bucket/k")


def test_rm_needs_only_the_permission_to_delete(server):
    mc, bucket, _ = client_and_bucket(server)
    server.client().put_object(Bucket=bucket, Key="k")
    user, _ = new_user(server, new_policy(server, statement("Allow", "s3:DeleteObject", f"{bucket}/k")))
    mc.variables["MC_HOST_limited"] = f"http://{user}:{SECRET}@{server.address}"
    mc.assert_fails("AccessDenied", "rm", "--older-than", "1h", f"limited/{bucket}/k")
    mc.assert_fails("AccessDenied", "rm", f"limited/{bucket}/other")
    mc("rm", f"limited/{bucket}/k")
    assert list_keys(server.client(), bucket) == []


def test_share_upload_command_survives_word_splitting(server):
    mc, bucket, remote = client_and_bucket(server)
    (mc.home / "f").write_text("data")
    command = mc.records("share", "upload", "--content-type", "text/plain", f"{remote}/dir/k")[0]["share"]
    subprocess.run(command.replace("<FILE>", "f").split(), cwd=mc.home, check=True, capture_output=True)
    assert server.client().get_object(Bucket=bucket, Key="dir/k")["Body"].read() == b"data"
    assert mc.run("share", "download", f"{remote}/none")[0] == 1


def test_od_transfers_the_selected_parts(server):
    (mc, bucket, remote), data = client_and_bucket(server), body("od", 11 * MIB)
    (mc.home / "f").write_bytes(data)
    line = mc("od", "if=f", f"of={remote}/k", "size=5MiB")
    assert re.fullmatch(r"Transferred: 11 MiB, Parts: 3, Time: \d+ms, Speed: [\d.]+ \w+/s", line)
    assert server.client().head_object(Bucket=bucket, Key="k")["ETag"].endswith('-3"')
    for operands, kind, expected in [
        ([f"if={remote}/k"], "S3toFS", data),
        ([f"if={remote}/k", "parts=2", "skip=1"], "S3toFS", data[5 * MIB : 10 * MIB]),
        (["if=f", "size=1KiB", "parts=2", "skip=1"], "FStoFS", data[KIB : 3 * KIB]),
        (["if=/dev/zero", "size=1KiB", "parts=2"], "FStoFS", bytes(2 * KIB)),
    ]:
        [record] = mc.records("od", *operands, "of=out")
        assert (record["type"], record["totalSize"]) == (kind, len(expected))
        assert_equal((mc.home / "out").read_bytes(), expected, operands)


def test_mirror_creates_a_bucket_for_each_directory(server):
    mc, bucket, remote = client_and_bucket(server)
    (mc.home / f"all/{bucket}-new").mkdir(parents=True)
    (mc.home / f"all/{bucket}-new/k").write_text("data")
    mc("mirror", "--attr", 'a="b;c";d=e', "all", remote.split("/")[0])
    assert server.client().head_object(Bucket=f"{bucket}-new", Key="k")["Metadata"] == {"a": "b;c", "d": "e"}
    for _ in range(2):
        mc("rb", "--force", f"{remote}-new")


def test_service_restart_waits_for_readiness():
    with Server(drives=1) as server:
        restart(server)
