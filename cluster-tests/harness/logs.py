"""A pytest plugin that fails a test if a server panicked, and saves the logs of a failed test.

Code that starts a server registers its log with `ServerLog`. A test is responsible for the logs that
are open while it runs, including those of shared servers.
"""

import contextlib
import pathlib
import re
import shutil
import time

import pytest

from harness.settings import TARGET

SAVED_LOGS = TARGET / "test-logs"
# The first line of Rust's panic message, and the line after it.
PANIC = re.compile(r"panicked at.*\n?.*")

# The open logs, and those that were closed during the current test.
_logs = []


class ServerLog:
    """A registered log. `read` returns its text; `name` becomes part of the saved file's name."""

    def __init__(self, name, read):
        self.name, self.read = name, read
        self.is_closed, self.reported_panics = False, 0
        _logs.append(self)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Keeps the text until the end of the test, so that its source can be removed."""
        text = self.read()
        self.read, self.is_closed = lambda: text, True

    def take_panics(self):
        """Returns the panic messages that no earlier call has returned."""
        panics = PANIC.findall(self.read())[self.reported_panics :]
        self.reported_panics += len(panics)
        return [f"{self.name} {panic}" for panic in panics]


class LogFile(pathlib.PosixPath):
    """The output of `process`, a server that writes its log in the background."""

    process = None

    def flush(self):
        """Waits until the lines that were logged so far are in the file, for at most a second."""
        if not self.process or self.process.poll() is not None:
            return
        deadline = time.monotonic() + 1
        with contextlib.suppress(OSError):
            for thread in pathlib.Path(f"/proc/{self.process.pid}/task").iterdir():
                while is_writing_log(thread) and time.monotonic() < deadline:
                    time.sleep(0.002)

    def read_text(self, **options):
        self.flush()
        return super().read_text(**options)


def is_writing_log(thread):
    with contextlib.suppress(OSError):
        return re.search(r"\(log-writer\) [RD]", (thread / "stat").read_text())


def read_file(path):
    """Returns the text of a log file, which need not exist yet."""
    return path.read_text(errors="replace") if path.exists() else ""


def register_text(name, text):
    """Registers the output of a process that has exited."""
    ServerLog(name, lambda: text).close()


def log_directory(item):
    return SAVED_LOGS / re.sub(r"[^\w.]+", "-", item.nodeid.removeprefix("tests/"))[:200]


def save_logs(directory):
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    for number, log in enumerate(_logs, 1):
        if text := log.read():
            (directory / f"{number:02}-{log.name}.log").write_text(text)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when != "setup" and (panics := "\n".join(panic for log in _logs for panic in log.take_panics())):
        if report.failed:
            report.sections.append(("server panics", panics))
        else:
            report.outcome, report.longrepr = "failed", panics
    if report.failed and _logs:
        save_logs(log_directory(item))
        report.sections.append(("server logs", f"saved in {log_directory(item)}"))
    if call.when == "teardown":
        _logs[:] = [log for log in _logs if not log.is_closed]
    return report
