"""Fault injectors. Each causes one kind of fault for `seconds` while clients are running.

`lab` is the cluster under test; see `harness.cluster.lab.Lab`.
"""

import itertools
import time

from harness.cluster.clocks import HOUR


def rounds_for(seconds):
    """Yields round numbers until `seconds` have passed."""
    deadline = time.monotonic() + seconds
    return itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.count())


def shuffled_cycle(rng, items):
    """Cycles through `items` in a random order, so that even a short run covers them all."""
    return itertools.cycle(rng.sample(items, len(items)))


def kill_nodes(lab, rng, seconds):
    """Kills one node at a time, sometimes before the previous one has caught up. Every other victim
    is the Raft leader.
    """
    for round_number in rounds_for(seconds):
        node = rng.choice(lab.nodes) if round_number % 2 else lab.leader()
        node.kill()
        time.sleep(rng.uniform(0, 4))
        node.start()
        time.sleep(rng.uniform(0, 2))


def kill_all_nodes(lab, rng, seconds):
    """Kills all nodes at once and restarts them in a random order."""
    for _ in rounds_for(seconds):
        time.sleep(rng.uniform(1, 4))
        lab.kill()
        lab.start(*rng.sample(lab.nodes, len(lab.nodes)))


def replace_nodes(lab, rng, seconds):
    """Kills and wipes one node at a time, waiting for healing in between."""
    lab.wait_healed()
    for _, node in zip(rounds_for(seconds), shuffled_cycle(rng, lab.nodes)):
        time.sleep(rng.uniform(1, 3))
        lab.wait_safe_to_stop(node)
        node.kill()
        node.wipe()
        time.sleep(rng.uniform(0, 4))
        node.start()
        print(f"       {node} healed {lab.wait_healed():.1f} s after it was ready", flush=True)


def pause_nodes(lab, rng, seconds):
    """Pauses a node so that its leases move, then resumes it. Every other victim is the Raft leader."""
    for round_number in rounds_for(seconds):
        node = rng.choice(lab.nodes) if round_number % 2 else lab.leader()
        node.pause()
        time.sleep(10 if round_number == 0 else rng.uniform(0.5, 6))
        node.resume()
        time.sleep(rng.uniform(0.5, 2))


def partition_network(lab, rng, seconds):
    """Isolates one node, or splits the cluster in half."""
    for _, size in zip(rounds_for(seconds), shuffled_cycle(rng, [1, 1, len(lab.nodes) // 2])):
        nodes = rng.sample(lab.nodes, len(lab.nodes))
        lab.network.partition(nodes[:size], nodes[size:])
        time.sleep(rng.uniform(1, 6))
        lab.network.heal()
        time.sleep(rng.uniform(0.5, 3))


def cut_links(lab, rng, seconds):
    """Cuts a single link: in both directions, in one, or intermittently."""
    for _, fault in zip(rounds_for(seconds), shuffled_cycle(rng, ["cut", "one-way", "flap"])):
        one, other = rng.sample(lab.nodes, 2)
        for _ in range(6 if fault == "flap" else 1):
            (lab.network.drop_one_way if fault == "one-way" else lab.network.cut)(one, other)
            time.sleep(rng.uniform(0.2, 1) if fault == "flap" else rng.uniform(2, 5))
            lab.network.heal()
            time.sleep(rng.uniform(0.1, 0.5))


def shift_clocks(lab, rng, seconds):
    """Moves wall clocks by minutes, hours or a year, and restarts some nodes with a wrong clock."""
    for _ in rounds_for(seconds):
        node = rng.choice(lab.nodes)
        node.clock.set(rng.choice([1, -1]) * rng.choice([0, 0, HOUR // 6, HOUR // 6, 3 * HOUR, 9000 * HOUR]))
        if rng.random() < 0.2:
            node.kill()
            node.start_with_wrong_clock()
        time.sleep(rng.uniform(0.2, 2))


def inject_mixed_faults(lab, rng, seconds):
    """Injects a random sequence of process and network faults."""
    for _ in rounds_for(seconds):
        rng.choice([kill_nodes, kill_all_nodes, pause_nodes, partition_network, cut_links])(lab, rng, rng.uniform(1, 6))


def rolling_restart(lab, rng):
    """Restarts each node as soon as its maintenance probe allows it."""
    for node in rng.sample(lab.nodes, len(lab.nodes)):
        lab.wait_safe_to_stop(node)
        node.stop()
        node.start()
