"""Compares four nodes of four drives with one process of sixteen drives, and with SeaweedFS with
two copies.

Everything runs on one machine and one disk, so this measures only the overhead of clustering.
Requests are spread over all nodes.
"""

import argparse
import contextlib
import hashlib
import hmac
import http.client
import os
import pathlib
import re
import shutil
import statistics
import subprocess
import time

KIB, MIB = 1 << 10, 1 << 20
ROWS = [
    ("put", 4 * KIB, 64),
    ("get", 4 * KIB, 64),
    ("put", MIB, 16),
    ("get", MIB, 16),
    ("put", 64 * MIB, 4),
    ("get", 64 * MIB, 4),
]
# The number of objects to read, by size.
DATASET = {4 * KIB: 4000, MIB: 96, 64 * MIB: 4}
NODES = 4
# Targets, as multiples of the single-process result.
SINGLE_PROCESS_TARGETS = {("put", 4 * KIB, 64): 0.4}
# Constants that are not measured here: CPU seconds per GiB excluding node traffic (client, HTTP,
# erasure coding, hashes, disk, and MD5 for PUT); GiB sent between nodes per GiB at 12+4; the RPC's
# name in `frames`; and the two-core ceiling in MiB/s without MD5 or node TLS.
CEILINGS = {"put": (0.90 + 1.63, 1.0, "Stage", 827), "get": (0.64, 0.75, "Read", 1432)}


class Group:
    """The processes of one deployment. `ports` are its S3 ports."""

    def __init__(self, bench, name, home, commands, ports):
        self.bench, self.name, self.home, self.ports = bench, name, home, ports
        home.mkdir(parents=True)
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("SARSEN_", "MINIO_"))}
        environment |= {
            "SARSEN_ROOT_USER": bench.USER,
            "SARSEN_ROOT_PASSWORD": bench.PASSWORD,
            "SARSEN_PROMETHEUS_AUTH_TYPE": "public",
            "SARSEN_KMS_AUTO_ENCRYPTION": "off",
        }
        self.commands, self.environment = commands, environment
        self.processes = [self.start(number) for number in range(len(commands))]

    def start(self, number):
        with open(self.home / f"log{number}", "ab") as log:
            return subprocess.Popen(self.commands[number], env=self.environment, cwd=self.home, stdout=log, stderr=log)

    def __enter__(self):
        for port in self.ports:
            self.wait_ready(port)
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def connection_args(self, *ports):
        addresses = ",".join(f"127.0.0.1:{port}" for port in ports or self.ports)
        return ["--address", addresses, "--access", self.bench.USER, "--secret", self.bench.PASSWORD]

    def wait_ready(self, port):
        command, started = [self.bench.LOAD, "bucket", *self.connection_args(port)], time.monotonic()
        while subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode:
            if time.monotonic() - started > 60:
                raise SystemExit(f"{self.name} did not start; see {self.home}")
            time.sleep(0.2)

    def metric(self, name):
        """Returns a metric from the first node."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[0], timeout=10)
        connection.request("GET", "/minio/v2/metrics/cluster")
        return float(re.search(rf"^{name}{{.*}} (.*)$", connection.getresponse().read().decode(), re.M)[1])

    def cpu(self, first=0):
        """Returns the CPU seconds used by the processes from index `first` on."""

        def process_cpu_seconds(process):
            fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            return int(fields[11]) + int(fields[12])

        return sum(map(process_cpu_seconds, self.processes[first:])) / os.sysconf("SC_CLK_TCK")

    def memory(self):
        """Returns the resident memory of all processes in MiB."""

        def resident(process):
            pages = pathlib.Path(f"/proc/{process.pid}/statm").read_text().split()[1]
            return int(pages) * os.sysconf("SC_PAGE_SIZE") / MIB

        return sum(map(resident, self.processes))

    def run(self, op, size, clients, *extra_args):
        before = self.cpu()
        report = self.bench.load("run", op, *self.connection_args(), "--size", size, "--clients", clients, *extra_args)
        report["server_cpu_us"] = (self.cpu() - before) * 1e6 / max(report["ops"], 1)
        return report


def single_process(bench, home):
    command = [bench.SARSEN, "server", "--address", "127.0.0.1:18500", str(home / "d{1...16}")]
    return Group(bench, "one process", home, [command], [18500])


def multi_node(bench, home, nodes=NODES, drives=4, port=18510):
    """Starts a cluster. The URLs are interleaved so that every erasure set spans all nodes."""
    ports = range(port, port + nodes)
    urls = [f"http://127.0.0.1:{index}{home}/n{index}/d{drive}" for drive in range(drives) for index in ports]
    commands = [[bench.SARSEN, "server", "--address", f"127.0.0.1:{index}", *urls] for index in ports]
    return Group(bench, f"{nodes} nodes", home, commands, list(ports))


def weed(bench, home):
    """Starts SeaweedFS with two volume servers and replication 001 (two copies)."""
    server = bench.Server("weed", home / "one", 18553)
    server.home.mkdir(parents=True)
    other = [
        bench.WEED_VENV / "bin/weed",
        "volume",
        f"-dir={home}",
        "-ip=127.0.0.1",
        "-port=18560",
        "-max=400",
        "-mserver=127.0.0.1:18550",
    ]
    return Group(
        bench, "weed 001", home / "logs", [[*server.command(), "-master.defaultReplication=001"], other], [18553]
    )


def measure(options, groups, results):
    for size, count in DATASET.items():
        for group in groups:
            group.run("put", size, 16, "--prefix", f"set-{size}-", "--ops", count)
            group.run("get", size, 16, "--prefix", f"set-{size}-", "--keys", count, "--ops", 2 * count)
    for number in range(options.rounds):
        for row in ROWS[-2:] if options.large else ROWS:
            op, size, clients = row
            extra_args = (
                ["--prefix", f"r{number}-{size}-"]
                if op == "put"
                else ["--prefix", f"set-{size}-", "--keys", DATASET[size]]
            )
            amount = ["--ops", 8 if op == "put" else 24] if size == 64 * MIB else ["--seconds", options.seconds]
            for group in groups:
                os.sync()
                report = group.run(op, size, clients, *extra_args, *amount)
                results.setdefault(row, {}).setdefault(group.name, []).append(report)
                options.bench.progress(
                    f"{number + 1}: {group.name:<12} {op} {options.bench.SIZES[size]} {clients}: "
                    f"{options.bench.figure(row, report):.0f}"
                )
        groups.reverse()


def measure_scaling(options):
    """Measures idle and small-object cost by node count, with sixteen drives in total."""
    bench = options.bench
    lines = [
        "",
        "| nodes × drives | CPU at rest, ms/s of each node | memory of each, MiB | PUT 4 KiB, /s | CPU ms/op |",
        "|---|---:|---:|---:|---:|",
    ]
    for nodes in (1, 2, 4, 8):
        home = options.dir / f"grow{nodes}"
        with single_process(bench, home) if nodes == 1 else multi_node(bench, home, nodes, 16 // nodes) as group:
            time.sleep(3)
            before, seconds = group.cpu(), 5
            time.sleep(seconds)
            rest = (group.cpu() - before) * 1000 / seconds / nodes
            put = group.run("put", 4 * KIB, 64, "--prefix", "grow-", "--seconds", options.seconds)
            lines.append(
                f"| {nodes} × {16 // nodes} | {rest:.1f} | {group.memory() / nodes:.0f} | "
                f"{bench.number(put['ops_per_s'])} | {put['server_cpu_us'] / 1000:.2f} |"
            )
        shutil.rmtree(home)
    return lines


class Client:
    """A connection to one node for latency measurements."""

    def __init__(self, bench, port):
        self.bench, self.host = bench, f"127.0.0.1:{port}"
        self.connection = http.client.HTTPConnection(self.host, timeout=60)

    def put(self, key):
        """Writes 4 KiB and returns the latency in ms."""
        return self.send(f"/bench/{key}", "", bytes(4 * KIB), 200, "UNSIGNED-PAYLOAD")

    def send(self, path, query, body, status, content=None):
        """Sends a PUT, requires `status` and returns the latency in ms. `query` must be sorted."""
        content, when = content or hashlib.sha256(body).hexdigest(), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"host": self.host, "x-amz-content-sha256": content, "x-amz-date": when}
        names = ";".join(headers)
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        request = f"PUT\n{path}\n{query}\n{lines}\n{names}\n{content}"
        scope = f"{when[:8]}/us-east-1/s3/aws4_request"
        secret = b"AWS4" + self.bench.PASSWORD.encode()
        for word in scope.split("/"):
            secret = hmac.digest(secret, word.encode(), "sha256")
        text = f"AWS4-HMAC-SHA256\n{when}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        signature = hmac.digest(secret, text.encode(), "sha256").hex()
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={self.bench.USER}/{scope}, SignedHeaders={names}, Signature={signature}"
        )
        started = time.monotonic()
        self.connection.request("PUT", f"{path}?{query}".rstrip("?"), body, headers)
        response = self.connection.getresponse()
        self.response = response.read()
        if response.status != status:
            raise SystemExit(f"PUT of {path} at {self.host}: {response.status} {self.response}")
        return (time.monotonic() - started) * 1000


def measure_forwarding(options, group, keys=32, rounds=12):
    """Measures the added latency of forwarding a commit to the leaseholder.

    Each key is written through every node. Half of the writes identify the leaseholder as the
    fastest node; the rest are the measurement.
    """
    clients = [Client(options.bench, port) for port in group.ports]
    local, remote = [], []
    for key in range(keys):
        times = [([], []) for _ in clients]
        for number in range(rounds):
            for client, halves in zip(clients, times):
                halves[number % 2].append(client.put(f"holder-{key}"))
        leaseholder = min(range(len(times)), key=lambda index: statistics.median(times[index][0]))
        for index, (_, counted) in enumerate(times):
            (local if index == leaseholder else remote).append(statistics.median(counted))
    local, remote = statistics.median(local), statistics.median(remote)
    return [
        "",
        f"PUT 4 KiB, 1 client: {local:.2f} ms through the leaseholder, {remote:.2f} ms through another node: **{remote - local:+.2f} ms** for forwarding.",
    ]


def measure_rebuild(options, group, large=192):
    """Measures the rebuild rate of a replaced drive.

    Each rebuilt byte needs one byte of every data shard, so the limit is the shared disk's rate
    divided by all reads and writes.
    """
    bench, data_shards = options.bench, NODES * 4 - 4
    group.run("put", 64 * MIB, 4, "--prefix", "heal-", "--ops", large)
    drive = next(
        pathlib.Path(word.partition(f":{group.ports[0]}")[2])
        for word in group.commands[0][4:]
        if f":{group.ports[0]}/" in word
    )

    def size():
        return sum(file.stat().st_size for file in (drive / "shards").rglob("*") if file.is_file()) / MIB

    lost = size()
    group.processes[0].terminate()
    group.processes[0].wait()
    shutil.rmtree(drive)
    drive.mkdir()
    os.sync()
    limit = bench.disk(options) / (data_shards + 1)
    before = group.cpu(1)
    group.processes[0] = group.start(0)
    group.wait_ready(group.ports[0])
    started, early = time.monotonic(), size()

    def seconds_until(condition):
        while not condition():
            if time.monotonic() - started > 600:
                raise SystemExit(f"{drive} was not rebuilt in 10 minutes")
            time.sleep(0.1)
        return time.monotonic() - started

    seconds = seconds_until(lambda: size() >= lost * 0.999)
    cores = (group.cpu() - before) / seconds
    quorum_seconds = seconds_until(lambda: not group.metric("sarsen_drives_rebuilding"))
    speed = (lost - early) / seconds
    return [
        "",
        f"A replaced drive had its {lost:.0f} MiB back after {seconds:.1f} s: {speed:.0f} MiB/s, "
        f"**{speed / limit:.2f}** of what the disk allows ({limit:.0f} MiB/s; target ≥ 0.5, "
        f"{bench.verdict(speed / limit, 0.5, True)}), with {cores:.1f} cores. It voted after {quorum_seconds:.1f} s, "
        f"which makes {speed / limit * seconds / quorum_seconds:.2f}.",
    ]


def table(bench, results, names):
    lines = [
        f"| op | size | clients | {' | '.join(names)} | cluster / weed | cluster / one | target | | CPU ms/op, one and cluster |",
        "|---|---|---:|" + "---:|" * len(names) + "---:|---:|---|---|---|",
    ]
    for row, by_name in results.items():
        op, size, clients = row

        def median(name, field):
            return statistics.median(report[field] for report in by_name[name])

        field = "mib_per_s" if size == 64 * MIB else "ops_per_s"
        figures = {name: median(name, field) for name in names}
        ratio, target = figures[names[1]] / figures[names[0]], SINGLE_PROCESS_TARGETS.get(row)
        errors = sum(report["errors"] for reports in by_name.values() for report in reports)
        word = (bench.verdict(ratio, target, True) if target else "") + (f" {errors} errors" if errors else "")
        of_weed = f"{figures[names[1]] / figures[names[2]]:.2f}" if len(names) > 2 else ""
        cpu = " / ".join(f"{median(name, 'server_cpu_us') / 1000:.2f}" for name in names[:2])
        lines.append(
            f"| {op.upper()} | {bench.SIZES[size]} | {clients} | "
            f"{' | '.join(bench.number(figures[name]) for name in names)} | {of_weed} | {ratio:.2f} | "
            f"{f'≥ {target:g}' if target else ''} | {word} | {cpu} |"
        )
    return lines


def main(bench, args):
    parser = argparse.ArgumentParser(prog="bench cluster", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="of each measurement of small objects")
    parser.add_argument("--no-weed", action="store_true", help="only sarsen")
    parser.add_argument(
        "--only",
        choices=["rows", "alone", "growth", "frames"],
        help="request matrix; forwarding and rebuild; cost by node count; or shard transfer between two nodes",
    )
    parser.add_argument(
        "--dir",
        type=pathlib.Path,
        default=bench.TARGET / "bench-cluster",
        help="data directory on the disk to measure",
    )
    parser.add_argument("--no-build", action="store_true", help="use the existing binaries")
    parser.add_argument("--shards", help="the program of `cargo bench -p rpc --bench shards`, if it is built already")
    parser.add_argument("--large", action="store_true", help="only the 64 MiB rows")
    options = parser.parse_args(args)
    options.bench, options.no_sarsen, options.quick, options.frames = bench, False, False, None
    if not options.no_build:
        bench.build(options)
    shutil.rmtree(options.dir, ignore_errors=True)
    try:
        for name, part in {
            "rows": compare,
            "alone": measure_cluster_only,
            "growth": measure_scaling,
            "frames": frames,
        }.items():
            if options.only in (None, name):
                print("\n".join(part(options)), flush=True)
    finally:
        shutil.rmtree(options.dir, ignore_errors=True)


def frames(options):
    """Compares the CPU cost of shard transfer with HTTP/1.1 and tonic over the same TLS."""
    if not options.frames:
        command = (
            [options.shards] if options.shards else ["cargo", "bench", "-q", "-p", "rpc", "--bench", "shards", "--"]
        )
        options.frames = subprocess.check_output(
            [*command, str(options.seconds / 2)], cwd=options.bench.ROOT, text=True
        )
    worst = max(map(float, re.findall(r"\| sarsen \| \d+ \| ([\d.]+)", options.frames)))
    return [
        "",
        options.frames,
        f"Shards cost at most **{worst}** times the CPU of HTTP/1.1 (target ≤ 1.5, "
        f"{options.bench.verdict(worst, 1.5, False)}).",
    ]


def ceilings(options, results, name):
    """Compares large-object throughput with the CPU ceiling of a bare tonic stream."""
    lines = [
        "",
        "| 64 MiB | MiB/s | ceiling with tonic over TLS, or the disk's | share | target | | share of the ceiling without TLS and MD5 |",
        "|---|---:|---:|---:|---|---|---:|",
    ]
    for op, (rest, hops, rpc, bare) in CEILINGS.items():
        hop = int(re.search(rf"{rpc} \| \d+ \| tonic \| (\d+)", frames(options)[1])[1]) / 1000
        ceiling = os.cpu_count() * 1024 / (rest + hops * hop)
        if op == "put":
            ceiling = min(ceiling, options.bench.disk(options) * 12 / 16)
        speed = statistics.median(report["mib_per_s"] for report in results[op, 64 * MIB, 4][name])
        lines.append(
            f"| {op.upper()} | {speed:.0f} | {ceiling:.0f} | {speed / ceiling:.2f} | ≥ 0.6 | "
            f"{options.bench.verdict(speed / ceiling, 0.6, True)} | {speed / (bare * os.cpu_count() / 2):.2f} |"
        )
    return lines


def compare(options):
    """Runs the request matrix against each deployment."""
    bench, results = options.bench, {}
    with contextlib.ExitStack() as cleanup:
        kinds = [single_process, multi_node] + ([] if options.no_weed else [weed])
        groups = [cleanup.enter_context(kind(bench, options.dir / kind.__name__)) for kind in kinds]
        names = [group.name for group in groups]
        measure(options, groups, results)
    return table(bench, results, names) + ceilings(options, results, names[1])


def measure_cluster_only(options):
    """Runs the measurements for which the cluster needs the whole machine."""
    with multi_node(options.bench, options.dir / "alone") as group:
        return measure_forwarding(options, group) + measure_rebuild(options, group)
