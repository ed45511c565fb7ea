"""Compares the rates of small PUTs and GETs with the audit history on and off.

For the size of records and the time of searches, run
`cargo run --release -p audit-history --example audit_scale`.
"""

import argparse
import statistics
import time

from bench.deployment import Deployment, alternate, settle
from bench.report import Report, paired_ratios, spread
from bench.row import SMALL, Result

TARGETS = {"put": 0.95, "get": 0.98}
KEYS = 1000


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nodes", type=int, default=1, help="each with four drives")
    parser.add_argument("--clients", type=int, default=16, help="concurrent requests")
    parser.add_argument("--seconds", type=float, default=6, help="of one sample; records are stored every 2")
    parser.add_argument("--rounds", type=int, default=9, help="samples of each server and operation")


def run(options: argparse.Namespace, report: Report) -> None:
    report.describe(f"{options.nodes} x 4 drives, {options.clients} clients, and objects of 4 KiB.")
    with (
        Deployment(options, "On", options.nodes) as on,
        Deployment(options, "Off", options.nodes, variables={"SARSEN_AUDIT_HISTORY": "off"}) as off,
    ):
        for deployment in (on, off):
            deployment.fill(KEYS, SMALL, prefix="k")
        flags = {"size": SMALL, "keys": KEYS, "clients": options.clients, "seconds": options.seconds}
        for op, target in TARGETS.items():
            samples: dict[Deployment, list[Result]] = {on: [], off: []}
            for round_number in range(options.rounds):
                for deployment in alternate([on, off], round_number):
                    settle([on, off], 3)
                    prefix = "k" if op == "get" else f"{time.monotonic_ns()}/"
                    samples[deployment].append(deployment.run(op, prefix=prefix, **flags))
            ratios = paired_ratios(samples[on], samples[off])
            is_met = statistics.median(ratios) >= target
            report.add(f"{op.upper()} rate, on relative to off", spread(ratios), f"≥ {target}", is_met)
            costs = paired_ratios(samples[on], samples[off], "server_cpu_us")
            report.add(f"{op.upper()} server CPU time, on relative to off", spread(costs))
