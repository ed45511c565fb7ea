"""The Space tab of a bucket."""

import re

from playwright.sync_api import expect

from harness.s3 import put, versioned_bucket


def expect_prefixes(console, *names):
    expect(console.page.get_by_role("table", name="Prefixes").get_by_role("link")).to_have_text(list(names))


def test_prefixes_are_sorted_opened_and_lead_to_a_rule(server, console):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    for key, size in ("big/a", 900), ("logs/app/a", 300), ("logs/app/a", 10), ("logs//b", 1), ("top", 5):
        put(s3, bucket, key, bytes(size))
    console.goto(f"/objects?bucket={bucket}")
    console.click("Space by prefix", "link")
    expect_prefixes(console, "big/", "logs/")
    expect(console.row("Directly in this folder")).to_contain_text("5 B")
    console.audit("bucket-space")

    console.click("Noncurrent")
    expect_prefixes(console, "logs/", "big/")
    console.click("logs/", "link")
    expect(console.page).to_have_url(re.compile("sort=noncurrent.*prefix=logs/$"))
    console.page.reload()
    expect_prefixes(console, "app/", "/")

    console.click("Add lifecycle rule for logs/app/")
    expect(console.field("Key prefix")).to_have_value("logs/app/")
    console.fill("Name", "app")
    console.field("Current versions").select_option("date")
    console.fill("Date", "2020-01-01")
    console.click("Preview")
    console.expect_text("Hide behind a delete marker: 1 (10 B)")
    console.submit("Save rule")
    [saved] = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert saved["Filter"] == {"Prefix": "logs/app/"}


def test_limited_list_sums_the_other_prefixes(server, console):
    s3, bucket = server.client(), server.bucket()
    for name, size in ("a", 1), ("b", 30), ("c", 2):
        put(s3, bucket, f"{name}/k", bytes(size))
    console.goto(f"/bucket/space?bucket={bucket}&limit=1")
    expect_prefixes(console, "b/")
    expect(console.row("2 other prefixes")).to_contain_text("3 B")
    console.click("Size")
    expect_prefixes(console, "a/")
    console.click("Show up to 1,000 prefixes", "link")
    expect_prefixes(console, "a/", "c/", "b/")


def test_interrupted_scan_shows_an_error_and_no_total(server, console):
    console.page.route("**/api/admin/prefix-usage?*", lambda route: route.fulfill(body='{"scanned":7}\n'))
    console.goto(f"/bucket/space?bucket={server.bucket()}")
    expect(console.page.get_by_role("alert")).to_contain_text("The scan was interrupted")
    expect(console.page.get_by_text("Total size")).to_have_count(0)
