"""Waits for healing and verifies drives with `scripts/census`."""

import os
import shutil
import subprocess
import sys

from harness import ROOT, wait_until

HEAL_SECONDS = 120
PUBLIC_METRICS = {"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}


def wait_healed(server):
    """Waits until no drive is rebuilding and a heal scan has found no damage."""
    wait_until(
        "healing completes",
        lambda: server.metric("sarsen_drives_rebuilding") == 0 and server.metric("sarsen_heal_complete") == 1,
        HEAL_SECONDS,
    )


def run_census(server, drives=None, code=0):
    """Runs the drive checker, which shares no code with the server. Returns its output lines."""
    result = subprocess.run(
        [sys.executable, ROOT / "scripts/census", *(drives or server.drives)],
        env={**os.environ, **server.secret_variables()},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if result.returncode != code:
        raise AssertionError(f"census: exit {result.returncode}\n{result.stdout[-3000:]}")
    return result.stdout.splitlines()


def wipe_drive(drive):
    """Simulates a drive replacement by emptying the directory."""
    shutil.rmtree(drive)
    drive.mkdir()


def flip_bit(data, offset):
    return data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]
