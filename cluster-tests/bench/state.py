"""What a large cluster state costs on three nodes: the latency of changes, and the join of an empty node.

Changes are timed one at a time on an empty cluster, on the same cluster once it is filled, and on another
empty cluster. SARSEN_BINARY selects a server binary; the load program must be in the same directory.
"""

import argparse
import contextlib
import hashlib
import http.client
import io
import json
import os
import pathlib
import re
import shutil
import statistics
import threading
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor

from bench.cluster import Client, multi_node

NODES, PORT = 3, 18620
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
        raise SystemExit(f"bucket import failed: {client.response[:500]}")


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


def time_changes(options, group, prefix):
    """Returns the milliseconds that each change took, by kind. Requests go through all nodes in turn."""
    clients = [Client(options.bench, port) for port in group.ports]
    times = {kind: [] for kind in CHANGES}
    for number in range(options.changes):
        for kind, change in CHANGES.items():
            times[kind].append(change(clients[number % NODES], f"{prefix}{number}"))
    return times


def populate(options, group):
    """Fills the cluster. Returns the milliseconds of single changes meanwhile, which overlap the snapshots."""
    batches = [range(options.size)[first : first + IMPORT_BATCH] for first in range(0, options.size, IMPORT_BATCH)]
    done, times = threading.Event(), []

    def run_imports(worker):
        client = Client(options.bench, group.ports[worker % NODES])
        client.connection.timeout = IMPORT_SECONDS
        for names in batches[worker::IMPORTERS]:
            for send in (import_users, import_keys, import_buckets):
                send(client, names)
            if names[0] % 10_000 == 0:
                options.bench.progress(f"imported about {names[-1] + 1:,}")

    def probe():
        client = Client(options.bench, group.ports[0])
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


def rejoin_empty(group):
    """Erases the drives of the first node. Returns the seconds until it has all buckets and is ready."""
    buckets = group.metric("minio_cluster_bucket_total")
    group.processes[0].kill()
    group.processes[0].wait()
    for drive in (group.home / f"n{group.ports[0]}").iterdir():
        shutil.rmtree(drive)
        drive.mkdir()
    started = time.monotonic()
    group.processes[0] = group.start(0)
    while time.monotonic() - started < JOIN_SECONDS and group.processes[0].poll() is None:
        connection = http.client.HTTPConnection("127.0.0.1", group.ports[0], timeout=10)
        with contextlib.suppress(OSError), contextlib.closing(connection):
            connection.request("GET", "/minio/health/ready")
            if connection.getresponse().status == 200 and group.metric("minio_cluster_bucket_total") == buckets:
                return time.monotonic() - started
        time.sleep(0.2)
    raise SystemExit(f"the empty node did not join; see {group.home}")


def peak_mib(process):
    return int(re.search(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[1]) / 1024


def measure(options):
    """Prints the table. Returns whether all targets were met."""
    with multi_node(options.bench, options.dir / "filled", NODES, options.drives, PORT) as group:
        before = time_changes(options, group, "before")
        started = time.monotonic()
        loaded = populate(options, group)
        rate = 4 * options.size / (time.monotonic() - started)
        os.sync()
        filled = time_changes(options, group, "filled")
        rows = [
            ("changes while filling", f"{rate:,.0f} per s"),
            ("one change while filling: median, longest", f"{statistics.median(loaded):,.0f}, {max(loaded):,.0f} ms"),
            ("last snapshot", f"{group.metric('sarsen_cluster_state_snapshot_bytes') / (1 << 20):,.1f} MiB"),
            ("peak memory of a node", f"{max(map(peak_mib, group.processes)):,.0f} MiB"),
            ("an empty node joins", f"{rejoin_empty(group):,.1f} s"),
        ]
        time_changes(argparse.Namespace(bench=options.bench, changes=NODES), group, "joined")
    with multi_node(options.bench, options.dir / "empty", NODES, options.drives, PORT + NODES) as group:
        after = time_changes(options, group, "after")
    print(f"| {options.size:,} users, access keys and buckets with 1 KB policies | measured | target | |")
    print("|---|---:|---:|---|")
    ratios = []
    for kind in CHANGES:
        large, empty = statistics.median(filled[kind]), statistics.median(before[kind] + after[kind])
        ratios.append(large / empty)
        verdict = "met" if ratios[-1] <= RATIO_MAX else "MISSED"
        figure = f"{large:.1f} / {empty:.1f} ms = {ratios[-1]:.2f}"
        print(f"| {kind}, filled / empty | {figure} | ≤ {RATIO_MAX} | {verdict} |")
    for label, figure in rows:
        print(f"| {label} | {figure} | | |")
    return max(ratios) <= RATIO_MAX


def main(bench, args):
    parser = argparse.ArgumentParser(prog="bench state", description=__doc__)
    parser.add_argument("--size", type=int, default=100_000, help="users, and as many access keys and buckets")
    parser.add_argument("--changes", type=int, default=150, help="timed changes of each kind")
    parser.add_argument("--drives", type=int, default=2, help="of each node")
    parser.add_argument("--dir", type=pathlib.Path, default=bench.TARGET / "bench-state", help="data directory")
    options = parser.parse_args(args)
    options.bench, options.no_sarsen, options.no_weed = bench, False, True
    if binary := os.environ.get("SARSEN_BINARY"):
        bench.SARSEN = pathlib.Path(binary).resolve()
        bench.LOAD = bench.SARSEN.with_name("load")
    else:
        bench.build(options)
    options.dir = options.dir.resolve()
    shutil.rmtree(options.dir, ignore_errors=True)
    is_met = measure(options)
    # After an error the directory stays, for its logs.
    shutil.rmtree(options.dir)
    raise SystemExit(0 if is_met else 1)
