"""The properties that the console shows for buckets and objects, and its metadata editor."""

import datetime

import pytest
from playwright.sync_api import expect

from harness import wait_until
from harness.browser import run_shell
from harness.gateway import HOST
from harness.object_browser import Bucket, browse, upload


def describe(s3, target):
    """Returns the properties of an object, apart from those that differ for each version."""
    changing = ("ResponseMetadata", "LastModified", "VersionId", "ETag", "Expiration")
    found = {**s3.head_object(**target), **s3.get_object_tagging(**target), **s3.get_object_acl(**target)}
    return {name: value for name, value in found.items() if name not in changing}


def lower_copy_limit(route):
    """Serves a script that copies every object in parts, as the console does above 5 TiB."""
    response = route.fetch(url=route.request.url.replace(HOST, "127.0.0.1"))
    route.fulfill(body=response.text().replace("5*2**40", "0"), content_type="text/javascript")


@pytest.mark.parametrize("bucket", ["whole", pytest.param("in-parts", marks=pytest.mark.slow)])
def test_edit_keeps_all_other_properties(server, console, bucket):
    if bucket == "in-parts":
        console.page.route("**/*.js", lower_copy_limit)
    setup = f"""
        sarsen mb --with-lock mystore/{bucket}
        sarsen ownership set mystore/{bucket} BucketOwnerPreferred
        sarsen anonymous set download mystore/{bucket}/public/
        sarsen ilm rule add --expire-days 90 mystore/{bucket}
        sarsen admin kms key create mystore {bucket}
    """
    run_shell(server, setup)
    s3, target = server.client(), {"Bucket": bucket, "Key": "a b+c"}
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
        SSEKMSKeyId=bucket,
        StorageClass="REDUCED_REDUNDANCY",
        Tagging="a=b",
        WebsiteRedirectLocation="/other",
    )
    before = describe(s3, target)
    badges = "Public readVersionedObject lockLifecycle"
    console.page.reload()
    expect(console.row(bucket)).to_contain_text(badges)
    console.audit("bucket-badges")
    console.click(bucket, "link")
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
    assert ("-" in s3.head_object(**target)["ETag"]) == (bucket == "in-parts")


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


def test_upload_keeps_the_name_and_adds_no_cache_control(server, console, tmp_path):
    (tmp_path / "a\\b").write_text("text")
    bucket = Bucket(server)
    browse(console, bucket)
    console.click("Folder actions")
    upload(console, tmp_path, "Upload folder", "menuitem")
    wait_until("the upload is stored", bucket.contents)
    [key] = bucket.contents()
    assert "CacheControl" not in bucket.s3.head_object(Bucket=bucket.name, Key=key)
    assert key == f"{tmp_path.name}/a\\b"
