"""The rule editors keep what they do not show, and forecast what a lifecycle rule deletes."""

import re

import pytest
from playwright.sync_api import expect

from harness.object_browser import Bucket

UNKNOWN = "<Future><Name>a&#38;b</Name></Future>"
RULES = {
    "lifecycle": f"<Rule><ID>NAME</ID><Status>Enabled</Status><Expiration><Days>1</Days>{UNKNOWN}</Expiration>",
    "replication": f"<Rule><ID>NAME</ID><Priority>1</Priority><Destination><Bucket>b</Bucket>{UNKNOWN}</Destination>",
    "notification": f"<QueueConfiguration><Queue>NAME</Queue><Filter>{UNKNOWN}</Filter>",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "tab, setting, buttons, kept",
    [
        ("lifecycle", "lifecycle", ["Edit one", "Preview", "Save rule"], 5),
        ("replication", "replication", ["Edit one", "Save rule"], 5),
        ("events", "notification", ["Remove the rule for one", "Remove"], 3),
    ],
)
def test_elements_of_a_later_release_survive_an_edit(server, console, tab, setting, buttons, kept):
    rule = RULES[setting] + UNKNOWN + ("</QueueConfiguration>" if tab == "events" else "</Rule>")
    stored = f"<Configuration>{rule.replace('NAME', 'one')}{rule.replace('NAME', 'two')}{UNKNOWN}</Configuration>"
    console.page.route(re.compile(f"&{setting}=$"), lambda route: route.fulfill(body=stored, content_type="text/xml"))
    console.page.route(re.compile("&replication-"), lambda route: route.fulfill(json={}))
    console.goto(f"/bucket/{tab}?bucket={server.bucket()}")
    with console.page.expect_request(lambda request: request.method == "PUT") as saved:
        for button in buttons:
            console.click(button)
    assert saved.value.post_data.count(UNKNOWN) == kept
    assert rule.replace("NAME", "two") in saved.value.post_data


def test_lifecycle_preview_forecasts_the_expiry_of_new_objects(server, console):
    bucket = Bucket(server, {"a": b"1", "b": b"2"}, versioned=True)
    console.goto(f"/bucket/lifecycle?bucket={bucket.name}")
    console.click("Add rule")
    console.fill("Name", "purge")
    console.fill("Days", "1")
    console.click("Permanently delete all versions of an expired object", "checkbox")
    console.fill("Delete all versions of deleted objects after (days)", "3")
    console.click("Preview")
    console.expect_text("Nothing is due now")
    console.expect_text("Within 4 days: 2 changes in total")
    console.audit("bucket-lifecycle-forecast")
    console.submit("Save rule")
    expect(console.row("purge")).to_contain_text("Delete all versions after 1 day")
    expect(console.row("purge")).to_contain_text("of deleted objects after 3 days")
    assert bucket.version_keys() == ["a", "b"]


def test_lifecycle_editor_rejects_a_size_limit_of_zero(server, console):
    console.goto(f"/bucket/lifecycle?bucket={server.bucket()}")
    console.click("Add rule")
    limit = "Smaller than (bytes)"
    for label, value in ("Name", "small"), ("Days", "1"), (limit, "0"):
        console.fill(label, value)
    console.click("Preview")
    expect(console.field(limit)).to_be_focused()
    console.fill(limit, "1")
    console.click("Preview")
    console.submit("Save rule")
