"""Locked versions survive maintenance, a restore of the cluster state and wrong clocks."""

import pytest

from harness import KIB, Server, body, layout, wait_until
from harness.cluster.clocks import HOUR
from harness.cluster.state import run_state_command
from harness.healing import PUBLIC_METRICS
from harness.key_rotation import finish_rewrap, json_request
from harness.object_lock import assert_protected, lock_params, locked_bucket, put_version, set_default
from harness.s3 import versioned_bucket


def test_locks_survive_a_change_of_width_and_a_rewrap():
    with Server(groups=(2, 2), variables=PUBLIC_METRICS) as server:
        s3, bucket, stored = server.client(), locked_bucket(server), []
        for number in range(12):
            data = body(number, 200 * KIB if number % 3 else KIB)
            lock = lock_params("COMPLIANCE") if number % 2 else {"ObjectLockLegalHoldStatus": "ON"}
            stored.append((put_version(s3, bucket, str(number), data, **lock), data))
        layout.apply(server, "--width", 4)
        layout.wait_until_settled(server)
        json_request(server, "POST", "kms/v1/key/rotate", "key-id=sarsen-default")
        assert finish_rewrap(server)[:2] == (len(stored), 0)
        for version, data in stored:
            assert_protected(s3, version, data)
        s3.delete_object(**put_version(s3, bucket, **lock_params("GOVERNANCE")), BypassGovernanceRetention=True)
        counts = [server.sample("node", f"sarsen_object_lock_{name}_total") for name in ("denials", "bypasses")]
        assert counts == [len(stored), 1]


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_clock_that_is_a_year_off_neither_ends_nor_shortens_a_retention(plan):
    with plan.lab(clocks=True) as lab:
        other, outlier = lab.start().nodes[:2]
        bucket = locked_bucket(other)
        set_default(other.s3, bucket, Mode="COMPLIANCE", Days=1)
        # With this many keys, the outlier is almost certainly the leaseholder of some.
        outlier.clock.set(-365 * 24 * HOUR)
        versions = [put_version(other.s3, bucket, str(number)) for number in range(40)]
        outlier.clock.set(365 * 24 * HOUR)
        for version in versions:
            assert_protected(other.s3, version)


@pytest.mark.slow
def test_restore_of_an_older_backup_keeps_object_lock(plan):
    with plan.lab() as lab:
        node = lab.start().nodes[0]
        bucket, backup = versioned_bucket(node, node.s3), node.home / "state.backup"
        run_state_command(node, "backup", node.address, backup)
        config = set_default(node.s3, bucket, Mode="COMPLIANCE", Days=1)
        version = put_version(node.s3, bucket)
        lab.kill()
        assert "error" not in run_state_command(node, "restore", backup)
        node.spawn()
        wait_until("the restored node has started", lambda: node.log.read_text().count("S3 API: ready") == 2, 60)
        lab.clear_faults()
        lab.wait_healed()
        assert node.s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"] == config
        assert_protected(node.s3, version)
