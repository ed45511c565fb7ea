"""Starts Sarsen or MinIO on loopback, sends load to it and observes its processes."""

import argparse
import base64
import hashlib
import http.client
import json
import os
import pathlib
import re
import secrets
import shutil
import socket
import ssl
import subprocess
import time

from bench.report import BenchError, progress
from harness import BINARY, KIB, MIB, PASSWORD, ROOT, USER, free_port, free_ports, sign
from harness.processes import cpu_seconds

BUCKET = "bench"
START_SECONDS = 120
# Servers that together use less than this share of a core count as idle.
IDLE_CORES = 0.3
FILL_CLIENTS, FILL_BATCH = 64, 50_000


def find_program(name, package):
    """Returns the path of a program, which is installed from conda-forge unless it is in PATH."""
    script = f". scripts/lib.sh; require_conda {name} {package} >&2; command -v {name}"
    return pathlib.Path(subprocess.check_output(["bash", "-c", script], cwd=ROOT, text=True).strip())


def reload_program(path: pathlib.Path) -> None:
    """Evicts a program from the page cache and reads it again. Fragmented cached pages slow it down."""
    with open(path, "rb") as file, open(os.devnull, "wb") as sink:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        shutil.copyfileobj(file, sink, 16 * MIB)


def content_md5(body):
    return base64.b64encode(hashlib.md5(body).digest()).decode()


def run_load(program, *arguments):
    """Runs the load program and returns its report."""
    result = subprocess.run([program, "--json", *map(str, arguments)], capture_output=True, text=True, check=False)
    if result.returncode:
        raise BenchError(f"load {arguments[0]} failed: {result.stderr.strip()}")
    return json.loads(result.stdout)


def require_success(result):
    """Returns a report of the load program, unless a request failed."""
    if result["errors"]:
        raise BenchError(f"{result['op']} requests failed: {result['failures']}")
    return result


def settle(deployments, seconds):
    """Syncs the disk, then waits up to `seconds` for background work to end."""
    os.sync()
    deadline, interval = time.monotonic() + seconds, max(seconds / 30, 0.05)
    while time.monotonic() < deadline:
        before = sum(deployment.cpu() for deployment in deployments)
        time.sleep(interval)
        if sum(deployment.cpu() for deployment in deployments) - before < IDLE_CORES * interval:
            return


def alternate(items, round_number):
    """Rotates the order each round, so that no item always runs first."""
    first = round_number % len(items)
    return [*items[first:], *items[:first]]


def disk_mib(path):
    """Returns the space allocated below `path`."""
    # du fails, but still prints the total, if a file is deleted meanwhile.
    return int(subprocess.run(["du", "-sk", path], capture_output=True, check=False).stdout.split()[0]) / KIB


def own_address():
    """Returns an address of this host that is not a loopback address. Sends nothing."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("203.0.113.1", 9))
        except OSError as error:
            raise BenchError(f"a MinIO cluster in a container needs a network with a default route: {error}") from error
        return probe.getsockname()[0]


class Client:
    """A persistent connection to one node."""

    def __init__(self, deployment, port, timeout=60):
        self.host, self.access, self.secret = f"{deployment.host}:{port}", deployment.access, deployment.secret
        if deployment.ca:
            context = ssl.create_default_context(cafile=deployment.ca)
            self.connection = http.client.HTTPSConnection(self.host, timeout=timeout, context=context)
        else:
            self.connection = http.client.HTTPConnection(self.host, timeout=timeout)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connection.close()

    def send(self, path, query="", body=b"", status=200, method="PUT", headers=None):
        """Sends a signed request, requires `status` and returns the latency in milliseconds.

        The response is left in `self.response` and `self.headers`.
        """
        headers = (headers or {}) | ({"content-md5": content_md5(body)} if body else {})
        headers = sign(method, self.host, path, query, headers, body, self.secret, self.access)
        started = time.monotonic()
        self.connection.request(method, f"{path}?{query}".rstrip("?"), body, headers)
        response = self.connection.getresponse()
        self.response, self.headers = response.read(), response.headers
        if response.status != status:
            raise BenchError(f"{method} {path} returned {response.status}: {self.response[:300]}")
        return (time.monotonic() - started) * 1000


class Deployment:
    """The Sarsen processes of one store. Entering starts them and creates the bucket `bench`."""

    # The features of `bench.row.Row` that this server does not have.
    lacks: frozenset[str] = frozenset()
    version_argument = "--version"

    def __init__(self, options, name, nodes=1, drives=4, *, binary=BINARY, tls=False, variables=None):
        self.name, self.binary, self.load_program = name, binary, options.load
        self.home, self.access = options.dir / name.lower(), USER
        self.host, self.secret, self.ports = "127.0.0.1", PASSWORD, free_ports(nodes)
        # Interleaved, so that every erasure set spans all nodes.
        self.drives = [(port, self.home / f"n{port}/d{drive}") for drive in range(drives) for port in self.ports]
        self.ca = self.home / "ca/sarsen-ca.crt" if tls else None
        self.variables = variables or {}
        self.processes = {}

    def __enter__(self):
        try:
            reload_program(self.binary)
            self.prepare()
            for port in self.ports:
                self.start(port)
            self.initialize()
            self.wait_until(self.is_ready, "start")
            self.wait_until(lambda: self.request("PUT", f"/{BUCKET}"), "create a bucket")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for port in list(self.processes):
            self.kill(port)
        shutil.rmtree(self.home, ignore_errors=True)

    def create_twin(self):
        """Returns an empty deployment with the same configuration."""
        options = argparse.Namespace(load=self.load_program, dir=self.home / "twin")
        shape = len(self.ports), len(self.drives) // len(self.ports)
        return type(self)(options, self.name, *shape, binary=self.binary, tls=bool(self.ca), variables=self.variables)

    def prepare(self) -> None:
        """Creates what the first start needs."""
        for _, drive in self.drives:
            drive.mkdir(parents=True, exist_ok=True)
        if self.ca:
            self.create_certificates()

    def initialize(self):
        """Configures the running nodes after their first start, if they cannot serve S3 without that."""

    def create_certificates(self):
        for arguments in (["ca", "ca"], ["node", "--ca", "ca", "certs", self.host]):
            command = [BINARY, "certs", *arguments]
            subprocess.run(command, cwd=self.home, env={"HOME": str(self.home)}, check=True, capture_output=True)
        (self.home / "certs/CAs").mkdir(exist_ok=True)
        shutil.copy(self.ca, self.home / "certs/CAs")

    def environment(self):
        return {"SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": PASSWORD, "SARSEN_PROMETHEUS_AUTH_TYPE": "public"}

    def command(self, port):
        scheme = "https" if self.ca else "http"
        drives = [f"{scheme}://{self.host}:{own}{path}" if len(self.ports) > 1 else path for own, path in self.drives]
        tls = ["--certs-dir", self.home / "certs"] if self.ca else []
        return [self.binary, "server", "--address", f"{self.host}:{port}", *tls, *drives]

    def start(self, port):
        command = self.command(port)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("SARSEN_", "MINIO_"))}
        variables = {**inherited, "HOME": str(self.home), **self.environment(), **self.variables}
        with open(self.home / f"{port}.log", "ab") as log:
            self.processes[port] = subprocess.Popen(command, env=variables, cwd=self.home, stdout=log, stderr=log)

    def kill(self, port: int) -> None:
        process = self.processes.pop(port)
        process.kill()
        process.wait()

    def stop(self, *ports):
        for port in ports:
            self.processes[port].terminate()
        for port in ports:
            self.processes[port].wait()
            del self.processes[port]

    def restart(self, port):
        """Stops a node gracefully. Returns the seconds from its next start until it is ready."""
        self.stop(port)
        started = time.monotonic()
        self.start(port)
        self.wait_until(self.is_ready, "restart", interval=0.01)
        return time.monotonic() - started

    def check_running(self):
        for port, process in self.processes.items():
            if process.poll() is not None:
                raise BenchError(f"{self.name} exited with {process.returncode}:\n{self.log_tail(port)}")

    def log_tail(self, port):
        return (self.home / f"{port}.log").read_text(errors="replace")[-2000:]

    def wait_until(self, condition, action, seconds=START_SECONDS, interval=0.2):
        """Polls `condition` until it is true. A failed request counts as false."""
        deadline, failure = time.monotonic() + seconds, ""
        while time.monotonic() < deadline:
            self.check_running()
            try:
                if condition():
                    return
            except (OSError, http.client.HTTPException, BenchError) as error:
                failure = error
            time.sleep(interval)
        raise BenchError(f"{self.name} did not {action} in {seconds} s: {failure}\n{self.log_tail(self.ports[0])}")

    def is_ready(self):
        probes = ("/minio/health/ready", "/minio/health/cluster")
        return all(self.get_anonymously(path, port) is not None for port in self.processes for path in probes)

    def get_anonymously(self, path, port):
        """Returns the body, or None unless the status is 200."""
        with Client(self, port) as client:
            client.connection.request("GET", path)
            response = client.connection.getresponse()
            return response.read().decode() if response.status == 200 else None

    def request(self, method, path, query="", body=b"", status=200, port=None, headers=None):
        """Sends one signed request. Returns the client, which holds the response."""
        with Client(self, port or self.ports[0]) as client:
            client.send(path, query, body, status, method, headers)
        return client

    def metric(self, name, page="cluster"):
        """Returns the sum of a metric's samples: of the first node's cluster page, or of all node pages."""
        ports = self.processes if page == "node" else self.ports[:1]
        pages = [self.get_anonymously(f"/minio/v2/metrics/{page}", port) or "" for port in ports]
        samples = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", "\n".join(pages), re.M)
        if not samples:
            raise BenchError(f"{self.name} does not report {name}")
        return sum(map(float, samples))

    def cpu(self):
        """Returns the CPU seconds that the running nodes have used."""
        self.check_running()
        return sum(map(cpu_seconds, self.processes.values()))

    def memory_mib(self, field="VmRSS"):
        """Returns the largest value among the nodes of a field of /proc/PID/status."""
        texts = [pathlib.Path(f"/proc/{process.pid}/status").read_text() for process in self.processes.values()]
        return max(int(re.search(rf"{field}:\s+(\d+)", text)[1]) for text in texts) / KIB

    def peak_memory_mib(self):
        return self.memory_mib("VmHWM")

    def reset_peak_memory(self):
        for process in self.processes.values():
            pathlib.Path(f"/proc/{process.pid}/clear_refs").write_text("5")

    def disk_mib(self):
        return disk_mib(self.home)

    def discard_deleted_data(self):
        """Frees the space of deleted objects, if the server would keep it for minutes."""

    def load(self, *command, **flags):
        """Runs the load program against all running nodes. Keywords become its flags; a list repeats one."""
        addresses = ",".join(f"{self.host}:{port}" for port in self.processes)
        flags = {"address": addresses, "access": self.access, "secret": self.secret, "tls": self.ca, **flags}
        words = [
            f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}")
            for name, values in flags.items()
            for value in (values if isinstance(values, list) else [values])
            if value is not None and value is not False
        ]
        return run_load(self.load_program, *command, *words)

    def measure(self, op, **flags):
        """Returns the report of one operation, with the servers' CPU time per successful operation."""
        before = self.cpu()
        result = self.load("run", op, **flags)
        return result | {"server_cpu_us": (self.cpu() - before) * 1e6 / max(result["ops"], 1)}

    def run(self, op, **flags):
        """As `measure`, but fails if any request fails."""
        return require_success(self.measure(op, **flags))

    def fill(self, count, size, **flags):
        """Writes `count` objects and shows the progress. A batch with a failed request is repeated."""
        clients = FILL_CLIENTS if size < MIB else 4
        for first in range(0, count, FILL_BATCH):
            batch = {"size": size, "clients": clients, "first": first, "ops": min(FILL_BATCH, count - first), **flags}
            result = self.measure("put", **batch)
            if result["errors"]:
                progress(f"{self.name}: repeating a batch after failures: {result['failures']}")
                result = self.run("put", **batch)
            if count > FILL_BATCH:
                progress(f"{self.name}: wrote {first + result['ops']:,} of {count:,}, {result['ops_per_s']:,.0f}/s")


class MinioDeployment(Deployment):
    """The same for MinIO, which takes the same arguments."""

    def prepare(self):
        if len(self.ports) > 1 and (os.path.exists("/.dockerenv") or "KUBERNETES_SERVICE_HOST" in os.environ):
            # In a container, MinIO rejects loopback addresses for peers. Other hosts may reach this one.
            self.host, self.secret = own_address(), secrets.token_hex(16)
        super().prepare()

    def __enter__(self):
        super().__enter__()
        try:
            for port in self.ports:
                self.wait_until(lambda: self.writes_to_all_drives(port), "connect to all drives")
        except BaseException:
            self.__exit__()
            raise
        return self

    def environment(self):
        return {
            "MINIO_ROOT_USER": USER,
            "MINIO_ROOT_PASSWORD": self.secret,
            "MINIO_UPDATE": "off",
            "MINIO_PROMETHEUS_AUTH_TYPE": "public",
            # Permits drives on the root file system.
            "MINIO_ROOTDRIVE_THRESHOLD_SIZE": "1MiB",
        }

    def command(self, port):
        # By default, the console listens on all interfaces.
        binary, server, *arguments = super().command(port)
        return [binary, server, "--console-address", f"127.0.0.1:{free_port()}", *arguments]

    def writes_to_all_drives(self, port):
        """A node is ready once it reaches a quorum, but objects written then would lack shards."""
        self.request("PUT", f"/{BUCKET}/probe-{port}", body=b"probe", port=port)
        return all((drive / BUCKET / f"probe-{port}").exists() for _, drive in self.drives)

    def discard_deleted_data(self):
        for _, drive in self.drives:
            for path in drive.glob(".minio.sys/tmp/.trash/*"):
                shutil.rmtree(path, ignore_errors=True)
