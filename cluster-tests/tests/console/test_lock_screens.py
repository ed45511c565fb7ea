"""Object lock in the browser. Effects are checked through S3."""

import datetime

from playwright.sync_api import expect

from harness.object_lock import assert_protected, put_version


def test_locked_bucket_is_created_and_its_versions_are_protected(server, console):
    s3, bucket = server.client(), f"{server.bucket()}-locked"
    console.click("Create bucket")
    console.fill("Bucket name", bucket)
    console.click("Enable object lock", "checkbox")
    console.submit("Create")

    console.goto(f"/bucket?bucket={bucket}")
    console.click("Change default retention")
    console.field("Retention mode").select_option("GOVERNANCE")
    console.fill("Retention period", "2")
    console.field("Period unit").select_option("Years")
    console.audit("bucket-default-retention")
    console.submit("Save")
    console.expect_text("Governance for 2 years")
    version = put_version(s3, bucket)
    assert_protected(s3, version, bypass=False)

    console.goto(f"/objects?bucket={bucket}&key=k&tab=lock")
    console.expect_text("Governance until")
    console.click("Place legal hold")
    console.submit("Place")
    assert s3.get_object_legal_hold(**version)["LegalHold"] == {"Status": "ON"}
    console.audit("object-lock")

    console.click("Change retention")
    console.field("Retention mode").select_option("COMPLIANCE")
    console.fill("Retention period", "100")
    console.field("Period unit").select_option("Years")
    expect(console.dialog.get_by_role("status").first).to_contain_text(str(datetime.date.today().year + 100))
    expect(console.dialog.get_by_role("button", name="Save retention")).to_be_disabled()
    console.field("Period unit").select_option("Days")
    console.fill("Type compliance to confirm", "compliance")
    console.audit("compliance-retention")
    console.click("Save retention")
    expect(console.dialog.get_by_role("alert")).to_contain_text("protected by object lock")
    console.click("Bypass governance", "checkbox")
    console.submit("Save retention")
    console.expect_text("Compliance until")
    console.click("Lift legal hold")
    console.submit("Lift")
    assert s3.get_object_legal_hold(**version)["LegalHold"] == {"Status": "OFF"}
    assert_protected(s3, version)
