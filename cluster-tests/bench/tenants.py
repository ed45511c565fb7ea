"""Measures what one hostile tenant costs another user, an administrator and the node's memory.

The attacker's clients run on the same cores as the server, at the lowest priority.
"""

import argparse
import concurrent.futures
import io
import os
import pathlib
import statistics
import tarfile
import time

from bench.deployment import Client, Deployment, alternate, settle
from bench.report import BenchError, Report, number, paired_ratios, progress, spread
from harness import BINARY, KIB, MIB, SECRET, Server
from harness.floods import bulk_delete, flood, open_connections
from harness.hard_disk import HardDisks
from harness.isolation import enter_mount_namespace
from harness.tenants import Tenant

RATE_TARGET, ADMIN_TARGET_MS, MEMORY_TARGET_MIB, BASELINE_TARGET = 1 / 3, 1000, 400, 0.95
CONNECTIONS, KEYS = 500, 1000
# How long an attack runs before the measurement starts.
RAMP_SECONDS = 2
# On hard disks: the heavy user's clients and object size, and the light user's objects, which are read only once.
HEAVY_CLIENTS, HEAVY_SIZE, COLD_KEYS, COLD_SIZE = 64, 8 * MIB, 300, 256 * KIB


class Endpoint:
    """Lets the clients of the test harness reach a deployment."""

    client, bucket, address, endpoint = Server.client, Server.bucket, Server.address, Server.endpoint

    def __init__(self, deployment):
        self.host, self.port, self.buckets = deployment.host, deployment.ports[0], time.monotonic_ns()


def add_arguments(parser):
    parser.add_argument("--clients", type=int, default=8, help="concurrent requests of the other user")
    parser.add_argument("--seconds", type=float, default=3, help="of one sample")
    parser.add_argument("--attack", action="append", choices=ATTACKS, help="run only this attack; can be repeated")
    parser.add_argument(
        "--baseline", type=pathlib.Path, help="another binary, to compare the rates without an attack, or on disks"
    )
    parser.add_argument("--rounds", type=int, default=9, help="samples of that comparison")
    parser.add_argument("--hard-disks", action="store_true", help="measure latencies on emulated disks; requires root")


def load_flags(tenant):
    return {"access": tenant.name, "secret": SECRET, "bucket": tenant.bucket}


def busy(op, size=4 * KIB, keys=KEYS):
    def prepare(deployment, tenant):
        deployment.fill(keys, size, **load_flags(tenant))
        flags = {"size": size, "keys": keys, "clients": CONNECTIONS, "threads": 1, **load_flags(tenant)}
        return lambda seconds: deployment.load("run", op, seconds=seconds, **flags)

    return prepare


def repeat(build_request, clients, reads=True):
    def prepare(_, tenant):
        request = build_request(tenant)
        if reads:
            with open_connections(tenant.server, [request]) as (connection,):
                if b" 200 " not in (response := connection.recv(4096)):
                    raise BenchError(f"the attacker's request is invalid: {response}")

        def attack(seconds):
            with flood(tenant.server, request, clients, seconds, 0 if reads else seconds):
                time.sleep(seconds)

        return attack

    return prepare


def unread_events(deployment, tenant):
    tenant.s3.put_object(Bucket=tenant.bucket, Key="k", ContentType='"' * 8000)
    heads = repeat(lambda _: tenant.request("HEAD", f"/{tenant.bucket}/k"), 8)(deployment, tenant)

    def attack(seconds):
        with flood(tenant.server, tenant.listen(), 128, seconds, seconds):
            heads(seconds)

    return attack


def large_proposal(tenant):
    prefix = '"' * 1000
    rule = f"<Rule><Status>Disabled</Status><Prefix>{prefix}</Prefix><Expiration><Days>1</Days></Expiration></Rule>"
    document = f"<LifecycleConfiguration>{rule * 200}</LifecycleConfiguration>".encode()
    return tenant.request("PUT", f"/{tenant.bucket}", "lifecycle=", document)


def large_document(tenant):
    return tenant.request("POST", f"/{tenant.bucket}", "delete=", bulk_delete(['"' * 1024] * 1000, "invalid"))


def snowball(tenant):
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name in range(1000):
            archive.addfile(tarfile.TarInfo(str(name)))
    headers = {"x-amz-meta-snowball-auto-extract": "true"}
    return tenant.request("PUT", f"/{tenant.bucket}/a.tar", "", packed.getvalue(), headers)


# Each prepares a tenant, and returns a function that attacks for some seconds.
ATTACKS = {
    "small-gets": busy("get"),
    "small-puts": busy("put"),
    "listings": busy("page"),
    "large-gets": busy("get", 4 * MIB, 8),
    "large-puts": busy("put", MIB, 1),
    "dry-runs": repeat(lambda tenant: tenant.expensive_dry_run(500), 200),
    "stalled-links": repeat(lambda tenant: tenant.stalled_upload(presigned=True), 2 * CONNECTIONS, reads=False),
    "unread-events": unread_events,
    "unread-documents": repeat(large_document, 200, reads=False),
    "proposals": repeat(large_proposal, 200),
    "snowballs": repeat(snowball, 50),
}


def sample(options, deployment, tenant, op):
    flags = {"keys": KEYS, "clients": options.clients, "threads": 1, "seconds": options.seconds}
    return deployment.measure(
        op, prefix="k" if op == "get" else f"{time.monotonic_ns()}/", **flags, **load_flags(tenant)
    )


def new_victim(deployment):
    victim = Tenant(Endpoint(deployment))
    deployment.fill(KEYS, 4 * KIB, **load_flags(victim))
    return victim


def measure_attack(options, report, deployment, name):
    victim, attacker = new_victim(deployment), Tenant(Endpoint(deployment))
    attack = ATTACKS[name](deployment, attacker)
    settle([deployment], 3)
    alone = {op: sample(options, deployment, victim, op) for op in ("get", "put")}
    deployment.reset_peak_memory()
    # On Linux, the priority belongs to a thread, and its child processes inherit it.
    with concurrent.futures.ThreadPoolExecutor(1, initializer=os.nice, initargs=[19]) as pool:
        seconds, started = RAMP_SECONDS + 2 * options.seconds + 2, time.monotonic()
        running = pool.submit(attack, seconds)
        time.sleep(RAMP_SECONDS)
        query = f"accessKey={attacker.name}&status=enabled"
        admin_ms = Client(deployment, deployment.ports[0]).send("/minio/admin/v3/set-user-status", query)
        attacked = {op: sample(options, deployment, victim, op) for op in alone}
        if time.monotonic() - started > seconds:
            report.add(f"{name}: the attack outlasted the samples", "no", "yes", False)
        report.raw[name] = {"alone": alone, "attacked": attacked, "attacker": running.result()}
    for op, result in attacked.items():
        ratio = result["ops_per_s"] / alone[op]["ops_per_s"]
        report.add(f"{name}: relative {op.upper()} rate", number(ratio), "≥ 1/3", ratio >= RATE_TARGET)
    errors, memory = sum(result["errors"] for result in attacked.values()), deployment.peak_memory_mib()
    report.add(f"{name}: failed requests", str(errors), "0", errors == 0)
    report.add(f"{name}: admin call, ms", number(admin_ms), f"≤ {ADMIN_TARGET_MS}", admin_ms <= ADMIN_TARGET_MS)
    report.add(f"{name}: peak memory, MiB", number(memory), f"< {MEMORY_TARGET_MIB}", memory < MEMORY_TARGET_MIB)


def compare_with_baseline(options, report):
    with (
        Deployment(options, "Sarsen") as new,
        Deployment(options, "Baseline", binary=options.baseline.resolve()) as old,
    ):
        users = {deployment: new_victim(deployment) for deployment in (new, old)}
        for op in ("get", "put"):
            samples = {new: [], old: []}
            for round_number in range(options.rounds):
                for deployment in alternate([new, old], round_number):
                    settle([new, old], 3)
                    samples[deployment].append(sample(options, deployment, users[deployment], op))
            ratios = paired_ratios(samples[new], samples[old])
            is_met = statistics.median(ratios) >= BASELINE_TARGET
            report.add(f"{op.upper()} rate relative to the baseline", spread(ratios), f"≥ {BASELINE_TARGET}", is_met)


def sample_latencies(options: argparse.Namespace, deployment: Deployment, prefix: str) -> dict[str, dict]:
    """Runs one sequential client. It reads each object below `prefix` at most once."""
    flags = {"clients": 1, "threads": 1, "seconds": options.seconds}
    keys = {"prefix": prefix, "shuffle": 1, "keys": COLD_KEYS, "ops": COLD_KEYS}
    return {
        "GET 256 KiB": deployment.measure("get", size=COLD_SIZE, **keys, **flags),
        "PUT 4 KiB": deployment.measure("put", size=4 * KIB, prefix=f"new/{prefix}", **flags),
    }


def measure_on_hard_disks(options: argparse.Namespace, report: Report, name: str, binary: pathlib.Path) -> None:
    """Compares a light user's latency alone with that beside a user whose uploads saturate the disks."""
    deployment = Deployment(options, name, binary=binary)
    [port] = deployment.ports
    with HardDisks(options.dir, [drive for _, drive in deployment.drives]) as disks, deployment:
        try:
            heavy = Tenant(Endpoint(deployment))
            for prefix in ("alone/", "beside/"):
                deployment.fill(COLD_KEYS, COLD_SIZE, prefix=prefix)
            deployment.stop(port)
            disks.remount()
            deployment.start(port)
            deployment.wait_until(lambda: deployment.request("PUT", "/bench/probe"), "accept writes")
            disks.wait_until_quiet(2)
            disks.set_delays(True)
            alone = sample_latencies(options, deployment, "alone/")
            flags = {"size": HEAVY_SIZE, "clients": HEAVY_CLIENTS, "threads": 1, **load_flags(heavy)}
            with concurrent.futures.ThreadPoolExecutor(1) as pool:
                seconds = RAMP_SECONDS + 2 * options.seconds + 2
                running = pool.submit(deployment.load, "run", "put", seconds=seconds, **flags)
                time.sleep(RAMP_SECONDS)
                beside = sample_latencies(options, deployment, "beside/")
        finally:
            # The deployment would otherwise delete every file through the emulator.
            for running_port in list(deployment.processes):
                deployment.kill(running_port)
            disks.close()
    uploads = running.result()
    report.raw[name] = {"alone": alone, "beside": beside, "heavy": uploads}
    for label, result in beside.items():
        figures = [number(us / 1000) for us in (alone[label]["p50_us"], result["p50_us"], result["p99_us"])]
        report.add(f"{name}: {label}, ms: median alone; median and p99 beside", "{}; {}, {}".format(*figures))
    report.add(f"{name}: the heavy user's MiB/s", number(uploads["ops_per_s"] * HEAVY_SIZE / MIB))
    errors = sum(result["errors"] for result in (*beside.values(), uploads))
    report.add(f"{name}: failed requests", str(errors), "0", errors == 0)


def run(options, report):
    if options.hard_disks:
        if os.geteuid():
            raise BenchError("emulated disks need FUSE and loop devices; run this suite as root")
        enter_mount_namespace()
        report.describe(
            f"One node with four emulated hard disks. A light user has one client, and a heavy one {HEAVY_CLIENTS}"
            f" that upload {HEAVY_SIZE // MIB} MiB each."
        )
        measure_on_hard_disks(options, report, "Sarsen", BINARY)
        if options.baseline:
            measure_on_hard_disks(options, report, "Baseline", options.baseline.resolve())
        return
    report.describe(f"One node with four drives. The other user has {options.clients} clients and objects of 4 KiB.")
    for name in options.attack or ATTACKS:
        progress(name)
        with Deployment(options, "Sarsen") as deployment:
            measure_attack(options, report, deployment, name)
    if options.baseline:
        compare_with_baseline(options, report)
