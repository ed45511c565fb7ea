"""Crashes the server at each durable step of root and master key rotation."""

import contextlib
import http.client
import itertools
import signal

import pytest

from harness import KIB, USER, Server, assert_equal, body
from harness.key_rotation import finish_rewrap, json_request, static_keys
from harness.key_servers import Bao
from harness.kms import Node
from harness.root_credentials import ROOT, is_valid_root, rotate

# Failpoints, and how many of four drives pass them: the commit reaches none, some, or is durable but unacknowledged.
CRASH_POINTS = [("commit.before-write", drives) for drives in range(4)] + [("commit.after-sync", 0)]


def crash_at_each_commit(server, operation, points=CRASH_POINTS):
    """Crashes the server in each commit of `operation` in turn.

    After each restart, yields the failpoint and whether the operation had completed.
    """
    trigger = server.home / "failpoint"
    server.kill()
    server.variables["DRIVE_FAILPOINT"] = str(trigger)
    server.start()
    for commit in itertools.count(1):
        crashes = 0
        for failpoint, drives in points:
            step, finished = f"{failpoint}:{commit}:{drives}", False
            trigger.with_suffix(".new").write_text(step)
            trigger.with_suffix(".new").rename(trigger)
            with contextlib.suppress(OSError, http.client.HTTPException):
                operation()
                finished = True
            if not finished:
                assert_equal(server.process.wait(10), -signal.SIGABRT, step)
                crashes += 1
            server.kill()
            trigger.unlink()
            server.start()
            yield step, finished
            if not crashes:
                assert commit > 1, "no failpoint was hit"
                print(f"       {commit - 1} commits, each cut in {len(points)} ways", flush=True)
                return


def put(server, path, size):
    assert_equal(server.signed_request("PUT", path, body(path, size))[0], 200, path)
    return {path: size}


def read(server, objects, step, **kwargs):
    for path, size in objects.items():
        assert_equal(server.signed_request("GET", path, **kwargs)[2], body(path, size), f"{path} after {step}")


@pytest.mark.slow
def test_root_rotation_survives_a_crash_at_every_step():
    with Server() as server:
        objects, old, new = put(server, f"/{server.bucket()}/k", KIB), ROOT, (USER, "the-first-secret")
        for step, finished in crash_at_each_commit(server, lambda: assert_equal(rotate(server, old, new), (204, ""))):
            found = [root for root in (old, new) if is_valid_root(server, root)]
            assert found == [new] or (found == [old] and not finished), f"valid root credentials after {step}: {found}"
            old, new = found[0], (USER, f"after-{step}")
            read(server, objects, step, secret=old[1])


def test_key_rotation_survives_a_crash_at_every_step():
    with Server() as server:
        bucket = server.bucket()
        objects = put(server, f"/{bucket}/k", KIB)
        for step, finished in crash_at_each_commit(server, lambda: json_request(server, "POST", "kms/v1/key/rotate")):
            before = len(objects)
            objects |= put(server, f"/{bucket}/{before}", KIB)
            read(server, objects, step)
            rewrapped, failed, _ = finish_rewrap(server)
            assert not failed and (rewrapped == before or (rewrapped == 0 and not finished)), (
                f"after {step}, {rewrapped} of {before} objects were rewrapped"
            )


def test_openbao_key_rotation_survives_a_crash_at_every_step():
    """The key server rotates first. A rewrap must find all outdated objects even if the cluster
    state missed the rotation.
    """
    with Node() as node, Bao(node.tls) as bao:
        bao("POST", "transit/keys/main")
        node.use(
            node.settings("SARSEN_KMS_VAULT", bao.url, TOKEN=bao.token()),
            SARSEN_KMS_CACHE_EXPIRY="5m",
            SARSEN_KMS_AUTO_ENCRYPTION="on",
        )
        objects, version, between = put(node, f"/{node.name}/k", KIB), 1, 0
        # Use the first crash point twice, because an unrelated commit often hits it.
        for step, finished in crash_at_each_commit(
            node, lambda: json_request(node, "POST", "kms/v1/key/rotate"), CRASH_POINTS[:1] + CRASH_POINTS[::2]
        ):
            before, old, version = len(objects), version, bao("GET", "transit/keys/main")["data"]["latest_version"]
            between += version > old and not finished
            objects |= put(node, f"/{node.name}/{before}", KIB)
            read(node, objects, step)
            rewrapped, failed, _ = finish_rewrap(node)
            assert not failed and rewrapped >= before, f"after {step}, {rewrapped} of {before} objects were rewrapped"
            # After the next start, older versions no longer decrypt.
            bao("POST", "transit/keys/main/config", min_decryption_version=version)
        node.kill()
        node.start()
        read(node, objects, "the last re-wrap")
        assert between, "no crash happened after the key server's rotation"


@pytest.mark.slow
def test_rewrap_survives_a_crash_at_every_step():
    with Server(variables=static_keys(0)) as server:
        objects = put(server, f"/{server.bucket()}/inline", KIB) | put(server, f"/{server.bucket()}/file", 600 * KIB)
        server.variables |= static_keys(1, 0)
        known = set()
        for version, (step, _) in enumerate(
            crash_at_each_commit(server, lambda: finish_rewrap(server), CRASH_POINTS[::2]), 1
        ):
            read(server, objects, step)
            new_jobs = {item["id"] for item in json_request(server, "GET", "admin/v3/list-jobs")["jobs"]} - known
            name = new_jobs.pop() if new_jobs else json_request(server, "POST", "admin/v3/kms/rewrap")["id"]
            known.add(name)
            assert_equal(finish_rewrap(server, name)[1:], (0, {"static/mine": 2}), step)
            # Drop the previous version.
            server.stop()
            server.variables |= static_keys(version + 1, version)
            server.start()
            read(server, objects, step)
