"""Compares `sarsen undo --to` with `mc cp --recursive --rewind`, on the same server and data."""

import datetime
import statistics

from bench.deployment import Deployment, alternate, find_program, settle
from bench.migrate import copy
from bench.report import progress, spread
from harness import BINARY, KIB, MIB

UNDO, REWIND = "sarsen undo --to", "mc cp --rewind"
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def add_arguments(parser):
    parser.add_argument("--small", type=int, default=10_000, help="objects of 4 KiB")
    parser.add_argument("--large", type=int, default=16, help="objects of 32 MiB")
    parser.add_argument("--rounds", type=int, default=3, help="restores by each program")


def measure(options, name, count, size):
    """Damages every object of a new server, and returns the seconds that one program takes to restore them."""
    with Deployment(options, "Sarsen") as server:
        server.request("PUT", "/bench", "versioning=", VERSIONING)
        server.fill(count, size)
        time = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
        server.fill(count, 1)
        server.run("delete", ops=count // 2, clients=16)
        settle([server], 10)
        command = [BINARY, "undo", "--force", "--to", time, "new/bench"]
        if name == REWIND:
            # Within one alias, mc copies on the server.
            mc = find_program("mc", "minio-client")
            command = [mc, "cp", "--quiet", "--recursive", "--rewind", time, "new/bench/", "new/bench/"]
        seconds = copy(command, server, server)["seconds"]
        server.run("get", keys=count, ops=count, size=size, clients=4, check="full")
        return seconds


def run(options, report):
    report.describe(
        "Every object is overwritten, and half of them are deleted. Each program then restores them on one Sarsen"
        f" node with four drives. The time of `{UNDO}` includes its preview."
    )
    for count, size in (options.small, 4 * KIB), (options.large, 32 * MIB):
        label = f"{count:,} objects of {size // KIB:,} KiB"
        seconds = report.raw[label] = {UNDO: [], REWIND: []}
        for round_number in range(options.rounds):
            for name in alternate(list(seconds), round_number):
                progress(f"{label}: {name}, round {round_number + 1} of {options.rounds}")
                seconds[name].append(measure(options, name, count, size))
        for name, runs in seconds.items():
            report.add(f"{label}: seconds of `{name}`", spread(runs))
        ratios = [other / own for own, other in zip(seconds[UNDO], seconds[REWIND])]
        report.add(f"{label}: speed relative to `{REWIND}`", spread(ratios), "> 1", statistics.median(ratios) > 1)
