"""Starts Sarsen on the drives of a real MinIO, and follows their import."""

import contextlib
import hashlib
import os
import time

from harness import PASSWORD, USER, Server, wait_until
from harness.admin_api import admin_request
from harness.cli import Client
from harness.healing import PUBLIC_METRICS
from harness.minio import Minio

DATA_DIR = ".sarsen-data"
IMPORT_SECONDS = 180


def minio_files(drives):
    """Returns the digest of every file outside Sarsen's directory, and None for every directory."""
    found = {}
    for drive in drives:
        for directory, names, files in drive.walk():
            names[:] = [name for name in names if directory / name != drive / DATA_DIR]
            found |= {directory / name: None for name in names}
            found |= {directory / name: hashlib.sha256((directory / name).read_bytes()).digest() for name in files}
    return found


def backdate(drives, seconds=600):
    """Ages MinIO's signs of life. After a kill or with an old release, Sarsen otherwise waits 70 s."""
    then = time.time() - seconds
    for drive in drives:
        for path in [*drive.glob(".minio.sys/tmp"), *drive.glob(".minio.sys/tmp/*")]:
            os.utime(path, (then, then))


def import_status(server):
    return admin_request(server, "GET", "import/status")


def wait_for_status(server, label, condition, seconds=IMPORT_SECONDS):
    """Returns the first status for which `condition` holds. The server may still be starting."""
    seen = [None]

    def is_reached():
        assert server.process.poll() is None, f"the server exited: {server.log.read_text()[-2000:]}"
        with contextlib.suppress(OSError, AssertionError):
            seen[0] = import_status(server)
        return seen[0] and condition(seen[0])

    try:
        wait_until(label, is_reached, seconds)
    except AssertionError as error:
        raise AssertionError(f"{error}; the status is {seen[0]}") from None
    return seen[0]


def wait_for_result(server, phase="complete"):
    """Waits for the end of a pass, checks its phase, and returns the status."""
    status = wait_for_status(server, "the pass has ended", lambda it: it["phase"] not in ("importing", "merging"))
    assert status["phase"] == phase, status
    if phase == "complete":
        wait_until("the server is ready", server.is_ready)
    return status


def subjects(status, name="missing"):
    return {entry["subject"] for entry in status[name]["entries"]}


def admin_client(server):
    """Returns a command-line client with the alias `new`."""
    client = Client(server, "sarsen")
    client.variables["MC_HOST_new"] = f"http://{USER}:{PASSWORD}@{server.address}"
    return client


@contextlib.contextmanager
def successor(minio, **options):
    """Yields a Sarsen with the drive arguments and variables of `minio`. It is not started."""
    server = Server(0, variables={**PUBLIC_METRICS, **minio.variables}, **options)
    server.drives, server.drive_args = minio.drives, minio.drive_args
    with contextlib.ExitStack() as stack:
        stack.push(server.__exit__)
        server.log.touch()
        yield server


class MinioCluster:
    """One MinIO process with the address and arguments of each node of a `Lab`. With `pools`, each node is a pool.

    The lab needs `network`, because MinIO rejects loopback addresses in a container.
    """

    def __init__(self, lab, pools=False, **options):
        self.nodes = [Minio(0, **options) for _ in lab.nodes]
        self.drives = lab.front.drives
        patterns = [f"{node.endpoint}{node.home}/drive{{1...{len(node.drives)}}}" for node in lab.nodes]
        for minio, node in zip(self.nodes, lab.nodes, strict=True):
            minio.host, minio.port, minio.command_prefix = node.host, node.port, node.command_prefix
            minio.variables = self.nodes[0].variables
            minio.drive_args = node.arguments = patterns if pools else lab.arguments
            node.variables |= minio.variables

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for minio in self.nodes:
            minio.__exit__(*error)

    def start(self):
        """Starts all nodes, and returns the first."""
        for minio in self.nodes:
            minio.spawn()
        for minio in self.nodes:
            wait_until("MinIO is ready", minio.serves_admin_api, 90)
        first = self.nodes[0]
        wait_until("MinIO can write", lambda: first.raw_request("GET", "/minio/health/cluster")[0] == 200, 90)
        return first

    def stop(self):
        for minio in self.nodes:
            minio.kill()
        backdate(self.drives)
