"""Rotation of the node CA: the cluster secret stops admitting nodes, and the cluster stays available."""

import json
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import MIB, SECRET, assert_equal, assert_error, body, wait_until
from harness.cli import Client
from harness.cluster.impostor import Impostor
from harness.cluster.lab import Lab
from harness.cluster.probes import assert_serving, leader_of, wait_for_warning
from harness.cluster.state import assert_state_command_fails, run_state_command
from harness.iam import new_user
from harness.root_credentials import ROOT, is_valid_root, rotate
from harness.sts import assume

NEW = (ROOT[0], "another-root-secret")
CONNECTION_CLOSED_LOG = "closed a peer connection whose certificate is from a retired node CA"


def variables(root):
    return {"SARSEN_ROOT_USER": root[0], "SARSEN_ROOT_PASSWORD": root[1]}


def start(lab):
    """Starts the lab, and returns an attacker who has its cluster secret."""
    for node in lab.nodes:
        node.variables["SARSEN_STATE_DIR"] = str(node.home / "state")
        node.variables["SARSEN_AUDIT_FILE"] = str(node.home / "audit")
    first = lab.start().nodes[0]
    lab.wait_healed()
    secret = bytes.fromhex((first.home / "state/cluster-secret").read_text())
    deployment = json.loads(first.signed_request("GET", "/minio/admin/v3/info")[2])["deploymentID"]
    return Impostor(secret, deployment, first.home)


def node_ca(node, command, *flags, root=ROOT):
    client = Client(node)
    client.variables["MC_HOST_lab"] = f"http://{root[0]}:{root[1]}@{node.address}"
    code, output, warnings = client.run("admin", "node-ca", command, "lab", *flags)
    assert_equal((code, "run `admin secret rotate` instead" in warnings), (0, command == "rotate"), warnings)
    return output.decode()


def ca_of(node):
    return node.metric("sarsen_node_ca_generation"), node.metric("sarsen_node_ca_rotating")


def assert_retired(impostor, nodes, generation=1):
    for node in nodes:
        wait_until(f"{node} has completed rotation {generation}", lambda: ca_of(node) == (generation, 0), 90)
        assert_equal(impostor.is_admitted(node), False, f"{node} admits a holder of the cluster secret")


def test_cluster_secret_is_rejected_after_rotation_and_absent_nodes_rejoin():
    with Lab(3, 1) as lab:
        impostor, (first, wiped, absent) = start(lab), lab.nodes
        bucket = first.bucket()
        first.s3.put_object(Bucket=bucket, Key="key", Body=b"content")
        user = new_user(first, "readwrite")[0]
        session = assume(first, user, SECRET)
        first.client(**session).list_buckets()
        wait_until("root is rotated", lambda: rotate(first, ROOT, NEW)[0] == 204)
        # The nodes, and the commands that run on them, still have the revoked password.
        assert_equal(
            [impostor.is_admitted(node) for node in lab.nodes],
            [True] * 3,
            "nodes admit a holder of the cluster secret before the CA rotation",
        )
        assert "bytes" in run_state_command(first, "backup", first.address, first.home / "before")
        absent.stop()
        connection = impostor.stay_connected(first)

        output = node_ca(first, "rotate", "--revoke-sessions", root=NEW)

        assert "Node CA: generation 1, complete" in output and f"{absent.address}: offline" in output, output
        wait_until("the attacker's connection is closed", lambda: not connection.is_alive())
        assert_retired(impostor, [first, wiped])
        assert_state_command_fails("a different root credential", first, "backup", first.address, first.home / "after")
        assert_error("InvalidTokenId", first.client(**session).list_buckets)
        first.client(**assume(first, user, SECRET)).list_buckets()
        wait_until(
            "the completed rotation is audited", lambda: '"phase":"complete"' in (first.home / "audit").read_text()
        )

        # This node finds the current root credential in its own cluster state.
        absent.start()
        assert_retired(impostor, [absent])
        wait_until(
            "the CA transfer is audited",
            lambda: any("NodeCaSent" in (it.home / "audit").read_text() for it in (first, wiped)),
        )

        wiped.kill()
        wiped.wipe()
        wiped.spawn()
        assert_equal(wiped.process.wait(60), 1, "exit code of an empty node with only the cluster secret")
        wait_for_warning(wiped, "a different root credential")
        wiped.root = variables(NEW)
        wiped.start()
        # It has the CA before it accepts node connections, whether or not its probes succeed.
        wait_for_warning(wiped, 'node CA changed.*source="join response"')
        assert_retired(impostor, [wiped])
        for node in lab.nodes:
            content = node.client(user=NEW[0], secret=NEW[1]).get_object(Bucket=bucket, Key="key")["Body"].read()
            assert_equal(content, b"content", f"object content through {node}")


def test_empty_majority_with_a_revoked_password_creates_no_deployment_beside_an_intact_node():
    with Lab(3, 1) as lab:
        intact, *empty = lab.start().nodes
        wait_until("root is rotated", lambda: rotate(intact, ROOT, NEW)[0] == 204)
        for node in empty:
            node.kill()
            node.wipe()
            # The secret in the state directory would admit the node.
            node.remove_records()
            node.clear_log()
        for node in empty:
            node.spawn()
        for node in empty:
            wait_for_warning(node, "rejects this node's credential.*no new deployment is created")
        assert_equal(
            ["joined deployment" in node.log.read_text() for node in empty],
            [False] * 2,
            "the empty nodes joined a deployment",
        )


@pytest.mark.slow
def test_restore_of_an_older_backup_and_root_reset_keep_the_rotated_ca():
    with Lab(3, 1) as lab:
        impostor, (first, *others) = start(lab), lab.nodes
        run_state_command(first, "backup", first.address, first.home / "backup")
        node_ca(first, "rotate")
        assert_retired(impostor, lab.nodes)
        run_state_command(first, "backup", first.address, first.home / "later")
        assert "OperatorHandshake" not in first.log.read_text(), "the retired secret was tried"
        lab.kill()
        assert "predates the node CA of generation 1" in run_state_command(first, "restore", first.home / "backup")
        # The root password is lost as well.
        for node in lab.nodes:
            node.root = variables(NEW)
        first.spawn()
        wait_until("the restored node has started", lambda: first.log.read_text().count("S3 API: ready") == 2, 60)
        assert_retired(impostor, [first])
        lab.clear_faults()
        assert_retired(impostor, others)
        assert_equal([is_valid_root(node, NEW) for node in lab.nodes], [True] * 3, "nodes accept the new root password")


@pytest.mark.slow
def test_rotations_under_load_fail_no_request_and_close_no_node_connection():
    with Lab(4, 1) as lab, ThreadPoolExecutor(4) as pool:
        impostor, done = start(lab), threading.Event()
        bucket, data = lab.nodes[0].bucket(), body(1, 2 * MIB)

        def load(node):
            s3, count = node.client(retries={"max_attempts": 0}), 0
            while not done.is_set():
                s3.put_object(Bucket=bucket, Key=str(node), Body=data)
                assert s3.get_object(Bucket=bucket, Key=str(node))["Body"].read() == data
                count += 1
            return count

        clients = [pool.submit(load, node) for node in lab.nodes]
        try:
            for generation in (1, 2):
                node_ca(lab.nodes[generation], "rotate")
                assert_retired(impostor, lab.nodes, generation)
        finally:
            done.set()
        assert all(client.result() > 0 for client in clients)
        assert_equal(
            [CONNECTION_CLOSED_LOG in node.log.read_text() for node in lab.nodes],
            [False] * 4,
            "nodes closed a peer connection of the retired CA",
        )


@pytest.mark.slow
def test_rotation_completes_after_a_crash_in_each_phase():
    with Lab(3, 1) as lab:
        impostor, stored = start(lab), []
        cases = [(phase, everyone) for phase in ("trusting", "reissuing") for everyone in (False, True)]
        for generation, (phase, everyone) in enumerate(cases, 1):
            leader = leader_of(lab)
            assert_equal(
                leader.signed_request("POST", "/minio/admin/v3/node-ca/rotate")[0],
                200,
                "status of the CA rotation request",
            )
            wait_until(phase, lambda: leader.log.read_text().count(f'generation={generation} phase="{phase}"'), 60)
            if everyone:
                lab.kill()
            else:
                leader.kill()
                assert_retired(impostor, lab.others(leader), generation)
            lab.clear_faults()
            assert_retired(impostor, lab.nodes, generation)
            assert_serving(lab, stored, f"after a crash while {phase}")


@pytest.mark.slow
def test_outdated_node_cannot_recover_alone_and_rejoins_with_half_of_its_drives():
    with Lab(3, 2) as lab:
        impostor, (first, _, absent) = start(lab), lab.nodes
        absent.stop()
        wait_until("root is rotated", lambda: rotate(first, ROOT, NEW)[0] == 204)
        node_ca(first, "rotate", root=NEW)
        assert_state_command_fails("is running with another node CA", absent, "recover")
        absent.spawn()
        wait_for_warning(absent, "restart it with the current root credential")
        absent.kill()
        shutil.rmtree(absent.drives[0])
        absent.drives[0].write_text("not a directory")
        absent.root = variables(NEW)
        absent.start()
        assert_retired(impostor, lab.nodes)


@pytest.mark.slow
def test_recovery_with_replaced_peers_keeps_the_rotated_ca():
    with Lab(3, 1) as lab:
        impostor, (first, *lost) = start(lab), lab.nodes
        node_ca(first, "rotate")
        lab.kill()
        assert "Recovered the cluster state" in run_state_command(first, "recover")
        for node in lost:
            node.wipe()
            shutil.rmtree(node.home / "state")
        # As in the manual, the survivor starts first. The empty majority would otherwise create a deployment.
        first.spawn()
        wait_until("the survivor has started", lambda: first.log.read_text().count("S3 API: ready") == 2, 90)
        for node in lost:
            node.spawn()
        # With two of three drives lost, the readiness probe keeps failing.
        for node in lab.nodes:
            wait_until(f"{node} has started", lambda: node.log.read_text().count("S3 API: ready") == 2, 90)
        assert_retired(impostor, lab.nodes)
