"""Runs the `sarsen cluster-state` commands that back up and restore cluster state."""

import os
import re
import subprocess

from harness import BINARY, CLOCK_ENV, assert_equal


def run_state_command(node, command, *arguments, offline=(), **variables):
    """Runs `sarsen cluster-state` in the node's environment. Returns stdout, or the one-line error.

    A command that succeeds may log that the drives in `offline` are offline, and nothing else.
    """
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(node.home),
        "SARSEN_DEV": "on",
        **CLOCK_ENV,
        **node.root,
        **node.variables,
        **variables,
    }
    if command != "backup":
        arguments = [*arguments, "--address", node.address, *node.flags, *node.arguments]
    result = subprocess.run(
        [*node.command_prefix, BINARY, "cluster-state", command, *arguments],
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
    )
    if result.returncode == 0:
        logged = [re.sub(r".* drive is offline path=(\S+) .*", r"\1", line) for line in result.stderr.splitlines()]
        assert_equal(set(logged) - set(map(str, offline)), set(), f"stderr of cluster-state {command}")
        return result.stdout
    assert_equal(
        (result.returncode, result.stdout, result.stderr.count("\n")), (1, "", 1), f"one-line error: {result.stderr}"
    )
    return result.stderr


def assert_state_command_fails(pattern, *command, **variables):
    line = run_state_command(*command, **variables)
    assert_equal(bool(re.fullmatch(f"sarsen: .*{pattern}.*\n", line)), True, f"{line!r} matches {pattern!r}")
    print(f"       {line.strip()}", flush=True)
