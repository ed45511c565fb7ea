"""Collects streamed command output and audit events."""

import http.server
import json
import threading


class StreamingCommand:
    """Runs a streaming client command and collects its output lines."""

    def __init__(self, mc, *args):
        self.process = mc.spawn(*args)
        self.lines = []
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self):
        for line in self.process.stdout:
            self.lines.append(line)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()


class WebhookHandler(http.server.BaseHTTPRequestHandler):
    """Accepts at most two audit records per request, and only while `accepting` is set."""

    def do_POST(self):
        lines = self.rfile.read(int(self.headers["content-length"])).splitlines()
        self.server.gate.wait(60)
        self.server.batches.add(len(lines))
        status = 503 if not self.server.accepting else 413 if len(lines) > 2 else 200
        if status == 200:
            self.server.records.extend([(self.headers["authorization"], json.loads(line)) for line in lines])
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def start_webhook():
    """Starts a webhook that initially rejects records. Returns it and its URL."""
    webhook = http.server.ThreadingHTTPServer(("127.0.0.1", 0), WebhookHandler)
    webhook.accepting, webhook.records, webhook.batches, webhook.gate = False, [], set(), threading.Event()
    webhook.gate.set()
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    return webhook, f"http://127.0.0.1:{webhook.server_port}/audit"


def queued_records(*directories):
    """Counts the records in disk queues from their file names."""
    return sum(int(file.stem.partition("-")[2]) for directory in directories for file in directory.rglob("*.sealed"))
