"""Compares Sarsen with MinIO on emulated hard disks with cold caches. Requires root.

Reports rates, and the seeks, flushes and bytes of each operation. Each dataset has its own
store, on one node with one erasure set.
"""

import concurrent.futures
import dataclasses
import functools
import itertools
import os
import re
import threading
import time
import typing

from bench.compare import row_pattern
from bench.deployment import find_program, require_success
from bench.disk_store import PREFIX, Dataset, choose_parity, open_store
from bench.report import BenchError, bold_if, number, progress, table, version
from bench.row import LARGE, MINIO, SARSEN, SMALL
from harness import BINARY, KIB, MIB
from harness.failing_disk import BYTES_PER_SECOND, SEEK_SECONDS
from harness.hard_disk import sum_counters
from harness.isolation import enter_mount_namespace

# The datasets at scale 1. In a rebuild of fewer shard files, fixed costs would dominate.
TINY_OBJECTS, INLINE_OBJECTS, MIB_OBJECTS = Dataset(4000, SMALL), Dataset(800, 256 * KIB), Dataset(400, MIB)
LARGE_OBJECTS, IDLE_OBJECTS = Dataset(32, LARGE), Dataset(400, 2 * MIB)
REBUILT_OBJECTS, REBUILT_UPLOADS = Dataset(200, LARGE), Dataset(50, LARGE, 8 * MIB)
# Clients by object size.
CLIENTS = {SMALL: 64, 256 * KIB: 16, MIB: 16, 2 * MIB: 16, LARGE: 4}
# The share of the disk's sequential rate for a rebuild, and of their own rate for clients meanwhile.
REBUILD_TARGET, CLIENT_TARGET = 0.4, 0.5
# The busy seconds of all disks that a start after a crash may cost.
CRASH_TARGET = 5


class Measurement:
    """Measures time and disk activity from its creation."""

    def __init__(self, store):
        self.store, self.before, self.started = store, store.disks.read_counters(), time.monotonic()
        self.result = {}

    def stop_clock(self, ops, seconds=None):
        seconds = seconds or time.monotonic() - self.started
        busiest = max(disk.busy_seconds for disk in self.store.disks.count_since(self.before))
        self.result = {"ops": ops, "seconds": seconds, "rate": ops / seconds, "utilization": busiest / seconds}

    def collect(self):
        """Returns the result, whose counts include the activity since the clock was stopped."""
        disks = self.store.disks.count_since(self.before)
        busiest = max(disk.busy_seconds for disk in disks)
        return self.result | sum_counters(disks)._asdict() | {"busiest_seconds": busiest}

    def finish(self, has_writes):
        self.store.finish_deferred_work(has_writes)
        return self.collect()


def measure_requests(op, seed, options, store, prefix=PREFIX):
    """Sends one request each for a random part of the keys."""
    store.restart_cold()
    ops = store.count if store.size == LARGE else store.count // 2
    flags = store.dataset | {"prefix": prefix, "clients": CLIENTS[store.size], "shuffle": seed}
    measurement = Measurement(store)
    result = store.server.run(op, **flags, ops=ops, seconds=options.seconds)
    measurement.stop_clock(result["ops"], result["seconds"])
    return measurement.finish(has_writes=op != "get")


measure_get = functools.partial(measure_requests, "get", 1)
measure_put = functools.partial(measure_requests, "put", 2, prefix="new/")
measure_overwrite = functools.partial(measure_requests, "put", 3)
measure_delete = functools.partial(measure_requests, "delete", 4)


def measure_list(_options, store):
    store.restart_cold()
    measurement = Measurement(store)
    result = require_success(store.server.load("list", prefix=PREFIX))
    if result["keys"] != store.count:
        raise BenchError(f"{store.server.name} listed {result['keys']} of {store.count} keys")
    measurement.stop_clock(store.count, result["seconds"])
    return measurement.finish(has_writes=False)


def measure_deep_heal(_options, store):
    store.restart_cold()
    measurement = Measurement(store)
    store.verify_shards()
    measurement.stop_clock(store.count)
    return measurement.finish(has_writes=False)


def run_clients(store, prefix, is_done):
    """Writes new objects until `is_done()`, and returns their rate. Reads would soon be cached."""
    ops = seconds = 0
    while not (ops and is_done()):
        result = store.server.run("put", prefix=prefix, first=ops, size=MIB, clients=4, seconds=1)
        ops, seconds = ops + result["ops"], seconds + result["seconds"]
    return ops / seconds


def measure_rebuild(options, store, with_clients=False):
    store.stop()
    store.replaced.remount(erase=True)
    store.disks.set_delays(True)
    store.start()
    store.evict_open_files()
    remaining = store.wait_for_rebuild_start()
    if remaining <= 0:
        raise BenchError("the rebuild ended before it could be measured; raise --scale")
    measurement, done = Measurement(store), threading.Event()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        clients = with_clients and pool.submit(run_clients, store, "during/", done.is_set)
        try:
            store.wait_for_rebuild_end()
            measurement.stop_clock(remaining)
        finally:
            done.set()
    result = measurement.finish(has_writes=True)
    result["new_disk"] = store.disks.count_since(measurement.before)[-1]._asdict()
    store.verify_shards()
    if with_clients:
        store.disks.set_delays(True)
        deadline = time.monotonic() + options.seconds
        result["client_share"] = clients.result() / run_clients(store, "later/", lambda: time.monotonic() > deadline)
    return result


def measure_idle(options, store, after_crash=False):
    store.restart_cold()
    if after_crash:
        store.server.run("put", prefix="recent/", size=store.size, ops=2)
        store.server.kill(store.port)
        store.disks.remount()
    measurement = Measurement(store)
    if after_crash:
        store.start()
    time.sleep(options.idle_seconds)
    store.server.check_running()
    measurement.stop_clock(1)
    return measurement.collect()


@dataclasses.dataclass(frozen=True)
class Row:
    """One workload. `target` is the lowest acceptable ratio to MinIO."""

    name: str
    dataset: Dataset
    measure: typing.Callable
    target: int = 1

    @property
    def is_idle(self):
        return self.name.startswith("Idle")

    @property
    def label(self):
        return self.name.format(self.dataset.kind)


measure_busy_rebuild = functools.partial(measure_rebuild, with_clients=True)
# Rows of one dataset share a store, so those that add or remove objects come last.
ROWS = [
    Row("GET {}", TINY_OBJECTS, measure_get),
    Row("LIST", TINY_OBJECTS, measure_list, target=3),
    Row("Deep heal {}", TINY_OBJECTS, measure_deep_heal),
    Row("Rebuild {}", TINY_OBJECTS, measure_rebuild, target=3),
    Row("Rebuild {} with clients", TINY_OBJECTS, measure_busy_rebuild),
    Row("PUT {}", TINY_OBJECTS, measure_put, target=3),
    Row("Overwrite {}", TINY_OBJECTS, measure_overwrite),
    Row("DELETE {}", TINY_OBJECTS, measure_delete),
    Row("GET {}", INLINE_OBJECTS, measure_get),
    Row("PUT {}", INLINE_OBJECTS, measure_put),
    Row("GET {}", MIB_OBJECTS, measure_get),
    Row("PUT {}", MIB_OBJECTS, measure_put),
    Row("GET {}", LARGE_OBJECTS, measure_get),
    Row("Deep heal {}", LARGE_OBJECTS, measure_deep_heal),
    Row("PUT {}", LARGE_OBJECTS, measure_put),
    Row("Rebuild {}", REBUILT_OBJECTS, measure_rebuild),
    Row("Rebuild {} with clients", REBUILT_OBJECTS, measure_busy_rebuild),
    Row("Rebuild {}", REBUILT_UPLOADS, measure_rebuild),
    Row("Idle", IDLE_OBJECTS, measure_idle),
    Row("Idle after a crash", IDLE_OBJECTS, functools.partial(measure_idle, after_crash=True)),
]


def add_arguments(parser):
    pattern, servers = functools.partial(row_pattern, rows=ROWS), [SARSEN.lower(), MINIO.lower()]
    parser.add_argument("--rows", type=pattern, default=".", metavar="REGEX", help="rows to run, such as 'get|list'")
    parser.add_argument("--servers", nargs="+", choices=servers, default=servers, help="servers to measure")
    parser.add_argument("--drives", type=int, choices=range(4, 17), default=16, metavar="4..16", help="disks")
    parser.add_argument("--metadata-ssd", action="store_true", help="keep Sarsen's metadata on the host's disk")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of objects")
    parser.add_argument("--seconds", type=float, default=10, help="after which clients start no more requests")
    parser.add_argument("--idle-seconds", type=float, default=120, help="duration of each idle row")
    parser.add_argument("--jobs", type=int, default=1, help="stores to measure at once; more than 1 distorts rates")


def compute_disk_limit(result):
    """Returns the rate at which the busiest disk would be saturated."""
    return result["ops"] / result["busiest_seconds"] if result["busiest_seconds"] else float("inf")


def format_costs(result):
    """Returns the seeks, flushes, KiB read and KiB written per operation."""
    counts = result["seeks"], result["flushes"], result["bytes_read"] / KIB, result["bytes_written"] / KIB
    return [number(count / result["ops"]) if count else "0" for count in counts]


def format_rates(result):
    limit = number(compute_disk_limit(result)) if result["busiest_seconds"] else "no I/O"
    return [number(result["rate"]), limit, f"{result['utilization']:.0%}"]


def join_cells(by_name, names, format_cells):
    """Returns cells with one figure per server, and a dash for a server without a result."""
    columns = [format_cells(by_name[name]) if name in by_name else [] for name in names]
    return [" / ".join(figures) for figures in itertools.zip_longest(*columns, fillvalue="–")]


def compare_rates(report, row, by_name):
    """Returns the cells for the ratio of the rates, that of the disk limits, and the target."""
    if len(by_name) < 2:
        return ["–", "–", f"≥ {row.target}"]
    ours, theirs = by_name[SARSEN], by_name[MINIO]
    ratios = [ours["rate"] / theirs["rate"]]
    if ours["busiest_seconds"] and theirs["busiest_seconds"]:
        ratios.append(compute_disk_limit(ours) / compute_disk_limit(theirs))
    report.is_met &= min(ratios) >= row.target
    cells = [bold_if(ratio < row.target, number(ratio)) for ratio in ratios]
    return [*[*cells, "–"][:2], f"≥ {row.target}"]


def add_checks(report, row, by_name, names, drives):
    """Adds the targets that are not ratios of rates."""

    def add(label, figure, target="", is_met=lambda _: True):
        [cell] = join_cells(by_name, names, lambda result: [number(figure(result))])
        report.add(f"{row.label}: {label}", cell, target, SARSEN not in by_name or is_met(figure(by_name[SARSEN])))

    if row.is_idle:
        limit = by_name[MINIO]["busy_seconds"] if MINIO in by_name else float("inf")
        text = "≤ MinIO"
        if "crash" in row.name:
            limit, text = min(limit, CRASH_TARGET), f"≤ MinIO and {CRASH_TARGET}"
        add("busy seconds of all disks", lambda it: it["busy_seconds"], text, lambda value: value <= limit)
    if row.name.startswith("Rebuild") and row.dataset.size == LARGE:
        shard, floor = LARGE / (drives - choose_parity(drives)) / 1e6, REBUILD_TARGET * BYTES_PER_SECOND / 1e6
        # Clients take their share of the disks, and each part costs seeks of its own.
        has_target = row.measure is measure_rebuild and not row.dataset.part_size
        target = (f"≥ {floor:g}", lambda value: value >= floor) if has_target else ()
        add("MB/s to the new drive", lambda it: it["rate"] * shard, *target)
    if row.measure is measure_busy_rebuild:
        target = (f"≥ {CLIENT_TARGET}", lambda value: value >= CLIENT_TARGET) if row.dataset.size == LARGE else ()
        add("share of their rate that clients keep", lambda it: it["client_share"], *target)


def write_report(report, results, names, drives):
    rates, costs = [], []
    for row in ROWS:
        if by_name := results.get(row.label):
            costs.append([row.label, *join_cells(by_name, names, format_costs)])
            if not row.is_idle:
                rates.append(
                    [row.label, *join_cells(by_name, names, format_rates), *compare_rates(report, row, by_name)]
                )
            add_checks(report, row, by_name, names, drives)
    report.describe(f"Cells show {' / '.join(names)}. Rates and disk limits are in objects per second.")
    header = ["Operation", "Rate", "Disk limit", "Utilization", "Ratio of rates", "Ratio of limits", "Target"]
    report.blocks.append(table(header, rates))
    report.describe("Counts are per object and summed over all disks. Those of the idle rows are totals.")
    report.blocks.append(table(["Operation", "Seeks", "Flushes", "KiB read", "KiB written"], costs))


def describe_setup(options, report, binaries, datasets):
    parity = choose_parity(options.drives)
    datasets = ", ".join(str(dataset.scale(options.scale)) for dataset in datasets)
    report.describe(
        f"One node with {options.drives} disks and the code {options.drives - parity}+{parity}. A seek or flush takes"
        f" {SEEK_SECONDS * 1000:g} ms, and data moves at {BYTES_PER_SECOND / 1e6:g} MB/s. The stores hold {datasets}."
        f" Idle rows last {options.idle_seconds:g} s. Sarsen encrypts, and syncs data and directories before it responds."
    )
    if options.metadata_ssd:
        report.describe("Sarsen's metadata directory is on the host's disk, which is neither delayed nor counted.")
    if options.jobs > 1:
        report.describe(f"Up to {options.jobs} stores were measured at once, which distorts the rates.")
    if MINIO in binaries:
        report.describe(
            f"MinIO is `{version(binaries[MINIO]).partition(' (commit-id')[0]}` with its defaults: it does not encrypt,"
            " and syncs the contents of files but not their renames or removals."
        )


def measure_store(options, report, interrupted, name, binary, rows):
    dataset = rows[0].dataset.scale(options.scale)
    progress(f"{name}: writing {dataset}")
    try:
        with open_store(options, name, binary, dataset) as store:
            for row in itertools.takewhile(lambda _: not interrupted.is_set(), rows):
                result = row.measure(options, store)
                store.disks.set_delays(False)
                report.raw["rows"].setdefault(row.label, {})[name] = result
                rates = "" if row.is_idle else "{}/s, disk limit {}, utilization {}; ".format(*format_rates(result))
                costs = "{} seeks, {} flushes, {} KiB read, {} KiB written".format(*format_costs(result))
                progress(f"{name}: {row.label}: {rates}{costs}")
    except BenchError as error:
        progress(f"error: {error}")
        report.fail(f"{name}, objects of {dataset.kind}: the measurement did not finish.")


def run(options, report):
    if os.geteuid():
        raise BenchError("emulated disks need FUSE and loop devices; run this suite as root")
    enter_mount_namespace()
    names = [name for name in (SARSEN, MINIO) if name.lower() in options.servers]
    binaries = {name: find_program("minio", "minio-server") if name == MINIO else BINARY for name in names}
    selected = [row for row in ROWS if re.search(options.rows, row.label, re.I)]
    by_dataset = {key: list(rows) for key, rows in itertools.groupby(selected, lambda row: row.dataset)}
    describe_setup(options, report, binaries, by_dataset)
    report.raw["rows"], interrupted = {}, threading.Event()
    stores = [(name, binaries[name], rows) for rows in by_dataset.values() for name in names]
    with concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        # An interrupt ends the main thread's row at once, but other threads finish theirs.
        run_all = pool.map if options.jobs > 1 else map
        try:
            list(run_all(lambda store: measure_store(options, report, interrupted, *store), stores))
        finally:
            interrupted.set()
            write_report(report, report.raw["rows"], names, options.drives)
