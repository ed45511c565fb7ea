"""Another node continues a background job from its checkpoint."""

from harness.admin_api import admin_request
from harness.cluster.lab import Lab
from harness.jobs import ITEMS, Job, create_items
from harness.lifecycle import PAST, put_rules, rule
from harness.s3 import list_keys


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
