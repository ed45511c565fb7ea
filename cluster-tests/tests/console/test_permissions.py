"""The console offers only the controls that the user's policies can allow."""

import pytest
from playwright.sync_api import expect

from harness import SECRET
from harness.gateway import Gateway
from harness.iam import new_policy, new_user, statement
from harness.lifecycle import put_rules, rule
from harness.object_browser import Bucket, browse, expect_listing


@pytest.fixture
def sign_in(server, open_console):
    """Returns a function that opens the console as a new user with the given statements."""
    return lambda *statements: open_console(server.console_url).sign_in(
        new_user(server, new_policy(server, *statements))[0], SECRET
    )


def expect_menu(console, name, *items):
    console.click(name)
    expect(console.page.get_by_role("menuitem")).to_have_text(list(items))
    console.page.keyboard.press("Escape")


def buttons_of_all_tabs(console, route, name):
    """Opens each tab, checks that it shows no error, and returns the labels of all buttons."""
    console.goto(route)
    tabs, labels = console.page.locator(f"nav.tabs a[href^='#{route.split('?')[0]}']"), set()
    expect(tabs.first).to_be_visible()
    for tab in tabs.all():
        tab.click()
        expect(tab).to_have_attribute("aria-current", "page")
        console.audit(f"{name}-{tab.inner_text().lower().replace(' ', '-')}")
        assert console.page.get_by_role("alert").all_inner_texts() == [], tab.inner_text()
        labels.update(
            console.page.locator("main .button:visible").evaluate_all(
                "(all) => all.map((it) => it.ariaLabel ?? it.innerText)"
            )
        )
    return {label for label in labels if not label.startswith("Copy")}


def test_hints_include_actions_that_depend_on_a_name_or_tag(server):
    bucket = server.bucket()
    policy = new_policy(
        server,
        statement("Allow", "s3:PutObject", f"{bucket}/*.jpg"),
        statement("Allow", "s3:GetObject", f"{bucket}/*", Condition={"StringEquals": {"s3:ExistingObjectTag/a": "b"}}),
        statement("Deny", "s3:PutObject", f"{bucket}/final/*"),
        statement("Allow", "s3:CreateBucket", "team-*"),
        {"Effect": "Allow", "Action": "kms:RotateKey", "Resource": "arn:minio:kms:::team-*"},
    )
    gateway = Gateway(server).sign_in(new_user(server, policy)[0], SECRET)

    def hints(**scope):
        return {
            action
            for action in gateway.get("api/admin/access/hints", params=scope).json()
            if not action.startswith("admin:")
        }

    assert hints() == {"s3:CreateBucket", "kms:RotateKey"}
    assert hints(bucket=bucket, prefix="drafts/") == {"s3:GetObject", "s3:PutObject"}
    assert hints(bucket=bucket, prefix="final/") == {"s3:GetObject"}
    assert hints(bucket=server.bucket()) == set()


def test_prefix_user_can_change_only_the_own_folder(server, sign_in):
    bucket = Bucket(server, {"home/mine": b"", "shared/theirs": b""})
    console = sign_in(
        statement(
            "Allow", "s3:ListBucket", bucket.name, Condition={"StringLike": {"s3:prefix": ["home/*", "shared/*"]}}
        ),
        statement("Allow", ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"], f"{bucket.name}/home/*"),
        statement("Allow", "s3:GetObject", f"{bucket.name}/shared/*"),
    )
    console.audit("prefix-user-home")
    expect(console.page.get_by_role("button", name="Create bucket")).to_have_count(0)
    console.click(f"{bucket.name}/shared/", "link")
    expect_menu(console, "Actions for theirs", "Download", "Share", "Copy to…")
    expect_menu(console, "Folder actions", "Download as ZIP", "Share folder", "Calculate size")
    expect(console.page.get_by_role("button", name="Upload")).to_have_count(0)
    expect(console.field("Bucket settings")).to_have_count(0)

    console.click(bucket.name, "link")
    console.click("home", "link")
    expect_listing(console, "mine")
    expect_menu(console, "Actions for mine", "Download", "Share", "Rename", "Copy to…", "Move to…", "Delete")
    console.click("mine", "link")
    console.click("Edit metadata")
    console.expect_text("You may not read the object's ACL")
    console.submit("Save metadata")
    expect(console.page.get_by_role("alert")).to_have_count(0)
    console.goto(f"/bucket?bucket={bucket.name}")
    console.expect_text("Your policies do not allow this page")


@pytest.mark.slow
def test_read_only_user_is_offered_no_change(server, sign_in):
    bucket = Bucket(server, {"k": b"old"}, versioned=True)
    bucket.put("k", b"new")
    bucket.s3.create_multipart_upload(Bucket=bucket.name, Key="large")
    put_rules(bucket.s3, bucket.name, rule("old", Expiration={"Days": 9}))
    console = sign_in(statement("Allow", ["s3:Get*", "s3:List*"], bucket.name, f"{bucket.name}/*"))
    assert buttons_of_all_tabs(console, f"/bucket?bucket={bucket.name}", "read-only") == {"Objects", "Connect"}
    browse(console, bucket)
    expect_menu(console, "Actions for k", "Download", "Share")
    expect_menu(console, "Folder actions", "Download as ZIP", "Share folder", "Calculate size")
    labels = buttons_of_all_tabs(console, f"/objects?bucket={bucket.name}&key=k", "read-only-object")
    assert "Download" in labels
    assert not [label for label in labels if label.startswith(("Upload", "Edit meta", "Save", "Restore", "Make"))]


@pytest.mark.slow
def test_limited_administrator_sees_no_denials(server, sign_in):
    other, _ = new_user(server, "readwrite")
    actions = ["ServerInfo", "ListUsers", "GetUser", "DisableUser", "ListGroups", "ListUserPolicies", "ListBatchJobs"]
    console = sign_in({"Effect": "Allow", "Action": [f"admin:{action}" for action in actions]})
    for section in ("identity", "cluster", "activity", "settings"):
        labels = buttons_of_all_tabs(console, f"/{section}", f"limited-{section}")
        changes = {label for label in labels if not label.startswith("Actions for user-")}
        assert changes <= {"Explain", "Add condition"}, section
    console.goto(f"/identity/users?name={other}")
    expect_menu(console, f"Actions for {other}", "Disable")
    console.audit("limited-user")
    expect(console.page.get_by_role("alert")).to_have_count(0)
