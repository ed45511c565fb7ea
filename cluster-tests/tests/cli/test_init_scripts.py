"""What the provisioning scripts of containers expect from `mc`."""

import contextlib
import json
import urllib.request

import pytest

from harness import PASSWORD, USER, free_port, wait_until
from harness.cli import ALIAS, Client, client_and_bucket
from harness.s3 import list_keys
from harness.tls import TlsServer, install_certificate


def test_commands_continue_after_a_failed_target(server):
    mc, bucket, remote = client_and_bucket(server)
    mc("pipe", f"{remote}/key", stdin=b"content")
    mc("admin", "user", "add", ALIAS, bucket, "long-enough")
    missing = f"{ALIAS}/missing"
    for command, expected in {
        f"mb {remote} {remote}-2": "created",
        f"rb {missing} {remote}-2": "Removed",
        f"ls --summarize {missing} {remote}": "Total Objects: 1",
        f"du {missing} {remote}": "7B",
        f"tree {missing} {ALIAS}": bucket,
        f"stat {missing}/key {remote}/key": "ETag",
        f"head {missing}/key {remote}/key": "content",
        f"share download {missing}/key {remote}/key": "Share:",
        f"share upload typo/b/key {remote}/key": "curl",
        f"admin user rm {ALIAS} missing {bucket}": "Removed",
        f"rm typo/b/key {remote}/key": "Removed",
    }.items():
        status, output, errors = mc.run(*command.split())
        assert (status, errors.count("<ERROR>")) == (1, 1), (command, errors)
        assert expected in output.decode(), command
    for name in ("INVALID", bucket):
        (mc.home / "site" / name).mkdir(parents=True)
        (mc.home / "site" / name / "file").write_text("content")
    mc.assert_fails("INVALID", "mirror", "site", ALIAS)
    assert list_keys(server.client(), bucket) == ["file"]
    assert mc.run("cat", f"{missing}/key", f"{remote}/file")[:2] == (1, b""), "output with a gap"


def test_flags_may_have_go_syntax(server):
    mc, _, remote = client_and_bucket(server)
    mc("-quiet", "mb", "-p", "--p", "-ignore-existing=true", "--with-versioning=false", remote)
    mc.assert_fails("BucketAlready", "mb", "-p", "--ignore-existing=false", remote)
    assert mc("-v") == mc("--version")


def test_aliases_can_be_defined_before_the_server_starts(server):
    mc, bucket, _ = client_and_bucket(server)
    offline = f"http://127.0.0.1:{free_port()}"
    mc("config", "host", "add", "early", offline, USER, PASSWORD, "--api", "s3v4", "--lookup", "dns")
    assert mc.records("alias", "ls", "early")[0]["path"] == "off"
    mc("alias", "import", "early", stdin=json.dumps({"URL": offline, "ACCESSKEY": "key", "path": None}).encode())
    assert mc.records("alias", "ls", "early")[0]["accessKey"] == "key"
    status, _, warning = mc.run("alias", "set", "v2", server.endpoint, USER, PASSWORD, "--api", "S3v2")
    assert (status, "S3v4" in warning) == (0, True)
    assert bucket in mc("ls", "v2")


def test_self_signed_system_certificate_is_trusted_by_exact_match(server, tmp_path):
    for name in ("own", "other"):
        install_certificate(tmp_path / name, "localhost")
    with TlsServer(drives=1, flags=["--certs-dir", tmp_path / "own"]) as secure:
        mc = Client(secure)

        def set_alias(url):
            return ("alias", "set", "a", url, USER, PASSWORD, "--resolve", "wrong=127.0.0.1")

        mc.variables["SSL_CERT_FILE"] = str(tmp_path / "own/public.crt")
        mc(*set_alias(f"https://{secure.address}"))
        mc.assert_fails("not valid for name", *set_alias(f"https://wrong:{secure.port}"))
        mc.assert_fails("try https://", *set_alias(f"http://{secure.address}"))
        mc.assert_fails("try http://", *set_alias(f"https://{server.address}"))
        mc.variables["SSL_CERT_FILE"] = str(tmp_path / "other/public.crt")
        mc.assert_fails("self-signed certificate is not trusted", "ls", "a")


def test_old_lifecycle_export_is_imported(server):
    mc, bucket, remote = client_and_bucket(server)
    rule = {
        "id": "old",
        "status": "Enabled",
        "Expiration": {
            "XMLName": {"Local": "Expiration"},
            "days": 3,
            "Date": "0001-01-01T00:00:00Z",
            "DeleteMarker": False,
        },
        "Transition": {"Date": "0001-01-01T00:00:00Z", "Days": 0},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 0},
        "AbortIncompleteMultipartUpload": None,
        "filter": {"And": {}, "tag": {"key": "temp"}, "prefix": "logs/"},
    }
    mc("ilm", "import", remote, stdin=json.dumps({"rules": [rule]}).encode())
    conditions = {"Prefix": "logs/", "Tags": [{"Key": "temp", "Value": ""}]}
    assert server.client().get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [
        {"ID": "old", "Status": "Enabled", "Expiration": {"Days": 3}, "Filter": {"And": conditions}}
    ]


@pytest.mark.parametrize("command", ["ilm", "replicate"])
def test_import_names_a_filter_field_that_it_cannot_apply(server, command):
    mc, _, remote = client_and_bucket(server)
    for rule, message in [
        ({"Filter": {"Prefx": "logs/"}}, "unknown field `Rules[0].Filter.Prefx`"),
        ({"Filters": {"Prefix": "logs/"}}, "unknown field `Rules[0].Filters`"),
        ({"Filter": {"Prefix": ["logs/"]}}, "`Rules[0].Filter.Prefix` must be a string"),
    ]:
        mc.assert_fails(message, command, "import", remote, stdin=json.dumps({"Rules": [rule]}).encode())


def test_rule_for_all_objects_has_an_empty_prefix(server):
    mc, bucket, remote = client_and_bucket(server)
    mc("ilm", "rule", "add", "--expire-days", 3, remote)
    assert server.client().get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["Filter"] == {"Prefix": ""}


@pytest.mark.slow
def test_active_active_mirrors_converge_on_the_later_write(server):
    (mc, east, _), west, s3 = client_and_bucket(server), server.bucket(), server.client()

    def read(bucket, key):
        return s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    s3.put_object(Bucket=east, Key="conflict", Body=b"the first")
    s3.put_object(Bucket=west, Key="conflict", Body=b"later")
    # The copy of an earlier write arrives after the next write.
    s3.put_object(Bucket=west, Key="raced", Body=b"later")
    s3.put_object(Bucket=east, Key="raced", Body=b"first", Metadata={"mm-source-mtime": "2020-01-01T00:00:00Z"})
    with contextlib.ExitStack() as stack:
        for source, target in [(east, west), (west, east)]:
            s3.put_object(Bucket=source, Key=f"z-{source}", Body=b"new")
            address = f"127.0.0.1:{free_port()}"
            paths = f"{ALIAS}/{source}", f"{ALIAS}/{target}"
            mirror = stack.enter_context(mc.spawn("mirror", "--active-active", "--monitoring-address", address, *paths))
            stack.callback(mirror.kill)
            wait_until("the last key is copied", lambda: f"z-{source}" in list_keys(s3, target))

        def scrape():
            return urllib.request.urlopen(f"http://{address}/metrics").read().decode()

        wait_until("three copies are counted", lambda: "mc_mirror_total_s3uploaded_bytes 13\n" in scrape())
        assert "mc_mirror_total_s3ops 3\n" in scrape()
    assert {read(bucket, key) for bucket in (east, west) for key in ("conflict", "raced")} == {b"later"}
    assert "mm-source-mtime" in s3.head_object(Bucket=east, Key="conflict")["Metadata"]
    mc.assert_fails("cannot be used with", "mirror", "--active-active", "--remove", *paths)
