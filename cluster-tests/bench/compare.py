"""Compares Sarsen with MinIO on one and four nodes.

In the mode `defaults`, clients use HTTP and only Sarsen encrypts. In `like-for-like`, both use TLS
and SSE-S3. The defaults are sized for 25 minutes on two cores and 15 GB of disk.
"""

import argparse
import base64
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import statistics
import subprocess
import uuid

from bench.chart import draw_chart
from bench.deployment import BUCKET, Deployment, MinioDeployment, alternate, settle
from bench.report import (
    DETAILS_HEADING,
    BenchError,
    bold_if,
    number,
    paired_ratios,
    paragraph,
    progress,
    spread,
    table,
    version,
)
from harness import BINARY, KIB, MIB, ROOT

SARSEN, MINIO, BASELINE = "Sarsen", "MinIO", "Baseline"
MODES = {"defaults": "Defaults", "like-for-like": "Like for like"}
TOPOLOGIES = {"1x4": "1 node", "4x4": "4 nodes", "4x4-down": "4 nodes, 1 down"}
DRIVES_PER_NODE = 4
# By node count. These are also the defaults of both servers.
PARITY = {1: 2, 4: 4}
SMALL, LARGE = 4 * KIB, 64 * MIB
# The number of objects to read, by size. A listing needs more than one page of small ones.
DATASETS = {SMALL: 1200, 256 * KIB: 64, MIB: 32, LARGE: 4}
# Bounds the disk space of one measurement on a fast machine.
MAX_WRITTEN_BYTES = 1024 * MIB
LIKE_FOR_LIKE_TARGET, DEFAULT_LARGE_GET_TARGET = 1.25, 0.8
SSE_S3 = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
    b"</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)


def size_text(size):
    return f"{size // MIB} MiB" if size >= MIB else f"{size // KIB} KiB"


@dataclasses.dataclass(frozen=True)
class Row:
    """One workload. `op` is an operation of the load program."""

    op: str
    size: int
    clients: int
    part_size: int | None = None
    is_quick: bool = False

    @property
    def label(self):
        names = {"page": "List 1,000 keys", "multipart": f"Multipart {size_text(self.size)}"}
        if self.op == "range":
            name = f"Range GET {size_text(self.part_size)}"
        else:
            name = names.get(self.op, f"{self.op.upper()} {size_text(self.size)}")
        return f"{name}, {self.clients} client{'s' * (self.clients > 1)}"

    @property
    def is_read(self):
        return self.op in ("get", "range", "head", "page")

    @property
    def rate(self):
        """The field of the load program's report to show, and its unit."""
        return ("mib_per_s", "MiB/s") if self.size == LARGE and self.op != "range" else ("ops_per_s", "op/s")

    def target(self, mode):
        """Returns the lowest acceptable ratio to MinIO, or None."""
        if mode == "like-for-like":
            return LIKE_FOR_LIKE_TARGET
        return DEFAULT_LARGE_GET_TARGET if (self.op, self.size) == ("get", LARGE) else None


ROWS = [
    Row("put", SMALL, 1),
    Row("put", SMALL, 64, is_quick=True),
    Row("put", 256 * KIB, 16, is_quick=True),
    Row("put", MIB, 16),
    Row("put", LARGE, 1),
    Row("put", LARGE, 4, is_quick=True),
    Row("multipart", LARGE, 4, 8 * MIB),
    Row("get", SMALL, 1),
    Row("get", SMALL, 64, is_quick=True),
    Row("get", 256 * KIB, 16),
    Row("get", MIB, 16, is_quick=True),
    Row("get", LARGE, 1, is_quick=True),
    Row("get", LARGE, 4, is_quick=True),
    Row("range", LARGE, 16, MIB, is_quick=True),
    Row("head", SMALL, 64),
    Row("page", SMALL, 1, is_quick=True),
    Row("delete", SMALL, 64),
]


def row_pattern(text, rows=ROWS):
    if not any(re.search(text, row.label, re.I) for row in rows):
        raise argparse.ArgumentTypeError(f"no row matches; the rows are: {'; '.join(row.label for row in rows)}")
    return text


def add_arguments(parser):
    parser.add_argument("--quick", action="store_true", help="one short round of the main rows")
    parser.add_argument("--rows", type=row_pattern, metavar="REGEX", help="rows to run, such as 'get 64 MiB|list'")
    parser.add_argument("--topology", nargs="+", choices=TOPOLOGIES, default=list(TOPOLOGIES), help="nodes x drives")
    parser.add_argument("--mode", nargs="+", choices=MODES, default=list(MODES), help="configurations to compare")
    parser.add_argument("--rounds", type=int, default=argparse.SUPPRESS, help="(default: 3, or 1 with --quick)")
    parser.add_argument(
        "--seconds", type=float, default=argparse.SUPPRESS, help="of one measurement (default: 1, or 0.5 with --quick)"
    )
    parser.add_argument(
        "--objects", type=int, default=DATASETS[SMALL], help="4 KiB objects to read; limits other sizes too"
    )
    parser.add_argument("--baseline", type=pathlib.Path, metavar="BINARY", help="another Sarsen build to compare with")
    parser.add_argument("--no-minio", action="store_true", help="leave out MinIO")


def find_program(name, package):
    """Returns the path of a program, which is installed from conda-forge unless it is in PATH."""
    script = f". scripts/lib.sh; require_conda {name} {package} >&2; command -v {name}"
    return pathlib.Path(subprocess.check_output(["bash", "-c", script], cwd=ROOT, text=True).strip())


def create_deployment(options, name, binary, mode, nodes):
    is_minio, is_encrypted = name == MINIO, mode == "like-for-like"
    variables = {f"{'MINIO' if is_minio else 'SARSEN'}_STORAGE_CLASS_STANDARD": f"EC:{PARITY[nodes]}"}
    if is_minio and is_encrypted:
        variables["MINIO_KMS_SECRET_KEY"] = f"bench:{base64.b64encode(os.urandom(32)).decode()}"
    kind = MinioDeployment if is_minio else Deployment
    return kind(options, name, nodes, DRIVES_PER_NODE, binary=binary, tls=is_encrypted, variables=variables)


def configure(deployment, mode, parity):
    """Enables SSE-S3 if the mode has it, and checks that encryption and parity are as reported."""
    if mode == "like-for-like":
        deployment.request("PUT", f"/{BUCKET}", "encryption=", SSE_S3)

    def is_configured(port):
        headers = deployment.request("PUT", f"/{BUCKET}/probe", body=b"probe", port=port).headers
        is_plain = (deployment.name, mode) == (MINIO, "defaults")
        return headers["x-amz-server-side-encryption"] == (None if is_plain else "AES256")

    deployment.wait_until(lambda: all(map(is_configured, deployment.ports)), "apply the encryption setting")
    backend = json.loads(deployment.request("GET", "/minio/admin/v3/info").response)["backend"]
    layout = backend["totalDrivesPerSet"], backend["standardSCParity"]
    if layout != ([len(deployment.drives)], parity):
        raise BenchError(f"{deployment.name} has an unexpected set size and parity: {layout}")


def dataset_flags(options, size):
    return {
        "prefix": f"read-{size}/",
        "size": size,
        "keys": options.objects if size == SMALL else min(DATASETS[size], options.objects),
    }


def write_datasets(options, deployment, rows):
    for size in sorted({row.size for row in rows if row.is_read}):
        flags = dataset_flags(options, size)
        deployment.fill(flags["keys"], size, prefix=flags["prefix"])
        # Large writes may bypass the page cache. Reads are in scrambled order, with repeats.
        deployment.run("get", **flags, clients=4, ops=flags["keys"] * (1 if size == SMALL else 3))


def stop_one_node(deployment):
    """Kills a node and waits until the others serve all keys, so that the failover is not measured."""
    deployment.kill(deployment.ports[-1])

    def accepts_writes():
        return deployment.run("put", prefix="failover/", size=SMALL, clients=16, ops=96)

    deployment.wait_until(lambda: accepts_writes() and accepts_writes(), "recover from the loss of a node")


def add_failures(result, other):
    """Counts the failures of an untimed step against the measurement that depends on it."""
    result["errors"] += other["errors"]
    result["failures"] |= {f"untimed {other['op']}: {kind}": count for kind, count in other["failures"].items()}


def measure(options, row, deployment, deployments):
    """Measures one row once, and removes the large objects that it wrote."""
    flags = {"size": row.size, "clients": row.clients, "part_size": row.part_size}
    if row.is_read:
        settle(deployments, 1)
        return deployment.measure(row.op, **flags | dataset_flags(options, row.size), seconds=options.seconds)
    flags["prefix"] = f"write-{uuid.uuid4().hex[:8]}/"
    limits = {"seconds": options.seconds, "ops": MAX_WRITTEN_BYTES // row.size}
    if row.op == "delete":
        written = deployment.measure("put", **flags, **limits)
        settle(deployments, 1)
        result = deployment.measure("delete", **flags, ops=written["ops"])
        add_failures(result, written)
        return result
    settle(deployments, 1)
    result = deployment.measure(row.op, **flags, **limits)
    add_failures(result, deployment.measure("get", **flags | {"clients": 1}, ops=1))
    if row.size > SMALL:
        deployment.measure("delete", **flags, ops=result["ops"] + result["errors"])
        deployment.discard_deleted_data()
    return result


def run_scenario(options, rows, deployments, scenario):
    """Fills `scenario` with the results of all rounds."""
    for deployment in deployments:
        deployment.reset_peak_memory()
    for round_number in range(options.rounds):
        for row in rows:
            results = {
                deployment.name: measure(options, row, deployment, deployments)
                for deployment in alternate(deployments, round_number)
            }
            field, unit = row.rate
            figures = []
            for name, result in sorted(results.items(), reverse=True):
                scenario["rows"].setdefault(row.label, {}).setdefault(name, []).append(result)
                figures.append(f"{name} {number(result[field])} {result['failures'] or ''}".strip())
            position = f"{title(scenario)}, round {round_number + 1} of {options.rounds}"
            progress(f"{position}: {row.label}: {', '.join(figures)} {unit}")
    scenario["peak_memory_mib"] = {deployment.name: deployment.peak_memory_mib() for deployment in deployments}
    scenario["disk_mib"] = {deployment.name: deployment.disk_mib() for deployment in deployments}


def run_deployments(options, rows, binaries, mode, nodes, scenarios):
    """Runs the selected topologies that have this many nodes."""
    topologies = [name for name in TOPOLOGIES if name in options.topology and name.startswith(f"{nodes}x")]
    if not topologies:
        return
    with contextlib.ExitStack() as stack:
        deployments = []
        for name, binary in binaries.items():
            progress(f"{MODES[mode]}, {TOPOLOGIES[topologies[0]]}: starting {name} and writing the objects to read")
            deployments.append(stack.enter_context(create_deployment(options, name, binary, mode, nodes)))
            configure(deployments[-1], mode, PARITY[nodes])
            write_datasets(options, deployments[-1], rows)
        for topology in topologies:
            if topology.endswith("-down"):
                progress("stopping one node of each cluster")
                for deployment in deployments:
                    stop_one_node(deployment)
            scenarios.append({"mode": mode, "topology": topology, "rows": {}, "peak_memory_mib": {}})
            run_scenario(options, rows, deployments, scenarios[-1])


def title(scenario):
    return f"{MODES[scenario['mode']]}, {TOPOLOGIES[scenario['topology']]}"


def ratios(scenario, row, reference):
    results = scenario["rows"].get(row.label, {})
    return paired_ratios(results.get(SARSEN, []), results.get(reference, []))


def misses_target(scenario, row):
    values, target = ratios(scenario, row, MINIO), row.target(scenario["mode"])
    return bool(values and target) and statistics.median(values) < target


def ratio_cell(scenario, row, reference, with_range):
    """Formats a ratio, in bold if it is a loss or misses its target."""
    if not (values := ratios(scenario, row, reference)):
        return "–"
    median = statistics.median(values)
    is_bold = median < 1 or (reference == MINIO and misses_target(scenario, row))
    has_errors = any(result["errors"] for name in (SARSEN, reference) for result in scenario["rows"][row.label][name])
    return bold_if(is_bold, spread(values) if with_range else number(median)) + " †" * has_errors


def detail_table(scenario, rows, names):
    header = ["Operation", *names, *(f"Ratio to {name}" for name in names[1:]), f"CPU ms per op: {' / '.join(names)}"]
    lines = []
    for row in rows:
        if results := scenario["rows"].get(row.label):
            field, unit = row.rate
            rates = [spread([result[field] for result in results[name]]) for name in names]
            cpu = [statistics.median(result["server_cpu_us"] for result in results[name]) / 1000 for name in names]
            cells = [ratio_cell(scenario, row, name, with_range=True) for name in names[1:]]
            lines.append([f"{row.label}, {unit}", *rates, *cells, " / ".join(map(number, cpu))])
    return f"<details><summary>{title(scenario)}</summary>\n\n{table(header, lines)}\n\n</details>"


def memory_table(scenarios, names):
    lines = []
    for scenario in scenarios:
        if peaks := scenario["peak_memory_mib"]:
            is_loss = peaks[SARSEN] > peaks.get(MINIO, peaks[SARSEN])
            lines.append(
                [title(scenario), *(bold_if(is_loss and name == SARSEN, number(peaks[name])) for name in names)]
            )
    return table(["Peak memory of a node, MiB", *names], lines)


def list_failures(scenarios):
    return [
        f"- {title(scenario)}, {label}, {name}: {count} × `{' '.join(kind.split())}`"
        for scenario in scenarios
        for label, by_name in scenario["rows"].items()
        for name, results in by_name.items()
        for result in results
        for kind, count in result["failures"].items()
    ]


def write_report(report, scenarios, rows, names):
    if len(names) > 1:
        reference = names[1]
        heading = f"Sarsen's rate divided by that of {reference if reference == MINIO else 'the baseline'}"
        grid = [
            [(title(it), [ratios(it, row, reference) for row in rows]) for it in scenarios if it["mode"] == mode]
            for mode in MODES
        ]
        report.chart = draw_chart(heading, [row.label for row in rows], [line for line in grid if line])
        summary = [[row.label, *(ratio_cell(it, row, reference, with_range=False) for it in scenarios)] for row in rows]
        report.blocks += [
            f"![{heading}](compare.svg)",
            f"{heading}. **Bold** marks a loss or a missed target.",
            table(["Operation", *map(title, scenarios)], summary),
        ]
    if MINIO in names:
        checked = [(it, row) for it in scenarios for row in rows if row.target(it["mode"]) and ratios(it, row, MINIO)]
        missed = sum(misses_target(*pair) for pair in checked)
        report.is_met &= not missed
        report.describe(
            f"The targets are {LIKE_FOR_LIKE_TARGET} for every like-for-like row, and {DEFAULT_LARGE_GET_TARGET} for"
            f" 64 MiB GETs with defaults. {len(checked) - missed} of {len(checked)} are met."
        )
    if failures := list_failures(scenarios):
        report.is_met = False
        report.blocks += ["† Some requests failed. They are not counted as operations.", "\n".join(failures)]
    report.blocks += [
        memory_table(scenarios, names),
        DETAILS_HEADING,
        paragraph("The following tables give medians and ranges. CPU time is the sum over all nodes."),
        *(detail_table(scenario, rows, names) for scenario in scenarios),
    ]


def run(options, report):
    defaults = {"rounds": 1, "seconds": 0.5} if options.quick else {"rounds": 3, "seconds": 1}
    options = argparse.Namespace(**defaults | vars(options))
    if options.rows:
        rows = [row for row in ROWS if re.search(options.rows, row.label, re.I)]
    else:
        rows = [row for row in ROWS if row.is_quick or not options.quick]
    binaries = {SARSEN: BINARY}
    if not options.no_minio:
        binaries[MINIO] = find_program("minio", "minio-server")
    if options.baseline:
        binaries[BASELINE] = options.baseline.resolve()
    versions = {name: version(binary).partition(" (commit-id")[0] for name, binary in binaries.items()}
    others = "".join(f"{name} is `{text}`. " for name, text in versions.items() if name != SARSEN)
    report.describe(f"{others}Rounds: {options.rounds}, of at least {options.seconds:g} s per row and server.")
    scenarios = []
    report.raw |= {"versions": versions, "scenarios": scenarios}
    try:
        for mode in (mode for mode in MODES if mode in options.mode):
            for nodes in PARITY:
                try:
                    run_deployments(options, rows, binaries, mode, nodes, scenarios)
                except BenchError as error:
                    progress(f"error: {error}")
                    report.fail(f"{MODES[mode]}, {nodes} × {DRIVES_PER_NODE} drives: the measurement did not finish.")
    finally:
        if scenarios:
            write_report(report, scenarios, rows, list(binaries))
