"""Times, names, amounts and states mean what the console and the client show."""

import datetime
import io
import time
import unicodedata
import zipfile

import pytest
from playwright.sync_api import expect

from harness.browser import VIEWPORTS, run_shell
from harness.cli import ALIAS, client
from harness.events import Receiver
from harness.iam import admin, new_user
from harness.lifecycle import put_rules, rule
from harness.object_browser import Bucket, browse, choose, download, expect_listing, listed_names

# Returns the text of the cells and buttons that are hidden or reach beyond the screen.
CUT_OFF = """(table) => [...table.querySelectorAll("td:not(:empty), td .button")]
    .filter((it) => !it.checkVisibility() || it.getBoundingClientRect().right > innerWidth
        || it.scrollWidth > it.clientWidth + 1)
    .map((it) => it.outerHTML)"""


def test_restore_to_a_shown_time_selects_that_version(server, open_console):
    bucket = Bucket(server, versioned=True)
    for number in range(3):
        bucket.put("docs/plan", str(number))
        time.sleep(0.002)
    versions = bucket.s3.list_object_versions(Bucket=bucket.name)["Versions"]
    written = versions[0]["LastModified"].astimezone(datetime.UTC)
    # The damage must be in a later second.
    time.sleep(1 - written.microsecond / 1e6)
    bucket.put("docs/plan", b"bad")
    console = open_console(server.console_url, timezone_id="UTC").sign_in()
    browse(console, bucket, prefix="docs/", key="docs/plan", tab="versions")
    times = console.page.locator(".versions time")
    expect(times).to_have_count(4)
    assert len(set(times.all_inner_texts())) == 4

    choose(console, "Folder actions", "Restore to a time")
    console.fill("Local date and time", f"{written:%FT%T}".removesuffix(":00"))
    console.submit("Restore")
    assert bucket.get("docs/plan") == b"2"

    browse(console, bucket, prefix="docs/", key="docs/plan", tab="versions")
    console.select_action(f"version {versions[1]['VersionId']}", "Restore folder to this version's time")
    console.submit("Restore")
    assert bucket.get("docs/plan") == b"1"

    run_shell(server, f"sarsen undo --to '{written:%F %T} UTC' mystore/{bucket.name}/docs/plan")
    assert bucket.get("docs/plan") == b"2"


def test_archive_extracts_and_lists_the_names_that_it_changed(server, console, tmp_path):
    objects = {"a": b"file", "a/b": b"nested", "log 12:30.txt": b"log", "n" * 300: b"long"}
    browse(console, Bucket(server, objects))
    console.click("Folder actions")
    with zipfile.ZipFile(io.BytesIO(download(console, "Download as ZIP", "menuitem"))) as archive:
        archive.extractall(tmp_path)
    renamed = dict(line.split(" -> ") for line in (tmp_path / "RENAMED-OBJECTS.txt").read_text().splitlines())
    assert renamed.keys() == objects.keys() - {"a/b"}
    assert {key: (tmp_path / renamed.get(key, key)).read_bytes() for key in objects} == objects


def test_searches_find_both_encodings_of_an_accent(server, console):
    composed, decomposed = (unicodedata.normalize(form, "café") for form in ("NFC", "NFD"))
    names = [f"{composed}-linux", f"{decomposed}-mac"]
    bucket = Bucket(server, dict.fromkeys([*names, "cafeteria"], b""))
    for search in composed, decomposed:
        for view in {}, {"deep": 1}:
            browse(console, bucket)
            expect(listed_names(console)).to_have_count(3)
            browse(console, bucket, search=search, **view)
            expect(listed_names(console)).to_have_count(2)
        found = client(server, "sarsen").records("find", f"{ALIAS}/{bucket.name}", "--name", f"{search}*")
        assert {record["key"].rpartition("/")[2] for record in found} == set(names)


@pytest.mark.slow
def test_folder_of_a_later_page_joins_the_others_at_the_top(server, console):
    bucket = Bucket(server, dict.fromkeys(["a/k", *(f"file-{number:04}" for number in range(1010)), "z/k"], b""))
    browse(console, bucket)
    console.expect_text("Scroll for more objects and folders")
    rows = console.page.locator(".entry-list")
    rows.evaluate("list => list.scrollTo(0, list.scrollHeight)")
    console.expect_text("2 folders at the top")
    rows.evaluate("list => list.scrollTo(0, 0)")
    expect(listed_names(console).nth(1)).to_have_text("z")
    console.page.reload()
    console.click("Find more folders")
    expect(listed_names(console).nth(1)).to_have_text("z")
    console.fill("Search by prefix", "z")
    expect_listing(console, "z")


def test_fractional_amounts_come_back_as_they_were_entered(server, console):
    mc, bucket = client(server), server.bucket()
    path = f"{ALIAS}/{bucket}"
    console.goto(f"/bucket?bucket={bucket}")
    console.fill("Size limit", "1.1")
    console.click("Save quota")
    console.expect_text("Quota saved")
    console.page.reload()
    expect(console.field("Size limit")).to_have_value("1.1")

    # The client rounds down, and the console up.
    mc("quota", "set", path, "--size", "1.2GiB")
    [before] = mc.records("quota", "info", path)
    console.page.reload()
    expect(console.field("Size limit")).to_have_value("1.2")
    console.fill("Object limit", "7")
    console.click("Save quota")
    console.expect_text("Quota saved")
    assert mc.records("quota", "info", path)[0]["quota"] == before["quota"]

    console.goto("/activity/limits")
    console.click("Add limit")
    console.field("Type").select_option("bucket")
    console.fill("Name", bucket)
    console.fill("Bandwidth in MiB per second", "1.1")
    console.submit("Save limit")
    console.click(f"Limit {bucket}")
    expect(console.field("Bandwidth in MiB per second")).to_have_value("1.1")


def test_disabled_group_is_marked_wherever_it_is_listed(server, console):
    root, (user, _) = admin(server), new_user(server)
    for group in "active", "former":
        root.group_add(group, [user])
    root.group_disable("former")
    console.goto("/identity/groups")
    expect(console.row("active")).to_contain_text("Enabled")
    expect(console.row("former")).to_contain_text("Disabled")
    for route in "/identity/users", f"/identity/users?name={user}":
        console.goto(route)
        console.expect_text("activeformer(disabled)")
    listed = run_shell(server, "sarsen admin group ls mystore 2>&1")
    assert listed.startswith("active\nformer\n") and listed.count("is disabled") == 1


def test_rules_and_drives_show_all_cells_on_a_phone(server, open_console):
    bucket, long = server.bucket(), "long" * 20
    put_rules(server.client(), bucket, rule(long, {"Prefix": long}, Expiration={"Days": 9}))
    with Receiver(long[:40]) as receiver:
        run_shell(server, f"sarsen admin config set mystore notify_webhook:{receiver.name} endpoint={receiver.url}")
        run_shell(server, f"sarsen event add mystore/{bucket} {receiver.arn} --prefix {long}")
    console = open_console(server.console_url, viewport=VIEWPORTS["phone"]).sign_in()
    for route, name in {
        f"/bucket/lifecycle?bucket={bucket}": "Lifecycle rules",
        f"/bucket/events?bucket={bucket}": "Event rules",
        "/cluster/layout": "Drives",
    }.items():
        console.goto(route)
        assert console.page.get_by_role("table", name=name, exact=True).evaluate(CUT_OFF) == []
    console.click(f"Actions for {server.drives[0]}")
    expect(console.page.get_by_role("menuitem", name="Drain drive")).to_be_in_viewport(ratio=1)
