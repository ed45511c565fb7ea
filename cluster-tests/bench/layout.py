"""Measures what clients keep of their rate while data moves to an added node, and to a new width."""

import json
import statistics
import time

from bench.deployment import Deployment, settle
from bench.report import BenchError, Report, number, progress, spread
from harness import KIB, MIB, free_ports

NODES, DRIVES = 4, 2
# The share of their rate that clients keep during a move.
TARGET = 0.7
READ_OBJECTS = 200
# How long a change may take without clients.
FINISH_SECONDS = 1800
WORKLOADS = {
    "GET 4 KiB": ("get", {"size": 4 * KIB, "prefix": "small/"}),
    "PUT 4 KiB": ("put", {"size": 4 * KIB, "prefix": "new-small/"}),
    "GET 1 MiB": ("get", {"size": MIB, "prefix": "medium/"}),
    "PUT 1 MiB": ("put", {"size": MIB, "prefix": "new-medium/"}),
}


def add_arguments(parser):
    parser.add_argument("--objects", type=int, default=100_000, help="stored objects of 4 KiB")
    parser.add_argument("--large", type=int, default=500, help="stored objects of 8 MiB")
    parser.add_argument("--clients", type=int, default=16, help="concurrent foreground requests; 0 for none")
    parser.add_argument("--speed", type=int, help="of the relocation job in percent, instead of its default")
    parser.add_argument("--rounds", type=int, default=5, help="samples of each rate before a change")
    parser.add_argument("--seconds", type=float, default=1, help="of one sample")
    parser.add_argument("--timeout", type=float, default=1800, help="seconds after which to stop sampling a change")


def call(deployment, action, body=None, query=""):
    method, payload = ("GET", b"") if body is None else ("POST", json.dumps(body).encode())
    return json.loads(deployment.request(method, f"/minio/admin/v3/layout/{action}", query, payload).response or "{}")


def add_node(deployment):
    """Starts a further node, whose drives are spares."""
    [port] = free_ports(1)
    paths = [deployment.home / f"n{port}/d{drive}" for drive in range(DRIVES)]
    for path in paths:
        path.mkdir(parents=True)
    call(deployment, "add", {"endpoints": [f"http://{deployment.host}:{port}{path}" for path in paths]})
    deployment.ports.append(port)
    deployment.drives += [(port, path) for path in paths]
    deployment.start(port)
    deployment.wait_until(deployment.is_ready, "add a node")
    deployment.wait_until(lambda: all(drive["online"] for drive in call(deployment, "status")["drives"]), "add drives")


def sample_round(options, deployment):
    common = {"keys": READ_OBJECTS, "clients": options.clients, "seconds": options.seconds}
    return {name: deployment.measure(op, **flags, **common) for name, (op, flags) in WORKLOADS.items()}


def is_moving(deployment):
    status = call(deployment, "status")
    return status["pendingMoves"] or status.get("widthChange", {}).get("pendingSlots")


def measure_idle_change(report: Report, deployment: Deployment, label: str, edits: dict[str, int]) -> None:
    plan, started = call(deployment, "apply", edits, "force=true"), time.monotonic()
    deployment.wait_until(lambda: not is_moving(deployment), "finish the change", FINISH_SECONDS)
    figures = f"{number(plan['bytesToMove'] / MIB)} MiB, {time.monotonic() - started:,.1f} s"
    report.add(f"{label}: shards to write, and duration", figures)


def measure_change(options, report, deployment, label, edits):
    settle([deployment], 60)
    if not options.clients:
        measure_idle_change(report, deployment, label, edits)
        return
    before = [sample_round(options, deployment) for _ in range(options.rounds)]
    plan, started, during = call(deployment, "apply", edits, "force=true"), time.monotonic(), []
    while time.monotonic() - started < options.timeout:
        results = sample_round(options, deployment)
        # Part of the last round ran after the change.
        if not is_moving(deployment):
            break
        during.append(results)
        progress(f"{label}: {time.monotonic() - started:,.0f} s")
    if not during:
        raise BenchError("the change ended within one round; store more objects")
    report.raw[label] = {"before": before, "during": during}
    seconds, moved = time.monotonic() - started, plan["bytesToMove"]
    duration = f"{'over ' if is_moving(deployment) else ''}{seconds:,.0f} s"
    report.add(f"{label}: shards to write, and duration", f"{number(moved / MIB)} MiB, {duration}")
    for name in WORKLOADS:
        usual = statistics.median(results[name]["ops_per_s"] for results in before)
        shares = [results[name]["ops_per_s"] / usual for results in during]
        is_met = statistics.median(shares) >= TARGET
        report.add(f"{label}: share of the {name} rate", spread(shares), f"≥ {TARGET}", is_met)
    results = [result for results in during for result in results.values()]
    errors, ops = (sum(result[field] for result in results) for field in ("errors", "ops"))
    report.add(f"{label}: requests that need a retry", f"{errors:,} of {errors + ops:,}")


def run(options, report):
    report.describe(
        f"{NODES} × {DRIVES} drives store {options.objects:,} objects of 4 KiB and {options.large:,} of 8 MiB."
        f" {options.clients} clients use all nodes, and never retry. Shares are relative to the rate before the change."
    )
    with Deployment(options, "Sarsen", NODES, DRIVES) as deployment:
        deployment.fill(options.objects, 4 * KIB, prefix="small/")
        deployment.fill(READ_OBJECTS, MIB, prefix="medium/")
        deployment.fill(options.large, 8 * MIB, prefix="large/")
        add_node(deployment)
        if options.speed:
            report.describe(f"The relocation job runs at {options.speed}%.")
            control = {"action": "speed", "job": "relocation", "percent": options.speed}
            deployment.request("POST", "/minio/admin/v3/jobs", body=json.dumps(control).encode())
        measure_change(options, report, deployment, "Fifth node", {})
        deployment.wait_until(lambda: call(deployment, "status")["settled"], "finish the move", FINISH_SECONDS)
        measure_change(options, report, deployment, "Width 8 to 10", {"width": 10})
