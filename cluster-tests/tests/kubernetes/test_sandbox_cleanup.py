"""The Kubernetes sandbox leaves nothing on the host."""

import os
import signal
import subprocess
import sys

import pytest

from harness import ROOT
from harness.kubernetes.node import assert_host_unchanged, describe_host

pytestmark = [pytest.mark.root, pytest.mark.slow]

KILLED_RUN = """
import os, signal
from harness.kubernetes.node import Node
with Node() as node:
    print(node.pid, flush=True)
    os.killpg(0, signal.SIGKILL)
"""


def test_killed_run_leaves_the_host_unchanged():
    before = describe_host()
    command = [sys.executable, "-c", KILLED_RUN]
    # The supervisor inherits the pipe, so this also waits for its cleanup.
    result = subprocess.run(command, cwd=ROOT / "cluster-tests", stdout=subprocess.PIPE, process_group=0)
    assert result.returncode == -signal.SIGKILL
    assert not os.path.exists(f"/proc/{int(result.stdout)}")
    assert_host_unchanged(before)
