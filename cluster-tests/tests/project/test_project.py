"""The demo of `scripts/run`, the dependency policy, and the fuzz dictionaries."""

import glob
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib

from harness import BINARY, ROOT, assert_equal, free_port
from harness.logs import read_file, register_text


def test_demo_stores_fetches_and_stops():
    home = tempfile.mkdtemp(prefix="sarsen-demo-")
    addresses = ["--address", f"127.0.0.1:{free_port()}", "--console", f"127.0.0.1:{free_port()}"]
    try:
        result = subprocess.run(
            [ROOT / "scripts/run", "--demo", *addresses, "--data", f"{home}/data"],
            env={**os.environ, "SARSEN_BINARY": str(BINARY)},
            timeout=900,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        assert_equal(
            (result.returncode, "bytes came back" in result.stdout, "stopped" in result.stdout),
            (0, True, True),
            result.stdout[-1000:],
        )
        assert_equal(os.path.exists(f"{home}/data/server.pid"), False, "the PID file remains after the demo")
        secrets = [
            os.path.relpath(path, home)
            for name in ("cluster-secret", "sarsen.share")
            for path in glob.glob(f"{home}/data/*/{name}")
        ]
        assert_equal(secrets, ["data/state/cluster-secret"], "files that store the cluster secret")
    finally:
        register_text("server", read_file(pathlib.Path(home, "data/server.log")))
        shutil.rmtree(home, ignore_errors=True)


def is_licence_allowed(expression, allowed):
    """Whether an SPDX expression can be met with the allowed licences."""
    args = re.findall(r"\(|\)|AND|OR|[^\s()]+(?: WITH [^\s()]+)?", expression.replace("/", " OR "))

    def either():
        met = both()
        while args and args[0] == "OR":
            args.pop(0)
            met = both() or met
        return met

    def both():
        met = one()
        while args and args[0] == "AND":
            args.pop(0)
            met = one() and met
        return met

    def one():
        word = args.pop(0)
        if word != "(":
            return word in allowed
        met = either()
        args.pop(0)
        return met

    return either()


def test_dependencies_comply_with_deny_toml():
    rules = tomllib.loads((ROOT / "deny.toml").read_text())
    result = subprocess.run(
        ["cargo", "metadata", "--format-version", "1", "--locked"], cwd=ROOT, check=True, stdout=subprocess.PIPE
    )
    allowed, banned = set(rules["licenses"]["allow"]), {ban["crate"] for ban in rules["bans"]["deny"]}
    sources = {f"registry+{registry}" for registry in rules["sources"]["allow-registry"]}
    assert_equal(
        is_licence_allowed("MIT AND GPL-3.0", allowed) or is_licence_allowed("LGPL-2.1-or-later", allowed),
        False,
        "the licence check accepts a forbidden licence",
    )
    # The metadata also lists optional dependencies that no feature turns on, and that are built for no target.
    tree = "cargo tree --locked --workspace --all-features --target all --prefix none".split()
    built = {line.partition(" ")[0] for line in subprocess.check_output(tree, cwd=ROOT, text=True).splitlines()}
    assert_equal("rustls" in built, True, "the parsed cargo tree output contains rustls")
    for package in json.loads(result.stdout)["packages"]:
        name = package["name"]
        if name not in built:
            continue
        assert_equal(
            is_licence_allowed(package["license"] or "none", allowed),
            True,
            f"licence of {name}, {package['license']}, is allowed",
        )
        assert_equal(name in banned, False, f"{name} is banned")
        assert_equal(
            package["source"] is None or package["source"] in sources,
            True,
            f"source of {name}, {package['source']}, is allowed",
        )


def test_keyword_sources_of_every_fuzz_target_exist(tmp_path):
    """A target cannot start if a `# Keywords:` pattern matches no file, and CI does not run the fuzzer."""
    fuzz = ROOT / "cluster-tests/fuzz"
    seeds = [path for path in fuzz.glob("seeds/*.txt") if "# Keywords:" in path.read_text()]
    assert seeds
    for path in seeds:
        subprocess.run([sys.executable, fuzz / "corpus.py", "dictionary", path, tmp_path / "out"], cwd=ROOT, check=True)
