"""Point-in-time restore, bulk undelete and the list of jobs."""

import os
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from harness import KIB, SECRET, assert_same_tree, body, wait_until
from harness.browser import run_shell
from harness.bulk import BulkApi, paused
from harness.cluster.lab import Lab
from harness.gateway import with_console
from harness.iam import new_user_with_denial
from harness.jobs import Job
from harness.object_browser import Bucket, DamagedBucket, browse, choose, expect_listing, mark_iso_time

GOOD, BAD = DamagedBucket.GOOD, DamagedBucket.BAD
OBJECTS = int(os.environ.get("RESTORE_OBJECTS", 1000))
RESTORE_SECONDS = 900


def expect_preview(console, *numbers, **options):
    expect(console.region("Preview").locator(".stat-value")).to_have_text([f"{it:,}" for it in numbers], **options)


def newest_job(console):
    return console.page.get_by_role("article").first


def test_bucket_is_restored_from_a_view_of_the_past_and_the_job_is_undone(server, console):
    bucket = DamagedBucket(server)
    browse(console, bucket, asOf=bucket.good_time)
    console.click("Restore bucket")
    expect_preview(console, 4, 1, 1)
    console.audit("restore")
    assert "4 to restore (7B), 1 to delete" in run_shell(server, f"{console.copy_command()} --dry-run")
    console.submit("Restore")
    console.expect_text("Restored 4 objects. Deleted 1 object.")
    assert bucket.contents() == GOOD and "asOf" not in console.page.url

    console.goto("/transfers")
    console.click("Undo")
    expect_preview(console, 2, 3, 1)
    console.submit("Undo")
    assert bucket.contents() == BAD


def test_deleted_folder_is_marked_and_undeleted(server, console):
    bucket = DamagedBucket(server)
    browse(console, bucket, deleted=1)
    deleted = console.row("Deleted").locator(".truncate")
    expect(deleted).to_have_text(["docs", "docs2"])
    console.click("Undelete docs")
    expect_preview(console, 2, 0)
    console.submit("Undelete")
    expect(deleted).to_have_text(["docs2"])
    assert bucket.contents() == {**BAD, "docs/a": b"a", "docs/b": b"b"}


@pytest.mark.slow
def test_selection_is_restored_as_previewed(server, open_console):
    bucket = DamagedBucket(server)
    console = open_console(server.console_url, timezone_id="Asia/Tokyo").sign_in()
    browse(console, bucket, deleted=1)
    for name in "docs2", "new":
        console.field(f"Select {name}").check()
    console.audit("deleted-selection")
    console.click("Restore to a time")
    console.fill("Local date and time", "2020-01-01T09:00")
    expect_preview(console, 0, 1, 1)
    assert "--to=2020-01-01T00:00:00.999Z" in console.copy_command()
    console.field("Keep objects that were created later").check()
    console.expect_text("There is nothing to restore")
    console.submit("Cancel")
    console.click("Undelete")
    console.submit("Undelete")
    console.click("Clear selection")

    browse(console, bucket, asOf=bucket.good_time)
    console.field("Select docs").check()
    expect(console.page.locator(".selection-bar button")).to_have_text(["", "Restore to this time"])
    console.click("Restore to this time")
    expect_preview(console, 2, 0)
    bucket.put("docs/b", b"after the preview")
    console.click("Restore")
    console.expect_text("Skipped 1 object")
    console.audit("restore-incomplete")
    assert bucket.contents() == {**BAD, "docs2": b"2", "docs/a": b"a", "docs/b": b"after the preview"}


@pytest.mark.slow
def test_deleted_folders_are_marked_and_previewed_beyond_the_first_page(server, console):
    bucket = Bucket(server, {f"{number:04}/a": b"" for number in range(1005)}, versioned=True)
    for key in "0000/a", "1003/a":
        bucket.s3.delete_object(Bucket=bucket.name, Key=key)
    browse(console, bucket, deleted=1)
    for text in "First 1,000 items", "1,005 items":
        console.expect_text(text)
        console.page.locator(".entry-list").evaluate("list => list.scrollTo(0, list.scrollHeight)")
    expect(console.row("Deleted").locator(".truncate")).to_have_text(["1003"])
    choose(console, "Folder actions", "Undelete")
    expect_preview(console, 2, 1003)
    output = run_shell(server, f"{console.copy_command()} --dry-run")
    assert "2 to restore" in output and "of 1005 checked" in output


@pytest.mark.slow
def test_single_object_is_renamed_while_jobs_are_paused(server, console):
    bucket = Bucket(server, {"a": b"a", "b": b"b"})
    with paused(server):
        browse(console, bucket)
        choose(console, "Actions for a", "Move to…")
        console.field("Replace existing objects").check()
        console.click("Move")
        console.expect_text("The destination overlaps the source")
        console.submit("Cancel")
        choose(console, "Actions for a", "Rename")
        console.fill("New name", "b")
        console.click("Rename")
        console.expect_text("The destination exists")
        console.field("Replace existing objects").check()
        console.submit("Rename")
    assert bucket.contents() == {"b": b"a"}


@pytest.mark.slow
def test_promised_undo_holds_if_versioning_is_suspended_meanwhile(server, console):
    bucket = Bucket(server, {"docs/a": b"only version"})
    bucket.s3.put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Enabled"})
    browse(console, bucket)
    choose(console, "Actions for docs", "Delete")
    console.expect_text("you can undelete")
    bucket.s3.put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Suspended"})
    console.click("Delete")
    expect(console.dialog.get_by_role("alert")).to_be_visible()
    assert bucket.contents() == {"docs/a": b"only version"}


@pytest.mark.slow
def test_selection_above_the_request_limit_becomes_several_jobs(server, console):
    bucket = Bucket(server, {f"{number}{'é' * 120}": b"" for number in range(300)}, versioned=True)
    browse(console, bucket)
    console.field("Select all loaded items").check()
    console.click("Delete")
    console.submit("Delete")
    console.expect_text("Deleted 300 objects")
    assert bucket.contents() == {}


@pytest.mark.slow
def test_job_is_cancelled_stopped_by_signing_out_and_resumed_past_errors(server, open_console):
    bucket = Bucket(server, {"docs/a": b"", "docs/b": b""}, versioned=True)
    user = new_user_with_denial(server, "s3:DeleteObject", f"{bucket.name}/docs/a")
    console = open_console(server.console_url).sign_in(user, SECRET)
    with paused(server):
        browse(console, bucket)
        for role, name in ("button", "Cancel"), ("link", "Continue in the background"):
            choose(console, "Actions for docs", "Delete")
            console.click("Delete")
            console.expect_text("Paused by an operator")
            console.audit("job-dialog")
            console.click(name, role)
        expect(console.page.get_by_role("article")).to_contain_text(["Paused", "Cancelled"])
        console.page.reload()
        console.click("Cancel")
        expect(newest_job(console)).to_contain_text("Cancelled")
        console.click("Resume")
        console.submit("Resume")
        console.click("Sign out")
        console.expect_text("stops the running jobs")
        console.submit("Sign out")
    console.sign_in(user, SECRET).goto("/transfers")
    expect(newest_job(console)).to_contain_text("Stopped")
    expect(newest_job(console)).to_contain_text("for example after a sign-out")
    expect(newest_job(console)).not_to_contain_text("InvalidTokenId")
    assert len(bucket.contents()) == 2
    console.click("Resume")
    console.field("Continue past errors").check()
    console.submit("Resume")
    expect(newest_job(console)).to_contain_text("Incomplete")
    expect(console.row("docs/a")).to_contain_text("Failed")
    console.audit("bulk-jobs")
    assert bucket.contents() == {"docs/a": b""}


def damage(bucket, number, key):
    """Overwrites a key, deletes it, or does both."""
    if number % 3 != 0:
        bucket.put(key, b"damaged")
    if number % 3 != 1:
        bucket.s3.delete_object(Bucket=bucket.name, Key=key)


@pytest.mark.slow
@pytest.mark.timeout(3 * RESTORE_SECONDS)
def test_restore_returns_every_byte_although_its_node_is_killed(open_console):
    sizes = [300 * KIB if number % 100 == 0 else number % 4000 for number in range(OBJECTS)]
    objects = {f"{number % 3}/{number:06}": body(str(number), size) for number, size in enumerate(sizes)}
    with Lab(nodes=4, drives=1) as lab, ThreadPoolExecutor(8) as pool:
        for node in lab.nodes:
            with_console(node)
        first = lab.start().nodes[0]
        bucket = Bucket(first, objects, versioned=True)
        good_time = mark_iso_time()
        list(pool.map(lambda item: damage(bucket, *item), enumerate(objects)))
        bucket.put("ransom-note", b"new")

        jobs = Job(first, "bulk")
        # At full speed, a small job could end before the kill.
        jobs.control("speed", percent=10 if OBJECTS < 5000 else 100)
        console = open_console(first.console_url).sign_in()
        browse(console, bucket, asOf=good_time)
        console.click("Restore bucket")
        expect_preview(console, OBJECTS, 1, 0, timeout=RESTORE_SECONDS * 1000)
        console.click("Restore")
        console.expect_text("Running")
        wait_until("a third is restored", lambda: jobs.status()["done"] >= OBJECTS // 3, RESTORE_SECONDS)
        status = jobs.status()
        (runner,) = (node for node in lab.nodes if node.address in status["node"])
        runner.kill()
        survivor = lab.others(runner)[0]
        assert status["done"] < OBJECTS
        assert BulkApi(survivor).call("GET")["jobs"][0]["state"] == "running"

        # The session cookie is valid on every node.
        console.url = survivor.console_url
        console.allowed_hosts.add(console.url.split("/")[2])
        console.goto("/transfers")
        ended = re.compile("Completed|Incomplete|Stopped")
        expect(newest_job(console)).to_contain_text(ended, timeout=RESTORE_SECONDS * 1000)
        assert "Completed" in newest_job(console).text_content()
        browse(console, bucket)
        expect_listing(console, "0", "1", "2")
        bucket.s3 = survivor.client()
        assert_same_tree(bucket.contents(), objects, "restored bucket")
