"""Output, effects and errors of the built-in `mc`-compatible client."""

import json
import shutil
import signal

import pytest

from harness import KIB, MIB, PASSWORD, USER, Server, assert_equal, body, free_port, read_tree, wait_until
from harness.cli import Client, client
from harness.scenarios import cli as scenarios
from harness.scenarios.cli import host, run_maintenance_commands, target
from harness.tls import TlsServer, install_certificate


def test_aliases_use_the_mc_config_format(server):
    mc = Client(server)
    mc.assert_fails("cannot be reached", "alias", "set", "a", f"http://127.0.0.1:{free_port()}", USER, PASSWORD)
    mc.assert_fails("alias set", "alias", "set", "a", server.endpoint, USER, "a-wrong-secret")
    mc.assert_fails("`alias list`", "ls", "a/b/c")
    assert_equal(
        mc("alias", "set", "a", server.endpoint, USER, PASSWORD), "Added `a` successfully.", "output of alias set"
    )
    path = mc.home / ".mc/config.json"
    assert_equal(path.stat().st_mode & 0o777, 0o600, "file mode")
    config = json.loads(path.read_text())
    assert_equal(
        (config["version"], config["aliases"]["a"]),
        ("10", {"url": server.endpoint, "accessKey": USER, "secretKey": PASSWORD, "api": "s3v4", "path": "auto"}),
        "content of config.json",
    )
    mc("alias", "import", "b", stdin=mc.raw("alias", "export", "a"))
    assert_equal([record["alias"] for record in mc.records("alias", "list")], ["a", "b", "local"], "listed aliases")
    mc("alias", "remove", "b")
    mc.assert_fails("is not in the configuration", "alias", "remove", "b")
    mc("alias", "set", "typed", server.endpoint, stdin=f"{USER}\n{PASSWORD}\n".encode())
    mc("config", "host", "add", "old", server.endpoint, USER, PASSWORD)
    mc.variables["MC_HOST_passing"] = f"http://{USER}:{PASSWORD}@{server.address}"
    bucket = server.bucket()
    for alias in ("typed", "old", "passing"):
        assert_equal(f"{bucket}/" in mc("ls", alias), True, f"ls through alias {alias} shows the bucket")


def test_common_mc_user_commands_work_unchanged(server):
    scenarios.common_mc_user_commands_work_unchanged(server)


def test_cli_manages_policies_and_service_accounts(server):
    scenarios.cli_manages_policies_and_service_accounts(server)


def test_cli_manages_buckets_and_objects(server):
    scenarios.cli_manages_buckets_and_objects(server)


def test_large_files_round_trip_as_multipart(server):
    mc, bucket, s3 = client(server), server.bucket(), server.client()
    data = body("client large", 150 * MIB + 7)
    (mc.home / "large").write_bytes(data)
    mc("cp", "large", f"mycluster1/{bucket}/large")
    result = s3.head_object(Bucket=bucket, Key="large", ChecksumMode="ENABLED")
    assert_equal(
        (result["ContentLength"], "-10" in result["ETag"], result["ChecksumType"]),
        (len(data), True, "FULL_OBJECT"),
        "size, part count and checksum type of the object",
    )
    mc("cp", f"mycluster1/{bucket}/large", f"mycluster1/{bucket}/copied")
    mc("cp", f"mycluster1/{bucket}/copied", "down")
    assert_equal((mc.home / "down").read_bytes() == data, True, "content downloaded by cp matches")
    assert_equal(mc.raw("cat", f"mycluster1/{bucket}/large") == data, True, "output of cat matches")
    mc("pipe", f"mycluster1/{bucket}/piped", stdin=data)
    # The next upload has a composite checksum, as older clients send.
    assert_equal(
        s3.get_object(Bucket=bucket, Key="piped")["Body"].read() == data, True, "content uploaded by pipe matches"
    )
    upload = s3.create_multipart_upload(Bucket=bucket, Key="apart", ChecksumAlgorithm="SHA256")["UploadId"]
    parts = [
        s3.upload_part(
            Bucket=bucket,
            Key="apart",
            UploadId=upload,
            PartNumber=number,
            Body=data[offset : offset + size],
            ChecksumAlgorithm="SHA256",
        )
        for number, offset, size in ((1, 0, 6 * MIB), (2, 6 * MIB, 12 * MIB), (3, 18 * MIB, 5))
    ]
    part_list = [
        {"PartNumber": number, "ETag": part["ETag"], "ChecksumSHA256": part["ChecksumSHA256"]}
        for number, part in enumerate(parts, 1)
    ]
    s3.complete_multipart_upload(Bucket=bucket, Key="apart", UploadId=upload, MultipartUpload={"Parts": part_list})
    assert_equal(
        mc.raw("cat", f"mycluster1/{bucket}/apart") == data[: 18 * MIB + 5],
        True,
        "content with a composite checksum",
    )


@pytest.mark.slow
def test_killed_upload_resumes(server):
    mc, bucket, s3 = client(server), server.bucket(), server.client()
    data = body("client killed", 240 * MIB)
    (mc.home / "large").write_bytes(data)
    process = mc.spawn("cp", "large", f"mycluster1/{bucket}/large")

    def parts():
        uploads = s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])
        return uploads and s3.list_parts(Bucket=bucket, Key="large", UploadId=uploads[0]["UploadId"]).get("Parts", [])

    wait_until("at least two parts are uploaded", lambda: len(parts() or []) >= 2)
    process.send_signal(signal.SIGKILL)
    process.communicate()
    before = {part["PartNumber"]: part["LastModified"] for part in parts()}
    assert_equal(len(before) < 15, True, f"the upload was killed before it finished ({len(before)} parts)")
    # The debug output lists each request. Uploaded parts must not be sent again.
    code, _, result = mc.run("cp", "large", f"mycluster1/{bucket}/large", "--debug")
    sent = {
        int(line.partition("partNumber=")[2].partition(":")[0])
        for line in result.splitlines()
        if line.startswith("PUT")
    }
    assert_equal((code, sent & set(before)), (0, set()), "exit code and parts uploaded twice")
    assert_equal(
        s3.get_object(Bucket=bucket, Key="large")["Body"].read() == data, True, "content of the resumed upload matches"
    )
    assert_equal("Uploads" in s3.list_multipart_uploads(Bucket=bucket), False, "uploads left open")


def test_folders_are_copied_and_mirrored(server):
    scenarios.folders_are_copied_and_mirrored(server)


def test_move_onto_itself_is_rejected(server):
    mc, remote = client(server), f"mycluster1/{server.bucket()}/f"
    (mc.home / "f").write_text("the only one")
    mc("cp", "f", remote)
    mc.assert_fails("onto itself", "mv", "f", ".")
    mc.assert_fails("onto itself", "mv", "--checksum", "SHA256", remote, remote)
    assert_equal(
        [mc("cat", remote), (mc.home / "f").read_text()],
        ["the only one"] * 2,
        "object and file content after the rejected moves",
    )


def test_no_key_is_written_outside_of_the_target(server):
    mc, bucket, s3 = client(server), server.bucket(), server.client()
    for key in ("../outside", "/outside", "a/../../outside", "inside"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    mc.assert_fails("is not a safe file path under", "cp", "-r", f"mycluster1/{bucket}/", "target")
    assert_equal(list(read_tree(mc.home / "target")), ["inside"], "objects written")
    assert_equal((mc.home / "outside").exists(), False, "a file was written outside the target folder")


def test_cli_sets_anonymous_access_and_presigns_urls(server):
    scenarios.cli_sets_anonymous_access_and_presigns_urls(server)


def test_client_discovers_the_region():
    with Server(drives=1, variables={"SARSEN_REGION": "eu-north-7"}) as server:
        mc = client(server)
        mc("mb", "mycluster1/b-1")
        mc("admin", "user", "add", "mycluster1", "somebody", "a-long-secret")
        mc("pipe", "mycluster1/b-1/k", stdin=b"x")
        link = mc.records("share", "download", "mycluster1/b-1/k")[0]["share"]
        assert_equal(server.raw_request("GET", target(link), headers=host(link))[2], b"x", "presigned GET")


def test_client_verifies_the_server_certificate():
    server = TlsServer()
    certificates = server.home / "certs"
    server.flags = ["--certs-dir", str(certificates)]
    install_certificate(certificates, "own")
    with server:
        mc, data = Client(server), body("client tls", 20 * MIB)
        mc.variables["MC_HOST_s"] = f"https://{USER}:{PASSWORD}@{server.address}"
        mc.assert_fails("certs/CAs", "mb", "s/bucket")
        mc("--insecure", "mb", "s/bucket")
        trusted = mc.home / ".mc/certs/CAs"
        trusted.mkdir(parents=True)
        shutil.copy(certificates / "public.crt", trusted / "own.crt")
        mc("pipe", "s/bucket/k", stdin=data)
        assert_equal(mc.raw("cat", "s/bucket/k") == data, True, "content read over TLS matches")
        install_certificate(certificates, "another")
        shutil.copy(certificates / "public.crt", trusted / "own.crt")
        mc.assert_fails("certs/CAs", "ls", "s")


def test_prometheus_generate_prints_a_valid_token(server):
    mc = client(server)
    result = mc.records("admin", "prometheus", "generate", "mycluster1")[0]
    bearer = {"Authorization": f"Bearer {result['bearerToken']}"}
    assert_equal(
        (
            server.raw_request("GET", result["metricsPath"])[0],
            server.raw_request("GET", result["metricsPath"], headers=bearer)[0],
        ),
        (403, 200),
        "metrics status without and with the token",
    )


def test_ready_and_ping_report_server_state(server):
    scenarios.ready_and_ping_report_server_state(server)


def test_cli_exports_heals_and_stops_a_deployment():
    with Server() as server:
        mc, bucket, s3 = run_maintenance_commands(server)
        mc("admin", "service", "stop", "mycluster1")
        assert_equal(server.process.wait(30), 0, "exit code of the server")
        server.start()
        assert_equal(
            len(s3.get_object(Bucket=bucket, Key="a/b")["Body"].read()), 300 * KIB, "object size after the restart"
        )


def test_encrypted_export_requires_its_passphrase():
    with Server(drives=1) as server:
        mc, export_args = client(server), ("mycluster1", "sealed", "--passphrase-file", "/dev/stdin")
        # It is long enough to be kept compressed.
        policy = {
            "Version": "2012-10-17",
            "Statement": [
                {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::b{index}"]} for index in range(100)
            ],
        }
        (mc.home / "p.json").write_text(json.dumps(policy))
        mc("admin", "policy", "create", "mycluster1", "long", "p.json")
        mc("admin", "cluster", "iam", "export", *export_args, stdin=b"open sesame\n")
        assert_equal(
            b"iam-assets" in (mc.home / "sealed").read_bytes(),
            False,
            "the encrypted export contains plaintext file names",
        )
        mc("admin", "policy", "remove", "mycluster1", "long")
        mc.assert_fails("--passphrase-file", "admin", "cluster", "iam", "import", "mycluster1", "sealed")
        mc.assert_fails(
            "is not a readable archive", "admin", "cluster", "iam", "import", *export_args, stdin=b"open barley"
        )
        mc("admin", "cluster", "iam", "import", *export_args, stdin=b"open sesame")
        server.stop()
        server.start()
        assert_equal(
            json.loads(mc("admin", "policy", "info", "mycluster1", "long")), policy, "imported policy after a restart"
        )


def test_root_is_warned_of_a_short_password():
    with Server(drives=1, variables={"SARSEN_ROOT_PASSWORD": "12345678"}) as server:
        mc = Client(server)
        mc("alias", "set", "mine", server.endpoint, USER, "12345678")
        assert_equal(
            "Warning: the root password has 8" in mc("admin", "info", "mine"),
            True,
            "admin info warns about the short password",
        )
        mc("admin", "root", "rotate", "mine")
        assert_equal("Warning" in mc("admin", "info", "mine"), False, "admin info warns after the password was rotated")
