"""A proxy's page with status 200 never counts as a completed operation."""

import http.client
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness import PASSWORD, USER
from harness.cli import client_and_bucket


class MaintenanceProxy(BaseHTTPRequestHandler):
    """Returns a page for the methods in `server.intercepted`, and forwards other requests."""

    def relay(self):
        payload = self.rfile.read(int(self.headers.get("content-length", 0)))
        status, headers, body = 200, [], b"<html>Back soon</html>"
        if self.command not in self.server.intercepted:
            upstream = http.client.HTTPConnection("127.0.0.1", self.server.upstream_port, timeout=30)
            upstream.request(self.command, self.path, payload, dict(self.headers))
            response = upstream.getresponse()
            status, headers, body = response.status, response.getheaders(), response.read()
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_PUT = do_DELETE = relay


@pytest.mark.parametrize(
    ("methods", "command"),
    [
        ("PUT", "mv up/file {}/new"),
        ("PUT", "pipe {}/new"),
        ("PUT", "mirror --remove up {}"),
        ("GET", "mv {}/k down"),
        ("GET HEAD", "cp {}/k up/file"),
        ("DELETE", "rm {}/k"),
    ],
)
def test_command_fails_and_keeps_its_source(server, methods, command):
    mc, bucket, remote = client_and_bucket(server)
    mc("pipe", f"{remote}/k", stdin=b"object")
    mc("pipe", "./up/file", stdin=b"file")
    with ThreadingHTTPServer(("127.0.0.1", 0), MaintenanceProxy) as proxy:
        proxy.intercepted, proxy.upstream_port = methods.split(), server.port
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        mc.variables["MC_HOST_proxy"] = f"http://{USER}:{PASSWORD}@127.0.0.1:{proxy.server_port}"
        try:
            mc.assert_fails("invalid response", *command.format(f"proxy/{bucket}").split())
        finally:
            proxy.shutdown()
    assert (mc("cat", f"{remote}/k"), mc("cat", "up/file")) == ("object", "file")
