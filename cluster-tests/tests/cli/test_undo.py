"""`undo` and `job`."""

import os
import pty
import subprocess

import pytest

from harness import SECRET, Server
from harness.cli import ALIAS, client
from harness.iam import new_user_with_denial
from harness.jobs import Job
from harness.minio import Minio, find_program
from harness.object_browser import DamagedBucket

GOOD, BAD = DamagedBucket.GOOD, DamagedBucket.BAD


def prepare(server):
    bucket = DamagedBucket(server)
    return client(server), bucket, f"{ALIAS}/{bucket.name}"


def test_restore_is_previewed_confirmed_and_undone(server):
    mc, bucket, path = prepare(server)
    restore = "undo", "--to", bucket.good_time, path
    *changes, total = mc.records(*restore, "--dry-run")
    expected = {"docs/a": "written", "docs/b": "written", "docs2": "written", "new": "deleted", "plan": "written"}
    assert {change["key"]: change["outcome"] for change in changes} == expected
    assert total["preview"]["scanned"] == 6
    mc.assert_fails("this changes 5 keys: confirm with --force", *restore, stdin=b"y\n")
    assert bucket.contents() == BAD

    versions = len(bucket.version_keys())
    job = mc.records(*restore, "--force")[-1]
    assert (job["state"], bucket.contents(), len(bucket.version_keys())) == ("completed", GOOD, versions + 5)
    assert "0 to restore (0B), 0 to delete" in mc(*restore)
    assert job["id"] in mc("job", "ls", ALIAS)

    bucket.put("plan", b"later")
    mc.assert_fails("undoes a whole job", "undo", "--job", job["id"], path)
    mc.assert_fails("the job is incomplete", "undo", "--job", job["id"], "--force", ALIAS)
    assert bucket.contents() == {**BAD, "plan": b"later"}


def test_terminal_asks_and_shows_progress(server):
    mc, bucket, path = prepare(server)
    command = [mc.program, "undo", "--to", bucket.good_time, "--keep-new", path]
    for answer, code, contents in (b"\n", 1, BAD), (b"y\n", 0, {**BAD, **GOOD}):
        master, slave = pty.openpty()
        os.write(master, answer)
        result = subprocess.run(command, env={**mc.variables, "TERM": "xterm"}, stdin=slave, stderr=slave, timeout=60)
        shown = os.read(master, 4096)
        os.close(master)
        os.close(slave)
        assert (result.returncode, bucket.contents()) == (code, contents)
    assert b"Continue? [y/N]" in shown and b"ETA" in shown


def test_undelete_and_undo_change_only_the_selected_keys(server):
    mc, bucket, path = prepare(server)
    assert "0 to restore" in mc("undo", "--deleted", "--since", "0s", path)
    mc("undo", "--deleted", "--recursive", "--force", f"{path}/docs")
    expected = {**BAD, "docs/a": b"a", "docs/b": b"b"}
    assert bucket.contents() == expected
    mc("undo", "--action", "DELETE", "--recursive", path)
    assert bucket.contents() == {**expected, "docs2": b"2"}
    bucket.put("plan", b"worse")
    mc("undo", "--last", 2, f"{path}/plan")
    assert bucket.get("plan") == b"good"
    mc("undo", f"{path}/plan")
    assert bucket.get("plan") == b"worse"


def test_mistakes_fail_and_change_nothing(server):
    mc, bucket, path = prepare(server)
    for message, *arguments in (
        ("is a folder", path),
        ("add --recursive", "--deleted", f"{path}/docs"),
        ("no change that can be undone", "--action", "delete", f"{path}/plan"),
        ("cannot be used with", "--deleted", "--to", "1h", path),
        ("cannot be used with", "--since", "1h", "--to", "1h", path),
        ("--to <TIME>", "--keep-new", f"{path}/plan"),
        ("--deleted", "--since", "1h", f"{path}/plan"),
        ("ersioning", "--deleted", f"{ALIAS}/{server.bucket()}"),
    ):
        mc.assert_fails(message, "undo", "--force", *arguments)
    assert bucket.contents() == BAD


def test_denied_job_stops_and_resumes_past_errors(server):
    mc, bucket, _ = prepare(server)
    user = new_user_with_denial(server, "s3:PutObject", f"{bucket.name}/plan")
    mc("alias", "set", "user", server.endpoint, user, SECRET)
    mc.assert_fails("mc job resume user", "undo", "--to", bucket.good_time, "--force", f"user/{bucket.name}")
    (job,) = mc.records("job", "ls", "user")
    assert job["id"] in mc("job", "ls", "--all", ALIAS) and job["id"] not in mc("job", "ls", ALIAS)
    mc.assert_fails("the job is incomplete", "job", "resume", "--continue-on-error", "user", job["id"])
    assert "failed   plan: " in mc("job", "status", "user", job["id"])
    assert bucket.contents() == {**GOOD, "plan": b"bad"}


@pytest.mark.slow
def test_cancelled_job_is_resumed_and_followed_through_a_restart():
    with Server() as server:
        mc, bucket, path = prepare(server)
        Job(server, "bulk").control("pause")
        job = mc.records("undo", "--to", bucket.good_time, "--force", "--detach", path)[-1]["id"]
        mc.assert_fails("is still running", "undo", "--job", job, ALIAS)
        mc("job", "cancel", ALIAS, job)
        mc.assert_fails("the job is cancelled", "job", "status", "--wait", ALIAS, job)
        waiting = mc.spawn("job", "resume", ALIAS, job)
        try:
            assert b"paused" in waiting.stderr.readline()
            server.kill()
            assert b"unavailable" in waiting.stderr.readline()
            server.start()
            Job(server, "bulk").control("resume")
            assert (waiting.wait(120), bucket.contents()) == (0, GOOD)
        finally:
            waiting.kill()


@pytest.mark.slow
@pytest.mark.skipif(not find_program("minio"), reason="needs minio in PATH")
def test_server_without_bulk_jobs_is_named_as_the_cause():
    with Minio() as minio:
        for arguments in ("undo", f"{ALIAS}/bucket/key"), ("job", "ls", ALIAS):
            client(minio).assert_fails("does not support Sarsen's bulk jobs", *arguments)
