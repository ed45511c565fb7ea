"""Builds and parses HTTP messages without an SDK."""

import contextlib
import http.client
import re
import socket
import urllib.parse

from harness import sign


def request_head(server, method, path, headers=None, payload=b"", query="", **kwargs):
    """Returns the request line and signed headers, without the final blank line."""
    signed = sign(method, server.address, path, query, headers or {}, payload, **kwargs)
    target = urllib.parse.quote(path) + (f"?{query}" if query else "")
    return (
        f"{method} {target} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in signed.items())
    ).encode()


@contextlib.contextmanager
def raw_connection(server):
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as connection:
        yield connection


class Response:
    """One response, read from a connection that stays open."""

    def __init__(self, connection, method="GET"):
        response = http.client.HTTPResponse(connection, method=method)
        response.begin()
        self.status, self.headers = response.status, {name.lower(): value for name, value in response.getheaders()}
        self.body = response.read()

    @property
    def code(self):
        found = re.search(rb"<Code>(.*?)</Code>", self.body)
        return found[1].decode() if found else ""
