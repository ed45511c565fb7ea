"""Client commands take effect before they return. The cluster tests run the same scenarios."""

import pytest

from harness import Server
from harness.scenarios.cli import check_command_effects, decommission_and_refill_group


def test_commands_take_effect_immediately():
    with Server(drives=1) as server:
        check_command_effects(server)


@pytest.mark.slow
def test_cli_decommissions_and_refills_a_group():
    with Server(groups=(2, 2)) as server:
        decommission_and_refill_group(server)
