"""Benchmark: a node with default limits stays usable under each flood. Run `scripts/soak floods`."""

import contextlib
import http.client
import pathlib
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import KIB, SECRET, Server, assert_equal, body, sign
from harness.floods import FORM_HEAD, TAGGING_HEAD, bulk_delete, flood, public_bucket
from harness.iam import admin, new_service_account, new_user, policy, statement
from harness.processes import cpu_seconds
from harness.raw_http import request_head

pytestmark = [pytest.mark.timing, pytest.mark.release]

SECONDS = 12
PROBE_SECONDS_MAX = 1
MEMORY_MIB_MAX = 300


def anonymous_delete(bucket, document):
    return f"POST /{bucket}?delete HTTP/1.1\r\nHost: a\r\nContent-Length: {len(document)}\r\n\r\n".encode() + document


def overlong_key(server, effect):
    request = anonymous_delete(public_bucket(server, "s3:DeleteObject", effect), bulk_delete(['"' * 4_000_000]))
    return {"request": request, "clients": 60, "hold_seconds": 2}


def unread_responses(server):
    """Keys of the greatest valid length, which are echoed in a response of 6 MB."""
    document = bulk_delete(['"' * 1024] * 1000, version="invalid")
    request = anonymous_delete(public_bucket(server, "s3:DeleteObject"), document)
    return {"request": request, "clients": 200, "hold_seconds": 4}


def expensive_policy(server):
    """ListBuckets over 100 buckets, by a service account whose condition is slow to match."""
    for number in range(100):
        server.signed_request("PUT", f"/listed-{number}")
    condition = {"StringLike": {"aws:Referer": ["*" + "?" * 1900 + letter for letter in "bc"]}}
    document = policy(statement("Allow", ["s3:*"], "*", Condition=condition))
    key, secret = new_service_account(admin(server, new_user(server, "readonly")[0], SECRET), policy=document)
    request = request_head(server, "GET", "/", {"referer": "a" * 4096}, user=key, secret=secret) + b"\r\n"
    return {"request": request, "clients": 4}


FLOODS = {
    "overlong_key_denied": lambda server: overlong_key(server, "Deny"),
    "overlong_key_allowed": lambda server: overlong_key(server, "Allow"),
    "unread_responses": unread_responses,
    "expensive_policy": expensive_policy,
    "tagging_heads": lambda _: {"request": TAGGING_HEAD, "clients": 2000},
    "form_heads": lambda _: {"request": FORM_HEAD, "clients": 2000},
    "unfinished_heads": lambda _: {"request": b"GET / HTTP/1.1\r\nX: " + b"x" * (60 * KIB), "clients": 2000},
}


def sample_gets(server, path, headers):
    """Sends GETs on new connections during the flood. Returns their count, failures and longest time."""
    seconds, succeeded, end = [], 0, time.monotonic() + SECONDS
    while (started := time.monotonic()) < end:
        with contextlib.suppress(OSError, http.client.HTTPException):
            succeeded += server.raw_request("GET", path, None, headers)[0] == 200
        seconds.append(time.monotonic() - started)
        time.sleep(0.05)
    return len(seconds), len(seconds) - succeeded, max(seconds)


@pytest.mark.parametrize("name", FLOODS)
def test_node_stays_usable_under_a_flood(name):
    with Server() as server:
        bucket, (user, _) = server.bucket(), new_user(server, "readonly")
        server.client().put_object(Bucket=bucket, Key="k", Body=body("flood", 64 * KIB))
        path, attack = f"/{bucket}/k", FLOODS[name](server)
        signed = sign("GET", server.address, path, "", {}, b"", SECRET, user)
        process = pathlib.Path(f"/proc/{server.process.pid}")
        # Resets the peak once the memory of the setup's key derivations has been returned.
        time.sleep(3)
        (process / "clear_refs").write_text("5")
        cpu_before = cpu_seconds(server.process)
        with flood(server, seconds=SECONDS, **attack) as opened, ThreadPoolExecutor() as pool:
            probing = pool.submit(sample_gets, server, "/minio/health/live", {})
            gets, failed_gets, slowest_get = sample_gets(server, path, signed)
            probes, failed_probes, slowest_probe = probing.result()
        cpu = cpu_seconds(server.process) - cpu_before
        peak = int(re.search(r"VmHWM:\s+(\d+)", (process / "status").read_text())[1]) // KIB
    print(
        f"\n{name}: {opened.value} connections; {failed_gets} of {gets} GETs failed, slowest {slowest_get:.2f} s;"
        f" {failed_probes} of {probes} probes failed, slowest {slowest_probe:.2f} s;"
        f" peak RSS {peak} MiB; server CPU {cpu:.1f} s"
    )
    assert_equal((failed_gets, failed_probes), (0, 0), "failed GETs and probes")
    assert_equal(slowest_probe <= PROBE_SECONDS_MAX, True, f"probes respond within {PROBE_SECONDS_MAX} s")
    assert_equal(peak < MEMORY_MIB_MAX, True, f"memory stays under {MEMORY_MIB_MAX} MiB")
