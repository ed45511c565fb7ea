"""Runtime settings, master keys, archives and root's credentials in the browser."""

import pytest
from playwright.sync_api import expect

from harness import PASSWORD, Server, assert_error, free_port
from harness.browser import run_shell
from harness.gateway import with_console
from harness.iam import admin, new_user


@pytest.fixture(scope="module")
def server():
    with with_console(Server(variables={"MINIO_API_REQUESTS_DEADLINE": "42s"})) as running:
        yield running


def export_settings(server):
    return run_shell(server, "sarsen admin config export mystore")


def test_setting_is_validated_saved_and_restored(server, console):
    console.click("Settings", "link")
    expect(console.field("Requests deadline")).to_be_disabled()
    expect(console.field("Requests deadline")).to_have_value("42s")
    console.fill("Stale uploads expiry", "soon")
    console.click("Save")
    expect(console.region("API").get_by_role("alert")).to_contain_text("stale_uploads_expiry")
    expect(console.field("Stale uploads expiry")).to_have_value("soon")
    console.fill("Stale uploads expiry", "48h")
    console.click("Save")
    console.expect_text("Settings saved")
    assert "stale_uploads_expiry=48h" in export_settings(server)

    run_shell(server, "sarsen admin config set mystore api stale_uploads_expiry=72h")
    console.click("History", "link")
    console.page.locator(".card", has_text="48h").get_by_role("button", name="Restore").click()
    console.submit("Restore")
    assert "stale_uploads_expiry=48h" in export_settings(server)


def test_public_access_block_of_the_deployment_is_shown_on_buckets(server, console):
    console.click("Settings", "link")
    console.field("Block public access").select_option("on")
    console.region("Limits").get_by_role("button", name="Save").click()
    console.expect_text("Settings saved")
    console.goto(f"/bucket/access?bucket={server.bucket()}")
    console.expect_text("blocked public access to all buckets")
    expect(console.page.get_by_role("button", name="Add public prefix")).to_be_disabled()


@pytest.mark.slow
def test_editing_a_webhook_keeps_its_secret(server, console):
    console.goto("/settings/audit")
    console.click("Add audit webhook")
    console.fill("Name", "siem")
    console.fill("Endpoint", f"http://127.0.0.1:{free_port()}/audit")
    console.fill("Authentication token", "Bearer hidden")
    assert "hidden" not in console.copy_command()
    console.submit("Save")
    console.select_action("siem", "Edit")
    expect(console.field("Authentication token")).to_have_value("*redacted*")
    console.fill("Batch size", "7")
    console.audit("webhook")
    console.submit("Save")
    settings = export_settings(server)
    assert 'auth_token="Bearer hidden"' in settings and "batch_size=7" in settings
    console.select_action("siem", "Remove")
    console.submit("Remove")
    assert "siem" not in export_settings(server)


@pytest.mark.slow
def test_master_key_is_created_rotated_and_rewrapped(server, console):
    s3, target = server.client(), {"Bucket": server.bucket(), "Key": "file"}
    console.goto("/settings/keys")
    console.click("Create master key")
    console.fill("Key name", "tenant")
    console.submit("Create")
    s3.put_object(**target, Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId="tenant")
    console.select_action("tenant", "Rotate")
    console.submit("Rotate")
    console.click("Re-wrap objects")
    console.submit("Start job")
    expect(console.row("Complete").get_by_role("cell", name="1", exact=True)).to_be_visible()
    assert s3.get_object(**target)["Body"].read() == b"x"


@pytest.mark.slow
def test_exported_archives_restore_a_user_and_a_bucket(server, console):
    (user, s3), bucket = new_user(server, "readwrite"), server.bucket()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    console.goto("/settings/export")
    files = {}
    for title in ("Identities", "Bucket settings", "Server settings"):
        with console.page.expect_download() as download:
            console.region(title).get_by_role("button", name="Export").click()
            if title == "Identities":
                console.fill("Current password", PASSWORD)
                console.submit("Export")
        files[title] = download.value.path()
    s3.delete_bucket(Bucket=bucket)
    admin(server).user_remove(user)
    for title, path in files.items():
        console.region(title).get_by_role("button", name="Import").click()
        console.field("Exported file").set_input_files(path)
        console.submit("Import")
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"


def test_lower_parity_is_saved_only_after_confirmation(server, console):
    console.goto("/settings")
    console.fill("Standard parity", "EC:1")
    save = console.region("Storage class").get_by_role("button", name="Save")
    save.click()
    expect(console.dialog).to_contain_text("from EC:2 to EC:1")
    console.submit("Cancel")
    assert "EC:1" not in export_settings(server)
    save.click()
    console.dialog.get_by_role("textbox").fill("lower tolerance")
    console.submit("Lower parity")
    console.expect_text("Settings saved")
    assert "standard=EC:1" in export_settings(server)


@pytest.mark.slow
def test_root_rotates_the_node_ca_and_its_password(open_console):
    with with_console(Server(drives=1)) as server:
        console = open_console(server.console_url).sign_in()
        console.goto("/settings/security")
        console.click("Rotate node CA")
        console.fill("Current password", PASSWORD)
        console.submit("Rotate")
        console.expect_text("Generation 1")
        console.click("Change root password")
        console.fill("New password", "a-new-root-password")
        console.fill("Repeat new password", "a-new-root-password")
        console.fill("Current password", PASSWORD)
        console.submit("Change password")
        console.expect_text("Sign in again")
        assert_error("SignatureDoesNotMatch", server.client().list_buckets)
        console.sign_in(password="a-new-root-password")


@pytest.mark.slow
def test_root_rotates_the_cluster_secret(open_console):
    with with_console(Server(drives=1)) as server:
        console = open_console(server.console_url).sign_in()
        console.goto("/settings/security")
        console.click("Rotate cluster secret")
        console.fill("New root password", "a-new-root-password")
        console.fill("Repeat new root password", "a-new-root-password")
        console.fill("Current password", PASSWORD)
        console.submit("Rotate")
        console.expect_text("Sign in again")
        assert_error("SignatureDoesNotMatch", server.client().list_buckets)
        console.sign_in(password="a-new-root-password")


def test_migration_tab_shows_the_commands_and_a_live_count(server, console):
    console.click("Settings", "link")
    console.click("Migration", "link")
    expect(console.region("2. Check")).to_contain_text("sarsen migrate --check old mystore")
    s3 = server.client()
    server.bucket(s3)
    count = len(s3.list_buckets()["Buckets"])
    expect(console.region("Stored so far")).to_contain_text(f"Buckets: {count}.", timeout=30_000)
