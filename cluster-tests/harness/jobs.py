"""The status and controls of background jobs."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

from harness import wait_until
from harness.admin_api import admin_request

# More than two steps of any job.
ITEMS = 600
JOB_SECONDS = 120


def create_items(operation, bucket, **parameters):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: operation(Bucket=bucket, Key=f"{number:04}", **parameters), range(ITEMS)))


class Job:
    """One kind of job, as seen through `server`."""

    def __init__(self, server, kind):
        self.server, self.kind = server, kind

    def control(self, action, **fields):
        admin_request(self.server, "POST", "jobs", json.dumps({"action": action, "job": self.kind, **fields}).encode())

    def list(self):
        """Returns the jobs of all nodes, each with its node and, if it has controls, that node's counters."""
        listing = admin_request(self.server, "GET", "jobs")
        return [
            {**job, **group["counters"], "node": node}
            for node, groups in listing["nodes"].items()
            for group in groups
            for job in group["jobs"]
            if group["kind"] == self.kind
        ] + [job | job["status"] for job in listing.get("operations", []) if job["kind"] == self.kind]

    def find(self, target):
        """Returns the job with this target, or an empty dictionary."""
        return next((job for job in self.list() if job["target"] == target), {})

    def wait_finished(self, target=""):
        """Waits until the job with this target has finished, and returns its status."""
        wait_until(f"{self.kind} has finished", lambda: self.find(target).get("isFinished"), JOB_SECONDS)
        return self.find(target)

    def status(self):
        """Returns the job that has come furthest."""
        return max(self.list(), key=lambda job: (job["hasWork"], job["done"]))

    def pause_midway(self, nodes):
        """Lets the paused job take a few steps, and returns its status after its checkpoint."""

        def count_pauses(target=""):
            pattern = f"has work, but is paused.*{re.escape(target)}"
            return sum(len(re.findall(pattern, node.log.read_text())) for node in nodes)

        wait_until("the job has work", lambda: self.status()["hasWork"] and count_pauses(), JOB_SECONDS)
        assert self.status()["done"] == 0
        self.control("speed", percent=10)
        self.control("resume")
        wait_until("the job makes progress", lambda: self.status()["done"], JOB_SECONDS)
        target = self.status()["target"]
        pauses = count_pauses(target)
        self.control("pause")
        wait_until("the job pauses", lambda: count_pauses(target) > pauses, JOB_SECONDS)
        return self.status()

    def resume_from(self, done):
        """Checks that the job is still paused at `done` items, and resumes it at full speed."""
        wait_until(f"the job is at {done}", lambda: self.status()["done"] == done, JOB_SECONDS)
        status = self.status()
        assert (status["state"], status["items"]) == ("paused", 0) and 0 < done < ITEMS
        self.control("speed", percent=100)
        self.control("resume")

    def assert_finishes_after(self, items):
        wait_until("the job ends", lambda: not self.status()["hasWork"], JOB_SECONDS)
        status = self.status()
        assert (status["items"], status["done"]) == (items, ITEMS)
