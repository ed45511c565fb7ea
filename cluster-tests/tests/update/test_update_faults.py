"""Bad releases, and failures of nodes during an update."""

import contextlib
import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import BINARY, MIB, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS
from harness.mounts import run
from harness.releases import Releases, UpdatableLab, version_of


def test_invalid_release_restarts_nothing(releases):
    with UpdatableLab(releases, 1) as lab, contextlib.closing(Releases()) as untrusted:
        (node,) = lab.start().nodes
        truncated, edited = node.home / "truncated.bundle", releases.script("touch ~/ran")
        with open(releases.next, "rb") as bundle:
            truncated.write_bytes(bundle.read(MIB))
        edited.write_bytes(edited.read_bytes().replace(b"linux-", b"Linux-"))
        future = {"start": 90, "end": 99}
        for source, error in [
            (untrusted.script("touch ~/ran"), "not made with a trusted key"),
            (edited, "signature of the bundle is invalid"),
            (truncated, "truncated"),
            (releases.script("touch ~/ran", sha256="0" * 64), "does not match the digest"),
            (releases.script("touch ~/ran", platform="linux-riscv64"), "for the platform linux-riscv64"),
            (releases.script("touch ~/ran", version="../../x"), "not a semantic version"),
            (releases.script("touch ~/ran", version="0.0.1"), "is older"),
            (releases.script("touch ~/ran", protocols=future), "no node protocol in common"),
            (releases.script("touch ~/ran", formatLevels=future), "supports format levels 90 to 99"),
            (releases.script('exec $NEXT "$@"', version="99.0.0"), "instead of 99.0.0"),
            (releases.script('SARSEN_WORM=on exec $NEXT "$@"'), "SARSEN_WORM"),
            (releases.script("kill -SEGV $$"), "SIGSEGV"),
            (releases.url(releases.directory / "missing"), "404"),
            (releases.url(releases.directory / "release.pub"), "not a Sarsen release bundle"),
            ("file:///etc/passwd", "not an http or https URL"),
            (f"--image={releases.new}", "needs a bundle"),
        ]:
            lab.update(source, "--yes", error=error)
        lab.update("--yes", error="set SARSEN_UPDATE_URL")
        admin_request(node, "POST", "update/finalize", query="dry-run=true", code=400)
        assert (lab.versions(), lab.starts()) == ([releases.old], [1])
        assert not (node.home / "ran").exists()


@pytest.mark.root
def test_staging_shows_the_reason_of_every_node_and_restarts_none(releases):
    with UpdatableLab(releases) as lab:
        _, full, untrusting, dead = lab.nodes
        run(f"mount -t tmpfs -o size={BINARY.stat().st_size + 8 * MIB} none {full.binary.parent}")
        lab.cleanup.callback(run, f"umount -l {full.binary.parent}")
        shutil.copy(BINARY, full.binary)
        del untrusting.variables["SARSEN_UPDATE_MINISIGN_PUBKEY"]
        lab.start()
        dead.kill()
        text = lab.update(releases.next, error="no node was restarted")
        errors = [node.get("error") for node in lab.status()["nodes"]]
        assert errors[0] is None
        for error, cause in zip(errors[1:], ["not enough disk space", "no release signing key", "offline"]):
            assert cause in error and error in text
        assert lab.starts() == [1] * 4


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        pytest.param("kill -SEGV $$", "crashed (signal: 11", id="dies_before_main"),
        pytest.param("exit 0", "crashed (exit status: 0)", id="exits", marks=pytest.mark.slow),
        pytest.param("exec sleep 600", "did not become ready", id="hangs", marks=pytest.mark.slow),
        pytest.param('FAIL_GET=1 exec $NEXT "$@"', "GET returned 500", id="fails_probe", marks=pytest.mark.slow),
    ],
)
def test_bad_build_runs_on_one_node_which_returns_to_the_old_binary(releases, script, reason):
    with UpdatableLab(releases, 3, SARSEN_UPDATE_TIMEOUT="40s") as lab:
        bundle = releases.faulty(script).read_bytes()
        lab.start()
        with ThreadPoolExecutor() as pool:
            starts = pool.map(lambda it: it.signed_request("POST", "/minio/admin/v3/update/start", bundle), lab.nodes)
        assert sorted(status for status, *_ in starts) == [200, 409, 409], "only one of concurrent updates starts"
        rollout = lab.wait_for_end()
        assert rollout["state"] == "halted" and reason in rollout["message"]
        lab.control("resume", error=reason)
        assert lab.versions() == [releases.old] * 3
        assert [(node.home / "ran").exists() for node in lab.alive()].count(True) == 1
        assert "update is halted" in lab.admin("info", ALIAS)
        wait_until("the probe bucket is removed", lambda: not lab.nodes[0].s3.list_buckets()["Buckets"])


@pytest.mark.slow
def test_node_returns_to_the_old_binary_while_all_others_are_down(releases):
    with UpdatableLab(releases, 3) as lab:
        lab.start().update(releases.faulty("until [ -e ~/crash ]; do sleep 0.1; done; exit 1"), "--no-wait")
        node = lab.wait_for_phase("restarting")
        wait_until("the new build runs", (node.home / "ran").exists, 60)
        for other in lab.others(node):
            other.kill()
        (node.home / "crash").touch()
        assert node.raw_request("GET", "/minio/health/live")[0] == 200
        lab.start(*lab.others(node))
        assert "crashed (exit status: 1)" in lab.wait_for_end()["message"]
        assert lab.versions() == [releases.old] * 3


@pytest.mark.slow
def test_crash_after_a_successful_probe_reverts_the_node_until_the_rollout_ends(releases):
    with UpdatableLab(releases) as lab:
        lab.start().update(releases.next, "--no-wait")
        node = lab.wait_for_phase("done")
        os.kill(node.child_pids()[0], signal.SIGKILL)
        assert f"the node returned to {releases.old}" in lab.wait_for_end()["message"]
        assert lab.versions()[node.number - 1] == releases.old

        lab.control("resume")
        lab.control("finalize")
        os.kill(node.child_pids()[0], signal.SIGKILL)
        assert node.process.wait(30) == 128 + signal.SIGKILL
        node.start()
        assert lab.versions() == [releases.new] * 4


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["updating_node", "leader"])
@pytest.mark.parametrize("phase", ["staging", "restarting", "verifying", "done"])
def test_kill_in_any_phase_ends_in_done_or_halted_and_can_be_completed(releases, victim, phase):
    with UpdatableLab(releases, SARSEN_UPDATE_OBSERVATION_PERIOD="3s" if phase == "verifying" else "0s") as lab:
        s3, data = lab.start().front.client(retries=None), os.urandom(MIB)
        target = {"Bucket": lab.front.bucket(s3), "Key": "object"}
        s3.put_object(**target, Body=data)
        lab.update(releases.next, "--no-wait")
        node = lab.wait_for_phase(phase)
        if victim == "leader":
            node = lab.wait_for("there is a leader", lambda it: lab.find(it, leader=True))
        node.kill()
        node.start()
        rollout = lab.wait_for_end()
        print(f"       {rollout['state']} {rollout['message']}")
        if rollout["state"] != "done":
            assert rollout["state"] == "halted" and rollout["message"]
            lab.update(releases.next) if phase == "staging" else lab.control("resume")
        assert lab.versions() == [releases.new] * 4
        assert s3.get_object(**target)["Body"].read() == data


@pytest.mark.slow
def test_node_gives_its_turn_back_if_another_fails_before_it_stops(releases):
    with UpdatableLab(releases, 3) as lab:
        # The check at the start of the turn is the second one.
        script = 'while [ -e ~/checked ] && [ ! -e ~/go ]; do sleep 0.1; done; touch ~/checked; exec $NEXT "$@"'
        lab.start().update(releases.script(script), "--no-wait")
        node = lab.wait_for_phase("restarting")
        lab.others(node)[-1].kill()
        (node.home / "go").touch()
        lab.wait_for("the rollout waits", lambda it: "which is offline" in it["rollout"]["message"])
        assert "stopping" not in node.log.read_text()


@pytest.mark.slow
def test_forced_rollback_succeeds_although_writes_fail(releases):
    with UpdatableLab(releases, 1, SARSEN_UPDATE_TIMEOUT="30s") as lab:
        (node,) = lab.start().nodes
        lab.update(releases.next, "--yes")
        bucket = f"sarsen-probe-{admin_request(node, 'GET', 'info')['deploymentID']}"
        # The server removes this bucket as long as it is empty.
        while node.signed_request("PUT", f"/{bucket}/other", b"x")[0] != 200:
            node.signed_request("PUT", f"/{bucket}")
        lab.cli("quota", "set", f"{ALIAS}/{bucket}", "--size", "1KiB")
        lab.control("rollback", "--yes", error="failed its probe")
        lab.control("rollback", "--force")
        assert lab.versions() == [releases.old]
        assert node.s3.get_object(Bucket=bucket, Key="other")["Body"].read() == b"x"


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_restart_is_rejected_if_the_configuration_would_prevent_startup(releases, nodes, tmp_path):
    (file := tmp_path / "config.env").touch()
    with UpdatableLab(releases, nodes, MINIO_CONFIG_ENV_FILE=str(file)) as lab:
        lab.start()
        for name, value in ("MINIO_STORAGE_CLASS_STANDARD", "EC:x"), ("SARSEN_CLUSTER_SECRET", "ab" * 32):
            file.write_text(f"{name}={value}\n")
            lab.admin("service", "restart", ALIAS, error=name)
        assert lab.starts() == [1] * nodes and all(node.is_ready() for node in lab.nodes)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_mc_reports_the_result_of_the_first_node(releases, nodes):
    with UpdatableLab(releases, nodes) as lab:
        code, text = lab.start().mc_update(releases.url(releases.faulty("exit 1")))
        assert code != 0 and "crashed (exit status: 1)" in text and "upgraded" not in text, text
        assert sum(lab.starts()) == nodes + 1, "a retry of the request does not repeat the update"

        code, text = lab.mc_update(releases.url(releases.next))
        assert code == 0 and f"from {releases.old} to {releases.new}" in text, text
        assert lab.find(lab.status(), phase="done", version=releases.new)


@pytest.mark.slow
def test_hang_after_a_successful_probe_reverts_only_that_node(releases):
    with UpdatableLab(releases, SARSEN_UPDATE_TIMEOUT="30s") as lab:
        lab.start().update(releases.next, "--no-wait")
        healthy = lab.wait_for_phase("done")
        hung = lab.wait_for_phase("restarting")
        lab.control("pause")
        lab.wait_for_end()
        os.kill(hung.child_pids()[0], signal.SIGSTOP)
        wait_until("the node reverts", lambda: "stopped responding" in hung.log.read_text(), 90)
        assert lab.versions() == [releases.new if node is healthy else releases.old for node in lab.nodes]
        lab.control("resume", error="stopped responding")


@pytest.mark.slow
def test_release_that_does_not_serve_its_port_is_reverted(releases):
    with UpdatableLab(releases, 1, SARSEN_UPDATE_TIMEOUT="30s") as lab:
        (node,) = lab.start().nodes
        lab.update(releases.faulty('exec $NEXT "$@" --address 127.0.0.1:0'), "--yes", "--no-wait")
        wait_until("the node reverts", lambda: "running the previous binary" in node.log.read_text(), 90)
        assert lab.wait_for_end()["state"] == "halted" and lab.versions() == [releases.old]


@pytest.mark.slow
def test_invalid_setup_file_prevents_no_restart(releases):
    with UpdatableLab(releases, 1, SARSEN_SETUP_FILE="/missing.yaml") as lab:
        lab.start().admin("service", "restart", ALIAS, "--yes", "--wait")
        assert lab.starts() == [2]


def reinstall(node, binary, keep_drives=False):
    """Stops a node, and leaves it with nothing but `binary`."""
    node.kill()
    if not keep_drives:
        node.wipe()
        shutil.rmtree(node.home / ".sarsen")
    shutil.rmtree(node.binary.parent)
    node.binary.parent.mkdir()
    shutil.copy(binary, node.binary)


@pytest.mark.slow
def test_replaced_node_fetches_the_release_of_the_cluster_and_can_roll_back(releases):
    with UpdatableLab(releases, 3) as lab:
        node = lab.start().nodes[-1]
        lab.update(releases.next)
        reinstall(node, BINARY)
        node.start()
        assert lab.versions() == [releases.new] * 3
        lab.control("rollback")
        assert lab.versions() == [releases.old] * 3


@pytest.mark.slow
def test_node_too_old_for_its_drives_fetches_the_release_only_if_it_trusts_the_signature(releases):
    with UpdatableLab(releases, 3) as lab, contextlib.closing(Releases()) as other:
        node = lab.start().nodes[-1]
        lab.update(releases.next)
        lab.control("finalize")
        reinstall(node, BINARY, keep_drives=True)
        node.variables["SARSEN_UPDATE_MINISIGN_PUBKEY"] = other.public_key
        node.spawn()
        assert node.process.wait(120) == 1 and "not made with a trusted key" in node.log.read_text()
        assert version_of(node.binary) == releases.old

        node.variables["SARSEN_UPDATE_MINISIGN_PUBKEY"] = releases.public_key
        node.start()
        assert lab.versions() == [releases.new] * 3
