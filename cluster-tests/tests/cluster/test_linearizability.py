"""Client histories are linearizable under faults."""

import pytest

from harness import assert_equal, wait_until
from harness.cluster import faults
from harness.cluster.load import SHORT_TIMEOUTS, Load
from harness.dataset import fill, verify
from harness.iam import admin

# A low floor for progress: a store that rejects everything is also linearizable.
MIN_WRITES_PER_SECOND = 2
# Retries hide stalls of any length, so stalls need their own limit.
PAUSE_SECONDS_MAX = 15


def check_under_fault(lab, plan, fault, allowed_errors=()):
    """Runs the workload during a fault, recovers, and checks the history."""
    name = fault.__name__
    bucket = lab.front.bucket(lab.nodes[0].s3)
    clients = {str(node): node.client(**SHORT_TIMEOUTS) for node in lab.nodes}
    load = Load(clients, bucket, f"{plan.seed}/{name}", allowed_errors)
    with load:
        fault(lab, plan.rng(name), plan.seconds)
    lab.clear_faults()
    print(f"       {load.finish()}", flush=True)
    minimum = MIN_WRITES_PER_SECOND * plan.seconds
    assert_equal(
        load.writes() >= minimum, True, f"{load.writes()} writes during the faults reach the minimum of {minimum:.0f}"
    )


def test_linearizable_under_node_kills(lab, plan):
    check_under_fault(lab, plan, faults.kill_nodes)


@pytest.mark.timing
def test_linearizable_under_cluster_kills(lab, plan):
    """Runs alone: on a busy machine, the restarts leave too little time for the minimum of writes."""
    check_under_fault(lab, plan, faults.kill_all_nodes)


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_linearizable_under_node_replacement(plan):
    """The workload rewrites its own keys. Only healing copies the older objects to the new disks."""
    with plan.lab(disks=True) as lab:
        bucket, want = fill(lab.start().nodes[0], 20)
        check_under_fault(lab, plan, faults.replace_nodes)
        for node in lab.nodes:
            verify(node, bucket, want, f"older objects through {node}")


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_linearizable_under_leaseholder_pauses(lab, plan):
    check_under_fault(lab, plan, faults.pause_nodes)


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.timing
def test_linearizable_under_partitions(isolated_lab, plan):
    """Runs alone: on a busy machine, the pauses between partitions are too short for the minimum of writes."""
    check_under_fault(isolated_lab, plan, faults.partition_network)


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_linearizable_under_link_failures(isolated_lab, plan):
    check_under_fault(isolated_lab, plan, faults.cut_links)


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_linearizable_under_clock_jumps(plan):
    """Skewed signatures are rejected. Nothing else depends on the wall clock."""
    with plan.lab(clocks=True) as lab:
        check_under_fault(lab.start(), plan, faults.shift_clocks, ["RequestTimeTooSkewed", "403"])


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_linearizable_under_mixed_faults(isolated_lab, plan):
    check_under_fault(isolated_lab, plan, faults.inject_mixed_faults)


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_no_request_fails_during_a_rolling_restart(lab, plan):
    """Runs five rounds through a round-robin host name, with boto3's default retries."""
    bucket, rng = lab.front.bucket(), plan.rng("restarts")
    load = Load({"round-robin": lab.front.keep_alive_client(retries=None)}, bucket, f"{plan.seed}/restarts")
    with load:
        for _ in range(5 * plan.rounds):
            faults.rolling_restart(lab, rng)
    print(f"       {load.finish()}", flush=True)
    failed = {name: count for name, count in load.counts.items() if name.startswith("failed")}
    if failed:
        print("\n".join(load.failures))
        for node in lab.nodes:
            print(
                f"--- {node}",
                *(
                    line
                    for line in node.log.read_text().splitlines()
                    if "object store operation failed" in line or "S3 API " in line
                ),
                sep="\n",
            )
    assert_equal(failed, {}, "requests that failed")
    ratio = load.counts["retries"] / load.requests()
    assert_equal(ratio < 0.005, True, f"the retry rate of {ratio:.2%} is below the limit")
    pause = load.longest_pause()
    assert_equal(
        pause < PAUSE_SECONDS_MAX,
        True,
        f"the longest time without a write, {pause:.1f} s, is below {PAUSE_SECONDS_MAX} s",
    )


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_no_request_fails_when_an_operator_restarts_all_nodes(lab, plan):
    """The admin API restarts the nodes one at a time. Each keeps its process ID."""
    load = Load({"round-robin": lab.front.keep_alive_client(retries=None)}, lab.front.bucket(), f"{plan.seed}/restart")

    def starts():
        """Returns the number of starts that each node has logged."""
        return [node.log.read_text().count("S3 API ") for node in lab.nodes]

    processes, before = [node.process.pid for node in lab.nodes], starts()
    with load:
        admin(lab.nodes[1]).service_restart()
        again = lab.nodes[1].signed_request("POST", "/minio/admin/v3/service", query="action=restart&type=2")[2]
        assert_equal(
            b"a rolling restart is already in progress" in again, True, f"a concurrent restart is rejected: {again}"
        )
        wait_until(
            "all nodes have restarted",
            lambda: all(now > then for now, then in zip(starts(), before)),
            60 * len(lab.nodes),
        )
    print(f"       {load.finish()}", flush=True)
    assert_equal(
        {name: count for name, count in load.counts.items() if name.startswith("failed")}, {}, "requests that failed"
    )
    assert_equal(
        [node.process.pid for node in lab.nodes if node.is_alive()], processes, "process IDs after the restart"
    )
