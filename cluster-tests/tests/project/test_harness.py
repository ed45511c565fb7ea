"""The harness fails a test that is skipped or whose server panics, and saves its logs."""

import os
import subprocess
import sys

import pytest

from harness import BINARY, ROOT

PRELUDE = """
import pytest
from harness import Server
from harness.cluster.lab import Lab

def log_panic(server):
    with open(server.log, "a") as log:
        log.write("thread 'tokio-runtime-worker' panicked at src/a.rs:1:1:\\ninjected\\n")
"""


@pytest.fixture
def run_tests(tmp_path):
    """Returns a function that runs a test module with the harness. It returns the status and the output."""

    def run(source, *options):
        (tmp_path / "test_inner.py").write_text(PRELUDE + source)
        tests = ROOT / "cluster-tests"
        command = [sys.executable, "-m", "pytest", "-c", tests / "pyproject.toml", "--rootdir=.", "-p", "conftest"]
        variables = {"PYTHONPATH": tests, "CARGO_TARGET_DIR": tmp_path, "SARSEN_BINARY": BINARY}
        result = subprocess.run(
            [*command, *options, "test_inner.py"],
            cwd=tmp_path,
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            text=True,
        )
        print(result.stdout)
        return result.returncode, result.stdout

    return run


def test_failed_test_keeps_the_complete_logs_of_all_nodes(run_tests, tmp_path):
    status, output = run_tests("""
def test_passes():
    with Server(drives=1):
        pass

def test_fails():
    with Lab(3, 1) as lab:
        lab.start().nodes[0].clear_log()
    assert False
""")
    (directory,) = (tmp_path / "test-logs").iterdir()
    assert status == 1 and f"saved in {directory}" in output
    assert ["S3 API " in log.read_text() for log in directory.iterdir()] == [True] * 3


def test_panic_fails_the_test_during_which_it_was_logged(run_tests):
    status, output = run_tests("""
shared = Server()

def test_panics():
    log_panic(shared)
    shared.clear_log()

def test_passes():
    shared.remove_home()

def test_expects_an_error():
    with pytest.raises(ValueError), Server(drives=1) as server:
        log_panic(server)
        raise ValueError
""")
    assert status == 1 and "2 failed, 1 passed" in output and "test_passes" not in output


def test_skip_is_a_failure_unless_allowed_or_past_the_deadline(run_tests):
    source = """
@pytest.mark.skipif(True, reason="a missing tool")
def test_marked(): pass

def test_skips(): pytest.skip()
"""
    status, output = run_tests(source)
    assert status == 1 and "1 failed, 1 error" in output
    assert run_tests(source, "--allow-skips")[0] == 0
    assert run_tests("pytest.importorskip('missing')")[0] == pytest.ExitCode.INTERRUPTED
    assert run_tests("def test_late(): assert False", "--deadline=0")[0] == 0
