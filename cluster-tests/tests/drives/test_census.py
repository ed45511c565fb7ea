"""`scripts/census` follows the layout and recounts usage. `test_healing.py` covers damaged files."""

import pytest

import census
from harness import KIB, Server, assert_equal, body, layout
from harness.cluster.lab import Lab
from harness.dataset import fill
from harness.encryption import open_drives
from harness.healing import run_census


def test_records_outside_their_row_are_damage_unless_a_move_explains_them():
    with Lab(1, 3) as lab:
        [node] = lab.nodes
        node.variables["SARSEN_ERASURE_SET_DRIVE_COUNT"] = "2"
        fill(node.start(), 20)
        lab.wait_healed()
        node.stop()
        run_census(node)
        layout.apply(node.start(), "--drain", next(iter(layout.drives(node))))
        layout.wait_until_settled(node)
        lab.wait_healed()
        node.kill()
        run_census(node)
        drive = open_drives(node)[1]
        assert drive.records
        for members, is_misplaced in [
            ({}, True),
            ({"moves": [[0, 0, 1]]}, False),
            ({"arrivals": {"0": {"sources": {"1": False}}}}, False),
            ({"released": {"1": 7}}, False),
        ]:
            drive.layout["rows"], drive.damage = [[{"drives": [0, 2], **members}], [0] * census.SLOTS], []
            assert_equal(list(census.check_records([drive])), [], "records in their row")
            assert_equal(len(drive.damage), len(drive.records) if is_misplaced else 0, f"findings with {members}")


def test_wrong_usage_counters_are_damage():
    with Server() as server:
        server.client().put_object(Bucket=server.bucket(), Key="key", Body=body(1, KIB))
        server.stop()
        drive = open_drives(server)[0]
        manifest, [record] = drive.read_manifest(), drive.records
        census.check_usage(drive.table, manifest)
        for key, reason in (record, "not 0"), (census.BUCKET_USAGE_PREFIX + record[:8], "sum of its slots"):
            with pytest.raises(census.Damaged, match=reason):
                census.check_usage(drive.table | {key: census.DELETED_ENTRY}, manifest)
