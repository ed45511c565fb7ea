"""Events of acknowledged changes survive the loss of nodes, and listeners see every node."""

import json

import pytest

from harness import wait_until
from harness.cli import client
from harness.cluster.event_faults import EventFaults, WebhookConsumer
from harness.events import (
    DELIVERY_SECONDS,
    Receiver,
    event_rule,
    put_event_rules,
    summarize,
    target_status,
    wait_for_status,
)
from harness.metrics import MetricsPage
from harness.monitoring import StreamingCommand

KEYS = [f"key-{number}" for number in range(32)]


def count_listeners(node):
    return MetricsPage(node, "v2/metrics/node").total("sarsen_notify_listeners")


def test_events_outlive_the_acknowledging_node_and_its_drives(plan):
    """The node that is lost also lacks the target's variables, so it can only have queued its events."""
    with Receiver("main") as receiver, plan.lab() as lab:
        survivor, *_, lost = lab.nodes
        for node in lab.others(lost):
            node.variables |= receiver.variables()
        lab.start()
        bucket = survivor.bucket()
        put_event_rules(survivor.s3, bucket, event_rule(receiver.arn))
        receiver.is_up = False

        with StreamingCommand(client(survivor), "watch", "--json", "--events=delete", f"mycluster1/{bucket}") as watch:
            wait_until("the listener reaches all nodes", lambda: all(map(count_listeners, lab.nodes)), DELIVERY_SECONDS)
            for key in KEYS:
                lost.s3.put_object(Bucket=bucket, Key=key, Body=b"x")
                lost.s3.delete_object(Bucket=bucket, Key=key)
            wait_until("the listener has all events", lambda: len(watch.lines) >= len(KEYS), DELIVERY_SECONDS)
        assert sorted(json.loads(line)["events"]["path"].rpartition("/")[2] for line in watch.lines) == sorted(KEYS)

        wait_for_status(survivor, receiver.arn, backlog=2 * len(KEYS))
        assert target_status(survivor, receiver.arn)["errors"][lost.address] == "the target is not configured"
        lost.kill()
        lost.wipe()
        receiver.is_up = True
        events = summarize(receiver.wait_for(bucket, 2 * len(KEYS)))
        for key in KEYS:
            assert [name for name, own in events if own == key] == ["Put", "Delete"], key
        wait_for_status(survivor, receiver.arn, backlog=0, dropped=0, state="online")


@pytest.mark.slow
def test_no_event_is_missing_after_kills_and_target_outages(plan):
    with Receiver("main") as receiver, plan.lab() as lab:
        for node in lab.nodes:
            node.variables |= receiver.variables()
        EventFaults(lab.start(), plan.rng("events"), [WebhookConsumer(receiver)]).run(plan.rounds)
