"""The audit history and the trace in the browser."""

import datetime
import re

from playwright.sync_api import expect

from harness import SECRET, USER, assert_error, wait_until
from harness.audit import find
from harness.iam import new_user
from harness.s3 import versioned_bucket
from harness.sts import assume


def test_search_leads_to_the_history_of_an_object_and_its_undo(server, console):
    bucket, (user, s3) = server.bucket(), new_user(server, "readwrite")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    target = {"Bucket": bucket, "Key": "docs/<b>plan"}
    for data in (b"first", b"second"):
        s3.put_object(**target, Body=data)
    server.client(**assume(server, user, SECRET)).delete_object(**target)
    find(server, 3, bucket=bucket, key=target["Key"])

    console.goto("/activity/audit")
    console.fill("User or access key", user)
    console.field("Kind").select_option("delete")
    console.click("Search")
    expect(console.page).to_have_url(re.compile(f"user={user}&kind=delete"))
    console.page.reload()
    expect(console.field("User or access key")).to_have_value(user)
    expect(console.row("DeleteObject")).to_contain_text(user)
    expect(console.row("PutObject")).to_have_count(0)
    console.audit("audit-search")

    console.click(f"{bucket}/docs/<b>plan", "link")
    history = console.page.get_by_role("list", name="History").get_by_role("listitem")
    expect(history).to_have_count(3)
    console.audit("object-history")
    console.click("Undo last change")
    console.submit("Undo")
    assert s3.get_object(**target)["Body"].read() == b"second"
    history.last.get_by_role("button", name="Restore").click()
    console.submit("Restore")
    assert s3.get_object(**target)["Body"].read() == b"first"
    restores = find(server, 2, bucket=bucket, key=target["Key"], user=USER)
    assert [record["via"] for record in restores] == ["job", "job"]


def test_period_includes_the_second_that_a_record_shows(server, console):
    bucket = server.bucket()
    server.client().put_object(Bucket=bucket, Key="timed")
    [record] = find(server, 1, bucket=bucket, key="timed")
    shown = datetime.datetime.fromisoformat(record["time"]).astimezone().strftime("%Y-%m-%dT%H:%M:%S")
    console.goto(f"/activity/audit?bucket={bucket}")
    for label in "From", "Until":
        console.fill(label, shown.removesuffix(":00"))
    console.click("Search")
    expect(console.page).to_have_url(re.compile("until="))
    console.page.reload()
    expect(console.row("PutObject")).to_contain_text("timed")


def test_history_offers_no_restore_of_the_current_or_a_removed_version(server, console):
    s3 = server.client()
    target = {"Bucket": versioned_bucket(server, s3), "Key": "k"}
    versions = [s3.put_object(**target)["VersionId"] for _ in range(3)]
    s3.delete_object(**target, VersionId=versions[1])
    find(server, 4, bucket=target["Bucket"], key="k")
    console.goto(f"/objects?bucket={target['Bucket']}&key=k&tab=history")
    history = console.page.get_by_role("list", name="History").get_by_role("listitem")
    expect(history.last.get_by_role("button", name="Restore")).to_be_visible()
    expect(history.get_by_role("button", name="Restore")).to_have_count(1)


def test_denial_leads_to_explain_and_the_chain_verifies(server, console):
    bucket, (user, s3) = server.bucket(), new_user(server)
    assert_error("AccessDenied", s3.get_object, Bucket=bucket, Key="secret")
    find(server, 1, bucket=bucket, kind="denied")
    console.goto(f"/activity/audit?bucket={bucket}&kind=denied")
    console.click("Verify")
    console.expect_text("The audit history is intact")
    console.page.keyboard.press("Escape")
    console.click("Explain", "link")
    expect(console.page).to_have_url(re.compile(f"identity/explain.user={user}&action=s3%3AGetObject"))
    expect(console.field("Object key or prefix")).to_have_value("secret")


def test_trace_names_the_user_of_a_session_filters_by_id_and_error_and_shows_gaps(server, console):
    bucket, user = server.bucket(), new_user(server)[0]
    session, ids = assume(server, user, SECRET), []
    console.goto("/activity/trace")

    def is_traced():
        ids.append(server.signed_request("GET", f"/{bucket}/traced", **session)[1]["x-amz-request-id"])
        return console.row(f"/{bucket}/traced").count()

    wait_until("the request is traced", is_traced, 60)
    rows = console.row(f"/{bucket}/traced")
    console.fill("Filter operations", "AccessDenied")
    expect(rows.first).to_contain_text(user)
    console.fill("Filter operations", ids[-1])
    expect(rows).to_have_count(1)
    console.click("Pause")
    console.click("Resume")
    console.expect_text("This trace has gaps")
