"""Cluster state backup, restore, and forced recovery after the loss of the Raft majority."""

import re
import time

import pytest

from harness import PASSWORD, assert_equal, wait_until
from harness.cluster.lab import Lab, Node
from harness.cluster.probes import assert_serving
from harness.cluster.state import assert_state_command_fails, run_state_command
from harness.dataset import fill, verify
from harness.healing import PUBLIC_METRICS, flip_bit

# Longer than nodes with a majority take to become ready.
STARTUP_SECONDS = 8


def files(node):
    return {path: path.read_bytes() for drive in node.drives for path in drive.rglob("*") if path.is_file()}


@pytest.mark.slow
def test_backup_of_serving_nodes_is_restored(plan):
    with plan.lab() as lab:
        lab.start()
        last = lab.leader()
        first = next(iter(lab.others(last)), last)
        stored, backup = [fill(first, 20)], first.home / "state.backup"
        assert_state_command_fails(
            "a different root credential", first, "backup", first.address, backup, SARSEN_ROOT_PASSWORD=PASSWORD + "x"
        )
        assert_equal(backup.exists(), False, "a failed backup left a file")
        params, tags = {"Bucket": stored[0][0]}, [{"Key": "in", "Value": "the backup"}]
        last.s3.put_bucket_tagging(Tagging={"TagSet": tags}, **params)
        run_state_command(first, "backup", f"http://{last.address}", backup)
        first.s3.delete_bucket_tagging(**params)
        assert_state_command_fails("exists", first, "backup", last.address, backup)
        intact = backup.read_bytes()
        assert_equal(stored[0][0].encode() in intact, False, "plaintext bucket name in the backup")
        stored.append(fill(last, 20))
        assert_state_command_fails("in use by another process", first, "restore", backup)
        first.stop()
        if len(lab.nodes) > 1:
            assert_state_command_fails(r"node \S+:\d+ is running: stop all nodes", first, "restore", backup)
        lab.kill()
        before = files(first)
        for wrong, reason in [
            (intact[:-1], "corrupt or truncated"),
            (flip_bit(intact, 99), "corrupt or truncated"),
            (b"PK", "not a cluster state backup"),
        ]:
            backup.write_bytes(wrong)
            assert_state_command_fails(reason, first, "restore", backup)
        assert_equal(files(first) == before, True, "the drives are unchanged after a rejected restore")
        backup.write_bytes(intact)
        print(run_state_command(first, "restore", backup).strip(), flush=True)
        first.spawn()
        wait_until("the restored node has started", lambda: first.log.read_text().count("S3 API: ready") == 2, 60)
        # The other nodes form a majority of the old Raft group and include its leader.
        lab.clear_faults()
        for node in lab.others(first):
            assert_equal(
                re.findall("restored on another node; resynchronizing|S3 API: ready", node.log.read_text())[1],
                "restored on another node; resynchronizing",
                f"first logged event after restarting {node}",
            )
        assert_serving(lab, stored, "after the restore")
        assert_equal(
            last.s3.get_bucket_tagging(**params)["TagSet"],
            tags,
            "restored bucket tags that were deleted after the backup",
        )
        lab.wait_healed()


def force_recovery(*survivors):
    """Runs a forced recovery on the survivor with the most recent state."""
    for node in survivors:
        node.kill()
        output = run_state_command(node, "recover")
        print(f"       {node}: {output.strip()}", flush=True)
        if "has a more recent Raft log" not in output:
            assert_equal("Recovered the cluster state" in output, True, output)
            return node.start()
        node.spawn()
    raise AssertionError("each node reports that the other is more recent")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(4)
def test_forced_recovery_after_losing_half_of_the_nodes(plan):
    """The lost nodes return first with their data, then with new disks."""
    with Lab(4, plan.drives, network=True) as lab:
        for node in lab.nodes:
            # Objects must be readable from half of the drives.
            node.variables = {**PUBLIC_METRICS, "SARSEN_STORAGE_CLASS_STANDARD": f"EC:{2 * plan.drives}"}
        lab.start()
        stored, rng = [], plan.rng("lost")
        for change in (lambda node: None, Node.wipe):
            stored.append(fill(lab.nodes[0], 20))
            lab.wait_healed()
            first, second, *lost = rng.sample(lab.nodes, 4)
            first.stop()
            assert_state_command_fails("the running nodes form a Raft quorum", first, "recover")
            first.start()
            lab.wait_healed()
            for node in lost:
                node.kill()
            recovered = force_recovery(first, second)
            for node in (first, second):
                node.wait()
                for bucket, want in stored:
                    verify(node, bucket, want, f"with half of the nodes lost, through {node}")
            for node in (first, second):
                node.kill()
            for node in lost:
                change(node)
                node.spawn()
            # The returning nodes must neither resume the old Raft group nor create a new one.
            time.sleep(STARTUP_SECONDS)
            assert_equal([node.is_ready() for node in lost], [False, False], "readiness of the two returning nodes")
            for node in (first, second):
                node.spawn()
            for node in lab.nodes:
                node.wait()
            assert_serving(lab, stored, f"all nodes joined the state recovered on {recovered}")
            lab.wait_healed()
            recovered.kill()
            assert_serving(lab, stored, f"without {recovered}")
            recovered.start()
            lab.wait_healed()
