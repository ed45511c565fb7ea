"""Master key and root rotation under load and node kills lose no object and fail no request."""

import contextlib
import http.client
import itertools
import random
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest

from harness import KIB, MIB, SECRET, assert_equal, body, sha256, wait_until
from harness.certificates import create_ca
from harness.cluster.load import Load
from harness.cluster.probes import leader_of
from harness.cluster.root_credentials import effective_root
from harness.iam import new_user
from harness.key_rotation import job_counts, job_status, json_request, wait_for_job
from harness.key_servers import Bao
from harness.root_credentials import ROOT, rotate

# Like boto3's downloads, make five attempts when a node kill truncates a body.
REREADS = 4
# How long a re-wrap may take among nodes that stop and start.
REWRAP_SECONDS = 120


@contextlib.contextmanager
def key_server(lab):
    """Runs one OpenBao for all nodes, which cache its keys for one second."""
    ca_file = create_ca(lab.front.home / "bao")
    with Bao(ca_file.parent) as bao:
        bao("POST", "transit/keys/main")
        fields = {
            "VAULT_ENDPOINT": bao.url,
            "VAULT_KEY_NAME": "main",
            "VAULT_CAPATH": str(ca_file),
            "VAULT_TOKEN": bao.token(),
            "CACHE_EXPIRY": "1s",
        }
        for node in lab.nodes:
            node.variables |= {f"SARSEN_KMS_{name}": value for name, value in fields.items()}
        yield bao


def retire_old_versions(bao):
    """Disables decryption with all but the newest key version."""
    bao(
        "POST",
        "transit/keys/main/config",
        min_decryption_version=bao("GET", "transit/keys/main")["data"]["latest_version"],
    )
    time.sleep(1.1)


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_rewrap_waits_for_an_unresponsive_node(plan):
    with plan.lab() as lab:
        node = lab.start().leader()
        paused_node = lab.others(node)[0]
        lab.wait_safe_to_stop(paused_node)
        paused_node.pause()
        job_id = json_request(node, "POST", "admin/v3/kms/rewrap")["id"]
        wait_until(
            "the leader logs the reason",
            lambda: any("may not know of the job" in item.log.read_text() for item in lab.nodes),
            60,
        )
        assert_equal(job_status(node, job_id)["complete"], False, "the job is complete while a node is paused")
        paused_node.resume()
        wait_until("the rewrap job completes", lambda: job_status(node, job_id)["complete"], 60)


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_rewrap_fails_while_a_node_has_other_keys(plan):
    """That node would keep encrypting with a key that the rewrap retires."""
    with plan.lab() as lab, key_server(lab) as bao:
        bao("POST", "transit/keys/other")
        lab.start().nodes[0].s3.put_object(Bucket=lab.front.bucket(), Key="k", Body=b"x")
        outlier, node = lab.others(leader_of(lab))[:2]

        def rewrap_with(name):
            restart_with(lab, outlier, name)
            return wait_for_job(node, json_request(node, "POST", "admin/v3/kms/rewrap")["id"], REWRAP_SECONDS)

        assert_key_mismatch(outlier, rewrap_with("other"))
        assert_equal(rewrap_with("main")["complete"], True, "the rewrap completes once all nodes use the same key")


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_rewrap_fails_if_a_node_had_other_keys_for_a_while(plan):
    """The keys match at both the start and the end of the job."""
    with plan.lab() as lab, key_server(lab) as bao:
        bao("POST", "transit/keys/other")
        lab.start().nodes[0].s3.put_object(Bucket=lab.front.bucket(), Key="k", Body=b"x")
        outlier, node = lab.others(leader_of(lab))[:2]
        # The scan starts once all nodes have responded, and then blocks on its first object.
        lab.wait_safe_to_stop(outlier)
        outlier.stop()
        job_id = json_request(node, "POST", "admin/v3/kms/rewrap")["id"]
        with pause_key_server(bao):
            outlier.start()
            wait_until(
                "the scan is blocked",
                lambda: any("re-wrap blocked" in item.log.read_text() for item in lab.nodes),
                REWRAP_SECONDS,
            )
            restart_with(lab, outlier, "other")
            restart_with(lab, outlier, "main")
        assert_key_mismatch(outlier, wait_for_job(node, job_id, REWRAP_SECONDS))


def restart_with(lab, node, key):
    lab.wait_safe_to_stop(node)
    node.stop()
    node.variables["SARSEN_KMS_VAULT_KEY_NAME"] = key
    node.start()


def assert_key_mismatch(outlier, status):
    assert_equal(
        (status["complete"], status["failed"]),
        (False, True),
        "complete and failed flags after a node used a different key",
    )
    error = status["rotation"]["lastError"]
    fields = outlier.address in error, *(bool(re.search(rf"vault\S*/{name}\b", error)) for name in ("main", "other"))
    assert_equal(fields, (True, True, True), f"the error names the node and both keys: {error!r}")


class RootRotator:
    """Rotates the root credential through a node that is killed before it responds."""

    def __init__(self, lab, rng):
        self.lab, self.rng, self.root, self.numbers = lab, rng, (ROOT[0], "the-first-secret"), itertools.count()
        self.applied, started = 0, time.monotonic()
        assert_equal(rotate(lab.nodes[0], ROOT, self.root), (204, ""), "result of the first root rotation")
        self.typical_seconds = time.monotonic() - started

    def change(self, victim):
        """Repeats until a kill lands between request and response. The credential always ends up changed."""
        for _ in range(20):
            old, new = self.root, (ROOT[0], f"secret-number-{next(self.numbers)}")
            self.lab.wait_safe_to_stop(victim)
            killer = threading.Timer(self.rng.uniform(0.7, 1) * self.typical_seconds, victim.kill)
            killer.start()
            try:
                assert_equal(rotate(victim, old, new), (204, ""), "result of the root rotation")
                outcome = "answered"
            except (OSError, http.client.HTTPException) as error:
                outcome = "unsent" if isinstance(error, ConnectionRefusedError) else "cut"
            killer.join()
            victim.start()
            self.root = effective_root(self.lab, victim, old, new)
            assert_equal(outcome == "answered" and self.root != new, False, "an acknowledged root rotation was lost")
            # Aim the kill just before the response, because each miss costs a restart.
            self.typical_seconds *= {"unsent": 1.3, "cut": 1.03, "answered": 1 / 1.3}[outcome]
            if outcome == "cut":
                self.applied += self.root == new
                if self.root != new:
                    assert_equal(rotate(victim, old, new), (204, ""), "result of the repeated root rotation")
                    self.root = new
                return
        raise AssertionError("no kill landed during a root rotation")


@contextlib.contextmanager
def pause_key_server(bao):
    bao.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        bao.process.send_signal(signal.SIGCONT)


def rewrap_with_a_kill(bao, node, victim, **kwargs):
    """Returns whether the job had re-wrapped something before the kill, and ended after it."""
    job_id = json_request(node, "POST", "admin/v3/kms/rewrap", **kwargs)["id"]
    # The leader picks up a job within a second, and reports progress a second later.
    with pause_key_server(bao):
        time.sleep(2.1)
    deadline = time.monotonic() + 10
    while not (rewrapped := job_counts(job_status(node, job_id, **kwargs))[0]) and time.monotonic() < deadline:
        time.sleep(0.01)
    # It needs the key server for each further bucket.
    with pause_key_server(bao):
        victim.kill()
        killed = time.time()
    victim.start()
    status = wait_for_job(node, job_id, REWRAP_SECONDS, **kwargs)
    assert_equal((status["complete"], job_counts(status)[1]), (True, 0), status)
    return rewrapped > 0 and datetime.fromisoformat(status["lastUpdate"]).timestamp() > killed


def upload_and_copy(s3, bucket, want, stop):
    """Runs slow multipart uploads and copies until `stop`, and adds the results to `want`."""
    rng = random.Random(bucket)
    for number in itertools.count():
        params, parts = {"Bucket": bucket, "Key": f"parts-{number}"}, []
        upload, data = s3.create_multipart_upload(**params)["UploadId"], [body(number, 5 * MIB), body(number, 70 * KIB)]
        for part, piece in enumerate(data, 1):
            parts.append(
                {
                    "PartNumber": part,
                    "ETag": s3.upload_part(UploadId=upload, PartNumber=part, Body=piece, **params)["ETag"],
                }
            )
            source, copy = rng.choice(list(want)), f"copy-{number}-{part}"
            s3.copy_object(Bucket=bucket, Key=copy, CopySource="/".join(source))
            want[bucket, copy] = want[source]
            stop.wait(rng.uniform(0, 6))
        s3.complete_multipart_upload(UploadId=upload, MultipartUpload={"Parts": parts}, **params)
        want[bucket, params["Key"]] = sha256(b"".join(data))
        if stop.is_set():
            return number + 1


@pytest.mark.timing
@pytest.mark.min_nodes(3)
def test_master_key_and_root_rotate_while_nodes_are_killed(plan):
    """Ten rotations per round, each with one kill during root rotation and one during the rewrap."""
    rng, rotations, hits, stop = plan.rng("keys"), 10 * plan.rounds, 0, threading.Event()
    with plan.lab() as lab, key_server(lab) as bao, ThreadPoolExecutor(1) as pool:
        lab.start()
        identity = {"user": new_user(lab.nodes[0], "consoleAdmin")[0], "secret": SECRET}
        s3, want = lab.front.keep_alive_client(retries={"max_attempts": 10, "mode": "standard"}, **identity), {}
        for bucket, number in itertools.product([lab.front.bucket() for _ in range(6)], range(10)):
            data = body(f"{bucket}/{number}", rng.choice([0, KIB, KIB, 200 * KIB]))
            s3.put_object(Bucket=bucket, Key=f"{number}", Body=data)
            want[bucket, f"{number}"] = sha256(data)

        def verify(keys):
            for bucket, key in keys:
                assert_equal(
                    sha256(s3.get_object(Bucket=bucket, Key=key)["Body"].read()), want[bucket, key], f"{bucket}/{key}"
                )

        load, bucket = (
            Load({"round-robin": s3}, lab.front.bucket(), f"{plan.seed}/keys", rereads=REREADS),
            lab.front.bucket(),
        )
        roots, first, longest = RootRotator(lab, rng), list(want), 0
        with load, contextlib.ExitStack() as cleanup:
            cleanup.callback(stop.set)
            uploads = pool.submit(upload_and_copy, s3, bucket, want, stop)
            for number in range(rotations):
                roots.change(rng.choice(lab.nodes))
                # The leader runs the rewrap.
                victim = leader_of(lab) if number % 2 else rng.choice(lab.nodes)
                node = rng.choice(lab.others(victim))
                lab.wait_safe_to_stop(victim)
                json_request(node, "POST", "kms/v1/key/rotate", **identity)
                started = time.monotonic()
                hits += rewrap_with_a_kill(bao, node, victim, **identity)
                longest = max(longest, time.monotonic() - started)
                retire_old_versions(bao)
                # An object left under a retired key stays unreadable, so the final check finds what this sample misses.
                verify(first + rng.sample(list(want), 10))
        print(
            f"       {uploads.result()} uploads in parts; {roots.applied} of {rotations} changes of root were made before their kill, "
            f"{hits} kills hit a re-wrap on its way, the longest took {longest:.0f} s",
            flush=True,
        )
        verify(want)
        print(f"       {load.finish()}", flush=True)
        assert_equal(
            {name: count for name, count in load.counts.items() if name.startswith("failed")},
            {},
            "requests that failed",
        )
        assert_equal(hits > rotations / 2, True, "most kills interrupted a rewrap")
