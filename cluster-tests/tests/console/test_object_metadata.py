"""The properties that the console shows for buckets and objects, and its metadata editor."""

import datetime

import pytest
from playwright.sync_api import expect

from harness import wait_until
from harness.browser import run_shell
from harness.object_browser import Bucket, browse, upload


def describe(s3, target):
    """Returns the properties of an object, apart from those that differ for each version."""
    changing = ("ResponseMetadata", "LastModified", "VersionId", "ETag", "Expiration")
    found = {**s3.head_object(**target), **s3.get_object_tagging(**target), **s3.get_object_acl(**target)}
    return {name: value for name, value in found.items() if name not in changing}


def test_edit_keeps_all_other_properties(server, console):
    run_shell(
        server,
        """
        sarsen mb --with-lock mystore/records
        sarsen ownership set mystore/records BucketOwnerPreferred
        sarsen anonymous set download mystore/records/public/
        sarsen ilm rule add --expire-days 90 mystore/records
        sarsen admin kms key create mystore records
    """,
    )
    s3, target = server.client(), {"Bucket": "records", "Key": "a b+c"}
    s3.put_object(
        **target,
        Body=b"text",
        ACL="public-read",
        ContentLanguage="de",
        Metadata={"empty": "", "old": "1"},
        ObjectLockLegalHoldStatus="ON",
        ObjectLockMode="GOVERNANCE",
        ObjectLockRetainUntilDate=datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1),
        ServerSideEncryption="aws:kms",
        SSEKMSKeyId="records",
        StorageClass="REDUCED_REDUNDANCY",
        Tagging="a=b",
        WebsiteRedirectLocation="/other",
    )
    before = describe(s3, target)
    badges = "Public readVersionedObject lockLifecycle"
    console.page.reload()
    expect(console.row("records")).to_contain_text(badges)
    console.audit("bucket-badges")
    console.click("records", "link")
    expect(console.page.locator(".path-bar")).to_contain_text(badges)
    console.click("a b+c", "link")
    console.expect_text("Governance until")
    console.expect_text("Legal holdOn")
    console.audit("object-overview")

    console.click("Edit metadata")
    console.fill("Content-Type", "text/plain")
    console.fill("Cache-Control", "max-age=60")
    console.fill("Key of entry 2", "New")
    console.fill("Value of entry 2", "ö")
    console.audit("object-metadata")
    console.submit("Save metadata")
    metadata = {"empty": "", "new": "=?UTF-8?B?w7Y=?="}
    assert describe(s3, target) == {
        **before,
        "ContentType": "text/plain",
        "CacheControl": "max-age=60",
        "Metadata": metadata,
    }
    assert s3.get_object(**target)["Body"].read() == b"text"


@pytest.mark.slow
@pytest.mark.parametrize("changed", ["metadata", "data"])
def test_edit_does_not_overwrite_a_concurrent_change(server, console, changed):
    bucket = Bucket(server, {"k": b"old"})
    browse(console, bucket, key="k")
    console.click("Edit metadata")
    console.fill("Content-Type", "text/mine")

    def overwrite_before_the_copy(route):
        if route.request.method == "PUT":
            bucket.put("k", b"new", ContentType="text/theirs")
        route.continue_()

    if changed == "data":
        console.page.route("**/api/s3?*", overwrite_before_the_copy)
    else:
        bucket.put("k", b"old", ContentType="text/theirs")
    console.click("Save metadata")
    console.expect_text("The object has changed")
    assert bucket.s3.head_object(Bucket=bucket.name, Key="k")["ContentType"] == "text/theirs"


def test_upload_does_not_store_the_cache_control_of_the_browser(server, console):
    bucket = Bucket(server)
    browse(console, bucket)
    upload(console, {"k": b"text"})
    wait_until("the upload is stored", bucket.contents)
    assert "CacheControl" not in bucket.s3.head_object(Bucket=bucket.name, Key="k")
