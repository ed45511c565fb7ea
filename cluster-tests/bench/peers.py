"""Compares Sarsen with SeaweedFS and Garage on one node, in the rows of `compare`.

Both peers have their default durability: they keep one copy, and sync neither data nor metadata
before they respond. Sarsen encrypts, writes 2+2 shards and syncs. There are no targets.
"""

import argparse
import json
import pathlib
import secrets
import subprocess
import time
from typing import Any

from bench import compare
from bench.deployment import Deployment, find_program
from bench.report import BenchError, Report
from harness import REGION, free_port

# For 15 seconds after its election, SeaweedFS's master adds no volumes, and concurrent writes fail.
ELECTION_GRACE_SECONDS = 16


class PeerDeployment(Deployment):
    """One process with one data directory, which uses only loopback addresses."""

    lacks = frozenset({"admin", "client"})

    def is_ready(self) -> bool:
        return bool(self.request("GET", "/"))

    def environment(self) -> dict[str, str]:
        return {}


class SeaweedDeployment(PeerDeployment):
    """The master, volume server, filer and S3 gateway of SeaweedFS, which stores no checksums."""

    lacks = PeerDeployment.lacks | {"checksums", "signed checksums"}
    version_argument = "version"
    first_response: float | None = None

    def prepare(self) -> None:
        super().prepare()
        credentials = [{"accessKey": self.access, "secretKey": self.secret}]
        identity = {"name": self.access, "credentials": credentials, "actions": ["Admin"]}
        (self.home / "s3.json").write_text(json.dumps({"identities": [identity]}))
        listeners = "master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc s3.port.grpc"
        self.flags = {name: free_port() for name in listeners.split()}

    def is_ready(self) -> bool:
        super().is_ready()
        self.first_response = self.first_response or time.monotonic()
        return time.monotonic() - self.first_response > ELECTION_GRACE_SECONDS

    def kill(self, port: int) -> None:
        super().kill(port)
        # No flag moves these sockets.
        for listener in self.flags.values():
            for path in pathlib.Path("/tmp").glob(f"seaweedfs-*-grpc-{listener}.sock"):
                path.unlink()

    def command(self, port: int) -> list[Any]:
        flags = self.flags | {
            "dir": self.drives[0][1],
            "ip": self.host,
            "ip.bind": self.host,
            "master.telemetry": "false",
            # Every bucket takes several volumes, and the default of eight does not suffice.
            "master.volumeSizeLimitMB": 1024,
            "volume.max": 1024,
            "volume.preStopSeconds": 0,
            "filer.localSocket": "filer.sock",
            "s3.localSocket": "s3.sock",
            "s3.config": "s3.json",
            "s3.port": port,
            "s3.port.iceberg": 0,
        }
        return [self.binary, "server", "-s3", *(f"-{name}={value}" for name, value in flags.items())]


class GarageDeployment(PeerDeployment):
    """Garage, which has neither tags nor versions, and rejects our signed trailers."""

    lacks = PeerDeployment.lacks | {"tags", "versions", "signed checksums"}

    def prepare(self) -> None:
        super().prepare()
        # Garage accepts only keys of this form.
        self.access, self.secret = f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
        rpc_address = f"{self.host}:{free_port()}"
        settings = {
            "replication_factor": 1,
            "metadata_dir": str(self.home / "metadata"),
            "data_dir": str(self.drives[0][1]),
            "rpc_secret": secrets.token_hex(32),
            "rpc_bind_addr": rpc_address,
            "rpc_public_addr": rpc_address,
            "s3_api.api_bind_addr": f"{self.host}:{self.ports[0]}",
            "s3_api.s3_region": REGION,
        }
        lines = [f"{name} = {json.dumps(value)}\n" for name, value in settings.items()]
        (self.home / "garage.toml").write_text("".join(lines))

    def environment(self) -> dict[str, str]:
        # By default, every request is logged.
        return {"RUST_LOG": "warn"}

    def command(self, port: int) -> list[Any]:
        return [self.binary, "--config", self.home / "garage.toml", "server"]

    def administer(self, *arguments: str) -> str:
        command = [self.binary, "--config", self.home / "garage.toml", *arguments]
        process = subprocess.run(command, env={}, capture_output=True, text=True, check=False)
        if process.returncode:
            raise BenchError(f"garage {' '.join(arguments[:2])} failed: {process.stderr[-300:]}")
        return process.stdout

    def initialize(self) -> None:
        self.wait_until(lambda: self.administer("status"), "start", interval=0.01)
        node = self.administer("node", "id", "--quiet").partition("@")[0]
        self.administer("layout", "assign", "--zone", "bench", "--capacity", "100G", node)
        self.administer("layout", "apply", "--version", "1")
        self.administer("key", "import", "--yes", self.access, self.secret)
        self.administer("key", "allow", "--create-bucket", self.access)


PEERS = {"SeaweedFS": (SeaweedDeployment, "weed", "seaweedfs"), "Garage": (GarageDeployment, "garage", "garage")}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    compare.add_row_arguments(parser)
    names = [name.lower() for name in PEERS]
    parser.add_argument("--peers", nargs="+", choices=names, default=names, help="servers to compare with")
    parser.set_defaults(mode=["defaults"], topology=["1x4"])


def run(options: argparse.Namespace, report: Report) -> None:
    report.describe(__doc__.partition("\n\n")[2])
    selected = {name: peer for name, peer in PEERS.items() if name.lower() in options.peers}
    servers = {name: (kind, find_program(program, package)) for name, (kind, program, package) in selected.items()}
    compare.compare_with(options, report, servers)
