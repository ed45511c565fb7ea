"""What a row of a comparison is, and the means by which it takes one measurement."""

import argparse
import dataclasses
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Any

from bench.deployment import BUCKET, Client, Deployment, settle
from bench.report import BenchError
from harness import KIB, MIB

SARSEN, MINIO, BASELINE = "Sarsen", "MinIO", "Baseline"
SMALL, LARGE, HUGE = 4 * KIB, 64 * MIB, 1024 * MIB
# A listing needs more than one page.
OBJECTS = 1200

# Has at least `ops`, `ops_per_s`, `cpu_us` (per operation), `errors` and `failures`.
type Result = dict[str, Any]
type Dataset = Callable[[Deployment], None]


@dataclasses.dataclass(frozen=True)
class Sizes:
    """The number of small objects, and the bytes of the large and the largest objects."""

    objects: int = OBJECTS
    large: int = LARGE
    huge: int = HUGE


@dataclasses.dataclass(frozen=True)
class Objects:
    """A dataset of objects with the keys and bodies of the load program."""

    prefix: str
    size: int
    keys: int
    # Keys per folder, or 0 for no folders.
    fan: int = 0

    @property
    def flags(self) -> dict[str, Any]:
        return dataclasses.asdict(self)

    @property
    def first_path(self) -> str:
        return first_path(self.prefix)

    def __call__(self, deployment: Deployment) -> None:
        deployment.fill(self.keys, self.size, prefix=self.prefix, fan=self.fan)
        if not self.fan:
            # Large writes may bypass the page cache.
            deployment.run("get", **self.flags, clients=4, ops=self.keys, shuffle=0)


@dataclasses.dataclass(frozen=True)
class Trial:
    """One measurement of one server. `deployments` are all that take turns, beginning with Sarsen."""

    options: argparse.Namespace
    server: Deployment
    deployments: list[Deployment]

    def settle(self) -> None:
        settle(self.deployments, 1)

    def load(self, op: str, **flags: Any) -> Result:
        """Times the load program, by default for the duration of a measurement."""
        self.settle()
        result: Result = self.server.measure(op, **{"seconds": self.options.seconds} | flags)
        return result | {"cpu_us": result["server_cpu_us"]}

    def repeat(self, call: Callable[[Client, int], object], limit: int | None = None) -> Result:
        """Times numbered calls on one connection, for the duration of a measurement or `limit` times."""
        with Client(self.server, self.server.ports[0]) as client:
            client.connection.connect()
            self.settle()
            ops, cpu, started = 0, self.server.cpu(), time.monotonic()
            while not ops or (ops != limit and time.monotonic() - started < self.options.seconds):
                call(client, ops)
                ops += 1
            return summarize(ops, time.monotonic() - started, self.server.cpu() - cpu)


def target(one_node: float, four_nodes: float | None = None) -> dict[str, float]:
    return {"1x4": one_node, "4x4": four_nodes or one_node}


@dataclasses.dataclass(frozen=True)
class Row:
    """One workload. `measure` verifies its results, and reports or raises any failure."""

    label: str
    measure: Callable[[Trial], Result]
    # Written once to each server, before the first measurement.
    datasets: tuple[Dataset, ...] = ()
    # The object data of one operation, in bytes.
    size: int = 0
    # One of op/s, MiB/s and ms.
    unit: str = "op/s"
    # The row is empty for a server that lacks this.
    feature: str = "s3"
    # The lowest acceptable ratio to MinIO with the defaults of both, by topology.
    targets: Mapping[str, float] = dataclasses.field(default_factory=lambda: target(2))
    is_quick: bool = False
    # Whether the manual shows the row.
    is_headline: bool = False

    def figure(self, result: Result) -> float:
        """Returns a result in the unit of the row."""
        rate: float = result["ops_per_s"]
        return {"op/s": rate, "MiB/s": rate * self.size / MIB, "ms": rate and 1000 / rate}[self.unit]


def summarize(ops: int, seconds: float, cpu_seconds: float) -> Result:
    return {"ops": ops, "ops_per_s": ops / seconds, "cpu_us": cpu_seconds * 1e6 / ops, "errors": 0, "failures": {}}


def add_failures(result: Result, other: Result) -> Result:
    """Counts the failures of an untimed step against the measurement that depends on it."""
    result["errors"] += other["errors"]
    result["failures"] |= {f"untimed {other['op']}: {kind}": count for kind, count in other["failures"].items()}
    return result


def verify(condition: object, failure: str) -> None:
    if not condition:
        raise BenchError(failure)


def verify_count(server: Deployment, prefix: str, expected: int) -> None:
    listed = server.load("list", prefix=prefix)["keys"]
    verify(listed == expected, f"the listing has {listed} keys instead of {expected}")


def new_name() -> str:
    """Returns a name that is valid for keys, buckets and users, and has not been used."""
    return f"new-{uuid.uuid4().hex[:8]}"


def first_path(prefix: str) -> str:
    """Returns the path of the load program's first key."""
    return f"/{BUCKET}/{prefix}00000000"


def size_text(size: int) -> str:
    unit, name = next(pair for pair in ((1 << 30, "GiB"), (MIB, "MiB"), (KIB, "KiB"), (1, "B")) if size % pair[0] == 0)
    return f"{size // unit} {name}"


def clients_text(clients: int) -> str:
    return f"{clients} client{'s' * (clients > 1)}"
