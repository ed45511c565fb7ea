"""Reads metrics pages, and runs a Prometheus server."""

import contextlib
import json
import re
import subprocess
import urllib.parse
import urllib.request

import yaml

from harness import free_port, wait_until

SAMPLE = re.compile(r"^(\w+)\{(.*)\} (\S+)$", re.MULTILINE)


class MetricsPage:
    """One scrape of a path below `/minio`. Requires public metrics."""

    def __init__(self, server, path):
        status, _, text = server.raw_request("GET", f"/minio/{path}")
        assert status == 200, f"{path}: {status} {text}"
        found = SAMPLE.findall(text.decode())
        assert len(found) == len({sample[:2] for sample in found}), f"{path} has duplicate series"
        self.samples = [
            (name, dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(value)) for name, labels, value in found
        ]
        self.names = {name for name, _, _ in self.samples}

    def select(self, metric, /, **labels):
        return [(own, value) for name, own, value in self.samples if name == metric and labels.items() <= own.items()]

    def total(self, metric, /, **labels):
        """Returns the sum of the samples that have these labels."""
        return sum(value for _, value in self.select(metric, **labels))

    def by(self, label, metric, /, **labels):
        """Returns the sums that are not zero, by the value of one label."""
        values = {own[label] for own, value in self.select(metric, **labels) if value}
        return {value: self.total(metric, **labels, **{label: value}) for value in values}


class Prometheus:
    """The HTTP API of a running Prometheus."""

    def __init__(self, address):
        self.address = address

    def get(self, path, **params):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(params)}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
            return json.load(response)["data"]

    def query(self, expression):
        """Returns the labels of the results that are numbers."""
        results = self.get("query", query=expression)["result"]
        return [result["metric"] for result in results if result["value"][1] not in ("NaN", "+Inf")]

    def is_ready(self):
        with contextlib.suppress(OSError):
            return bool(self.get("query", query="1"))
        return False


@contextlib.contextmanager
def run_prometheus(directory, config):
    """Runs the system's Prometheus on loopback. Its log goes to the test's output."""
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    prometheus = Prometheus(f"127.0.0.1:{free_port()}")
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={prometheus.address}"]
    with subprocess.Popen(["prometheus", "--log.level=warn", *flags], cwd=directory) as process:
        try:
            wait_until("Prometheus is ready", lambda: process.poll() is not None or prometheus.is_ready(), 120)
            assert process.poll() is None, "Prometheus exited"
            yield prometheus
        finally:
            process.kill()
