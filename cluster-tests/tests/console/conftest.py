"""Fixtures of the browser tests."""

import contextlib

import pytest

from harness import Server
from harness.browser import Console, launch_chromium
from harness.gateway import with_console


# Playwright runs an event loop in this thread, which must not outlive the browser tests.
@pytest.fixture(scope="module")
def browser():
    with launch_chromium() as running:
        yield running


@pytest.fixture(scope="module")
def server():
    """A running server with four drives and the console, shared by the tests of one module."""
    with with_console(Server()) as running:
        yield running


@pytest.fixture
def open_console(browser):
    """Returns a function that creates a browser profile for a console URL. It is not signed in."""
    with contextlib.ExitStack() as stack:
        yield lambda url, **options: stack.enter_context(contextlib.closing(Console(browser, url, **options)))


@pytest.fixture
def console(server, open_console):
    """The console of `server`, signed in as root."""
    return open_console(server.console_url).sign_in()
