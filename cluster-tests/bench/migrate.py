"""Compares `sarsen migrate` with `mc mirror`, from the same MinIO to an empty Sarsen."""

import statistics
import subprocess
import time

from bench.deployment import Deployment, MinioDeployment, alternate, find_program, settle
from bench.report import BenchError, number, progress, spread
from harness import BINARY, KIB, MIB, USER

MIGRATE, MIRROR = "sarsen migrate", "mc mirror"
# How much more memory ten times the objects may take, for the pages of the listings.
MEMORY_GROWTH_MAX = 1.5


def add_arguments(parser):
    parser.add_argument("--small", type=int, default=30_000, help="objects of 4 KiB")
    parser.add_argument("--large", type=int, default=32, help="objects of 32 MiB")
    parser.add_argument("--rounds", type=int, default=3, help="copies by each program")


def copy(command, source, target):
    """Runs a client. Returns its duration in seconds and its peak memory in MiB."""
    variables = {"HOME": str(target.home)}
    for name, it in (("old", source), ("new", target)):
        variables[f"MC_HOST_{name}"] = f"http://{USER}:{it.secret}@{it.host}:{it.ports[0]}"
    log, started, peak = target.home / "client.log", time.monotonic(), 0
    with open(log, "wb") as output, subprocess.Popen(command, env=variables, stdout=output, stderr=output) as process:
        while process.poll() is None:
            with open(f"/proc/{process.pid}/status") as status:
                peak = max([peak, *(int(line.split()[1]) for line in status if line.startswith("VmHWM"))])
            time.sleep(0.02)
    if process.returncode:
        raise BenchError(f"{command[1]} failed: {log.read_text(errors='replace')[-1000:]}")
    return {"seconds": time.monotonic() - started, "memory_mib": peak / KIB}


def measure(options, source, bucket, count, commands):
    """Returns the results of each program, one per round."""
    results = {name: [] for name in commands}
    for round_number in range(options.rounds):
        for name in alternate(list(commands), round_number):
            progress(f"{bucket}: {name}, round {round_number + 1} of {options.rounds}")
            with Deployment(options, "Sarsen") as target:
                target.request("PUT", f"/{bucket}")
                settle([source, target], 10)
                results[name].append(copy(commands[name], source, target))
                if (copied := target.load("list", bucket=bucket)["keys"]) != count:
                    raise BenchError(f"{name} copied {copied} of {count} objects")
    return results


def run(options, report):
    mc = find_program("mc", "minio-client")
    report.describe(
        "Each program copies a bucket from MinIO to an empty Sarsen, both with four drives. The time of"
        f" `{MIGRATE}` includes its scan, its search for hidden keys and its verification."
    )
    sets = {
        "few": (options.small // 10, 4 * KIB),
        "small": (options.small, 4 * KIB),
        "large": (options.large, 32 * MIB),
    }
    peaks = {}
    with MinioDeployment(options, "MinIO", binary=find_program("minio", "minio-server")) as source:
        for bucket, (count, size) in sets.items():
            source.request("PUT", f"/{bucket}")
            source.fill(count, size, bucket=bucket)
            commands = {MIGRATE: [BINARY, "migrate", "--bucket", bucket, "old", "new"]}
            if bucket != "few":
                commands[MIRROR] = [mc, "mirror", "--quiet", f"old/{bucket}", f"new/{bucket}"]
            results = report.raw[bucket] = measure(options, source, bucket, count, commands)
            label = f"{count:,} objects of {size // KIB:,} KiB"
            peaks[bucket] = max(it["memory_mib"] for it in results[MIGRATE])
            for name, runs in results.items():
                report.add(f"{label}: seconds of `{name}`", spread([it["seconds"] for it in runs]))
                report.add(f"{label}: peak MiB of `{name}`", number(max(it["memory_mib"] for it in runs)))
            if MIRROR in results:
                ratios = [other["seconds"] / own["seconds"] for own, other in zip(results[MIGRATE], results[MIRROR])]
                report.add(
                    f"{label}: speed relative to `{MIRROR}`", spread(ratios), "≥ 1", statistics.median(ratios) >= 1
                )
    growth = peaks["small"] / peaks["few"]
    label = "Peak memory with ten times the objects, relative"
    report.add(label, number(growth), f"≤ {MEMORY_GROWTH_MAX}", growth <= MEMORY_GROWTH_MAX)
