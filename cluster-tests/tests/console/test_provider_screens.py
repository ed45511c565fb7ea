"""Identity providers are configured in the browser, and their users sign in there."""

import html
import urllib.parse

import pytest
from playwright.sync_api import expect

from harness import Server
from harness.gateway import with_console
from harness.identity_providers import CLIENT_SECRET, OidcHandler, Provider, trust_ca
from harness.ldap import STAFF, LdapServer

GROUPS = [f"department-number-{number}" for number in range(200)]


class ConsentHandler(OidcHandler):
    """Adds a consent page, so that the browser returns to the console from another site."""

    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        if url.path != "/authorize":
            return super().do_GET()
        [callback] = urllib.parse.parse_qs(url.query)["redirect_uri"]
        target = f"{callback}?{urllib.parse.urlencode(self.server.authorize(self.path, groups=GROUPS))}"
        page = f'<link rel="icon" href="data:,"><a href="{html.escape(target)}">Approve</a>'.encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)


@pytest.fixture(scope="module")
def provider(tmp_path_factory):
    with Provider(tmp_path_factory.mktemp("oidc") / "tls") as running:
        running.RequestHandlerClass = ConsentHandler
        yield running
        running.shutdown()


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    with LdapServer(tmp_path_factory.mktemp("ldap") / "slapd") as running:
        yield running


@pytest.fixture(scope="module")
def server(provider, directory):
    server = with_console(Server(drives=1))
    trust_ca(server, provider.ca_file, "oidc")
    trust_ca(server, directory.ca_file, "ldap")
    with server:
        yield server


def assert_creates_working_key(server, console):
    """Creates an access key on the account page and writes with it. Returns the access key."""
    console.click("Create access key")
    console.click("Create")
    secret, key = console.field("Secret key").input_value(), console.field("Access key").input_value()
    console.submit("Done")
    server.client(user=key, secret=secret).put_object(Bucket=server.bucket(), Key="file")
    return key


def test_oidc_user_with_many_groups_returns_to_the_requested_page(server, provider, console, open_console):
    console.goto("/identity/providers")
    console.click("Add OIDC provider")
    console.fill("Name", "staff")
    console.fill("Discovery URL", f"{provider.issuer}/.well-known/openid-configuration")
    console.fill("Client ID", "sarsen")
    console.fill("Client secret", CLIENT_SECRET)
    console.fill("Display name", "Example SSO")
    expect(console.field("Client ID")).to_have_attribute("required", "")
    console.audit("oidc-provider")
    console.submit("Save")

    ann = open_console(server.console_url, ignore_https_errors=True)
    ann.allowed_hosts.add(urllib.parse.urlsplit(provider.issuer).netloc)
    ann.goto("/account")
    ann.click("Sign in with Example SSO")
    ann.click("Approve", "link")
    ann.expect_text("openid-staff=ann")
    key = assert_creates_working_key(server, ann)

    console.click("Access keys", "link")
    expect(console.row(key)).to_contain_text("openid-staff=ann")
    console.click("Sessions", "link")
    console.click("Revoke the sessions of openid-staff=ann")
    console.submit("Revoke sessions")
    ann.goto("/")
    ann.expect_text("Your session has expired or was revoked")


def test_ldap_user_gets_the_policies_of_a_directory_group(server, directory, console, open_console):
    console.goto("/identity/providers")
    console.click("Add LDAP server")
    for variable, value in directory.settings().items():
        key = console.page.get_by_text(variable.removeprefix("SARSEN_IDENTITY_LDAP_").lower(), exact=True)
        console.dialog.locator(".field", has=key).locator("input").fill(value)
    console.submit("Save")
    console.click("Attach policies")
    console.fill("Group DN", STAFF)
    console.click("readwrite", "checkbox")
    console.submit("Attach")

    bob = open_console(server.console_url)
    bob.goto("/account")
    bob.field("Account type").select_option(label="LDAP")
    bob.submit_credentials("bob", "secret of bob")
    bob.expect_text(STAFF)
    key = assert_creates_working_key(server, bob)
    console.click("Access keys", "link")
    expect(console.row(key)).to_contain_text("uid=bob")
