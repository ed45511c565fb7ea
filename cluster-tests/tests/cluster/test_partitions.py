"""The lab's partitions block traffic, and nodes relay around a failed link."""

import subprocess
import sys
import time

import pytest

from harness import LOG_ENV, assert_equal, wait_until
from harness.cluster.lab import NAMESPACE_PORT, Lab
from harness.mounts import log_contains

# Longer than nodes take to drop a dead connection.
DETECT_SECONDS = 10
RECEIVER_SCRIPT = "import socket as s; e = s.socket(s.AF_INET, s.SOCK_DGRAM); e.bind(('', {port})); e.settimeout(0.5); print('ready', flush=True); e.recv(9)"


def can_reach(sender, receiver):
    """Whether a datagram arrives."""
    port = NAMESPACE_PORT + 1
    process = subprocess.Popen(
        [*receiver.command_prefix, sys.executable, "-Sc", RECEIVER_SCRIPT.format(port=port)],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    with process:
        process.stdout.readline()
        subprocess.run([*sender.command_prefix, "bash", "-c", f"echo > /dev/udp/{receiver.host}/{port}"], check=True)
        return process.wait() == 0


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(2)
def test_links_are_cut_each_way_and_healed():
    with Lab(3, 1, network=True) as lab:
        one, two, three = lab.nodes
        pairs = [(one, two), (two, one), (three, one)]
        for label, fault, want in [
            ("one way", lambda: lab.network.drop_one_way(one, two), [False, True, True]),
            ("both ways", lambda: lab.network.cut(one, two), [False, False, True]),
            ("alone", lambda: lab.network.partition([one], [two, three]), [False, False, False]),
            ("healed", lab.network.heal, [True, True, True]),
        ]:
            fault()
            assert_equal([can_reach(sender, receiver) for sender, receiver in pairs], want, label)


@pytest.mark.root
@pytest.mark.min_nodes(3)
def test_node_that_is_cut_off_is_not_ready():
    with Lab(4, 4, network=True) as lab:
        outlier = lab.start().nodes[-1]
        lab.network.partition([outlier], lab.others(outlier))
        wait_until("the readiness probe fails", lambda: not outlier.is_ready(), 30)
        assert_equal([node.is_ready() for node in lab.others(outlier)], [True] * 3, "readiness of the other nodes")
        lab.clear_faults()


@pytest.mark.root
@pytest.mark.min_nodes(4)
def test_node_is_not_ready_to_stop_while_others_need_it():
    """The node reaches all drives, but two peers cannot reach each other and would be left with half."""
    with Lab(4, 4, network=True) as lab:
        one, two, third, _ = lab.start().nodes
        lab.wait_safe_to_stop(third)
        lab.network.cut(one, two)
        wait_until(
            "the maintenance probe fails",
            lambda: third.raw_request("GET", "/minio/health/cluster?maintenance=true")[0] == 412,
            30,
        )
        lab.clear_faults()
        lab.wait_safe_to_stop(third)


def check_writes_across_cut(size, pick_ends):
    """Gossip is relayed, so both ends of the cut keep their leases. Request IDs are relayed too."""
    with Lab(4, 4, network=True) as lab:
        for node in lab.nodes:
            node.variables["SARSEN_LOG"] = LOG_ENV.get("SARSEN_LOG", "info") + ",store::store::forward=debug"
        lab.start()
        lab.wait_healed()
        one, two = pick_ends(lab.leader(), *lab.others(lab.leader()))[:2]
        lab.network.cut(one, two)
        time.sleep(DETECT_SECONDS)
        ids = []
        for writer, reader in [(one, two), (two, one)]:
            bucket = writer.bucket()
            for number in range(20):
                key, data = f"{writer.number}/{number}", bytes([number]) * size
                ids.append(
                    (reader, writer.s3.put_object(Bucket=bucket, Key=key, Body=data)["ResponseMetadata"]["RequestId"])
                )
                assert_equal(
                    reader.s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data, True, f"{key} through {reader}"
                )
                writer.s3.delete_object(Bucket=bucket, Key=key)
            reader.s3.delete_bucket(Bucket=bucket)
        # The other end holds a quarter of the keys.
        assert_equal(any(log_contains(*entry) for entry in ids), True, "the leaseholder logs the request ID")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(4)
def test_small_writes_are_relayed_around_a_cut_link():
    check_writes_across_cut(4096, lambda leader, *others: others)


@pytest.mark.root
@pytest.mark.min_nodes(4)
@pytest.mark.slow
def test_raft_is_relayed_around_a_cut_link():
    check_writes_across_cut(4096, lambda *nodes: nodes)


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(4)
def test_large_writes_are_relayed_around_a_cut_link():
    check_writes_across_cut(1 << 20, lambda leader, *others: others)
