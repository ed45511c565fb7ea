"""Console sign-in through the authorization code flow."""

import urllib.parse
import uuid

import pytest
from Crypto.PublicKey import RSA

from harness import Server, free_port, wait_until
from harness.gateway import CROSS_SITE, Gateway, failure, succeed, with_console
from harness.identity_providers import CLIENT_SECRET, Provider, trust_ca


@pytest.fixture(scope="module")
def server():
    """A server with a default provider, and an unreachable one named `down`."""
    server = with_console(Server(drives=1))
    server.provider = Provider(server.home / "provider")
    trust_ca(server, server.provider.ca_file, "provider")
    settings = {
        "CONFIG_URL": f"{server.provider.issuer}/.well-known/openid-configuration",
        "CLIENT_ID": "sarsen",
        "CLIENT_SECRET": CLIENT_SECRET,
        "DISPLAY_NAME": "Staff",
        "CONFIG_URL_DOWN": f"https://127.0.0.1:{free_port()}/",
        "CLIENT_ID_DOWN": "sarsen",
    }
    server.variables = {f"MINIO_IDENTITY_OPENID_{name}": value for name, value in settings.items()}
    with server:
        yield server
    server.provider.shutdown()


def start(gateway, **fields):
    return gateway.post("api/oidc", json={"provider": "", "pageUrl": gateway.url, "returnTo": "#/keys", **fields})


def authorize(server, gateway, **claims):
    return server.provider.authorize(succeed(start(gateway)).json()["url"], **claims)


def finish(gateway, params):
    """Returns where the callback sends the browser."""
    return gateway.get("oauth_callback", params=params, headers=CROSS_SITE).headers["Location"]


def test_user_in_200_groups_signs_in_and_out(server):
    gateway = Gateway(server)
    assert {"name": "", "displayName": "Staff"} in gateway.get("api/config").json()["oidc"]
    params = authorize(server, gateway, groups=[str(uuid.uuid4()) for _ in range(200)])
    assert [cookie.get_nonstandard_attr("SameSite") for cookie in gateway.cookies] == ["Lax"]
    assert finish(gateway, params) == "./#/keys"
    assert len(gateway.cookies) > 1 and all(len(name + value) < 4096 for name, value in gateway.cookies.items())
    assert gateway.get("api/session").json()["user"] == "ann"
    succeed(gateway.put("api/s3?bucket=made-by-ann"))
    earlier = Gateway(server, gateway.cookies)
    assert gateway.sign_in().is_signed_in(), "parts of the longer cookie remain"
    stolen = Gateway(server, earlier.cookies)
    succeed(earlier.delete("api/session"))
    assert not stolen.is_signed_in()


def test_invalid_tokens_are_rejected_with_their_cause(server):
    for claims, code in [
        ({"nonce": "another"}, "token"),
        ({"aud": "another"}, "token"),
        ({"signer": RSA.generate(2048)}, "token"),
        ({"policy": "unknown"}, "no-policy"),
        ({"groups": [str(uuid.uuid4()) for _ in range(500)]}, "too-large"),
    ]:
        gateway = Gateway(server)
        assert finish(gateway, authorize(server, gateway, **claims)) == f"./#/sign-in?error=oidc-{code}"
        assert not gateway.cookies


def test_code_of_another_browser_is_rejected(server):
    victim, foreign = Gateway(server), authorize(server, Gateway(server))
    assert finish(victim, foreign).endswith("oidc-state")
    assert finish(victim, authorize(server, victim) | {"state": foreign["state"]}).endswith("oidc-state")
    assert finish(victim, authorize(server, victim) | {"code": foreign["code"]}).endswith("oidc-refused")
    assert not victim.is_signed_in()


def test_oidc_sign_in_uses_only_configured_providers_and_local_routes(server):
    gateway = Gateway(server)
    assert failure(start(gateway, provider=server.provider.issuer)) == (400, "InvalidRequest")
    for target in "//evil.test", "https://evil.test", "#/\r\nLocation: //evil.test":
        params = server.provider.authorize(start(gateway, returnTo=target).json()["url"])
        location = urllib.parse.urljoin(gateway.url, finish(gateway, params))
        assert urllib.parse.urldefrag(location).url == gateway.url


def test_password_works_while_a_provider_is_down(server):
    gateway = Gateway(server)
    assert failure(start(gateway, provider="down")) == (503, "ServiceUnavailable")
    assert gateway.sign_in().is_signed_in()


def test_provider_errors_are_logged(server):
    gateway = Gateway(server)
    params = {"state": authorize(server, gateway)["state"], "error": "invalid_scope", "error_description": "No\n such"}
    assert finish(gateway, params).endswith("oidc-refused")
    wait_until("the error is logged", lambda: "invalid_scope: No such" in server.log.read_text())
