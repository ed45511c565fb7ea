"""Power loss on all nodes under load, followed by a partial restart."""

import time

import pytest

from harness import wait_until
from harness.cluster.load import KEYS, RECOVERY_SECONDS, SHORT_TIMEOUTS, Load


def run_after_progress(load, seconds):
    """Waits for new acknowledged writes, then for `seconds`."""
    before = load.writes()
    wait_until(f"{KEYS} more writes are acknowledged", lambda: load.writes() >= before + KEYS, RECOVERY_SECONDS)
    time.sleep(seconds)


@pytest.mark.root
@pytest.mark.min_nodes(3)
def test_no_acknowledged_write_is_lost_when_the_power_fails(plan):
    """A different majority restarts first in each round, including the node that was late in the previous one."""
    rng = plan.rng("power")
    with plan.lab(disks=True) as lab:
        lab.start()
        late, clients = None, {str(node): node.client(**SHORT_TIMEOUTS) for node in lab.nodes}
        load = Load(clients, lab.nodes[0].bucket(), f"{plan.seed}/power")
        for _ in range(2 * plan.rounds):
            with load:
                run_after_progress(load, rng.uniform(1, 4))
                lab.cut_power()
            late = rng.choice([node for node in lab.nodes if node != late])
            lab.start(*lab.others(late))
            # A write that missed some drives may have too few shards, so its key waits for the late node.
            load.read_first(map(str, lab.others(late)))
            # An interrupted write may still take effect, but only once.
            with load:
                run_after_progress(load, rng.uniform(1, 3))
        late.start()
        print(f"       {load.finish()}", flush=True)
