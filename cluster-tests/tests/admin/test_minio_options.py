"""MinIO's flags and settings."""

from harness import SECRET, Server, assert_error
from harness.cli import ALIAS, client
from harness.iam import admin, assert_admin_error, new_user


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
