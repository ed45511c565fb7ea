"""Fixtures of the update tests."""

import contextlib

import pytest

from harness.releases import Releases


@pytest.fixture(scope="session")
def releases():
    with contextlib.closing(Releases()) as releases:
        yield releases
