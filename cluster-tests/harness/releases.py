"""Signed release bundles, and clusters whose nodes may replace their own binaries."""

import contextlib
import functools
import hashlib
import http.server
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import threading

from harness import BINARY, PASSWORD, ROOT, USER, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.cluster.lab import Lab

# The time limit for a whole rollout on a loaded machine.
ROLLOUT_SECONDS = 400


def output(*command, **options):
    return subprocess.check_output(command, text=True, **options).strip()


def version_of(binary):
    return output(binary, "--version").split()[1]


@functools.cache
def next_binary():
    """Returns the binary of `scripts/next-release`. NEXT_BINARY skips the build."""
    return pathlib.Path(os.environ.get("NEXT_BINARY") or output(ROOT / "scripts/next-release"))


class Releases:
    """A signing key, and a web server for the bundles that it signs."""

    def __init__(self, host="127.0.0.1"):
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="sarsen-releases-"))
        self.key, public = self.directory / "release.key", self.directory / "release.pub"
        output("minisign", "-G", "-W", "-s", self.key, "-p", public)
        self.public_key = public.read_text().split()[-1]
        self.old = version_of(BINARY)
        handler = functools.partial(RedirectingHandler, directory=self.directory)
        self.server = http.server.ThreadingHTTPServer((host, 0), handler)
        self.base_url = f"http://{host}:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self):
        self.server.shutdown()
        shutil.rmtree(self.directory)

    def url(self, bundle):
        return f"{self.base_url}/latest/{bundle.relative_to(self.directory)}"

    def release(self, binary):
        """Bundles a binary with `scripts/release`."""
        command = [ROOT / "scripts/release", "--bundle-only", "--key", self.key, "--output", self.directory]
        output(*command, "--url", self.base_url, env={**os.environ, "SARSEN_BINARY": str(binary)})
        return next(self.directory.glob(f"sarsen-{version_of(binary)}-*.bundle"))

    @functools.cached_property
    def new(self):
        return version_of(next_binary())

    @functools.cached_property
    def next(self):
        return self.release(next_binary())

    @functools.cached_property
    def manifest(self):
        return json.loads(output(next_binary(), "release-manifest"))

    def script(self, text, **manifest):
        """Bundles a shell script in place of the next binary, which it can run as $NEXT."""
        work = pathlib.Path(tempfile.mkdtemp(dir=self.directory))
        script = f"#!/bin/sh\nNEXT={next_binary()}\n{text}\n".encode()
        manifest = {**self.manifest, "size": len(script), "sha256": hashlib.sha256(script).hexdigest(), **manifest}
        (work / "sarsen").write_bytes(script)
        (work / "manifest.json").write_text(json.dumps(manifest))
        output("minisign", "-S", "-s", self.key, "-m", work / "manifest.json")
        output("tar", "-cf", "test.bundle", "manifest.json", "manifest.json.minisig", "sarsen", cwd=work)
        return work / "test.bundle"

    def faulty(self, text):
        """Returns a release that passes staging. As a server, it creates ~/ran and then runs `text`."""
        return self.script(f'case "$*" in *--check | --version) exec $NEXT "$@";; esac; touch ~/ran; {text}')


class RedirectingHandler(http.server.SimpleHTTPRequestHandler):
    """Redirects /latest/FILE to /FILE, as release hosts do."""

    def do_GET(self):
        if self.path.startswith("/latest/"):
            self.send_response(302)
            self.send_header("Location", self.path.removeprefix("/latest"))
            self.end_headers()
        else:
            # A version check reads only the start of the file.
            with contextlib.suppress(ConnectionError):
                super().do_GET()

    def log_message(self, *_):
        pass


class UpdatableLab(Lab):
    """A cluster in which each node has its own installed binary, and trusts the key of `releases`."""

    def __init__(self, releases, nodes=4, drives=1, **variables):
        super().__init__(nodes, drives)
        for node in self.nodes:
            node.binary = node.home / "bin/sarsen"
            node.binary.parent.mkdir()
            shutil.copy(BINARY, node.binary)
            defaults = {"SARSEN_UPDATE_MINISIGN_PUBKEY": releases.public_key, "SARSEN_UPDATE_OBSERVATION_PERIOD": "0s"}
            node.variables |= defaults | variables
        self.cli = client(self.front, "sarsen")

    def admin(self, *args, error=None):
        """Runs `sarsen admin` through the next node and returns its output. With `error`, it must fail so."""
        code, stdout, stderr = self.cli.run("admin", *args, seconds=ROLLOUT_SECONDS)
        text = stdout.decode() + stderr
        assert (code != 0 and error in stderr) if error else code == 0, f"admin {args}: exit {code}\n{text}"
        return text

    def update(self, *args, error=None):
        return self.admin("update", ALIAS, *args, error=error)

    def mc_update(self, *args):
        """Runs `mc admin update` through the first node. Returns its exit code and output."""
        host = f"http://{USER}:{PASSWORD}@{self.nodes[0].address}"
        environment = {**os.environ, "HOME": str(self.front.home), f"MC_HOST_{ALIAS}": host}
        command = ["mc", "admin", "update", "--yes", ALIAS, *args]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=ROLLOUT_SECONDS)
        return result.returncode, result.stdout + result.stderr

    def control(self, command, *args, error=None):
        return self.admin("update", command, ALIAS, *args, error=error)

    def status(self):
        """Returns the status from the first node that responds."""
        for node in self.alive() * 20:
            with contextlib.suppress(OSError, AssertionError):
                if node.is_ready():
                    return admin_request(node, "GET", "update/status")
        raise AssertionError("no node returned the status")

    def wait_for(self, label, condition):
        """Polls the status until `condition` returns a true value, and returns that."""
        seen = {}

        def check():
            with contextlib.suppress(AssertionError):
                seen["status"] = self.status()
                seen["result"] = condition(seen["status"])
                return seen["result"]

        try:
            wait_until(label, check, ROLLOUT_SECONDS)
        except AssertionError as error:
            raise AssertionError(f"{error}: {seen}") from None
        return seen["result"]

    def find(self, status, **fields):
        """Returns the first node whose status has these values."""
        return next((node for node, it in zip(self.nodes, status["nodes"]) if fields.items() <= it.items()), None)

    def wait_for_phase(self, phase):
        return self.wait_for(f"a node is {phase}", lambda status: self.find(status, phase=phase))

    def wait_for_end(self):
        return self.wait_for("the rollout ends", lambda it: not it["rollout"]["inProgress"] and it["rollout"])

    def versions(self):
        """Returns the running versions, after checking that they are also the installed ones."""
        nodes = self.wait_for("all nodes respond", lambda it: not self.find(it, online=False) and it["nodes"])
        running = [node["version"] for node in nodes]
        assert running == [version_of(node.binary) for node in self.nodes]
        return running

    def starts(self):
        return [node.log.read_text().count("S3 API: ready") for node in self.nodes]

    def assert_one_down_at_a_time(self):
        """Checks in the logs that each stop is followed by that node's start, before any other stop."""
        lines = sorted((line, node.number) for node in self.nodes for line in node.log.read_text().splitlines())
        down, stops = set(), 0
        for line, number in lines:
            if "stopping: finishing" in line:
                assert not down, f"node {number} stopped while {down} was down: {line}"
                down, stops = {number}, stops + 1
            elif "S3 API: ready" in line:
                down.discard(number)
        assert stops
