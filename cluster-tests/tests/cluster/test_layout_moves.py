"""Data survives changes of the layout under load, kills and the loss of hardware."""

import shutil
import time
from collections import Counter

import pytest

from harness import assert_equal, layout, wait_until
from harness.cluster.content import Content, new_load
from harness.cluster.lab import Lab
from harness.dataset import fill, verify
from harness.events import Receiver
from harness.files import shard_files


def new_lab(nodes, drives, width, parity, **variables):
    lab = Lab(nodes, drives)
    for node in lab.nodes:
        node.variables.update(
            variables, SARSEN_ERASURE_SET_DRIVE_COUNT=str(width), MINIO_STORAGE_CLASS_STANDARD=f"EC:{parity}"
        )
    return lab


def test_only_drive_is_exchanged_under_load():
    with Receiver("main") as receiver, Lab(1, 1) as lab:
        [node] = lab.nodes
        node.variables.update(receiver.variables())
        content, [old], new = Content(node.start(), receiver), layout.drives(node), node.new_drive()
        layout.run(node, "add", new)
        layout.wait_until_online(node)
        with new_load([node]) as load:
            layout.apply(node, "--drain", old)
            layout.wait_for_reason(node, "arguments")
        print(load.finish())
        # Without parity, a shard that was staged on the old drive cannot be reconstructed after the switch.
        kinds = [failure.split()[1] for failure in load.failures]
        assert len(kinds) < 5 and set(kinds) <= {"put:", "create:"}, load.failures
        assert_equal(layout.drives(node)[old]["positions"], 0, "positions of the old drive")
        node.kill()
        node.arguments = [old, new]
        layout.wait_until_settled(node.start())
        content.check(node)


def test_drive_restored_from_before_a_move_deletes_the_moved_data_again():
    with Lab(1, 4) as lab:
        [node] = lab.start().nodes
        bucket, digests = fill(node, 40)
        drive, copy = node.drives[0], node.home / "copy"
        node.stop()
        shutil.copytree(drive, copy)
        layout.add_drives(node.start(), 4)
        layout.apply(node)
        layout.wait_until_settled(node)
        # The next change would give the drive other positions of those slots.
        layout.admin_command(node, "jobs", "pause", "relocation")
        layout.apply(node, "--drain", str(node.drives[-1]))
        node.stop()
        restored = {drive / path.relative_to(copy) for path in shard_files(copy)}
        shutil.rmtree(drive)
        copy.rename(drive)
        node.start()
        lab.wait_healed()

        def has_only_its_own_shards():
            # Each shard file has its data ID in its name. A row has four positions.
            owners = Counter(path.stem for path in shard_files(*node.drives))
            return max(owners.values()) == 4

        wait_until("the moved shards are deleted", has_only_its_own_shards, 60)
        assert set() < restored & set(shard_files(drive)) < restored
        layout.admin_command(node, "jobs", "resume", "relocation")
        layout.wait_until_settled(node)
        verify(node, bucket, digests, "after the next change")


def test_more_drives_than_parity_die_one_after_another():
    with Receiver("main") as receiver:
        with new_lab(3, 2, 3, 1, SARSEN_REPROTECT_DRIVE_DELAY="2s", **receiver.variables()) as lab:
            first = lab.start().nodes[0]
            content = Content(first, receiver)
            with new_load(lab.nodes) as load:
                for node in lab.nodes:
                    shutil.rmtree(node.drives[0].rename(node.home / "dead"), ignore_errors=True)
                    wait_until(
                        "the drive is given up", lambda node=node: layout.drives(first)[node.urls()[0]]["lost"], 120
                    )
                    layout.wait_until_settled(first)
            print(load.finish())
            assert_equal(
                sorted(one["positions"] for one in layout.drives(first).values()), [0] * 3 + [1024] * 3, "positions"
            )
            content.check(first)


@pytest.mark.slow
def test_node_that_returns_after_re_protection_is_refilled():
    with new_lab(4, 1, 3, 1, SARSEN_REPROTECT_NODE_DELAY="3s") as lab:
        first, second, _, absent = lab.start().nodes
        bucket, digests = fill(first, 40)
        with new_load([first, second]) as load:
            absent.pause()
            wait_until("the node is given up", lambda: layout.drives(first)[absent.urls()[0]]["lost"], 60)
            layout.wait_until_settled(first)
            absent.resume()
            wait_until("the node is refilled", lambda: layout.drives(first)[absent.urls()[0]]["positions"] > 700, 240)
            layout.wait_until_settled(first)
        print(load.finish())
        lab.wait_healed()
        second.kill()
        verify(absent, bucket, digests, "through the returned node")


@pytest.mark.slow
def test_writes_continue_without_one_of_three_racks():
    with new_lab(6, 1, 3, 1) as lab:
        last = lab.start().nodes[-1]
        stored = fill(last, 40)
        layout.wait_until_online(last)
        layout.apply(last, *(f"--label={node.address}=rack{number // 2}" for number, node in enumerate(lab.nodes)))
        layout.wait_until_settled(last)
        lab.wait_healed()
        with new_load(lab.nodes[2:]) as load:
            time.sleep(1)
            for node in lab.nodes[:2]:
                node.kill()
            time.sleep(10)
        print(load.finish())
        verify(last, *stored, "without a rack")
        verify(last, *fill(last, 40), "written without a rack")
