"""Measures a store with millions of objects, and the CPU, memory and disk space that a node needs."""

import statistics
import time

from bench.deployment import Deployment, alternate, disk_mib, settle
from bench.report import number, paired_ratios, progress, spread
from harness import KIB, MIB
from harness.processes import cpu_seconds

# The store that counts as empty needs something to read, and more than one page to list.
REFERENCE_OBJECTS = 1200
SLOWDOWN_TARGET, IDLE_PERCENT_TARGET, MEMORY_MIB_TARGET, DRIVE_MIB_TARGET = 1.5, 1, 300, 16


def add_arguments(parser):
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), help="parts to run")
    parser.add_argument("--objects", type=int, default=5_000_000, help="objects in the large store")
    parser.add_argument("--size", type=int, default=100, help="bytes per object in the large store")
    parser.add_argument("--nodes", type=int, default=1, help="nodes of the large store, with four drives each")
    parser.add_argument("--clients", type=int, default=64, help="concurrent PUTs and GETs")
    parser.add_argument("--rounds", type=int, default=5, help="of each comparison")
    parser.add_argument("--seconds", type=float, default=2, help="of one measurement")
    parser.add_argument("--idle-seconds", type=float, default=60, help="over which idle CPU is averaged")


def measure_empty_drive(options, report):
    with Deployment(options, "Empty") as deployment:
        settle([deployment], 10)
        size = max(disk_mib(drive) for _, drive in deployment.drives)
    report.add("Size of an empty drive, MiB", number(size), f"≤ {DRIVE_MIB_TARGET}", size <= DRIVE_MIB_TARGET)


def measure_idle_cpu(options, report):
    with Deployment(options, "Idle", nodes=4) as deployment:
        deployment.fill(100, 4 * KIB)
        progress(f"leaving four nodes idle for {1.5 * options.idle_seconds:g} s")
        time.sleep(options.idle_seconds / 2)
        before = {process: cpu_seconds(process) for process in deployment.processes.values()}
        time.sleep(options.idle_seconds)
        deployment.check_running()
        percents = [100 * (cpu_seconds(process) - used) / options.idle_seconds for process, used in before.items()]
        memory = deployment.memory_mib()
    is_met = max(percents) <= IDLE_PERCENT_TARGET
    report.add("Idle CPU of each of 4 × 4 nodes, % of a core", spread(percents), f"≤ {IDLE_PERCENT_TARGET}", is_met)
    report.add("Idle memory of such a node, MiB", number(memory))


def measure_peak_memory(options, report):
    results = report.raw["memory"] = []
    with Deployment(options, "Memory", drives=16) as deployment:
        for op, size in (("put", 4 * KIB), ("put", MIB), ("put", 32 * MIB), ("multipart", 16 * MIB)):
            flags = {"prefix": f"{op}-{size}/", "size": size, "clients": options.clients, "seconds": options.seconds}
            written = deployment.run(op, **flags, ops=max(options.clients, 1024 * MIB // size))
            results += [written, deployment.run("get", **flags, keys=written["ops"])]
            peak = deployment.peak_memory_mib()
            progress(f"peak memory after {op} and get of {size:,} bytes: {peak:,.0f} MiB")
    label = f"Peak memory with 16 drives and {options.clients} clients, MiB"
    report.add(label, number(peak), f"≤ {MEMORY_MIB_TARGET}", peak <= MEMORY_MIB_TARGET)


def measure_large_store(options, report):
    with Deployment(options, "Large", options.nodes) as large, Deployment(options, "Empty", options.nodes) as empty:
        counts = {large: options.objects, empty: min(REFERENCE_OBJECTS, options.objects)}
        for deployment, count in counts.items():
            deployment.fill(count, options.size)
        settle(counts, 120)
        label = f"{options.objects:,} objects of {options.size:,} bytes on {options.nodes} × 4 drives"
        report.add(f"Disk space of {label}, MiB", number(large.disk_mib()))
        # PUT comes last, because it fills the empty store.
        for op, name, clients in (
            ("get", "GET", options.clients),
            ("page", "List page", 1),
            ("put", "PUT", options.clients),
        ):
            results = report.raw[op] = {large.name: [], empty.name: []}
            for round_number in range(options.rounds):
                for deployment in alternate(list(counts), round_number):
                    settle(counts, 3)
                    keys = {"prefix": f"new-{round_number}/"} if op == "put" else {"keys": counts[deployment]}
                    result = deployment.run(op, **keys, size=options.size, clients=clients, seconds=options.seconds)
                    results[deployment.name].append(result)
            rates = (statistics.median(result["ops_per_s"] for result in it) for it in results.values())
            report.add(f"{name}, per second in the large and the empty store", "; ".join(map(number, rates)))
            ratios = paired_ratios(results[empty.name], results[large.name])
            is_met = statistics.median(ratios) <= SLOWDOWN_TARGET
            report.add(f"{name}, time relative to the empty store", spread(ratios), f"≤ {SLOWDOWN_TARGET}", is_met)
        report.add("Peak memory of a node of the large store, MiB", number(large.peak_memory_mib()))
        report.add("Time until that node is ready after a restart, ms", number(1000 * large.restart(large.ports[0])))


PARTS = {
    "drive": measure_empty_drive,
    "idle": measure_idle_cpu,
    "memory": measure_peak_memory,
    "objects": measure_large_store,
}


def run(options, report):
    for part in options.only:
        PARTS[part](options, report)
