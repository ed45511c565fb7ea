"""A cluster grows and shrinks as in MinIO: by restarts with other drive arguments, and by decommissioning."""

import contextlib
import pathlib
import re
import tempfile
import time
import types
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
from botocore.retries import quota

from harness import assert_equal, layout, wait_until
from harness.admin_api import admin_request, build_zip
from harness.cluster.lab import Node, bind_mount_prefix, loopback
from harness.cluster.load import Load
from harness.cluster.probes import wait_for_warning
from harness.cluster.state import run_state_command
from harness.healing import wait_healed, wipe_drive
from harness.layout import decommission
from harness.mounts import read_only
from harness.objects import assert_bucket_contents, fill
from harness.scenarios.cli import decommission_and_refill_group

pytestmark = [pytest.mark.root, pytest.mark.min_nodes(3)]


class Cluster:
    """A cluster whose nodes use the same paths. `groups` gives the drives per node of each group;
    `later` nodes have no group yet.
    """

    def __init__(self, count, groups, later=0):
        with contextlib.ExitStack() as cleanup:
            self.common = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sarsen-groups-")))
            self.nodes, self.drive_args = [], []
            for number, (host, port, _) in enumerate(loopback(count + later), 1):
                node = Node(number, host, port, 0)
                cleanup.push(node.__exit__)
                node.command_prefix = bind_mount_prefix(node.home, self.common)
                node.log.touch()
                self.nodes.append(node)
            self.nodes, self.later = self.nodes[:count], self.nodes[count:]
            for drives in groups:
                self.add(self.nodes, drives)
            self.cleanup = cleanup.pop_all()

    def __enter__(self):
        self.restart_all(self.drive_args)
        return self

    def __exit__(self, *error):
        return self.cleanup.__exit__(*error)

    def start(self):
        for node in self.nodes:
            node.spawn()
        for node in self.nodes:
            node.wait()

    def kill(self):
        for node in self.nodes:
            node.kill()

    def add(self, nodes, drives):
        """Adds a group to the arguments for later starts."""
        group = f"group{len(self.drive_args)}"
        for node in nodes:
            for drive in range(1, drives + 1):
                (node.home / group / str(drive)).mkdir(parents=True)
        ports = f"{{{nodes[0].port}...{nodes[-1].port}}}"
        self.drive_args.append(f"http://127.0.0.1:{ports}{self.common}/{group}/{{1...{drives}}}")

    def restart_all(self, arguments):
        self.kill()
        for node in self.nodes:
            node.arguments = list(arguments)
        self.start()

    def restart(self, nodes, while_stopped=lambda node: None):
        """Performs a rolling restart with the current group arguments."""
        for node in nodes:
            for other in self.nodes:
                wait_until(
                    f"before stopping {node}, {other} is healthy",
                    lambda: other.raw_request("GET", "/minio/health/cluster")[0] == 200,
                )
            wait_until(
                f"{node} is safe to stop",
                lambda: node.raw_request("GET", "/minio/health/cluster?maintenance=true")[0] == 200,
            )
            node.stop()
            while_stopped(node)
            node.arguments = list(self.drive_args)
            node.start()


def retrying_client(node):
    """Returns a client that retries through a lease failover."""
    # The default quota allows 35 retries for all requests together. Two restarts of a node use it up.
    with mock.patch.object(quota, "RetryQuota", return_value=quota.RetryQuota(1_000_000)):
        return node.client(retries={"max_attempts": 10, "mode": "standard"})


def interrupt_start_without_majority(new, offline):
    """Kills `new` while it waits for `offline`, and then starts both."""
    new.spawn()
    # A peer without a majority sends the cluster secret only after its own timeout.
    wait_for_warning(new, "formatting drives for an existing deployment")
    wait_for_warning(new, "waiting for a majority")
    new.kill()
    offline.spawn()
    new.start()


@contextlib.contextmanager
def without_client_errors(nodes, seed):
    """Runs a workload during the block. No request may fail, and existing objects must survive."""
    bucket = nodes[0].bucket()
    stored = fill(retrying_client(nodes[1]), bucket, 30)
    with Load({str(node): retrying_client(node) for node in nodes}, nodes[0].bucket(), seed) as load:
        yield
    print(f"       {load.finish()}", flush=True)
    assert_equal(
        {name: count for name, count in load.counts.items() if name.startswith("failed")}, {}, "requests that failed"
    )
    for node in nodes:
        assert_bucket_contents(retrying_client(node), bucket, stored, f"through {node}")


@pytest.mark.slow
def test_appended_argument_is_used_once_all_nodes_have_it(plan):
    with Cluster(3, (1,)) as cluster, without_client_errors(cluster.nodes, f"{plan.seed}/growth"):
        first, second, third = cluster.nodes
        cluster.add(cluster.nodes, 1)
        old, new = cluster.drive_args
        # The typo comes first, because only live nodes must agree.
        cluster.drive_args = [old, new.replace("group1", "typo")]
        cluster.restart([third])
        cluster.drive_args = [old, new]
        cluster.restart([first, second])
        time.sleep(5)
        assert_equal(len(layout.drives(first)), 3, "drives while one node has a typo")
        assert not list(third.home.glob("typo/*/*"))
        cluster.restart([third])
        layout.wait_until_filled(first, 6)
        # The registry keeps the drives that a node's arguments omit.
        cluster.drive_args = [old]
        cluster.restart([second])
        layout.wait_until_online(second)


@pytest.mark.slow
def test_nodes_appended_in_a_full_restart_receive_data_and_the_rotated_ca():
    with Cluster(3, (1,), later=3) as cluster:
        first = cluster.nodes[0]
        bucket = first.bucket()
        stored = fill(retrying_client(first), bucket, 10)
        assert_equal(
            first.signed_request("POST", "/minio/admin/v3/node-ca/rotate")[0], 200, "status of the CA rotation request"
        )
        wait_until(
            "the CA rotation completes",
            lambda: all('phase="complete"' in node.log.read_text() for node in cluster.nodes),
            90,
        )
        cluster.add(cluster.later, 1)
        cluster.nodes += cluster.later
        cluster.restart_all(cluster.drive_args)
        layout.wait_until_filled(first, 6)
        for node in cluster.later:
            assert_equal(node.metric("sarsen_node_ca_generation"), 1, f"node CA generation of {node}")
            assert_bucket_contents(retrying_client(node), bucket, stored, f"through {node}")


@pytest.mark.slow
def test_appended_drives_wait_for_one_that_cannot_be_formatted_and_its_node_serves():
    with Cluster(3, (1,)) as cluster:
        first, bucket = cluster.nodes[0], cluster.nodes[0].bucket()
        stored = fill(retrying_client(first), bucket, 10)
        cluster.add(cluster.nodes, 1)
        with read_only(first.home / "group1/1"):
            cluster.restart_all(cluster.drive_args)
            wait_until("two drives join", lambda: sum(one["online"] for one in layout.drives(first).values()) == 5, 60)
            assert_bucket_contents(retrying_client(first), bucket, stored, "while a new drive is offline")
        cluster.restart([first])
        layout.wait_until_filled(first, 6)


@pytest.mark.slow
def test_new_drives_of_two_groups_survive_an_interrupted_start():
    """The first start formats them and is killed while it waits for a Raft majority."""
    with Cluster(3, (2, 2)) as cluster:
        nodes, bucket = cluster.nodes, cluster.nodes[0].bucket()
        stored = fill(retrying_client(nodes[1]), bucket, 30)
        new, offline, _ = nodes
        new.kill()
        offline.kill()
        for drive in new.home.glob("group*/*"):
            wipe_drive(drive)
        interrupt_start_without_majority(new, offline)
        assert_bucket_contents(retrying_client(new), bucket, stored, "through the new node")


@pytest.mark.slow
def test_replacement_node_persists_its_ids_before_raft_is_available():
    """Otherwise it would derive them from the argument order at the next start, and reject its drives."""
    cluster = Cluster(3, (2,))
    cluster.add(cluster.nodes[1:], 2)
    with cluster:
        nodes, bucket = cluster.nodes, cluster.nodes[0].bucket()
        stored = fill(retrying_client(nodes[1]), bucket, 30)
        offline, survivor, new = nodes
        wait_until(
            "the registry is stored", lambda: all(any(node.home.glob("group0/1/**/sarsen.registry")) for node in nodes)
        )
        for node in nodes:
            node.kill()
            # Node and drive numbers no longer match the argument order.
            node.arguments = cluster.drive_args[::-1]
        for drive in new.home.glob("group*/*"):
            wipe_drive(drive)
        survivor.spawn()
        interrupt_start_without_majority(new, offline)
        assert_bucket_contents(retrying_client(new), bucket, stored, "through the new node")


def test_wiped_first_group_with_a_different_root_does_not_bootstrap():
    """Its nodes are enough to bootstrap. The second group has no majority, and is slow to reject them."""

    def starts(nodes):
        return [node.log.read_text().count("joined deployment") for node in nodes]

    cluster = Cluster(4, ())
    blank, old = cluster.nodes[:2], cluster.nodes[2:]
    for nodes in (blank, old):
        cluster.add(nodes, 1)
    with cluster:
        wait_until(
            "the registry is stored", lambda: all(any(node.home.glob("group1/1/**/sarsen.registry")) for node in old)
        )
        cluster.kill()
        for node in old:
            node.spawn()
        wait_until("the old nodes have started", lambda: starts(old) == [2, 2])
        for node in blank:
            wipe_drive(node.home / "group0" / "1")
            # The secret in the state directory would admit the node.
            node.remove_records()
            node.root = {**node.root, "SARSEN_ROOT_PASSWORD": "another-secret"}
            node.spawn()
        wait_until(
            "the empty nodes exit or bootstrap",
            lambda: 2 in starts(blank) or not any(node.is_alive() for node in blank),
            60,
        )
        assert_equal(starts(blank), [1, 1], "number of times each empty node joined a deployment")
        for node in blank:
            wait_for_warning(node, "a different root credential or cluster secret than its peers")


@pytest.mark.slow
def test_omitted_group_stays_in_use_until_it_is_decommissioned_and_erased():
    with Cluster(3, (2, 2)) as cluster:
        first, _, last = cluster.nodes
        bucket = first.bucket()
        stored = fill(retrying_client(first), bucket, 20)
        cluster.restart_all(cluster.drive_args[1:])
        layout.wait_until_online(first)
        assert_bucket_contents(retrying_client(last), bucket, stored, "with the first group omitted")
        decommission(first, "start", 0)
        layout.wait_until_decommissioned(last, 0)
        cluster.kill()
        for node in cluster.nodes:
            wipe_drive(node.home / "group0")
        cluster.start()
        assert_bucket_contents(retrying_client(last), bucket, stored, "with the first group erased")
        cluster.kill()
        # The cluster removes the erased drives by itself, but may not have done so yet.
        erased = [cluster.common / "group0" / name for name in "12"]
        assert "Recovered the cluster state" in run_state_command(first, "recover", offline=erased)
        cluster.start()
        assert_bucket_contents(retrying_client(last), bucket, stored, "after a recovery")


@pytest.mark.slow
@pytest.mark.timing
def test_new_nodes_replace_old_nodes_under_load(plan):
    """Runs alone: on a busy machine, so many nodes miss the fixed deadlines of Raft."""
    with Cluster(3, (1,), later=3) as cluster:
        old, new = cluster.nodes, cluster.later
        bucket = old[0].bucket()
        stored = fill(retrying_client(old[1]), bucket, 30)
        cluster.add(new, 1)
        for node in new:
            node.arguments = list(cluster.drive_args)
        with without_client_errors(old, f"{plan.seed}/growth"):
            # A node that starts early waits for the others.
            new[0].spawn()
            cluster.restart(old)
            for node in new[1:]:
                node.start()
            layout.wait_until_filled(new[0].wait(), 6)
            decommission(new[0], "start", 0)
            layout.wait_until_decommissioned(new[1], 0)
        with without_client_errors(new, f"{plan.seed}/removal"):
            cluster.kill()
            cluster.drive_args, cluster.nodes = cluster.drive_args[1:], new
            cluster.restart(new)
            # Replace a disk of a node whose ID differs from its position in the arguments.
            cluster.restart(new[2:], lambda node: wipe_drive(node.home / "group1/1"))
            for node in new:
                wait_healed(node)
        assert_bucket_contents(retrying_client(new[2]), bucket, stored, "on the new nodes")
        wait_until("the old group is removed", lambda: len(layout.list_groups(new[0])) == 1)


@pytest.mark.slow
def test_enabling_versioning_fails_while_leaseholders_cannot_be_fenced():
    """Raft has a majority, but one group's nodes are unreachable and could still write with stale bucket state."""

    def enable():
        imported = executor.submit(
            admin_request, first, "PUT", "import-bucket-metadata", build_zip({f"{bucket}/versioning.xml": enabled})
        )
        return first.signed_request("PUT", f"/{bucket}", enabled, query="versioning=")[0], imported.result()["buckets"][
            bucket
        ]["versioning"]

    enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    cluster = Cluster(5, ())
    first, offline = cluster.nodes[0], cluster.nodes[3:]
    cluster.add(cluster.nodes[:3], 1)
    cluster.add(offline, 1)
    first.timeout_seconds = 60
    with cluster, ThreadPoolExecutor(1) as executor:
        bucket = first.bucket()
        wait_until(
            "all nodes hold slot leases",
            lambda: any(re.search("granted slot leases.* nodes=5", node.log.read_text()) for node in cluster.nodes),
            60,
        )
        for node in offline:
            node.kill()
        wait_until("Raft accepts changes", lambda: first.signed_request("PUT", "/later")[0] in (200, 409))
        status, result = enable()
        assert_equal(
            (status, "not all nodes confirmed" in result.get("error", "")),
            (503, True),
            f"responses while one group is offline: {result}",
        )
        for node in offline:
            node.spawn()
        wait_until("versioning is enabled", lambda: enable() == (200, {"isSet": True}), 60)


@pytest.mark.slow
def test_cli_decommissions_a_group_through_alternating_nodes():
    with Cluster(3, (1, 1)) as cluster:
        decommission_and_refill_group(types.SimpleNamespace(nodes=cluster.nodes, home=cluster.nodes[0].home))
