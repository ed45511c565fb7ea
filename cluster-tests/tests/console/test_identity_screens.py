"""Users, groups, policies and access keys in the browser. Effects are checked through S3."""

import json
import re
import urllib.parse

import pytest
import urllib3
from playwright.sync_api import expect

from harness import SECRET, assert_error
from harness.browser import run_shell
from harness.iam import admin, new_policy, new_user, policy, statement


def test_new_user_uploads_and_shares_until_disabled(server, console, open_console):
    bucket = server.bucket()
    # Four clicks from the first page.
    console.click("Identity", "link")
    console.click("Create user")
    console.fill("User name", "alice")
    console.fill("Password", SECRET)
    console.click("readwrite", "checkbox")
    console.audit("create-user")
    console.submit("Create")
    expect(console.row("alice")).to_contain_text("readwrite")
    console.audit("users")

    alice = open_console(server.console_url).sign_in("alice", SECRET)
    expect(alice.page.get_by_role("link", name="Identity")).to_have_count(0)
    alice.click(bucket, "link")
    with alice.page.expect_file_chooser() as chooser:
        alice.click("Upload")
    chooser.value.set_files({"name": "notes.txt", "mimeType": "text/plain", "buffer": b"hello"})
    alice.click("Share notes.txt")
    alice.click("Create link")
    link = f"http://127.0.0.1:{server.console_port}{urllib.parse.urlsplit(alice.field('Link').input_value()).path}"
    s3 = server.client(user="alice", secret=SECRET)
    assert s3.get_object(Bucket=bucket, Key="notes.txt")["Body"].read() == b"hello"
    assert urllib3.request("GET", link).data == b"hello"

    console.select_action("alice", "Disable")
    console.submit("Disable")
    expect(console.row("alice")).to_contain_text("Disabled")
    assert server.signed_request("GET", f"/{bucket}/notes.txt", user="alice", secret=SECRET)[0] == 403
    assert urllib3.request("GET", link, redirect=False).status == 404
    alice.goto("/account")
    alice.expect_text("Your session has expired or was revoked")
    alice.submit_credentials("alice", SECRET)
    expect(alice.page.get_by_role("alert")).to_contain_text("password")


def test_policy_from_the_form_is_enforced_and_edited_as_json(server, console):
    bucket, (user, s3) = server.bucket(), new_user(server)
    for key in ("a*/file", "ab/file"):
        server.client().put_object(Bucket=bucket, Key=key, Body=b"x")
    console.goto("/identity/policies")
    console.click("Create policy", "link")
    console.fill("Policy name", "reports")
    console.click("Add bucket access")
    console.fill("Bucket", bucket)
    console.fill("Prefix", "a*/")
    console.submit("Add")
    expect(console.page.get_by_text("Valid policy", exact=True)).to_be_visible()
    console.audit("policy-form")
    console.click("Review and save")
    console.submit("Save policy")

    console.goto(f"/identity/users?name={user}")
    console.click("Edit policies")
    console.click("reports", "checkbox")
    console.submit("Save")
    assert s3.list_objects_v2(Bucket=bucket, Prefix="a*/")["KeyCount"] == 1
    s3.get_object(Bucket=bucket, Key="a*/file")
    assert_error("AccessDenied", s3.get_object, Bucket=bucket, Key="ab/file")

    console.click("reports", "link")
    console.click("JSON")
    text = console.field("Policy document").input_value()
    console.fill("Policy document", text.replace("Allow", "Perhaps"))
    console.expect_text("Invalid policy")
    console.fill("Policy document", text.replace("s3:GetObjectTagging", "s3:PutObject"))
    console.click("Test draft")
    request = {"User or access key": user, "Action": "s3:PutObject", "Bucket": bucket, "Object key or prefix": "a*/b"}
    for label, value in request.items():
        console.fill(label, value)
    console.click("Explain")
    expect(console.region("Verdict")).to_contain_text("Allowed")
    console.submit("Close")
    assert_error("AccessDenied", s3.put_object, Bucket=bucket, Key="a*/b")

    console.click("Review and save")
    expect(console.dialog.locator("del")).to_have_text('- "s3:GetObjectTagging"')
    expect(console.dialog.locator("ins")).to_have_text('+ "s3:PutObject"')
    console.audit("policy-diff")
    console.submit("Save policy")
    s3.put_object(Bucket=bucket, Key="a*/b")


def test_explain_names_the_deciding_statement_and_the_failed_condition(server, console):
    bucket = server.bucket()
    name = new_policy(
        server,
        statement("Allow", "s3:GetObject", f"{bucket}/*", Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}),
        statement("Deny", "s3:*", f"{bucket}/payroll/*", Sid="NoPayroll"),
    )
    user, _ = new_user(server, name)
    console.goto(f"/identity/explain?user={user}&action=s3:GetObject&bucket={bucket}&key=payroll/may.csv")
    verdict = console.region("Verdict")
    expect(verdict).to_contain_text("Denied")
    expect(verdict.locator("summary", has_text="Decides")).to_contain_text(f"{name}, statement 2 (NoPayroll)")
    expect(verdict).to_contain_text("10.0.0.0/8")
    console.audit("explain")
    console.fill("Object key or prefix", "menu.txt")
    console.click("Add condition")
    console.fill("Key of condition 1", "aws:SourceIp")
    console.fill("Value of condition 1", "10.1.2.3")
    console.click("Explain")
    expect(verdict).to_contain_text("Allowed")


@pytest.mark.slow
def test_taken_user_name_is_rejected_and_the_input_is_kept(server, console):
    user, s3 = new_user(server, "readwrite")
    console.goto("/identity/users")
    console.click("Create user")
    console.fill("User name", user)
    console.click("readwrite", "checkbox")
    console.click("Create")
    console.expect_text("already exists")
    s3.list_buckets()

    console.fill("User name", "generated")
    console.click("Create")
    console.expect_text("shown only once")
    created = server.client(user="generated", secret=console.field("Password").input_value())
    console.submit("Done")
    created.list_buckets()
    console.select_action("generated", "Delete")
    console.fill("Type generated to confirm", "generated")
    console.submit("Delete")
    assert_error("InvalidAccessKeyId", created.list_buckets)


@pytest.mark.slow
def test_group_grants_its_policies_to_current_members(server, console):
    (first, first_s3), (second, second_s3) = new_user(server), new_user(server)
    target = {"Bucket": server.bucket(), "Key": "file"}
    console.goto("/identity/groups")
    console.click("Create group")
    console.fill("Group name", "editors")
    console.click(first, "checkbox")
    console.click("readwrite", "checkbox")
    console.submit("Create")
    first_s3.put_object(**target)

    console.click("editors", "link")
    console.click("Edit members")
    console.click(first, "checkbox")
    console.click(second, "checkbox")
    console.submit("Save")
    expect(console.page.get_by_role("link", name=second)).to_be_visible()
    console.audit("group")
    second_s3.put_object(**target)
    assert_error("AccessDenied", first_s3.put_object, **target)
    console.click("Delete")
    console.submit("Delete")
    assert_error("AccessDenied", second_s3.put_object, **target)


def test_user_manages_own_access_keys_and_password(server, open_console):
    user, _ = new_user(server, "readwrite")
    target = {"Bucket": server.bucket(), "Key": "file"}
    console = open_console(server.console_url).sign_in(user, SECRET)
    console.goto("/account")
    console.click("Create access key")
    console.fill("Name", "backup")
    console.field("Expires").select_option("30")
    console.click("Create")
    secret, key = console.field("Secret key").input_value(), console.field("Access key").input_value()
    console.submit("Done")
    assert secret not in console.page.content()
    s3 = server.client(user=key, secret=secret)
    s3.put_object(**target)

    console.select_action(key, "Edit")
    console.click("Restrict with a policy", "checkbox")
    console.click("JSON")
    read_only = json.dumps(policy(statement("Allow", "s3:GetObject", "*")))
    # A browser's parser keeps only the second of two keys, which would drop this Deny.
    denial = json.dumps([statement("Deny", "s3:GetObject", "*/private/*")])
    console.fill("Policy document", f'{{"Statement": {denial}, {read_only[1:]}')
    console.click("Save")
    expect(console.dialog.get_by_role("alert")).to_contain_text("repeats a key")
    console.fill("Policy document", read_only)
    console.submit("Save")
    expect(console.row("backup")).to_contain_text("Restricted")
    console.audit("account")
    s3.get_object(**target)
    assert_error("AccessDenied", s3.put_object, **target)
    console.select_action(key, "Delete")
    console.submit("Delete")
    assert_error("InvalidAccessKeyId", s3.get_object, **target)

    console.click("Change password")
    console.fill("New password", "a-new-password")
    console.fill("Repeat new password", "a-new-password")
    console.fill("Current password", "not-the-password")
    console.click("Change password")
    expect(console.dialog.get_by_role("alert")).to_be_visible()
    console.fill("Current password", SECRET)
    console.submit("Change password")
    console.expect_text("Sign in again")
    server.client(user=user, secret="a-new-password").get_object(**target)


@pytest.mark.slow
def test_revoking_sessions_signs_the_user_out(server, console, open_console):
    user, _ = new_user(server, "readwrite")
    other = open_console(server.console_url).sign_in(user, SECRET)
    other.goto("/identity/users")
    expect(other.page.get_by_role("alert")).to_contain_text("denied", ignore_case=True)
    console.goto("/identity/sessions")
    console.click(f"Revoke the sessions of {user}")
    console.submit("Revoke sessions")
    other.goto("/account")
    other.expect_text("Your session has expired or was revoked")


def test_editing_policies_keeps_the_changes_of_another_administrator(server, console):
    user, _ = new_user(server, "readwrite")
    console.goto(f"/identity/users?name={user}")
    console.click("Edit policies")
    console.click("diagnostics", "checkbox")

    def change_before_the_write(route):
        admin(server).policy_set("readonly", user=user)
        route.continue_()

    console.page.route(re.compile("policy/attach|set-user-or-group-policy"), change_before_the_write)
    console.submit("Save")
    assert json.loads(admin(server).user_info(user))["policyName"] == "diagnostics,readonly"


@pytest.mark.slow
def test_copied_commands_have_the_effect_of_the_dialog(server, console):
    user, _ = new_user(server)
    name = "it's $(exit 1) `false`"
    console.goto("/identity/policies/new?from=readonly")
    console.fill("Policy name", name)
    console.click("Review and save")
    run_shell(server, console.copy_command())
    console.submit("Cancel")

    console.goto(f"/identity/users?name={user}")
    console.submit("Discard changes")
    console.click("Edit policies")
    console.click(name, "checkbox")
    run_shell(server, console.copy_command())
    console.submit("Cancel")
    assert json.loads(admin(server).user_info(user))["policyName"] == name

    console.click("Create access key")
    console.fill("Name", name)
    console.field("Expires").select_option("7")
    run_shell(server, console.copy_command())
    assert [key["name"] for key in json.loads(admin(server).list_service_account(user))["accounts"]] == [name]
