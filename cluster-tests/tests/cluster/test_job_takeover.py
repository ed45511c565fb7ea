"""Background jobs continue when their node fails or loses its leases."""

import re
from urllib.parse import quote

import pytest

from harness import wait_until
from harness.admin_api import admin_request
from harness.cluster.lab import Lab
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
def test_scrub_verifies_the_keys_whose_leases_move_during_it():
    with Lab(nodes=3, drives=1) as lab:
        for node in lab.nodes:
            node.variables |= SCRUB_ENV
        node = lab.start().nodes[0]
        lab.wait_healed()
        create_items(node.client().put_object, node.bucket())
        job = Job(node, "scrub")

        def passes():
            return [int(keys) for keys in re.findall(r"scrub finished.*?record_keys\W+(\d+)", node.log.read_text())]

        job.control("speed", percent=100)
        count = len(passes())
        wait_until("a whole scrub runs", lambda: len(passes()) > count + 1, JOB_SECONDS)
        job.control("pause")
        wait_until("a scrub pauses", lambda: "has work, but is paused" in node.log.read_text(), JOB_SECONDS)
        before = passes()

        admin_request(node, "POST", "node/drain", query=f"node={quote(node.address)}")
        wait_until(
            "the leases have moved",
            lambda: admin_request(node, "GET", "update/status")["rollout"]["state"] == "done",
            JOB_SECONDS,
        )
        job.control("resume")
        wait_until("the scrub ends", lambda: len(passes()) > len(before), JOB_SECONDS)
        assert passes()[len(before)] == before[-1] > 0
