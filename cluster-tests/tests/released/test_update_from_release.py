"""A deployment of the released commit goes to this build, back, and forward for good."""

import contextlib
import json
import os
import shutil

from harness import BINARY, MIB, SECRET, assert_equal, body, wait_until
from harness.advisor import findings
from harness.cluster.load import Load
from harness.dataset import fill, verify
from harness.events import Receiver, event_rule, put_event_rules
from harness.iam import new_user
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.releases import UpdatableLab, output, version_of

RELEASED = os.environ["RELEASED_BINARY"]


class Deposits:
    """Writes under one version what all later ones must serve: objects, a user, an upload and events."""

    def __init__(self, lab, webhook):
        self.front, self.webhook, self.all = lab.front, webhook, []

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


def test_single_node_updates_rolls_back_and_finalizes(releases):
    with released_deployment(releases, 1, 4) as (lab, deposits):
        update_roll_back_and_finalize(releases, lab, deposits, "--yes")
        restart_and_verify(lab, deposits)
