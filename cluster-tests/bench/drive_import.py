"""Compares a start on MinIO's drives with `mc mirror` from the same MinIO to an empty Sarsen."""

import argparse
import pathlib
import shutil
import statistics
import time

from bench.deployment import BUCKET, Deployment, MinioDeployment, alternate, find_program, settle
from bench.migrate import MIRROR, copy
from bench.report import BenchError, Report, number, progress, spread
from harness import KIB, MIB
from harness.drive_import import DATA_DIR, backdate

IMPORT = "the import"
SPEED_MIN, MEMORY_MIB_MAX = 2, 300
IMPORT_SECONDS = 24 * 3600

type Result = dict[str, float]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--small", type=int, default=30_000, help="objects of 4 KiB; 0 omits them")
    parser.add_argument("--large", type=int, default=16, help="objects of 64 MiB; 0 omits them")
    parser.add_argument("--drives", type=int, default=4, help="drives of each server")
    parser.add_argument("--rounds", type=int, default=3, help="copies by each method")
    parser.add_argument("--no-mirror", action="store_true", help="time only the import")


def check_count(target: Deployment, method: str, expected: int) -> None:
    if (copied := target.load("list")["keys"]) != expected:
        raise BenchError(f"{method} copied {copied} of {expected} objects")


def time_mirror(options: argparse.Namespace, source: MinioDeployment, count: int) -> Result:
    command = [find_program("mc", "minio-client"), "mirror", "--quiet", f"old/{BUCKET}", f"new/{BUCKET}"]
    with Deployment(options, "Sarsen", drives=options.drives) as target:
        settle([source, target], 10)
        result: Result = copy(command, source, target)
        check_count(target, MIRROR, count)
        return result


def time_import(options: argparse.Namespace, source: MinioDeployment, count: int) -> Result:
    """Stops MinIO, and times Sarsen from its start on those drives until it is ready."""
    drives: list[pathlib.Path] = [path for _, path in source.drives]
    source.stop(source.ports[0])
    backdate(drives)
    target = Deployment(options, "Sarsen")
    target.drives = source.drives
    target.home.mkdir()
    try:
        settle([], 0)
        started = time.monotonic()
        target.start(target.ports[0])
        target.wait_until(lambda: has_imported(target), "import the drives", IMPORT_SECONDS, interval=0.05)
        result = {"seconds": time.monotonic() - started, "memory_mib": target.peak_memory_mib()}
        check_count(target, IMPORT, count)
    finally:
        target.__exit__()
    for drive in drives:
        shutil.rmtree(drive / DATA_DIR)
    source.start(source.ports[0])
    source.wait_until(source.is_ready, "restart")
    return result


def has_imported(target: Deployment) -> bool:
    """Also ends the wait if the import cannot finish, which `check_count` then reports."""
    page = target.get_anonymously("/minio/health/ready", target.ports[0])
    return page is not None or " ERROR " in target.log_tail(target.ports[0])


def measure(options: argparse.Namespace, count: int, size: int) -> dict[str, list[Result]]:
    """Returns the results of each method, one per round."""
    methods = {IMPORT: time_import} if options.no_mirror else {IMPORT: time_import, MIRROR: time_mirror}
    results: dict[str, list[Result]] = {name: [] for name in methods}
    minio = find_program("minio", "minio-server")
    with MinioDeployment(options, "MinIO", drives=options.drives, binary=minio) as source:
        source.request("DELETE", f"/{BUCKET}/probe-{source.ports[0]}", status=204)
        source.fill(count, size)
        for round_number in range(options.rounds):
            for name in alternate(list(methods), round_number):
                progress(f"{name}, round {round_number + 1} of {options.rounds}")
                results[name].append(methods[name](options, source, count))
    return results


def run(options: argparse.Namespace, report: Report) -> None:
    report.describe(
        f"Each method copies a bucket of MinIO into Sarsen. Drives per server: {options.drives}. The time of the"
        " import runs from Sarsen's start until it is ready, and includes its survey and verification."
    )
    for count, size in ((options.small, 4 * KIB), (options.large, 64 * MIB)):
        if not count:
            continue
        label = f"{count:,} objects of {size // KIB:,} KiB"
        results = report.raw[label] = measure(options, count, size)
        for name, runs in results.items():
            report.add(f"{label}: seconds of {name}", spread([it["seconds"] for it in runs]))
        if MIRROR in results:
            ratios = [other["seconds"] / own["seconds"] for own, other in zip(results[IMPORT], results[MIRROR])]
            is_met = statistics.median(ratios) >= SPEED_MIN
            report.add(f"{label}: speed relative to {MIRROR}", spread(ratios), f"≥ {SPEED_MIN}", is_met)
        peak = max(it["memory_mib"] for it in results[IMPORT])
        report.add(f"{label}: peak MiB of {IMPORT}", number(peak), f"≤ {MEMORY_MIB_MAX}", peak <= MEMORY_MIB_MAX)
