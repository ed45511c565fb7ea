"""Assertions and polling."""

import time

from botocore.exceptions import ClientError


def assert_equal(got, want, label=""):
    if got != want:
        raise AssertionError(f"{label}: got {short_repr(got)}, want {short_repr(want)}")


def short_repr(value):
    text = repr(value)
    return text if len(text) < 400 else f"{text[:400]}… ({len(text)} characters)"


def assert_error(code, call, *arguments, **kwargs):
    """Asserts that a boto3 call fails with the error `code`, and returns the response."""
    try:
        call(*arguments, **kwargs)
    except ClientError as error:
        assert_equal(error.response["Error"]["Code"], code, f"{call.__name__} {kwargs}")
        return error.response
    raise AssertionError(f"{call.__name__} {short_repr(kwargs)}: accepted, want {code}")


def wait_until(label, condition, seconds=20):
    """Polls `condition` until it is true. Fails after `seconds`."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {seconds} s waiting for: {label}")
        time.sleep(0.1)
