"""MinIO's flags and settings."""

import json

import pytest

from harness import PASSWORD, SECRET, Server, assert_error, wait_until
from harness.cli import ALIAS, client
from harness.iam import admin, assert_admin_error, grant, new_user, policy, statement
from harness.ports import free_port


def test_ftp_flags_only_warn():
    with Server(drives=1, flags=["--ftp=address=:8021", "--ftp", "tls=off", "--sftp=address=:8022"]) as server:
        log = server.log.read_text()
        assert "--ftp is ignored" in log and "--sftp is ignored" in log


def test_root_access_stays_on_without_another_administrator():
    with Server(drives=1) as server:
        root, user = admin(server), new_user(server, "consoleAdmin")[0]
        new_user(server, "readwrite")
        root.user_disable(user)
        for value in ("off", "False"):
            assert_admin_error("XMinioConfigError", root.config_set, "api", {"root_access": value})
        root.user_enable(user)
        root.config_set("api", {"root_access": "off"})
        assert_error("InvalidAccessKeyId", server.client().list_buckets)


def test_cors_and_root_access_settings_apply_and_survive_a_restart():
    with Server(drives=1) as server:
        user, s3 = new_user(server, "consoleAdmin")
        other = admin(server, user, SECRET)

        def allowed_origin(origin):
            return server.raw_request("GET", "/", headers={"origin": origin})[1].get("access-control-allow-origin")

        other.config_set("api", {"cors_allow_origin": "https://a.test,https://*.b.test", "root_access": "off"})
        for _ in range(2):
            assert (allowed_origin("https://x.b.test"), allowed_origin("https://c.test")) == ("https://x.b.test", None)
            assert_error("InvalidAccessKeyId", server.client().list_buckets)
            s3.list_buckets()
            server.stop()
            server.start()
        # The variable is the way back for an operator who has no other administrator.
        server.stop()
        server.variables = {"MINIO_API_ROOT_ACCESS": "on"}
        server.start()
        admin(server).config_set("api", {"cors_allow_origin": "*"})
        assert allowed_origin("https://c.test") == "*"
        other.config_set("storage_class", {"optimize": "availability"})
        code, _, stderr = client(server).run("admin", "config", "set", ALIAS, "storage_class", "optimize=capacity")
        assert code == 0 and "optimize" in stderr and "no effect" in stderr, stderr
        assert_admin_error("XMinioConfigError", other.config_set, "storage_class", {"optimize": "speed"})


def test_request_for_weak_ciphers_is_reported_as_ignored():
    with Server(drives=1, variables={"MINIO_API_SECURE_CIPHERS": "off"}) as server:
        assert "MINIO_API_SECURE_CIPHERS is ignored" in server.log.read_text()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_from_windows_editors_are_read(tmp_path, encoding):
    def save(name, text):
        (tmp_path / name).write_text(text, encoding)
        return str(tmp_path / name)

    variables = {
        "SARSEN_ROOT_PASSWORD": "",
        "MINIO_ROOT_PASSWORD_FILE": save("password", f"{PASSWORD}\r\n"),
        "MINIO_CONFIG_ENV_FILE": save("variables", "MINIO_API_SECURE_CIPHERS=on\r\n"),
    }
    with Server(drives=1, variables=variables) as server:
        bucket, mc = server.bucket(), client(server)
        document = json.dumps(policy(statement("Allow", "s3:GetObject", "*")))
        mc("admin", "policy", "create", ALIAS, "saved", save("policy", document))
        rules = json.dumps({"Rules": [{"ID": "saved", "Status": "Enabled", "Expiration": {"Days": 9}}]})
        mc("ilm", "import", f"{ALIAS}/{bucket}", stdin=rules.encode(encoding))
        assert server.client().get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["ID"] == "saved"


def test_long_flags_may_have_one_dash():
    console = f"127.0.0.1:{free_port()}"
    flags = ["-console-address", console, "-idle-timeout=90s", "-quiet=false", "-ftp", "address=:8021"]
    with Server(drives=1, flags=flags) as server:
        wait_until("the banner is printed", lambda: f"http://{console}" in server.log.read_text())


def test_variables_that_minio_ignores_only_warn():
    foreign = ["MINIO_AUDIT_BUCKET", "MINIO_POLICY_NAME", "MINIO_KMS_BUCKET", "MINIO_IDENTITY_BUCKET"]
    variables = dict.fromkeys(foreign, "trail") | {"MINIO_DOMAIN": "http://files.test,s3.test"}
    with Server(drives=1, variables=variables) as server:
        log = server.log.read_text()
        assert all(f"{name} is ignored" in log for name in foreign) and "not a domain name" in log
        bucket = server.bucket()
        grant(server, bucket, {"Principal": "*"})
        for host, status in (f"{bucket}.s3.test", 200), (f"{bucket}.files.test", 403):
            assert server.raw_request("GET", "/", headers={"host": host})[0] == status
        for name in "MINIO_AUDIT_KAFKA_BROKERS", "MINIO_IAM_OPA_URL", "MINIO_API_ROOT_ACESS", "SARSEN_AUDIT_BUCKET":
            server.variables = {name: "x"}
            assert not server.passes_check(), name


def test_hand_written_environment_and_setup_files_are_read(tmp_path):
    setup, variables = tmp_path / "setup.yaml", tmp_path / "variables"
    setup.write_text("# Büro\nbuckets: [{name: shared, anonymous: Download, versioning: Enabled}]", "latin-1")
    lines = ["# Büro", "; old", "app.title=Büro", "export\tSARSEN_ROOT_USER = operator", f"MINIO_SETUP_FILE ='{setup}'"]
    variables.write_text("\r".join(lines), "latin-1")
    with Server(drives=1, variables={"MINIO_CONFIG_ENV_FILE": str(variables)}) as server:
        wait_until("the bucket is public", lambda: server.raw_request("GET", "/shared")[0] == 200)
        assert server.client(user="operator").get_bucket_versioning(Bucket="shared")["Status"] == "Enabled"
        variables.write_text("SARSEN_ROOT_PASSWORD=Büro-passwort", "latin-1")
        assert not server.passes_check()
        assert "SARSEN_ROOT_PASSWORD: the text is not valid UTF-8" in (server.home / "check.log").read_text()
