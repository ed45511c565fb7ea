"""Charts, live streams and diagnostics in the browser."""

import json
import re
import zipfile

import pytest
from playwright.sync_api import expect

from harness import KIB, USER, Server, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.gateway import with_console
from harness.healing import wipe_drive
from harness.jobs import ITEMS, JOB_SECONDS, Job, create_items
from harness.tenants import Tenant


def test_requests_appear_in_the_trace_and_the_charts(server, console):
    s3, bucket = server.client(), server.bucket()
    console.goto("/activity/trace")

    def is_traced():
        s3.put_object(Bucket=bucket, Key="traced", Body=b"x")
        return console.row(f"/{bucket}/traced").count()

    wait_until("the request is traced", is_traced, 60)
    expect(console.row("s3.PutObject").first).to_contain_text(USER)
    with console.page.expect_event("requestfailed", lambda request: "admin/trace" in request.url):
        console.click("Pause")
    console.audit("trace")

    console.click("Metrics", "link")
    expect(console.region("Traffic per second").get_by_role("img")).to_have_accessible_name(re.compile("Peak: "))
    expect(console.region("Requests per second").get_by_role("img")).not_to_have_accessible_name("Peak: 0")
    expect(console.region("Drive latency").get_by_role("img")).not_to_have_accessible_name("Peak: 0 ms")
    console.audit("metrics")


@pytest.mark.slow
def test_logs_resume_after_a_restart(server, console):
    console.goto("/activity/logs")
    startups = console.row("S3 API: ready")
    expect(startups.first).to_be_visible()
    server.kill()
    console.expect_text("Disconnected")
    before = startups.count()
    server.start()
    expect(startups.nth(before)).to_be_visible()
    expect(console.page.get_by_role("alert")).to_have_count(0)


@pytest.mark.slow
def test_speed_tests_and_reports(server, console):
    console.goto("/activity/diagnostics")
    console.field("Object size").select_option(label="1.0 MiB")
    console.fill("Duration in seconds", "1")
    console.click("Run test")
    expect(console.row("All nodes")).to_contain_text("iB/s")
    console.field("Test").select_option("drive")
    console.click("Run test")
    expect(console.row("iB/s")).to_have_count(len(server.drives))

    with console.page.expect_download() as report:
        console.click("Download report")
    assert json.loads(report.value.path().read_text())["sys"]["cpus"][0]["addr"] == "server1"
    with console.page.expect_download() as profile:
        console.click("Record profile")
    assert zipfile.ZipFile(profile.value.path()).namelist()


def test_a_busy_user_is_limited_from_the_ranking(server, console):
    tenant = Tenant(server)
    console.goto("/activity/busiest")
    assert tenant.status() == 200
    expect(console.row(tenant.name)).to_contain_text("Unlimited")
    console.audit("busiest")
    console.click(f"Limit {tenant.name}")
    console.page.get_by_label("Requests per second").fill("1")
    console.page.get_by_label("Bandwidth in MiB per second").fill("1.5")
    console.click("Save limit")
    wait_until("the user is limited", lambda: tenant.status() == 503)

    console.click("Rate limits", "link")
    expect(console.row(tenant.name)).to_contain_text("1 requests/s, 1.5 MiB/s")
    console.audit("rate-limits")
    console.click(f"Remove the limit of {tenant.name}")
    console.click("Remove limit")
    console.expect_text("No rate limits")


def test_a_background_job_is_watched_throttled_and_paused(server, console):
    bucket = server.bucket()
    # The job must outlast the checks below. A release build heals empty objects in about a second.
    create_items(server.client().put_object, bucket, Body=bytes(512 * KIB))
    console.goto("/activity/background")
    console.click("Change the speed of manual-heal")
    console.page.get_by_label("Percent of the time").fill("1")
    console.click("Save speed")
    row = console.row("manual-heal")
    expect(row).to_contain_text("1%")
    admin_request(server, "POST", f"heal/{bucket}", b'{"recursive": true, "scanMode": 2}')
    expect(row).to_contain_text("Running")
    console.audit("background-jobs")
    console.click("Pause manual-heal")
    console.click("Pause job")
    expect(row).to_contain_text("Paused")
    Job(server, "manual-heal").control("speed")
    console.click("Resume manual-heal")
    expect(row).to_contain_text("Idle")


def test_a_rebuild_keeps_its_total_and_is_shown_as_finished_beside_a_rotation(open_console):
    with with_console(Server()) as server:
        create_items(server.client().put_object, server.bucket(), Body=b"data")
        job = Job(server, "heal")
        job.control("pause")
        server.stop()
        wipe_drive(server.drives[0])
        server.start()
        wait_until("the keys are counted", lambda: job.find("rebuild").get("total") == ITEMS, JOB_SECONDS)
        console = open_console(server.console_url).sign_in()
        console.goto("/activity/background")
        expect(console.row("rebuild")).to_contain_text(f"0 of about {ITEMS}")
        console.goto("/cluster/heal")
        console.expect_text(f"0 of about {ITEMS} keys")
        console.expect_text("Healing is paused")

        job.control("resume")
        job.wait_finished("rebuild")
        console.expect_text(f"Finished: {ITEMS} keys")
        assert client(server).run("admin", "node-ca", "rotate", ALIAS)[0] == 0
        Job(server, "ca-rotation").wait_finished("generation 1")
        console.goto("/activity/background")
        expect(console.row("rebuild")).to_contain_text(f"Finished: {ITEMS}")
        expect(console.row("ca-rotation")).to_contain_text("Finished: 3 phases")
        expect(console.row("ca-rotation").get_by_role("button")).to_have_count(0)
