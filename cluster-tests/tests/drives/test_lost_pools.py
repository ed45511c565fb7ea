"""Weaker, lost and abandoned pools on a single node."""

import shutil

import pytest

from harness import Server, assert_equal, assert_error, shard_files, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.healing import PUBLIC_METRICS, wait_healed, wipe_drive
from harness.pools import (
    assert_bucket_contents,
    decommission,
    fill,
    start_rebalance,
    surviving_objects,
    wait_for_relocation,
)


@pytest.mark.slow
def test_weaker_pool_needs_a_flag_and_receives_objects_only_on_request():
    with Server(pools=(4,), variables=PUBLIC_METRICS) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 40)
        server.stop()
        (weak,) = server.add_pool(1)
        with pytest.raises(AssertionError, match="refusing a weaker pool.*tolerates 0 drive.*tolerates 2 drive"):
            server.start()
        # A lower parity setting does not change the parity of the existing objects.
        server.variables = {**PUBLIC_METRICS, "MINIO_STORAGE_CLASS_STANDARD": "EC:0"}
        server.clear_log()
        with pytest.raises(AssertionError, match="refusing a weaker pool.*tolerates 0 drive.*tolerates 2 drive"):
            server.start()
        server.variables = PUBLIC_METRICS
        assert_equal(list(weak.iterdir()), [], "files on the rejected drive")
        server.flags = ["--allow-weaker-pool"]
        wait_for_relocation(server.start())
        assert ": 0 of 1024 slots, unused" in decommission(server, "status")
        assert not shard_files(weak)
        start_rebalance(server)
        wait_for_relocation(server)
        moved = admin_request(server, "GET", "rebalance/status")["pools"][0]["progress"]

        server.kill()
        wipe_drive(weak)
        server.flags = []
        kept = surviving_objects(server.start(), bucket, stored)
        lost = [len(data) for name, data in stored.items() if name not in kept]
        assert_equal((moved["objects"], moved["bytes"]), (len(lost), sum(lost)), "reported progress")
        decommission(server, "abandon", 1, "--yes")
        assert_bucket_contents(s3, bucket, kept, "after abandoning")
        wait_healed(server)

        server.stop()
        server.add_pool(4)
        del server.drive_args[1]
        wait_for_relocation(server.start())
        assert_equal(
            decommission(server, "status").count("512 of 1024 slots, in use"), 2, "pools after the replacement"
        )
        assert "in 3 pools" not in server.log.read_text()
        assert_bucket_contents(s3, bucket, kept, "after the replacement")


def test_invalid_pool_selection_fails_and_changes_nothing():
    with Server(pools=(2, 2), variables=PUBLIC_METRICS) as server:
        wait_for_relocation(server)
        with pytest.raises(AssertionError, match="no other pool"):
            decommission(server, "start", "0,1")
        assert_equal(decommission(server, "status").count("slots, in use"), 2, "pools in use")
        with pytest.raises(AssertionError, match="there is no pool"):
            decommission(server, "status", 7)


@pytest.mark.parametrize("pools, lost", [((4, 2), 0), pytest.param((4, 4), 1, marks=pytest.mark.slow)])
def test_lost_pool_can_return_until_it_is_abandoned(pools, lost):
    with Server(pools=pools, variables=PUBLIC_METRICS) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 40)
        directory, elsewhere = server.home / f"pool{lost + 1}", server.home / "elsewhere"
        with pytest.raises(AssertionError, match="is readable"):
            decommission(server, "abandon", lost, "--yes")
        server.stop()
        directory.rename(elsewhere)
        kept = surviving_objects(server.start(), bucket, stored)
        later = server.bucket()
        elsewhere.rename(directory)
        wait_until("the pool is available again", lambda: server.metric("sarsen_pools_unavailable") == 0, 60)
        assert_bucket_contents(s3, bucket, stored, "with the pool back")

        server.stop()
        shutil.copytree(directory, elsewhere)
        server.start()
        shutil.rmtree(directory, ignore_errors=True)
        wait_until("the pool is reported lost", lambda: "UNAVAILABLE" in decommission(server, "status"), 60)
        assert server.is_ready()
        with pytest.raises(AssertionError, match="(?s)permanently loses.*not confirmed"):
            decommission(server, "abandon", lost)
        assert "slots, abandoned" in decommission(server, "abandon", lost, stdin="yes\n")
        # A client retries after a timeout.
        admin_request(server, "POST", "pools/abandon", query=f"pool={lost}")
        assert_bucket_contents(s3, bucket, kept, "after abandoning")
        rewritten, gone, *_ = sorted(stored.keys() - kept.keys())
        kept[rewritten] = b"new"
        s3.put_object(Bucket=bucket, Key=rewritten, Body=b"new")

        server.stop()
        shutil.rmtree(directory, ignore_errors=True)
        elsewhere.rename(directory)
        server.start()
        with pytest.raises(AssertionError, match="was abandoned"):
            decommission(server, "cancel", lost)
        start_rebalance(server)
        wait_for_relocation(server)
        assert_bucket_contents(s3, bucket, kept, "with the abandoned drives back")
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key=gone)
        s3.head_bucket(Bucket=later)


def test_single_directory_grows_by_a_pool_whose_directories_do_not_exist():
    with Server(drives=1, variables=PUBLIC_METRICS) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 30)
        server.stop()
        server.drive_args.append(f"{server.home}/new{{1...2}}")
        wait_for_relocation(server.start())
        rebalanced = admin_request(server, "GET", "rebalance/status")["pools"][0]["progress"]["bytes"]
        decommission(server, "start", 0)
        wait_for_relocation(server)
        info = admin_request(server, "GET", "pools/status", query="pool=0")["decommissionInfo"]
        assert_equal(info["bytesDecommissioned"] + rebalanced, sum(map(len, stored.values())), "bytes moved")
        assert_equal(
            info["currentSize"] - info["startSize"],
            info["bytesDecommissioned"],
            "change in pool size, from which mc computes its rate",
        )
        summaries = [pool["summary"] for pool in admin_request(server, "GET", "pools/list")]
        assert_equal(client(server)("admin", "decommission", "status", ALIAS).splitlines(), summaries, "the status")
        server.stop()
        del server.drive_args[0]
        server.start()
        assert_bucket_contents(s3, bucket, stored, "without the first directory")


def test_order_of_pool_arguments_does_not_matter():
    with Server(pools=(2, 2)) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 20)
        server.stop()
        server.drive_args.reverse()
        server.start()
        assert_bucket_contents(s3, bucket, stored, "with the pools swapped")
