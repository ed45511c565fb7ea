"""A reverse proxy that can answer in place of its server, as a load balancer or an ingress does."""

import contextlib
import http.client
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PAGE = b"<html>Back soon</html>"
# The request reaches the server, but only half of the response reaches the client.
TRUNCATED = "truncated"


class Handler(BaseHTTPRequestHandler):
    def relay(self):
        payload = self.rfile.read(int(self.headers.get("content-length", 0)))
        fault = self.server.choose_fault(self.command)
        self.server.faults += fault is not None
        status, headers, data = fault, [], PAGE
        if fault in (None, TRUNCATED):
            with contextlib.closing(http.client.HTTPConnection(self.server.upstream, timeout=60)) as upstream:
                upstream.request(self.command, self.path, payload, dict(self.headers))
                response = upstream.getresponse()
                status, headers, data = response.status, response.getheaders(), response.read()
        if fault == TRUNCATED and not data:
            return
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data[: len(data) // 2] if fault == TRUNCATED else data)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay


class FaultyProxy(ThreadingHTTPServer):
    """`choose_fault` gets each request's method, and returns None, TRUNCATED or the status of a page."""

    request_queue_size = 128

    def __init__(self, server):
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream, self.faults = server.address, 0
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.recover()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def recover(self):
        self.choose_fault = lambda _: None

    def handle_error(self, *_):
        """Tests kill the server and its clients."""
