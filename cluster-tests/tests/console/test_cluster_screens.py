"""The fault-tolerance map, healing, the layout and restarts in the browser."""

import concurrent.futures
import re

import pytest
from playwright.sync_api import expect

from harness import MIB, PASSWORD, Server, body, shard_files, wait_until
from harness.cli import ALIAS, client
from harness.cluster.lab import Lab
from harness.gateway import Gateway, with_console
from harness.object_browser import choose
from harness.objects import assert_bucket_contents, fill

# The limit of a browser for one host over HTTP/1.1.
MAX_BROWSER_CONNECTIONS = 6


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
    expect(summary).to_contain_text("All drives online")

    console.click(fourth.address, "checkbox")
    expect(summary).to_contain_text("Simulation: Degraded")
    console.audit("map-simulation")
    without_one = summary.locator(".stat-value").all_inner_texts()[:3]
    console.click(third.address, "checkbox")
    expect(summary).to_contain_text("WritesUnavailable")
    without_two = summary.locator(".stat-value").all_inner_texts()[:3]
    console.click("End simulation")
    expect(summary).to_contain_text("All drives online")

    fourth.kill()
    expect(summary.locator(".stat-value")).to_contain_text(without_one)
    wait_until("a write succeeds", lambda: first.signed_request("PUT", f"/{bucket}/file", b"x")[0] == 200, 60)
    third.kill()
    expect(summary.locator(".stat-value")).to_contain_text(without_two)

    # A new sign-in must work too.
    gateway = Gateway(first).sign_in()
    wait_until("the node reports no quorum", lambda: not gateway.get("api/admin/whoami").json()["hasQuorum"], 60)
    console = open_console(first.console_url).sign_in()
    console.click("Cluster", "link")
    expect(console.region("Fault tolerance")).to_contain_text("WritesUnavailable")
    console.expect_text("Start the offline nodes")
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
def test_drive_is_added_and_another_is_drained_and_removed(open_console):
    with with_console(Server(drives=4)) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 15)
        old, new = str(server.drives[0]), str(server.home / "new")
        (server.home / "new").mkdir()
        console = open_console(server.console_url).sign_in()
        console.goto("/cluster/layout")
        console.click("Add drives")
        console.fill("Drives", new)
        console.fill("Current password", PASSWORD)
        console.submit("Add")
        expect(console.row(new)).to_contain_text("Online", timeout=60_000)

        def drain():
            console.select_action(old, "Drain drive")
            console.click("Show plan")
            console.expect_text("1024 → 0")
            console.audit("layout-plan")
            console.submit("Apply")

        client(server)("admin", "jobs", "pause", ALIAS, "relocation")
        drain()
        expect(console.row(old)).to_contain_text("Draining")
        console.audit("layout-moving")
        console.click("Cancel moves")
        console.submit("Stop moving")
        console.expect_text("Settled")
        client(server)("admin", "jobs", "resume", ALIAS, "relocation")
        drain()
        expect(console.row(old)).to_contain_text("Safe to unplug", timeout=240_000)
        console.select_action(old, "Remove")
        console.submit("Remove")
        expect(console.row(old)).to_have_count(0)
        assert_bucket_contents(s3, bucket, stored, "after the removal")


@pytest.mark.slow
def test_width_is_changed(open_console):
    with with_console(Server(drives=4)) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 15)
        client(server)("admin", "jobs", "pause", ALIAS, "relocation")
        console = open_console(server.console_url).sign_in()
        console.goto("/cluster/layout")
        console.click("Plan a change")
        console.fill("New width", "3")
        console.click("Show plan")
        console.expect_text("All data is rewritten")
        console.audit("layout-width-plan")
        console.fill("Type lower tolerance to confirm", "lower tolerance")
        console.submit("Apply")
        console.expect_text("Changing from width 4 to 3")
        console.audit("layout-width-changing")
        client(server)("admin", "jobs", "resume", ALIAS, "relocation")
        expect(console.page.get_by_text("Settled")).to_be_visible(timeout=240_000)
        assert_bucket_contents(s3, bucket, stored, "at the new width")


@pytest.mark.slow
def test_freeze_holds_s3_requests_and_the_console_can_still_unfreeze(open_console):
    with concurrent.futures.ThreadPoolExecutor() as threads, with_console(Server()) as server:
        buckets = [server.bucket() for _ in range(MAX_BROWSER_CONNECTIONS)]
        console = open_console(server.console_url).sign_in()
        console.goto("/cluster/nodes")
        choose(console, "More actions", "Freeze S3 requests")
        console.submit("Freeze")
        write = threads.submit(server.client(read_timeout=600).put_object, Bucket=buckets[0], Key="file")

        # A view that leaves its held requests open would use up the browser's connections.
        for name in buckets:
            for tab in ("general", "access", "policy", "uploads"):
                console.goto(f"/bucket/{tab}?bucket={name}")
                expect(console.page.locator(f"[aria-current][href='#/bucket/{tab}?bucket={name}']")).to_be_visible()
        for route in ("/cluster/nodes", "/cluster/map", "/"):
            console.goto(route)
            console.expect_text("S3 requests are frozen")
        console.audit("home-frozen")
        assert not write.done()

        console.click("Unfreeze")
        write.result(timeout=60)
        expect(console.region("Cluster health")).to_contain_text("Healthy")


@pytest.mark.slow
def test_first_page_shows_findings_and_marks_public_buckets(open_console):
    with with_console(Server()) as server:
        bucket, mc = server.bucket(), client(server)
        console = open_console(server.console_url).sign_in()
        health = console.region("Cluster health")
        expect(health).to_contain_text("not protected against a disk failureNo protection against the failure")
        console.audit("home-healthy")

        mc("anonymous", "set", "public", f"{ALIAS}/{bucket}")
        console.page.reload()
        expect(health).to_contain_text("Needs attention")
        console.expect_text(f"{bucket}: anonymous users can write")
        console.expect_text("Public write")
        console.region("Findings").locator("summary").click()
        console.expect_text("plain HTTP")
        console.audit("home-findings")
        console.goto(f"/objects?bucket={bucket}")
        expect(console.page.locator(".path-bar")).to_contain_text("Public write")
        console.audit("objects-public")
