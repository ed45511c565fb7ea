"""Runs the commands in the README and the manual, and checks their links and names.

Conventions for a page:

- `<!-- test: OPTIONS -->` begins a scenario, which lasts until the next one. Its `sh` blocks run in
  order in one shell, after the preludes, in an empty home directory. The option `server` starts the
  server defined by SERVER first, `fresh` starts nothing, `slow` marks the test as slow, and `minio`
  needs that program.
- `<!-- test-run: COMMANDS -->` runs hidden set-up or assertions at that position.
- Ports 9000-9199 and the directories in SYSTEM_PATH are mapped to private ones.
- `shell` blocks do not run; only their `sarsen` subcommands and flags are checked.
- `<!-- test-unknown: NAMES -->` permits variables or metrics that deliberately do not exist.
"""

import contextlib
import functools
import itertools
import os
import pathlib
import re
import shlex
import signal
import socket
import subprocess
import tempfile
import textwrap

import pytest

from harness import BINARY, CLOCK_ENV, ROOT, TOOLS
from harness.logs import read_file, register_text
from harness.minio import NEEDS_MINIO
from harness.releases import next_binary

README = ROOT / "README.md"
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
PRELUDE = "".join(
    path.read_text() for path in sorted(pathlib.Path(__file__).parent.glob("prelude*.sh"), key=lambda it: it.stem)
)
SCRIPT_TIMEOUT_SECONDS = 480

SCENARIO = re.compile(r"<!-- test: ([a-z ]+) -->")
BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$|<!-- test-run:(.*?)-->", re.MULTILINE | re.DOTALL)
# Matches only the hundreds, so that `:900$n` and `:900{1...4}` are mapped too.
PORT_HUNDREDS = re.compile(r":9([01])(?=\d\d\b|\d?[${])")
SYSTEM_PATH = re.compile(r"(?=/mnt/|/var/lib/|/etc/sarsen)|(?<!\w)(?=/backup/)")
SARSEN_COMMAND = re.compile(r"(?:^|[|;&(]) *(?:sudo (?:-u \S+ )?|\w+=\S* +)*sarsen +(.*)", re.M)

SERVER = """
export SARSEN_ROOT_USER=operator SARSEN_ROOT_PASSWORD=a-long-secret
export AWS_ACCESS_KEY_ID=$SARSEN_ROOT_USER AWS_SECRET_ACCESS_KEY=$SARSEN_ROOT_PASSWORD
export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_DEFAULT_REGION=us-east-1
SARSEN_STATE_DIR=/var/lib/sarsen SARSEN_PROMETHEUS_AUTH_TYPE=public \\
    sarsen server --address 127.0.0.1:9000 '/mnt/drive{1...4}' > server.log 2>&1 &
SERVER_PID=$!
until curl -fs "$AWS_ENDPOINT_URL/minio/health/ready"; do kill -0 $SERVER_PID; sleep 0.2; done
sarsen alias set mystore "$AWS_ENDPOINT_URL" "$SARSEN_ROOT_USER" "$SARSEN_ROOT_PASSWORD"
"""


def code(text, language):
    """Returns the blocks of one language, joined. Hidden commands count as `sh`."""
    return "\n".join(
        textwrap.dedent(visible or hidden)
        for tag, visible, hidden in BLOCK.findall(text)
        if ("sh" if hidden else tag) == language
    )


def for_pages(pages):
    return pytest.mark.parametrize("page", pages, ids=lambda page: str(page.relative_to(ROOT)))


@pytest.fixture
def home():
    """A home directory that is removed even after a failure, because drives are large."""
    with tempfile.TemporaryDirectory(prefix="sarsen-manual-", ignore_cleanup_errors=True) as name:
        path = pathlib.Path(name)
        for directory in ".bin", "mnt", "var/lib", "etc/sarsen", "backup":
            (path / directory).mkdir(parents=True)
        (path / ".bin/sarsen").symlink_to(BINARY.resolve())
        yield path


@contextlib.contextmanager
def reserved_ports():
    """Yields the first of 200 free ports. An abstract socket locks them against other workers."""
    for first in range(10_000, 20_000, 200):
        with socket.socket(socket.AF_UNIX) as lock:
            try:
                lock.bind(f"\0sarsen-manual-{first}")
                for port in range(first, first + 200):
                    socket.create_server(("", port)).close()
            except OSError:
                continue
            yield first
            return
    pytest.fail("no range of ports is free")


def run_script(script, home, cwd):
    """Runs a script with private ports and paths, kills what it started, and returns its output."""
    environment = {
        "HOME": str(home),
        "PATH": f"{home}/.bin:{TOOLS}:{os.environ['PATH']}",
        "LANG": "C.UTF-8",
        "AWS_EC2_METADATA_DISABLED": "true",
        "MINIO_CI_CD": "on",  # The temporary directory may be a tmpfs.
        **CLOCK_ENV,
    }
    script = f"trap 'echo \"exit $?: $BASH_COMMAND\" >&2' ERR\n{script}"
    with reserved_ports() as first, open(home / ".output", "ab") as sink:
        script = PORT_HUNDREDS.sub(lambda port: f":{first // 100 + int(port[1])}", script)
        shell = subprocess.Popen(
            ["bash", "-Eeuo", "pipefail", "-c", SYSTEM_PATH.sub(str(home), script)],
            cwd=cwd,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=sink,
            stderr=sink,
            start_new_session=True,
        )
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                shell.wait(SCRIPT_TIMEOUT_SECONDS)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    output = (home / ".output").read_text(errors="replace")
    print(output)
    register_text("commands", output)
    for log in sorted([*home.glob("*.log"), *home.glob("*/server.log")]):
        register_text(log.stem, read_file(log))
    if shell.wait() != 0:
        for log in sorted(home.glob("*.log")):
            print(f"--- end of {log.name}\n{log.read_text(errors='replace')[-2000:]}")
        pytest.fail(f"the commands failed or timed out:\n{output[-1000:]}", pytrace=False)
    return output


def list_scenarios():
    for page in PAGES:
        parts = ["fresh", *SCENARIO.split(page.read_text())]
        scenarios = [(options.split(), code(text, "sh")) for options, text in itertools.batched(parts, 2, strict=True)]
        for number, (options, script) in enumerate((it for it in scenarios if it[1] and page.parent != ROOT), 1):
            markers = {"slow": "slow" in options, "next_release": "$NEXT_BINARY" in script}
            marks = [getattr(pytest.mark, name) for name, applies in markers.items() if applies]
            marks += NEEDS_MINIO if "minio" in options else []
            yield pytest.param(options, script, marks=marks, id=f"{number}-{page.relative_to(ROOT)}")


@pytest.mark.parametrize(("options", "script"), list(list_scenarios()))
def test_commands_succeed(options, script, home):
    assert set(options) <= {"server", "fresh", "slow", "minio"}
    server = SERVER if "server" in options else ""
    if "$NEXT_BINARY" in script:
        (home / ".bin/next").symlink_to(next_binary())
        (home / ".repository").symlink_to(ROOT)
        server += "NEXT_BINARY=~/.bin/next REPOSITORY=~/.repository"
    run_script("\n".join([PRELUDE, server, script]), home, cwd=home)


@pytest.mark.smoke
def test_readme_commands_succeed(home):
    """Runs all of them except scripts/test, which is what runs this test."""
    script = code(README.read_text(), "sh")
    assert script.count("scripts/test\n") == 1
    assert "scripts/run\n" in script
    start = 'SARSEN_BINARY="$HOME/.bin/sarsen" scripts/run'
    script = (
        script.replace("scripts/test\n", "")
        .replace("scripts/run\n", f"{start} --address 127.0.0.1:9000 --data sarsen-data\n")
        .replace("sarsen-data", '"$HOME"/sarsen-data')
    )
    output = run_script(script, home, cwd=ROOT)
    assert "bytes came back" in output
    assert "minio_" in output


@pytest.mark.text
def test_readme_has_at_most_150_lines():
    assert len(README.read_text().splitlines()) <= 150


@for_pages([page for page in PAGES if SARSEN_COMMAND.search(code(page.read_text(), "shell"))])
def test_commands_that_cannot_run_here_parse(page, home):
    for line in SARSEN_COMMAND.findall(code(page.read_text(), "shell").replace("\\\n", " ")):
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        arguments = []
        for word in lexer:
            if word.startswith(tuple(lexer.punctuation_chars)):
                break
            arguments.append(word)
        # The parser rejects an unknown subcommand or flag before it reaches --help.
        command = [home / ".bin/sarsen", *arguments, "--help"]
        result = subprocess.run(command, cwd=home, env={"HOME": str(home)}, capture_output=True, text=True, timeout=30)
        assert result.returncode == 0, f"sarsen {line}\n{result.stderr}"


def anchors(page):
    headings = re.findall(r"^#+ (.*)", BLOCK.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.text
@for_pages(PAGES)
def test_relative_links_resolve(page):
    broken = []
    for link in re.findall(r"\]\((?!\w+:)([^)\s]+)\)", BLOCK.sub("", page.read_text())):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(link)
    assert not broken, " ".join(broken)


@functools.cache
def known_names():
    """Returns the variables and metrics in the source, and the prefixes of variable families."""
    files = [*ROOT.glob("src/**/*.rs"), *filter(pathlib.Path.is_file, ROOT.glob("scripts/*"))]
    names = set(re.findall(r"(?:SARSEN|sarsen)_\w+", "".join(file.read_text() for file in files)))
    # The table of settings has a prefix for each group, and the rest of the name in each row.
    table = (ROOT / "src/common/settings/table.rs").read_text()
    prefixes = ["SARSEN_HOST_"]
    for scope, group, rows in re.findall(r'^    pub mod \w+ =\s*(\w+)\("(\w*)"(.*?)^    }', table, re.M | re.S):
        for key, options in re.findall(r"^ {8}([A-Z_]+)([^;]*);", rows, re.M):
            name = "_".join(filter(None, ["SARSEN", group.upper(), key]))
            if scope == "Targets":
                prefixes += [name, name.replace("_AUDIT_", "_LOGGER_")]
            elif scope != "Shared":
                names.update([name, f"{name}_FILE"] if "file()" in options else [name])
    names.update(f"SARSEN_{name}" for name in re.findall(r'"(\w+)"', table.split("const UNSUPPORTED")[1]))
    return names, tuple(prefixes)


@pytest.mark.text
@for_pages(PAGES)
def test_variables_and_metrics_exist(page):
    text = page.read_text()
    names, prefixes = known_names()
    permitted = " ".join(re.findall(r"<!-- test-unknown:(.*?)-->", text)).split()
    # A name that ends in `_` or `*` stands for a group of names.
    used = set(re.findall(r"\b(?:SARSEN|sarsen)_\w*[^\W_](?![\w*])", text))
    unknown = [name for name in used - names - set(permitted) if not name.startswith(prefixes)]
    assert not unknown, " ".join(sorted(unknown))
