"""MinIO's pool arguments, decommissioning and rebalancing on a single node."""

import shutil

import pytest

from harness import MIB, Server, assert_equal, layout, shard_files, wait_until
from harness.cli import ALIAS, client
from harness.cluster.content import new_load
from harness.healing import PUBLIC_METRICS, run_census, wait_healed, wipe_drive
from harness.jobs import Job
from harness.layout import admin_command, decommission
from harness.mounts import sized_drives
from harness.objects import assert_bucket_contents, fill


def test_several_arguments_form_one_layout_in_any_order():
    with Server(groups=(4, 3), variables=PUBLIC_METRICS) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 30)
        assert_equal([drive["positions"] > 0 for drive in layout.drives(server).values()], [True] * 7, "drives in use")
        server.drive_args.reverse()
        for drive in server.drives[1], server.drives[5]:
            server.stop()
            wipe_drive(drive)
            wait_healed(server.start())
        assert_bucket_contents(s3, bucket, stored, "after replacing a drive of each group")
        server.stop()
        run_census(server)


def test_single_directory_is_replaced_by_an_argument_whose_directories_do_not_exist():
    with Server(drives=1) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 30)
        server.stop()
        server.drive_args.append(f"{server.home}/new{{1...2}}")
        layout.wait_until_filled(server.start(), 3)
        decommission(server, "start", 0)
        layout.wait_until_decommissioned(server, 0)
        summaries = [group["summary"] for group in layout.list_groups(server)]
        assert_equal(decommission(server, "status").splitlines(), summaries, "the status")
        server.kill()
        shutil.rmtree(server.drive_args.pop(0))
        assert_equal(layout.status(server.start())["width"], 2, "width")
        assert_bucket_contents(s3, bucket, stored, "without the first directory")


def test_group_is_decommissioned_under_load():
    with Server(groups=(3, 3), variables=PUBLIC_METRICS) as server:
        s3, bucket, job = server.client(), server.bucket(), Job(server, "relocation")
        stored = fill(s3, bucket, 30)
        job.control("pause")
        decommission(server, "start", 0)
        server.kill()
        assert "being emptied" in decommission(server.start(), "status", 0)
        decommission(server, "cancel", 0)
        assert "in use" in decommission(server, "status", 0)
        job.control("resume")
        with new_load([server]) as load:
            decommission(server, "start", 0)
            layout.wait_until_decommissioned(server, 0)
        print(load.finish())
        assert not load.failures
        wait_healed(server)
        server.stop()
        run_census(server, server.drives[3:])
        shutil.rmtree(server.drives[0].parent)
        server.start()
        assert_bucket_contents(s3, bucket, stored, "without the drives of the first group")


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [(4, 4), (6, 4)])
def test_minios_mc_decommissions_the_first_group(old, new):
    with Server(groups=(old,), variables={"MINIO_STORAGE_CLASS_STANDARD": "EC:2"}) as server:
        s3, bucket, mc = server.client(), server.bucket(), client(server)
        mc.program.unlink()
        mc.program.symlink_to(shutil.which("mc"))
        stored = fill(s3, bucket, 30)
        server.stop()
        server.add_group(new)
        layout.wait_until_filled(server.start(), old + new)
        mc("admin", "rebalance", "start", ALIAS)
        layout.wait_until_settled(server)
        assert "Completed" in mc("admin", "rebalance", "status", ALIAS, "--json")
        first = server.drive_args.pop(0)
        mc("admin", "decommission", "start", ALIAS, first)
        wait_until("mc reports completion", lambda: "Complete" in mc("admin", "decommission", "status", ALIAS), 240)
        server.kill()
        shutil.rmtree(server.drives[0].parent)
        assert_equal(layout.status(server.start())["width"], new, "width")
        assert_bucket_contents(s3, bucket, stored, "without the first group")


@pytest.mark.slow
def test_group_with_a_dead_drive_is_decommissioned():
    with Server(groups=(4, 4)) as server:
        s3, bucket, dead = server.client(), server.bucket(), server.drives[1]
        stored = fill(s3, bucket, 30)
        dead.rename(server.home / "dead")
        wait_until("the drive is offline", lambda: not layout.drives(server)[str(dead)]["online"], 60)
        decommission(server, "start", 0)
        layout.wait_until_decommissioned(server, 0)
        assert_bucket_contents(s3, bucket, stored, "after the decommission")


@pytest.mark.root
def test_impossible_decommission_is_refused_and_changes_nothing():
    with Server(groups=(2,)) as server:
        s3, bucket = server.client(), server.bucket()
        for number in range(80):
            s3.put_object(Bucket=bucket, Key=str(number), Body=bytes(MIB))
        with sized_drives(dict.fromkeys(server.add_group(2), 64)):
            layout.run(server, "add", server.drive_args[1])
            layout.wait_until_online(server)
            wait_until("the objects are counted", lambda: layout.run(server, "plan")["storedBytes"] >= 160 * MIB, 60)
            for groups, reason in ("0", "fit"), ("0,1", "no other pool"), ("7", "no such pool"):
                with pytest.raises(AssertionError, match=reason):
                    decommission(server, "start", groups)
            assert_equal(
                [one["role"] for one in layout.drives(server).values()], ["active"] * 2 + ["spare"] * 2, "roles"
            )


def test_stopped_rebalance_moves_nothing_until_it_is_started_again():
    with Server(groups=(2,)) as server:
        s3, bucket, job = server.client(), server.bucket(), Job(server, "relocation")
        stored = fill(s3, bucket, 60)
        job.control("pause")
        server.stop()
        added = server.add_group(2)
        server.start()
        wait_until("moves are planned", lambda: layout.status(server)["pendingMoves"], 60)
        admin_command(server, "rebalance", "stop")
        job.control("resume")
        server.kill()
        assert layout.status(server.start())["settled"] and not shard_files(*added)
        admin_command(server, "rebalance", "start")
        layout.wait_until_filled(server, 4)
        assert shard_files(*added)
        assert_bucket_contents(s3, bucket, stored, "after the rebalance")
