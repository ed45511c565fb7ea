"""Help, suggestions, completion and terminal output."""

import contextlib
import os
import pty
import re
import subprocess
import urllib.request

from harness.cli import ALIAS, Client, client, client_and_bucket


def test_help_is_grouped_and_typos_get_suggestions(server):
    sarsen = Client(server, "sarsen")
    for command, heading in [("--help", "Bucket commands:"), ("admin --help", "Identity commands:")]:
        text = sarsen(*command.split())
        assert heading in text
        assert "Other commands:" not in text, "add the command to GROUPS"
    assert re.search(r"(?s)--recursive.*\nGlobal options:.*--json.*\nExamples:", sarsen("cp", "--help"))
    for typo, suggestion in {
        "mirorr": "'mirror'",
        "certs reneww": "'renew'",
        "admin user disabel": "'disable'",
        "admin update stauts local": "`status`",
        "admin jobs puase local scrub": "`pause`",
        "ls --recursiv": "'--recursive'",
    }.items():
        sarsen.assert_fails(suggestion, *typo.split())


def test_reference_has_a_linked_page_with_examples_for_each_command(server, tmp_path):
    Client(server, "sarsen")("reference", tmp_path)
    linked = set(re.findall(r"\]\((.*?)\)", (tmp_path / "README.md").read_text()))
    assert linked == {page.name for page in tmp_path.iterdir()} - {"README.md"} > {"cp.md", "server.md"}
    assert all("```bash\n# " in (tmp_path / page).read_text() for page in linked)


def test_bash_completes_commands_aliases_and_keys(server):
    mc, bucket, remote = client_and_bucket(server)
    for key in ("year=2026/a b$(id)", "year=2026/a\nline"):
        server.client().put_object(Bucket=bucket, Key=key)
    (mc.home / "myfile").touch()
    script = 'PATH=.; source <(mc completion bash); COMP_LINE=$0 COMP_POINT=${#0}; _mc mc "$1"; echo "${COMPREPLY[@]}"'
    for line, expected in {
        "mc --json admin use": "user",
        "mc ls --rec": "--recursive",
        "mc admin heal --scan ": "normal deep",
        "mc admin info my": ALIAS,
        "mc cp a my": f"{ALIAS}/ myfile",
        f"mc ls {remote}": f"{remote}/",
        f"mc ls {remote}/": rf"{remote}/year\=2026/",
        f"mc cat {remote}/year=2026/a": r"2026/a\ b\$\(id\)",
        f"mc ls {ALIAS}/missing/": "",
    }.items():
        command = ["bash", "-c", script, line, re.split("[ =]", line)[-1]]
        result = subprocess.run(command, cwd=mc.home, env=mc.variables, capture_output=True, text=True)
        assert result.stdout.strip() == expected, line


def test_control_characters_are_escaped_only_on_a_terminal(server):
    mc, bucket, remote = client_and_bucket(server)
    key = "a\x1b]0;title\x07\x9b"
    server.client().put_object(Bucket=bucket, Key=key)
    for command in (["ls"], ["find"], ["tree", "--files"]):
        assert key in mc(*command, remote)
        screen, terminal = pty.openpty()
        subprocess.run([mc.program, *command, remote], env=mc.variables, stdout=terminal, check=True)
        with open(screen) as lines:
            assert r"a\u001b]0;title\u0007\u009b" in next(line for line in lines if "title" in line)
        os.close(terminal)


def run_on_terminal(mc, *args):
    screen, terminal = pty.openpty()
    options = {"env": mc.variables, "cwd": mc.home, "stdin": subprocess.DEVNULL}
    with subprocess.Popen([mc.program, *args], stdout=terminal, stderr=terminal, **options):
        os.close(terminal)
        output = b""
        # Reading fails once the program has closed the terminal.
        with open(screen, "rb", buffering=0) as file, contextlib.suppress(OSError):
            while chunk := file.read(4096):
                output += chunk
    return output.decode()


def test_key_cannot_forge_a_line_or_reverse_text(server):
    mc, bucket, remote = client(server), "forged", "mycluster1/forged"
    server.client().create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    other, key = f"mycluster1/{server.bucket()}", "a\nFORGED\u202e/b\nFORGED"
    server.client().put_object(Bucket=bucket, Key=key, Body=b"text")
    server.client().create_multipart_upload(Bucket=bucket, Key=key)
    (mc.home / "empty").mkdir()
    failures = []
    for command in (
        "ls REMOTE; ls -r --versions REMOTE; ls -rI REMOTE; tree --files REMOTE; du -r REMOTE; find REMOTE;"
        " find --print {base} REMOTE; stat -r REMOTE; stat OBJECT; diff REMOTE OTHER; tag set -r REMOTE a=b;"
        " tag list -r REMOTE; legalhold info -r REMOTE; retention info -r REMOTE; legalhold clear -r REMOTE;"
        " share download -r REMOTE; share list download; share link create OBJECT; share link list REMOTE;"
        " anonymous set download OBJECT; anonymous list REMOTE; anonymous links -r REMOTE; admin heal -r --verbose REMOTE;"
        " mirror --dry-run REMOTE OTHER; mirror -q REMOTE down; diff down empty; stat -r down; cp -q -r down/ OTHER;"
        " cp -q -r --no-clobber REMOTE/ OTHER; mv -r OTHER/ moved; cp -q -r REMOTE/ OTHER; mirror --remove"
        " --allow-empty-source empty OTHER; cat OBJECT-missing; rm -r --dry-run REMOTE; rm -r --force REMOTE;"
        " undo --deleted --dry-run REMOTE; undo -r --force REMOTE"
    ).split(";"):
        words = [word.replace("REMOTE", remote).replace("OTHER", other) for word in command.split()]
        shown = run_on_terminal(mc, *[word.replace("OBJECT", f"{remote}/{key}") for word in words])
        if "FORGED" not in shown or "\nFORGED" in shown or "\u202e" in shown:
            failures.append(f"{command}: {shown!r}")
    assert not failures, "\n".join(failures)


def test_share_link_is_a_complete_url_of_an_existing_object(server):
    mc, _, remote = client_and_bucket(server)
    mc.assert_fails("does not exist", "share", "link", "create", f"{remote}/key")
    mc("pipe", f"{remote}/key", stdin=b"content")
    url = mc("share", "link", "create", f"{remote}/key").splitlines()[-1]
    assert urllib.request.urlopen(url).read() == b"content"


def test_update_reports_a_missing_release_before_it_asks_for_confirmation(server):
    mc = client(server)
    mc.assert_fails("No release URL", "admin", "update", ALIAS)
    mc.assert_fails("No such file", "admin", "update", ALIAS, "missing.tar")
    mc.assert_fails("confirm with --yes", "admin", "update", ALIAS, "--image", "99.0.0")
