"""Measures the time and memory that the view of a bucket's largest prefixes takes."""

import argparse
import json
import statistics
import time

from bench.deployment import Deployment, settle
from bench.report import BenchError, Report, number, spread

SECONDS_PER_MILLION_TARGET = 10
# What the scan of the whole bucket may need beyond that of one prefix.
MEMORY_GROWTH_MIB_TARGET = 32


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--objects", type=int, default=1_000_000, help="objects in the bucket")
    parser.add_argument("--prefixes", type=int, default=100, help="prefixes among which they are divided")
    parser.add_argument("--size", type=int, default=100, help="bytes per object")
    parser.add_argument("--nodes", type=int, default=1, help="nodes, with four drives each")
    parser.add_argument("--rounds", type=int, default=3, help="scans")


def time_scan(deployment: Deployment, prefix: str, objects: int) -> float:
    """Returns the seconds that a scan takes. It must find `objects` objects."""
    started = time.monotonic()
    response = deployment.request("GET", "/minio/admin/v3/prefix-usage", f"bucket=space&prefix={prefix}").response
    seconds = time.monotonic() - started
    last = json.loads(response.strip().splitlines()[-1])
    if "report" not in last or last["report"]["total"]["objects"] != objects:
        raise BenchError(f"the scan did not count {objects:,} objects: {str(last)[:300]}")
    return seconds


def run(options: argparse.Namespace, report: Report) -> None:
    per_prefix = options.objects // options.prefixes
    objects = per_prefix * options.prefixes
    report.describe(f"{objects:,} objects in {options.prefixes:,} prefixes, on {options.nodes} × 4 drives.")
    with Deployment(options, "Sarsen", options.nodes) as deployment:
        deployment.request("PUT", "/space")
        for index in range(options.prefixes):
            deployment.fill(per_prefix, options.size, bucket="space", prefix=f"{index}-/")
        settle([deployment], 120)
        deployment.reset_peak_memory()
        time_scan(deployment, "0-", per_prefix)
        small = deployment.peak_memory_mib()
        seconds = report.raw["seconds"] = [time_scan(deployment, "", objects) for _ in range(options.rounds)]
        growth = deployment.peak_memory_mib() - small
    target = SECONDS_PER_MILLION_TARGET * objects / 1e6
    report.add("Time of a scan, s", spread(seconds), f"< {target:g}", statistics.median(seconds) < target)
    label = "Peak memory beyond that of a scan of one prefix, MiB"
    report.add(label, number(growth), f"≤ {MEMORY_GROWTH_MIB_TARGET}", growth <= MEMORY_GROWTH_MIB_TARGET)
