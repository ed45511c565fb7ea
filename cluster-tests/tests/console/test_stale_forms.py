"""A form that is out of date keeps what others have changed, or shows the conflict."""

import json

import pytest
from playwright.sync_api import expect

from harness import SECRET
from harness.browser import run_shell
from harness.cli import ALIAS, client
from harness.iam import admin, assert_admin_error, new_policy, new_user, policy, statement
from harness.object_browser import Bucket


def user_status(server, name):
    return json.loads(admin(server).user_info(name))["status"]


def lifecycle_rule(name, days):
    return {"ID": name, "Status": "Enabled", "Filter": {"Prefix": name}, "Expiration": {"Days": days}}


def test_password_reset_neither_enables_nor_creates_a_user(server, console):
    root, (name, _) = admin(server), new_user(server)
    console.goto("/identity/users")
    console.select_action(name, "Reset password")
    console.fill("Password", "another-secret")
    console.before_next("PUT", lambda: root.user_disable(name))
    console.click("Reset password")
    console.expect_conflict("+ Status: disabled")
    console.audit("conflict-user")
    run_shell(server, f"echo third-secret | {console.copy_command()}")
    assert user_status(server, name) == "disabled"
    root.user_remove(name)
    console.click("Reset password anyway")
    console.expect_text("does not exist")
    assert_admin_error("XMinioAdminNoSuchUser", root.user_info, name)


def test_overridden_conflict_changes_only_the_password(server, console):
    root, (name, _) = admin(server), new_user(server, "readwrite")
    console.goto("/identity/users")
    console.select_action(name, "Reset password")
    console.fill("Password", "another-secret")
    root.user_disable(name)
    console.click("Reset password")
    console.expect_conflict("+ Status: disabled")
    console.submit("Reset password anyway")
    assert user_status(server, name) == "disabled"
    root.user_enable(name)
    server.client(user=name, secret="another-secret").list_buckets()


def test_namesake_of_a_user_gets_no_policy_and_is_not_deleted(server, console):
    root, (name, _) = admin(server), new_user(server)
    console.goto(f"/identity/users?name={name}")
    console.click("Edit policies")
    console.field("consoleAdmin").check()
    root.user_remove(name)
    root.user_add(name, SECRET)
    console.click("Save")
    console.expect_conflict("deleted and created again")
    console.submit("Cancel")
    console.select_action(name, "Delete")
    console.fill(f"Type {name} to confirm", name)
    console.click("Delete")
    console.expect_conflict("deleted and created again")
    assert not json.loads(root.user_info(name)).get("policyName")


def test_creation_replaces_nothing(server, console):
    console.goto("/identity/users")
    console.click("Create user")
    console.fill("User name", "raced")
    console.fill("Password", "another-secret")
    console.before_next("PUT", lambda: admin(server).user_add("raced", SECRET))
    console.click("Create")
    console.expect_text("already exists")
    admin(server).policy_set("readwrite", user="raced")
    server.client(user="raced", secret=SECRET).list_buckets()


def test_deleted_group_is_not_created_again_and_new_members_are_shown(server, console):
    root, (first, _), (second, _) = admin(server), new_user(server), new_user(server)
    root.group_add("team", [first])
    console.goto("/identity/groups?name=team")
    console.click("Delete")
    root.group_add("team", [second])
    console.click("Delete")
    console.expect_conflict(second)
    console.submit("Cancel")
    console.click("Edit members")
    console.field(second).check()
    root.group_remove("team", [first, second])
    root.group_remove("team")
    console.click("Save")
    console.expect_text("does not exist")
    assert "team" not in json.loads(root.group_list())


def test_renaming_an_access_key_keeps_its_new_restriction(server, console):
    mc, (user, _) = client(server), new_user(server, "readwrite")
    restrict = ("admin", "accesskey", "edit", ALIAS, "stale-key", "--policy", "/dev/stdin")
    mc("admin", "accesskey", "create", ALIAS, user, "--access-key", "stale-key", "--secret-key", SECRET)
    mc(*restrict, stdin=json.dumps(policy(statement("Allow", "s3:*", "*"))).encode())
    console.goto(f"/identity/users?name={user}")
    console.select_action("stale-key", "Edit")
    console.fill("Name", "renamed")
    mc(*restrict, stdin=json.dumps(policy(statement("Allow", "s3:GetObject", "narrow/*"))).encode())
    assert "--policy" not in console.copy_command()
    console.submit("Save")
    info = mc("admin", "accesskey", "info", ALIAS, "stale-key", "--json")
    assert "renamed" in info and "narrow/*" in info


def test_user_changes_an_own_key_only_as_it_was_shown(server, open_console):
    mc, (user, _) = client(server), new_user(server, "readwrite")
    mc("admin", "accesskey", "create", ALIAS, user, "--access-key", "own-key", "--secret-key", SECRET)
    console = open_console(server.console_url).sign_in(user, SECRET)
    console.click("My account", "link")
    console.select_action("own-key", "Disable")
    expect(console.row("own-key")).to_contain_text("Disabled")
    console.select_action("own-key", "Delete")
    console.before_next("DELETE", lambda: mc("admin", "accesskey", "edit", ALIAS, "own-key", "--name", "production"))
    console.click("Delete")
    console.expect_conflict("+ Name: production")
    console.submit("Delete anyway")
    console.expect_text("No access keys")


def test_policy_editor_shows_a_concurrent_change(server, console):
    mc, name = client(server), new_policy(server, statement("Allow", "s3:GetObject", "first/*"))
    theirs = json.dumps(policy(statement("Deny", "s3:GetObject", "theirs/*"))).encode()
    console.goto(f"/identity/policies?name={name}")
    console.click("JSON")
    console.fill("Policy document", json.dumps(policy(statement("Allow", "s3:GetObject", "mine/*"))))
    console.click("Review and save")
    console.before_next("PUT", lambda: mc("admin", "policy", "create", ALIAS, name, "/dev/stdin", stdin=theirs))
    console.click("Save policy")
    console.expect_conflict("theirs/*")
    console.audit("conflict-policy")
    assert "theirs/*" in admin(server).policy_info(name)
    console.submit("Save policy anyway")
    assert "mine/*" in admin(server).policy_info(name)


def test_quota_and_rate_limit_keep_the_value_that_was_not_edited(server, console):
    mc, bucket = client(server), server.bucket()
    mc("quota", "set", f"{ALIAS}/{bucket}", "--size", "1GiB")
    console.goto(f"/bucket?bucket={bucket}")
    console.fill("Object limit", "7")
    mc("quota", "set", f"{ALIAS}/{bucket}", "--size", "2GiB")
    console.click("Save quota")
    console.expect_text("Quota saved")
    [quota] = mc.records("quota", "info", f"{ALIAS}/{bucket}")
    assert (quota["quota"], quota["objects"]) == (2 << 30, 7)

    console.goto("/activity/limits")
    console.click("Add limit")
    console.field("Type").select_option("bucket")
    console.fill("Name", bucket)
    console.fill("Bandwidth in MiB per second", "5")
    mc("admin", "limit", "set", ALIAS, "--bucket", bucket, "--requests", "900")
    console.click("Save limit")
    console.expect_conflict("+ Requests per second: 900")
    console.submit("Save limit anyway")
    expect(console.row(bucket)).to_contain_text("900 requests/s, 5.0 MiB/s")


def test_forms_of_a_bucket_keep_what_they_do_not_edit(server, console):
    s3, bucket = server.client(), server.bucket()
    console.goto(f"/bucket/access?bucket={bucket}")
    console.field("Ignore public ACLs").check()
    block = {"RestrictPublicBuckets": True}
    console.before_next("PUT", lambda: s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block))
    console.click("Save public access block")
    console.expect_text("Public access block saved")
    stored = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert [name for name in sorted(stored) if stored[name]] == ["IgnorePublicAcls", "RestrictPublicBuckets"]

    console.goto(f"/bucket?bucket={bucket}")
    console.click("Add tag")
    console.fill("Key of tag 1", "cost centre")
    console.fill("Value of tag 1", "a+b")
    run_shell(server, console.copy_command(console.page.locator("form").filter(has_text="Save tags")))
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "cost centre", "Value": "a+b"}]


@pytest.mark.parametrize("setting", ["cors", "website", "ownership", "versioning", "lock"])
def test_bucket_setting_that_changed_meanwhile_is_shown_and_kept(server, console, setting):
    mc, bucket = client(server), Bucket(server, versioned=True)
    s3, target = bucket.s3, {"Bucket": bucket.name}
    if setting == "cors":
        console.goto(f"/bucket/cors?bucket={bucket.name}")
        console.click("Add rule")
        console.fill("Allowed origins", "https://mine.example")
        rules = {"CORSRules": [{"AllowedOrigins": ["https://theirs.example"], "AllowedMethods": ["GET"]}]}
        button, change, text = (
            "Save CORS rules",
            lambda: s3.put_bucket_cors(**target, CORSConfiguration=rules),
            "theirs",
        )
    elif setting == "website":
        console.goto(f"/bucket/website?bucket={bucket.name}")
        console.field("Hosting").select_option("serve")
        site = {"IndexDocument": {"Suffix": "theirs.html"}}
        button, change, text = (
            "Save website",
            lambda: s3.put_bucket_website(**target, WebsiteConfiguration=site),
            "theirs",
        )
    elif setting == "ownership":
        console.goto(f"/bucket/access?bucket={bucket.name}")
        console.field("Object ownership").select_option("ObjectWriter")
        controls = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
        button, text = "Save ownership", "+ Bucket owner enforced"

        def change():
            s3.put_bucket_ownership_controls(**target, OwnershipControls=controls)
    elif setting == "versioning":
        console.goto(f"/bucket?bucket={bucket.name}")
        console.click("Edit exclusions")
        console.fill("Excluded prefixes", "tmp/")
        button, change, text = (
            "Save exclusions",
            lambda: mc("version", "suspend", f"{ALIAS}/{bucket.name}"),
            "Suspended",
        )
    else:
        console.goto(f"/bucket?bucket={bucket.name}")
        console.click("Enable object lock")
        retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 9}}
        lock = {"ObjectLockEnabled": "Enabled", "Rule": retention}
        button, text = "Enable", "+ Governance for 9 days"

        def change():
            s3.put_object_lock_configuration(**target, ObjectLockConfiguration=lock)

    console.before_next("PUT", change)
    console.click(button)
    console.expect_conflict(text)


def test_rule_editor_keeps_other_rules_and_shows_a_change_of_its_own(server, console):
    s3, bucket = server.client(), server.bucket()

    def store(*rules):
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)})

    store(lifecycle_rule("logs", 30))
    console.goto(f"/bucket/lifecycle?bucket={bucket}")
    console.click("Edit logs")
    console.fill("Days", "40")
    console.click("Preview")
    store(lifecycle_rule("logs", 365))
    console.click("Save rule")
    console.expect_conflict("Days: 365")
    console.audit("conflict-rule")
    console.before_next("PUT", lambda: store(lifecycle_rule("logs", 365), lifecycle_rule("tmp", 1)))
    console.submit("Save rule anyway")
    rules = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert [(rule["ID"], rule["Expiration"]["Days"]) for rule in rules] == [("logs", 40), ("tmp", 1)]


def test_later_bucket_of_the_same_name_is_neither_published_nor_deleted(server, console):
    bucket = Bucket(server)

    def replace_bucket():
        bucket.s3.delete_bucket(Bucket=bucket.name)
        bucket.s3.create_bucket(Bucket=bucket.name)

    console.goto(f"/bucket/access?bucket={bucket.name}")
    console.click("Add public prefix")
    replace_bucket()
    console.click("Make public")
    console.expect_conflict("deleted and created again")
    console.submit("Cancel")

    console.goto(f"/bucket?bucket={bucket.name}")
    console.expect_text("Enable versioning")
    replace_bucket()
    bucket.put("theirs", b"")
    console.click("Delete bucket")
    console.field("Also delete all objects and versions").check()
    console.fill(f"Type {bucket.name} to confirm", bucket.name)
    console.click("Delete")
    console.expect_conflict("deleted and created again")
    assert list(bucket.contents()) == ["theirs"]


def test_server_setting_and_its_history_show_a_concurrent_change(server, console):
    mc = client(server)
    mc("admin", "config", "set", ALIAS, "api", "requests_max=101")
    console.goto("/settings")
    form = console.page.locator("form").filter(has_text="requests_max")
    form.locator(".field").filter(has_text="requests_max").locator("input").fill("102")
    mc("admin", "config", "set", ALIAS, "api", "requests_max=103")
    form.get_by_role("button", name="Save", exact=True).click()
    console.expect_conflict("+ requests_max: 103")

    console.goto("/settings/history")
    console.submit("Discard changes")
    console.click("Restore")
    console.before_next("PUT", lambda: mc("admin", "config", "set", ALIAS, "api", "requests_max=104"))
    console.click("Restore")
    console.expect_conflict("requests_max=104")
    assert "requests_max=104" in mc("admin", "config", "get", ALIAS, "api")
