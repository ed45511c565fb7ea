"""Runs the built-in command-line client."""

import itertools
import json
import os
import subprocess
import time

from harness import BINARY, CLOCK_ENV, PASSWORD, USER, assert_equal


class Client:
    """Runs the binary through a symlink named `mc`, with a private home directory."""

    def __init__(self, server, name="mc"):
        self.server, self.home = server, server.home / f"client-{time.monotonic_ns()}"
        self.home.mkdir()
        self.program = self.home / name
        self.program.symlink_to(BINARY)
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(self.home), "LANG": "C.UTF-8", **CLOCK_ENV}

    def spawn(self, *args, **kwargs):
        return subprocess.Popen(
            [self.program, *map(str, args)],
            env=self.variables,
            cwd=self.home,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            **kwargs,
        )

    def run(self, *args, stdin=b"", seconds=120):
        """Runs a command and returns its exit code, stdout and stderr."""
        process = self.spawn(*args)
        try:
            output, stderr = process.communicate(stdin, seconds)
        finally:
            process.kill()
        return process.returncode, output, stderr.decode()

    def raw(self, *args, stdin=b""):
        code, output, stderr = self.run(*args, stdin=stdin)
        assert_equal((code, stderr), (0, ""), f"mc {' '.join(map(str, args))}, which printed {output[-1000:]}")
        return output

    def __call__(self, *args, stdin=b""):
        return self.raw(*args, stdin=stdin).decode().strip()

    def records(self, *args):
        return [json.loads(line) for line in self(*args, "--json").splitlines()]

    def assert_fails(self, message, *args, stdin=b""):
        code, output, stderr = self.run(*args, stdin=stdin)
        assert_equal(
            (code != 0, message in stderr),
            (True, True),
            f"mc {' '.join(map(str, args))}: {code}, {output}, {stderr}",
        )


class RoundRobinClient(Client):
    """Sends each command to the next node of a cluster."""

    def __init__(self, front, name):
        super().__init__(front, name)
        self.nodes = itertools.cycle(front.nodes)

    def spawn(self, *args, **kwargs):
        self.variables["MC_HOST_mycluster1"] = f"http://{USER}:{PASSWORD}@{next(self.nodes).address}"
        return super().spawn(*args, **kwargs)


def client(server, name="mc"):
    if hasattr(server, "nodes"):
        return RoundRobinClient(server, name)
    mc = Client(server, name)
    mc("alias", "set", "mycluster1", server.endpoint, USER, PASSWORD)
    return mc


ALIAS, USER_SECRET = "mycluster1", "a-long-secret"


def client_and_bucket(server):
    """Returns a client, a new bucket and the bucket's `alias/name` path."""
    bucket = server.bucket()
    return client(server), bucket, f"{ALIAS}/{bucket}"
