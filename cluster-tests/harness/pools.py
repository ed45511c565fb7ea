"""Helpers for servers with several pools."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

from harness import BINARY, KIB, MIB, PASSWORD, USER, assert_equal, body, wait_until

SIZES = [0, 100, 4 * KIB, 130 * KIB, MIB + 1]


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


def wait_for_migration(server, seconds=120):
    """Waits until no slot is migrating."""
    wait_until("all keys are in their new pools", lambda: server.metric("sarsen_slots_moving") == 0, seconds)


def pool_command(server, command, *pool, stdin=""):
    """Runs a `sarsen pool` subcommand and returns its output."""
    environment = {"PATH": os.environ["PATH"], "SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": PASSWORD}
    result = subprocess.run(
        [BINARY, "pool", command, server.address, *map(str, pool)],
        env=environment,
        input=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=60,
    )
    if result.returncode:
        raise AssertionError(f"pool {command} {pool}: {result.stdout}")
    return result.stdout
