"""The usage history and tag quotas in the browser."""

import pytest
from playwright.sync_api import expect

from harness import SECRET, Server, wait_until
from harness.admin_api import admin_request
from harness.gateway import with_console
from harness.iam import new_user


@pytest.fixture(scope="module")
def server():
    with with_console(Server(1, variables={"SARSEN_USAGE_HISTORY": "on"})) as running:
        yield running


def test_usage_is_charted_and_downloaded_and_a_user_sees_only_their_own(server, console, open_console):
    (ann, s3), (_, other) = new_user(server, "readwrite"), new_user(server, "readwrite")
    own, foreign = server.bucket(s3), server.bucket(other)
    s3.put_object(Bucket=own, Key="k", Body=bytes(2048))

    def sizes():
        return [row["averageBytes"] for row in admin_request(server, "GET", "usage/report")["rows"]]

    wait_until("the sample has both buckets", lambda: sizes() == [2048, 0])
    console.click("Usage", "link")
    expect(console.row(foreign)).to_be_visible()
    console.click(own, "link")
    expect(console.region("Stored data")).to_contain_text("2.0 KiB")
    console.click("13 months")
    expect(console.region("Stored data")).to_contain_text("2.0 KiB")
    console.audit("usage")
    with console.page.expect_download() as download:
        console.click("Download CSV")
    assert f'"{own}"' in download.value.path().read_text()

    tenant = open_console(server.console_url).sign_in(ann, SECRET)
    tenant.click("Usage", "link")
    expect(tenant.row(own)).to_be_visible()
    expect(tenant.row(foreign)).to_have_count(0)


def test_tag_quota_is_added_shown_as_full_and_removed(server, console):
    s3, bucket = server.client(), server.bucket()
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "team", "Value": "web"}]})
    s3.put_object(Bucket=bucket, Key="k")
    console.goto("/usage")
    console.click("Add tag quota")
    console.page.get_by_label("Tag", exact=True).fill("team=web")
    console.page.get_by_label("Size limit in GiB").fill("1.5")
    console.page.get_by_label("Object limit").fill("1")
    console.click("Save quota")
    expect(console.row("team=web")).to_contain_text("of 1.5 GiB")

    def count_objects():
        return (admin_request(server, "GET", "tag-quotas")[0].get("used") or {}).get("objects")

    wait_until("the object is counted", count_objects, 60)
    console.page.reload()
    expect(console.row("team=web")).to_contain_text("Full: 1 of 1")
    console.click("Remove the quota of team=web")
    console.click("Remove quota")
    console.expect_text("No tag has a quota")
