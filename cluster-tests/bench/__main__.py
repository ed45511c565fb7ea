"""Measures Sarsen on this machine. Without a suite, runs `compare`.

Builds the release profile, unless SARSEN_BINARY names a server binary. Prints a Markdown report and
saves it with the raw results. Exits with 1 if a target was missed or a request failed.
"""

import argparse
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

from bench import (
    aging,
    audit,
    compare,
    console,
    disks,
    drive_import,
    events,
    identity,
    layout,
    lifecycle,
    migrate,
    peers,
    prefixes,
    restore,
    scale,
    state,
    tenants,
)
from bench.report import BenchError, Report, progress, publish
from harness import BINARY, ROOT, TARGET, Server

SUITES = {
    suite.__name__.removeprefix("bench."): suite
    for suite in (
        compare,
        peers,
        disks,
        layout,
        lifecycle,
        prefixes,
        events,
        audit,
        aging,
        scale,
        identity,
        state,
        console,
        migrate,
        restore,
        tenants,
    )
} | {"import": drive_import}


class HelpFormatter(argparse.ArgumentDefaultsHelpFormatter, argparse.RawDescriptionHelpFormatter):
    """Shows defaults and keeps the paragraphs of descriptions."""


def absolute_path(text):
    return pathlib.Path(text).resolve()


def parse_arguments(arguments):
    parser = argparse.ArgumentParser(prog="scripts/bench", description=__doc__, formatter_class=HelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)

    def add_command(name, description):
        summary = description.partition("\n")[0]
        command = commands.add_parser(name, help=summary, description=description, formatter_class=HelpFormatter)
        command.add_argument(
            "--output", type=absolute_path, default=TARGET / "bench-results", help="directory of the reports"
        )
        return command

    for name, suite in SUITES.items():
        command = add_command(name, suite.__doc__)
        command.add_argument("--dir", type=absolute_path, default=TARGET, help="a directory on the disk to measure")
        command.add_argument("--load", type=absolute_path, default=BINARY.with_name("load"), help="the load program")
        suite.add_arguments(command)
    command = add_command(
        "publish", "Copies the last report of a suite into docs/bench.md or cluster-tests/bench/reports."
    )
    command.add_argument("suites", nargs="+", choices=SUITES)
    if not arguments or (arguments[0].startswith("-") and arguments[0] not in ("-h", "--help")):
        arguments = ["compare", *arguments]
    return parser.parse_args(arguments)


def prepare_binaries(options):
    if os.environ.get("BENCH_BUILD"):
        build = "cargo build --release -p sarsen -p cluster-tests"
        subprocess.run(build.split(), cwd=ROOT, check=True)
    if not options.load.exists():
        raise BenchError(f"{options.load} does not exist; build the package cluster-tests, or pass --load")


def run_suite(options):
    prepare_binaries(options)
    Server.keeps_history = True
    report = Report(options)
    options.dir.mkdir(parents=True, exist_ok=True)
    options.dir = pathlib.Path(tempfile.mkdtemp(prefix="bench-", dir=options.dir))
    try:
        SUITES[options.command].run(options, report)
    except BaseException:
        report.fail("The run did not finish.")
        raise
    finally:
        print(report.save(), flush=True)
        progress(f"saved the results as {options.output / options.command}.*")
        shutil.rmtree(options.dir, ignore_errors=True)
    return 0 if report.is_met else 1


def main():
    options = parse_arguments(sys.argv[1:])
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        if options.command != "publish":
            return run_suite(options)
        for suite in options.suites:
            publish(suite, options.output, ROOT / "docs/bench.md")
        return 0
    except BenchError as error:
        return f"error: {error}"
    except KeyboardInterrupt:
        return "interrupted"


if __name__ == "__main__":
    sys.exit(main())
