"""The rows that compare the built-in client with `mc`. Both use the Sarsen deployment."""

import filecmp
import functools
import os
import pathlib
import resource
import shutil
import subprocess
import time
from collections.abc import Callable
from typing import Any

from bench.deployment import BUCKET, Client, find_program
from bench.row import (
    MINIO,
    SMALL,
    Result,
    Row,
    Sizes,
    Trial,
    new_name,
    size_text,
    summarize,
    target,
    verify,
    verify_count,
)
from harness import BINARY, MIB

ALIAS = f"store/{BUCKET}"


def child_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@functools.cache
def find_mc() -> pathlib.Path:
    path: pathlib.Path = find_program("mc", "minio-client")
    return path


class Session:
    """The client of a trial, and `count` files of `size` bytes that are also stored under `prefix`."""

    def __init__(self, trial: Trial, count: int, size: int) -> None:
        self.trial, self.server, self.count = trial, trial.deployments[0], count
        self.program = find_mc() if trial.server.name == MINIO else trial.server.binary
        self.prefix, self.output = f"client-{count}-{size}/", ""
        self.files = self.server.home / self.prefix
        self.names = [f"{number:08}" for number in range(count)]
        if not self.files.exists():
            self.files.mkdir()
            for name in self.names:
                with (self.files / name).open("wb") as file:
                    file.writelines(os.urandom(min(MIB, size - first)) for first in range(0, size, MIB))
            self.run(BINARY, "mirror", self.files, f"{ALIAS}/{self.prefix}")
        # Reads the program into the page cache, and lets it create its configuration.
        self.run(self.program, "ls", "store")

    def run(self, program: pathlib.Path, command: str, *arguments: object) -> None:
        server = self.server
        variables = {
            "HOME": str(server.home),
            "PATH": os.environ["PATH"],
            "MC_HOST_store": f"http://{server.access}:{server.secret}@{server.host}:{server.ports[0]}",
        }
        words = [str(program), command, "--quiet", *map(str, arguments)]
        process = subprocess.run(words, env=variables, capture_output=True, text=True, check=False)
        verify(process.returncode == 0, f"{command} failed: {process.stderr[-300:]}")
        self.output = process.stdout

    def time(self, command: str, *arguments: object) -> Result:
        """Runs the client once. The CPU time is its own."""
        self.trial.settle()
        cpu, started = child_cpu_seconds(), time.monotonic()
        self.run(self.program, command, *arguments)
        return summarize(1, time.monotonic() - started, child_cpu_seconds() - cpu)

    def time_upload(self, command: str, source: object) -> Result:
        prefix = f"{new_name()}/"
        result = self.time(command, source, f"{ALIAS}/{prefix}")
        with Client(self.server, self.server.ports[0]) as client:
            for name in self.names:
                client.send(f"/{BUCKET}/{prefix}{name}", method="GET")
                verify(client.response == (self.files / name).read_bytes(), "an object differs from its file")
        self.server.run("delete", prefix=prefix, clients=16, ops=self.count)
        return result

    def time_download(self, command: str, source: str) -> Result:
        directory = self.server.home / new_name()
        directory.mkdir()
        # Otherwise the first client would fill the server's page cache for the second.
        self.server.request("GET", f"/{BUCKET}/{self.prefix}{self.names[0]}")
        result = self.time(command, source, f"{directory}/")
        equal, _, _ = filecmp.cmpfiles(self.files, directory, self.names, shallow=False)
        verify(equal == self.names, "a file differs from its object")
        shutil.rmtree(directory)
        return result


def cp_rows(size: int, **fields: Any) -> list[Row]:
    def upload(trial: Trial) -> Result:
        session = Session(trial, 1, size)
        return session.time_upload("cp", session.files / session.names[0])

    def download(trial: Trial) -> Result:
        session = Session(trial, 1, size)
        return session.time_download("cp", f"{ALIAS}/{session.prefix}{session.names[0]}")

    def copy(trial: Trial) -> Result:
        session = Session(trial, 1, size)
        return session.time_upload("cp", f"{ALIAS}/{session.prefix}{session.names[0]}")

    label = f"Client: cp {size_text(size)}"
    fields |= {"size": size, "feature": "client", "targets": target(1.2)}
    return [
        Row(f"{label} up", upload, **fields),
        Row(f"{label} down", download, **fields),
        # No target, because the server does the work for either client.
        Row(f"{label} within the store", copy, unit="ms", feature="client", targets={}),
    ]


def tree_rows(count: int) -> list[Row]:
    def mirror_up(session: Session) -> Result:
        return session.time_upload("mirror", session.files)

    def mirror_down(session: Session) -> Result:
        return session.time_download("mirror", f"{ALIAS}/{session.prefix}")

    def mirror_unchanged(session: Session) -> Result:
        def list_objects() -> bytes:
            query = f"list-type=2&prefix={session.prefix.replace('/', '%2F')}"
            listing: bytes = session.server.request("GET", f"/{BUCKET}", query).response
            return listing[listing.index(b"<Contents>") : listing.rindex(b"</Contents>")]

        before = list_objects()
        result = session.time("mirror", session.files, f"{ALIAS}/{session.prefix}")
        verify(list_objects() == before, "unchanged files were uploaded again")
        return result

    def list_tree(session: Session) -> Result:
        result = session.time("ls", "--recursive", f"{ALIAS}/{session.prefix}")
        verify([line.split()[-1] for line in session.output.splitlines()] == session.names, "other keys were listed")
        return result

    def remove_tree(session: Session) -> Result:
        prefix = f"{new_name()}/"
        session.server.fill(count, SMALL, prefix=prefix)
        result = session.time("rm", "--recursive", "--force", f"{ALIAS}/{prefix}")
        verify_count(session.server, prefix, 0)
        return result

    def create_row(label: str, measure: Callable[[Session], Result]) -> Row:
        fields: dict[str, Any] = {"unit": "ms", "feature": "client", "targets": target(1)}
        return Row(f"Client: {label}", lambda trial: measure(Session(trial, count, SMALL)), **fields)

    return [
        create_row(f"mirror {count:,} files up", mirror_up),
        create_row(f"mirror {count:,} unchanged files", mirror_unchanged),
        create_row(f"mirror {count:,} files down", mirror_down),
        create_row(f"ls -r, {count:,} keys", list_tree),
        create_row(f"rm -r, {count:,} keys", remove_tree),
    ]


def list_rows(sizes: Sizes) -> list[Row]:
    return [
        *cp_rows(SMALL, unit="ms"),
        *cp_rows(sizes.huge // 2, unit="MiB/s", is_headline=True),
        *tree_rows(sizes.objects),
    ]
