"""Background jobs continue when their node fails or loses its leases."""

import re
from urllib.parse import quote

import pytest

from harness import wait_until
from harness.admin_api import admin_request
from harness.cluster.lab import Lab
from harness.healing import wipe_drive
from harness.jobs import ITEMS, JOB_SECONDS, Job, create_items
from harness.lifecycle import PAST, put_rules, rule
from harness.s3 import list_keys
from harness.scrub import SCRUB_ENV


def test_lifecycle_scan_continues_on_another_node():
    with Lab(nodes=4, drives=1) as lab:
        lab.start()
        lab.wait_healed()
        first = lab.nodes[0]
        s3, bucket, job = first.client(), first.bucket(), Job(first, "lifecycle")
        create_items(s3.put_object, bucket)
        job.control("pause")
        put_rules(s3, bucket, rule("all", Expiration={"Date": PAST}))
        status = job.pause_midway(lab.nodes)

        scanner = next(node for node in lab.nodes if node.address == status["node"])
        scanner.kill()
        job.server = lab.others(scanner)[0]
        job.resume_from(status["done"])
        job.assert_finishes_after(ITEMS - status["done"])
        assert list_keys(job.server.client(), bucket) == []
        assert list(admin_request(job.server, "GET", "jobs")["unreachable"]) == [scanner.address]


@pytest.mark.slow
def test_scrub_continues_on_another_node_when_the_leases_move():
    with Lab(nodes=3, drives=1) as lab:
        first = lab.start().nodes[0]
        lab.wait_healed()
        create_items(first.client().put_object, first.bucket())
        job = Job(first, "scrub")
        job.control("pause")
        for node in lab.nodes:
            node.stop()
            node.variables |= SCRUB_ENV
        lab.start()
        lab.wait_healed()
        status = job.pause_midway(lab.nodes)

        admin_request(first, "POST", "node/drain", query=f"node={quote(status['node'])}")
        wait_until("another node has the scrub", lambda: job.status()["node"] != status["node"], JOB_SECONDS)
        job.resume_from(status["done"])

        def passes():
            logs = "".join(node.log.read_text() for node in lab.nodes)
            return [int(keys) for keys in re.findall(r"scrub finished.*?record_keys\W+(\d+)", logs)]

        wait_until("the scrub ends", passes, JOB_SECONDS)
        assert passes()[0] == ITEMS - status["done"]


def test_rebuild_runs_on_the_node_of_its_drive_and_survives_the_loss_of_a_leaseholder():
    with Lab(nodes=4, drives=2) as lab:
        first, second, *_ = lab.start().nodes
        lab.wait_healed()
        create_items(first.client().put_object, first.bucket(), Body=b"data")
        job = Job(first, "heal")
        job.control("pause")
        first.stop()
        wipe_drive(first.drives[0])
        first.start()
        job.control("speed", percent=5)
        job.control("resume")

        def rebuild():
            return next((status for status in job.list() if status["target"] == "rebuild"), {"done": 0})

        wait_until("the rebuild has an estimate", lambda: rebuild()["done"] and rebuild()["etaSeconds"], JOB_SECONDS)
        assert rebuild()["node"] == first.address and rebuild()["done"] < ITEMS
        second.kill()
        job.control("speed", percent=100)
        wait_until("the drive counts", lambda: "rebuild complete" in first.log.read_text(), JOB_SECONDS)
        second.start()
        lab.wait_healed()
