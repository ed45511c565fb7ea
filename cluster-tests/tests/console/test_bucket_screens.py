"""Bucket settings in the browser. Effects are checked through S3."""

import json

import pytest
from playwright.sync_api import expect

from harness import MIB, assert_error, wait_until
from harness.browser import run_shell
from harness.cli import client_and_bucket
from harness.iam import new_user, policy, statement
from harness.lifecycle import EXPIRY_SECONDS, PAST, put_rules, rule
from harness.s3 import list_keys, versioned_bucket


def test_general_settings_take_effect(server, console):
    s3, bucket = server.client(), server.bucket()
    console.goto(f"/bucket?bucket={bucket}")
    console.click("Enable versioning")
    console.submit("Enable")
    console.fill("Size limit", "1")
    console.fill("Object limit", "500")
    console.field("Unit").select_option(label="MiB")
    console.field("Encryption").select_option("aws:kms")
    console.fill("Master key", "sarsen-default")
    console.click("Add tag")
    console.fill("Key of tag 1", "team")
    console.fill("Value of tag 1", "design")
    for setting in ("quota", "encryption", "tags"):
        console.click(f"Save {setting}")
        console.expect_text(f"{setting} saved")
    console.page.reload()
    expect(console.field("Size limit")).to_have_value("1")
    expect(console.field("Object limit")).to_have_value("500")
    expect(console.field("Encryption")).to_have_value("aws:kms")
    console.audit("bucket-general")

    written = s3.put_object(Bucket=bucket, Key="small", Body=b"x")
    assert written["ServerSideEncryption"] == "aws:kms" and written["VersionId"] != "null"
    assert_error("XMinioAdminBucketQuotaExceeded", s3.put_object, Bucket=bucket, Key="large", Body=bytes(MIB + 1))
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "team", "Value": "design"}]

    console.click("Delete bucket")
    console.fill(f"Type {bucket} to confirm", bucket)
    console.click("Delete")
    expect(console.dialog.get_by_role("alert")).to_contain_text("not empty")
    console.click("Also delete all objects and versions", "checkbox")
    console.submit("Delete")
    assert_error("NoSuchBucket", s3.list_objects_v2, Bucket=bucket)


def test_versioning_exclusions_take_effect(server, console):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    console.goto(f"/bucket?bucket={bucket}")
    console.click("Edit exclusions")
    console.fill("Excluded prefixes", "tmp/\n\na&b/\n")
    console.click("Exclude keys that end with a slash", "checkbox")
    console.submit("Save exclusions")
    console.expect_text("No versions are kept of: tmp/, a&b/, folder markers")
    for key, is_versioned in [("a&b/k", False), ("folder/", False), ("k", True)]:
        assert (s3.put_object(Bucket=bucket, Key=key).get("VersionId", "null") != "null") == is_versioned, key


def test_public_prefix_exposes_only_that_prefix_and_keeps_other_statements(server, console):
    s3, bucket = server.client(), server.bucket()
    user, _ = new_user(server, "readwrite")
    for key in ("assets/logo", "private"):
        s3.put_object(Bucket=bucket, Key=key)
    original = policy(statement("Deny", ["s3:DeleteObject"], f"{bucket}/*", Principal={"AWS": ["*"]}))
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(original))

    def anonymous_statuses():
        return [server.raw_request("GET", f"/{bucket}{path}")[0] for path in ("/assets/logo", "/private", "")]

    console.page.reload()
    # Four clicks from the first page.
    console.row(bucket).get_by_role("link", name="Settings").click()
    console.click("Access", "link")
    console.click("Add public prefix")
    console.fill("Prefix", "assets/")
    console.submit("Make public")
    assert anonymous_statuses() == [200, 403, 403]
    expect(console.row("Anonymous")).to_contain_text("assets/")
    expect(console.row(user).first).to_contain_text("Whole bucket")
    console.audit("bucket-access")

    console.click(f"Remove the rule for {bucket}/assets/*")
    console.submit("Remove")
    assert anonymous_statuses() == [403, 403, 403]
    assert json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"]) == original
    console.click("Policy", "link")
    console.click("Remove statement 1")
    console.click("Review and save")
    console.submit("Save policy")
    assert_error("NoSuchBucketPolicy", s3.get_bucket_policy, Bucket=bucket)


def test_connect_creates_a_key_for_one_bucket(server, console):
    bucket, other = server.bucket(), server.bucket()
    console.page.reload()
    # Three clicks from the first page.
    console.click(bucket, "link")
    console.click("Connect")
    console.click("Create access key")
    s3 = server.client(secret=console.field("Secret key").input_value(), user=console.field("Access key").input_value())
    console.audit("connect")
    s3.put_object(Bucket=bucket, Key="file")
    assert_error("AccessDenied", s3.put_object, Bucket=other, Key="file")
    assert_error("AccessDenied", s3.delete_bucket_policy, Bucket=bucket)


@pytest.mark.slow
@pytest.mark.parametrize("access", ["Read only", "Upload only"])
def test_connect_snippets_run_unchanged(server, open_console, access):
    # The snippets use the host of the page, which the clients must be able to resolve.
    console = open_console(f"http://127.0.0.1:{server.console_port}/").sign_in()
    s3, bucket = server.client(), server.bucket()
    target = {"Bucket": bucket, "Key": "my files/file.txt"}
    s3.put_object(**target)
    console.goto(f"/bucket?bucket={bucket}")
    console.click("Connect")
    console.field("Access").select_option(label=access)
    console.fill("Prefix", "my files/")
    console.click("Create access key")
    for client in ("aws", "sarsen", "rclone", "boto3"):
        console.click(client)
        snippet = console.field("Snippet").locator("pre").inner_text()
        script = f"python <<'END'\n{snippet}\nEND" if client == "boto3" else snippet
        output = run_shell(server, f"printf {client} > file.txt\n{script}")
        if access == "Read only":
            assert "file.txt" in output, client
        else:
            assert s3.get_object(**target)["Body"].read() == client.encode()


@pytest.mark.slow
def test_lifecycle_rule_is_previewed_before_it_is_saved(server, console):
    s3, bucket = server.client(), server.bucket()
    conditions = {"And": {"Prefix": "<&", "Tags": [{"Key": "a", "Value": ""}], "ObjectSizeGreaterThan": 0}}
    noncurrent = {"NoncurrentDays": 2, "NewerNoncurrentVersions": 3}
    other = rule("other", conditions, Expiration={"Days": 9}, NoncurrentVersionExpiration=noncurrent)
    put_rules(s3, bucket, other)
    for key in ("kept", "tmp/a"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")

    def rules():
        return s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]

    console.goto(f"/bucket/lifecycle?bucket={bucket}")
    console.click("Add rule")
    console.fill("Name", "scratch")
    console.fill("Key prefix", "tmp/")
    console.field("Current versions").select_option("date")
    console.fill("Date", "2020-01-01")
    console.audit("bucket-lifecycle-rule")
    console.click("Preview")
    console.expect_text("1 change would start at once")
    expect(console.row("tmp/a")).to_contain_text("Delete permanently")
    console.audit("bucket-lifecycle-preview")
    assert "1 of 1" in run_shell(server, f"{console.copy_command()} --dry-run")
    assert (rules(), list_keys(s3, bucket)) == ([other], ["kept", "tmp/a"])

    console.submit("Save rule")
    assert rules() == [other, rule("scratch", {"Prefix": "tmp/"}, Expiration={"Date": PAST})]
    wait_until("tmp/a expires", lambda: list_keys(s3, bucket) == ["kept"], EXPIRY_SECONDS)
    console.audit("bucket-lifecycle")
    console.click("Edit other")
    console.click("Enabled", "checkbox")
    console.click("Preview")
    console.submit("Save rule")
    console.click("Remove scratch")
    console.submit("Remove rule")
    assert rules() == [{**other, "Status": "Disabled"}]


def test_editing_a_lifecycle_rule_keeps_its_actions_for_all_versions(server, console):
    mc, bucket, path = client_and_bucket(server)
    flags = "--id all --expire-days 3 --expire-all-object-versions --purge-deleted-days 2"
    mc("ilm", "rule", "add", path, *flags.split())
    console.goto(f"/bucket/lifecycle?bucket={bucket}")
    console.click("Edit all")
    console.fill("Days", "4")
    console.click("Preview")
    console.submit("Save rule")
    console.expect_text("Delete all versions after 4 days")
    console.expect_text("Delete all versions of deleted objects after 2 days")


def test_incomplete_upload_is_aborted(server, console):
    s3, bucket = server.client(), server.bucket()
    for key in ("a b+c%/../d", "kept"):
        s3.create_multipart_upload(Bucket=bucket, Key=key)
    console.goto(f"/bucket/uploads?bucket={bucket}")
    console.click("Abort a b+c%/../d")
    console.submit("Abort upload")
    assert [upload["Key"] for upload in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == ["kept"]


def test_cors_rules_saved_in_the_console_control_what_a_page_may_do(server, console, browser):
    s3, bucket = server.client(signature_version="s3v4"), server.bucket()
    allowed, other = (f"http://{name}.test:{server.port}" for name in ("app", "other"))
    console.goto(f"/bucket/cors?bucket={bucket}")
    console.click("Add rule")
    console.fill("Allowed origins", allowed)
    console.field("PUT").check()
    console.fill("Exposed headers", "ETag")
    console.click("Save CORS rules")
    console.expect_text("CORS rules saved")
    console.audit("bucket-cors")

    def fetch(origin, method):
        """Returns the ETag that a page on `origin` can read, or the name of its error."""
        url = s3.generate_presigned_url(f"{method.lower()}_object", {"Bucket": bucket, "Key": "k"})
        page.goto(f"{origin}/{bucket}/page")
        script = "([url, method]) => fetch(url, {method}).then(r => r.headers.get('etag'), e => e.name)"
        return page.evaluate(script, [url, method])

    with browser.new_page() as page:
        assert fetch(other, "PUT") == "TypeError"
        assert_error("404", s3.head_object, Bucket=bucket, Key="k")
        assert fetch(allowed, "PUT") == fetch(allowed, "GET") == s3.head_object(Bucket=bucket, Key="k")["ETag"]
        assert fetch(other, "GET") == fetch(allowed, "DELETE") == "TypeError"
        s3.head_object(Bucket=bucket, Key="k")


def test_website_tab_reports_that_the_listener_is_off(server, console):
    console.goto(f"/bucket/website?bucket={server.bucket()}")
    console.expect_text("This server does not serve websites")


def test_acls_publish_a_listing_and_an_object(server, console):
    bucket = server.bucket()
    server.client().put_object(Bucket=bucket, Key="k")

    def change(label, acl, key):
        console.click(label)
        console.submit(label)
        console.expect_text(f"ACL: {acl}")
        return server.raw_request("GET", f"/{bucket}/{key}")[0]

    console.goto(f"/bucket/access?bucket={bucket}")
    console.field("Object ownership").select_option("BucketOwnerPreferred")
    console.click("Save ownership")
    console.expect_text("Objects can be public")
    assert change("Make listing public", "public-read", "") == 200
    console.audit("bucket-acl")
    console.goto(f"/objects?bucket={bucket}&key=k")
    assert change("Make public", "public-read", "k") == 200
    console.audit("object-acl")
    assert change("Make private", "private", "k") == 403


def test_access_restrictions_take_effect(server, console):
    s3, bucket = server.client(), server.bucket()
    console.goto(f"/bucket/access?bucket={bucket}")
    console.field("Reject public bucket policies").check()
    console.click("Save public access block")
    console.expect_text("Public access block saved")
    console.field("Object ownership").select_option("BucketOwnerEnforced")
    console.click("Save ownership")
    console.expect_text("Ownership saved")
    assert s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]["BlockPublicPolicy"]
    assert_error("AccessControlListNotSupported", s3.put_object, Bucket=bucket, Key="k", ACL="public-read")
