"""Updates, rollbacks, restarts and drains that succeed."""

import contextlib
import json
import os
import random
import shutil
import signal
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import BINARY, MIB, NO_RETRIES, assert_error, wait_until
from harness.admin_api import admin_request
from harness.advisor import wait_for_findings
from harness.cli import ALIAS
from harness.cluster.load import Load
from harness.iam import admin, new_user
from harness.releases import UpdatableLab, next_binary, version_of


@contextlib.contextmanager
def repeating(action, pause):
    """Calls `action` in a thread until the block ends. Yields its results, and raises its error."""
    stop, results = threading.Event(), []

    def run():
        while not stop.wait(pause):
            results.append(action(len(results)))

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(run)
        try:
            yield results
        finally:
            stop.set()
        future.result()


@pytest.mark.timing
def test_update_rollback_update_and_finalize_fail_no_request(releases, plan):
    """The retries of an SDK last only a few seconds, so this test runs alone."""
    for number in range(plan.rounds):
        with UpdatableLab(releases, plan.nodes, plan.drives) as lab:
            run_round(lab.start(), releases, f"{plan.seed}/{number}")


def run_round(lab, releases, seed):
    s3, bucket, count = lab.front.keep_alive_client(retries=None), lab.front.bucket(), len(lab.nodes)
    load, pids = Load({"round-robin": s3}, lab.front.bucket(), seed, pause=0.25), [it.process.pid for it in lab.nodes]
    new_record = {"Bucket": bucket, "Key": "new", "Body": b"new", "Metadata": {"needs-next-release": "1"}}

    def content(number):
        return random.Random(number).randbytes(5 * MIB + 1000)

    def upload(number):
        target, data = {"Bucket": bucket, "Key": f"multipart-{number}"}, content(number)
        target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
        parts = [
            {"PartNumber": part, "ETag": s3.upload_part(**target, PartNumber=part, Body=body)["ETag"]}
            for part, body in [(1, data[: 5 * MIB]), (2, data[5 * MIB :])]
        ]
        s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})

    def logs():
        return "".join(node.log.read_text() for node in lab.nodes)

    with load, repeating(upload, 3) as uploads, repeating(lambda _: new_user(lab.front, "readonly"), 3) as users:
        assert f"{lab.nodes[1].address}: restarting" in lab.update(releases.next)
        assert lab.versions() == [releases.new] * count
        assert_error("ServiceUnavailable", lab.front.client(**NO_RETRIES).put_object, **new_record)

        assert json.loads(lab.control("rollback", "--json").splitlines()[-1])["rollout"]["state"] == "rolled-back"
        assert lab.versions() == [releases.old] * count

        lab.update(releases.url(releases.next))
        assert lab.versions() == [releases.new] * count
        for event in "RPC ok=false", "RPC ok=true", "Raft command rejected":
            assert f"next release: {event}" in logs()
        assert "Raft command applied" not in logs()

        level = lab.status()["formatLevel"]
        wait_for_findings(lab.nodes[0], "update-unfinalized")
        assert json.loads(lab.control("finalize", "--json"))["formatLevel"] == level + 1
        wait_until("all nodes apply the new command", lambda: logs().count("Raft command applied") == count, 60)
        s3.put_object(**new_record)
        lab.control("rollback", error="no version to roll back to")

    print(f"       {load.finish()}; {len(uploads)} multipart uploads, {len(users)} users", flush=True)
    assert not load.failures and load.writes() > 100 and len(uploads) > 2 and len(users) > 2
    for number in range(len(uploads)):
        assert s3.get_object(Bucket=bucket, Key=f"multipart-{number}")["Body"].read() == content(number)
    for _, user in users:
        assert user.get_object(Bucket=bucket, Key="new")["Body"].read() == b"new"
    lab.assert_one_down_at_a_time()
    assert lab.starts() == [4] * count and [node.process.pid for node in lab.alive()] == pids
    wait_until("the probe bucket is removed", lambda: len(s3.list_buckets()["Buckets"]) == 2)
    retained = lab.nodes[0].binary.parent.glob(".sarsen-releases/*/*")
    assert [path.name for path in retained] == [releases.new]


def test_single_node_updates_from_its_release_url_without_refusing_a_connection(releases):
    with UpdatableLab(releases, 1, SARSEN_UPDATE_URL=releases.url(releases.next)) as lab:
        (node,) = lab.start().nodes
        assert f"Version {releases.new} is available" in lab.admin("info", ALIAS)
        lab.update(error="confirm with --yes")
        assert "none was restarted" in lab.update("--dry-run")
        assert lab.starts() == [1]

        with repeating(lambda _: socket.create_connection((node.host, node.port)).close(), 0.02):
            response = json.loads(admin(node).update())
            assert (response["currentVersion"], response["updatedVersion"]) == (releases.old, releases.new)
            assert lab.wait_for_end()["state"] == "done"
        assert lab.versions() == [releases.new]
        assert "already run" in lab.update("--yes")

        # systemd signals the supervisor and the server. That must not count as a second signal.
        os.kill(node.child_pids()[0], signal.SIGTERM)
        node.stop()
        assert "stopping immediately" not in node.log.read_text()
        node.start()

        old = releases.release(BINARY)
        assert next(releases.directory.glob("latest-*")).samefile(releases.next)
        lab.update(old, "--yes", error="accepted only by `sarsen admin update rollback`")
        shutil.rmtree(node.binary.parent / ".sarsen-releases")
        lab.control("rollback", "--yes", error="no copy of this version")
        lab.control("rollback", old, "--yes")
        assert lab.versions() == [releases.old]
        lab.admin("service", "stop", ALIAS)
        assert node.process.wait(60) == 0


@pytest.mark.slow
def test_mc_updates_a_cluster_whose_nodes_share_one_binary(releases):
    with UpdatableLab(releases) as lab:
        for node in lab.nodes:
            node.binary = lab.nodes[0].binary
        lab.start()
        code, text = lab.mc_update(releases.url(releases.next))
        assert (code, text.count(f"from {releases.old} to {releases.new}")) == (0, 4), text
        assert lab.find(lab.status(), phase="done", version=releases.new)
        assert lab.wait_for_end()["state"] == "done"
        assert lab.versions() == [releases.new] * 4
        lab.control("rollback")
        assert lab.versions() == [releases.old] * 4


@pytest.mark.slow
def test_pause_resume_and_cancel_stop_between_nodes(releases):
    with UpdatableLab(releases) as lab:
        lab.start().update(releases.next, "--no-wait")
        lab.wait_for_phase("restarting")
        lab.control("pause")
        assert lab.wait_for_end()["state"] == "paused"
        assert lab.versions().count(releases.new) == 1
        assert lab.nodes[0].sample("cluster", 'sarsen_cluster_rollout_state{state="paused"') == 1
        lab.control("finalize", error="already in progress")

        lab.control("resume", "--no-wait")
        lab.wait_for_phase("restarting")
        lab.control("cancel")
        assert lab.wait_for_end()["state"] == "cancelled"
        assert lab.versions().count(releases.new) == 2
        lab.control("finalize", error="different versions")
        wait_for_findings(lab.nodes[0], "mixed-versions")

        lab.update(releases.next, "--no-wait")
        lab.wait_for_phase("restarting")
        lab.control("rollback")
        assert lab.versions() == [releases.old] * 4
        lab.assert_one_down_at_a_time()


@pytest.mark.slow
def test_nodes_with_external_binaries_wait_for_their_image_in_turn(releases):
    with UpdatableLab(releases, 3, SARSEN_UPDATE_METHOD="external") as lab:
        lab.start().update(releases.next, "--no-wait")
        for _ in lab.nodes:
            node = lab.wait_for("a turn", lambda it: lab.find(it, phase="waiting-for-image", version=releases.old))
            assert f"waiting for image {releases.new} on {node.address}" in lab.control("status")
            wait_for_findings(node, "update-running")
            assert list(node.binary.parent.iterdir()) == [node.binary]
            node.stop()
            node.binary = next_binary()
            node.start()
        assert lab.wait_for_end()["state"] == "done"
        assert lab.starts() == [2] * 3


@pytest.mark.slow
def test_two_nodes_restart_only_after_confirmation(releases):
    with UpdatableLab(releases, 2, 2) as lab:
        lab.start().update(releases.next, error="cannot spare a node")
        lab.admin("service", "restart", ALIAS, error="cannot spare a node")
        lab.admin("service", "restart", ALIAS, "--yes", "--wait")
        lab.update(releases.next, "--yes")
        assert (lab.versions(), lab.starts()) == ([releases.new] * 2, [3] * 2)


@pytest.mark.slow
def test_restart_proceeds_with_a_failed_drive_only_if_parity_allows(releases):
    with UpdatableLab(releases, 4, 3, SARSEN_STORAGE_CLASS_STANDARD="EC:4") as lab:
        lab.start().wait_healed()
        for node in lab.nodes[:2]:
            node.drives[0].rename(node.home / "removed")
            node.drives[0].touch()
        wait_until("two drives are offline", lambda: "2 drives offline" in lab.admin("info", ALIAS), 90)
        lab.admin("service", "restart", ALIAS)
        lab.wait_for("a gate is closed", lambda it: "readable and writable" in it["rollout"]["message"])
        assert lab.starts()[2:] == [1, 1]
        lab.nodes[0].drives[0].unlink()
        (lab.nodes[0].home / "removed").rename(lab.nodes[0].drives[0])
        assert lab.wait_for_end()["state"] == "done"
        assert lab.starts() == [2] * 4


def test_drained_node_stays_unready_and_blocks_other_maintenance(releases):
    with UpdatableLab(releases, 3) as lab:
        first, second, _ = lab.start().nodes
        lab.admin("node", "drain", ALIAS, "127.0.0.1", error="does not identify a node")
        assert "can be stopped" in lab.admin("node", "drain", ALIAS, second.address)
        assert [node.is_ready() for node in lab.nodes] == [True, False, True]
        lab.admin("node", "drain", ALIAS, first.address, error=f"{second.address} is drained")
        lab.admin("service", "restart", ALIAS, error=f"{second.address} is drained")

        second.stop()
        second.spawn()
        wait_until("the node has started", lambda: lab.starts()[1] == 2, 60)
        assert not second.is_ready() and "is drained" in lab.admin("info", ALIAS)
        lab.admin("node", "undrain", ALIAS, second.address)
        second.wait()

        lab.admin("service", "restart", ALIAS, "--wait")
        assert lab.starts() == [2, 3, 2]
        lab.assert_one_down_at_a_time()


@pytest.mark.root
def test_binary_with_file_capabilities_is_not_replaced(releases):
    with UpdatableLab(releases, 1) as lab:
        [node] = lab.start().nodes
        net_bind_service = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)
        os.setxattr(node.binary, "security.capability", net_bind_service)
        lab.update(releases.next, "--yes", error="has file capabilities")
        assert lab.starts() == [1] and os.getxattr(node.binary, "security.capability")


def test_client_replaces_itself_only_with_a_signed_release_that_runs(releases):
    with UpdatableLab(releases, 1) as lab:
        lab.cli.program = lab.nodes[0].binary
        lab.cli.assert_fails("no release signing key", "update", releases.next)
        lab.cli.variables["SARSEN_UPDATE_MINISIGN_PUBKEY"] = releases.public_key
        lab.cli.assert_fails("does not run", "update", releases.script("exit 1"))
        lab.cli.assert_fails("is older", "update", releases.script("", version="0.0.1"))
        assert version_of(lab.cli.program) == releases.old
        lab.cli("update", releases.url(releases.next))
        assert version_of(lab.cli.program) == releases.new
        assert list(lab.cli.program.parent.iterdir()) == [lab.cli.program]


def test_disabled_updates_return_405(releases):
    with UpdatableLab(releases, 1, MINIO_UPDATE="off") as lab:
        (node,) = lab.start().nodes
        for path in "update", "update/start", "update/rollback":
            response = admin_request(node, "POST", path, code=405)
            assert response["Code"] == "MethodNotAllowed"
