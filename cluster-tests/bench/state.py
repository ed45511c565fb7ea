"""Measures the latency of changes to a large cluster state, and the join of an empty node.

Changes are timed one at a time on an empty cluster, on the same cluster once it is filled, and on another
empty cluster.
"""

import hashlib
import io
import json
import os
import shutil
import statistics
import threading
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor

from bench.deployment import Client, Deployment
from bench.report import BenchError, progress

NODES = 3
# Each node runs four admin requests at once, and each import makes one change at a time.
IMPORTERS, IMPORT_BATCH, IMPORT_SECONDS = 4 * NODES, 100, 600
POLICY_BYTES, RATIO_MAX, JOIN_SECONDS = 1000, 2, 900
ADMIN = "/minio/admin/v3"


def digest(text):
    return hashlib.sha256(text.encode()).hexdigest()


def bucket_policy(bucket):
    """Returns about 1 KB, of which half is random so that it does not compress away."""
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"], "Resource": []}
    while len(text := json.dumps({"Version": "2012-10-17", "Statement": [statement]})) < POLICY_BYTES:
        statement["Resource"].append(f"arn:aws:s3:::{bucket}/{digest(text)[:48]}/*")
    return text


def archive(files):
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as packed:
        for name, text in files.items():
            packed.writestr(name, text)
    return out.getvalue()


def import_users(client, names):
    users = {f"user-{name}": {"secretKey": digest(f"user {name}")[:40], "status": "enabled"} for name in names}
    return client.send(f"{ADMIN}/import-iam", "", archive({"iam-assets/users.json": json.dumps(users)}), 200)


def import_keys(client, names):
    keys = {f"key-{name}": {"parent": f"user-{name}", "secretKey": digest(f"key {name}")[:40]} for name in names}
    return client.send(f"{ADMIN}/import-iam", "", archive({"iam-assets/svcaccts.json": json.dumps(keys)}), 200)


def import_buckets(client, names):
    files = {f"bucket-{name}/policy.json": bucket_policy(f"bucket-{name}") for name in names}
    client.send(f"{ADMIN}/import-bucket-metadata", "", archive(files), 200)
    if b'"error"' in client.response:
        raise BenchError(f"bucket import failed: {client.response[:500]}")


CHANGES = {
    "create a user": lambda client, name: import_users(client, [name]),
    "create an access key": lambda client, name: import_keys(client, [name]),
    "attach a policy": lambda client, name: client.send(
        f"{ADMIN}/set-user-or-group-policy", f"policyName=readonly&userOrGroup=user-{name}", b"", 200
    ),
    "create a bucket": lambda client, name: client.send(f"/bucket-{name}", "", b"", 200),
    "set a bucket policy": lambda client, name: client.send(
        f"/bucket-{name}", "policy=", bucket_policy(f"bucket-{name}").encode(), 204
    ),
}


def time_changes(deployment, prefix, count):
    """Returns the milliseconds that each change took, by kind. Requests go through all nodes in turn."""
    clients = [Client(deployment, port) for port in deployment.ports]
    times = {kind: [] for kind in CHANGES}
    for number in range(count):
        for kind, change in CHANGES.items():
            times[kind].append(change(clients[number % NODES], f"{prefix}{number}"))
    return times


def populate(options, deployment):
    """Fills the cluster. Returns the milliseconds of single changes meanwhile, which overlap the snapshots."""
    batches = [range(options.size)[first : first + IMPORT_BATCH] for first in range(0, options.size, IMPORT_BATCH)]
    done, times = threading.Event(), []

    def run_imports(worker):
        client = Client(deployment, deployment.ports[worker % NODES], IMPORT_SECONDS)
        for names in batches[worker::IMPORTERS]:
            for send in (import_users, import_keys, import_buckets):
                send(client, names)
            if names[0] % 10_000 == 0:
                progress(f"imported about {names[-1] + 1:,}")

    def probe():
        client = Client(deployment, deployment.ports[0])
        while not times or not done.wait(0.1):
            times.append(CHANGES["set a bucket policy"](client, "before0"))

    with ThreadPoolExecutor(IMPORTERS + 1) as pool:
        probing = pool.submit(probe)
        try:
            list(pool.map(run_imports, range(IMPORTERS)))
        finally:
            done.set()
        probing.result()
    return times


def rejoin_empty(deployment):
    """Erases the drives of the first node. Returns the seconds until it has all buckets and is ready."""
    buckets = deployment.metric("minio_cluster_bucket_total")
    deployment.kill(deployment.ports[0])
    for drive in (deployment.home / f"n{deployment.ports[0]}").iterdir():
        shutil.rmtree(drive)
        drive.mkdir()
    started = time.monotonic()
    deployment.start(deployment.ports[0])
    deployment.wait_until(
        lambda: deployment.is_ready() and deployment.metric("minio_cluster_bucket_total") == buckets,
        "join",
        JOIN_SECONDS,
    )
    return time.monotonic() - started


def add_arguments(parser):
    parser.add_argument("--size", type=int, default=100_000, help="users, and as many access keys and buckets")
    parser.add_argument("--changes", type=int, default=150, help="timed changes of each kind")
    parser.add_argument("--drives", type=int, default=2, help="of each node")


def run(options, report):
    report.describe(
        f"{NODES} nodes hold {options.size:,} users, and as many access keys and buckets with 1 KB policies."
    )
    with Deployment(options, "Filled", NODES, options.drives) as deployment:
        before = time_changes(deployment, "before", options.changes)
        started = time.monotonic()
        loaded = populate(options, deployment)
        rate = 4 * options.size / (time.monotonic() - started)
        os.sync()
        filled = time_changes(deployment, "filled", options.changes)
        report.add("Changes while filling", f"{rate:,.0f} per s")
        report.add(
            "One change while filling: median, longest", f"{statistics.median(loaded):,.0f}, {max(loaded):,.0f} ms"
        )
        report.add("Last snapshot", f"{deployment.metric('sarsen_cluster_state_snapshot_bytes') / (1 << 20):,.1f} MiB")
        report.add("Peak memory of a node", f"{deployment.peak_memory_mib():,.0f} MiB")
        report.add("An empty node joins", f"{rejoin_empty(deployment):,.1f} s")
        time_changes(deployment, "joined", NODES)
    with Deployment(options, "Empty", NODES, options.drives) as deployment:
        after = time_changes(deployment, "after", options.changes)
    report.raw["change_ms"] = {"before": before, "filled": filled, "after": after}
    for kind in CHANGES:
        large, empty = statistics.median(filled[kind]), statistics.median(before[kind] + after[kind])
        figure = f"{large:.1f} / {empty:.1f} ms = {large / empty:.2f}"
        report.add(f"{kind.capitalize()}, filled / empty", figure, f"≤ {RATIO_MAX}", large / empty <= RATIO_MAX)
