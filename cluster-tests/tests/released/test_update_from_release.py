"""A deployment of the released commit goes to this build, back, and forward for good."""

import contextlib
import io
import json
import os
import shutil
import threading
import zipfile
from concurrent.futures import ThreadPoolExecutor

from harness import BINARY, MIB, SECRET, assert_equal, body, wait_until
from harness.admin_api import admin_request
from harness.advisor import findings
from harness.cluster.load import Load
from harness.dataset import fill, verify
from harness.events import Receiver, event_rule, put_event_rules
from harness.iam import admin_get_encrypted, new_user
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.releases import UpdatableLab, output, version_of
from harness.sts import assume
from harness.usage import wait_for_exact_usage

RELEASED = os.environ["RELEASED_BINARY"]


class Deposits:
    """Writes under one version what all later ones must serve: objects, a user, an upload, events and usage."""

    def __init__(self, lab, webhook):
        self.front, self.webhook, self.all = lab.front, webhook, []
        self.versioned = self.front.bucket()
        self.front.client().put_bucket_versioning(Bucket=self.versioned, VersioningConfiguration={"Status": "Enabled"})

    def add(self):
        s3 = self.front.client()
        bucket, digests = fill(self.front, 20)
        user, _ = new_user(self.front, "readonly")
        watched = self.front.bucket()
        put_event_rules(s3, watched, event_rule(self.webhook.arn, ["s3:ObjectCreated:Put"]))
        # The next version must deliver these events, and complete this upload.
        self.webhook.is_up = False
        for number in range(5):
            s3.put_object(Bucket=watched, Key=f"event-{number}")
        upload = create_upload(s3, watched, "upload")
        parts = upload_parts(s3, watched, "upload", upload, {1: body(watched, MIB)})
        # The drives of the released version have no counter for noncurrent bytes.
        for key in "shared", "shared", watched, watched:
            s3.put_object(Bucket=self.versioned, Key=key, Body=body(key, 1000 + len(self.all)))
        s3.delete_object(Bucket=self.versioned, Key=watched)
        self.all.append((bucket, digests, user, watched))
        self.open_upload = watched, "upload", upload, parts

    def verify(self, label):
        self.webhook.is_up = True
        complete_upload(self.front.client(), *self.open_upload)
        for bucket, digests, user, watched in self.all:
            verify(self.front, bucket, digests, label)
            reader = self.front.client(user=user, secret=SECRET)
            assert_equal(reader.get_object(Bucket=watched, Key="upload")["Body"].read(), body(watched, MIB), label)
            assert_equal(len(self.webhook.wait_for(watched, 5)), 5, label)
        # The write shows that the counters go on, and that the figures are not those of the previous version.
        self.front.client().put_object(Bucket=self.versioned, Key="shared", Body=label.encode())
        wait_for_exact_usage(self.front, self.versioned, *(bucket for bucket, *_ in self.all))


@contextlib.contextmanager
def released_deployment(releases, nodes, drives):
    with Receiver("primary") as webhook, UpdatableLab(releases, nodes, drives, **webhook.variables()) as lab:
        for node in lab.nodes:
            shutil.copy(RELEASED, node.binary)
        yield lab.start(), Deposits(lab, webhook)


def update_roll_back_and_finalize(releases, lab, deposits, *flags):
    bundle, count = releases.release(BINARY), len(lab.nodes)
    oldest, newest = (json.loads(output(it, "release-manifest"))["formatLevels"]["end"] for it in (RELEASED, BINARY))
    for step, binary in (("update", BINARY), ("rollback", RELEASED), ("update", BINARY)):
        deposits.add()
        lab.update(bundle, *flags) if step == "update" else lab.control("rollback", *flags)
        assert_equal((lab.versions(), lab.status()["formatLevel"]), ([version_of(binary)] * count, oldest), step)
        deposits.verify(step)
    deposits.add()
    assert_equal(json.loads(lab.control("finalize", "--json"))["formatLevel"], newest)
    deposits.verify("finalize")
    lab.control("rollback", *flags, error="no version to roll back to")


def restart_and_verify(lab, deposits):
    deposits.add()
    lab.kill()
    lab.start().wait_healed()
    deposits.verify("restart")

    def warnings():
        return {check for check, finding in findings(lab.front).items() if finding["severity"] != "notice"}

    # The drives of a lab share one disk.
    wait_until("the deployment is healthy", lambda: warnings() <= {"shared-disk-exceeds-parity"}, 60)


def test_cluster_updates_rolls_back_and_finalizes_without_a_failed_request(releases, plan):
    with released_deployment(releases, 3, 2) as (lab, deposits):
        s3 = lab.front.keep_alive_client(retries=None)
        with Load({"round-robin": s3}, lab.front.bucket(), plan.seed, pause=0.25) as load:
            update_roll_back_and_finalize(releases, lab, deposits)
        print(f"       {load.finish()}", flush=True)
        assert not load.failures and load.writes() > 100, load.failures
        lab.assert_one_down_at_a_time()
        restart_and_verify(lab, deposits)


def assert_lists_include(peer, asked, bucket):
    assert admin_request(asked, "GET", "jobs")["nodes"][peer.address]
    assert not admin_request(asked, "GET", "events/status")["unreachableNodes"]
    assert not admin_request(asked, "GET", "metrics-history")["unreachable"]
    sample = admin_request(asked, "GET", "metrics", query="n=1")
    assert peer.address in sample["hosts"] and not sample["errors"], sample["errors"]
    # Only the node that issued a session, or that started a heal job, has it.
    key = assume(peer)["user"]
    assert_equal(admin_get_encrypted(asked, "temporary-account-info", f"accessKey={key}")["accessKey"], key)
    token = admin_request(peer, "POST", f"heal/{bucket}", b'{"recursive": true}')["clientToken"]
    assert admin_request(asked, "POST", f"heal/{bucket}", query=f"clientToken={token}")["summary"]


def assert_diagnostics_include(peer, asked):
    def speed_test(kind, query):
        status, _, text = asked.signed_request("POST", f"/minio/admin/v3/speedtest/{kind}", query=query)
        assert_equal(status, 200, text)
        return [json.loads(line) for line in text.splitlines() if line.strip()]

    def of_peer(results):
        return next(result for result in results if result["endpoint"] == peer.address)

    profiles = admin_request(asked, "POST", "profile", query="profilerType=cpu&duration=100ms")
    assert f"profile-{peer.address}-cpu.txt" in zipfile.ZipFile(io.BytesIO(profiles)).namelist()
    drives = of_peer(speed_test("drive", "filesize=65536&blocksize=4096"))["drivePerf"]
    assert drives and all(drive["writeThroughput"] and drive["readThroughput"] for drive in drives), drives
    assert of_peer(speed_test("net", "duration=200ms")[0]["nodeResults"])["rx"]
    [objects] = speed_test("object", "size=1024&concurrent=1&duration=500ms")
    for phase in "PUTStats", "GETStats":
        result = of_peer(objects[phase]["servers"])
        assert result["throughputPerSec"] and not result["err"], result


def wait_for_lock_of(peer, asked, bucket):
    s3, is_done = asked.client(), threading.Event()

    def write(writer):
        number = 0
        while not is_done.is_set():
            s3.put_object(Bucket=bucket, Key=f"{writer}/{(number := number + 1)}")

    def owners():
        return {lock["owner"] for lock in admin_request(asked, "GET", "top/locks") or []}

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write, writer) for writer in range(4)]
        try:
            wait_until(f"{asked} lists a lock of {peer}", lambda: peer.address in owners(), 90)
        finally:
            is_done.set()
        for writer in writers:
            writer.result()


def test_nodes_of_both_releases_report_to_each_other(releases):
    with released_deployment(releases, 3, 2) as (lab, _):
        new, old = lab.nodes[:2]
        new.stop()
        shutil.copy(BINARY, new.binary)
        new.start()

        def are_connected():
            return not any(admin_request(node, "GET", "jobs")["unreachable"] for node in (new, old))

        wait_until("the nodes list each other's jobs", are_connected, 60)
        bucket = lab.front.bucket()
        for peer, asked in (old, new), (new, old):
            wait_for_lock_of(peer, asked, bucket)
            assert_lists_include(peer, asked, new.bucket())
            assert_diagnostics_include(peer, asked)

        # The released nodes lack these operations.
        missing = {node.address for node in lab.others(new)}
        events = admin_request(new, "GET", "events/list", query="arn=arn%3Aminio%3Asqs%3A%3Aprimary%3Awebhook")
        assert_equal(set(events["unreachableNodes"]), missing)
        secrets = admin_request(new, "GET", "secret/status")["nodes"]
        assert_equal({node["address"] for node in secrets if "phase" not in node}, missing)


def test_single_node_updates_rolls_back_and_finalizes(releases):
    with released_deployment(releases, 1, 4) as (lab, deposits):
        update_roll_back_and_finalize(releases, lab, deposits, "--yes")
        restart_and_verify(lab, deposits)
