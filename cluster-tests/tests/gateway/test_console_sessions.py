"""Console sign-in with a password, the session cookie, and sign-out."""

import base64
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import PASSWORD, SECRET, Server, wait_until
from harness.cluster.lab import Lab
from harness.gateway import CROSS_SITE, Gateway, failure, succeed, with_console
from harness.iam import admin, new_policy, new_service_account, new_user
from harness.identity_providers import to_session, trust_ca
from harness.ldap import LdapServer
from harness.routes import ADMIN
from harness.sts import ROLE, sts_client
from harness.tls import TlsServer, install_certificate

DOWNLOADS = [
    ("GET", "api/download?bucket=abc&key=k"),
    ("GET", "api/zip?bucket=abc"),
    ("GET", "api/zip?bucket=abc&name=k"),
]
API_CALLS = [
    *((method, "api/s3?bucket=abc&key=k") for method in ("GET", "HEAD", "PUT", "POST", "DELETE")),
    *((method, f"api/admin/{path}?{query}") for method, path, query, _ in ADMIN),
    ("GET", "api/kms/status"),
]


def test_cookie_is_encrypted_and_hidden_from_scripts(server):
    gateway = Gateway(server)
    response = succeed(gateway.try_sign_in())
    assert set(response.json()) == {"user", "method", "expiresMs"}
    (cookie,) = gateway.cookies
    assert cookie.has_nonstandard_attr("HttpOnly") and cookie.get_nonstandard_attr("SameSite") == "Strict"
    whoami = succeed(gateway.get("api/admin/whoami"))
    assert whoami.headers["Cache-Control"] == "no-store"
    assert whoami.json()["deploymentId"][:8] in cookie.name
    assert whoami.json()["accessKey"].encode() not in base64.urlsafe_b64decode(cookie.value.split(".")[1] + "==")
    headers = {"Cookie": f"{cookie.name}={cookie.value}", "X-Sarsen-Console": "1"}
    assert server.raw_request("GET", "/", headers=headers)[0] == 403, "the S3 port accepted the cookie"


def test_tls_accepts_only_a_host_prefixed_cookie():
    server = with_console(TlsServer(drives=1, variables={"SARSEN_REGION": "eu-north-7"}))
    install_certificate(server.home / "certs", "console")
    server.flags += ("--certs-dir", server.home / "certs")
    with server:
        gateway = Gateway(server, scheme="https")
        gateway.verify = str(server.home / "certs/public.crt")
        (cookie,) = gateway.sign_in().cookies
        assert cookie.secure and cookie.name.startswith("__Host-")
        succeed(gateway.put("api/s3?bucket=signed-for-the-region"))
        planted = {"Cookie": f"{cookie.name.removeprefix('__Host-')}={cookie.value}"}
        assert gateway.get("api/s3", headers=planted).status_code == 401
        server.stop()


def test_hsts_follows_the_settings_and_is_sent_only_over_https():
    with with_console(Server(drives=1, variables={"SARSEN_TRUSTED_PROXIES": "127.0.0.1"})) as server:

        def fetch_hsts(scheme="https", path=""):
            headers = {"X-Forwarded-Proto": scheme, "X-Forwarded-For": "192.0.2.1"}
            return Gateway(server).get(path, headers=headers).headers.get("Strict-Transport-Security")

        assert fetch_hsts() is None
        for settings, expected in [
            ({"hsts_seconds": "60", "referrer_policy": "origin"}, "max-age=60"),
            ({"hsts_include_subdomains": "on"}, "max-age=60; includeSubDomains"),
            ({"hsts_preload": "on"}, "max-age=60; includeSubDomains; preload"),
            ({"hsts_seconds": "0"}, None),
        ]:
            admin(server).config_set("browser", settings)
            assert (fetch_hsts(), fetch_hsts(path="api/session"), fetch_hsts("http")) == (expected, expected, None)


def test_every_route_rejects_missing_forged_and_revoked_cookies(server, root):
    ((name, value),) = root.cookies.items()
    forged = value[:40] + value[40:60].swapcase() + value[60:]
    assert Gateway(server, {name: value}).is_signed_in()
    assert not Gateway(server, {name: forged}).is_signed_in()
    succeed(root.delete("api/session"))
    assert not root.cookies
    for cookies in {}, {name: forged}, {name: value}:
        gateway = Gateway(server, cookies)
        for method, url in API_CALLS + DOWNLOADS:
            assert gateway.request(method, url).status_code == 401, f"{method} {url}"


def test_api_calls_need_the_custom_header_and_get_no_cors(root):
    origin = {"Origin": "http://127.0.0.1:1", "Access-Control-Request-Method": "PUT"}
    others = [("POST", "api/session"), ("DELETE", "api/session"), ("POST", "api/oidc"), ("OPTIONS", "api/s3")]
    for method, url in [*API_CALLS, *others, ("POST", DOWNLOADS[0][1])]:
        response = root.request(method, url, headers=CROSS_SITE | origin)
        assert response.status_code == 403, f"{method} {url}"
        assert method == "HEAD" or response.json()["Code"] == "CrossSiteRequest"
    for response in root.options("api/s3?bucket=abc", headers=origin), succeed(root.get("api/s3", headers=origin)):
        assert not [name for name in response.headers if name.lower().startswith("access-control-")]


def test_rejected_sign_ins_are_indistinguishable(server):
    user, disabled = new_user(server)[0], new_user(server)[0]
    session = Gateway(server).sign_in(disabled, SECRET)
    admin(server).user_disable(disabled)
    assert not session.is_signed_in()
    attempts = [(user, "wrong"), ("unknown", SECRET), (disabled, SECRET), ("", ""), ("a\n/,", "b"), ("ü/x", "b")]
    responses = [Gateway(server).try_sign_in(*pair) for pair in [*attempts, new_service_account(admin(server))]]
    assert {failure(response) for response in responses} == {(403, "InvalidCredentials")}
    assert len({response.text for response in responses}) == 1
    for body in b"", b"[]", b"\xff", b" " * 40_000:
        assert failure(Gateway(server).post("api/session", data=body)) == (400, "InvalidRequest")


def test_wrong_passwords_are_throttled_per_user_and_address(server):
    user, _ = new_user(server)

    def guess(number):
        gateway = Gateway(server)
        gateway.headers["X-Forwarded-For"] = "192.0.2.9"
        return failure(gateway.try_sign_in(user, f"guess-{number}"))

    with ThreadPoolExecutor(30) as pool:
        results = pool.map(guess, range(30))
        Gateway(server).sign_in(user, SECRET)
        assert set(results) == {(403, "InvalidCredentials"), (503, "SlowDown")}


def test_sensitive_operations_need_the_password_again(server, root):
    user, _ = new_user(server, "consoleAdmin")
    gateway = Gateway(server).sign_in(user, SECRET)
    new_password = "a new+päss%word"
    for session, password, method, route, body in [
        (root, PASSWORD, "GET", "export-iam", None),
        (gateway, SECRET, "PUT", f"add-user?accessKey={user}", {"secretKey": new_password}),
    ]:
        for entered, code in (None, "AccessDenied"), ("wrong", "InvalidCredentials"):
            response = session.request(method, f"api/admin/{route}", json=body, headers={"X-Sarsen-Password": entered})
            assert failure(response) == (403, code)
        succeed(session.request(method, f"api/admin/{route}", json=body, headers={"X-Sarsen-Password": password}))
    gateway.sign_in(user, new_password)
    succeed(gateway.get("api/admin/export-iam", headers={"X-Sarsen-Password": urllib.parse.quote(new_password)}))
    assert failure(root.put("api/admin/rotate-root", json={})) == (403, "AccessDenied")


def test_sign_out_ends_only_its_session_even_if_admin_actions_are_denied(server):
    user, _ = new_user(server, new_policy(server, {"Effect": "Deny", "Action": ["admin:*"]}))
    first, second = (Gateway(server).sign_in(user, SECRET) for _ in range(2))
    stolen = Gateway(server, first.cookies)
    succeed(first.delete("api/session"))
    assert not stolen.is_signed_in() and second.is_signed_in()


def test_sign_out_keeps_a_session_of_the_same_revoke_type(server):
    user, _ = new_user(server, "readwrite")
    # Sessions use 128 types in turn.
    first, *_, last = (Gateway(server).sign_in(user, SECRET) for _ in range(129))
    stolen = Gateway(server, last.cookies)
    succeed(last.delete("api/session"))
    assert first.is_signed_in() and not stolen.is_signed_in()


@pytest.mark.slow
def test_many_sign_outs_keep_other_typed_sessions(server):
    user, _ = new_user(server, "readwrite")
    sts = sts_client(server, user, SECRET)
    sts.meta.events.register("before-call", lambda params, **_: params["body"].update(TokenRevokeType="backup"))
    backup = server.client(**to_session(sts.assume_role(**ROLE)["Credentials"]))
    for _ in range(260):
        succeed(Gateway(server).sign_in(user, SECRET).delete("api/session"))
    backup.list_buckets()


def test_ldap_user_signs_in_and_out():
    server = with_console(Server(drives=1))
    ldap = LdapServer(server.home / "directory")
    trust_ca(server, ldap.ca_file, "ldap")
    server.variables = ldap.settings()
    with ldap, server:
        admin(server).attach_policy_ldap(["readwrite"], user="ann")
        gateway = Gateway(server)
        assert gateway.get("api/config").json()["ldap"]
        for password in "wrong", "":
            assert failure(gateway.try_sign_in("ann", password, method="ldap")) == (403, "InvalidCredentials")
        succeed(gateway.sign_in("ann", "secret of ann", method="ldap").put("api/s3?bucket=made-by-ann"))
        stolen = Gateway(server, gateway.cookies)
        succeed(gateway.delete("api/session"))
        assert not stolen.is_signed_in()


def test_sessions_span_nodes_and_start_without_a_quorum():
    with Lab(nodes=3, drives=1) as lab:
        first, *others = map(with_console, lab.nodes)
        lab.start()
        # Each node proposes the session key before it serves requests, so it precedes this change.
        user, _ = new_user(first)
        for node in others:
            node.kill()
        gateway = Gateway(first).sign_in(user, SECRET)
        assert gateway.is_signed_in()
        lab.start(*others)
        copies = [Gateway(node, gateway.cookies) for node in lab.nodes]
        assert all(copy.is_signed_in() for copy in copies)
        wait_until("sign-out succeeds", lambda: Gateway(first, gateway.cookies).delete("api/session").ok, 60)
        wait_until("all nodes reject it", lambda: all(it.get("api/s3").status_code == 401 for it in copies))


def test_password_reset_ends_the_users_sessions(server, root):
    user, _ = new_user(server)
    intruder = Gateway(server).sign_in(user, SECRET)
    succeed(root.put(f"api/admin/add-user?accessKey={user}", json={"secretKey": "a-new-password"}))
    assert not intruder.is_signed_in()
    assert Gateway(server).sign_in(user, "a-new-password").is_signed_in()


def test_user_whose_name_has_a_space_signs_in(server, root):
    succeed(root.put("api/admin/add-user?accessKey=Jane+Doe", json={"secretKey": SECRET}))
    admin(server).policy_set("readwrite", user="Jane Doe")
    succeed(Gateway(server).sign_in("Jane Doe", SECRET).put(f"api/s3?bucket={server.bucket()}&key=k", data=b"data"))


def test_downloads_are_refused_to_other_sites(server):
    gateway, query = Gateway(server).sign_in(), {"bucket": server.bucket(), "key": "k"}
    server.client().put_object(Bucket=query["bucket"], Key="k")
    for route in "api/download", "api/zip":
        for site, status in ("same-origin", 200), ("none", 200), ("same-site", 403), ("cross-site", 403):
            assert gateway.get(route, params=query, headers={"Sec-Fetch-Site": site}).status_code == status, site
