"""Menus, selections, panels and editors by keyboard alone. See also the common tasks."""

from playwright.sync_api import expect

from harness import PASSWORD, USER
from harness.input_devices import Keyboard
from harness.object_browser import Bucket, browse, expect_listing


def test_objects_are_renamed_selected_and_deleted(server, open_console):
    bucket = Bucket(server, {"docs/a": b"a", "docs/b": b"b"}, versioned=True)
    console = open_console(server.console_url)
    user, keys, page = Keyboard(console), console.page.keyboard, console.page
    browse(console, bucket)
    user.type("User name", USER)
    user.type("Password", PASSWORD)
    keys.press("Enter")

    user.activate("Edit path")
    expect(console.field("Bucket and path")).to_be_focused()
    keys.type(f"{bucket.name}/docs/")
    keys.press("Enter")
    expect_listing(console, "a", "b")
    expect(page.get_by_role("button", name="Edit path")).to_be_focused()

    user.activate("Actions for a")
    for item in "Download", "Share":
        expect(page.get_by_role("menuitem", name=item)).to_be_focused()
        keys.press("ArrowDown")
    keys.press("Enter")
    expect(console.field("New name")).to_be_focused()
    keys.press("Control+a")
    keys.type("c")
    keys.press("Enter")
    expect_listing(console, "b", "c")

    user.activate("b", "link")
    user.activate("Versions", "link")
    [version] = bucket.s3.list_object_versions(Bucket=bucket.name, Prefix="docs/b")["Versions"]
    menu = f"Actions for version {version['VersionId']}"
    user.activate(menu)
    expect(page.get_by_role("menuitem", name="Download")).to_be_focused()
    keys.press("Escape")
    expect(page.get_by_role("button", name=menu)).to_be_focused()
    keys.press("Escape")
    expect(page.get_by_role("link", name="b", exact=True)).to_be_focused()

    user.activate("Select c", "checkbox")
    user.tab_to(page.get_by_role("button", name="Delete", exact=True), "Shift+Tab")
    keys.press("Enter")
    expect(console.dialog.get_by_role("button", name="Delete", exact=True)).to_be_enabled()
    user.activate("Delete")
    expect_listing(console, "b")


def test_policy_editor_grants_nothing_by_an_arrow_key_and_keeps_its_input(console):
    user, keys = Keyboard(console), console.page.keyboard
    console.goto("/identity/policies/new")
    user.activate("Add statement")
    user.type("Actions", "s3:GetObject")
    user.activate("Back to the list", "link")
    expect(console.dialog.get_by_role("button", name="Keep editing")).to_be_focused()
    keys.press("Escape")
    expect(console.dialog).to_have_count(0)

    user.tab_to(console.field("Add an action"))
    keys.press("ArrowDown")
    keys.press("Escape")
    expect(console.field("Actions")).to_have_value("s3:GetObject")
