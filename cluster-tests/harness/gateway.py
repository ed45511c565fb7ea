"""Calls the console's HTTP API without a browser."""

import requests

from harness import PASSWORD, USER, free_port

# Chromium resolves this name to loopback. Unlike localhost it is not a secure context, so the page
# gets only the browser APIs that it has on plain HTTP in production.
HOST = "console.test"
# Request headers that omit the proof of origin.
CROSS_SITE = {"X-Sarsen-Console": None}


def with_console(server):
    """Enables the console of a `Server` or `Node` that has not started. Sets its `console_url`."""
    server.console_port = free_port()
    server.console_url = f"http://{HOST}:{server.console_port}/"
    server.flags = (*server.flags, "--console-address", f"127.0.0.1:{server.console_port}")
    return server


class Gateway(requests.Session):
    """A cookie jar for one console. URLs are relative to its page, and redirects are not followed."""

    def __init__(self, server, cookies=None, scheme="http", path="/"):
        super().__init__()
        self.url, self.trust_env = f"{scheme}://127.0.0.1:{server.console_port}{path}", False
        self.headers.update({"X-Sarsen-Console": "1", "Connection": "close"})
        self.cookies.update(cookies or {})

    def request(self, method, url, **options):
        return super().request(method, self.url + url, **{"timeout": 60, **options, "allow_redirects": False})

    def try_sign_in(self, user=USER, password=PASSWORD, **fields):
        return self.post("api/session", json={"username": user, "password": password, "pageUrl": self.url, **fields})

    def sign_in(self, *credentials, **fields):
        succeed(self.try_sign_in(*credentials, **fields))
        return self

    def is_signed_in(self):
        response = self.get("api/admin/whoami")
        assert response.status_code in (200, 401), response.text
        return response.ok


def succeed(response):
    """Returns a response after checking that its status is 2xx."""
    assert response.status_code // 100 == 2, f"{response.status_code} {response.url}: {response.text}"
    return response


def failure(response):
    """Returns the status and the code of a JSON error response."""
    return response.status_code, response.json()["Code"]
