"""The index and the Raft log in a metadata directory: moving them there, and losing them."""

import shutil
import uuid

import pytest

from harness import PASSWORD, SECRET, USER, Server, assert_equal, wait_until
from harness.advisor import findings
from harness.cli import Client
from harness.cluster.lab import Lab
from harness.cluster.probes import wait_for_warning
from harness.cluster.state import assert_state_command_fails, run_state_command
from harness.dataset import fill, verify
from harness.encryption import assert_start_fails
from harness.healing import PUBLIC_METRICS, run_census, wait_healed, wipe_drive
from harness.iam import new_user


def use_metadata_dir(server):
    directory = server.home / "ssd"
    directory.mkdir()
    server.flags = ["--metadata-dir", str(directory)]
    return directory


def use_metadata_dirs(lab):
    """Gives each node a metadata directory and public metrics, and returns the directories."""
    for node in lab.nodes:
        node.variables.update(PUBLIC_METRICS)
    return [use_metadata_dir(node) for node in lab.nodes]


def snapshot(drives):
    return {path: path.stat().st_mtime_ns for drive in drives for path in drive.rglob("*")}


def test_existing_node_moves_its_metadata_and_keeps_it_across_restarts():
    with Server(variables=dict(PUBLIC_METRICS)) as server:
        stored, users = [fill(server, 10)], [new_user(server, "readwrite")[0]]
        server.stop()
        ssd = use_metadata_dir(server)
        for stop in (server.kill, server.stop):
            server.start()
            stored.append(fill(server, 10))
            users.append(new_user(server, "readwrite")[0])
            stop()
        assert_equal([drive for drive in server.drives if (drive / "index/runs").exists()], [], "runs on the drives")
        assert_equal(len({run.parent for run in ssd.glob("*/runs/*.run")}), 4, "drives with runs in the directory")
        run_census(server)
        server.start()
        for (bucket, want), user in zip(stored, users, strict=True):
            verify(server, bucket, want, "after restarts", user=user, secret=SECRET)
        assert server.drive_metric("sarsen_node_drive_metadata_free_bytes", server.drives[0]) > 0
        found = findings(server)
        assert "no protection against its failure" in found["shared-metadata-disk"]["message"]
        assert "metadata-not-moved" not in found


def test_single_node_refuses_to_start_without_its_metadata():
    server = Server()
    ssd = use_metadata_dir(server)
    with server:
        stored = fill(server, 5)
        server.stop()
        flags, other = server.flags, server.home / "other"
        other.mkdir()
        for server.flags in ([], ["--metadata-dir", str(other)]):
            assert_start_fails(server, f"start with --metadata-dir {ssd}")
        server.flags = flags
        original = ssd.rename(server.home / "original")
        assert_start_fails(server, "mount or create it")
        ssd.mkdir()
        assert_start_fails(server, "no other nodes can rebuild")
        (ssd / str(uuid.uuid4())).mkdir()
        assert_start_fails(server, "belongs to other drives")
        shutil.rmtree(ssd)
        # A copy is accepted at another path.
        server.flags, server.variables = [], {"SARSEN_METADATA_DIR": str(original)}
        verify(server.start(), *stored, "with the original directory")


@pytest.mark.slow
def test_replaced_drive_gets_a_new_subdirectory_and_the_old_one_is_removed():
    server = Server(variables=dict(PUBLIC_METRICS))
    ssd = use_metadata_dir(server)
    with server:
        stored, before = fill(server, 5), set(ssd.iterdir())
        server.stop()
        wipe_drive(server.drives[0])
        wait_healed(server.start())
        server.stop()
        verify(server.start(), *stored, "after the replacement")
        wait_until("the old subdirectory is removed", lambda: len(set(ssd.iterdir()) & before) == 3, 90)
        assert_equal(len(list(ssd.iterdir())), 4, "subdirectories")


@pytest.mark.slow
def test_cluster_state_is_restored_and_recovered_in_the_metadata_directory():
    with Lab(1, 4) as lab:
        (node,) = lab.nodes
        use_metadata_dir(node)
        stored, backup = fill(node.start(), 5), node.home / "state.backup"
        run_state_command(node, "backup", node.address, backup)
        node.stop()
        run_state_command(node, "restore", backup)
        run_state_command(node, "recover", "--accept-stale-drives")
        flags, node.flags = node.flags, []
        assert_state_command_fails("start with --metadata-dir", node, "restore", backup)
        node.flags = flags
        verify(node.start(), *stored, "after the recovery")


@pytest.mark.slow
@pytest.mark.parametrize("width", ["6", "3"])
def test_node_with_an_emptied_directory_is_rebuilt_by_its_peers(width):
    """With a width of 3, the node loses more drives than the parity, and needs the layout of its peers."""
    with Lab(3, 2) as lab:
        for node in lab.nodes:
            node.variables["MINIO_ERASURE_SET_DRIVE_COUNT"] = width
        directories = use_metadata_dirs(lab)
        emptied, second, third = lab.start().nodes
        stored = fill(second, 20)
        lab.wait_healed()
        # The only copies of a rotated CA are in the metadata directories.
        client = Client(second)
        client.variables["MC_HOST_lab"] = f"http://{USER}:{PASSWORD}@{second.address}"
        assert_equal(client.run("admin", "node-ca", "rotate", "lab")[0], 0, "exit code of the rotation")
        for node in lab.nodes:
            node.stop()

        # With no intact peer, a node gives up nothing.
        wipe_drive(directories[0])
        before = snapshot(emptied.drives)
        emptied.spawn()
        wait_for_warning(emptied, "the metadata directory is empty")
        wait_for_warning(emptied, "too few drives are intact")
        assert_equal(snapshot(emptied.drives), before, "drives of the waiting node")

        lab.start(second, third)
        emptied.wait()
        lab.wait_healed()
        assert "rebuild complete" in emptied.log.read_text()
        lab.wait_safe_to_stop(second)
        second.kill()
        for node in (emptied, third):
            verify(node, *stored, f"after the rebuild, through {node}")
        # This needs the Raft vote of the emptied node.
        wait_until("a bucket is created", lambda: third.signed_request("PUT", "/after")[0] in (200, 409), 60)


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["empty", "outdated"])
def test_wrong_directories_on_more_nodes_than_the_parity_covers_lose_nothing(mistake):
    with Lab(3, 2) as lab:
        directories = use_metadata_dirs(lab)[:2]
        *affected, intact = lab.start().nodes
        lab.wait_healed()
        for node, directory in zip(affected, directories, strict=True):
            node.stop()
            if mistake == "empty":
                (node.home / "wrong").mkdir()
            else:
                shutil.copytree(directory, node.home / "wrong")
        lab.start(*affected)
        stored = fill(intact, 10)
        lab.wait_healed()
        for node in affected:
            node.stop()

        for node, directory in zip(affected, directories, strict=True):
            directory.rename(node.home / "original")
            (node.home / "wrong").rename(directory)
            node.spawn()
        warning = "too few drives are intact" if mistake == "empty" else "missing or outdated"
        for node in affected:
            wait_until(f"{node} reports the mistake", lambda: warning in node.log.read_text(), 30)

        for node, directory in zip(affected, directories, strict=True):
            node.kill()
            shutil.rmtree(directory)
            (node.home / "original").rename(directory)
        lab.start(*affected)
        verify(intact, *stored, "with the original directories")


@pytest.mark.slow
def test_nodes_that_each_lost_one_subdirectory_do_not_wait_for_each_other():
    with Lab(3, 4) as lab:
        directories = use_metadata_dirs(lab)
        stored = fill(lab.start().nodes[0], 10)
        lab.wait_healed()
        for node, directory in zip(lab.nodes, directories, strict=True):
            node.stop()
            shutil.rmtree(next(directory.iterdir()))
        lab.start().wait_healed()
        verify(lab.nodes[0], *stored, "after the rebuilds")


@pytest.mark.slow
def test_directory_that_disappears_takes_the_drives_offline_until_it_returns():
    with Lab(3, 2) as lab:
        node, peer, _ = lab.nodes
        ssd = use_metadata_dir(node)
        lab.start()
        stored = [fill(peer, 5)]
        away = ssd.rename(node.home / "away")
        ssd.mkdir()
        wait_for_warning(node, "drive is offline.*missing or outdated")
        stored.append(fill(peer, 5))
        assert_equal(list(ssd.iterdir()), [], "entries of the empty directory")
        away.rename(ssd)
        wait_until("the drives are reattached", lambda: node.log.read_text().count("reattached drive") == 2, 90)
        for bucket, want in stored:
            verify(node, bucket, want, "after the directory returned")
