"""What the first page, the charts, the map and the speed test claim about the cluster."""

import re

import pytest
from playwright.sync_api import expect

from harness import layout, wait_until
from harness.admin_api import admin_request
from harness.cluster.lab import Lab
from harness.gateway import with_console
from harness.s3 import versioned_bucket


@pytest.fixture
def cluster():
    """Four nodes with one drive each, in rows of three. All serve the console."""
    with Lab(nodes=4, drives=1) as lab:
        for node in lab.nodes:
            with_console(node).variables["MINIO_ERASURE_SET_DRIVE_COUNT"] = "3"
        yield lab.start()


def list_test_buckets(server):
    buckets = admin_request(server, "GET", "accountinfo")["Buckets"] or []
    return [bucket["name"] for bucket in buckets if bucket["name"].startswith("speedtest-")]


def start_long_speed_test(console, server):
    """Starts a test of ten minutes, and waits for its bucket."""
    before = list_test_buckets(server)
    console.goto("/activity/diagnostics")
    console.field("Object size").select_option(label="4.0 KiB")
    console.fill("Duration in seconds", "600")
    console.fill("Concurrent requests per node", "1")
    console.click("Run test")
    wait_until("the test has a bucket", lambda: list_test_buckets(server) != before)


def test_first_page_shows_the_capacity_and_is_not_green_without_protection(console):
    capacity = console.region("Capacity")
    expect(capacity).to_contain_text(re.compile(r"Usable space.*iB.*Used.*%.*Free.*iB.*Fullest drive\d+% used.*drive"))
    expect(capacity).to_contain_text(re.compile("Too little history|the last"))
    health = console.region("Cluster health")
    expect(health).to_contain_text("not protected against a disk failure")
    # The stones of the ring stay green: each is a drive that is online.
    expect(health.locator(".status.tone-ok")).to_have_count(0)
    console.audit("home-capacity")
    console.goto("/cluster/map")
    summary = console.region("Fault tolerance")
    expect(summary).to_contain_text("No protection against the failure of the disk")
    expect(summary.locator(".tone-ok")).to_have_count(0)


def test_locate_tells_stored_deleted_and_missing_keys_apart(server, console):
    s3 = server.client()
    plain, versioned = server.bucket(), versioned_bucket(server, s3)
    s3.put_object(Bucket=plain, Key="kept")
    for bucket in plain, versioned:
        s3.put_object(Bucket=bucket, Key="deleted")
        s3.delete_object(Bucket=bucket, Key="deleted")
    for bucket, key, text in [
        (plain, "kept", "is stored on 4 reachable drives"),
        (versioned, "deleted", "is deleted. Its delete marker"),
        (plain, "deleted", "does not exist"),
        (plain, "mistyped", "does not exist"),
    ]:
        console.goto(f"/cluster/map?bucket={bucket}&key={key}")
        console.expect_text(f"{bucket}/{key} {text}")
    expect(console.page.get_by_role("button", name="has a record of the key")).to_have_count(0)


def test_sets_have_one_name_and_the_export_names_its_rules(console):
    console.goto("/cluster/map")
    console.expect_text("Set 1")
    console.goto("/cluster/drives")
    expect(console.row("Set 1")).to_have_count(4)
    console.goto("/settings/export")
    console.expect_text(re.compile("object lock.*lifecycle, replication and notification rules"))


@pytest.mark.slow
def test_speed_test_ends_with_its_button_and_with_its_page(server, console):
    start_long_speed_test(console, server)
    console.audit("speed-test-running")
    console.click("Stop test")
    console.expect_text("Speed test stopped")
    wait_until("the stopped test has no bucket", lambda: not list_test_buckets(server), 90)
    start_long_speed_test(console, server)
    console.click("Cluster", "link")
    wait_until("the left test has no bucket", lambda: not list_test_buckets(server), 90)


@pytest.mark.slow
def test_failed_node_leaves_no_test_bucket_and_no_outage_before_its_failure(cluster, open_console):
    survivor, *_, failing = cluster.nodes
    lookalike = "speedtest-0123456789abcdef"
    survivor.s3.create_bucket(Bucket=lookalike)

    def history():
        return admin_request(survivor, "GET", "metrics-history", query="seconds=900")

    def online_drives():
        charts = history()
        return dict(zip(charts["times"], charts["series"]["onlineDrives"], strict=True))

    wait_until("there are samples", lambda: list(online_drives().values()).count(4) >= 3, 120)
    complete = [time for time, count in online_drives().items() if count == 4]

    start_long_speed_test(open_console(failing.console_url).sign_in(), survivor)
    failing.kill()
    console = open_console(survivor.console_url).sign_in()
    expect(console.region("Cluster health")).to_contain_text("Reads and writes work", timeout=60_000)
    expect(console.region("Capacity")).to_contain_text("omit 1 unavailable drive")
    wait_until("only the test bucket is deleted", lambda: list_test_buckets(survivor) == [lookalike], 120)

    failing.start()
    wait_until("the node reports samples", lambda: failing.address in history()["started"], 60)
    counts = online_drives()
    assert [counts[time] for time in complete] == [4] * len(complete)
    console.goto("/activity/metrics")
    console.expect_text(f"{failing.address} has no samples from before")


@pytest.mark.slow
def test_drained_node_is_no_fault_and_its_removal_is_announced(cluster, open_console):
    first, *_, last = cluster.nodes
    cluster.wait_healed()
    layout.apply(first, "--drain", last.address)
    layout.wait_until_settled(first)
    last.kill()
    console = open_console(first.console_url).sign_in()
    health = console.region("Cluster health")
    expect(health).to_contain_text("Nodes online3 of 3Drives online3 of 3", timeout=60_000)
    for tab in "map", "nodes", "drives":
        console.goto(f"/cluster/{tab}")
        expect(console.page.locator(f"[aria-current][href='#/cluster/{tab}']")).to_be_visible()
        expect(console.row(last.address)).to_contain_text("Offline, not in use")
        expect(console.row(last.address).locator(".tone-danger")).to_have_count(0)
    assert admin_request(first, "GET", "metrics-history")["unreachable"] == []

    last.start()
    (drive,) = last.urls()
    console = open_console(last.console_url).sign_in()
    console.goto("/cluster/layout")
    expect(console.row(drive)).to_contain_text("Safe to unplug", timeout=60_000)
    console.select_action(drive, "Remove")
    console.expect_text(f"{last.address} serves this console")
    console.submit("Remove")
    console.expect_text("This node was removed")
    console.expect_text(first.address)
    console.audit("node-removed")
