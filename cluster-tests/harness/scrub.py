"""Helpers for scrub and bit rot tests."""

import errno
import os

from harness import wait_until
from harness.healing import HEAL_SECONDS, PUBLIC_METRICS, wait_healed

SCRUB_ENV = {**PUBLIC_METRICS, "SARSEN_HEAL_BITROTSCAN": "on"}


def used_bytes(path):
    """Returns a file's length without trailing zeros, or 0 if the server has just removed or
    created it.

    Skips the hole at the end of a log segment, which is slow to read.
    """
    try:
        with open(path, "rb") as file:
            end = os.lseek(file.fileno(), 0, os.SEEK_HOLE)
            file.seek(0)
            return len(file.read(end).rstrip(b"\0"))
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENXIO):
            raise
        return 0


def wait_scrubbed(server):
    """Waits for two full scrub passes: one to repair and one to verify."""
    before = server.metric("sarsen_scrubs_total")
    wait_until("the scrub passes complete", lambda: server.metric("sarsen_scrubs_total") >= before + 3, HEAL_SECONDS)
    wait_healed(server)
