"""Node kills and target outages under load, after which no acknowledged change may lack its event.

`EventFaults.run` is the whole scenario. To check a second consumer of the queue in the same run, such
as a replication site, pass it as one of `consumers`; see `WebhookConsumer` for the interface.
"""

import contextlib
import http.client
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import KIB, wait_until
from harness.events import DELIVERY_SECONDS, event_rule, put_event_rules, wait_for_status
from harness.s3 import versioned_bucket

WRITERS, KEYS_PER_WRITER = 8, 3
# The pause between the requests of one writer. It leaves CPU time for healing on a small machine.
PAUSE_SECONDS = 0.15
SIZES = [100] * 7 + [9 * KIB] * 2 + [1025 * KIB]
# Changes that must be acknowledged before each kill, while the node is down, and after its return.
CHANGES_PER_PHASE = 30
WIPE_EVERY = 4
HEAL_SECONDS = 900
TAGS = b"<Tagging><TagSet><Tag><Key>round</Key><Value>%d</Value></Tag></TagSet></Tagging>"


class WebhookConsumer:
    """Checks that a webhook receives each acknowledged change, first in the order of its key."""

    def __init__(self, receiver):
        self.receiver = receiver

    def subscribe(self, scenario):
        """Called before the first write."""
        for bucket in scenario.buckets:
            put_event_rules(scenario.lab.nodes[0].s3, bucket, event_rule(self.receiver.arn))

    def begin_outage(self, rng):
        """Makes the consumer unavailable."""
        if rng.random() < 0.3:
            self.receiver.responding.clear()
        self.receiver.is_up = False

    def end_outage(self):
        self.receiver.is_up = True
        self.receiver.responding.set()

    def verify(self, scenario):
        """Called after the last write, with all nodes up. Returns a summary."""
        wait_until("every acknowledged change has an event", lambda: not self.missing(scenario), DELIVERY_SECONDS)
        wait_for_status(scenario.lab.nodes[0], self.receiver.arn, backlog=0, dropped=0)
        arrived = self.first_deliveries()
        for name, changes in scenario.acknowledged.items():
            events = arrived[name]
            found = [(request, record["eventName"]) for request, record in events.items() if request in changes]
            assert found == list(changes.items()), f"the first deliveries of {name} are not in the order of its changes"
            sequencers = [events[request]["s3"]["object"]["sequencer"] for request in changes]
            assert sequencers == sorted(set(sequencers)), f"the sequencers of {name} do not increase"
        distinct = sum(map(len, arrived.values()))
        return f"{distinct} events in order, none missing, {len(self.receiver.messages) - distinct} duplicates"

    def first_deliveries(self):
        """Returns the records by `bucket/key` and request ID, in order of arrival."""
        arrived = {}
        for message in list(self.receiver.messages):
            (record,) = message["Records"]
            arrived.setdefault(message["Key"], {}).setdefault(record["responseElements"]["x-amz-request-id"], record)
        return arrived

    def missing(self, scenario):
        arrived = self.first_deliveries()
        return [name for name, changes in scenario.acknowledged.items() if changes.keys() - arrived.get(name, {})]


class EventFaults:
    """Writers that never retry, on disjoint keys of a versioned and an unversioned bucket."""

    def __init__(self, lab, rng, consumers):
        self.lab, self.rng, self.consumers = lab, rng, consumers
        first = lab.nodes[0]
        self.versioned, self.unversioned = self.buckets = versioned_bucket(first, first.s3), first.bucket()
        # By `bucket/key`: the request ID and event name of each acknowledged change, in order.
        self.acknowledged = {}
        self.failures, self.round, self.stop = [], 0, threading.Event()

    def count(self):
        return sum(map(len, list(self.acknowledged.values())))

    def change(self, name, event, method, payload=b"", query=""):
        """Sends one request to any running node. Returns whether it was acknowledged."""
        status = None
        with contextlib.suppress(OSError, http.client.HTTPException):
            status, headers, _ = self.rng.choice(self.lab.alive()).signed_request(
                method, f"/{name}", payload, query=query
            )
        if status in (200, 204):
            self.acknowledged.setdefault(name, {})[headers["x-amz-request-id"]] = f"s3:{event}"
        else:
            self.failures.append(status)
        time.sleep(PAUSE_SECONDS)
        return status in (200, 204)

    def write(self, number):
        bucket = self.buckets[number % 2]
        removal = "ObjectRemoved:" + ("DeleteMarkerCreated" if bucket == self.versioned else "Delete")
        while not self.stop.is_set():
            name = f"{bucket}/writer-{number}/{self.rng.randrange(KEYS_PER_WRITER)}"
            # Only an object that exists can be tagged, or cause an event by its deletion.
            if not self.change(name, "ObjectCreated:Put", "PUT", os.urandom(self.rng.choice(SIZES))):
                continue
            if self.rng.random() < 0.2:
                self.change(name, "ObjectCreated:PutTagging", "PUT", TAGS % self.round, "tagging=")
            if self.rng.random() < 0.3:
                self.change(name, removal, "DELETE")

    def wait_for_changes(self):
        target = self.count() + CHANGES_PER_PHASE
        wait_until(f"round {self.round}: writes succeed", lambda: self.count() >= target, DELIVERY_SECONDS)

    def run_round(self):
        """Kills one node, in most rounds while it holds a backlog, and brings it back."""
        self.round += 1
        node, is_wiped = self.rng.choice(self.lab.nodes), self.round % WIPE_EVERY == 1
        down = [consumer for consumer in self.consumers if is_wiped or self.rng.random() < 0.6]
        for consumer in down:
            consumer.begin_outage(self.rng)
        self.wait_for_changes()
        node.kill()
        if is_wiped:
            node.wipe()
        self.wait_for_changes()
        # Some outages last until the node is back, so that its slots move twice with their backlog.
        for consumer in down:
            if self.rng.random() < 0.5:
                consumer.end_outage()
        node.start()
        self.wait_for_changes()
        for consumer in down:
            consumer.end_outage()
        wait_until(f"round {self.round}: {node} is rebuilt", self.can_lose_any_node, HEAL_SECONDS)
        print(f"round {self.round}: {'wiped' if is_wiped else 'killed'} {node}; {self.count()} changes", flush=True)

    def can_lose_any_node(self):
        probe = "/minio/health/cluster?maintenance=true"
        return all(
            node.metric("sarsen_drives_rebuilding") == 0 and node.raw_request("GET", probe)[0] == 200
            for node in self.lab.nodes
        )

    def run(self, rounds):
        for consumer in self.consumers:
            consumer.subscribe(self)
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self.write, number) for number in range(WRITERS)]
            try:
                for _ in range(rounds):
                    self.run_round()
            finally:
                self.stop.set()
        for writer in writers:
            writer.result()
        print(f"{rounds} kills, {self.count()} acknowledged changes, {len(self.failures)} failed requests", flush=True)
        for consumer in self.consumers:
            print(consumer.verify(self), flush=True)
