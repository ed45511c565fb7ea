"""Compares Sarsen with MinIO on one and four nodes: S3, the admin API, starts, and the client with `mc`.

In the mode `defaults`, clients use HTTP and only Sarsen encrypts. In `like-for-like`, both use TLS
and SSE-S3. Everything takes over an hour on two cores, and 20 GB of disk; see --minutes and --quick.
"""

import argparse
import base64
import contextlib
import http.client
import json
import math
import os
import pathlib
import re
import statistics
import time

from bench import admin_rows, client_rows, metadata_rows, object_rows
from bench.chart import draw_chart
from bench.deployment import BUCKET, Deployment, MinioDeployment, alternate, find_program, settle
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
from bench.row import BASELINE, HUGE, LARGE, MINIO, OBJECTS, SARSEN, SMALL, Sizes, Trial
from harness import BINARY, MIB

MODES = {"defaults": "Defaults", "like-for-like": "Like for like"}
TOPOLOGIES = {"1x4": "1 node", "4x4": "4 nodes", "4x4-down": "4 nodes, 1 down"}
DRIVES_PER_NODE = 4
# By node count. These are also the defaults of both servers.
PARITY = {1: 2, 4: 4}
# How --minutes is divided among the topologies, by node count.
TIME_SHARES = {1: 2, 4: 3}
# The features whose rows run only with the defaults and all nodes.
DEFAULTS_ONLY = {"admin", "start", "client"}
LIKE_FOR_LIKE_TARGET, BASELINE_TARGET = 1.25, 0.95
# The title of each measure of a node's resources, and its limit for Sarsen with the defaults.
RESOURCES = {"peak_memory_mib": ("Peak memory of a node, MiB", 300), "idle_percent": ("Idle node, % of a core", 0.5)}
SSE_S3 = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
    b"</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)


def list_rows(sizes):
    return [row for module in (object_rows, metadata_rows, admin_rows, client_rows) for row in module.list_rows(sizes)]


ROWS = list_rows(Sizes())


def row_pattern(text, rows=ROWS):
    if not any(re.search(text, row.label, re.I) for row in rows):
        raise argparse.ArgumentTypeError(f"no row matches; the rows are: {'; '.join(row.label for row in rows)}")
    return text


def add_row_arguments(parser):
    def add_derived(flag, kind, text):
        parser.add_argument(flag, type=kind, default=argparse.SUPPRESS, help=text)

    parser.add_argument("--quick", action="store_true", help="one short round of the main rows")
    parser.add_argument(
        "--rows", type=row_pattern, metavar="REGEX", help="rows by their default names, such as 'get 64 MiB|^admin'"
    )
    add_derived("--rounds", int, "(default: 3, or 1 with --quick)")
    add_derived("--seconds", float, "of one measurement (default: 1, or 0.5 with --quick)")
    add_derived("--idle-seconds", float, "over which to measure idle CPU (default: 10, or 0 with --quick or --rows)")
    parser.add_argument(
        "--minutes",
        type=float,
        help="every row gets one round; the rest of this time goes to the rows that are nearest to their targets",
    )
    parser.add_argument("--objects", type=int, default=OBJECTS, help="4 KiB objects to read; limits other counts too")
    parser.add_argument("--large-mib", type=int, default=LARGE // MIB, help="size of large objects")
    parser.add_argument("--huge-mib", type=int, default=HUGE // MIB, help="size of copies; scales uploads too")


def add_arguments(parser):
    add_row_arguments(parser)
    parser.add_argument("--topology", nargs="+", choices=TOPOLOGIES, default=list(TOPOLOGIES), help="nodes x drives")
    parser.add_argument("--mode", nargs="+", choices=MODES, default=list(MODES), help="configurations to compare")
    parser.add_argument("--baseline", type=pathlib.Path, metavar="BINARY", help="another Sarsen build to compare with")
    parser.add_argument("--no-minio", action="store_true", help="leave out MinIO")


def create_deployment(options, name, kind, binary, mode, nodes):
    if "admin" in kind.lacks:
        return kind(options, name, drives=1, binary=binary)
    is_minio, is_encrypted = name == MINIO, mode == "like-for-like"
    variables = {f"{'MINIO' if is_minio else 'SARSEN'}_STORAGE_CLASS_STANDARD": f"EC:{PARITY[nodes]}"}
    if is_minio and is_encrypted:
        variables["MINIO_KMS_SECRET_KEY"] = f"bench:{base64.b64encode(os.urandom(32)).decode()}"
        # For the buckets that rows create.
        variables["MINIO_KMS_AUTO_ENCRYPTION"] = "on"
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


def write_datasets(deployment, rows):
    progress(f"{deployment.name}: writing the objects to read")
    supported = [row for row in rows if row.feature not in deployment.lacks]
    for dataset in dict.fromkeys(dataset for row in supported for dataset in row.datasets):
        dataset(deployment)


def measure_idle(options, deployments):
    """Returns the percentage of a core that a node of each deployment uses without requests."""
    progress("measuring idle CPU")
    # Lets the work of the start end.
    settle(deployments, 10)
    time.sleep(options.idle_seconds / 2)
    before, started = [deployment.cpu() for deployment in deployments], time.monotonic()
    time.sleep(options.idle_seconds)
    seconds = time.monotonic() - started
    return {it.name: 100 * (it.cpu() - cpu) / seconds / len(it.processes) for it, cpu in zip(deployments, before)}


def stop_one_node(deployment):
    """Kills a node and waits until the others serve all keys, so that the failover is not measured."""
    deployment.kill(deployment.ports[-1])

    def accepts_writes():
        return deployment.run("put", prefix="failover/", size=SMALL, clients=16, ops=96)

    deployment.wait_until(lambda: accepts_writes() and accepts_writes(), "recover from the loss of a node")


def measure(options, row, deployment, deployments):
    """Measures one row once. After a failure the rate is 0, and the run continues unless a server exited."""
    try:
        return row.measure(Trial(options, deployment, deployments))
    except (BenchError, OSError, http.client.HTTPException) as error:
        for each in deployments:
            each.check_running()
        return {"ops": 0, "ops_per_s": 0, "cpu_us": 0, "errors": 1, "failures": {str(error)[:400]: 1}}


def run_round(options, row, deployments, scenario, round_number):
    capable = [deployment for deployment in deployments if row.feature not in deployment.lacks]
    results = {it.name: measure(options, row, it, deployments) for it in alternate(capable, round_number)}
    figures = []
    for deployment in capable:
        result = results[deployment.name]
        scenario["rows"].setdefault(row.label, {}).setdefault(deployment.name, []).append(result)
        figures.append(f"{deployment.name} {number(row.figure(result))} {result['failures'] or ''}".strip())
    progress(f"{title(scenario)}, round {round_number + 1}: {row.label}: {', '.join(figures)} {row.unit}")


def distance_from_target(scenario, row, reference):
    """Returns how far a row's ratio is from its target, on a logarithmic scale."""
    median = statistics.median(ratios(scenario, row, reference) or [0])
    return abs(math.log(median / (find_target(scenario, row, reference) or 1))) if median else math.inf


def run_scenario(options, rows, deployments, scenario, deadline):
    """Fills `scenario` with the results of all rounds, or of those that start before `deadline`."""
    for deployment in deployments:
        deployment.reset_peak_memory()
    for round_number in range(1 if deadline else options.rounds):
        for row in rows:
            run_round(options, row, deployments, scenario, round_number)
    if deadline:
        reference = deployments[:2][-1].name
        for row in sorted(rows, key=lambda row: distance_from_target(scenario, row, reference)):
            for round_number in range(1, options.rounds):
                if time.monotonic() < deadline:
                    run_round(options, row, deployments, scenario, round_number)
    scenario["peak_memory_mib"] = {deployment.name: deployment.peak_memory_mib() for deployment in deployments}
    scenario["disk_mib"] = {deployment.name: deployment.disk_mib() for deployment in deployments}


def select_topologies(options, nodes):
    return [name for name in TOPOLOGIES if name in options.topology and name.startswith(f"{nodes}x")]


def run_deployments(options, rows, servers, mode, nodes, scenarios, deadline):
    """Runs the selected topologies that have this many nodes."""
    topologies = select_topologies(options, nodes)
    common_rows = [row for row in rows if row.feature not in DEFAULTS_ONLY]
    with contextlib.ExitStack() as stack:
        deployments = []
        for name, (kind, binary) in servers.items():
            progress(f"{MODES[mode]}, {TOPOLOGIES[topologies[0]]}: starting {name}")
            deployments.append(stack.enter_context(create_deployment(options, name, kind, binary, mode, nodes)))
            if "admin" in kind.lacks:
                # The first write may allocate space.
                deployments[-1].request("PUT", f"/{BUCKET}/probe", body=b"probe")
            else:
                configure(deployments[-1], mode, PARITY[nodes])
        idle = measure_idle(options, deployments) if options.idle_seconds and mode == "defaults" else {}
        # A row that only Sarsen can run compares nothing.
        others = deployments[1:] or deployments
        rows = [row for row in rows if any(row.feature not in other.lacks for other in others)]
        for deployment in deployments:
            write_datasets(deployment, rows if mode == "defaults" else common_rows)
        for topology in topologies:
            scenarios.append(scenario := {"mode": mode, "topology": topology, "rows": {}})
            if is_degraded := topology.endswith("-down"):
                progress("stopping one node of each cluster")
                for deployment in deployments:
                    stop_one_node(deployment)
            else:
                scenario["idle_percent"] = idle
            selected = rows if mode == "defaults" and not is_degraded else common_rows
            share = 1 / (len(topologies) - topologies.index(topology))
            run_scenario(options, selected, deployments, scenario, divide_time(deadline, share))


def divide_time(deadline, share):
    """Returns when this share of the time until `deadline` will have passed, or None without a deadline."""
    return deadline and time.monotonic() + (deadline - time.monotonic()) * share


def title(scenario):
    return f"{MODES[scenario['mode']]}, {TOPOLOGIES[scenario['topology']]}"


def ratios(scenario, row, reference):
    results = scenario["rows"].get(row.label, {})
    return paired_ratios(results.get(SARSEN, []), results.get(reference, []))


def find_target(scenario, row, reference):
    """Returns the lowest acceptable ratio to a server, or None."""
    if reference == MINIO:
        return row.targets.get(scenario["topology"]) if scenario["mode"] == "defaults" else LIKE_FOR_LIKE_TARGET
    return BASELINE_TARGET if reference == BASELINE else None


def has_errors(scenario, row, reference):
    results = scenario["rows"][row.label]
    return any(result["errors"] for name in (SARSEN, reference) for result in results[name])


def has_results(scenario, row, reference):
    return reference in scenario["rows"].get(row.label, {})


def is_below(scenario, row, reference, limit):
    return statistics.median(ratios(scenario, row, reference) or [0]) < limit


def ratio_cell(scenario, row, reference, with_range):
    """Formats a ratio, in bold if it is a loss or misses its target."""
    if not has_results(scenario, row, reference):
        return "–"
    mark = " †" * has_errors(scenario, row, reference)
    if not (values := ratios(scenario, row, reference)):
        return mark.strip()
    limit = find_target(scenario, row, reference) or 1
    text = spread(values) if with_range else number(statistics.median(values))
    return bold_if(is_below(scenario, row, reference, limit if reference == BASELINE else max(limit, 1)), text) + mark


def detail_cells(scenario, row, names):
    results = scenario["rows"][row.label]
    valid = [[result for result in results.get(name, []) if result["ops_per_s"]] for name in names]
    figures = [spread([row.figure(result) for result in each]) if each else "–" for each in valid]
    cpu = [statistics.median(result["cpu_us"] for result in each) if each else None for each in valid]

    def join_cpu(factor):
        return " / ".join("–" if value is None else number(value * factor) for value in cpu)

    return [
        f"{row.label}, {row.unit}",
        *figures,
        *(ratio_cell(scenario, row, name, with_range=True) for name in names[1:]),
        *[str(find_target(scenario, row, MINIO) or "–")] * (MINIO in names),
        str(len(results[SARSEN])),
        join_cpu(1 / 1000),
        join_cpu(1000 / row.size) if row.size else "–",
    ]


def detail_table(scenario, rows, names):
    header = ["Operation", *names, *(f"Ratio to {name}" for name in names[1:]), *["Target"] * (MINIO in names)]
    header += ["Rounds", "CPU ms per op", "CPU ns per byte"]
    lines = [detail_cells(scenario, row, names) for row in rows if row.label in scenario["rows"]]
    return f"## {title(scenario)}\n\n{table(header, lines)}"


def add_resource_tables(report, scenarios, names):
    for field, (heading, limit) in RESOURCES.items():
        lines = []
        for scenario in scenarios:
            if values := scenario.get(field):
                is_missed = scenario["mode"] == "defaults" and values[SARSEN] > limit
                report.is_met &= not is_missed or MINIO not in names
                is_bold = is_missed or values[SARSEN] > values.get(MINIO, math.inf)
                cells = [bold_if(is_bold and name == SARSEN, number(values[name])) for name in names]
                lines.append([title(scenario), *cells])
        if lines:
            report.blocks.append(table([f"{heading} (target {limit})", *names], lines))


def list_failures(scenarios):
    return [
        f"- {title(scenario)}, {label}, {name}: {count} × `{' '.join(kind.split())}`"
        for scenario in scenarios
        for label, by_name in scenario["rows"].items()
        for name, results in by_name.items()
        for result in results
        for kind, count in result["failures"].items()
    ]


def add_summary(report, scenarios, rows, references):
    """Adds the chart and the table of the main rows."""
    rows = [row for row in rows if row.is_headline] or rows
    heading = f"Sarsen's rate divided by that of {' or '.join(references)}"

    def name_column(scenario, reference):
        return title(scenario) + f": {reference}" * (len(references) > 1)

    columns = [(scenario, reference) for reference in references for scenario in scenarios]
    grid = [
        [(name_column(*it), [ratios(it[0], row, it[1]) for row in rows]) for it in columns if it[0]["mode"] == mode]
        for mode in MODES
    ]
    report.chart = draw_chart(heading, [row.label for row in rows], [line for line in grid if line])
    lines = [[row.label, *(ratio_cell(it, row, name, with_range=False) for it, name in columns)] for row in rows]
    report.blocks += [
        f"![{heading}]({report.path.name}.svg)",
        f"{heading}. **Bold** marks a loss or a missed target.",
        table(["Operation", *(name_column(*column) for column in columns)], lines),
    ]


def add_verdict(report, scenarios, rows, reference):
    """Counts the losses and the targets of all rows. A row with a failure does not meet its target."""
    cells = [(it, row, reference) for it in scenarios for row in rows if has_results(it, row, reference)]
    losses = sum(is_below(*cell, 1) for cell in cells if ratios(*cell))
    met = [not (has_errors(*cell) or is_below(*cell, limit)) for cell in cells if (limit := find_target(*cell))]
    report.is_met &= all(met)
    targets = f", and {sum(met)} of {len(met)} targets are met" if met else ""
    report.describe(f"Against {reference}, {losses} of all {len(cells)} ratios are losses{targets}.")


def write_report(report, scenarios, rows, names):
    rows = [row for row in rows if any(row.label in scenario["rows"] for scenario in scenarios)]
    if len(names) > 1:
        add_summary(report, scenarios, rows, names[1:])
    for reference in names[1:]:
        add_verdict(report, scenarios, rows, reference)
    if failures := list_failures(scenarios):
        report.is_met = False
        report.describe("† Some requests or checks failed. Failed requests are not counted as operations.")
    add_resource_tables(report, scenarios, names)
    report.blocks += [
        DETAILS_HEADING,
        paragraph(
            f"The tables give medians and ranges. CPU times are those of {' / '.join(names)}, summed over all nodes."
            + " The client's rows compare the built-in client with `mc`, both on Sarsen, and give their own CPU time."
            * (MINIO in names)
        ),
        *(detail_table(scenario, rows, names) for scenario in scenarios),
        *(["## Failures", "\n".join(failures)] if failures else []),
    ]


def select_rows(options):
    """Returns the rows at the requested sizes. They are selected by their labels at the default sizes."""
    sized = list_rows(Sizes(options.objects, options.large_mib * MIB, options.huge_mib * MIB))
    if options.rows:
        rows = [row for row, usual in zip(sized, ROWS) if re.search(options.rows, usual.label, re.I)]
    else:
        rows = [row for row in sized if row.is_quick or not options.quick]
    # At other sizes, two rows can be the same.
    return list({row.label: row for row in rows}.values())


def compare_with(options, report, others):
    """Compares Sarsen with other servers, each given by its name as a class of deployment and a binary."""
    defaults = {"rounds": 1, "seconds": 0.5} if options.quick else {"rounds": 3, "seconds": 1}
    defaults["idle_seconds"] = 0 if options.quick or options.rows else 10
    options = argparse.Namespace(**defaults | vars(options))
    deadline = options.minutes and time.monotonic() + options.minutes * 60
    rows, servers = select_rows(options), {SARSEN: (Deployment, BINARY), **others}
    versions = {
        name: re.split(r" \(commit-id| \[features", version(binary, kind.version_argument))[0]
        for name, (kind, binary) in servers.items()
    }
    described = "".join(f"{name} is `{versions[name]}`. " for name in others)
    rounds = f"1 to {options.rounds}" if deadline and options.rounds > 1 else options.rounds
    report.describe(f"{described}Rounds: {rounds}, of {options.seconds:g} s or one operation per row and server.")
    scenarios = []
    report.raw |= {"versions": versions, "scenarios": scenarios}
    steps = [(mode, nodes) for mode in MODES if mode in options.mode for nodes in PARITY]
    steps = [(mode, nodes) for mode, nodes in steps if select_topologies(options, nodes)]
    weights = [TIME_SHARES[nodes] * len(select_topologies(options, nodes)) for _, nodes in steps]
    try:
        for index, (mode, nodes) in enumerate(steps):
            step_deadline = divide_time(deadline, weights[index] / sum(weights[index:]))
            try:
                run_deployments(options, rows, servers, mode, nodes, scenarios, step_deadline)
            except BenchError as error:
                progress(f"error: {error}")
                report.fail(f"{MODES[mode]}, {nodes} × {DRIVES_PER_NODE} drives: the measurement did not finish.")
    finally:
        if scenarios:
            write_report(report, scenarios, rows, list(servers))


def run(options, report):
    others = {}
    if not options.no_minio:
        others[MINIO] = MinioDeployment, find_program("minio", "minio-server")
    if options.baseline:
        others[BASELINE] = Deployment, options.baseline.resolve()
    compare_with(options, report, others)
