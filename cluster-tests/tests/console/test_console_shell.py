"""Sign-in, the first page, keyboard use and the size of the console."""

import re

import pytest
from playwright.sync_api import expect

from harness import PASSWORD, SECRET, USER
from harness.browser import VIEWPORTS, run_shell
from harness.iam import new_user
from harness.object_browser import Bucket, browse, choose, expect_listing

TRANSFER_SIZES = """[...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")]
    .map((entry) => [entry.name, entry.transferSize])"""


def test_first_page_shows_health_within_the_byte_budget(console):
    expect(console.page.get_by_role("region", name="Cluster health")).to_contain_text("4 of 4")
    console.audit("home")
    sizes = console.page.evaluate(TRANSFER_SIZES)
    assert 10_000 < sum(size for url, size in sizes if url.endswith(".js")) <= 100_000
    assert sum(size for _, size in sizes) <= 150_000
    assert console.page.evaluate("[document.cookie, localStorage.length, sessionStorage.length]") == ["", 0, 0]


def test_sign_in_keeps_the_input_and_returns_to_the_requested_view(server, open_console):
    console = open_console(server.console_url)
    browse(console, Bucket(server, {"docs/a": b""}), prefix="docs/")
    console.submit_credentials(USER, "wrong password")
    expect(console.page.get_by_role("alert")).to_be_visible()
    console.audit("sign-in")
    console.fill("Password", PASSWORD)
    console.click("Sign in")
    expect_listing(console, "a")

    console.context.set_offline(True)
    console.click("Refresh")
    console.expect_text("The server did not respond")
    expect_listing(console, "a")
    console.context.set_offline(False)
    console.context.clear_cookies()
    console.click("Retry")
    console.expect_text("Your session has expired")


def test_bucket_is_created_and_browsed_by_keyboard(server, console):
    keyboard = console.page.keyboard

    def type_and_enter(label, text):
        expect(console.field(label)).to_be_focused()
        keyboard.insert_text(text)
        keyboard.press("Enter")

    keyboard.press("Control+k")
    console.audit("palette")
    type_and_enter("Page, bucket or path", "create b")
    type_and_enter("Bucket name", "ke")
    expect(console.dialog.get_by_role("alert")).to_contain_text("Use 3 to 63")
    type_and_enter("Bucket name", "yboard")
    console.expect_text("No objects")
    for name in ("a", "b"):
        server.client().put_object(Bucket="keyboard", Key=f"docs/{name}", Body=f"text of {name}")

    keyboard.press("Control+k")
    type_and_enter("Page, bucket or path", "s3://keyboard/docs/")
    console.page.get_by_role("link", name="a", exact=True).press("ArrowDown")
    keyboard.press("Enter")
    console.expect_text("text of b")
    keyboard.press("Escape")
    expect(console.page.get_by_role("link", name="b", exact=True)).to_be_focused()


def test_palette_finds_tabs_bucket_settings_users_and_actions(server, open_console):
    bucket, (user, _) = server.bucket(), new_user(server)
    console = open_console(server.console_url).sign_in()
    for text, route in {
        f"lifecycle {bucket}": f"bucket/lifecycle?bucket={bucket}",
        "replication": f"bucket/replication?bucket={bucket}",
        "notifications": "settings/events",
        "migration": "settings/migrate",
        "ldap": "identity/providers",
        user: f"identity/users?name={user}",
        "create user": f"identity/users?name={user}",
    }.items():
        console.page.keyboard.press("Control+k")
        console.fill("Page, bucket or path", text)
        console.dialog.get_by_role("option").first.click()
        expect(console.page).to_have_url(f"{console.url}#/{route}")
    expect(console.field("User name")).to_be_focused()


@pytest.mark.slow
def test_rejected_form_keeps_the_focus_and_the_back_button_closes_it(console):
    console.goto("/identity/groups")
    console.click("Create group")
    console.fill("Group name", "a,b")
    submit = console.dialog.get_by_role("button", name="Create", exact=True)
    submit.press("Enter")
    expect(console.dialog.get_by_role("alert")).to_be_visible()
    expect(submit).to_be_focused()
    console.page.go_back()
    console.click("Discard changes")
    expect(console.dialog).to_have_count(0)


@pytest.mark.slow
def test_tabs_and_row_actions_fit_on_a_phone(server, open_console):
    name = "n" * 60
    console = open_console(server.console_url, viewport=VIEWPORTS["phone"]).sign_in()
    console.goto("/identity/users")
    console.click("Create user")
    console.fill("User name", name)
    console.fill("Password", SECRET)
    console.submit("Create")
    expect(console.page.get_by_role("button", name=f"Actions for {name}")).to_be_in_viewport(ratio=1)
    expect(console.page.get_by_role("link", name="Explain access")).to_be_in_viewport(ratio=1)


def test_copied_command_quotes_the_key_on_plain_http(server, console):
    bucket = Bucket(server, {"it's $(id)": b""})
    browse(console, bucket)
    choose(console, "Actions for it's $(id)", "Delete")
    console.click("Copy as command")
    console.submit("Cancel")
    console.field("Search by prefix").press("Control+v")
    path = re.escape(rf"'mystore/{bucket.name}/it'\''s $(id)'")
    expect(console.field("Search by prefix")).to_have_value(re.compile(rf"^sarsen rm --older-than=\S+Z {path}$"))


@pytest.mark.slow
def test_copied_commands_have_the_effect_of_their_dialogs(server, console):
    bucket = Bucket(server, {"my docs/a\nb": b"1", "my docs2": b"2", "it's\t$(id)": b"3"}, versioned=True)

    def run_command(menu, item, fields=()):
        choose(console, menu, item)
        for label, value in dict(fields).items():
            console.fill(label, value)
        output = run_shell(server, console.copy_command())
        console.submit("Cancel")
        return output

    browse(console, bucket, key="my docs2", tab="tags")
    console.click("Add tag")
    console.fill("Key of tag 1", "a b")
    console.fill("Value of tag 1", "c=+d")
    run_shell(server, console.copy_command())
    assert bucket.s3.get_object_tagging(Bucket=bucket.name, Key="my docs2")["TagSet"] == [
        {"Key": "a b", "Value": "c=+d"}
    ]

    assert f"{server.console_url}s/" in run_command("Actions for my docs", "Share", {"Note": "-x y"})
    run_command("Actions for my docs", "Copy to…", {"Destination folder": "copy"})
    run_command("Actions for my docs", "Delete")
    run_command(r"Actions for it's\u0009$(id)", "Rename", {"New name": "plain"})
    run_command("Folder actions", "New folder", {"Folder name": "new"})
    assert bucket.contents() == {"copy/my docs/a\nb": b"1", "my docs2": b"2", "plain": b"3", "new/": b""}
