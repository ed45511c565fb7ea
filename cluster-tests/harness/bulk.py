"""Bulk jobs through the admin API."""

import contextlib
import json
import time
from urllib.parse import quote

from harness import wait_until
from harness.admin_api import admin_request
from harness.jobs import JOB_SECONDS, Job


def mark_time():
    """Returns a time in Unix milliseconds that separates earlier writes from later ones."""
    time.sleep(0.002)
    now = int(time.time() * 1000)
    time.sleep(0.002)
    return now


def job_request(bucket, kind, paths=("",), **fields):
    return {"bucket": bucket, "paths": list(paths), "action": {"type": kind, **fields}}


@contextlib.contextmanager
def paused(server):
    """Holds back all bulk jobs."""
    Job(server, "bulk").control("pause")
    try:
        yield
    finally:
        Job(server, "bulk").control("resume")


class BulkApi:
    """The routes of bulk jobs. `caller` holds the credentials and headers of its requests."""

    def __init__(self, server, token=None, **caller):
        if token:
            caller["headers"] = {"x-amz-security-token": token}
        self.server, self.caller = server, caller

    def call(self, method, route="", document=None, query="", code=200):
        body = json.dumps(document).encode() if document else b""
        return admin_request(self.server, method, f"bulk-jobs{route}", body, query, code, **self.caller)

    def preview(self, request):
        """Returns the outcome of each key that needs a change."""
        outcomes, page = {}, {"next": ""}
        while "next" in page:
            page = self.call("POST", "/preview", request, f"after={quote(page['next'], safe='')}")
            outcomes |= {change["key"]: change["outcome"] for change in page["changes"]}
        return outcomes

    def start(self, request, code=200):
        return self.call("POST", "", request, code=code)

    def status(self, job, code=200):
        return self.call("GET", "/status", query=f"id={job['id']}", code=code)

    def control(self, action, job, query="", code=200):
        return self.call("POST", f"/{action}", query=f"{query}id={job['id']}", code=code)

    def wait(self, job, state="completed", **counts):
        """Waits until a job ends, checks its state and counts, and returns its status."""
        wait_until("the job ends", lambda: self.status(job)["state"] != "running", JOB_SECONDS)
        status = self.status(job)
        assert status["state"] == state and counts.items() <= status["progress"]["counts"].items(), status
        return status

    def run(self, request, state="completed", **counts):
        return self.wait(self.start(request), state, **counts)
