"""Root credential rotation in a cluster, through the admin API and through restarts."""

import contextlib
import http.client
import json
import shutil
import threading
import time

import pytest

from harness import assert_equal, wait_until
from harness.cluster.lab import Lab
from harness.cluster.probes import wait_for_warning
from harness.cluster.root_credentials import assert_root_credential, effective_root
from harness.root_credentials import ROOT, BackgroundClients, is_valid_root, rotate

NEW = ("another-root", "another-root-secret")


def variables(root):
    return {"SARSEN_ROOT_USER": root[0], "SARSEN_ROOT_PASSWORD": root[1]}


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_root_rotation_applies_immediately_on_all_nodes(plan):
    with plan.lab() as lab:
        lab.start()
        old = ROOT
        with BackgroundClients(lab.nodes[0]) as crowd:
            for node in lab.nodes:
                crowd.start_on(node)
            for number in range(5 * len(lab.nodes)):
                new = (f"root-{number % 2}", f"secret-number-{number}")
                assert_equal(
                    rotate(lab.nodes[number % len(lab.nodes)], old, new), (204, ""), "result of the root rotation"
                )
                assert_root_credential(lab, new, old)
                old = new
        # A wiped node receives the cluster secret only with the current root credential.
        node = lab.nodes[-1]
        node.kill()
        node.wipe()
        node.remove_records()
        node.spawn()
        wait_for_warning(node, "a different root credential")
        node.kill()
        node.root = variables(old)
        node.start()
        assert_root_credential(lab, old, ROOT)


@pytest.mark.min_nodes(3)
def test_starting_node_does_not_send_the_secret_for_a_revoked_root():
    """The starting node has the old credential in its environment, and in the second round also in
    its cluster state.
    """
    with Lab(3, 1) as lab:
        first, second, intruder = lab.start().nodes
        lab.wait_healed()
        old = ROOT
        for missed, new in [(False, NEW), (True, ("third-root", "third-root-secret"))]:
            if missed:
                intruder.root = variables(old)
                intruder.start()
                lab.wait_healed()
                first.kill()
            wait_until("root is rotated", lambda: rotate(second, old, new)[0] == 204)
            for node in (first, intruder):
                node.kill()
            intruder.wipe()
            for file in intruder.home.glob(".sarsen/nodes/*/*/cluster-secret"):
                file.unlink()
            second.pause()
            offset = len(intruder.log.read_text())
            intruder.spawn()
            first.spawn()
            time.sleep(4)
            second.resume()
            first.wait()
            assert_equal(
                "joined deployment" in intruder.log.read_text()[offset:],
                False,
                "the node with the revoked credential joined",
            )
            intruder.kill()
            old = new


@pytest.mark.min_nodes(3)
def test_empty_node_with_the_new_root_waits_for_starting_peers():
    """The peers use the credential from their environment until they have loaded the cluster state."""
    with Lab(3, 1) as lab:
        first, second, empty = lab.start().nodes
        lab.wait_healed()
        wait_until("root is rotated", lambda: rotate(second, ROOT, NEW)[0] == 204)
        lab.kill()
        empty.wipe()
        empty.remove_records()
        empty.root = variables(NEW)
        lab.start(empty, first, second)
        assert_root_credential(lab, NEW, ROOT)


def test_environment_changes_root_only_with_a_majority_and_can_be_rolled_back():
    with Lab(3, 1) as lab:
        for node in lab.nodes:
            node.variables["SARSEN_AUDIT_FILE"] = str(node.home / "audit")
        first, second, _ = lab.start().nodes
        crowd = BackgroundClients(first)

        def audited_root_changes(node):
            lines = (node.home / "audit").read_text().split("\n")[:-1]
            return [json.loads(line)["accessKey"] for line in lines if "RootCredentialChanged" in line]

        for node, configured, effective, changes in [
            (first, NEW, ROOT, []),
            (second, NEW, NEW, [NEW[0]]),
            (first, ROOT, ROOT, [NEW[0], ROOT[0]]),
        ]:
            node.stop()
            node.root = variables(configured)
            node.start()
            wait_until(
                "every node audits the change", lambda: all(audited_root_changes(it) == changes for it in lab.nodes), 60
            )
            assert_root_credential(lab, effective, NEW if effective == ROOT else ROOT)
            assert_equal(
                node.metric("sarsen_root_credential_mismatch"),
                int(configured != effective),
                "sarsen_root_credential_mismatch metric",
            )
            for identity in crowd.credentials:
                node.client(**identity).list_buckets()
        for node in lab.nodes:
            wait_for_warning(node, "root credential changed")
            wait_for_warning(node, "not in effect reason=a majority")


def start_with_state_directories(lab):
    for node in lab.nodes:
        node.variables["SARSEN_STATE_DIR"] = str(node.home / "state")
    lab.start().wait_healed()
    return lab.nodes


@pytest.mark.slow
def test_replacement_with_a_revoked_password_joins_only_with_the_cluster_secret():
    with Lab(3, 1) as lab:
        first, _, replaced = start_with_state_directories(lab)
        wait_until("root is rotated", lambda: rotate(first, ROOT, NEW)[0] == 204)
        replaced.kill()
        replaced.wipe()
        shutil.rmtree(replaced.home / "state")
        replaced.spawn()
        assert_equal(replaced.process.wait(60), 1, "exit code")
        wait_for_warning(replaced, "copy cluster-secret")
        (replaced.home / "state").mkdir(exist_ok=True)
        shutil.copy(first.home / "state/cluster-secret", replaced.home / "state")
        replaced.start()
        assert_root_credential(lab, NEW, ROOT)


@pytest.mark.slow
@pytest.mark.parametrize("rotated_online", [True, False])
def test_secret_restored_on_one_node_reaches_its_peers_after_a_password_change(rotated_online):
    with Lab(3, 1) as lab:
        first, *others = start_with_state_directories(lab)
        if rotated_online:
            wait_until("root is rotated", lambda: rotate(first, ROOT, NEW)[0] == 204)
        else:
            first.root = variables(NEW)
        lab.kill()
        for node in others:
            shutil.rmtree(node.home / "state")
            node.root = variables(NEW)
        lab.start()
        assert_root_credential(lab, NEW, ROOT)


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_root_is_rotated_through_a_node_that_is_killed_meanwhile(plan):
    """Runs twenty times per round. Users, service accounts and sessions on other nodes are unaffected."""
    rng, old, changed = plan.rng("rotations"), NEW, 0
    with Lab(plan.nodes, drives=1) as lab:
        *others, victim = lab.start().nodes
        with BackgroundClients(others[0]).start_on(others[0]):
            started = time.monotonic()
            assert_equal(rotate(victim, ROOT, NEW), (204, ""), "result of the first root rotation")
            typical_seconds = time.monotonic() - started
            for number in range(20 * plan.rounds):
                new, killer = (
                    (NEW[0], f"secret-number-{number}"),
                    threading.Timer(rng.uniform(0.8, 1.2) * typical_seconds, victim.kill),
                )
                killer.start()
                with contextlib.suppress(OSError, http.client.HTTPException):
                    assert_equal(rotate(victim, old, new), (204, ""), "result of the root rotation")
                    assert_equal(
                        [is_valid_root(node, old) for node in others],
                        [False] * len(others),
                        "nodes accept the old credential after an acknowledged rotation",
                    )
                killer.join()
                victim.start()
                old = effective_root(lab, victim, old, new)
                changed += old == new
                # Adapt the delay so that kills cluster around the commit.
                typical_seconds *= 1 / 1.15 if old == new else 1.15
    print(f"       {changed} of {20 * plan.rounds} were made before the kill", flush=True)
    assert_equal(0 < changed < 20 * plan.rounds, True, "kills occurred both before and after the commit")
