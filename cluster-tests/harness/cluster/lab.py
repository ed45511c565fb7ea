"""A local cluster of real processes that can be killed, paused, wiped and partitioned."""

import contextlib
import ctypes
import functools
import http.client
import os
import random
import select
import signal
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from harness import BINARY, CLOCK_ENV, LOG_ENV, PASSWORD, USER, Server, free_ports, wait_until
from harness.cluster.clocks import Clock
from harness.cluster.network import Network
from harness.headers import response_headers
from harness.healing import PUBLIC_METRICS, wait_healed, wipe_drive
from harness.mounts import mount, run, shut_down
from harness.settings import HISTORY_OFF

# A fixed port is safe for nodes that have their own network namespace.
NAMESPACE_PORT = 9100
READY_SECONDS = 60

# Emulates round-robin DNS. A connection uses the first address that accepts it.
ROUND_ROBIN_HOSTS = {}
# The previous first address of each host name. The next lookup returns a different one first.
LAST_RESOLVED = {}
resolve = socket.getaddrinfo


def open_pidfd(pid):
    """Replaces `os.pidfd_open`, which conda-forge's Python lacks because it targets older kernels."""
    sys_pidfd_open = 434
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(sys_pidfd_open, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), f"could not open process {pid}")
    return descriptor


def resolve_labs(host, *arguments, **kwargs):
    if host not in ROUND_ROBIN_HOSTS:
        return resolve(host, *arguments, **kwargs)
    addresses = list(ROUND_ROBIN_HOSTS[host])
    random.shuffle(addresses)
    if addresses[0] == LAST_RESOLVED.get(host):
        addresses.reverse()
    LAST_RESOLVED[host] = addresses[0]
    return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", address) for address in addresses]


socket.getaddrinfo = resolve_labs


def bind_mount_prefix(source, target):
    """Returns a command prefix that mounts `source` at `target` in a private mount namespace.

    It unmounts the disks of other tests there, which would otherwise stay mounted until the command
    exits.
    """
    script = """findmnt -rno SOURCE,TARGET | sed -n "s|^/dev/loop[0-9]* \\($0/.*\\)|\\1|p" | xargs -r umount -l
        mount --rbind "$1" "$2" && shift 2 && exec "$@" """
    return ("unshare", "--mount", "sh", "-c", script, tempfile.gettempdir(), source, target)


class Endpoint(Server):
    """An address that serves clients."""

    timeout_seconds = 10

    def __init__(self, host, port, drives=0):
        super().__init__(drives, variables=dict(PUBLIC_METRICS))
        self.host, self.port = host, port

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    def raw_request(self, method, target, payload=None, headers=None):
        with contextlib.closing(
            http.client.HTTPConnection(self.host, self.port, timeout=self.timeout_seconds)
        ) as connection:
            connection.request(method, target, payload, headers or {})
            response = connection.getresponse()
            return response.status, response_headers(response), response.read()


class Node(Endpoint):
    """One server process. `arguments` lists the drives of all nodes; `command_prefix` enters its namespaces."""

    def __init__(self, number, host, port, drives, command_prefix=()):
        super().__init__(host, port, drives)
        self.number, self.command_prefix, self.arguments = number, command_prefix, []
        self.binary = BINARY
        self.full_log.name = f"node{number}-{host}-{port}"
        self.root = {"SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": PASSWORD}
        # Set by tests that inject disk hangs or clock offsets.
        self.disks, self.clock = [], None
        # Keeps generated bucket names unique across nodes.
        self.buckets = 1000 * number

    def __str__(self):
        return f"node {self.number}"

    @functools.cached_property
    def s3(self):
        return self.client()

    def urls(self):
        return [f"{self.endpoint}{drive}" for drive in self.drives]

    def new_drive(self):
        """Creates an empty directory that is not in the arguments, and returns it."""
        self.drives = [*self.drives, self.home / f"drive{len(self.drives) + 1}"]
        self.drives[-1].mkdir()
        return self.drives[-1]

    def spawn(self):
        inherited = {name: os.environ[name] for name in ("PATH", "LANG", "RUST_BACKTRACE") if name in os.environ}
        environment = {
            **inherited,
            "HOME": str(self.home),
            "SARSEN_DEV": "on",
            **CLOCK_ENV,
            **LOG_ENV,
            # Another binary may be the released one.
            **({} if self.keeps_history or self.binary != BINARY else HISTORY_OFF),
            **self.root,
            **self.variables,
        }
        command = [*self.command_prefix, self.binary, "server", "--address", self.address, *self.flags, *self.arguments]
        with open(self.log, "ab") as log:
            self.process = self.log.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def start(self):
        self.spawn()
        return self.wait()

    def start_with_wrong_clock(self):
        """Starts the node and waits until it serves requests. It may fail its readiness probe."""

        def is_serving():
            with contextlib.suppress(OSError):
                return self.raw_request("GET", "/no-such-bucket/key")[0] in (403, 404)

        self.spawn()
        wait_until(f"{self} serves requests", is_serving, READY_SECONDS)

    def wait(self, seconds=READY_SECONDS):
        """Waits until the readiness probe succeeds."""

        def ready():
            if self.process.poll() is not None:
                raise AssertionError(f"{self} exited: {self.log.read_text()[-2000:]}")
            return self.is_ready()

        wait_until(f"{self} is ready", ready, seconds)
        return self

    def is_alive(self):
        return self.process is not None and self.process.poll() is None

    def kill(self):
        # A process cannot exit while one of its disk calls hangs.
        for disk in self.disks:
            disk.resume()
        children = [open_pidfd(pid) for pid in self.child_pids()] if self.binary != BINARY else []
        super().kill()
        # An updated server is the child of a supervisor, and exits just after it.
        for child in children:
            assert select.select([child], [], [], READY_SECONDS)[0], f"a child of {self} is still running"
            os.close(child)

    def child_pids(self):
        """Returns the child processes, except the short-lived checks of a binary."""
        if not self.is_alive():
            return []
        lines = subprocess.run(["pgrep", "-aP", str(self.process.pid)], capture_output=True, text=True).stdout
        return [int(line.split()[0]) for line in lines.splitlines() if not line.endswith("--check")]

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def wipe(self):
        """Replaces all drives with empty ones."""
        for drive in self.drives:
            if os.path.ismount(drive):
                # Use a new image file, because the loop device may keep the old one open for a while.
                run(f"umount {drive}; rm {drive}.img")
                new_disk(drive)
            else:
                wipe_drive(drive)


class ClusterEndpoint(Endpoint):
    """A round-robin host name for all nodes. Each request goes to a different node."""

    def __init__(self, lab):
        super().__init__(f"lab{len(ROUND_ROBIN_HOSTS)}.test", lab.nodes[0].port)
        self.lab, self.nodes = lab, lab.nodes
        self.drives = [drive for node in self.nodes for drive in node.drives]
        ROUND_ROBIN_HOSTS[self.host] = [(node.host, node.port) for node in self.nodes]

    def secret_variables(self):
        return {**self.nodes[0].secret_variables(), **self.variables}

    def keep_alive_client(self, **options):
        """Returns a client that reuses its connections, as most clients do."""
        return super().client(**options)

    def client(self, *arguments, **options):
        client = super().client(*arguments, **options)

        def close(request, **_):
            request.headers["Connection"] = "close"

        client.meta.events.register("before-send.s3", close)
        return client

    def tool(self, *command, **environment):
        return random.choice(self.nodes).tool(*command, **environment)

    def start(self):
        self.lab.start()

    def kill(self):
        self.lab.kill()


class Lab:
    """A cluster of `nodes` nodes with `drives` drives each, not yet started.

    `network` allows partitions and `disks` (XFS images) allows power cuts; both require root.
    `clocks` allows clock offsets.
    """

    def __init__(self, nodes=4, drives=4, network=False, disks=False, clocks=False):
        with contextlib.ExitStack() as cleanup:
            self.network = cleanup.enter_context(Network(nodes)) if network else None
            addresses = self.network.addresses(NAMESPACE_PORT) if network else loopback(nodes)
            self.nodes = []
            for number, (host, port, command_prefix) in enumerate(addresses, 1):
                self.nodes.append(Node(number, host, port, drives, command_prefix))
                cleanup.push(self.nodes[-1].__exit__)
                self.nodes[-1].clock = Clock(self.nodes[-1]) if clocks else None
            self.front = ClusterEndpoint(self)
            cleanup.callback(self.front.remove_home)
            for drive in self.front.drives if disks else []:
                cleanup.callback(subprocess.run, ["umount", "-l", drive], stderr=subprocess.DEVNULL)
                new_disk(drive)
            self.arguments = self.drive_urls()
            for node in self.nodes:
                # A single node takes paths instead of URLs.
                node.arguments = self.arguments if nodes > 1 else node.drives
                node.log.touch()
            self.cleanup = cleanup.pop_all()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for node in self.nodes:
            node.kill()
        return self.cleanup.__exit__(*error)

    def new_node(self, drives=None):
        """Adds a node on a loopback address, neither registered nor started. Its arguments include its `urls()`."""
        [(host, port, _)] = loopback(1)
        node = Node(len(self.nodes) + 1, host, port, drives or len(self.nodes[0].drives))
        self.cleanup.push(node.__exit__)
        node.variables = dict(self.nodes[0].variables)
        node.arguments = [*self.arguments, *node.urls()]
        node.log.touch()
        self.nodes.append(node)
        return node

    def drive_urls(self):
        """Returns all drive URLs, interleaved so that every erasure set spans all nodes."""
        return [url for urls in zip(*(node.urls() for node in self.nodes)) for url in urls]

    def start(self, *nodes, seconds=READY_SECONDS):
        """Starts the given nodes (default: all) concurrently and waits until they are ready."""
        nodes = nodes or self.nodes
        for node in nodes:
            node.spawn()
        for node in nodes:
            node.wait(seconds)
        return self

    def others(self, *nodes):
        return [node for node in self.nodes if node not in nodes]

    def leader(self):
        """Returns the Raft leader, identified as the node that granted leases most recently."""

        def last_grant(node):
            return max(
                (line for line in node.log.read_text().splitlines() if "granted slot leases" in line), default=""
            )

        return max(self.nodes, key=last_grant)

    def alive(self):
        return [node for node in self.nodes if node.is_alive()]

    def kill(self):
        """Sends SIGKILL to all nodes at once."""
        for node in self.alive():
            node.process.kill()
        for node in self.nodes:
            node.kill()

    def cut_power(self):
        """Shuts down the disks before killing the processes, so that unsynced pages are lost."""
        with ThreadPoolExecutor(len(self.front.drives)) as pool:
            list(pool.map(shut_down, self.front.drives))
        self.kill()
        for drive in self.front.drives:
            run(f"umount {drive}")
            mount(drive)

    def clear_faults(self):
        """Restores links and clocks, resumes paused nodes and restarts dead ones."""
        for node in self.nodes:
            if node.clock:
                node.clock.set(0)
        if self.network:
            self.network.heal()
        for node in self.alive():
            node.resume()
        for node in self.others(*self.alive()):
            node.spawn()
        for node in self.nodes:
            node.wait()

    def wait_safe_to_stop(self, node):
        """Waits until the cluster would keep write quorum without `node`."""
        wait_until(
            f"{node} is safe to stop",
            lambda: node.raw_request("GET", "/minio/health/cluster?maintenance=true")[0] == 200,
            READY_SECONDS,
        )

    def wait_healed(self):
        """Waits until every node reports healing as complete. Returns the seconds waited."""
        started = time.monotonic()
        for node in self.nodes:
            wait_healed(node)
        return time.monotonic() - started


def new_disk(drive):
    run(f"truncate -s 640M {drive}.img; mkfs.xfs -qf {drive}.img")
    mount(drive)


def loopback(nodes):
    """Returns loopback addresses with consecutive ports."""
    return [("127.0.0.1", port, ()) for port in free_ports(nodes)]
