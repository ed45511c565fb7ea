"""Usable space, the forecast and its warnings."""

import itertools
import os
import shutil
import time

import pytest

from harness import MIB, Server, wait_until
from harness.admin_api import admin_request
from harness.advisor import findings, wait_for_findings
from harness.cli import ALIAS, client
from harness.cluster.lab import Lab
from harness.healing import PUBLIC_METRICS
from harness.mounts import run, sized_drives

DAY = 86_400
HISTORY_ON = {"SARSEN_USAGE_HISTORY": "on"}


def capacity(server):
    return admin_request(server, "GET", "fault-tolerance")["capacity"]


def test_info_shows_free_space_and_that_history_is_missing():
    with Server(variables=PUBLIC_METRICS) as server:
        mc = client(server)
        text = mc("admin", "info", ALIAS)
        for expected in " usable, ", " free\n", f"Fullest drive: {server.home}", "Forecast: Too little history":
            assert expected in text
        space = mc.records("admin", "info", ALIAS)[0]["info"]["capacity"]
        stat = os.statvfs(server.home)
        assert 2 * space["freeBytes"] == pytest.approx(stat.f_bavail * stat.f_frsize, rel=0.1)
        assert space["usedBytes"] + space["freeBytes"] == space["usableBytes"]
        assert server.metric("sarsen_cluster_capacity_time_left_seconds") == 3650 * DAY


def test_minio_client_shows_the_usage(server):
    mc = client(server)
    mc.program.unlink()
    mc.program.symlink_to(shutil.which("mc"))
    assert "% (total: " in mc("admin", "info", ALIAS)


@pytest.mark.root
def test_fullest_drive_limits_the_free_space_and_qualifies_the_verdict():
    server = Server()
    with sized_drives(dict.fromkeys(server.drives, 800)), server:
        drive, mc = server.drives[2], client(server)
        stat = os.statvfs(drive)
        run(f"fallocate -l {stat.f_bavail * stat.f_frsize - 196 * MIB} {drive}/other")
        wait_for_findings(server, "space-low")
        space = capacity(server)
        assert (space["usableBytes"], space["fullestDrive"]["endpoint"]) == (1600 * MIB, str(drive))
        # Two data shards, and a reserve of 2%.
        assert 100 * MIB < space["freeBytes"] <= 2 * (196 - 16) * MIB + MIB
        assert "% full" in mc("admin", "info", ALIAS).splitlines()[-1]


@pytest.mark.root
@pytest.mark.slow
def test_forecast_warns_and_survives_a_restart_and_the_loss_of_a_node():
    with Lab(nodes=3, drives=1) as lab, sized_drives({node.drives[0]: 600 for node in lab.nodes}):
        for node in lab.nodes:
            node.variables |= HISTORY_ON
        first, *others = lab.start().nodes
        bucket, numbers = first.bucket(), itertools.count()

        def is_running_out():
            first.s3.put_object(Bucket=bucket, Key=str(next(numbers)), Body=bytes(MIB // 2))
            time.sleep(1)
            return "space-running-out" in findings(first)

        wait_until("the growth is noticed", is_running_out, 300)
        forecast = capacity(first)["forecast"]
        assert 0 < forecast["daysLeft"] < 0.5 and "minutes (" in forecast["summary"]

        # The leader stores the history with the first sample that gives a forecast.
        def all_have_history(seconds):
            return all(capacity(node)["forecast"]["periodSecs"] >= seconds for node in lab.alive())

        wait_until("the history is stored", lambda: all_have_history(200), 60)
        lab.kill()
        lab.start(*others)
        wait_until("the history is loaded", lambda: all_have_history(180), 90)
        assert capacity(others[0])["omittedDrives"] == 1
