"""The console's assets, its sub-path, and its effects on the S3 port."""

import contextlib
import gzip
import http.client
import re

import pytest

from harness import Server
from harness.gateway import Gateway, failure, succeed, with_console

NAVIGATION = {"Accept": "text/html"}


@pytest.mark.smoke
def test_page_is_embedded_and_has_a_strict_policy(server):
    gateway = Gateway(server)
    page = succeed(gateway.get(""))
    policy = dict(rule.split(" ", 1) for rule in page.headers["Content-Security-Policy"].split("; "))
    assert policy.pop("require-trusted-types-for") == "'script'"
    assert {policy.pop(name) for name in ("default-src", "base-uri", "frame-ancestors")} == {"'none'"}
    assert set(policy.values()) == {"'self'"}
    assert page.headers["Cross-Origin-Opener-Policy"] == page.headers["Cross-Origin-Resource-Policy"] == "same-origin"
    assert (page.headers["Referrer-Policy"], page.headers["Cache-Control"]) == ("no-referrer", "no-cache")

    path = re.search(r'assets/[^"]+\.js', page.text)[0]
    compressed, plain = (gateway.get(path, headers={"Accept-Encoding": coding}) for coding in ("gzip", "identity"))
    assert (compressed.headers["Content-Encoding"], plain.headers.get("Content-Encoding")) == ("gzip", None)
    assert compressed.content == plain.content and "immutable" in plain.headers["Cache-Control"]
    missing = gateway.get("assets/of-another-release.js")
    assert (missing.status_code, missing.headers["Cache-Control"]) == (404, "no-store")


def test_clients_on_the_wrong_port_are_directed_to_the_right_one(server):
    gateway = Gateway(server)
    status, headers, _ = server.raw_request("GET", "/", headers=NAVIGATION)
    assert (status, headers["location"] + "/") == (307, gateway.url)
    assert server.raw_request("GET", "/")[0] == 403
    assert server.raw_request("GET", "/", headers={**NAVIGATION, "Host": f"{server.bucket()}.example.test"})[0] == 403
    assert f"API port, {server.port}" in gateway.get("", headers={"Authorization": "AWS4-HMAC-SHA256 x"}).text


def test_sub_path_must_be_configured(server):
    response = Gateway(server).try_sign_in(pageUrl="https://example.test/ui/#/sign-in")
    assert failure(response) == (400, "InvalidRequest")
    assert "SARSEN_BROWSER_REDIRECT_URL=https://example.test/ui/ " in response.text
    assert "content-security-policy" not in server.signed_request("GET", "/")[1]


def test_sub_path_works_stripped_or_not_and_sandboxes_s3():
    variables = {"MINIO_BROWSER_REDIRECT_URL": "https://example.test/ui", "MINIO_BROWSER_SESSION_DURATION": "20m"}
    with with_console(Server(drives=1, variables=variables)) as server:
        for path in "/", "/ui/":
            assert Gateway(server, path=path).sign_in().is_signed_in()
        assert Gateway(server).get("ui").headers["Location"] == "/ui/"
        # A proxy that terminates TLS need not be trusted for the cookie to be secure.
        cookie = Gateway(server).try_sign_in(pageUrl="https://example.test/ui/").headers["Set-Cookie"]
        assert re.match(r"__Host-[^,]*Max-Age=1[12]\d\d;[^,]*Secure", cookie)
        assert server.raw_request("GET", "/", headers=NAVIGATION)[1]["location"] == "https://example.test/ui/"
        path = f"/{server.bucket()}/page.html"
        server.signed_request("PUT", path, b"<script></script>")
        status, headers, _ = server.signed_request("GET", path)
        assert (status, headers["content-security-policy"]) == (200, "sandbox")


def get_raw_path(server, path):
    """Requests a path from the console without normalizing it, and returns the status."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.console_port, timeout=30)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def test_development_directory_cannot_be_escaped(tmp_path):
    (tmp_path / "dist").mkdir()
    (tmp_path / "secret").write_text("secret")
    with with_console(Server(drives=1, variables={"SARSEN_CONSOLE_DIR": str(tmp_path / "dist")})) as server:
        assert "scripts/console" in Gateway(server).get("").text
        (tmp_path / "dist/index.html").write_text("edited")
        assert Gateway(server).get("").text == "edited"
        for path in "/../secret", f"/{tmp_path}/secret":
            assert get_raw_path(server, path) == 404


def test_manual_is_served_in_a_sandbox_or_else_redirects_to_its_source(tmp_path):
    site = tmp_path / "site"
    (tmp_path / "secret.html").write_text("secret")
    with with_console(Server(drives=1, variables={"SARSEN_MANUAL_DIR": str(site)})) as server:
        gateway = Gateway(server)
        assert gateway.get("manual").headers["Location"] == "manual/"
        assert gateway.get("manual/").headers["Location"].endswith("/blob/main/docs/README.md")
        site.mkdir()
        (site / "index.html").write_text("identity")
        (site / "index.html.gz").write_bytes(gzip.compress(b"gzip"))
        for coding in "identity", "gzip":
            page = gateway.get("manual/", headers={"Accept-Encoding": coding})
            assert page.text == coding
            assert page.headers["Content-Security-Policy"].startswith("sandbox allow-scripts;")
        for path in "../secret.html", f"{tmp_path}/secret.html", "missing.js":
            assert get_raw_path(server, f"/manual/{path}") == 404
        assert get_raw_path(server, "/manual/%2e%2e/secret.html") == 303


def test_manual_url_redirects_to_another_site():
    with with_console(Server(drives=1, variables={"SARSEN_MANUAL_URL": "https://example.test/help"})) as server:
        assert Gateway(server).get("manual/faq.html").headers["Location"] == "https://example.test/help/faq.html"
