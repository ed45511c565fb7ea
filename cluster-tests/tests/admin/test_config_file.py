"""`server --config`, which reads MinIO's YAML format."""

import contextlib
import json
import socket
import subprocess

import pytest

from harness import BINARY, CLOCK_ENV, PASSWORD, START_SECONDS, Server, assert_error, wait_until
from harness.minio import NEEDS_MINIO, Minio
from harness.mounts import status_of
from harness.ports import free_port
from harness.tls import TlsServer, install_certificate

# YAML would read it as a number.
FILE_PASSWORD = "0123456789.10"


def save(server, text):
    path = server.home / "config.yaml"
    path.write_text(text)
    return path


@pytest.mark.parametrize("has_root_variables", [False, True])
@pytest.mark.parametrize("kind", [Server, pytest.param(Minio, marks=NEEDS_MINIO)])
def test_file_takes_precedence_over_all_but_the_variables_of_root(kind, has_root_variables, monkeypatch):
    prefix = "SARSEN" if kind is Server else "MINIO"
    unset = {} if has_root_variables else {f"{prefix}_ROOT_USER": "", f"{prefix}_ROOT_PASSWORD": ""}
    server, other = kind(drives=1, variables=unset), f"127.0.0.1:{free_port()}"
    config = f"""
version: v2
address: "{server.address}"
rootUser: from-file
rootPassword: {FILE_PASSWORD}
pools:
  - args: ["{server.home}/a{{1...4}}/", "{server.home}/b{{1...4}}/"]
    set-drive-count: 4
  - args:
      - {server.home}/{{w,x,y,z}}
"""
    server.flags = ["--config", save(server, config), "--address", other]
    # The harness would sign in with the credential of the variables.
    monkeypatch.setattr(Minio, "serves_admin_api", Minio.is_ready)
    with server:
        clients = server.client(), server.client(user="from-file", secret=FILE_PASSWORD)
        accepted, rejected = clients if has_root_variables else clients[::-1]
        # MinIO reports readiness before it has loaded its credentials.
        wait_until("the root user is accepted", lambda: status_of(accepted.list_buckets) == 200)
        wait_until("it can write", lambda: status_of(lambda: accepted.create_bucket(Bucket="bucket")) == 200)
        assert_error("InvalidAccessKeyId", rejected.list_buckets)
        assert not any(server.drives[0].iterdir())
        assert all(any((server.home / name).iterdir()) for name in ("a1", "a4", "b1", "b4", "w", "z"))
        if kind is Server:
            log = server.log.read_text()
            assert "12 of 12 online, erasure code 2+2" in log and FILE_PASSWORD not in log
            assert f"address replaces the configured {other}" in log
            assert ("the root credential is ignored" in log) == has_root_variables


def test_version_1_file_sets_the_console_and_certificates_and_warns_about_the_rest():
    server, console = TlsServer(drives=0), free_port()
    install_certificate(server.home / "own-certs", "localhost")
    config = f"""
version: v1
console-address: '127.0.0.1:{console}'
certs-dir: '{server.home}/own-certs/'
pools:
  -
    - '{server.home}/a{{1...2}}'
    - '{server.home}/b{{1...2}}'
options:
  ftp: # no equivalent
    address: ':8021'
adress: ':1'
"""
    server.flags, server.variables = [], {"MINIO_CONFIG": str(save(server, config))}
    with server:
        socket.create_connection(("127.0.0.1", console), 30).close()
        log = server.log.read_text()
        assert f"https://127.0.0.1:{console}" in log and "4 of 4 online, erasure code 2+2" in log
        assert "options.ftp is ignored" in log and "adress is ignored: no such field" in log


def test_hosts_of_a_pool_form_one_group_that_survives_a_node():
    nodes = [Server(drives=0) for _ in range(4)]
    pool = {"args": [f"{node.endpoint}{node.home}/d{{1...3}}" for node in nodes]}
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.push(node)
            node.flags = ["--config", save(node, json.dumps({"version": "v2", "pools": [pool]}))]
            node.spawn()
        wait_until("the nodes are ready", lambda: all(node.is_ready() for node in nodes), 2 * START_SECONDS)
        wait_until("the banner is printed", lambda: "erasure code 8+4" in nodes[0].log.read_text())
        s3, bucket = nodes[0].client(retries={"max_attempts": 10}), nodes[0].bucket()
        s3.put_object(Bucket=bucket, Key="k", Body=b"data")
        nodes[3].kill()
        assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"data"


def test_invalid_file_is_refused_with_its_cause_and_without_its_secret(tmp_path):
    for text, cause in [
        ("version: v3\npools: [[d]]", "`version` must be v1 or v2"),
        ("version: v2", "`pools` is missing"),
        ("version: v2\npools: [d]", "a pool must be a list of drives"),
        ("version: v2\npools: [{args: []}]", "no drives"),
        ("version: v1\npools: [[d], [d]]", "specified twice"),
        ("version: v1\npools: [[./d, 'http://127.0.0.1/d']]", "cannot mix"),
        ("version: v1\npools: [[d]]\naddress: 9000", 'config.yaml: address: "9000" is not HOST:PORT'),
        ("version: v1\npools: [[d]]\nrootUser: ann\nrootPassword: short", "at least 8 characters"),
        (f"version: v1\npools: [[d]]\nrootUser: ann\nrootPassword: {PASSWORD}ü", "not valid UTF-8"),
        (f"MINIO_ROOT_PASSWORD={PASSWORD}", "line 1"),
    ]:
        (tmp_path / "config.yaml").write_text(f"{text}\n# Büro\n", "latin-1")
        command = [BINARY, "server", "--check", "--config", "config.yaml"]
        result = subprocess.run(command, cwd=tmp_path, env=CLOCK_ENV, capture_output=True, text=True, timeout=60)
        assert result.returncode == 1 and cause in result.stderr and PASSWORD not in result.stderr, result.stderr
