"""Helpers for servers with several pools."""

import os
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor

from harness import BINARY, CLOCK_ENV, KIB, MIB, PASSWORD, USER, assert_equal, body, wait_until

SIZES = [0, 100, 9 * KIB, 130 * KIB, MIB + KIB]


def fill(s3, bucket, count=60):
    """Writes objects of various sizes. Returns their contents by key."""
    stored = {f"key/{number:03}": body(number, SIZES[number % len(SIZES)]) for number in range(count)}
    for name, data in stored.items():
        s3.put_object(Bucket=bucket, Key=name, Body=data)
    return stored


def assert_bucket_contents(s3, bucket, stored, label):
    """Asserts that the bucket contains exactly `stored`."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, PaginationConfig={"PageSize": 7})
    listed = [entry["Key"] for page in pages for entry in page.get("Contents", ())]
    assert_equal(listed, sorted(stored), f"{label}: list")
    for name, data in stored.items():
        if s3.get_object(Bucket=bucket, Key=name)["Body"].read() != data:
            raise AssertionError(f"{label}: content of {name} differs")


def surviving_objects(server, bucket, stored):
    """Returns the objects that are readable while one pool is lost, and checks that they are writable."""
    wait_until("one pool is unavailable", lambda: server.metric("sarsen_pools_unavailable") == 1, 60)
    server.timeout_seconds = 60
    with ThreadPoolExecutor(len(stored)) as threads:
        responses = dict(
            zip(stored, threads.map(lambda name: server.signed_request("GET", f"/{bucket}/{name}"), stored))
        )
    assert_equal({status for status, _, _ in responses.values()}, {200, 503}, "statuses with a lost pool")
    readable = {name: data for name, (status, _, data) in responses.items() if status == 200}
    assert readable.items() <= stored.items()
    name = min(readable)
    wait_until(
        "a surviving key is writable",
        lambda: server.signed_request("PUT", f"/{bucket}/{name}", readable[name])[0] == 200,
        60,
    )
    return readable


def wait_for_relocation(server, seconds=120):
    """Waits until no slot is relocating."""
    wait_until("all keys are in their new pools", lambda: server.metric("sarsen_slots_moving") == 0, seconds)


def admin_command(server, command, action, *arguments, stdin=""):
    """Runs `sarsen admin COMMAND ACTION` as root through one node, and returns its output."""
    with tempfile.TemporaryDirectory() as home:
        url = f"http://{USER}:{PASSWORD}@{server.address}"
        result = subprocess.run(
            [BINARY, "admin", command, action, "node", *map(str, arguments)],
            env={"PATH": os.environ["PATH"], "HOME": home, "SARSEN_HOST_node": url, **CLOCK_ENV},
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=60,
        )
    if result.returncode:
        raise AssertionError(f"admin {command} {action} {arguments}: {result.stdout}")
    return result.stdout


def decommission(server, action, *arguments, stdin=""):
    """Runs `sarsen admin decommission ACTION` and returns its output."""
    return admin_command(server, "decommission", action, *arguments, stdin=stdin)


def start_rebalance(server):
    admin_command(server, "rebalance", "start")
