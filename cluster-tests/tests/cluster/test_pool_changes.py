"""Pool expansion, rebalancing and decommissioning in a cluster under load."""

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

from harness import assert_equal, body, wait_until
from harness.admin_api import admin_request, build_zip
from harness.cluster.lab import Node, bind_mount_prefix, loopback
from harness.cluster.load import Load
from harness.cluster.probes import wait_for_warning
from harness.cluster.state import assert_state_command_fails, run_state_command
from harness.healing import wipe_drive
from harness.mounts import read_only
from harness.pools import SIZES, assert_bucket_contents, decommission, fill, start_rebalance, surviving_objects
from harness.scenarios.cli import decommission_and_refill_pool

MOVE_SECONDS = 180


class Pools:
    """A cluster whose nodes use the same paths. `pools` gives the drives per node of each pool;
    `later` nodes have no pool yet.
    """

    def __init__(self, count, pools, later=0):
        with contextlib.ExitStack() as cleanup:
            self.common = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sarsen-pools-")))
            self.nodes, self.drive_args = [], []
            for number, (host, port, _) in enumerate(loopback(count + later), 1):
                node = Node(number, host, port, 0)
                cleanup.push(node.__exit__)
                node.command_prefix = bind_mount_prefix(node.home, self.common)
                node.log.touch()
                self.nodes.append(node)
            self.nodes, self.later = self.nodes[:count], self.nodes[count:]
            for drives in pools:
                self.add(self.nodes, drives)
            self.cleanup = cleanup.pop_all()

    def __enter__(self):
        for node in self.nodes:
            node.arguments = list(self.drive_args)
        self.start()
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
        """Adds a pool to the arguments for later starts."""
        pool = f"pool{len(self.drive_args)}"
        for node in nodes:
            for drive in range(1, drives + 1):
                (node.home / pool / str(drive)).mkdir(parents=True)
        ports = f"{{{nodes[0].port}...{nodes[-1].port}}}"
        self.drive_args.append(f"http://127.0.0.1:{ports}{self.common}/{pool}/{{1...{drives}}}")

    def restart(self, nodes, while_stopped=lambda node: None):
        """Performs a rolling restart with the current pool arguments."""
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


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_multi_pool_cluster_serves_during_a_decommission(plan):
    with Pools(3, (2, 3)) as pools:
        nodes = pools.nodes
        clients, bucket = [retrying_client(node) for node in nodes], nodes[0].bucket()
        stored = fill(clients[1], bucket, 90)
        for node, s3 in zip(nodes, clients):
            assert_bucket_contents(s3, bucket, stored, f"through {node}")
        nodes[2].kill()
        for number, name in enumerate(sorted(stored)[:20]):
            stored[name] = body(f"again {number}", SIZES[number % len(SIZES)])
            clients[number % 2].put_object(Bucket=bucket, Key=name, Body=stored[name])
        assert_bucket_contents(clients[0], bucket, stored, "with one node offline")
        nodes[2].start()
        decommission(nodes[2], "start", 0)
        for number, name in enumerate(sorted(stored)[30:70]):
            s3 = clients[number % 3]
            if number % 4:
                stored[name] = body(f"on the way {number}", SIZES[number % len(SIZES)])
                s3.put_object(Bucket=bucket, Key=name, Body=stored[name])
            else:
                s3.delete_object(Bucket=bucket, Key=name)
                del stored[name]
            assert_equal(
                name in stored,
                "Contents" in clients[(number + 1) % 3].list_objects_v2(Bucket=bucket, Prefix=name),
                name,
            )
        wait_until(
            "the pool is empty", lambda: "empty" in decommission(nodes[0], "status").splitlines()[0], MOVE_SECONDS
        )
        for node, s3 in zip(nodes, clients):
            assert_bucket_contents(s3, bucket, stored, f"after the relocation, through {node}")


@pytest.mark.root
@pytest.mark.slow
def test_nodes_of_a_new_pool_fetch_the_rotated_ca():
    with Pools(3, (1,), later=3) as pools:
        first = pools.nodes[0]
        bucket = first.bucket()
        stored = fill(retrying_client(first), bucket, 10)
        assert_equal(
            first.signed_request("POST", "/minio/admin/v3/node-ca/rotate")[0], 200, "status of the CA rotation request"
        )
        wait_until(
            "the CA rotation completes",
            lambda: all('phase="complete"' in node.log.read_text() for node in pools.nodes),
            90,
        )
        pools.kill()
        pools.add(pools.later, 1)
        pools.nodes += pools.later
        for node in pools.nodes:
            node.arguments = list(pools.drive_args)
        pools.start()
        for node in pools.later:
            assert_equal(node.metric("sarsen_node_ca_generation"), 1, f"node CA generation of {node}")
            assert_bucket_contents(retrying_client(node), bucket, stored, f"through {node}")


def pool_status(node, pool):
    """Returns the pool's line of `sarsen admin decommission status`."""
    return decommission(node, "status").splitlines()[pool]


def slots(node, pool):
    """Returns the number of slots that the pool owns."""
    return int(pool_status(node, pool).split(": ")[1].split()[0])


def wait_for_rebalance_status(nodes, status):
    """Waits until every node reports this rebalance status."""
    for node in nodes:
        wait_until(
            f"{node} reports {status}",
            lambda: admin_request(node, "GET", "rebalance/status")["pools"][0]["status"] == status,
            MOVE_SECONDS,
        )


@contextlib.contextmanager
def open_uploads(node):
    """Open uploads keep their slots relocating, so the relocation cannot finish before the test's next command."""
    s3, bucket = retrying_client(node), node.bucket()
    uploads = {str(key): s3.create_multipart_upload(Bucket=bucket, Key=str(key))["UploadId"] for key in range(40)}
    yield
    for key, upload in uploads.items():
        s3.abort_multipart_upload(Bucket=bucket, Key=key, UploadId=upload)


@contextlib.contextmanager
def without_client_errors(nodes, seed):
    """Runs a workload during the block. No request may fail, and existing objects must survive."""
    bucket = nodes[0].bucket()
    stored = fill(retrying_client(nodes[1]), bucket, 90)
    with Load({str(node): retrying_client(node) for node in nodes}, nodes[0].bucket(), seed) as load:
        yield
    print(f"       {load.finish()}", flush=True)
    assert_equal(
        {name: count for name, count in load.counts.items() if name.startswith("failed")}, {}, "requests that failed"
    )
    for node in nodes:
        assert_bucket_contents(retrying_client(node), bucket, stored, f"through {node}")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_decommission_is_cancelled_through_another_node(plan):
    with Pools(3, (2, 3)) as pools, without_client_errors(pools.nodes, f"{plan.seed}/cancel"):
        nodes = pools.nodes
        slot_count = slots(nodes[0], 0)
        with open_uploads(nodes[0]):
            decommission(nodes[1], "start", 0)
            wait_until(
                "the relocation is partly complete",
                lambda: 0 < nodes[2].metric("sarsen_slots_moving") < slot_count,
                MOVE_SECONDS,
            )
            wait_until(
                "the moved keys metric increases",
                lambda: any(node.metric("sarsen_keys_moved_total") for node in nodes),
                MOVE_SECONDS,
            )
            assert_equal(
                "being emptied" in pool_status(nodes[2], 0),
                True,
                "the pool status shows the decommission before it is cancelled",
            )
            decommission(nodes[2], "cancel", 0)
        wait_for_rebalance_status(nodes, "Completed")
        for node in nodes:
            assert_equal(
                (slots(node, 0), pool_status(node, 0).endswith("in use")),
                (slot_count, True),
                f"slot count and in-use status of the pool through {node}",
            )


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_rebalance_is_stopped_and_started_through_other_nodes(plan):
    with Pools(3, (2,)) as pools, without_client_errors(pools.nodes, f"{plan.seed}/rebalance"):
        nodes = pools.nodes
        with open_uploads(nodes[0]):
            pools.add(nodes, 3)
            pools.restart(nodes)
            wait_until("the slot relocation starts", lambda: not relocation_finished(nodes), MOVE_SECONDS)
            admin_request(nodes[1], "POST", "rebalance/stop")
            pools.restart(nodes[1:2])
            wait_for_rebalance_status(nodes, "Stopped")
        start_rebalance(nodes[2])
        wait_for_rebalance_status(nodes, "Completed")
        for node in nodes:
            assert_equal(slots(node, 1) > 300, True, pool_status(node, 1))


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_new_pool_waits_for_a_drive_that_cannot_be_formatted_and_its_node_serves():
    with Pools(3, (2,), later=1) as pools:
        (old, *_), (new,) = pools.nodes, pools.later
        bucket = old.bucket()
        stored = fill(retrying_client(old), bucket, 10)
        pools.add([*pools.nodes, new], 3)
        new.arguments = list(pools.drive_args)
        with read_only(old.home / "pool1/1"), read_only(new.home / "pool1/1"):
            pools.restart(pools.nodes)
            new.spawn()
            for node in (old, new):
                wait_for_warning(node, "(?<!remote )drive is offline.*pool1/1.*cannot be formatted")
            wait_for_warning(old, "pool is pending until its drives on these nodes are online pool=1 ")
            assert_bucket_contents(retrying_client(old), bucket, stored, "while the new pool is pending")
            new.kill()
        new.spawn()
        pools.restart([old])
        wait_until(
            "the pool owns its share of slots",
            lambda: "pending:" not in pool_status(old, 1) and relocation_finished(pools.nodes),
            MOVE_SECONDS,
        )
        assert_bucket_contents(retrying_client(new.wait()), bucket, stored, "with the new pool")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_more_drives_on_the_same_nodes_are_used_once_all_were_restarted(plan):
    with Pools(3, (2,)) as pools:
        nodes = pools.nodes
        bucket = nodes[0].bucket()
        stored = fill(retrying_client(nodes[1]), bucket, 90)
        load = Load({str(node): retrying_client(node) for node in nodes}, nodes[0].bucket(), f"{plan.seed}/growth")
        pools.add(nodes, 3)
        with load:
            pools.restart(nodes[:2])
            assert_equal(
                "pending:" in pool_status(nodes[0], 1), True, "the pool is pending while one node does not list it"
            )
            # Neither a restart with the old arguments nor a kill disturbs the expansion.
            pool_args, pools.drive_args = pools.drive_args, pools.drive_args[:1]
            pools.restart(nodes[1:2])
            pools.drive_args = pool_args
            pools.restart(nodes[1:])
            nodes[0].kill()
            nodes[0].start()
            wait_until(
                "the new pool owns its share of slots",
                lambda: "pending:" not in pool_status(nodes[2], 1) and relocation_finished(nodes),
                MOVE_SECONDS,
            )
        assert_equal(slots(nodes[1], 1) > 300, True, pool_status(nodes[1], 1))
        print(f"       {load.finish()}", flush=True)
        assert_equal(
            {name: count for name, count in load.counts.items() if name.startswith("failed")},
            {},
            "requests that failed",
        )
        for node in nodes:
            assert_bucket_contents(retrying_client(node), bucket, stored, f"after the relocation, through {node}")
        # A node that omits the active pool logs an error and exits.
        nodes[2].stop()
        nodes[2].arguments = pools.drive_args[:1]
        nodes[2].spawn()
        wait_for_warning(nodes[2], "pool 1 is in use")
        assert_equal(nodes[2].process.wait(30) != 0, True, "the node that omits an active pool exits with an error")
        nodes[2].arguments = pools.drive_args
        nodes[2].start()
        assert_bucket_contents(retrying_client(nodes[2]), bucket, stored, "with all drives again")


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_new_drives_of_two_pools_survive_an_interrupted_start(plan):
    """The first start formats them and is killed while it waits for a Raft majority."""
    with Pools(3, (2, 2)) as pools:
        nodes, bucket = pools.nodes, pools.nodes[0].bucket()
        stored = fill(retrying_client(nodes[1]), bucket, 30)
        new, offline, _ = nodes
        new.kill()
        offline.kill()
        for drive in new.home.glob("pool*/*"):
            wipe_drive(drive)
        new.spawn()
        wait_for_warning(new, "waiting for a majority")
        new.kill()
        offline.spawn()
        new.start()
        assert_bucket_contents(retrying_client(new), bucket, stored, "through the new node")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_replacement_node_persists_its_ids_before_raft_is_available(plan):
    """Otherwise it would derive them from the argument order at the next start, and reject its drives."""
    pools = Pools(3, (2,))
    pools.add(pools.nodes[1:], 2)
    with pools:
        nodes, bucket = pools.nodes, pools.nodes[0].bucket()
        stored = fill(retrying_client(nodes[1]), bucket, 30)
        offline, survivor, new = nodes
        wait_until(
            "the registry is stored", lambda: all(any(node.home.glob("pool0/1/**/sarsen.registry")) for node in nodes)
        )
        for node in nodes:
            node.kill()
            # Node and pool IDs no longer match the argument order.
            node.arguments = pools.drive_args[::-1]
        for drive in new.home.glob("pool*/*"):
            wipe_drive(drive)
        survivor.spawn()
        new.spawn()
        wait_for_warning(new, "waiting for a majority")
        new.kill()
        offline.spawn()
        new.start()
        assert_bucket_contents(retrying_client(new), bucket, stored, "through the new node")


@pytest.mark.root
@pytest.mark.min_nodes(3)
def test_wiped_first_pool_with_a_different_root_does_not_bootstrap():
    """Its nodes are enough to bootstrap. The second pool has no majority, and is slow to reject them."""

    def starts(nodes):
        return [node.log.read_text().count("joined deployment") for node in nodes]

    pools = Pools(4, ())
    blank, old = pools.nodes[:2], pools.nodes[2:]
    for nodes in (blank, old):
        pools.add(nodes, 1)
    with pools:
        wait_until(
            "the registry is stored", lambda: all(any(node.home.glob("pool1/1/**/sarsen.registry")) for node in old)
        )
        pools.kill()
        for node in old:
            node.spawn()
        wait_until("the old nodes have started", lambda: starts(old) == [2, 2])
        for node in blank:
            wipe_drive(node.home / "pool0" / "1")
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


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_cluster_state_survives_a_full_restart_with_a_pool_omitted(plan):
    """Each node would otherwise discard its state and fetch it from peers that are doing the same."""
    with Pools(3, (2, 2)) as pools:
        nodes, bucket = pools.nodes, pools.nodes[0].bucket()
        stored = fill(retrying_client(nodes[1]), bucket, 30)

        def restart_all(pool_args):
            pools.kill()
            for node in nodes:
                node.arguments = pool_args
                node.spawn()

        restart_all(pools.drive_args[:1])
        for node in nodes:
            wait_for_warning(node, "a pool was removed from the drive list")
        restart_all(pools.drive_args)
        for node in nodes:
            node.wait()
        assert_bucket_contents(retrying_client(nodes[2]), bucket, stored, "with both pools again")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_emptied_pool_can_be_erased_while_all_nodes_are_stopped(plan):
    with Pools(3, (3, 2)) as pools:
        nodes, bucket = pools.nodes, pools.nodes[0].bucket()
        stored = fill(retrying_client(nodes[1]), bucket, 10)
        decommission(nodes[0], "start", 0)
        wait_until("the pool is empty", lambda: "empty" in decommission(nodes[0], "status"), MOVE_SECONDS)
        pools.kill()
        for node in nodes:
            wipe_drive(node.home / "pool0")
            node.arguments = pools.drive_args[1:]
        pools.start()
        assert_bucket_contents(retrying_client(nodes[2]), bucket, stored, "without the first pool")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_recovery_can_omit_only_an_empty_pool(plan):
    """Recovery must require a pool that owns slots, and the next start must not wait for one that owns none."""
    with Pools(3, (2, 2)) as pools:
        nodes, bucket = pools.nodes, pools.nodes[0].bucket()
        first, stored = nodes[0], fill(retrying_client(nodes[1]), bucket, 30)
        pools.kill()
        first.arguments = pools.drive_args[:1]
        # The second attempt shows that the first changed neither the voters nor the pools.
        for _ in range(2):
            assert_state_command_fails("pool 1 is in use", first, "recover")
        first.arguments = pools.drive_args
        pools.start()
        assert_bucket_contents(retrying_client(first), bucket, stored, "after the rejected recoveries")
        decommission(first, "start", 1)
        wait_until("the pool is empty", lambda: "empty" in pool_status(first, 1), MOVE_SECONDS)
        for node in nodes:
            node.kill()
            node.arguments = pools.drive_args[:1]
        output = run_state_command(first, "recover")
        assert_equal("Recovered the cluster state" in output, True, output)
        pools.start()
        for node in nodes:
            assert_bucket_contents(retrying_client(node), bucket, stored, f"after recovery, through {node}")


@contextlib.contextmanager
def missed_relocation():
    """Yields a stopped cluster whose last node missed a decommission. The first node has the
    backups `older` and `newer`. Verifies all objects on exit.
    """
    pools = Pools(3, (2,))
    pools.add(pools.nodes[:2], 2)
    with pools:
        first, _, last = pools.nodes
        bucket = first.bucket()
        stored = fill(retrying_client(first), bucket, 30)
        run_state_command(first, "backup", first.address, first.home / "older")
        last.client().create_bucket(Bucket="later")
        last.stop()
        decommission(first, "start", 1)
        wait_until("the pool is empty", lambda: pool_status(first, 1).endswith("empty"), MOVE_SECONDS)
        run_state_command(first, "backup", first.address, first.home / "newer")
        pools.kill()
        yield pools
        pools.start()
        for node in (first, last):
            assert_bucket_contents(retrying_client(node), bucket, stored, f"after recovery, through {node}")


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_backup_restores_on_a_node_that_missed_a_relocation():
    """Covers a backup that is newer than the node's state, and one that is older."""
    for backup in ("newer", "older"):
        with missed_relocation() as pools:
            output = run_state_command(pools.nodes[-1], "restore", pools.nodes[0].home / backup)
            assert_equal("Restored the cluster state" in output, True, output)


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_recovery_succeeds_on_a_node_that_missed_a_relocation():
    """Covers passing the flag, and following the command's advice afterwards."""
    for flags in (["--search-both-pools"], []):
        with missed_relocation() as pools:
            last = pools.nodes[-1]
            output = run_state_command(last, "recover", *flags)
            assert_equal(
                ("Recovered the cluster state" in output, "will not be found" in output), (True, not flags), output
            )
            if not flags:
                pools.start()
                run_state_command(last, "backup", last.address, last.home / "backup")
                pools.kill()
                run_state_command(last, "restore", last.home / "backup")


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_decommissioned_pool_is_reused_only_if_all_nodes_list_it():
    with Pools(3, (2, 2)) as pools:
        first, _, last = pools.nodes
        bucket = first.bucket()
        stored = fill(retrying_client(first), bucket, 20)
        decommission(first, "start", 1)
        wait_until("the pool is empty", lambda: pool_status(first, 1).endswith("empty"), MOVE_SECONDS)

        def cancel():
            with contextlib.suppress(AssertionError):
                return decommission(first, "cancel", 1)

        last.stop()
        last.arguments = pools.drive_args[:1]
        last.start()
        time.sleep(2)
        assert_equal(
            (cancel(), pool_status(first, 1).endswith("empty")),
            (None, True),
            "cancel fails and the pool stays empty while a node omits the pool",
        )
        last.stop()
        assert_equal(cancel(), None, "result of cancel while the node that omits the pool is offline")
        last.arguments = pools.drive_args
        last.start()
        wait_until("the decommission is cancelled", cancel)
        wait_until("the pool has slots", lambda: slots(first, 1) > 0, MOVE_SECONDS)
        assert_bucket_contents(retrying_client(last), bucket, stored, "through the node that had omitted the pool")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
@pytest.mark.timing
def test_new_nodes_replace_old_nodes_under_load(plan):
    """Runs alone: on a busy machine, eight nodes miss the fixed deadlines of Raft."""
    with Pools(4, (1,), later=4) as pools:
        old, new = pools.nodes, pools.later
        bucket = old[0].bucket()
        stored = fill(retrying_client(old[1]), bucket, 90)
        load = Load({str(node): retrying_client(node) for node in old}, old[0].bucket(), f"{plan.seed}/growth")
        pools.add(new, 1)
        with load:
            # A node that starts early waits for the others.
            new[0].arguments = list(pools.drive_args)
            new[0].spawn()
            pools.restart(old)
            for node in new[1:]:
                assert_equal(new[0].is_ready(), False, "a new node is ready before the rest of its pool has started")
                node.arguments = list(pools.drive_args)
                node.spawn()
            for node in new:
                node.wait()
            pools.nodes = old + new
            wait_until("the new pool owns its share of slots", lambda: relocation_finished(pools.nodes), MOVE_SECONDS)
            decommission(new[3], "start", 0)
            wait_until("the old pool is empty", lambda: "empty" in pool_status(new[1], 0), MOVE_SECONDS)
        load.clients = {str(node): retrying_client(node) for node in new}
        with load:
            for node in old:
                node.stop()
            pools.drive_args, pools.nodes = pools.drive_args[1:], new
            pools.restart(new)
            # Replace a disk of a node whose ID differs from its position in the arguments.
            pools.restart(new[2:3], lambda node: wipe_drive(node.home / "pool1" / "1"))
            wait_until(
                "healing completes", lambda: all(node.metric("sarsen_heal_complete") == 1 for node in new), MOVE_SECONDS
            )
        print(f"       {load.finish()}", flush=True)
        assert_equal(
            {name: count for name, count in load.counts.items() if name.startswith("failed")},
            {},
            "requests that failed",
        )
        for node in new:
            assert_bucket_contents(retrying_client(node), bucket, stored, f"through {node}")
        assert_equal(len(decommission(new[0], "status").splitlines()), 1, "number of pools")


@pytest.mark.root
@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_enabling_versioning_fails_while_leaseholders_cannot_be_fenced():
    """Raft has a majority, but one pool's nodes are unreachable and could still write with stale bucket state."""

    def enable():
        imported = executor.submit(
            admin_request, first, "PUT", "import-bucket-metadata", build_zip({f"{bucket}/versioning.xml": enabled})
        )
        return first.signed_request("PUT", f"/{bucket}", enabled, query="versioning=")[0], imported.result()["buckets"][
            bucket
        ]["versioning"]

    enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    pools = Pools(5, ())
    first, offline = pools.nodes[0], pools.nodes[3:]
    pools.add(pools.nodes[:3], 1)
    pools.add(offline, 1)
    first.timeout_seconds = 60
    with pools, ThreadPoolExecutor(1) as executor:
        bucket = first.bucket()
        wait_until(
            "all nodes hold slot leases",
            lambda: any(re.search("granted slot leases.* nodes=5", node.log.read_text()) for node in pools.nodes),
            60,
        )
        for node in offline:
            node.kill()
        wait_until("Raft accepts changes", lambda: first.signed_request("PUT", "/later")[0] in (200, 409))
        status, result = enable()
        assert_equal(
            (status, "not all nodes confirmed" in result.get("error", "")),
            (503, True),
            f"responses while one pool is offline: {result}",
        )
        for node in offline:
            node.spawn()
        wait_until("versioning is enabled", lambda: enable() == (200, {"isSet": True}), 60)


def relocation_finished(nodes):
    """Returns whether all nodes report that no slot is relocating."""
    return all(node.metric("sarsen_slots_moving") == 0 for node in nodes)


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(4)
def test_cli_decommissions_a_pool_through_alternating_nodes(plan):
    with Pools(4, (2, 2)) as pools:
        decommission_and_refill_pool(types.SimpleNamespace(nodes=pools.nodes, home=pools.nodes[0].home))


def assert_exits(node, message):
    node.spawn()
    assert_equal(node.process.wait(120), 1, "exit code")
    assert message in node.log.read_text()[-1000:]


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_pool_on_one_node_is_rejected_then_forced_lost_and_abandoned():
    with Pools(3, (1,), later=1) as pools:
        nodes, (extra,) = pools.nodes, pools.later
        first, bucket = nodes[0], nodes[0].bucket()
        stored = fill(retrying_client(first), bucket, 30)

        def restart_all(pool_args):
            pools.kill()
            for node in nodes:
                node.arguments = pool_args
            pools.start()

        pools.add([extra], 3)
        first.kill()
        first.arguments = extra.arguments = pools.drive_args
        assert_exits(first, "refusing a weaker pool")
        for node in (*nodes, extra):
            node.variables["SARSEN_ALLOW_WEAKER_POOL"] = "on"
        restart_all(pools.drive_args)
        extra.start()
        wait_until("the pool is active but empty", lambda: "slots, unused" in pool_status(first, 1), MOVE_SECONDS)
        start_rebalance(first)
        wait_until("the objects have moved", lambda: slots(first, 1) and relocation_finished(nodes), MOVE_SECONDS)

        extra.kill()
        restart_all(pools.drive_args)
        kept = surviving_objects(first, bucket, stored)
        assert all(node.is_ready() for node in nodes)
        decommission(first, "abandon", 1, "--yes")
        assert_bucket_contents(retrying_client(nodes[1]), bucket, kept, "after abandoning")
        assert_exits(extra, "pool was abandoned")

        # The old drives also stay out once the cluster has dropped the pool.
        restart_all(pools.drive_args[:1])
        wait_until(
            "the pool is dropped", lambda: '"removed":true' in (first.home / "pool0/1/sarsen.registry").read_text(), 60
        )
        restart_all(pools.drive_args)
        assert_exits(extra, "pool was abandoned")
        for drive in extra.home.glob("pool1/*"):
            wipe_drive(drive)
        extra.start()
        assert_bucket_contents(retrying_client(extra), bucket, kept, "with the pool erased and added again")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_nodes_restart_after_losing_the_larger_of_their_pools():
    with Pools(3, (2, 1)) as pools:
        first, bucket = pools.nodes[0], pools.nodes[0].bucket()
        stored = fill(retrying_client(first), bucket, 30)
        pools.kill()
        for node in pools.nodes:
            for drive in node.home.glob("pool0/*"):
                wipe_drive(drive)
        pools.start()
        kept = surviving_objects(first, bucket, stored)
        decommission(first, "abandon", 0, "--yes")
        del pools.drive_args[0]
        pools.restart(pools.nodes)
        assert_bucket_contents(retrying_client(first), bucket, kept, "without the pool")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
@pytest.mark.parametrize("lost", [0, 1])
def test_pool_with_half_of_the_nodes_is_abandoned(lost):
    """Pool 0 holds the Raft majority, so only its loss needs a recovery."""
    pools = Pools(4, ())
    halves = [pools.nodes[:2], pools.nodes[2:]]
    for nodes in halves:
        pools.add(nodes, 1)
    with pools:
        first = halves[1 - lost][0]
        bucket = first.bucket()
        stored = fill(retrying_client(first), bucket, 30)
        pools.kill()
        pools.nodes = halves[1 - lost]
        if lost == 0:
            assert "Recovered the cluster state" in run_state_command(first, "recover")
        pools.start()
        kept = surviving_objects(first, bucket, stored)
        decommission(first, "abandon", lost, "--yes")
        for node in halves[lost]:
            node.spawn()
        for node in halves[lost]:
            wait_for_warning(node, "pool was abandoned")
        assert_bucket_contents(retrying_client(first), bucket, kept, "after the lost nodes came back")
