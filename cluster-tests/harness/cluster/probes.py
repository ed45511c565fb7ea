"""Assertions and queries on a running cluster."""

import re
import time

from botocore.exceptions import BotoCoreError, ClientError

from harness import wait_until
from harness.dataset import fill, verify

TAKEOVER_SECONDS = 3


def write_until_success(s3, bucket, key, since):
    """Retries a PUT until it succeeds. Returns the seconds elapsed after `since`."""
    while True:
        try:
            s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
            return time.monotonic() - since
        except BotoCoreError, ClientError:
            if time.monotonic() - since > 10 * TAKEOVER_SECONDS:
                raise
            time.sleep(0.02)


def verify_without_node(lab, offline, stored, label):
    """Kills a node, verifies all objects through the others, and restarts it."""
    offline.kill()
    for node in lab.others(offline):
        for bucket, want in stored:
            verify(node, bucket, want, f"{label}, without {offline}, through {node}")
    offline.start()


LOG_WAIT_SECONDS = 30


def assert_serving(lab, stored, label):
    """Writes new objects through one node, then verifies all objects through every running node."""
    alive = lab.alive()
    stored.append(fill(alive[len(stored) % len(alive)], 10))
    for node in alive:
        for bucket, want in stored:
            verify(node, bucket, want, f"{label}, through {node}")


def wait_for_warning(node, pattern):
    """Waits for a warning or error that matches `pattern`, and prints it."""

    def lines():
        text = re.sub(r"\x1b\[\d*m", "", node.log.read_text())
        return [line for line in text.splitlines() if re.search(pattern, line, re.IGNORECASE) and " INFO " not in line]

    wait_until(f"{node} logs ({pattern}): {node.log.read_text()[-1500:]}", lines, LOG_WAIT_SECONDS)
    print(f"       {node}: {lines()[0]}", flush=True)


def leader_of(lab):
    found = []

    def has_one_leader():
        found[:] = [node for node in lab.nodes if node.metric("sarsen_raft_is_leader")]
        return len(found) == 1

    wait_until("exactly one Raft leader", has_one_leader)
    return found[0]
