"""The fault-tolerance map, healing, pools and restarts in the browser."""

import re

import pytest
from playwright.sync_api import expect

from harness import MIB, Server, body, shard_files, wait_until
from harness.cluster.lab import Lab
from harness.gateway import with_console
from harness.pools import assert_bucket_contents, fill


@pytest.fixture
def cluster():
    """Four nodes with two drives each. All serve the console."""
    with Lab(nodes=4, drives=2) as lab:
        for node in lab.nodes:
            with_console(node)
        yield lab.start()


@pytest.mark.slow
def test_map_predicts_node_failures_and_works_without_a_quorum(cluster, open_console):
    first, _, third, fourth = cluster.nodes
    bucket = first.bucket()
    console = open_console(first.console_url).sign_in()
    console.click("Cluster", "link")
    summary = console.region("Fault tolerance")
    expect(summary).to_contain_text("Healthy")

    console.click(fourth.address, "checkbox")
    expect(summary).to_contain_text("Simulation: Degraded")
    console.audit("map-simulation")
    without_one = summary.locator(".stat-value").all_inner_texts()[:3]
    console.click(third.address, "checkbox")
    expect(summary).to_contain_text("WritesUnavailable")
    without_two = summary.locator(".stat-value").all_inner_texts()[:3]
    console.click("End simulation")
    expect(summary).to_contain_text("Healthy")

    fourth.kill()
    expect(summary.locator(".stat-value")).to_contain_text(without_one)
    wait_until("a write succeeds", lambda: first.signed_request("PUT", f"/{bucket}/file", b"x")[0] == 200, 60)
    third.kill()
    expect(summary.locator(".stat-value")).to_contain_text(without_two)

    # A new sign-in must work too.
    console = open_console(first.console_url).sign_in()
    console.click("Cluster", "link")
    expect(console.region("Fault tolerance")).to_contain_text("WritesUnavailable")
    console.audit("map-without-quorum")
    console.click("Drives", "link")
    console.expect_text("4 of 8 drives online")
    console.click("Nodes", "link")
    expect(console.row("Offline")).to_have_count(2)


@pytest.mark.slow
def test_heal_job_restores_a_shard_and_reports_a_lost_object(server, console):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="a b/file", Body=body(1, 2 * MIB))
    console.goto("/cluster/map")
    console.click("Locate object")
    console.fill("Bucket", bucket)
    console.fill("Object key", "a b/file")
    console.submit("Show drives")
    console.expect_text("is stored on 4 reachable drives")

    def heal_after_losing_shards(*drives):
        for path in shard_files(*drives):
            path.unlink()
        console.click("Start heal job")
        console.fill("Bucket", bucket)
        console.fill("Prefix", "a b/")
        console.submit("Start")

    console.click("Heal", "link")
    heal_after_losing_shards(server.drives[0])
    console.expect_text(re.compile("^Repaired1$"))
    assert shard_files(server.drives[0])
    heal_after_losing_shards(*server.drives[:3])
    console.expect_text(re.compile("^Still degraded1$"))
    expect(console.row("a b/file")).to_contain_text("Lost")
    console.audit("heal-job")
    console.select_action(f"{bucket}/a b/file", "Delete")
    console.submit("Delete")
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


@pytest.mark.slow
def test_decommission_moves_all_objects(open_console):
    with with_console(Server(pools=(4, 4))) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 15)
        console = open_console(server.console_url).sign_in()
        console.goto("/cluster/pools")
        console.click("Decommission")
        console.fill("Type pool 0 to confirm", "pool 0")
        console.submit("Decommission")
        expect(console.page.get_by_text("Complete", exact=True)).to_be_visible(timeout=240_000)
        console.audit("pools-decommissioned")
        assert_bucket_contents(s3, bucket, stored, "after the decommission")
