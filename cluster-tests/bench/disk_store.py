"""One node of Sarsen or MinIO on emulated hard disks."""

import argparse
import contextlib
import dataclasses
import json
import math
import os
import pathlib
import tempfile
import time

from bench.compare import configure
from bench.deployment import BUCKET, Deployment, MinioDeployment
from bench.report import BenchError
from bench.row import LARGE, MINIO, size_text
from harness.hard_disk import HardDisks

PREFIX = "data/"
HEAL_SECONDS = 3600
DEEP_SCAN = 2


@dataclasses.dataclass(frozen=True)
class Dataset:
    """Objects of one size. With a `part_size`, they are multipart uploads."""

    count: int
    size: int
    part_size: int | None = None

    def scale(self, factor: float) -> Dataset:
        return dataclasses.replace(self, count=max(round(self.count * factor), 4))

    @property
    def kind(self) -> str:
        return size_text(self.size) + (f" in parts of {size_text(self.part_size)}" if self.part_size else "")

    def __str__(self) -> str:
        return f"{self.count:,} × {self.kind}"


def choose_parity(drives):
    return min(drives // 2, 4)


@contextlib.contextmanager
def open_store(options, name, binary, dataset):
    """Yields a running store with the objects of `dataset`, which were written in random order."""
    parity = choose_parity(options.drives)
    deployment, kind = (MinioDeployment, MinioStore) if name == MINIO else (Deployment, Store)
    variables = {f"{name.upper()}_STORAGE_CLASS_STANDARD": f"EC:{parity}"}
    options = argparse.Namespace(**vars(options) | {"dir": pathlib.Path(tempfile.mkdtemp(dir=options.dir))})
    server = deployment(options, name, drives=options.drives, binary=binary, variables=variables)
    if options.metadata_ssd and name != MINIO:
        (server.home / "metadata").mkdir(parents=True)
        server.variables["SARSEN_METADATA_DIR"] = str(server.home / "metadata")
    with HardDisks(options.dir, [drive for _, drive in server.drives]) as disks, server:
        try:
            configure(server, "defaults", parity)
            store = kind(server, disks, dataset)
            # More large uploads at once would only fragment the files.
            clients = min(max(dataset.count // 8, 1), 4 if dataset.size >= LARGE else 32)
            op = "multipart" if dataset.part_size else "put"
            server.run(op, **store.dataset, part_size=dataset.part_size, shuffle=0, ops=dataset.count, clients=clients)
            yield store
        finally:
            # The deployment would otherwise delete every file through the emulator.
            for port in list(server.processes):
                server.kill(port)
            disks.close()


class Store:
    """A Sarsen server, its disks and its objects, which all have the same size."""

    # Longer than the delay after which an idle drive flushes its index.
    quiet_seconds = 8

    def __init__(self, server, disks, dataset):
        self.server, self.disks, self.size, self.count = server, disks, dataset.size, dataset.count
        self.files_per_object = math.ceil(dataset.size / (dataset.part_size or dataset.size))
        self.port, self.replaced = server.ports[0], disks.members[-1]
        self.dataset = {"prefix": PREFIX, "size": self.size, "keys": self.count}

    def stop(self):
        """Stops the server and empties the caches of its file systems."""
        self.server.stop(self.port)
        self.disks.remount()

    def start(self):
        self.server.start(self.port)
        self.server.wait_until(self.server.is_ready, "start", interval=0.05)

    def restart_cold(self):
        """Restarts the server, waits for its startup work, and turns the delays on."""
        self.stop()
        self.start()
        self.server.wait_until(lambda: self.server.request("PUT", f"/{BUCKET}/probe"), "accept writes")
        # Cached pages hide the holes of a spare log segment, which Sarsen fills once it finds them.
        self.evict_open_files()
        self.finish_deferred_work(has_writes=True)
        self.evict_open_files()
        self.disks.set_delays(True)

    def evict_open_files(self):
        """Drops the pages that startup has read, which in a small store can be all of them."""
        for link in pathlib.Path(f"/proc/{self.server.processes[self.port].pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                path = link.readlink()
                if path.is_relative_to(self.server.home) and path.is_file():
                    with open(path, "rb") as file:
                        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def finish_deferred_work(self, has_writes):
        """Turns the delays off and waits until the disks are quiet."""
        self.disks.set_delays(False)
        if not self.disks.wait_until_quiet(self.quiet_seconds if has_writes else 1, timeout=600):
            raise BenchError(f"the disks of {self.server.name} did not become quiet")
        if has_writes:
            self.server.discard_deleted_data()
            self.disks.write_back()

    def verify_shards(self):
        """Runs a deep heal. Fails unless every object was already intact on every drive."""

        def post(query="", body=b""):
            response = self.server.request("POST", f"/minio/admin/v3/heal/{BUCKET}/{PREFIX}", query, body).response
            return {name.lower(): value for name, value in json.loads(response).items()}

        token = post(body=json.dumps({"recursive": True, "scanMode": DEEP_SCAN}).encode())["clienttoken"]
        intact, deadline = set(), time.monotonic() + HEAL_SECONDS
        while True:
            status = post(f"clientToken={token}")
            for item in status.get("items") or []:
                if item["type"] == "object" and item["object"].startswith(PREFIX):
                    if [drive["state"] for drive in item["before"]["drives"]] == ["ok"] * len(self.disks.members):
                        intact.add(item["object"])
            if status["summary"] in ("finished", "stopped") or time.monotonic() > deadline:
                break
            time.sleep(0.05)
        if len(intact) != self.count:
            raise BenchError(f"{self.server.name}: {len(intact)} of {self.count} objects are intact on all drives")

    def wait_for_rebuild_start(self):
        """Returns the number of objects that remain to be rebuilt."""
        # The metric advances in steps, which take seconds for large objects.
        files = [path for pattern in ("tmp/*/*", "shards/*/*") for path in self.replaced.drive.glob(pattern)]
        healed = self.server.metric("minio_heal_objects_heal_total")
        return self.count - max(healed, len(files) / self.files_per_object)

    def wait_for_rebuild_end(self):
        def is_rebuilt():
            healed = self.server.metric("minio_heal_objects_heal_total")
            return healed >= self.count and self.server.metric("sarsen_drives_rebuilding") == 0

        self.server.wait_until(is_rebuilt, "rebuild a drive", HEAL_SECONDS, interval=0.1)


class MinioStore(Store):
    """The same for MinIO. Its status lags by seconds, so progress is read from the new drive."""

    quiet_seconds = 2

    def wait_for_rebuild_start(self):
        # The time until MinIO notices the drive is not counted.
        marker = self.replaced.drive / ".minio.sys/format.json"
        self.server.wait_until(marker.exists, "start a rebuild", interval=0.02)
        return self.count

    def wait_for_rebuild_end(self):
        for number in range(self.count):
            path = self.replaced.drive / BUCKET / f"{PREFIX}{number:08}/xl.meta"
            self.server.wait_until(path.exists, "rebuild a drive", HEAL_SECONDS, interval=0.05)
