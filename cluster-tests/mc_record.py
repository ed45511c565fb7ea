#!/usr/bin/env python3
"""Records the requests that MinIO's mc sends for `fixtures/mc/commands.txt`.

    mc_record.py PATH-OF-MC RELEASE

`test_mc_replay.py` replays them, so the tests do not need mc.
"""

import base64
import json
import re
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import Server, assert_equal
from harness.mc_output import commands, shell
from harness.mc_replay import RECORDINGS, fields

# These are regenerated on replay.
IGNORED_HEADERS = {"host", "authorization", "x-amz-date", "content-length", "user-agent", "accept-encoding"}
# Requests that refer to a heal job or upload of one run cannot be replayed.
VOLATILE = re.compile("clientToken=|uploadId=|piped")


class Proxy(BaseHTTPRequestHandler):
    def relay(self):
        payload = self.rfile.read(int(self.headers.get("content-length", 0)))
        if "transfer-encoding" in self.headers:
            assert_equal(self.rfile.read(5), b"0\r\n\r\n", "empty chunked body")
            del self.headers["transfer-encoding"]
        status, headers, response = self.server.upstream.raw_request(
            self.command, self.path, payload, dict(self.headers)
        )
        signed = re.search("Credential=([^/]+)/", self.headers.get("authorization", ""))
        if signed and not VOLATILE.search(self.path):
            self.server.records.append(
                {
                    "command": self.server.command,
                    "user": signed[1],
                    "method": self.command,
                    "target": self.path,
                    "headers": {
                        name.lower(): value
                        for name, value in self.headers.items()
                        if name.lower() not in IGNORED_HEADERS
                    },
                    "body": base64.b64encode(payload).decode(),
                    "status": status,
                    "fields": sorted(fields(self.path, response, signed[1])),
                }
            )
        self.send_response_only(status)
        for name, value in headers.items():
            if name != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response)

    do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = relay


def main(program, release):
    with Server() as server, ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        proxy.upstream, proxy.records = server, []
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        run = shell(program, server.home, f"127.0.0.1:{proxy.server_port}")
        for proxy.command in commands("commands.txt"):
            result = run(proxy.command)
            assert_equal(result.returncode, int(proxy.command.startswith("!")), f"mc {proxy.command}: {result.stderr}")
    (RECORDINGS / f"recorded-{release}.jsonl").write_text(
        "".join(f"{json.dumps(record)}\n" for record in proxy.records)
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
