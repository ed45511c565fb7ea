"""The console with TLS: encrypted objects, websites, and share links behind a proxy."""

import json

import pytest
from playwright.sync_api import expect

from harness import Server, free_port
from harness.encryption import KEY, connect, new_tls_server, sse_c_params
from harness.gateway import HOST, with_console
from harness.iam import policy, statement
from harness.nginx import run_nginx
from harness.object_browser import Bucket, browse, choose, download, expect_listing, unzip, upload
from harness.tls import install_certificate
from harness.website import INDEX, with_websites

NGINX_CONFIG = """
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate {home}/public.crt;
        ssl_certificate_key {home}/private.key;
        location / {{
            proxy_pass http://127.0.0.1:{console_port};
            proxy_http_version 1.1;
            proxy_set_header X-Forwarded-Proto https;
            proxy_set_header X-Forwarded-For $remote_addr;
        }}
    }}
"""


@pytest.fixture(scope="module")
def server():
    secure = with_websites(with_console(new_tls_server()))
    secure.variables["SARSEN_WEBSITE_DOMAINS"] = "sites.test"
    secure.console_url = secure.console_url.replace("http:", "https:")
    secure.client = lambda: connect(secure)
    with secure:
        yield secure


@pytest.fixture
def console(server, open_console):
    return open_console(server.console_url, ignore_https_errors=True).sign_in()


def test_sse_kms_object_is_read_and_keeps_its_key_within_the_bucket(server, console):
    bucket, other = Bucket(server, versioned=True), Bucket(server)
    console.goto("/settings/keys")
    console.click("Create master key")
    console.fill("Key name", "tenant")
    console.submit("Create")
    bucket.put("docs/plan", b"classified", ServerSideEncryption="aws:kms", SSEKMSKeyId="tenant")

    browse(console, bucket, prefix="docs/", key="docs/plan")
    for text in "classified", "EncryptionSSE-KMS", "tenant":
        console.expect_text(text)
    assert download(console, "Download") == b"classified"
    console.click("Edit metadata")
    console.fill("Content-Type", "text/plain")
    console.submit("Save metadata")
    choose(console, "Actions for plan", "Rename")
    console.fill("New name", "renamed")
    console.submit("Rename")
    browse(console, bucket)
    choose(console, "Actions for docs", "Rename")
    console.fill("New name", "moved")
    console.submit("Rename")
    stored = bucket.s3.head_object(Bucket=bucket.name, Key="moved/renamed")
    assert stored["SSEKMSKeyId"].endswith("tenant") and stored["ContentType"] == "text/plain"
    assert unzip(download(console, "Download moved")) == {"renamed": b"classified"}

    choose(console, "Actions for moved", "Copy to…")
    console.fill("Destination bucket", other.name)
    console.expect_text("do not keep an SSE-KMS key")
    console.submit("Copy")
    assert other.contents() == {"moved/renamed": b"classified"}


def test_each_action_on_an_sse_c_object_names_the_cause(server, console):
    bucket = Bucket(server, {"docs/plain": b"plain"})
    bucket.put("docs/secret", b"secret", **sse_c_params(KEY))
    browse(console, bucket, prefix="docs/", key="docs/secret")
    console.expect_text("customer key (SSE-C)")

    def expect_refusal(close):
        expect(console.dialog.get_by_role("alert")).to_contain_text("SSE-C")
        console.submit(close)

    console.click("Download")
    expect_refusal("Close")
    console.click("Share")
    console.click("Create link")
    expect_refusal("Cancel")
    choose(console, "Actions for secret", "Rename")
    console.fill("New name", "renamed")
    console.click("Rename")
    expect_refusal("Cancel")

    browse(console, bucket)
    archive = unzip(download(console, "Download docs"))
    assert archive.pop("SKIPPED-OBJECTS.txt").startswith(b"docs/secret: ") and archive == {"plain": b"plain"}
    choose(console, "Actions for docs", "Move to…")
    console.fill("Destination folder", "moved")
    console.click("Move")
    expect(console.dialog).to_contain_text("SSE-C")
    console.submit("Cancel")
    assert bucket.s3.get_object(Bucket=bucket.name, Key="docs/secret", **sse_c_params(KEY))["Body"].read() == b"secret"

    browse(console, bucket, prefix="docs/")
    choose(console, "Actions for secret", "Delete")
    console.submit("Delete")
    assert "docs/secret" not in bucket.version_keys()


def test_website_is_linked_served_and_redirected_over_https(server, console):
    bucket = Bucket(server)
    for key in "index.html", "guide/index.html":
        bucket.put(key, f"<h1>{key}</h1>", ContentType="text/html")
    bucket.s3.put_bucket_website(Bucket=bucket.name, WebsiteConfiguration=INDEX)
    host = f"{bucket.name}.sites.test:{server.website_port}"
    console.allowed_hosts.add(host)
    console.goto(f"/bucket/website?bucket={bucket.name}")
    console.click("Allow public reads")
    console.submit("Make public")
    with console.context.expect_page() as opened:
        console.click(f"https://{host}/", "link")
    site = opened.value
    expect(site.locator("h1")).to_have_text("index.html")
    site.goto(f"https://{host}/guide")
    expect(site).to_have_url(f"https://{host}/guide/")
    expect(site.locator("h1")).to_have_text("guide/index.html")


def test_links_work_behind_a_tls_proxy_for_a_bucket_that_requires_tls(open_console, tmp_path):
    port = free_port()
    url = f"https://{HOST}:{port}/"
    install_certificate(tmp_path, "proxy")
    with with_console(Server(drives=1, variables={"SARSEN_TRUSTED_PROXIES": "127.0.0.1"})) as plain:
        bucket = Bucket(plain, {"docs/plan": b"plan"})
        insecure = {"Bool": {"aws:SecureTransport": "false"}}
        denial = statement("Deny", "s3:*", f"{bucket.name}/*", Principal="*", Condition=insecure)
        bucket.s3.put_bucket_policy(Bucket=bucket.name, Policy=json.dumps(policy(denial)))
        with run_nginx(tmp_path, NGINX_CONFIG.format(port=port, home=tmp_path, console_port=plain.console_port)):
            owner = open_console(url, ignore_https_errors=True).sign_in()
            assert {cookie["secure"] for cookie in owner.context.cookies()} == {True}

            def share(name, access=None):
                owner.click(f"Share {name}")
                if access:
                    owner.field("Access").select_option(access)
                owner.click("Create link")
                link = owner.field("Link").input_value()
                owner.submit("Done")
                assert link.startswith(f"{url}s/")
                return link

            browse(owner, bucket)
            upload_link, folder_link = share("docs", "upload"), share("docs", "folder")
            owner.click("docs", "link")
            object_link = share("plan")

            recipient = open_console(url, ignore_https_errors=True)
            recipient.page.goto(upload_link)
            upload(recipient, {"reply": b"reply"}, "Choose files")
            recipient.expect_text("Uploaded 1 file")
            recipient.page.goto(folder_link)
            expect_listing(recipient, "plan", "reply")
            assert unzip(download(recipient, "Download as ZIP")) == {"plan": b"plan", "reply": b"reply"}
            assert recipient.page.evaluate("async (url) => (await fetch(url)).text()", object_link) == "plan"
