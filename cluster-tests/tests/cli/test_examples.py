"""Runs the examples in `--help`, in the order of their files."""

import contextlib
import json
import os
import re
import signal
import subprocess

import pytest

from harness import MIB, PASSWORD, SECRET, USER, Server, free_port, layout, ldap, sts, wait_until
from harness.cli import Client
from harness.events import Receiver
from harness.identity_providers import Provider, trust_ca
from harness.settings import ROOT

FILES = sorted((ROOT / "src/client/cli/help/examples").glob("*.txt"))

# Examples that cannot succeed on healthy single nodes: the reason, and the error that they must reach.
EXPECTED_FAILURES = {
    "damage (revert|delete)": ("needs lost shards", "No lost or undecidable version"),
    "decommission start": ("needs two pools", "no such pool"),
    "import (repeat|accept|free)": ("needs MinIO's drives", "not started on MinIO's drives"),
    "node drain": ("needs several nodes", "only node"),
    r"http://node\{": ("needs four hosts", "no drive URL has port"),
    r"(?m)sarsen\.bundle|admin update mystore$": ("needs a signed release", "No such file|No release URL"),
    "update (pause|resume|cancel|rollback)": ("needs an update", "no update"),
}
# Examples that run until they are interrupted.
ENDLESS = re.compile(r"sarsen (watch|admin (trace|logs|scanner)|mirror --(watch|active-active)|server (?!--check))")
# The answers to prompts.
INPUTS = {"alias set": f"{USER}\n{PASSWORD}\n", "create-with-login": "ann\nsecret of ann\n"}
# Generated values: the command that lists them, and their JSON field.
IDS = {
    "VERSION_ID": ("ls --versions mystore/docs/report.pdf", "versionId"),
    "LINK_ID": ("share link list mystore", "id"),
    "RESTORE_ID": ("admin config history mystore", "restoreId"),
    "JOB_ID": ("job ls mystore", "id"),
    "BATCH_ID": ("batch list mystore", "id"),
}
READ_PHOTOS = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*"}
LOCAL_FILES = {
    "report.pdf": "report",
    "photos/2026/beach.jpg": "image",
    "secret.txt": SECRET,
    "read-photos.json": json.dumps({"Version": "2012-10-17", "Statement": [READ_PHOTOS]}),
    "cors.xml": "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
    "setup.yaml": "buckets: [{name: assets}]",
    "rotate.yaml": "keyrotate: {apiVersion: v1, bucket: docs, encryption: {type: sse-s3}}",
}
SETUP = """
mkdir -p .config/fish/completions
sarsen mb --with-versioning mystore/{docs,photos} site2/photos
sarsen mb --with-lock mystore/records
sarsen mb mystore/{logs,backups}
sarsen cp --recursive photos/ mystore/photos
for key in docs/{report.pdf,draft.txt} logs/app.log records/contract.pdf; do echo ERROR | sarsen pipe mystore/$key; done
sarsen admin user add mystore alice < secret.txt
sarsen admin kms key create mystore finance
sarsen admin config set mystore notify_webhook:primary endpoint=https://hooks.example.net
"""


class Shell:
    """Runs examples with the aliases, hosts, files and variables that they assume."""

    def __init__(self, stack, text):
        server = self.server = Server()
        self.sarsen = Client(server, "sarsen")
        home, variables = self.sarsen.home, self.sarsen.variables
        self.replacements = {
            "https://s3.example.net:9000": server.endpoint,
            "https://hooks.example.net": stack.enter_context(Receiver("primary")).url,
            "node1:9000": server.address,
            "localhost:8081": f"127.0.0.1:{free_port()}",
            " /data": f" {home}/data",
            "'/mnt/drive": f"'{server.home}/drive",
        }
        if "sarsen idp" in text:
            provider, directory = Provider(home / "oidc"), stack.enter_context(ldap.LdapServer(home / "ldap"))
            stack.callback(provider.shutdown)
            trust_ca(server, provider.ca_file, "oidc.crt")
            trust_ca(server, directory.ca_file, "ldap.crt")
            self.replacements["https://sso.example.net"] = provider.issuer
            self.replacements["ldap.example.net:636"] = f"127.0.0.1:{directory.tls_port}"
        sites = {"mystore": server, "old": server, "site2": Server(drives=1)}
        sites |= {name: Server(drives=1) for name in ("new", "east", "west") if "sarsen standby" in text}
        for site in set(sites.values()):
            stack.enter_context(site)
        for name, site in sites.items():
            self.sarsen("alias", "set", name, site.endpoint, USER, PASSWORD)
        variables |= {
            "PATH": f"{home}:{variables['PATH']}",
            "ACCESS_KEY": USER,
            "SECRET_KEY": PASSWORD,
            "CLIENT_SECRET": SECRET,
            "LDAP_PASSWORD": ldap.PASSWORD,
            "SARSEN_ROOT_USER": USER,
            "SARSEN_ROOT_PASSWORD": PASSWORD,
            "SARSEN_ADDRESS": server.address,
            "SARSEN_DEV": "on",
        }
        for name, content in LOCAL_FILES.items():
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            (home / name).write_text(content)
        (home / "video.mp4").write_bytes(bytes(9 * MIB))
        status, output = self.run(SETUP)
        assert status == 0, output

    def prepare(self, code):
        """Creates the state that one example assumes."""
        for name, (command, field) in IDS.items():
            if f"${name}" in code:
                listing = self.sarsen(*command.split(), "--json")
                self.sarsen.variables[name] = re.search(f'"{field}":"(.*?)"', listing)[1]
        # The job must not finish before it is cancelled.
        for command, action in [("undo --detach", "pause"), ("job resume", "resume")]:
            if command in code:
                self.sarsen("admin", "jobs", action, "mystore", "bulk")
        if "layout add" in code:
            (self.sarsen.home / "data5").mkdir()
        if "layout plan" in code:
            layout.wait_until_online(self.server)
        if "$TEMPORARY_KEY" in code:
            self.sarsen.variables["TEMPORARY_KEY"] = sts.assume(self.server, "alice", SECRET)["user"]
        if re.search("sarsen server|cluster-state (restore|recover)", code):
            self.server.kill()
        elif self.server.process.poll() is not None:
            self.server.start()

    def run(self, code):
        """Returns the exit status and the output. An endless example succeeds if it keeps running."""
        self.prepare(code)
        for placeholder, value in self.replacements.items():
            code = code.replace(placeholder, value)
        process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", code],
            cwd=self.sarsen.home,
            env=self.sarsen.variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        answers = "".join(text for command, text in INPUTS.items() if command in code)
        is_endless = ENDLESS.match(code)
        try:
            if is_endless and code.startswith("sarsen server"):
                wait_until("the server is ready", lambda: process.poll() is not None or self.server.is_ready())
            output, _ = process.communicate(answers, 2 if is_endless else 90)
            return process.returncode, output
        except subprocess.TimeoutExpired:
            pass
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        output, _ = process.communicate()
        return int(not is_endless or "<ERROR>" in output), output


def read_examples(sarsen, *command):
    """Yields the examples in the help of a command and its subcommands."""
    text, _, examples = sarsen(*command, "--help").partition("\nExamples:\n")
    subcommands = re.findall(r"(?m)^  (?!help )(\S+)", "".join(re.findall(r"[Cc]ommands:\n((?:  .*\n)+)", text)))
    assert examples or subcommands, f"{command} has no example"
    yield from filter(None, re.sub(r"(?m)^  ", "", examples).split("\n\n"))
    for name in subcommands:
        yield from read_examples(sarsen, *command, name)


def split_examples(file):
    return file.read_text().strip().split("\n\n")


@pytest.mark.slow
def test_help_shows_exactly_the_examples_that_are_run(server):
    shown = sorted(read_examples(Client(server, "sarsen")))
    assert shown == sorted(example for file in FILES for example in split_examples(file))
    assert [pattern for pattern in EXPECTED_FAILURES if not re.search(pattern, "\n".join(shown))] == []


@pytest.mark.slow
@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_examples_succeed(file):
    failures = []
    with contextlib.ExitStack() as stack:
        shell = Shell(stack, file.read_text())
        for example in split_examples(file):
            code = example.partition("\n")[2]
            status, output = shell.run(code)
            error = next((error for pattern, (_, error) in EXPECTED_FAILURES.items() if re.search(pattern, code)), "")
            if status != (1 if error else 0) or not re.search(error, output):
                failures.append(f"$ {code}\nexit status {status}: {output[-3000:]}")
    if failures:
        pytest.fail("\n".join(failures), pytrace=False)
