"""Nodes and drives join and leave while the other nodes keep running."""

import os
import shutil
import subprocess

import pytest

from harness import assert_equal, layout, wait_until
from harness.cluster.lab import Lab
from harness.cluster.probes import wait_for_warning
from harness.cluster.state import run_state_command
from harness.dataset import fill, verify
from harness.healing import wipe_drive
from harness.io_errors import NO_FAULT, FailingDisk
from harness.mounts import read_only


def narrow_lab(nodes, drives, width):
    lab = Lab(nodes, drives)
    for node in lab.nodes:
        node.variables["SARSEN_ERASURE_SET_DRIVE_COUNT"] = str(width)
    return lab


def drain(node, *endpoints):
    layout.wait_until_online(node)
    layout.apply(node, "--force", *(f"--drain={endpoint}" for endpoint in endpoints))

    def is_safe():
        drives = layout.drives(node)
        return all(drives[str(endpoint)]["safeToUnplug"] for endpoint in endpoints)

    wait_until("the drives are safe to unplug", is_safe, 240)


def assert_serves(node, stored):
    wait_until(f"{node} is healthy", lambda: node.raw_request("GET", "/minio/health/cluster")[0] == 200, 60)
    verify(node, *stored, f"through {node}")
    verify(node, *fill(node, 5), f"new objects through {node}")


def wait_for_voters(lab, *voters):
    def are_chosen():
        lines = [line for node in lab.nodes for line in node.log.read_text().splitlines() if "Raft voters" in line]
        return {node for node in lab.nodes if node.address in max(lines, default="")} == set(voters)

    wait_until("the voters have changed", are_chosen, 60)


def assert_exits_as_removed(node):
    assert_equal(node.process.wait(60), 1, "exit code")
    assert "were removed from the deployment" in node.log.read_text().splitlines()[-1]


def test_node_joins_and_others_restart_with_old_or_widened_arguments():
    with Lab(4, 1) as lab:
        first, second, third, offline = lab.start().nodes
        stored = fill(first, 20)
        new = lab.new_node(2)
        new.arguments = [*lab.arguments, f"{new.endpoint}{new.home}/drive{{1...2}}"]
        offline.kill()
        for _ in range(2):
            layout.run(first, "add", new.arguments[-1])
        new.start()
        offline.arguments = new.arguments
        offline.start()
        for node in (offline, first):
            layout.wait_until_online(node)
        wait_for_voters(lab, *lab.nodes)
        layout.apply(first, "--force")
        assert all(drive["positions"] for drive in layout.wait_until_settled(first)["drives"])
        assert_serves(new, stored)
        assert_equal(first.log.read_text().count("joined deployment"), 1, "starts of an old node")
        lab.kill()
        second.arguments = [*new.urls(), *lab.arguments]
        lab.start()
        for node in (second, third, new):
            layout.wait_until_online(node)
            assert_equal((layout.status(node)["width"], len(layout.drives(node))), (4, 6), "width and drives")
            assert_serves(node, stored)


def test_unregistered_majority_waits_and_formats_nothing():
    with Lab(2, 1) as lab:
        old = list(lab.start().nodes)
        stored = fill(old[0], 5)
        new = [lab.new_node() for _ in range(3)]
        for node in new:
            node.arguments = lab.drive_urls()
            node.spawn()
        for node in new:
            wait_for_warning(node, "sarsen admin layout add")
        for node in old:
            node.kill()
        old[0].arguments = lab.drive_urls()
        lab.start(*old)
        wait_for_warning(old[0], f"not registered until.*{old[1].address}")
        assert not any(any(node.drives[0].iterdir()) for node in new)
        layout.run(old[0], "add", *(node.urls()[0] for node in reversed(new)))
        for node in new:
            assert_serves(node.wait(), stored)


def test_drive_is_added_to_an_offline_node_and_foreign_files_are_kept():
    with Lab(3, 1) as lab:
        first, second, offline = lab.start().nodes
        stored = fill(first, 5)
        offline.kill()
        for node in lab.nodes:
            node.new_drive()
        foreign = second.drives[-1] / "file"
        foreign.write_text("mine")
        for invalid in (f"{first.urls()[0]}/nested", first.urls()[1].replace("http", "https"), "/path"):
            with pytest.raises(AssertionError, match="inside the drive|specify the drives as"):
                layout.run(first, "add", invalid)
        layout.run(first, "add", *(node.urls()[-1] for node in lab.nodes))
        offline.start()
        wait_until("two drives join", lambda: sum(one["online"] for one in layout.drives(second).values()) == 5, 60)
        assert_equal(list(foreign.parent.iterdir()), [foreign], "contents of the foreign directory")
        lab.kill()
        lab.start()
        assert_serves(second, stored)


def test_nodes_that_never_start_cost_nothing():
    with Lab(3, 1) as lab:
        first, second, _ = lab.start().nodes
        stored = fill(first, 5)
        layout.run(first, "add", "http://127.0.0.1:{1...4}/typo")
        lab.kill()
        lab.start(first, second)
        assert_serves(second, stored)
        layout.run(first, "remove", *(f"127.0.0.1:{port}" for port in range(1, 5)))
        assert_equal(sorted(layout.drives(second)), sorted(lab.arguments), "drives")


def test_single_node_moves_to_new_drives_and_starts_without_the_old_ones():
    with Lab(1, 4) as lab:
        [node] = lab.start().nodes
        old = node.arguments = list(node.drives)
        stored = fill(node, 20)
        layout.run(node, "add", node.new_drive())
        layout.wait_until_online(node)
        layout.apply(node)
        layout.wait_until_settled(node)
        node.kill()
        assert_serves(node.start(), stored)
        layout.run(node, "add", *(node.new_drive() for _ in range(3)))
        layout.wait_until_online(node)
        layout.apply(node, "--force", *(f"--drain={drive}" for drive in old))
        layout.wait_for_reason(node, "arguments")
        assert not any(drive["safeToUnplug"] for drive in layout.drives(node).values())
        node.kill()
        node.arguments = list(node.drives)
        drain(node.start(), *old)
        node.kill()
        for drive in old:
            shutil.rmtree(drive)
        node.arguments = node.drives[4:]
        assert_serves(node.start(), stored)
        wait_until("the omitted drives are removed", lambda: len(layout.drives(node)) == 4, 60)
        old[0].mkdir()
        layout.run(node, "add", old[0])
        layout.wait_until_online(node)
        node.kill()
        node.arguments = [*node.drives[4:], old[0]]
        assert_serves(node.start(), stored)
        assert_equal([drive["online"] for drive in layout.drives(node).values()], [True] * 5, "drives")


def test_drained_majority_of_drives_can_be_erased_while_all_nodes_are_stopped():
    with narrow_lab(3, 3, 3) as lab:
        first = lab.start().nodes[0]
        stored = fill(first, 20)
        drain(first, *lab.arguments[:6])
        lab.kill()
        for node in lab.nodes:
            wipe_drive(node.drives[0])
            shutil.rmtree(node.drives[1])
        first.arguments = lab.arguments[6:]
        lab.start()
        assert_serves(first, stored)


def test_drained_majority_of_nodes_can_be_erased_while_all_nodes_are_stopped():
    with narrow_lab(5, 1, 2) as lab:
        staying = lab.start().nodes[3:]
        stored = fill(staying[0], 20)
        drain(staying[0], *lab.arguments[:3])
        lab.kill()
        staying[0].arguments = lab.arguments[3:]
        lab.start(*staying)
        assert_serves(staying[0], stored)
        layout.run(staying[0], "remove", *lab.arguments[:3])
        lab.kill()
        lab.start(*staying)
        assert_serves(staying[1], stored)
        # It was offline during its removal.
        lab.nodes[0].spawn()
        assert_exits_as_removed(lab.nodes[0])


def test_removed_node_exits_and_can_be_added_again_when_blank():
    with narrow_lab(4, 1, 3) as lab:
        leaving, other, *_ = lab.start().nodes
        stored = fill(other, 20)
        drain(other, *leaving.urls())
        layout.run(leaving, "remove", leaving.address)
        assert_exits_as_removed(leaving)
        leaving.spawn()
        assert_exits_as_removed(leaving)
        leaving.wipe()
        layout.run(other, "add", *leaving.urls())
        assert_serves(leaving.start(), stored)
        layout.wait_until_online(other)


def test_witness_votes_without_storing_objects():
    with Lab(2, 2) as lab:
        first, second = lab.start().nodes
        witness = lab.new_node(1)
        layout.run(first, "add", "--witness", *witness.urls())
        witness.start()
        wait_for_voters(lab, *lab.nodes)
        assert_equal(layout.run(first, "plan")["moves"], 0, "moves")
        second.kill()
        first.bucket()


def test_running_witness_is_removed_only_after_a_confirmed_drain():
    with Lab(2, 1) as lab:
        first = lab.start().nodes[0]
        witness = lab.new_node(1)
        layout.run(first, "add", "--witness", *witness.urls())
        witness.start()
        wait_for_voters(lab, *lab.nodes)
        layout.wait_until_online(first)
        with pytest.raises(AssertionError, match="is in use; drain it"):
            layout.run(first, "remove", witness.address)
        with pytest.raises(AssertionError, match="lowers fault tolerance"):
            layout.apply(first, "--drain", witness.address)
        drain(first, *witness.urls())
        layout.run(first, "remove", witness.address)
        assert_exits_as_removed(witness)
        first.bucket()


def test_writes_survive_another_node_failure_after_reprotection():
    with narrow_lab(4, 1, 3) as lab:
        first, second, third, lost = lab.start().nodes
        stored = fill(first, 5)
        layout.admin_command(first, "config", "set", "reprotect", "node_delay=1s")
        lost.kill()
        wait_for_voters(lab, first, second, third)
        layout.wait_until_settled(first)
        third.kill()
        assert_serves(first, stored)
        lab.start(third, lost)
        wait_for_voters(lab, *lab.nodes)


def test_restore_on_a_node_that_missed_an_addition_keeps_the_added_node():
    with Lab(3, 1) as lab:
        first, _, stale = lab.start().nodes
        stored = fill(first, 10)
        stale.kill()
        backup = first.home / "backup"
        run_state_command(first, "backup", first.address, backup)
        new = lab.new_node()
        layout.run(first, "add", *new.urls())
        new.start()
        wait_until("the new drive is online", lambda: layout.drives(first)[new.urls()[0]]["online"], 60)
        layout.apply(first, "--force", "--drain", stale.address)
        wait_until("the new node has all positions", lambda: layout.status(first)["pendingMoves"] == 0, 240)
        lab.kill()
        assert "Restored" in run_state_command(stale, "restore", backup)
        new.clear_log()
        stale.spawn()
        wait_until("the restored node has started", lambda: stale.log.read_text().count("S3 API: ready") == 2, 60)
        lab.clear_faults()
        wait_until("the layout is confirmed", lambda: not layout.status(first)["unreportedNodes"], 60)
        assert_equal(layout.drives(stale)[new.urls()[0]]["positions"], 1024, "positions of the new node")
        assert_serves(stale, stored)
        assert "admitting drive" not in new.log.read_text()


def test_seventeen_drives_start():
    with Lab(1, 17) as lab:
        [node] = lab.start().nodes
        stored = fill(node, 10)
        node.kill()
        assert_serves(node.start(), stored)
        assert all(drive["positions"] for drive in layout.drives(node).values())


def test_drive_is_not_safe_to_unplug_after_two_mounts_were_swapped():
    with narrow_lab(3, 2, 3) as lab:
        first, _, swapped = lab.start().nodes
        swapped.kill()
        one, other = swapped.drives
        aside = one.rename(swapped.home / "aside")
        other.rename(one)
        aside.rename(other)
        url = swapped.start().urls()[0]
        layout.wait_until_online(first)
        layout.apply(first, "--drain", url)
        layout.wait_for_reason(first, "changed places")
        assert not layout.drives(first)[url]["safeToUnplug"]
        with pytest.raises(AssertionError, match="safe to unplug"):
            layout.run(first, "remove", url)


def test_unsuitable_added_drives_do_not_prevent_a_start():
    with Lab(1, 2) as lab:
        [node] = lab.nodes
        node.variables["SARSEN_DEV"] = "off"
        (node.home / "minio/.minio.sys").mkdir(parents=True)
        mistakes = "/dev/no-such-disk", node.home / "minio/new"
        layout.run(node.start(), "add", *mistakes)
        wait_until("the registry is stored", lambda: "minio" in (node.drives[0] / "sarsen.registry").read_text())
        node.kill()
        layout.run(node.start(), "remove", *mistakes)
        assert not any(map(os.path.exists, mistakes))


def test_unregistered_argument_does_not_replace_an_added_drive():
    with Lab(1, 2) as lab:
        [node] = lab.start().nodes
        added, unregistered = node.new_drive(), node.new_drive()
        layout.run(node, "add", added)
        layout.wait_until_online(node)
        node.kill()
        node.arguments = [*node.drives[:2], unregistered]
        layout.wait_until_filled(node.start(), 4)
        assert_equal(list(layout.drives(node)), list(map(str, node.drives)), "drives")


def test_widened_arguments_add_a_node_once_all_others_have_them():
    with Lab(3, 1) as lab:
        old = list(lab.start().nodes)
        stored = fill(old[0], 10)
        new = lab.new_node()
        new.arguments = lab.drive_urls()
        new.spawn()
        for node in old:
            assert_equal(len(layout.drives(node)), 3, "drives while a node has the old arguments")
            node.stop()
            node.arguments = new.arguments
            node.start()
        layout.wait_until_filled(new.wait(), 4)
        assert_equal(len(layout.list_groups(new)), 1, "groups")
        assert_serves(new, stored)


def test_drives_are_found_at_new_paths():
    with Lab(1, 2) as lab:
        [node] = lab.start().nodes
        stored = fill(node, 5)
        node.kill()
        node.drives = [drive.rename(drive.with_suffix(".moved")) for drive in node.drives]
        node.arguments = node.drives[::-1]
        assert_serves(node.start(), stored)
        assert_equal(list(layout.drives(node)), list(map(str, node.drives)), "drives")


@pytest.mark.parametrize("nodes, source", [(1, "record"), (1, "arguments"), (3, "peers")])
def test_node_starts_from_added_drives_when_those_in_its_arguments_have_failed(nodes, source):
    with Lab(nodes, 1 if nodes > 1 else 2) as lab:
        node = lab.start().nodes[0]
        stored = fill(node, 5)
        failed, *_ = node.drives
        for _ in range(2):
            node.new_drive()
        added = node.urls()[-2:] if nodes > 1 else node.drives[-2:]
        layout.run(node, "add", *added)
        layout.wait_until_online(node)
        layout.apply(node, "--force")
        layout.wait_until_settled(node)
        wait_until("the new drives have shares", lambda: all((one / "sarsen.secret").exists() for one in node.drives))
        node.kill()
        wipe_drive(failed)
        if source != "record":
            node.remove_records()
        if source == "peers":
            (failed / "sarsen.json").write_text("damaged")
        else:
            node.arguments = [failed] if source == "record" else [failed, added[0]]
        assert_serves(node.start(), stored)
        assert all(layout.drives(node)[str(drive)]["online"] for drive in added)


@pytest.mark.root
def test_read_only_drive_is_drained_from_parity():
    with narrow_lab(1, 4, 3) as lab:
        [node] = lab.start().nodes
        stored = fill(node, 10)
        node.kill()
        with read_only(node.drives[0]):
            try:
                layout.apply(node.start(), "--drain", node.drives[0])
                assert_equal(layout.wait_until_settled(node, 90)["drives"][0]["positions"], 0, "positions")
                assert_serves(node, stored)
            finally:
                node.kill()


@pytest.mark.root
def test_read_error_without_parity_delays_the_move_and_loses_nothing():
    with Lab(1, 1) as lab:
        [node] = lab.nodes
        old, new, data = node.drives[0], node.new_drive(), os.urandom(4 << 20)
        with FailingDisk(node.home, old) as disk:
            subprocess.run(["mount", "-t", "tmpfs", "new", new], check=True)
            try:
                key = {"Bucket": node.start().bucket(), "Key": "key"}
                node.s3.put_object(Body=data, **key)
                layout.run(node, "add", new)
                layout.wait_until_online(node)
                [shard] = (path for path in (old / "shards").glob("*/*") if path.stat().st_size > len(data))
                offset = disk.disk_offset(shard) + 200_000
                with shard.open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                disk.set(f"reads {offset} {offset + 4096}")
                layout.apply(node, "--drain", old)
                wait_for_warning(node, "key is unreadable")
                disk.set(NO_FAULT)
                layout.wait_for_reason(node, "arguments")
                assert node.s3.get_object(**key)["Body"].read() == data
            finally:
                node.kill()
                subprocess.run(["umount", new], check=True)
