"""The audit history survives what objects survive."""

import pytest

from harness import layout, wait_until
from harness.audit import assert_intact, find, search, search_page, wait_until_stored
from harness.cli import ALIAS, client
from harness.cluster.lab import Lab
from harness.key_rotation import job_counts, json_request, wait_for_job


def test_stopping_one_node_after_another_is_not_reported_as_a_crash():
    with Lab(3, 1) as lab:
        first, bucket = lab.start().nodes[0], lab.front.bucket()

        def write(key):
            for node in lab.nodes:
                node.client().put_object(Bucket=bucket, Key=key)
            find(first, 3, bucket=bucket, key=key)
            wait_until_stored(first)

        write("before")
        for node in lab.nodes:
            node.stop()
        lab.start()
        wait_until("no crash is reported", lambda: not assert_intact(first)["notes"], 60)
        write("after")
        assert assert_intact(first)["notes"] == search_page(first)["coverage"]["gaps"] == []


@pytest.mark.slow
def test_records_survive_a_wiped_node_a_new_width_a_key_rotation_and_a_heal():
    with Lab(4, 2) as lab:
        first, *_, victim = lab.start().nodes
        bucket, mc = first.bucket(), client(first)
        for node in lab.nodes:
            for number in range(5):
                node.s3.put_object(Bucket=bucket, Key=f"{node.number}/{number}")
        records = find(first, 20, bucket=bucket, kind="write")
        assert len({record["node"] for record in records}) == 4
        wait_until_stored(first)

        def check():
            assert search(first, bucket=bucket, kind="write") == records
            assert assert_intact(first)["records"] >= 20

        victim.kill()
        wait_until("the node is named", lambda: search_page(first)["coverage"]["unreachableNodes"] == [victim.address])
        wait_until("all is readable", lambda: not search_page(first)["coverage"]["unreadable"], 60)
        check()
        victim.wipe()
        victim.start()
        lab.wait_healed()
        check()

        layout.wait_until_online(first)
        layout.apply(first, "--width", 4, "--force")
        assert layout.wait_until_settled(first)["width"] == 4
        check()

        json_request(first, "POST", "kms/v1/key/rotate", "key-id=sarsen-default")
        rewrap = wait_for_job(first, json_request(first, "POST", "admin/v3/kms/rewrap")["id"], 120)
        assert rewrap["complete"] and job_counts(rewrap)[1] == 0, rewrap
        check()

        mc("admin", "heal", "--recursive", "--scan", "deep", ALIAS)
        check()

        # The wiped node continues its chain.
        victim.client().delete_object(Bucket=bucket, Key="1/0")
        assert find(first, 1, bucket=bucket, kind="delete")[0]["node"] == victim.address
        wait_until_stored(first)
        check()
