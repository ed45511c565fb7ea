"""Plans, refusals, permissions and automatic re-protection of `admin layout`, without client load."""

import json
import time

import pytest

from harness import SECRET, Server, layout, wait_until
from harness.admin_api import admin_request
from harness.advisor import findings, wait_for_findings
from harness.cli import ALIAS, client
from harness.cluster.lab import Lab
from harness.iam import new_user
from harness.layout import admin_command
from harness.objects import assert_bucket_contents, fill


@pytest.fixture
def node():
    """A single node that stores each object on three of its four drives."""
    with Server(
        groups=(4,), variables={"MINIO_ERASURE_SET_DRIVE_COUNT": "3", "MINIO_PROMETHEUS_AUTH_TYPE": "public"}
    ) as server:
        yield server


def assert_refused(server, message, action, *arguments):
    client(server).assert_fails(message, "admin", "layout", action, ALIAS, *arguments)


def drive_status(server, path):
    return layout.drives(server)[str(path)]


def unplug(server, path):
    """Leaves a file in the drive's place, so that the server cannot create a replacement."""
    server.stop()
    path.rename(path.with_suffix(".unplugged"))
    path.touch()
    server.start()


def test_plan_and_refused_commands_change_nothing(node):
    first, second, *_ = node.drives
    fill(node.client(), node.bucket(), 20)
    before = layout.status(node)
    assert before["settled"]
    wait_until("the objects are counted", lambda: layout.run(node, "plan")["storedBytes"] > 0)
    assert layout.run(node, "plan")["moves"] == 0
    plan = layout.run(node, "plan", "--drain", first)
    assert plan["moves"] == 768
    assert plan["bytesToMove"] <= plan["storedBytes"] / 3
    assert plan["after"]["usableBytes"] == pytest.approx(plan["before"]["usableBytes"] * 3 / 4, rel=0.02)
    assert [drive["positionsAfter"] for drive in plan["drives"]] == [0, 1024, 1024, 1024]

    assert_refused(node, "too few drives", "apply", "--force", "--drain", first, "--drain", second)
    assert_refused(node, "no node or drive", "apply", "--drain", "/missing")
    assert_refused(node, "both --drain and --undrain", "apply", "--drain", first, "--undrain", first)
    assert_refused(node, "--width 2", "plan", "--drain", first, "--drain", second)
    assert_refused(node, "admin parity", "apply", "--parity", 1)
    assert_refused(node, "2 to 16", "apply", "--width", 1)
    assert_refused(node, "too few drives", "apply", "--width", 5)
    assert_refused(node, "--force", "apply", "--width", 4, "--parity", 0)
    text = admin_command(node, "layout", "plan", "--width", 4)
    assert "All data is rewritten" in text and "2+1" in text and "2+2" in text
    admin_command(node, "config", "set", "storage_class", "standard=EC:1")
    assert_refused(node, "contradicts", "apply", "--width", 4, "--parity", 2)
    assert layout.run(node, "plan", "--width", 4)["after"]["parity"] == 1
    assert_refused(node, "drain it", "remove", first)
    assert_refused(node, "online", "remove", "--force", first)
    assert layout.status(node) == before


def test_cancel_ends_a_drain_and_fails_the_waiting_client(node):
    mc, first = client(node), node.drives[0]
    mc("admin", "jobs", "pause", ALIAS, "relocation")
    waiting = mc.spawn("admin", "layout", "apply", "--wait", ALIAS, "--drain", first)
    wait_until("the moves are scheduled", lambda: node.metric("sarsen_layout_pending_moves") == 768)
    assert "the relocation job is paused" in mc("admin", "layout", "status", ALIAS)
    assert not drive_status(node, first)["safeToUnplug"]
    mc.assert_fails("layout cancel", "admin", "rebalance", "stop", ALIAS)
    layout.run(node, "cancel")
    _, errors = waiting.communicate(timeout=30)
    assert waiting.returncode == 1 and b"cancelled" in errors
    assert layout.status(node)["settled"]
    assert drive_status(node, first)["role"] == "active"


def test_only_root_adds_drives_or_removes_them_by_force(node):
    administrator = {"user": new_user(node, "consoleAdmin")[0], "secret": SECRET}
    added = node.home / "added"
    added.mkdir()
    addition, removal = (json.dumps({field: [str(added)]}).encode() for field in ("endpoints", "targets"))
    admin_request(node, "POST", "layout/add", addition, code=403, **administrator)
    assert str(added) not in layout.drives(node)
    layout.run(node, "add", added)
    wait_for_findings(node, "space-unused")
    admin_request(node, "POST", "layout/remove", removal, query="force=true", code=403, **administrator)
    admin_request(node, "POST", "layout/plan", b"{}", **administrator)
    assert drive_status(node, added)["role"] == "spare"


def test_rebalance_is_stopped_and_started_again(node):
    def state():
        return admin_request(node, "GET", "rebalance/status")["pools"][0]["status"]

    added = node.home / "added"
    added.mkdir()
    layout.run(node, "add", added)
    layout.wait_until_online(node)
    admin_command(node, "jobs", "pause", "relocation")
    for action, expected in ("start", "Started"), ("stop", "Stopped"), ("start", "Started"):
        admin_command(node, "rebalance", action)
        assert state() == expected
    admin_command(node, "jobs", "resume", "relocation")
    wait_until("the rebalance completes", lambda: state() == "Completed", 120)
    assert drive_status(node, added)["positions"] > 0


@pytest.mark.slow
def test_change_of_width_reports_what_it_waits_for(node):
    mc, s3, bucket = client(node), node.client(), node.bucket()
    stored = fill(s3, bucket, 20)
    upload = s3.create_multipart_upload(Bucket=bucket, Key="open")["UploadId"]
    mc.assert_fails("at most EC:1", "admin", "config", "set", ALIAS, "storage_class", "standard=EC:2")
    mc("admin", "jobs", "pause", ALIAS, "relocation")
    layout.apply(node, "--width", 4)
    text = mc("admin", "layout", "status", ALIAS)
    assert "changing from width 3 to 4" in text and "the relocation job is paused" in text
    assert node.metric("sarsen_layout_previous_width") == 3
    assert admin_request(node, "GET", "info")["faultTolerance"]["read"]["drives"] == 1
    mc.assert_fails("change of width", "admin", "rebalance", "stop", ALIAS)
    mc.assert_fails("change of width", "admin", "parity", "apply", ALIAS)

    mc("admin", "jobs", "resume", ALIAS, "relocation")
    wait_until("one slot is left", lambda: node.metric("sarsen_slots_moving") == 1, 120)
    wait_until("the upload is named", lambda: "multipart uploads (1)" in str(layout.status(node)["waitingFor"]), 60)
    status = layout.status(node)
    assert not status["settled"] and status["widthChange"]["movedObjects"] == len(stored)
    s3.abort_multipart_upload(Bucket=bucket, Key="open", UploadId=upload)
    assert "widthChange" not in layout.wait_until_settled(node)
    wait_until(
        "the tolerance rises", lambda: admin_request(node, "GET", "info")["faultTolerance"]["read"]["drives"] == 2
    )
    mc("admin", "config", "set", ALIAS, "storage_class", "standard=EC:2")
    assert_bucket_contents(s3, bucket, stored, "at the new width")


@pytest.mark.slow
def test_lower_tolerance_needs_force():
    with Lab(nodes=3, drives=1) as lab:
        first, second, _ = lab.start().nodes
        layout.wait_until_online(first)
        assert_refused(first, "label all of them", "apply", f"--label={first.address}=r0")
        plan = layout.apply(first, *(f"--label={node.address}=r{rack}" for rack, node in enumerate(lab.nodes)))
        assert (plan["before"]["racks"]["reads"], plan["after"]["racks"]["reads"]) == (0, 1)
        assert_refused(second, "--force", "apply", f"--label={second.address}=r0")
        assert layout.apply(second, "--force", f"--label={second.address}=r0")["lowersTolerance"]
        assert [drive["rack"] for drive in layout.drives(first).values()] == ["r0", "r0", "r2"]


@pytest.mark.slow
def test_offline_drive_is_rebuilt_elsewhere_while_a_target_exists(node):
    mc, bucket = client(node), node.bucket()
    first, second, *_ = node.drives
    stored = fill(node.client(), bucket, 20)
    mc("admin", "config", "set", ALIAS, "reprotect", "drive_delay=off")
    unplug(node, first)
    time.sleep(5)
    assert not drive_status(node, first)["lost"]
    assert_refused(node, f"{first}: a drive is offline", "plan")

    mc("admin", "config", "set", ALIAS, "reprotect", "drive_delay=1s")
    wait_until("the drive is given up", lambda: node.metric("sarsen_layout_lost_drives") == 1)
    layout.wait_until_settled(node)
    layout.run(node, "remove", "--force", first)

    unplug(node, second)
    assert_bucket_contents(node.client(), bucket, stored, "without two drives")
    wait_for_findings(node, "reprotection-blocked")
    assert "no other drive" in layout.status(node)["repairBlocker"]
    (node.home / "spare").mkdir()
    layout.run(node, "add", node.home / "spare")
    wait_until("the spare takes over", lambda: drive_status(node, second)["lost"], 60)
    layout.wait_until_settled(node)
    assert "reprotection-blocked" not in findings(node)
    assert node.log.read_text().count("re-protection is blocked") == 1


@pytest.mark.slow
def test_node_is_not_given_up_during_maintenance():
    with Lab(nodes=3, drives=1) as lab:
        first, second, third = lab.start().nodes
        layout.wait_until_online(first)
        admin_command(first, "config", "set", "reprotect", "node_delay=1s")
        admin_command(first, "node", "drain", third.address)
        third.stop()
        wait_until("the suspension is reported", lambda: "maintenance" in str(layout.status(first)["waitingFor"]), 60)
        time.sleep(6)
        assert "repairBlocker" not in layout.status(first)
        admin_command(first, "node", "undrain", third.address)
        # Two nodes cannot hold three positions. The leader and the follower both report the attempt.
        wait_until("the attempt fails", lambda: all("repairBlocker" in layout.status(one) for one in (first, second)))
