"""Single faults and mistakes around layout changes cost no data, and are reported."""

import shutil

import pytest

from harness import layout, wait_until
from harness.admin_api import admin_request
from harness.cluster.lab import Lab
from harness.cluster.probes import wait_for_warning
from harness.cluster.state import run_state_command
from harness.dataset import fill, verify


def assert_start_is_refused(node, message):
    with pytest.raises(AssertionError, match=f"(?s)exited.*{message}"):
        node.start()


def add_nodes(lab, count, *flags):
    """Registers and starts nodes with one drive each."""
    first, added = lab.nodes[0], [lab.new_node(1) for _ in range(count)]
    layout.run(first, "add", *flags, *(node.urls()[0] for node in added))
    lab.start(*added)
    # The status of drives reaches each node separately, by gossip.
    for node in (first, *added):
        layout.wait_until_online(node)
    return added


def count_tolerated_nodes(node):
    return admin_request(node, "GET", "info")["faultTolerance"]["write"]["nodes"]


def try_to_drain(node, drives):
    """Returns false if the plan has to wait for a spare, or for another drive of a restarting node."""
    try:
        return layout.apply(node, *(f"--drain={drive}" for drive in drives))
    except AssertionError as error:
        if not any(cause in str(error) for cause in ("wait for the spare drive", "a drive is offline")):
            raise
        return False


def test_drain_waits_for_an_offline_spare_instead_of_advising_narrower_rows():
    with Lab(1, 4) as lab:
        [node] = lab.start().nodes
        layout.add_drives(node, 1)
        spare = node.drives[-1]
        shutil.rmtree(spare.rename(node.home / "dead"), ignore_errors=True)
        spare.touch()
        wait_until("the spare is offline", lambda: not layout.drives(node)[str(spare)]["online"], 60)
        with pytest.raises(AssertionError, match="wait for the spare drive"):
            layout.apply(node, "--drain", node.drives[0])


def test_mistyped_pattern_does_not_replace_the_drives_of_a_node():
    with Lab(3, 1) as lab:
        first = lab.start().nodes[0]
        layout.run(first, "add", f"{first.endpoint}{first.new_drive()}")
        layout.wait_until_online(first)
        node = lab.nodes[1]
        node.kill()
        node.arguments = [f"{url}-typo" for url in lab.arguments]
        assert_start_is_refused(node, "this path is not registered")
        assert not list(node.home.glob("*-typo/sarsen.json"))


def test_empty_nodes_do_not_create_a_deployment_beside_a_running_single_node():
    with Lab(1, 1) as lab:
        [first] = lab.start().nodes
        stored, others = fill(first, 5), [lab.new_node(), lab.new_node()]
        for node in others:
            node.arguments = lab.drive_urls()
            node.spawn()
        with pytest.raises(AssertionError):
            wait_until(
                "a node is formatted", lambda: any((one.drives[0] / "sarsen.json").exists() for one in others), 8
            )
        layout.run(first, "add", "--address", first.address, *lab.drive_urls()[1:])
        verify(others[0].wait(), *stored, "through a new node")


def test_new_majority_waits_for_a_first_node_that_restarts_with_widened_arguments():
    with Lab(2, 1) as lab:
        old = list(lab.start().nodes)
        stored = fill(old[0], 5)
        lab.kill()
        new = [lab.new_node() for _ in range(3)]
        for node in lab.nodes:
            node.arguments = lab.drive_urls()
        for node in new:
            node.spawn()
        wait_for_warning(new[0], "waiting for the first node")
        lab.start(*old)
        verify(new[0].wait(), *stored, "through a new node")


def test_single_node_does_not_start_empty_from_its_spares():
    with Lab(1, 1) as lab:
        [node] = lab.nodes
        node.variables["SARSEN_CLUSTER_SECRET"] = "ab" * 32
        stored = fill(node.start(), 5)
        layout.add_drives(node, 3)
        node.kill()
        unmounted = node.drives[0].rename(node.home / "unmounted")
        # A container keeps nothing off its drives.
        shutil.rmtree(node.home / ".sarsen")
        assert_start_is_refused(node, "drives")
        shutil.rmtree(node.drives[0], ignore_errors=True)
        unmounted.rename(node.drives[0])
        verify(node.start(), *stored, "with the drive mounted again")


def test_empty_volume_does_not_replace_the_only_copy():
    with Lab(1, 1) as lab:
        [first] = lab.start().nodes
        stored = fill(first, 5)
        first.arguments = lab.arguments
        add_nodes(lab, 2, "--address", first.address)
        first.kill()
        unmounted = first.drives[0].rename(first.home / "unmounted")
        first.drives[0].mkdir()
        assert_start_is_refused(first, "deployment")
        first.drives[0].rmdir()
        unmounted.rename(first.drives[0])
        verify(first.start(), *stored, "with the drive mounted again")


def test_drives_listed_node_by_node_get_rows_that_survive_a_node():
    with Lab(3, 2) as lab:
        for node in lab.nodes:
            node.variables["SARSEN_ERASURE_SET_DRIVE_COUNT"] = "3"
            node.arguments = [url for one in lab.nodes for url in one.urls()]
        first = lab.start().nodes[0]
        wait_until("a node may fail", lambda: admin_request(first, "GET", "info")["faultTolerance"]["read"]["nodes"])


def test_rewritten_objects_survive_the_loss_of_the_only_old_drive():
    with Lab(1, 1) as lab:
        [node] = lab.start().nodes
        old = node.drives[0]
        layout.add_drives(node, 3)
        layout.admin_command(node, "jobs", "pause", "relocation")
        layout.apply(node, "--width", 4)
        wait_until("new keys use the new rows", lambda: "store the layout" not in str(layout.status(node)))
        stored = fill(node, 10)
        shutil.rmtree(old.rename(node.home / "dead"), ignore_errors=True)
        wait_until("the drive is offline", lambda: not layout.drives(node)[str(old)]["online"], 60)
        layout.run(node, "remove", "--force", old)
        wait_until("the change has ended", lambda: "widthChange" not in layout.status(node))
        verify(node, *stored, "without the old drive")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("drives", "dead", "restarts"),
    [(1, 1, False), pytest.param(1, 1, True, marks=pytest.mark.slow), pytest.param(4, 2, True, marks=pytest.mark.slow)],
)
def test_node_votes_again_after_its_cluster_state_drives_were_given_up(drives, dead, restarts):
    with Lab(3, drives) as lab:
        first, second, _ = lab.start().nodes
        stored, lost = fill(first, 5), second.urls()[:dead]
        layout.run(first, "add", *(f"{second.endpoint}{second.new_drive()}" for _ in lost))
        layout.wait_until_online(first)
        for drive in second.drives[:dead]:
            drive.rename(drive.with_name(f"dead-{drive.name}"))
            drive.touch()
        wait_until("the drives are offline", lambda: not any(layout.drives(first)[url]["online"] for url in lost), 60)
        if restarts:
            second.kill()
            second.spawn()
        wait_until("no node may fail", lambda: not count_tolerated_nodes(first), 60)
        wait_until("the spares are used", lambda: try_to_drain(first, lost), 60)
        wait_until("a node may fail", lambda: count_tolerated_nodes(first), 240)
        first.kill()
        second.bucket()
        verify(second, *stored, "without the first node")

        # The abandoned copy must not take over again.
        second.kill()
        for drive in second.drives[:dead]:
            drive.unlink()
            drive.with_name(f"dead-{drive.name}").rename(drive)
        second.start().bucket()


def test_decommission_that_lowers_fault_tolerance_needs_confirmation():
    with Lab(3, 1) as lab:
        first = lab.start().nodes[0]
        new = lab.new_node(4)
        layout.run(first, "add", f"{new.endpoint}{new.home}/drive{{1...4}}")
        new.start()
        layout.wait_until_online(first)
        with pytest.raises(AssertionError, match="fewer failures would be tolerated"):
            layout.decommission(first, "start", 0)
        assert layout.status(first)["settled"]


@pytest.mark.slow
def test_backup_from_before_an_exchange_of_all_nodes_is_restored():
    with Lab(2, 1) as lab:
        old = list(lab.start().nodes)
        stored, backup = fill(old[0], 10), old[0].home / "backup"
        run_state_command(old[0], "backup", old[0].address, backup)
        new = add_nodes(lab, 2)
        layout.apply(new[0], "--force", *(f"--drain={node.address}" for node in old))
        wait_until(
            "the old drives are safe to unplug",
            lambda: sum(drive["safeToUnplug"] for drive in layout.drives(new[0]).values()) == 2,
            240,
        )
        lab.kill()
        assert "Restored" in run_state_command(new[0], "restore", backup)
        lab.start(*new)
        wait_until("the layout is confirmed", lambda: not layout.status(new[0])["unreportedNodes"], 60)
        verify(new[1], *stored, "after the restore")


def test_single_node_starts_without_as_many_drives_as_an_applied_parity_covers():
    with Lab(1, 1) as lab:
        [node] = lab.start().nodes
        layout.add_drives(node, 3)
        layout.apply(node, "--width", 4, "--parity", 1)
        layout.wait_until_settled(node)
        layout.admin_command(node, "config", "set", "storage_class", "standard=EC:2")
        layout.admin_command(node, "parity", "apply")
        stored, registry = fill(node, 5), node.drives[0] / "sarsen.registry"
        wait_until("the registry has the parity", lambda: b'"parity":2' in registry.read_bytes())
        node.stop()
        for drive in node.drives[2:]:
            shutil.rmtree(drive)
        verify(node.start(), *stored, "without two drives")


def test_removed_drive_without_a_successor_is_reported_with_a_remedy():
    with Lab(3, 2) as lab:
        first, _, destroyed = lab.start().nodes
        destroyed.kill()
        wait_until("the node is offline", lambda: not layout.drives(first)[destroyed.urls()[0]]["online"], 60)
        layout.run(first, "remove", "--force", destroyed.address)
        layout.wait_for_reason(first, "2048 positions of removed drives have no drive")
        assert any("lower than shown" in text for text in layout.run(first, "plan", "--width", 4)["warnings"])


def test_drain_that_needs_the_shards_of_offline_drives_names_them():
    with Lab(1, 6) as lab:
        [node] = lab.nodes
        node.variables["SARSEN_ERASURE_SET_DRIVE_COUNT"] = "6"
        layout.admin_command(node.start(), "config", "set", "storage_class", "standard=EC:1", "--force")
        stored, gone = fill(node, 5), node.drives[:2]
        layout.add_drives(node, 2)
        layout.admin_command(node, "config", "set", "storage_class", "standard=EC:3")
        for drive in gone:
            drive.rename(drive.with_name(f"gone-{drive.name}"))
            drive.touch()
        wait_until("the drives are offline", lambda: not any(layout.drives(node)[str(one)]["online"] for one in gone))
        wait_until("the spares are used", lambda: try_to_drain(node, gone), 60)
        wait_until("the drain is blocked", lambda: f"{gone[0]} may have" in str(layout.status(node)["waitingFor"]), 60)
        assert "etaSeconds" not in layout.status(node)
        with pytest.raises(AssertionError, match="is still being drained"):
            layout.run(node, "remove", *gone)
        for drive in gone:
            drive.unlink()
            drive.with_name(f"gone-{drive.name}").rename(drive)
        layout.wait_until_online(node)
        wait_until("the moves are complete", lambda: not layout.status(node)["pendingMoves"], 240)
        verify(node, *stored, "after the drives have returned")
