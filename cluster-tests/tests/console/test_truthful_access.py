"""What the console claims about access, links, websites and deliveries, and what it offers."""

import json

import pytest
from playwright.sync_api import expect

from harness import SECRET, Server, wait_until
from harness.admin_api import admin_request
from harness.advisor import findings
from harness.browser import run_shell
from harness.cli import ALIAS, client
from harness.events import Receiver, event_rule, put_event_rules
from harness.gateway import Gateway, with_console
from harness.iam import admin, new_policy, new_user, policy, statement
from harness.object_browser import Bucket, browse, choose, expect_listing
from harness.object_lock import locked_bucket, set_default
from harness.replication import add_rule, wait_idle
from harness.tenants import Tenant
from harness.website import INDEX, Site, with_websites


@pytest.fixture(scope="module")
def receiver():
    with Receiver("truth") as running:
        yield running


@pytest.fixture(scope="module")
def server(receiver):
    with with_websites(with_console(Server(variables=receiver.variables()))) as running:
        yield running


@pytest.fixture
def sign_in(server, open_console):
    return lambda user: open_console(server.console_url).sign_in(user, SECRET)


def set_policy(server, bucket, *statements):
    server.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy(*statements)))


def expect_no_button(console, name):
    expect(console.active.get_by_role("button", name=name, exact=True)).to_have_count(0)


def test_who_has_access_includes_patterns_exceptions_and_conditions(server, console):
    bucket = server.bucket()

    def reader(*statements):
        return new_user(server, new_policy(server, *statements))[0]

    def read(effect, keys, **fields):
        return statement(effect, "s3:GetObject", f"{bucket}/{keys}", **fields)

    texts = reader(read("Allow", "*.txt"))
    most = reader(read("Allow", "*"), read("Deny", "secret/*"))
    docs = reader(read("Allow", "docs/*"), read("Deny", "*.key"))
    office = reader(read("Allow", "*", Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}))
    console.goto(f"/bucket/access?bucket={bucket}")

    def expect_reads(user, *rows):
        found = console.page.get_by_role("row").filter(has=console.page.get_by_role("link", name=user, exact=True))
        expect(found).to_have_text([f"{user}{keys}No{verdict}NoNo" for keys, verdict in rows])

    expect_reads(texts, ("*.txt", "Yes"))
    expect_reads(most, ("Whole bucket", "Partly"), ("secret/", "No"))
    expect_reads(docs, ("docs/", "Partly"), ("docs/*.key", "No"))
    expect_reads(office, ("Whole bucket", "Conditional"))
    console.audit("bucket-access-exceptions")
    listed = run_shell(server, f"sarsen admin access list mystore/{bucket}")
    assert f"{bucket}/ (read with exceptions)" in listed and f"{bucket}/secret/ (no access)" in listed

    set_policy(server, bucket, read("Allow", "*.css", Principal="*"))
    console.page.reload()
    expect(console.row("Anonymous")).to_have_text("Anonymous*.cssNoYesNoNo")


def test_link_to_a_deleted_file_is_refused_listed_and_explained(server, console, open_console):
    bucket = Bucket(server, {"gone": b"", "renamed": b"", "dir/a": b"", "dir/b": b""})
    gateway = Gateway(server).sign_in()

    def share(kind, key):
        request = {"kind": kind, "bucket": bucket.name, "key": key, "expiresSecs": 3600}
        return f"{server.console_url}s/{gateway.post('api/admin/share-links', json=request).json()['token']}"

    file_link, folder_link = share("object", "renamed"), share("folder", "dir/")
    recipient = open_console(server.console_url)
    recipient.page.goto(folder_link)
    expect_listing(recipient, "a", "b")
    browse(console, bucket)
    choose(console, "Actions for gone", "Share")
    for key in "gone", "renamed", "dir/a":
        bucket.s3.delete_object(Bucket=bucket.name, Key=key)
    console.click("Create link")
    expect(console.dialog.get_by_role("alert")).to_contain_text("does not exist")
    console.submit("Cancel")

    console.goto("/links")
    expect(console.row(f"{bucket.name}/renamed")).to_contain_text("Object is missing")
    expect(console.row(f"{bucket.name}/dir/")).to_contain_text("Browse")
    expect(console.row(f"{bucket.name}/gone")).to_have_count(0)
    assert "(the object does not exist)" in run_shell(server, "sarsen share link list mystore")

    recipient.click("a", "link")
    recipient.expect_text("The download failed")
    recipient.page.goto(file_link)
    recipient.expect_text("This file is no longer available")
    recipient.audit("shared-missing")

    # Whether an object exists is not revealed to an administrator who may not read it.
    actions = ["admin:ListServiceAccounts", "admin:ListUsers", "admin:GetUser", "admin:GetPolicy"]
    auditor, _ = new_user(server, new_policy(server, {"Effect": "Allow", "Action": actions}))
    links = admin_request(server, "GET", "share-links", query="all=true", user=auditor, secret=SECRET)["links"]
    assert {link["state"] for link in links} == {"unknown"}

    set_policy(server, bucket.name, statement("Deny", "s3:GetObject", f"{bucket.name}/dir/*", Principal="*"))
    console.page.reload()
    expect(console.row(f"{bucket.name}/dir/")).to_contain_text("Access is denied")


def test_website_that_visitors_cannot_read_does_not_look_ready(server, console):
    site = Site(server, "index.html", ErrorDocument={"Key": "404.html"})
    bucket = site.bucket
    console.goto(f"/bucket/website?bucket={bucket}")
    console.expect_text("Visitors cannot read the error document 404.html")
    expect(console.page.get_by_text("the index document index.html")).to_have_count(0)

    site.s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True})
    console.page.reload()
    console.expect_text("public access block denies anonymous requests")
    expect_no_button(console, "Allow public reads")

    site.s3.delete_public_access_block(Bucket=bucket)
    set_policy(server, bucket, statement("Allow", "s3:GetObject", f"{bucket}/other/*", Principal="*"))
    console.page.reload()
    console.expect_text("Visitors cannot read the index document index.html")
    assert site.visit().status == 403
    console.click("Allow public reads")
    console.submit("Make public")
    expect(console.page.get_by_text("the index document index.html")).to_have_count(0)
    assert site.visit().status == 200
    stranger = Gateway(server).sign_in(new_user(server)[0], SECRET)
    assert stranger.get(f"api/website?bucket={bucket}").status_code == 403


def test_owner_sees_failing_replication_and_an_offline_event_target(server, receiver, sign_in):
    owner = Tenant(server)
    bucket, console = owner.bucket, sign_in(owner.name)
    versioning = {"VersioningConfiguration": {"Status": "Enabled"}}
    owner.s3.put_bucket_versioning(Bucket=bucket, **versioning)
    with Server(1) as target:
        replica = target.bucket()
        target.client().put_bucket_versioning(Bucket=replica, **versioning)
        add_rule(server, bucket, target, replica, "--id=offsite")
        wait_idle(server, bucket)
        console.goto(f"/bucket/replication?bucket={bucket}")
        expect(console.row("offsite")).to_contain_text("Enabled")
    owner.s3.put_object(Bucket=bucket, Key="a")
    expect(console.row("offsite")).to_contain_text("Failing", timeout=90_000)
    console.click("General", "link")
    console.expect_text("Replication requires it")
    expect_no_button(console, "Suspend versioning")

    put_event_rules(server.client(), bucket, event_rule(receiver.arn))
    console.click("Events", "link")
    expect(console.row(receiver.arn)).to_contain_text("Online")
    receiver.is_up = False
    owner.s3.put_object(Bucket=bucket, Key="b")
    expect(console.row(receiver.arn)).to_contain_text("Offline", timeout=60_000)
    assert "Target: " in run_shell(server, f"sarsen event ls --status mystore/{bucket}")
    receiver.is_up = True
    status = admin_request(server, "GET", "events/bucket", query=f"bucket={bucket}", **owner.credentials)
    assert status.keys() == {"targets", "isIncomplete"}
    admin_request(server, "GET", "events/bucket", query=f"bucket={server.bucket()}", code=403, **owner.credentials)


def test_maximum_retention_names_the_buckets_whose_uploads_it_stops(server, console):
    bucket = locked_bucket(server)
    set_default(server.client(), bucket, Mode="GOVERNANCE", Days=90)
    try:
        console.goto("/settings")
        console.fill("Maximum retention", "30d")
        save = console.region("Limits").get_by_role("button", name="Save")
        save.click()
        expect(console.dialog).to_contain_text(bucket)
        console.submit("Cancel")
        expect(console.page.get_by_role("alert")).to_contain_text("was not saved")
        expect(console.page.get_by_role("alert")).not_to_contain_text("--force")
        assert admin_request(server, "GET", "whoami")["maxRetention"] is None
        save.click()
        console.submit("Stop uploads")
        console.expect_text("Settings saved")

        console.goto(f"/bucket/general?bucket={bucket}")
        console.expect_text("Uploads fail, because this deployment allows at most 30d")
        console.expect_text("Object lock requires it")
        expect_no_button(console, "Suspend versioning")
        expect_no_button(console, "Edit exclusions")
        code, _, stderr = client(server).run("admin", "config", "set", ALIAS, "limits", "max_retention=20d")
        assert code == 0 and bucket in stderr
    finally:
        admin(server).config_reset("limits")


def test_mistyped_patterns_are_not_saved_and_other_clients_are_warned(server, console):
    s3, bucket = server.client(), server.bucket()

    def open_tab(name):
        """Leaves the unsaved form in its own browser tab."""
        console.page = console.context.new_page()
        console.goto(f"/bucket/{name}?bucket={bucket}")

    def expect_refused(label, value, button, problem):
        console.fill(label, value)
        console.expect_text(problem)
        assert not console.field(label).evaluate("(input) => input.validity.valid")
        console.click(button)

    console.goto(f"/bucket/access?bucket={bucket}")
    console.click("Add public prefix")
    expect_refused("Prefix", "pub/*", "Make public", "Remove the asterisk")
    console.submit("Cancel")
    open_tab("website")
    console.field("Hosting").select_option("serve")
    expect_refused("Error document", "/404.html", "Save website", "Remove the leading slash")
    open_tab("cors")
    console.click("Add rule")
    expect_refused("Allowed origins", "http://app.test/", "Save CORS rules", "matches no request")
    for name in "policy", "website", "cors":
        assert server.signed_request("GET", f"/{bucket}", query=name)[0] == 404, name

    # AWS accepts these.
    rule = {"AllowedOrigins": ["http://app.test/"], "AllowedMethods": ["GET"]}
    expiry = {"ID": "a", "Status": "Enabled", "Filter": {"Prefix": "tmp/*"}, "Expiration": {"Days": 1}}
    for response in (
        s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]}),
        s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={**INDEX, "ErrorDocument": {"Key": "/404.html"}}),
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [expiry]}),
    ):
        assert "x-sarsen-warning" in response["ResponseMetadata"]["HTTPHeaders"]
    code, _, stderr = client(server).run("website", "set", "--error", "/404.html", f"{ALIAS}/{bucket}")
    assert code == 0 and "starts with a slash" in stderr

    open_tab("website")
    console.fill("Index document", "home.html")
    console.click("Save website")
    expect(console.page.get_by_role("alert")).to_contain_text("starts with a slash")


def test_controls_that_cannot_work_are_not_offered(server, console, sign_in):
    plain, versioned = Bucket(server, {"k": b""}), Bucket(server, {"k": b""}, versioned=True)
    browse(console, versioned)
    console.click("Actions for k")
    expect(console.page.get_by_role("menuitem", name="Restore to a time")).to_be_visible()
    console.page.keyboard.press("Escape")
    browse(console, plain)
    expect(console.page.locator(".path-bar")).to_contain_text(plain.name)
    console.click("Folder actions")
    expect(console.page.get_by_role("menuitem", name="Calculate size")).to_be_visible()
    expect(console.page.get_by_role("menuitem", name="Restore to a time")).to_have_count(0)
    console.page.keyboard.press("Escape")
    expect_no_button(console, "Show deleted")

    console.goto("/objects?bucket=no-such-bucket")
    console.expect_text("NoSuchBucket")
    expect_no_button(console, "Upload")

    admin(server).policy_add("writeonly", policy=policy(statement("Allow", "s3:PutObject", "none/*")))
    console.goto("/identity/policies")
    console.click("Actions for readwrite")
    expect(console.page.get_by_role("menuitem")).to_have_text(["Duplicate"])
    console.page.keyboard.press("Escape")
    console.select_action("writeonly", "Reset")
    console.submit("Reset")
    assert not any(admin_request(server, "GET", "built-in-policies").values())

    console.goto("/cluster/layout")
    console.click("Plan a change")
    console.click("Show plan")
    console.expect_text("Nothing to apply")
    expect_no_button(console, "Apply")

    name = versioned.name
    actions = ["s3:ListBucket", "s3:GetObject", "s3:PutObject", "s3:DeleteObject"]
    user = sign_in(new_user(server, new_policy(server, statement("Allow", actions, name, f"{name}/*")))[0])
    expect(user.row(name)).to_be_visible()
    expect(user.field(f"Settings of {name}")).to_have_count(0)
    browse(user, versioned)
    choose(user, "Actions for k", "Delete")
    expect(user.dialog.get_by_role("button", name="Delete", exact=True)).to_be_enabled()
    expect(user.dialog.get_by_role("checkbox")).to_have_count(0)


def test_user_of_one_prefix_is_offered_restore_only_with_versioning(server, sign_in):
    plain, versioned = (Bucket(server, {"own/k": b""}, versioned=flag) for flag in (False, True))
    own = {"StringLike": {"s3:prefix": "own/*"}}
    grants = [
        statement("Allow", ["s3:ListBucket", "s3:ListBucketVersions"], plain.name, versioned.name, Condition=own),
        statement("Allow", "s3:*", f"{plain.name}/own/*", f"{versioned.name}/own/*"),
    ]
    console = sign_in(new_user(server, new_policy(server, *grants))[0])
    for bucket, count in (plain, 0), (versioned, 1):
        with console.page.expect_response("**/bulk-jobs/preview*"):
            browse(console, bucket, prefix="own/")
        console.click("Folder actions")
        expect(console.page.get_by_role("menuitem", name="Calculate size")).to_be_visible()
        expect(console.page.get_by_role("menuitem", name="Restore to a time")).to_have_count(count)
        console.page.keyboard.press("Escape")


def test_messages_name_the_cause_in_the_terms_of_the_console(server, console):
    console.goto("/identity/users")
    console.click("Create user")
    console.fill("User name", "a,b,c")
    console.fill("Password", SECRET)
    console.field("User name").press("Enter")
    expect(console.dialog.get_by_role("alert")).to_contain_text("The user name is invalid")
    console.submit("Cancel")

    console.goto("/cluster/layout")
    console.click("Plan a change")
    console.fill("Parity", "1")
    console.click("Show plan")
    expect(console.dialog.get_by_role("alert")).to_contain_text('"Parity" needs a "New width"')
    console.submit("Cancel")

    bucket = Bucket(server, {"k": b""})
    bucket.s3.put_public_access_block(Bucket=bucket.name, PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
    console.goto(f"/bucket/access?bucket={bucket.name}")
    console.click("Add public prefix")
    console.click("Make public")
    expect(console.dialog.get_by_role("alert")).to_contain_text("BlockPublicPolicy")
    expect(console.dialog.get_by_role("alert")).not_to_contain_text("administrator")
    console.submit("Cancel")

    browse(console, bucket)
    expect_listing(console, "k")
    admin_request(server, "PUT", "rate-limits", b'{"requests": 1}', query=f"bucket={bucket.name}")
    gateway = Gateway(server).sign_in()
    responses = (gateway.head(f"api/s3?bucket={bucket.name}&key=k") for _ in range(200))
    rejected = next(response for response in responses if response.status_code == 503)
    # The limit refills while a request is on its way, so the browser gets the recorded response.
    limited = {"status": 503, "headers": {"x-minio-error-code": rejected.headers["x-minio-error-code"]}}
    console.page.route(
        "**/api/s3?*", lambda route: route.fulfill(**limited) if route.request.method == "HEAD" else route.fallback()
    )
    choose(console, "Actions for k", "Download")
    expect(console.dialog.get_by_role("alert")).to_contain_text("rate limit")
    expect(console.dialog.get_by_role("alert")).not_to_contain_text("health")


@pytest.mark.slow
def test_rate_limit_is_no_finding_about_the_cluster(server):
    bucket = server.bucket()
    admin_request(server, "PUT", "rate-limits", b'{"requests": 1}', query=f"bucket={bucket}")

    def is_sampled():
        for _ in range(20):
            server.signed_request("HEAD", f"/{bucket}")
        series = admin_request(server, "GET", "metrics-history", query="seconds=60")["series"]
        return sum(rate or 0 for rate in series["rateLimited"]) > 5

    wait_until("the rejections are sampled", is_sampled, 60)
    assert "requests-failing" not in findings(server)
