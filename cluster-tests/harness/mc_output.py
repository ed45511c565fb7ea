"""Compares the client's JSON output with that of MinIO's `mc`."""

import collections
import contextlib
import json
import os
import re
import subprocess

from harness import MIB, USER, assert_equal, body, write_tree
from harness.iam import policy, statement
from harness.mc_replay import RECORDINGS, secret_of

COMMAND_FILES = ["commands.txt", "more-commands.txt"]
RECORDED_OUTPUT_FILE = RECORDINGS / "printed.jsonl"
FILES = {
    "hello.txt": "hello\n",
    "settings.txt": "api requests_max=128\n",
    "policy.json": json.dumps(policy(statement("Allow", ["s3:*"], "photos/*"))),
}
MASTER_KEY = {"MINIO_KMS_SECRET_KEY": f"master:{'A' * 43}="}
# Values that differ between runs.
VOLATILE = {
    "TIME": r"\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-][\d:]+)|\w{3}, \d\d \w{3} \d{4} [\d:]+ GMT",
    "ID": r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
}

# Accepted differences, as patterns for the command and the field. VALUE still compares the type.
# SERVER is compared only against MinIO. OLDER is compared only for releases that match the
# recording.
VALUE, FIELD, SERVER, OLDER = "value", "field", "server", "older"
ACCEPTED_DIFFERENCES = [
    (
        VALUE,
        "",
        r"\.(\w*[dD]uration|timeTaken|timeToFirstByte|speed|totalCount|share|bearerToken)$",
        "varies between runs",
    ),
    (VALUE, "^(cp|mv|mirror)", "totalSize", "counted while copies are under way"),
    (VALUE, "^ping", "time|min|max|sum|avg", "varies between runs"),
    (VALUE, "trace", "rx|size", "mc signs in chunks, which take more bytes"),
    (
        VALUE,
        "kms.txt|^ls --recursive owner/photos",
        "etag",
        "random under KMS; mc pipes in parts, however little it is",
    ),
    (
        VALUE,
        "^(mb|find|version (enable|suspend))",
        r"region|type|etag|versioning\.status",
        "mc leaves these empty",
    ),
    (VALUE, "^stat", r"Policy\.policy", "a document as a text, whose fields have no order"),
    (VALUE, "^!", r"[mM]essage|\.type", "our messages include the remedy, and no error has the type fatal"),
    (FIELD, "^!", r"cause\.error($|\.(?!Code))", "the inner parts of mc's errors, which differ from one to the next"),
    (FIELD, "^ping", r"endpoint\.(?!Host|Scheme)|dns", "the inner parts of a URL in Go; names are not timed"),
    (FIELD, "^stat", "Replication|ilm|notification|Usage", "features that Sarsen lacks; usage is counted now and then"),
    (FIELD, "import", "skipped|removed|cors", "mc drops and adds empty parts of the server's report"),
    (FIELD, "^admin service", "state", "internal to mc's display"),
    (FIELD, "^anonymous get", "Action", "mc adds GetBucketLocation for the whole bucket to the permission of a folder"),
    (
        FIELD,
        "^admin (info|heal owner|prometheus metrics)",
        r"(servers|disks|pools)\b.|count|usage|^\[\]\.(name|help|metrics)",
        "measured by the server",
    ),
    (FIELD, "^! cp hello.txt|--dev", "", "mc reports a copy before it fails; --dev concerns MinIO's support service"),
    (
        SERVER,
        "^admin (info|heal|config|prometheus metrics)|^idp",
        r"^(?!\.status)",
        "settings, drives and metrics are server-specific",
    ),
    (
        SERVER,
        "^admin (accesskey list|policy entities)",
        "stsKeys|svcaccs$|parentUser|accountStatus|groups",
        "Sarsen fills in what MinIO leaves empty",
    ),
    (SERVER, "^stat|trace", "Encryption$|extra", "Sarsen encrypts every bucket, and traces who signed"),
    (SERVER, "import", "policies|isSet", "Sarsen exports neither built-in policies nor settings that a bucket has not"),
    (SERVER, "^ls.*--versions", "storageClass", "a delete marker has none, as in AWS"),
    (OLDER, "^ping|iam import|service restart", "", "older releases have other fields"),
]


def commands(name):
    return re.findall("^[^#\n].*", (RECORDINGS / name).read_text(), re.M)


def recorded_output():
    return [json.loads(line) for line in RECORDED_OUTPUT_FILE.read_text().splitlines()]


def shell(program, home, address, flags=""):
    """Returns a function that runs a command line in `home`, with `program` as `mc` and aliases for `address`."""
    for name, text in FILES.items():
        (home / name).write_text(text)
    (home / "big.bin").write_bytes(body(1, 70 * MIB + 3))
    write_tree(home / "tree", 9, 1)
    (home / "mc").symlink_to(os.path.abspath(program))
    aliases = {
        f"MC_HOST_{alias}": f"http://{user}:{secret_of(user)}@{address}"
        for alias, user in [("owner", USER), ("alice", "alice"), ("program", "program")]
    }
    variables = {"PATH": f"{home}:{os.environ['PATH']}", "HOME": str(home), "LANG": "C.UTF-8", **aliases}
    return lambda line: subprocess.run(
        line[2:] if line.startswith("$") else f"exec mc {flags} {line.lstrip('! ')}",
        shell=True,
        env=variables,
        cwd=home,
        timeout=120,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
    )


def leaves(value, path=""):
    if isinstance(value, dict) and value:
        return [leaf for name, inner in value.items() for leaf in leaves(inner, f"{path}.{name}")]
    return (
        [leaf for inner in value for leaf in leaves(inner, f"{path}[]")]
        if isinstance(value, list) and value
        else [(path, value)]
    )


def is_accepted(kind, command, path):
    return any(
        kind == rule_kind and re.search(pattern, command) and re.search(field, path)
        for rule_kind, pattern, field, _ in ACCEPTED_DIFFERENCES
    )


def records(command, text):
    """Parses output into flattened JSON documents. Other text becomes a single field."""
    documents, rest = [], text.strip()
    with contextlib.suppress(ValueError):
        while "{" in rest:
            document, end = json.JSONDecoder().raw_decode(rest, re.search(r"\[\s*{|{", rest).start())
            documents, rest = [*documents, document], rest[end:]
    found = []
    for document in documents or [{"text": text}] * bool(text):
        fields = collections.defaultdict(set)
        for path, value in leaves(document):
            if is_accepted(VALUE, command, path):
                value = "number" if type(value) in (int, float) else type(value).__name__
            if not is_accepted(FIELD, command, path):
                fields[path].add(json.dumps(value, ensure_ascii=False).replace('"', "'"))
        found.append({path: " ".join(sorted(values)) for path, values in fields.items()})
    # Copies finish in any order. The sort is stable, so versions of a key keep theirs.
    return sorted(
        filter(None, found),
        key=lambda fields: [
            fields.get(name, "")
            for name in (".target", ".key", ".name", ".policy", ".user", ".prefix", ".first", ".second")
        ],
    )


def run_commands(program, new_server):
    """Runs each command file against a new server. Returns each command's unexpected exit status,
    if any, and output.
    """
    results = []
    for name in COMMAND_FILES:
        with new_server(variables=MASTER_KEY) as server:
            run = shell(program, server.home, server.address, "--json")
            for command in commands(name):
                result = run(command)
                text = result.stdout.replace(str(server.home), "HOME").replace(server.address, "HOST")
                for mark, pattern in VOLATILE.items():
                    text = re.sub(pattern, mark, text)
                failure = (
                    None
                    if bool(result.returncode) == command.startswith("!")
                    else f"exit {result.returncode}: {(text + result.stderr)[-300:].strip()}"
                )
                results.append({"command": command, "failure": failure, "records": records(command, text)})
    return results


def for_any_server(results):
    """Removes MinIO-specific fields. A command that failed on MinIO is only expected to succeed."""

    def comparable(command, failure, records):
        if failure or records is None or is_accepted(SERVER, command, ""):
            return None
        return [
            {path: value for path, value in fields.items() if not is_accepted(SERVER, command, path)}
            for fields in records
        ]

    return [{"command": item["command"], "failure": None, "records": comparable(**item)} for item in results]


def differences(ours, theirs):
    """Yields the differences from mc. Extra fields, and success where mc failed, are allowed."""
    assert_equal(
        [item["command"] for item in ours],
        [item["command"] for item in theirs],
        "commands; `mc_compare.py --keep` records new ones",
    )
    for got, want in zip(ours, theirs):
        command = want["command"]
        if want["failure"] or is_accepted(FIELD, command, ""):
            continue
        if got["failure"]:
            yield f"{command}: {got['failure']}"
        elif want["records"] is None:
            continue
        elif len(got["records"]) != len(want["records"]):
            yield f"{command}: {len(got['records'])} records, want {len(want['records'])}: {str(want['records'])[:600]}"
        else:
            mismatches = {
                path: f"{path} is {ours.get(path, 'missing')[:80]}, want {value[:80]}"
                for ours, theirs in zip(got["records"], want["records"])
                for path, value in theirs.items()
                if ours.get(path) != value
            }
            yield from [f"{command}: {'; '.join(mismatches.values())}"] * bool(mismatches)
