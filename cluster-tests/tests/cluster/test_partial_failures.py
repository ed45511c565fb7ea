"""A node that half works does not stop the others, and `admin info` names it.

The tests print the recovery times, whose target is 15 s. Their own limit allows for a busy machine.
"""

import contextlib
import itertools
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from harness import KIB, MIB, wait_until
from harness.advisor import wait_for_findings
from harness.cli import ALIAS, client
from harness.cluster import partial_faults as faults
from harness.cluster.clocks import HOUR
from harness.cluster.lab import Lab
from harness.cluster.load import SHORT_TIMEOUTS, Load
from harness.cluster.probes import leader_of, wait_for_warning
from harness.dataset import fill, verify
from harness.mounts import log_contains, run, server_with_disks, shut_down, status_of

pytestmark = pytest.mark.root

RECOVERY_SECONDS_MAX = 60
# Enough keys that every node is very likely to hold the lease of one.
KEYS = 16
FAULTS = [
    faults.closed_port,
    faults.blocked_egress,
    faults.partial_partition,
    faults.packet_loss,
    faults.long_round_trips,
    faults.slow_syncs,
    faults.wrong_clock,
    faults.paused_process,
    faults.blocked_log,
    faults.dns_outage,
    faults.starved_cpu,
]
SHAPES = pytest.mark.parametrize("shape", [(3, 1), (4, 4)], ids=["3x1", "4x4"])


def wait_until_serving(nodes, bucket):
    """Waits for a round in which every request through `nodes` succeeds. Returns the seconds taken."""
    started, clients = time.monotonic(), [node.client(**SHORT_TIMEOUTS) for node in nodes]

    def succeeds(s3, number):
        name = f"probe-{number}-{time.monotonic_ns()}"
        body = name.encode() * (10_000 if number == KEYS - 1 else 1)
        try:
            if number < len(nodes):
                s3.create_bucket(Bucket=name)
            s3.put_object(Bucket=bucket, Key=name, Body=body)
            assert s3.get_object(Bucket=bucket, Key=name)["Body"].read() == body
            return True
        except (BotoCoreError, ClientError) as error:
            print(f"after {time.monotonic() - started:.1f} s: {error}")

    def round_succeeds():
        with ThreadPoolExecutor(KEYS) as pool:
            return all(pool.map(succeeds, itertools.cycle(clients), range(KEYS)))

    wait_until("all requests succeed", round_succeeds, RECOVERY_SECONDS_MAX)
    return time.monotonic() - started


def check_fault(shape, fault, role, seed):
    with faults.impairable_lab(*shape) as lab:
        lab.start().wait_healed()
        leader = leader_of(lab)
        victim = leader if role == "leader" else lab.others(leader)[0]
        healthy, bucket = lab.others(victim), leader.bucket()
        load = Load({str(node): node.client(**SHORT_TIMEOUTS) for node in lab.nodes}, leader.bucket(), seed, pause=0.2)
        mc = client(healthy[-1])
        with load, fault(lab, victim) as diagnosis:
            print(f"recovered in {wait_until_serving(healthy, bucket):.1f} s")
            expected = re.compile(f"node{victim.number}:{victim.port}: {diagnosis}")

            def is_named():
                time.sleep(0.5)
                return expected.search(mc("admin", "info", ALIAS))

            wait_until(f"admin info shows {expected.pattern}", is_named, 120)
            if fault in (faults.closed_port, faults.blocked_egress, faults.wrong_clock):
                wait_until("the faulty node is not ready", lambda: not victim.is_ready(), 30)
            print(f"a later round took {wait_until_serving(healthy, bucket):.1f} s")
            assert all(node.is_ready() for node in healthy)
        wait_until_serving(lab.nodes, bucket)
        victim.wait()
        print(load.finish())


def test_leader_with_a_closed_port_gives_up_its_leases(plan):
    check_fault((4, 1), faults.closed_port, "leader", plan.seed)


@pytest.mark.slow
@pytest.mark.timing
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fault", FAULTS)
@SHAPES
def test_healthy_nodes_keep_serving(shape, fault, role, plan):
    check_fault(shape, fault, role, plan.seed)


@pytest.mark.slow
@pytest.mark.timing
@pytest.mark.parametrize("slowness", ["syncs", "links"])
@SHAPES
def test_slow_cluster_starts_fails_over_and_accepts_changes(shape, slowness):
    with faults.impairable_lab(*shape) as lab, contextlib.ExitStack() as stack:
        for node in lab.nodes:
            # A round trip passes the delay of each of two nodes twice.
            fault = faults.slow_syncs(lab, node) if slowness == "syncs" else lab.network.delaying(node, 0.150 / 4)
            stack.enter_context(fault)
            node.spawn()
        started = time.monotonic()
        wait_until("all nodes are ready", lambda: all(node.is_ready() for node in lab.nodes), 180)
        print(f"started in {time.monotonic() - started:.1f} s")
        lab.wait_healed()
        leader = leader_of(lab)
        bucket = leader.bucket()
        leader.kill()
        print(f"recovered in {wait_until_serving(lab.others(leader), bucket):.1f} s")
        client(lab.others(leader)[0])("admin", "user", "add", ALIAS, "alice", "a-long-password")
        leader.start()
        assert not any("cluster-state recover" in node.log.read_text() for node in lab.nodes)


def test_wrong_clock_of_the_leader_neither_dates_objects_nor_disables_quotas():
    with Lab(3, 1, clocks=True) as lab:
        leader = leader_of(lab.start())
        other, bucket = lab.others(leader)[0], leader.bucket()
        mc = client(other)
        mc("quota", "set", f"{ALIAS}/{bucket}", "--size", "100KiB")
        for days in (-100, 100):
            leader.clock.set(days * 24 * HOUR)
            for number in range(KEYS):
                leader.s3.put_object(Bucket=bucket, Key=f"{days}/{number}", Body=b"x")
            wait_until("the leader is not ready", lambda: not leader.is_ready())
        for entry in other.s3.list_objects_v2(Bucket=bucket)["Contents"]:
            assert abs(entry["LastModified"].timestamp() - time.time()) < HOUR
        wait_until("usage is counted", lambda: f"{2 * KEYS} object" in mc("admin", "info", ALIAS).lower(), 60)
        leader.clock.set(0)
        leader.wait()
        statuses = [status_of(other.s3.put_object, Bucket=bucket, Key=key, Body=bytes(60 * KIB)) for key in "abc"]
        assert statuses == [200, 400, 400]


def test_survivor_of_two_nodes_serves_reads_after_a_restart():
    with Lab(2, 2) as lab:
        survivor, other = lab.start().nodes
        warning = "the other node serves only reads"
        wait_for_warning(survivor, warning)
        assert warning in " ".join(client(survivor)("admin", "info", ALIAS).split())
        stored = fill(other, 10)
        other.stop()
        survivor.stop()
        verify(survivor.start(), *stored, "through the survivor")
        assert survivor.signed_request("PUT", "/new-bucket")[0] == 503
        other.start()
        wait_until_serving(lab.nodes, stored[0])


@pytest.mark.slow
def test_nodes_keep_their_votes_with_one_of_two_drives():
    with Lab(4, 2, disks=True) as lab:
        lab.start().wait_healed()
        leader = leader_of(lab)
        bucket, degraded = leader.bucket(), [leader, *lab.others(leader)[:2]]
        for node in degraded:
            shut_down(node.drives[0])
        wait_until_serving(lab.nodes, bucket)
        lab.kill()
        wait_until_serving(lab.start().nodes, bucket)


@pytest.mark.slow
def test_starting_node_retries_a_proposal_that_times_out():
    with faults.impairable_lab(3, 1) as lab:
        lab.start().wait_healed()
        starting = lab.others(leader_of(lab))[0]
        starting.kill()
        starting.wipe()
        starting.clear_log()
        with contextlib.ExitStack() as stack:
            for node in lab.others(starting):
                stack.enter_context(faults.slow_syncs(lab, node))
            starting.spawn()
            wait_until("the node proposes its drive", lambda: log_contains(starting, "admitting drive"), 120)
            for node in lab.others(starting):
                stack.enter_context(faults.paused_process(lab, node))
            wait_for_warning(starting, "during startup; retrying")
        starting.wait()


def test_read_tolerance_counts_the_shards_that_a_full_drive_lacks():
    def tolerance():
        time.sleep(0.2)
        return int(re.search(r"Reads: (\d+)", client(server)("admin", "info", ALIAS))[1])

    with server_with_disks(1) as server:
        bucket, filler = server.start().bucket(), server.drives[0] / "filler"
        assert tolerance() == 2
        run(f"cat /dev/zero > {filler} || true")
        for number in range(4):
            server.client().put_object(Bucket=bucket, Key=str(number), Body=bytes(2 * MIB))
        assert tolerance() == 1
        wait_for_findings(server, "objects-degraded")
        server.kill()
        server.start()
        wait_until("the missing shards are found after a restart", lambda: tolerance() == 1, 60)
        filler.unlink()
        wait_until("the shards are healed", lambda: tolerance() == 2, 120)


def test_read_tolerance_is_that_of_the_object_with_the_lowest_parity():
    def wait_for_tolerance(drives):
        for mc in map(client, lab.nodes):
            wait_until(f"reads tolerate {drives}", lambda: f"Reads: {drives} drive" in mc("admin", "info", ALIAS), 60)

    with Lab(2, 2) as lab:
        node = lab.start().nodes[0]
        lab.wait_healed()
        bucket = node.bucket()
        node.s3.put_object(Bucket=bucket, Key="key", Body=bytes(MIB), StorageClass="REDUCED_REDUNDANCY")
        wait_for_tolerance(1)
        assert "stored with EC:1" in client(node)("admin", "info", ALIAS)
        node.s3.put_object(Bucket=bucket, Key="key", Body=bytes(MIB))
        wait_for_tolerance(2)
