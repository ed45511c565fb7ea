"""Shows on which path a server copies an object."""

from harness import map_files, wait_until
from harness.metrics import MetricsPage


def wait_committed(*servers):
    """Waits until every drive has committed its shard files. A response needs only a quorum."""
    staging = [drive / "tmp" for server in servers for drive in server.drives]
    wait_until("no file is staged", lambda: not any(any(map_files(path, bool)) for path in staging))


def copy_path(server, s3, **params):
    """Sends CopyObject to a server with public metrics. Returns the path that it took, and its result."""

    def counts():
        return MetricsPage(server, "v2/metrics/node").by("path", "sarsen_copies_total")

    wait_committed(server)
    before = counts()
    response = s3.copy_object(**params)
    [path] = [path for path, count in counts().items() if count != before.get(path)]
    return path, response
