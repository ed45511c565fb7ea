"""Faults that leave a node half working.

Each fault is a context manager for one node of a running `impairable_lab`. It yields a regular
expression for what `admin info` must say after the node's address.
"""

import contextlib
import os
import pathlib
import signal
import subprocess
import time

from harness import FIXTURES
from harness.cluster.clocks import HOUR
from harness.cluster.lab import Lab, bind_mount_prefix
from harness.processes import cpu_seconds

OFFLINE = "offline"
SLOW = "it responds more slowly"
# Sends the log through a pipe, as a journal or a container runtime does.
LOG_COLLECTOR = ("bash", "-c", 'exec "$@" 2> >(exec cat >&2)', "-")


@contextlib.contextmanager
def impairable_lab(nodes, drives):
    """Yields a lab that has not started. Its nodes find each other by name."""
    with Lab(nodes, drives, network=True, clocks=True) as lab:
        library = lab.front.home / "slow_sync.so"
        subprocess.run(["cc", "-O1", "-shared", "-fPIC", "-o", library, FIXTURES / "slow_sync.c"], check=True)
        for node in lab.nodes:
            node.variables["LD_PRELOAD"] += f":{library}"
            node.variables["SYNC_DELAY_FILE"] = str(node.home / "sync-delay")
            hosts = node.home / "hosts"
            hosts.write_text("".join(f"{peer.host} node{peer.number}\n" for peer in lab.nodes))
            node.command_prefix += (*bind_mount_prefix(hosts, "/etc/hosts"), *LOG_COLLECTOR)
            node.arguments = [url.replace(f"{lab.network.prefix}.", "node") for url in lab.arguments]
        yield lab


@contextlib.contextmanager
def closed_port(lab, node):
    with lab.network.dropping(node, inbound=f"tcp dport {node.port}"):
        yield "it is running, but does not respond at its address"


@contextlib.contextmanager
def blocked_egress(lab, node):
    with lab.network.dropping(node, outbound=f"tcp dport {node.port}"):
        yield OFFLINE


@contextlib.contextmanager
def partial_partition(lab, node):
    lab.network.partition([node], lab.others(node)[1:])
    has_majority = len(lab.nodes) <= 3
    yield "it is online, but has no working link" if has_majority else "too few other nodes can connect to it"
    lab.network.heal()


@contextlib.contextmanager
def packet_loss(lab, node):
    """Drops 5% of the packets."""
    one_in_twenty = "numgen random mod 20 0"
    with lab.network.dropping(node, inbound=one_in_twenty), contextlib.ExitStack() as peers:
        # A packet that is dropped on output would be resent at once.
        for peer in lab.others(node):
            peers.enter_context(lab.network.dropping(peer, inbound=f"ip saddr {node.host} {one_in_twenty}"))
        yield SLOW


@contextlib.contextmanager
def long_round_trips(lab, node):
    with lab.network.delaying(node, 0.075):
        yield SLOW


@contextlib.contextmanager
def slow_syncs(lab, node):
    (node.home / "sync-delay").write_bytes(bytes(500))
    yield "a write to its Raft log takes"
    (node.home / "sync-delay").unlink()


@contextlib.contextmanager
def wrong_clock(lab, node):
    node.clock.set(-100 * 24 * HOUR)
    yield r"its clock is \d+ s behind cluster time"
    node.clock.set(0)


@contextlib.contextmanager
def paused_process(lab, node):
    node.pause()
    yield OFFLINE
    node.resume()


@contextlib.contextmanager
def blocked_log(lab, node):
    [collector] = node.child_pids()
    os.kill(collector, signal.SIGSTOP)
    try:
        pipe = os.open(f"/proc/{node.process.pid}/fd/2", os.O_WRONLY | os.O_NONBLOCK)
        with contextlib.suppress(BlockingIOError):
            while os.write(pipe, b" "):
                pass
        os.close(pipe)
        # Each failed sign-in is logged.
        for _ in range(4):
            assert node.signed_request("GET", "/", secret="wrong-secret")[0] == 403
        yield "its log output is blocked"
    finally:
        os.kill(collector, signal.SIGCONT)


@contextlib.contextmanager
def dns_outage(lab, node):
    """No name resolves on any node, and an interruption makes this node's peers reconnect."""
    hosts = (node.home / "hosts").read_text()
    for peer in lab.nodes:
        (peer.home / "hosts").write_text("")
    with lab.network.dropping(node, inbound="meta l4proto tcp"):
        time.sleep(6)
    yield "it cannot resolve the name of a peer"
    for peer in lab.nodes:
        (peer.home / "hosts").write_text(hosts)


@contextlib.contextmanager
def starved_cpu(lab, node):
    """Limits the node to 5% of a core, with either version of control groups.

    That is enough for a release build on a fast machine, which is limited to a third of its usage.
    """
    before = cpu_seconds(node.process)
    time.sleep(2)
    cores_used = (cpu_seconds(node.process) - before) / 2
    # In microseconds per period of 100 ms. The kernel accepts no less than 1 ms.
    quota = max(1000, round(100_000 * min(0.05, cores_used / 3)))
    print(f"CPU limited to {quota / 1000:.1f}% of a core, after using {cores_used:.1%}")
    root = pathlib.Path("/sys/fs/cgroup")
    root, limit = (root / "cpu", "cpu.cfs_quota_us") if (root / "cpu").is_dir() else (root, "cpu.max")
    group = root / f"sarsen-{node.process.pid}"
    group.mkdir()
    try:
        (group / limit).write_text(str(quota))
        (group / "cgroup.procs").write_text(str(node.process.pid))
        yield f"({SLOW}|{OFFLINE}|a write to its Raft log takes)"
    finally:
        (root / "cgroup.procs").write_text(str(node.process.pid))
        group.rmdir()
