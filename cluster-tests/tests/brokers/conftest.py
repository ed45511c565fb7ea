"""Fixtures that share real brokers between tests. `scripts/soak brokers` runs this folder."""

import contextlib
import functools
import os
import uuid

import pytest

from harness.brokers import ALL
from harness.certificates import create_ca

# Other suites lack the brokers, and may test a build without them.
collect_ignore_glob = [] if "SEND_EVENTS" in os.environ else ["*"]


@pytest.fixture(scope="session")
def authority(tmp_path_factory):
    """The directory of the CA that issues the certificates of all brokers and clients."""
    return create_ca(tmp_path_factory.mktemp("brokers") / "ca").parent


@pytest.fixture(scope="session")
def brokers(authority):
    """Returns the shared broker of a class, and starts it on first use."""
    with contextlib.ExitStack() as stack:
        yield functools.cache(lambda kind: stack.enter_context(kind(authority)))


@pytest.fixture(params=ALL, ids=lambda kind: kind.__name__)
def broker(request, brokers):
    return brokers(request.param)


@pytest.fixture
def name():
    """An unused name for a topic, subject, queue, key or table."""
    return f"events_{uuid.uuid4().hex[:12]}"
