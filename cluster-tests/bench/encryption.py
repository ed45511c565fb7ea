"""Measures the cost of SSE-S3 over HTTP and TLS, and the cipher's raw speed."""

import argparse
import os
import pathlib
import shutil
import statistics
import subprocess

KIB, MIB = 1 << 10, 1 << 20
# Size, clients, and the target fraction of the unencrypted rate.
CASES = [(4 * KIB, 64, 0.9), (64 * MIB, 1, 0.85), (64 * MIB, 4, 0.85)]
# Small-object noise exceeds the effect at any round length, so run many short rounds.
SMALL_ROUNDS, SMALL_AMOUNT = 12, ["--seconds", 0.5]
NAMES = {"plain": "off", "sealed": "on"}


def measure(bench, options, servers, results):
    for size, clients, _ in CASES:
        keys = bench.DATASET[size]
        for server in servers.values():
            server.run("put", size, clients, "set-", "--ops", keys)
            server.run("get", size, clients, "set-", "--keys", keys, "--ops", 4 * keys)
        for op, prefix, extra_args in (("get", "set-", ["--keys", keys]), ("put", "new-", [])):
            times, amount = (
                (1, bench.amount(options, op, size, clients)) if size > MIB else (SMALL_ROUNDS, SMALL_AMOUNT)
            )
            for number in range(options.rounds * times):
                for name in sorted(servers, reverse=number % 2):
                    os.sync()
                    report = servers[name].run(op, size, clients, prefix, *extra_args, *amount)
                    results.add((op, size, clients), name, report)


def table(bench, results, tls):
    for size, clients, target in CASES:
        for op in ("put", "get"):
            row, field = (op, size, clients), "mib_per_s" if size > MIB else "ops_per_s"
            plain, encrypted = (results.median(row, name, field) for name in NAMES)
            # Machine speed drifts during a run, so compare adjacent rounds.
            pairs = zip(*(results.rows[row][name] for name in NAMES))
            ratios = [one[field] / other[field] for other, one in pairs]
            low, ratio, high = statistics.quantiles(ratios, method="inclusive")
            # The standard error of a median, were the ratios normal and independent.
            error = 0.93 * (high - low) / len(ratios) ** 0.5
            cpu = " / ".join(bench.number(results.median(row, name, "server_cpu_us")) for name in NAMES)
            outcome = (
                "errors" if any(results.errors(row, name) for name in NAMES) else bench.verdict(ratio, target, True)
            )
            print(
                f"| {op.upper()} | {bench.SIZES[size]} | {clients} | {'on' if tls else 'off'} | {bench.number(plain)} | {bench.number(encrypted)} | "
                f"{ratio:.3f} ± {error:.3f} | {low:.2f} to {high:.2f} | ≥ {target} | {outcome} | {cpu} |",
                flush=True,
            )


def main(bench, arguments):
    parser = argparse.ArgumentParser(prog="bench encryption", description=__doc__)
    parser.add_argument("--rounds", type=int, default=15, help="at least 2")
    parser.add_argument("--quick", action="store_true", help="shorter rounds of large objects")
    parser.add_argument("--no-build", action="store_true", help="use the existing binaries")
    parser.add_argument("--dir", type=pathlib.Path, default=bench.TARGET / "bench", help="data directory")
    parser.set_defaults(no_sarsen=False, no_weed=True)
    options = parser.parse_args(arguments)
    if not options.no_build:
        bench.build(options)
    home = options.dir / "encryption"
    print(
        "| op | size | clients | TLS | plain | SSE-S3 | ratio | its quartiles | target | | CPU µs/op of both |\n|---|---|---:|---|---:|---:|---:|---|---:|---|---:|"
    )
    for tls in (False, True):
        results = bench.Results()
        servers = {
            name: bench.Server("sarsen", home / name, port, encryption, tls)
            for port, (name, encryption) in enumerate(NAMES.items(), 18400)
        }
        try:
            for server in servers.values():
                server.start()
                bench.load("bucket", *server.connection_args())
            measure(bench, options, servers, results)
        finally:
            for server in servers.values():
                server.stop()
            shutil.rmtree(home, ignore_errors=True)
        table(bench, results, tls)
    print(flush=True)
    subprocess.run([bench.TARGET / "release/cipher"], check=True)
