"""Builds the manual's site."""

import os
import subprocess

from harness import BINARY, ROOT


def build_site(directory):
    """Runs scripts/manual with its output below `directory`, and returns the root of the site."""
    environment = {**os.environ, "SARSEN_BINARY": str(BINARY), "CARGO_TARGET_DIR": str(directory)}
    result = subprocess.run([ROOT / "scripts/manual"], env=environment, capture_output=True, text=True)
    # mdBook warns of text that it would drop, such as a placeholder that looks like an HTML tag.
    assert result.returncode == 0 and " WARN " not in result.stderr, result.stderr
    return directory / "manual"
