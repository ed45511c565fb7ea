"""The root password does not yield the cluster secret, and cannot be guessed offline by an impostor."""

import contextlib
import json
import socket
import ssl
import subprocess

import pytest

from harness import BINARY, PASSWORD, USER, Server, assert_equal, wait_until
from harness.certificates import openssl
from harness.cluster.lab import Lab, Node, bind_mount_prefix, loopback
from harness.cluster.probes import wait_for_warning
from harness.layout import decommission

ROOT_VARIABLES = {"SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": PASSWORD}


def audit_records(server, event):
    file = server.home / "audit"
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    return [record for record in map(json.loads, lines) if record.get("event") == event]


def configure(node, arguments, shared_path):
    """Gives the node its own directory at the path that all nodes have in common."""
    node.arguments, node.command_prefix = arguments, bind_mount_prefix(node.home, shared_path)
    node.variables |= {"SARSEN_STATE_DIR": str(node.home / "state"), "SARSEN_AUDIT_FILE": str(node.home / "audit")}
    node.log.touch()


@pytest.mark.root
def test_cluster_secret_goes_only_to_a_joining_node_at_its_configured_address():
    def pattern(first_port):
        return f"http://127.0.0.1:{{{first_port}...{first_port + 2}}}{lab.front.home}/drive1"

    def is_denied(host, port, arguments, reason):
        """Starts a node with the root password at `host`, which claims to be 127.0.0.1:`port`."""

        def records():
            denials = audit_records(first, "ClusterSecretDenied")
            return [it for it in denials if it["tags"]["node"] == f"127.0.0.1:{port}" and reason in it["error"]]

        with contextlib.ExitStack() as stack:
            impostor = Node(9, host, port, 1)
            stack.push(impostor.__exit__)
            configure(impostor, arguments, lab.front.home)
            impostor.spawn()
            stolen = impostor.home / "state/cluster-secret"
            wait_until("the request is denied or granted", lambda: stolen.exists() or records(), 60)
            assert_equal(stolen.exists(), False, "the impostor has the secret")
            wait_for_warning(impostor, f"denied this node's request.*{reason}")
            wait_for_warning(first, f"denied a request for the cluster secret.*{reason}")
            assert_equal(
                (stolen.exists(), len(records())),
                (False, 1),
                "whether the impostor has the secret, and the number of audit records",
            )

    def releases():
        records = [it for node in (first, second) for it in audit_records(node, "ClusterSecretSent")]
        return [it for it in records if it["tags"]["node"] == last.address]

    with Lab(3, 1) as lab:
        first, second, last = lab.nodes
        arguments = [pattern(first.port)]
        for node in lab.nodes:
            configure(node, arguments, lab.front.home)
        lab.start(first, second)

        is_denied("127.0.0.2", second.port, arguments, "did not send this request")
        is_denied("127.0.0.2", last.port, arguments, "connection back")
        _, unknown_port, _ = loopback(3)[0]
        is_denied("127.0.0.1", unknown_port, [*arguments, pattern(unknown_port)], "not that of a peer")
        assert_equal(releases(), [], "audit records of sending the secret before the node joins")

        last.start()
        wait_until("sending the secret is audited", releases)
        assert_equal(
            (releases()[0]["remotehost"], releases()[0]["tags"]["authentication"]), ("127.0.0.1", "root-credential")
        )
        assert "sending the cluster secret to a joining node" in first.log.read_text() + second.log.read_text()


def test_operator_command_sends_no_password_proof_to_an_impostor(tmp_path):
    """`rpc::join::handshake` tests what the command sends once the impostor has made its offer."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(["sarsen-operator/1"])
    openssl(tmp_path, "req -x509 -newkey ed25519 -nodes -subj /CN=impostor -keyout key -out certificate")
    context.load_cert_chain(tmp_path / "certificate", tmp_path / "key")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        command = subprocess.Popen(
            [BINARY, "cluster-state", "backup", address, tmp_path / "backup"], env=ROOT_VARIABLES
        )
        try:
            with context.wrap_socket(listener.accept()[0], server_side=True) as connection:
                connection.settimeout(60)
                # More offers than a node makes: each would let the impostor test one guess.
                connection.sendall(b"\xff" * 32)
                received = b""
                with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                    received = connection.recv(1024)
            assert_equal((received, command.wait(60)), (b"", 1), "what the impostor received, and the exit code")
        finally:
            command.kill()


def test_backup_is_audited_and_does_not_contain_the_cluster_secret():
    secret = bytes(range(100, 132))
    server = Server(drives=1)
    server.variables = {"SARSEN_CLUSTER_SECRET": secret.hex(), "SARSEN_AUDIT_FILE": str(server.home / "audit")}
    with server:
        file = server.home / "backup"
        result = subprocess.run(
            [BINARY, "cluster-state", "backup", server.address, file],
            env=ROOT_VARIABLES,
            capture_output=True,
            check=True,
        )
        for form in (secret, secret.hex().encode(), ",".join(map(str, secret)).encode()):
            assert form not in file.read_bytes() + result.stdout
        decommission(server, "status")
        wait_until("the commands are audited", lambda: "PoolsList" in str(audit_records(server, None)))
        assert "SecretLocation" in str(audit_records(server, "OperatorCommand"))
        [record] = audit_records(server, "ClusterStateBackup")
        assert_equal((record["remotehost"], record["tags"]), ("127.0.0.1", {"authentication": "root-credential"}))
