"""Rotation of the cluster secret: the old secret and a removed node open nothing that comes later."""

import contextlib
import json
import os
import shutil

import pytest
from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from harness import PASSWORD, SECRET, USER, assert_equal, assert_error, layout, wait_until
from harness.cli import client
from harness.cluster.impostor import Impostor
from harness.cluster.lab import Lab
from harness.cluster.probes import wait_for_warning
from harness.cluster.state import assert_state_command_fails, run_state_command
from harness.dataset import fill, verify
from harness.iam import admin, new_service_account, new_user
from harness.mounts import read_only
from harness.root_credentials import ROOT, is_valid_root
from harness.sts import assume

NEW = "the-second-root-password"
NEWER = "the-third-root-password"
ROTATE = ("admin", "secret", "rotate", "mycluster1", "--secret-key")


def start(lab, *nodes):
    for node in lab.nodes:
        node.variables["SARSEN_STATE_DIR"] = str(node.home / "state")
    return lab.start(*nodes).nodes


def secret_of(node):
    return bytes.fromhex((node.home / "state/cluster-secret").read_text())


def set_password(password, *nodes):
    for node in nodes:
        node.root = {"SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": password}


def status(mc):
    return mc.records("admin", "secret", "status", "mycluster1")[0]


def wait_complete(mc, generation):
    def is_complete():
        now = status(mc)
        return now["generation"] == generation and {node.get("phase") for node in now["nodes"]} == {"complete"}

    wait_until(f"all nodes have generation {generation}", is_complete, 90)
    operations = mc.records("admin", "jobs", "ls", "mycluster1")[0]["operations"]
    assert [job["status"]["isFinished"] for job in operations if job["kind"] == "secret-rotation"] == [True]


def findings(node, password):
    text = node.signed_request("GET", "/minio/admin/v3/advisor", secret=password)[2]
    return {finding["check"]: finding["message"] for finding in json.loads(text)["findings"]}


def decrypts(secret, name, record):
    """Whether `secret` decrypts a record of the cluster state's cipher."""
    key = blake3(secret, derive_key_context="sarsen 2026-11-23 ledger records v1").digest()
    with contextlib.suppress(InvalidTag):
        return bool(AESGCM(key).decrypt(record[9:21], record[21:], name + record[:9]))
    return False


def decrypts_keys(secret, drive):
    return decrypts(secret, b"sarsen.keys", (drive / "sarsen.keys").read_bytes())


def decrypts_backup(secret, path):
    title, _, rest = path.read_bytes().partition(b"\n")
    history_len = int.from_bytes(rest[:4], "little")
    return decrypts(secret, title + b"\n", rest[4 + history_len : -32])


def assert_start_fails(node, pattern):
    node.clear_log()
    node.spawn()
    assert_equal(node.process.wait(60), 1, f"exit code of {node}")
    assert pattern in node.log.read_text(), node.log.read_text()


def test_removed_witness_opens_neither_the_cluster_nor_later_backups():
    with Lab(2, 2) as lab:
        first, second = start(lab)
        stored, mc = fill(first, 5), client(first)
        witness = lab.new_node(1)
        layout.run(first, "add", "--witness", *witness.urls())
        start(lab, witness)
        layout.wait_until_online(first)
        old, user = secret_of(witness), new_user(first, "readwrite")[0]
        access_key = new_service_account(admin(first))[0]
        session = assume(first, user, SECRET)
        deployment = json.loads(first.signed_request("GET", "/minio/admin/v3/info")[2])["deploymentID"]
        impostor = Impostor(old, deployment, first.home)
        witness.stop()
        wait_until("the witness is offline", lambda: "phase" not in status(mc)["nodes"][2])
        assert "run `sarsen admin secret rotate node`" in layout.admin_command(
            first, "layout", "remove", witness.address
        )
        assert witness.address in findings(first, PASSWORD)["secret-on-departed-node"]
        assert "bytes" in run_state_command(witness, "backup", first.address, witness.home / "before")

        output = mc(*ROTATE, NEW)

        for line in ("generation 1, complete", f"user {user}", f"access key {access_key} of {USER}"):
            assert line in output, output
        new = secret_of(first)
        assert new != old and secret_of(second) == new
        assert not any(check.startswith("secret-") for check in findings(first, NEW))
        set_password(NEW, first, second)
        run_state_command(first, "backup", first.address, first.home / "later")
        assert_equal([decrypts_backup(it, first.home / "later") for it in (old, new)], [False, True], "backup")
        for node in (first, second):
            assert_equal(node.metric("sarsen_cluster_secret_generation"), 1, "generation")
            assert not impostor.is_admitted(node) and not is_valid_root(node, ROOT)
            assert_error("InvalidTokenId", node.client(**session).list_buckets)
            assert_state_command_fails("different root credential", witness, "backup", node.address, node.home / "x")
            for drive in node.drives:
                wait_until("sarsen.keys is rewritten", lambda: (drive / "sarsen.keys").exists())
                assert_equal([decrypts_keys(it, drive) for it in (old, new)], [False, True], "sarsen.keys")
        lab.kill()
        lab.start(first, second)
        verify(second, *stored, "after a restart", secret=NEW)


def test_offline_and_replaced_nodes_catch_up_only_with_the_new_password():
    with Lab(3, 1) as lab:
        first, replaced, absent = start(lab)
        stored, mc, old = fill(first, 5), client(first), secret_of(first)
        absent.stop()
        wait_until("the node is offline", lambda: "phase" not in status(mc)["nodes"][2])
        assert f"they lack the new secret: {absent.address}" in mc(*ROTATE, NEW)
        mc(*ROTATE, NEWER)

        absent.spawn()
        wait_for_warning(absent, "restart it with the current root credential")
        assert_equal(secret_of(absent), old, "secret of the node with the old password")
        absent.kill()
        set_password(NEWER, *lab.nodes)
        absent.start()
        wait_complete(mc, 2)

        replaced.kill()
        replaced.wipe()
        shutil.rmtree(replaced.home / "state")
        replaced.start()
        wait_complete(mc, 2)
        assert_equal(status(mc)["departedNodes"], [{"address": replaced.address, "reason": "replaced"}], "departed")
        assert_equal({secret_of(node) for node in lab.nodes}, {secret_of(first)}, "secrets")
        lab.kill()
        for node in lab.start().nodes:
            verify(node, *stored, f"through {node}", secret=NEWER)


def test_node_with_the_new_secret_and_an_old_log_refuses_the_old_password():
    with Lab(3, 1) as lab:
        first, second, behind = start(lab)
        mc = client(first)
        behind.stop()
        wait_until("the node is offline", lambda: "phase" not in status(mc)["nodes"][2])
        mc(*ROTATE, NEW)
        # Its drive is from before the rotation, and its state directory from afterwards.
        for name in ("cluster-secret", "cluster-secret-history"):
            shutil.copy(first.home / "state" / name, behind.home / "state")
        lab.kill()
        set_password(NEW, behind)
        behind.spawn()
        wait_for_warning(behind, "waiting for a majority of the nodes")

        second.wipe()
        shutil.rmtree(second.home / "state")
        second.spawn()
        wait_for_warning(second, "peer has a different root credential")
        assert not (second.home / "state/cluster-secret").exists()


def test_either_way_to_the_secret_works_after_a_rotation_and_the_old_ones_do_not():
    with Lab(1, 4) as lab:
        (node,) = start(lab)
        stored, old = fill(node, 5), secret_of(node)
        client(node)(*ROTATE, NEW)
        new = secret_of(node)
        node.kill()

        shutil.rmtree(node.home / "state")
        assert_start_fails(node, "cluster secret")
        # A system disk that was restored from before the rotation.
        (node.home / "state").mkdir(exist_ok=True)
        (node.home / "state/cluster-secret").write_text(old.hex())
        assert_start_fails(node, "was replaced by a rotation")

        set_password(NEW, node)
        verify(node.start(), *stored, "with the new password", secret=NEW)
        assert_equal(secret_of(node), new, "recovered secret")
        node.kill()
        set_password(NEWER, node)
        verify(node.start(), *stored, "with a forgotten password", secret=NEWER)


def test_supplied_secret_is_rotated_to_a_supplied_one():
    with Lab(3, 1) as lab:
        old, new = os.urandom(32).hex(), os.urandom(32).hex()
        for node in lab.nodes:
            node.variables["SARSEN_CLUSTER_SECRET"] = old
        first, second, absent = lab.start().nodes
        stored, mc, file = fill(first, 5), client(first), first.home / "next"
        absent.stop()
        wait_until("the node is offline", lambda: "phase" not in status(mc)["nodes"][2])
        mc.assert_fails("pass it with --cluster-secret-file", *ROTATE, NEW)
        for text, message in ((old, "cluster secret was used before"), ("short", "must be 32 bytes")):
            file.write_text(text)
            mc.assert_fails(message, *ROTATE, NEW, "--cluster-secret-file", file)
        file.write_text(new + "\n")
        mc.assert_fails("root password was used before", *ROTATE, PASSWORD, "--cluster-secret-file", file)
        assert "Set the new SARSEN_CLUSTER_SECRET" in mc(*ROTATE, NEW, "--cluster-secret-file", file)

        set_password(NEW, *lab.nodes)
        absent.variables["SARSEN_CLUSTER_SECRET"] = new
        absent.start()
        second.kill()
        assert_start_fails(second, "was replaced by a rotation")
        second.variables["SARSEN_CLUSTER_SECRET"] = new
        second.start()
        wait_complete(mc, 1)
        for node in lab.nodes:
            verify(node, *stored, f"through {node}", secret=NEW)


def test_older_backup_restores_with_the_new_secret_and_keeps_the_new_root():
    with Lab(1, 2) as lab:
        (node,) = start(lab)
        stored, mc = fill(node, 5), client(node)
        run_state_command(node, "backup", node.address, node.home / "older")
        mc(*ROTATE, NEW)
        node.stop()
        assert "sarsen admin secret rotate" in run_state_command(node, "restore", node.home / "older")
        verify(node.start(), *stored, "after the restore", secret=NEW)
        assert not is_valid_root(node, ROOT)
        assert "secret-rotation-unfinished" in findings(node, NEW)
        assert "generation 2, complete" in mc(*ROTATE, NEWER)


def test_later_backup_and_its_secret_open_drives_that_missed_the_rotation():
    with Lab(1, 1) as lab:
        (node,) = start(lab)
        stored, drive = fill(node, 5), node.drives[0]
        node.stop()
        shutil.copytree(drive, node.home / "copy")
        client(node.start())(*ROTATE, NEW)
        set_password(NEW, node)
        run_state_command(node, "backup", node.address, node.home / "later")
        node.stop()
        secret = secret_of(node)
        for directory in (drive, node.home / "state"):
            shutil.rmtree(directory)
        (node.home / "copy").rename(drive)
        (node.home / "state").mkdir()
        (node.home / "state/cluster-secret").write_text(secret.hex())
        assert "Restored" in run_state_command(node, "restore", node.home / "later")
        verify(node.start(), *stored, "after the restore", secret=NEW)


def test_drive_that_missed_the_rotation_opens_alone():
    with Lab(1, 2) as lab:
        (node,) = start(lab)
        stored, (kept, absent) = fill(node, 5), node.drives
        client(node)(*ROTATE, NEW)
        node.stop()
        (absent / "sarsen.history").unlink()
        (kept / "sarsen.history").write_bytes(b"damaged")
        verify(node.start(), *stored, "with the history from the state directory", secret=NEW)
        assert_equal((kept / "sarsen.history").stat().st_size > 100, True, "the damaged file is repaired")
        assert (absent / "sarsen.history").exists()


@pytest.mark.slow
def test_failed_rotation_changes_no_credential_and_can_be_repeated():
    with Lab(3, 1) as lab:
        first, _, failing = start(lab)
        stored, mc = fill(first, 5), client(first)
        with read_only(failing.home / "state"):
            mc.assert_fails(f"{failing.address}: ", *ROTATE, NEW)
        assert_equal((status(mc)["generation"], status(mc)["phase"]), (0, "complete"), "status")
        # The other nodes restart with the secret that they have prepared.
        lab.kill()
        for node in lab.start().nodes:
            verify(node, *stored, f"through {node}")
        assert "secret-rotation-unfinished" in findings(failing, PASSWORD)
        assert_equal(status(mc)["phase"], "unfinished", "phase")
        assert "generation 1, complete" in mc(*ROTATE, NEW)


@pytest.mark.slow
@pytest.mark.parametrize(
    "moment", ["moved aside a file", "switched to a new cluster secret", 'phase="trusting"', 'phase="reissuing"']
)
def test_crash_of_all_nodes_during_a_rotation_loses_nothing(moment):
    with Lab(3, 1) as lab:
        first = start(lab)[0]
        stored, mc = fill(first, 5), client(first)
        rotation = mc.spawn(*ROTATE, NEW)
        try:
            wait_until(moment, lambda: moment in first.log.read_text(), 60)
            lab.kill()
        finally:
            rotation.kill()
            rotation.communicate()
        lab.start()
        if is_valid_root(first, ROOT):
            mc(*ROTATE, NEW)
        else:
            mc("alias", "set", "mycluster1", first.endpoint, USER, NEW)
        wait_complete(mc, 1)
        for node in lab.nodes:
            verify(node, *stored, f"through {node}", secret=NEW)
