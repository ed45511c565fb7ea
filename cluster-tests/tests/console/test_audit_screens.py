"""The audit history and the trace in the browser."""

import re

from playwright.sync_api import expect

from harness import SECRET, USER, assert_error, wait_until
from harness.audit import find
from harness.iam import new_user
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
