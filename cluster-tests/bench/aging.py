"""Measures a mass delete, and the listing latency and disk space some minutes later."""

import statistics
import time

from bench.deployment import BUCKET, Deployment, alternate, settle
from bench.report import BenchError, number, paired_ratios, progress, spread
from harness import KIB

CLIENTS, ROUNDS, LISTINGS = 64, 3, 20
DELETE_TARGET, LISTING_TARGET, SPACE_TARGET = 0.7, 3, 0.9
# Sorts after the deleted keys, so that a listing has to pass them all.
LAST_KEY = "z"


def add_arguments(parser):
    parser.add_argument("--objects", type=int, default=400_000, help="objects of the mass delete")
    parser.add_argument("--short-run", type=int, default=10_000, help="objects of a short run, and of one batch")
    parser.add_argument("--size", type=int, default=4 * KIB, help="bytes per object")
    parser.add_argument("--nodes", type=int, default=1, help="nodes, with four drives each")
    parser.add_argument("--wait", type=float, default=300, help="seconds between the deletion and the checks")


def measure_short_runs(options):
    """Returns the results of short runs on a store of their own."""
    results = []
    with Deployment(options, "Short", options.nodes) as deployment:
        for round_number in range(ROUNDS):
            deployment.fill(options.short_run, options.size, prefix=f"{round_number}/")
            settle([deployment], 10)
            results.append(deployment.run("delete", prefix=f"{round_number}/", clients=CLIENTS, ops=options.short_run))
    return results


def delete_all(options, deployment):
    results = []
    for first in range(0, options.objects, options.short_run):
        count = min(options.short_run, options.objects - first)
        results.append(deployment.run("delete", clients=CLIENTS, first=first, ops=count))
        progress(f"deleted {first + count:,} of {options.objects:,}, {results[-1]['ops_per_s']:,.0f}/s")
    return results


def list_last_key(deployment, bucket):
    result = deployment.load("list", bucket=bucket, repeat=LISTINGS)
    if result["keys"] != LISTINGS:
        raise BenchError(f"{LISTINGS} listings of a bucket with one key returned {result['keys']} keys")
    return result


def measure_listings(report, deployment):
    deployment.request("PUT", "/fresh")
    deployment.request("PUT", f"/fresh/{LAST_KEY}", body=b"last")
    results = report.raw["listings"] = {BUCKET: [], "fresh": []}
    for round_number in range(ROUNDS):
        for bucket in alternate(list(results), round_number):
            results[bucket].append(list_last_key(deployment, bucket))
    for bucket, name in ((BUCKET, "the emptied bucket"), ("fresh", "a fresh bucket")):
        report.add(f"Listing one key in {name}, ms", spread([result["p50_us"] / 1000 for result in results[bucket]]))
    ratios = paired_ratios(results[BUCKET], results["fresh"], "p50_us")
    is_met = statistics.median(ratios) <= LISTING_TARGET
    report.add("Listing latency, relative to the fresh bucket", spread(ratios), f"≤ {LISTING_TARGET}", is_met)


def run(options, report):
    report.describe(
        f"{CLIENTS} clients delete {options.objects:,} objects of {options.size:,} bytes from {options.nodes} × 4"
        f" drives. Listings and space are measured {options.wait:g} seconds later."
    )
    short_runs = report.raw["short_runs"] = measure_short_runs(options)
    short_rates = [result["ops_per_s"] for result in short_runs]
    report.add(f"DELETEs per second, runs of {options.short_run:,}", spread(short_rates))
    with Deployment(options, "Sarsen", options.nodes) as deployment:
        deployment.request("PUT", f"/{BUCKET}/{LAST_KEY}", body=b"last")
        report.add("Listing one key in the new store, ms", number(list_last_key(deployment, BUCKET)["p50_us"] / 1000))
        empty = deployment.disk_mib()
        deployment.fill(options.objects, options.size)
        settle([deployment], 60)
        full = deployment.disk_mib()
        batches = report.raw["batches"] = delete_all(options, deployment)
        deleted_at = time.monotonic()
        rate = options.objects / sum(result["seconds"] for result in batches)
        kept = rate / statistics.median(short_rates)
        report.add("DELETEs per second, sustained", number(rate))
        report.add("Sustained rate, relative to short runs", number(kept), f"≥ {DELETE_TARGET}", kept >= DELETE_TARGET)
        report.add("p99 latency of a batch, ms", spread([result["p99_us"] / 1000 for result in batches]))
        space = report.raw["disk_mib_by_second"] = {}
        while (remaining := deleted_at + options.wait - time.monotonic()) > 0:
            time.sleep(min(remaining, 30))
            elapsed = round(time.monotonic() - deleted_at)
            space[elapsed] = deployment.disk_mib()
            progress(f"{elapsed} s after the deletion: {space[elapsed]:,.0f} MiB in use")
        left = deployment.disk_mib()
        report.add("Disk space when empty, full and at the end, MiB", "; ".join(map(number, (empty, full, left))))
        returned = (full - left) / (full - empty) if full > empty else 0
        report.add("Share of the space returned", f"{returned:.2f}", f"≥ {SPACE_TARGET}", returned >= SPACE_TARGET)
        measure_listings(report, deployment)
