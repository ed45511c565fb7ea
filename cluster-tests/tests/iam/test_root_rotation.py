"""Root credential rotation does not affect other identities."""

import http.client
import json
import random
import re
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from minio.crypto import encrypt

from harness import BINARY, PASSWORD, SECRET, USER, Server, assert_equal, assert_error, wait_until
from harness.cli import client
from harness.iam import admin, new_service_account, new_user
from harness.root_credentials import ROOT, BackgroundClients, is_valid_root, rotate
from harness.sts import assume


def test_only_root_can_rotate_root(server):
    new = ("taken-over", "taken-over-secret")
    admin_user, _ = new_user(server, "consoleAdmin")
    key = new_service_account(admin(server))
    for identity in ((admin_user, SECRET), key, (USER, "wrong-secret")):
        assert_equal(rotate(server, identity, new)[0], 403, f"status of a root rotation by {identity[0]}")
    session = assume(server)
    payload = encrypt(json.dumps({"secretKey": new[1]}).encode(), session["secret"])
    response = server.signed_request(
        "PUT",
        "/minio/admin/v3/rotate-root",
        payload,
        {"x-amz-security-token": session["token"]},
        user=session["user"],
        secret=session["secret"],
    )
    assert_equal(response[0], 403, "status of a root rotation by an STS session of root")
    for wrong, code in [
        ((admin_user, SECRET), "XMinioInvalidIAMCredentials"),
        (("a/bc", SECRET), "XMinioAdminInvalidAccessKey"),
        ((USER, "short"), "XMinioAdminInvalidSecretKey"),
    ]:
        assert_equal(rotate(server, ROOT, wrong)[1], code, f"error code for the new credential {wrong}")
    assert_equal(is_valid_root(server, ROOT), True, "the root credential is valid after the rejected rotations")


def test_root_rotation_under_load_fails_no_other_request():
    with Server(drives=1) as server:
        old = ROOT
        with BackgroundClients(server).start_on(server):
            for number in range(10):
                new = (f"root-{number % 3}", f"secret-number-{number}")
                assert_equal(rotate(server, old, new), (204, ""), "result of the root rotation")
                assert_equal(
                    (is_valid_root(server, old), is_valid_root(server, new)),
                    (False, True),
                    "validity of the old and the new root credential",
                )
                old = new
        assert_error("InvalidAccessKeyId", server.client().list_buckets)
        # The environment still has the initial root credential.
        server.stop()
        server.start()
        assert_equal(
            (is_valid_root(server, ROOT), is_valid_root(server, old)),
            (False, True),
            "validity of the initial and the latest root credential after a restart",
        )


@pytest.mark.parametrize("method", ["command", "environment"])
def test_rotation_revokes_root_sessions_and_lists_root_access_keys(method):
    server = Server(drives=1)
    server.variables["SARSEN_AUDIT_FILE"] = str(server.home / "audit")
    with server:
        user, _ = new_user(server, "readwrite")
        root_key, user_key = new_service_account(admin(server)), new_service_account(admin(server, user, SECRET))
        root_session, user_session = assume(server), assume(server, user, SECRET)
        server.stop()
        server.start()
        server.client(**root_session).list_buckets()

        new = (USER, "rotated-secret")
        if method == "command":
            mc, command = client(server), ("admin", "root", "rotate", "mycluster1")
            output = mc(*command)
            assert_equal((root_key[0] in output, user_key[0] in output), (True, False), output)
            [record] = mc.records(*command, "--secret-key", new[1])
            assert_equal(record["remainingAccessKeys"], [root_key[0]])
        else:
            server.stop()
            server.variables["SARSEN_ROOT_PASSWORD"] = new[1]
            server.start()

        assert_error("InvalidTokenId", server.client(**root_session).list_buckets)
        for valid in (user_session, assume(server, *new), {"user": root_key[0], "secret": root_key[1]}):
            server.client(**valid).list_buckets()
        audit = server.home / "audit"
        wait_until("the keys are audited", lambda: f'"remainingAccessKeys":["{root_key[0]}"]' in audit.read_text())
        assert re.search(f"access keys remain valid.*{root_key[0]}", server.log.read_text())


def test_kill_leaves_the_old_root_or_the_new_one():
    with Server(drives=1) as server:
        started = time.monotonic()
        assert_equal(
            rotate(server, ROOT, (USER, "secret")),
            (400, "XMinioAdminInvalidSecretKey"),
            "result of a rotation to a short secret key",
        )
        old, changed, typical_seconds = ROOT, 0, time.monotonic() - started
        for number in range(10):
            new = (USER, f"secret-number-{number}")

            def send_rotation(old=old, new=new):
                try:
                    rotate(server, old, new)
                except OSError:
                    pass

            thread = threading.Thread(target=send_rotation)
            thread.start()
            # Encrypting and decrypting the request takes most of the time; the commit is at the end.
            time.sleep(random.uniform(0.7, 1.3) * typical_seconds)
            server.kill()
            thread.join()
            server.start()
            found = [root for root in (old, new) if is_valid_root(server, root)]
            assert_equal(len(found), 1, "number of valid root credentials")
            changed += found[0] == new
            old = found[0]
        print(f"       {changed} of 10 were changed before the kill", flush=True)


class Relay(BaseHTTPRequestHandler):
    """A proxy that drops responses to root rotations. With `break_after_rotation`, it then drops every request."""

    protocol_version = "HTTP/1.1"

    def relay(self):
        proxy, payload = self.server, self.rfile.read(int(self.headers.get("content-length", 0)))
        self.close_connection = True
        if proxy.broken:
            return
        server = http.client.HTTPConnection("127.0.0.1", proxy.upstream_port, timeout=30)
        server.request(self.command, self.path, payload, dict(self.headers))
        response = server.getresponse()
        text = response.read()
        if "rotate-root" in self.path and response.status == 204:
            proxy.dropped, proxy.broken = proxy.dropped + 1, proxy.break_after_rotation
            return
        self.send_response(response.status)
        self.send_header("content-length", f"{len(text)}")
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_PUT = relay

    def log_message(self, *_):
        pass


@pytest.mark.slow
def test_cli_recovers_the_new_root_secret_after_lost_responses():
    with Server(drives=1) as server:
        mc = client(server)
        proxy = ThreadingHTTPServer(("127.0.0.1", 0), Relay)
        proxy.upstream_port, proxy.dropped, proxy.broken, proxy.break_after_rotation = server.port, 0, False, False
        threading.Thread(target=proxy.serve_forever, daemon=True).start()

        def keys(alias):
            alias_config = json.loads((mc.home / ".mc/config.json").read_text())["aliases"][alias]
            return alias_config["accessKey"], alias_config["secretKey"]

        with BackgroundClients(server).start_on(server):
            old = keys("mycluster1")
            for _ in range(3):
                output = mc("admin", "root", "rotate", "mycluster1")
                new = keys("mycluster1")
                assert_equal(
                    (is_valid_root(server, old), is_valid_root(server, new)),
                    (False, True),
                    "validity of the old and the new root credential",
                )
                assert_equal(new[1] in output, True, "the secret is printed")
                old = new
            mc("alias", "set", "proxied", f"http://127.0.0.1:{proxy.server_port}", *old)
            mc("admin", "root", "rotate", "proxied")
            assert_equal(
                (proxy.dropped, is_valid_root(server, old), is_valid_root(server, keys("proxied"))),
                (1, False, True),
                "dropped responses and validity of the old and the new credential",
            )
            proxy.break_after_rotation = True
            mc.assert_fails("run the command again", "admin", "root", "rotate", "proxied")
            assert_equal(
                (proxy.dropped, is_valid_root(server, keys("proxied"))),
                (2, False),
                "dropped responses and validity of the alias credential while the proxy is down",
            )
            proxy.break_after_rotation = proxy.broken = False
            mc("admin", "root", "rotate", "proxied")
            assert_equal(
                is_valid_root(server, keys("proxied")),
                True,
                "the alias credential is valid after the command was repeated",
            )
        mc("alias", "set", "svcacct", server.endpoint, *new_service_account(admin(server, *keys("proxied"))))
        mc.assert_fails("AccessDenied", "admin", "root", "rotate", "svcacct")
        mc.variables["MC_HOST_fromenv"] = f"http://{':'.join(keys('proxied'))}@{server.address}"
        mc.assert_fails("comes from an environment variable", "admin", "root", "rotate", "fromenv")
        proxy.shutdown()


class RejectingRelay(Relay):
    """Responds to a root rotation, and to all later requests, with `error_body`."""

    def relay(self):
        proxy = self.server
        if proxy.broken:
            self.rfile.read(int(self.headers.get("content-length", 0)))
        else:
            super().relay()
        if proxy.broken:
            self.send_response(403)
            self.send_header("content-length", f"{len(proxy.error_body)}")
            self.send_header("connection", "close")
            self.end_headers()
            self.wfile.write(proxy.error_body)

    do_GET = do_PUT = relay


def test_client_keeps_a_pending_root_secret_until_the_server_denies_it():
    """A proxy error or a clock skew error must not erase the only copy of the new secret key."""
    with Server(drives=1) as server:
        mc = client(server)
        proxy = ThreadingHTTPServer(("127.0.0.1", 0), RejectingRelay)
        proxy.upstream_port, proxy.dropped, proxy.broken, proxy.break_after_rotation = server.port, 0, False, True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        mc("alias", "set", "proxied", f"http://127.0.0.1:{proxy.server_port}", *ROOT)

        def alias_config():
            return json.loads((mc.home / ".mc/config.json").read_text())["aliases"]["proxied"]

        html_error, clock_skew_error = (
            b"<html>Forbidden</html>",
            b"<Error><Code>RequestTimeTooSkewed</Code><Message>Too late.</Message></Error>",
        )
        # The first command rotates root but loses the response. The others find the pending secret.
        for proxy.error_body in (html_error, html_error, clock_skew_error):
            assert_equal(mc.run("admin", "root", "rotate", "proxied")[0] != 0, True, "the command fails")
            assert_equal(
                (proxy.dropped, is_valid_root(server, ROOT)),
                (1, False),
                "dropped rotation responses and validity of the old root credential",
            )
            assert_equal(
                is_valid_root(server, (USER, alias_config().get("nextSecretKey") or PASSWORD)),
                True,
                f"the pending secret key is valid after the response {proxy.error_body}",
            )
        proxy.RequestHandlerClass, proxy.break_after_rotation, proxy.broken = Relay, False, False
        mc("admin", "root", "rotate", "proxied")
        assert_equal(
            is_valid_root(server, (USER, alias_config()["secretKey"])),
            True,
            "the alias credential is valid after the proxy recovered",
        )
        proxy.shutdown()


def test_single_node_rolls_back_a_typo_but_never_to_a_revoked_password():
    def restart(configured, effective):
        server.stop()
        server.variables["SARSEN_ROOT_PASSWORD"] = configured
        server.start()
        working = [it for it in (PASSWORD, "mistyped-secret", "chosen-secret") if is_valid_root(server, (USER, it))]
        assert_equal(working, [effective], "working passwords")

    with Server(drives=1) as server:
        restart("mistyped-secret", "mistyped-secret")
        restart(PASSWORD, PASSWORD)
        mc, command = client(server), ("admin", "root", "rotate", "mycluster1", "--secret-key")
        mc.assert_fails("InvalidSecretKey", *command, "short")
        assert "chosen-secret" not in mc(*command, "-", stdin=b"chosen-secret\n")
        restart("mistyped-secret", "mistyped-secret")
        restart(PASSWORD, "chosen-secret")
        mc(*command, PASSWORD)
        restart(PASSWORD, PASSWORD)


@pytest.mark.parametrize("variable", ["SARSEN_STATE_DIR", "SARSEN_VOLUMES"])
def test_backup_with_a_revoked_password_works_only_with_the_cluster_secret(variable):
    def back_up(**variables):
        command = [BINARY, "cluster-state", "backup", server.address, server.home / "backup"]
        environment = {"SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": PASSWORD, **variables}
        return subprocess.run(command, env=environment).returncode

    server = Server(drives=1)
    server.variables[variable] = str(server.drives[0] if variable == "SARSEN_VOLUMES" else server.home / "state")
    with server:
        assert_equal(rotate(server, ROOT, (USER, "rotated-secret")), (204, ""), "result of the root rotation")
        assert_equal(back_up(SARSEN_CLUSTER_SECRET="5a" * 32), 1, "exit code with a wrong secret")
        assert_equal(back_up(HOME=str(server.home), **server.variables), 0, "exit code in the node's environment")
