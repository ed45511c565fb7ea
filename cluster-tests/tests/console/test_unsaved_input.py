"""Input survives a change of view, a reload and the end of the session, unless it is discarded."""

import json

from playwright.sync_api import expect

from harness import PASSWORD, SECRET, USER
from harness.browser import run_shell
from harness.iam import new_user, policy, statement
from harness.object_browser import Bucket, browse, expect_listing

PREVENTS_UNLOAD = "!dispatchEvent(new Event('beforeunload', {cancelable: true}))"


def write_policy(console, bucket):
    text = json.dumps(policy(statement("Deny", "s3:DeleteObject", f"{bucket}/*", Principal="*")))
    console.goto(f"/bucket/policy?bucket={bucket}")
    console.click("JSON")
    console.fill("Policy document", text)
    return text


def test_policy_is_kept_until_it_is_saved_or_discarded(server, console):
    bucket, page = server.bucket(), console.page
    text = write_policy(console, bucket)
    url = page.url
    for leave in lambda: console.click("Lifecycle", "link"), lambda: console.click("Identity", "link"), page.go_back:
        leave()
        console.expect_text("Discard unsaved changes?")
        console.submit("Keep editing")
        expect(page).to_have_url(url)
        expect(console.field("Policy document")).to_have_value(text)
    assert page.evaluate(PREVENTS_UNLOAD)

    console.click("Review and save")
    console.submit("Save policy")
    expect(page.get_by_role("button", name="Review and save")).to_be_disabled()
    assert not page.evaluate(PREVENTS_UNLOAD)
    console.click("General", "link")
    console.fill("Object limit", "7")
    console.click("Lifecycle", "link")
    console.audit("discard-changes")
    console.submit("Discard changes")
    console.expect_text("No lifecycle rules")
    assert not page.evaluate(PREVENTS_UNLOAD)


def test_tags_and_dialogs_are_protected_but_a_search_does_not_ask(server, console):
    bucket = Bucket(server, {"a": b"", "b": b""})
    browse(console, bucket, key="a", tab="tags")
    console.click("Add tag")
    console.fill("Key of tag 1", "team")
    console.fill("Search by prefix", "b")
    expect_listing(console, "b")
    console.click("b", "link")
    console.submit("Keep editing")
    expect(console.field("Key of tag 1")).to_have_value("team")
    console.click("Sign out")
    console.expect_text("discards your unsaved changes")
    console.submit("Cancel")
    console.click("Close details")
    console.submit("Discard changes")

    console.goto("/identity/groups")
    console.click("Create group")
    console.fill("Group name", "editors")
    assert console.page.evaluate(PREVENTS_UNLOAD)
    console.page.go_back()
    console.click("Keep editing")
    expect(console.field("Group name")).to_have_value("editors")


def test_input_outlives_the_session_only_for_the_same_user(server, open_console):
    bucket, (user, _) = server.bucket(), new_user(server, "readwrite")
    console = open_console(server.console_url).sign_in(user, SECRET)

    def save_without_a_session():
        console.click("Review and save")
        console.context.clear_cookies()
        console.click("Save policy")
        console.expect_text("Your unsaved changes are kept")

    write_policy(console, bucket)
    save_without_a_session()
    console.submit_credentials(user, SECRET)
    console.submit("Save policy")
    assert "s3:DeleteObject" in server.client().get_bucket_policy(Bucket=bucket)["Policy"]

    write_policy(console, server.bucket())
    save_without_a_session()
    console.submit_credentials(USER, PASSWORD)
    expect(console.dialog).to_have_count(0)
    console.expect_text("No statements")


def test_kept_view_shows_nothing_at_the_sign_in_or_to_another_user(server, console):
    page, bucket, (other, _) = console.page, server.bucket(), new_user(server, "consoleAdmin")
    console.goto("/cluster/heal")
    console.click("Start heal job")
    console.fill("Bucket", bucket)
    console.submit("Start")
    console.expect_text(bucket)
    console.click("Start heal job")
    console.fill("Bucket", "confidential")
    console.context.clear_cookies()
    console.click("Start")
    console.expect_text("Your unsaved changes are kept")

    # The Back button would ask about the input, in a dialog above the sign-in page.
    page.go_back()
    page.keyboard.press("Escape")
    page.go_forward()
    page.keyboard.press("Escape")
    assert page.evaluate("document.body.innerText.trim()").startswith("Sign in to Sarsen")
    expect(page.get_by_role("dialog")).to_have_count(1)
    expect(page.get_by_role("navigation")).to_have_count(0)

    console.submit_credentials(other, SECRET)
    expect(page.locator("dialog")).to_have_count(0)
    expect(page.get_by_role("button", name="Start heal job")).to_be_visible()
    assert bucket not in page.content() and "confidential" not in page.content()


def test_layout_plan_names_its_target_and_returns_to_its_input(server, console):
    target, new = str(server.drives[0]), server.home / "spare"
    new.mkdir()
    run_shell(server, f"sarsen admin layout add mystore {new}")
    console.goto("/cluster/layout")
    expect(console.row(str(new))).to_contain_text("Online", timeout=60_000)
    console.click("Plan a change")
    console.fill("Drain", target)
    assert f"Drains: {target}" in run_shell(server, console.copy_command())
    console.click("Show plan")
    console.expect_text(f"Drains{target}")
    console.click("Cancel")
    expect(console.field("Drain")).to_have_value(target)
    console.submit("Cancel")
