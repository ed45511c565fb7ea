"""Losing one node during writes leaves every key readable, writable and deletable, and the bucket listable.

The writers never retry: a repeated PUT would unblock a key and hide the fault.
"""

import contextlib
import hashlib
import http.client
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import pytest

from harness import KIB, wait_until

WRITERS = 64
# Objects of up to 8 KiB get more parity, and need fewer drives.
TINY_SIZE = 2 * KIB
INLINE_SIZE = 9 * KIB
SHARDED_SIZE = 1025 * KIB
LARGE_INLINE_SIZE = 200 * KIB
WIPE_EVERY = 10
# How long requests may return 503 while leases move on an overloaded machine.
FAILOVER_SECONDS = 60
HEAL_SECONDS = 400


def md5(data):
    return hashlib.md5(data).hexdigest()


class Workload:
    """Concurrent writers on disjoint keys, and the values that each key may have."""

    def __init__(self, lab, rng):
        self.lab, self.rng, self.bucket = lab, rng, lab.nodes[0].bucket()
        # By key: the last acknowledged or observed MD5, then those of interrupted writes. None means absent.
        self.allowed = {}
        self.outcomes = []
        self.round, self.phases, self.phase_start = 0, [], time.monotonic()
        for node in lab.nodes:
            node.timeout_seconds = FAILOVER_SECONDS
        self.for_each(self.overwrite, [f"fixed-{number}" for number in range(WRITERS) if number % 4])

    def send(self, node, method, key="", data=b"", query=""):
        """Sends one request. Returns the status, which is None after a connection error, and the body."""
        try:
            status, _, body = node.signed_request(method, f"/{self.bucket}/{key}", data, query=query)
        except (OSError, http.client.HTTPException) as error:
            return None, repr(error).encode()
        return status, body

    def require(self, statuses, method, key="", data=b"", query="", node=None):
        """Sends a request that must return one of `statuses` once failover is complete."""
        node, deadline = node or self.rng.choice(self.lab.alive()), time.monotonic() + FAILOVER_SECONDS
        while True:
            status, body = self.send(node, method, key, data, query)
            if status in statuses:
                return status, body
            if status not in (503, None) or time.monotonic() > deadline:
                raise AssertionError(f"round {self.round}: {method} /{key} through {node}: {status} {body[:400]}")
            time.sleep(0.1)

    def for_each(self, check, items):
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(check, list(items)))

    def run_writer(self, number, stop):
        """Writes until `stop` or the first error. Every fourth writer creates keys; the others overwrite one."""
        node, sequence = self.lab.nodes[number // 4 % len(self.lab.nodes)], 0
        while not stop.is_set():
            sequence += 1
            key = f"fixed-{number}" if number % 4 else f"new-{self.round}-{number}-{sequence}"
            data = os.urandom(self.rng.choice([SHARDED_SIZE, LARGE_INLINE_SIZE] + [TINY_SIZE] * 3 + [INLINE_SIZE] * 6))
            self.allowed.setdefault(key, [None]).append(md5(data))
            status, _ = self.send(node, "PUT", key, data)
            self.outcomes.append(status)
            if status != 200:
                return
            self.allowed[key] = [md5(data)]

    @contextlib.contextmanager
    def writing(self):
        """Enters the block while all writers are active. On exit, waits for the requests in flight."""
        self.round, self.phases, self.phase_start = self.round + 1, [], time.monotonic()
        self.outcomes, stop = [], threading.Event()
        target = self.rng.randint(WRITERS // 4, WRITERS)
        with ThreadPoolExecutor(WRITERS) as pool:
            try:
                writers = [pool.submit(self.run_writer, number, stop) for number in range(WRITERS)]
                wait_until(
                    f"{target} writes are acknowledged", lambda: self.outcomes.count(200) >= target, FAILOVER_SECONDS
                )
                yield
            finally:
                stop.set()
        for writer in writers:
            writer.result()
        self.end_phase("writes")

    def observe(self, request, key, value):
        allowed = self.allowed.get(key, [None])
        assert value in allowed, f"round {self.round}: {request} returned {value} for {key}, expected one of {allowed}"
        del allowed[: allowed.index(value)]

    def check_get(self, key):
        status, body = self.require((200, 404), "GET", key)
        self.observe("GET", key, md5(body) if status == 200 else None)

    def check_listing(self, node):
        listed, query = {}, "list-type=2"
        while True:
            page = ElementTree.fromstring(self.require((200,), "GET", query=query, node=node)[1])
            for entry in page.findall("{*}Contents"):
                listed[entry.findtext("{*}Key")] = entry.findtext("{*}ETag").strip('"')
            if page.findtext("{*}IsTruncated") != "true":
                break
            query = f"list-type=2&start-after={max(listed)}"
        for key in {*self.allowed, *listed}:
            self.observe("LIST", key, listed.get(key))

    def check_reads(self):
        """Reads every key, and lists the bucket through every running node."""
        self.for_each(self.check_get, self.allowed)
        for node in self.lab.alive():
            self.check_listing(node)

    def overwrite(self, key):
        data = os.urandom(INLINE_SIZE)
        self.require((200,), "PUT", key, data)
        self.allowed[key] = [md5(data)]

    def delete(self, key):
        self.require((204,), "DELETE", key)
        del self.allowed[key]

    def check_writes(self, interrupted):
        """Overwrites or deletes these keys, and deletes those that earlier rounds created."""
        old = [key for key in self.allowed if not key.startswith(("fixed-", f"new-{self.round}-"))]
        self.for_each(
            lambda key: (self.overwrite if key.startswith("fixed-") else self.delete)(key), {*interrupted, *old}
        )

    def check_outage(self):
        # Half of the interrupted writes are left as they are, for the rebuild to resolve.
        interrupted = [key for key, values in self.allowed.items() if len(values) > 1][::2]
        self.check_reads()
        self.check_writes(interrupted)
        self.end_phase("outage")

    def restart_and_heal(self, node):
        """Starts the node and waits until the cluster tolerates the next loss."""
        node.start()
        self.end_phase("restart")
        deadline = time.monotonic() + HEAL_SECONDS
        # Both metrics cover the whole cluster. Frequent scrapes would slow the heal down.
        while node.metric("sarsen_heal_complete") != 1 or node.metric("sarsen_drives_rebuilding") != 0:
            assert time.monotonic() < deadline, f"round {self.round}: {node} was not healed in {HEAL_SECONDS} s"
            time.sleep(0.3)
        self.end_phase("heal")

    def end_phase(self, name):
        self.phases.append(f"{name} {time.monotonic() - self.phase_start:.1f} s")
        self.phase_start = time.monotonic()

    def report(self, fault):
        acknowledged = self.outcomes.count(200)
        print(
            f"       round {self.round}, {fault}: {acknowledged} writes acknowledged, "
            f"{len(self.outcomes) - acknowledged} interrupted; {', '.join(self.phases)}",
            flush=True,
        )


@pytest.mark.min_nodes(3)
def test_keys_stay_available_when_a_node_is_killed_during_writes(plan):
    """Kills a node `--rounds` times, at least three. The second victim and every tenth after it return empty."""
    rng, victim = plan.rng("node loss"), None
    with plan.lab() as lab:
        lab.start().wait_healed()
        workload = Workload(lab, plan.rng("writers"))
        for number in range(max(3, plan.rounds)):
            wiped = number % WIPE_EVERY == 1
            # The node that has just returned may hold no leases yet.
            victim = rng.choice(lab.others(victim))
            with workload.writing():
                victim.process.kill()
            victim.kill()
            workload.check_outage()
            if wiped:
                victim.wipe()
            workload.restart_and_heal(victim)
            if wiped:
                workload.check_reads()
            workload.report(f"{victim} {'wiped' if wiped else 'killed'}")
        workload.check_reads()


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_keys_stay_available_when_a_power_cut_destroys_a_node(plan):
    rng = plan.rng("node loss")
    with plan.lab(disks=True) as lab:
        lab.start().wait_healed()
        workload = Workload(lab, plan.rng("writers"))
        for _ in range(plan.rounds):
            victim = rng.choice(lab.nodes)
            with workload.writing():
                lab.cut_power()
            victim.wipe()
            lab.start(*lab.others(victim))
            workload.check_outage()
            workload.restart_and_heal(victim)
            workload.check_reads()
            workload.report(f"power cut, {victim} wiped")
