"""Compares `--json` output with mc's, which `mc_compare.py` recorded in `fixtures/mc/printed.jsonl`."""

import pytest

from harness import BINARY, Server
from harness.mc_output import differences, recorded_output, run_commands


@pytest.mark.slow
def test_client_output_matches_recorded_mc_output():
    wrong = "\n".join(differences(run_commands(BINARY, Server), recorded_output()))
    if wrong:
        raise AssertionError(wrong)
