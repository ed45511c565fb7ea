"""A cluster state that is larger than the 12 MiB that a drive accepts in one write."""

import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import assert_equal, wait_until
from harness.admin_api import admin_request, build_zip
from harness.cluster.lab import Lab
from harness.cluster.state import run_state_command

# Two changes each, so the last ones make the second snapshot due.
BUCKETS = 1050
IMPORTS = 21


def policy(bucket):
    """Returns 16 KB that compress only to half."""
    prefixes = [random.Random(f"{bucket}/{number}").randbytes(400).hex() for number in range(20)]
    resources = [f"arn:aws:s3:::{bucket}/{prefix}/*" for prefix in prefixes]
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"], "Resource": resources}
    return {"Version": "2012-10-17", "Statement": [statement]}


def check(node, buckets):
    assert_equal(len(node.s3.list_buckets()["Buckets"]), len(buckets), f"buckets on {node}")
    for bucket in buckets[::100]:
        assert_equal(
            json.loads(node.s3.get_bucket_policy(Bucket=bucket)["Policy"]),
            policy(bucket),
            f"policy of {bucket} on {node}",
        )


@pytest.mark.slow
def test_large_state_survives_a_join_a_restart_and_a_restore():
    buckets = [f"large-{number}" for number in range(BUCKETS)]
    with Lab(3, 2) as lab:
        first, _, last = lab.start().nodes

        def send(part):
            files = {f"{bucket}/policy.json": policy(bucket) for bucket in buckets[part::IMPORTS]}
            results = admin_request(lab.nodes[part % 3], "PUT", "import-bucket-metadata", build_zip(files))["buckets"]
            assert_equal([result for result in results.values() if "error" in result], [], "failed imports")

        for node in lab.nodes:
            node.timeout_seconds = 120
        with ThreadPoolExecutor(6) as pool:
            list(pool.map(send, range(IMPORTS)))

        def has_large_snapshot(node):
            # A change brings the next snapshot closer, in case the last one was taken too early.
            for _ in range(20):
                first.s3.delete_bucket_tagging(Bucket=buckets[0])
            return node.metric("sarsen_cluster_state_snapshot_bytes") > 12 << 20

        for node in lab.nodes:
            wait_until(f"a large snapshot on {node}", lambda node=node: has_large_snapshot(node), 120)
            assert_equal(node.metric("sarsen_cluster_state_snapshot_failures_total"), 0, "failed snapshots")

        last.kill()
        last.wipe()
        check(last.start(), buckets)

        lab.kill()
        lab.start()
        check(last, buckets)

        backup = first.home / "state.backup"
        run_state_command(first, "backup", last.address, backup)
        first.s3.delete_bucket_policy(Bucket=buckets[0])
        lab.kill()
        run_state_command(first, "restore", backup)
        first.spawn()
        wait_until("the restored node is ready", lambda: first.log.read_text().count("S3 API: ready") == 3, 120)
        lab.clear_faults()
        for node in lab.nodes:
            check(node, buckets)
