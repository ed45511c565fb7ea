"""Fixtures of the tests that call the console's HTTP API."""

import pytest

from harness import Server
from harness.gateway import Gateway, with_console


@pytest.fixture(scope="module")
def server():
    """A server with the console. It trusts forwarding headers and has a bucket domain."""
    variables = {"SARSEN_DOMAIN": "example.test", "SARSEN_TRUSTED_PROXIES": "127.0.0.1"}
    with with_console(Server(drives=1, variables=variables)) as running:
        yield running


@pytest.fixture
def root(server):
    """A console session of root."""
    return Gateway(server).sign_in()
