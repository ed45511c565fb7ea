"""`admin jobs`, and that every job resumes after `kill -9`."""

import json
import re

import pytest

from harness import SECRET, Server, layout, wait_until
from harness.admin_api import admin_request
from harness.advisor import wait_for_findings
from harness.cluster.lab import Lab
from harness.healing import PUBLIC_METRICS, run_census, wait_healed, wipe_drive
from harness.iam import new_policy, new_user
from harness.jobs import ITEMS, JOB_SECONDS, Job, create_items
from harness.key_rotation import finish_rewrap, json_request, restart, static_keys
from harness.lifecycle import PAST, put_rules, rule, upload_keys
from harness.replication import Sites, add_rule, site_client, wait_idle
from harness.s3 import list_keys, versioned_bucket
from harness.scrub import SCRUB_ENV


def prepare(server, kind, bucket=None, **parameters):
    """Returns the paused job, and a bucket with objects."""
    bucket = bucket or server.bucket()
    create_items(server.client().put_object, bucket, Body=b"data", **parameters)
    job = Job(server, kind)
    job.control("pause")
    return job, bucket


def crash_midway(job, repeated=0):
    """Kills the server in the middle of a paused job. Returns the number of items that remained.

    A job that counts versions repeats the last key, which may have had more.
    """
    done = job.pause_midway([job.server])["done"] - repeated
    job.server.kill()
    job.server.start()
    job.resume_from(done)
    return ITEMS - done


def test_rebuild_resumes_and_verifies_all_keys_before_the_drive_counts():
    with Server(variables=PUBLIC_METRICS) as server:
        job, _ = prepare(server, "heal")
        server.stop()
        wipe_drive(server.drives[0])
        server.start()
        wait_for_findings(server, "drive-rebuilding", "heal-paused")
        remaining = crash_midway(job)
        wait_healed(server)
        assert job.status()["items"] > ITEMS and job.status()["items"] % ITEMS == remaining
        server.stop()
        run_census(server)


def test_rebuild_has_one_total_everywhere_and_finishes_with_it():
    with Server(variables=PUBLIC_METRICS) as server:
        job, _ = prepare(server, "heal")
        client = site_client(server)
        server.stop()
        wipe_drive(server.drives[0])
        server.start()
        wait_until("the estimate is the key count", lambda: job.find("rebuild").get("total") == ITEMS, JOB_SECONDS)
        assert f"0 of ~{ITEMS}" in client("admin", "jobs", "site")

        job.pause_midway([server])
        done = job.find("rebuild")["done"]
        assert f"{done} of {ITEMS} " in client("admin", "jobs", "site")
        assert f"healing, {done} of ~{ITEMS} keys" in client.run("admin", "heal", "site")[1].decode()
        assert server.metric("sarsen_heal_scan_objects_expected") == ITEMS

        job.control("speed", percent=100)
        job.control("resume")
        assert job.wait_finished("rebuild")["done"] == ITEMS
        assert re.search(rf"(?m)^heal .* finished: {ITEMS} .* rebuild", client("admin", "jobs", "site"))


def test_scrub_resumes():
    with Server(1) as server:
        job, _ = prepare(server, "scrub")
        restart(server, SCRUB_ENV)
        remaining = crash_midway(job)
        wait_until("the scrub ends", lambda: "scrub finished" in server.log.read_text(), JOB_SECONDS)
        assert int(re.search(r"scrub finished.*?record_keys\W+(\d+)", server.log.read_text())[1]) == remaining


def test_manual_heal_resumes_with_its_token():
    with Server(1) as server:
        job, bucket = prepare(server, "manual-heal")
        token = admin_request(server, "POST", f"heal/{bucket}", b'{"recursive": true}')["clientToken"]
        job.assert_finishes_after(crash_midway(job))
        assert admin_request(server, "POST", f"heal/{bucket}", query=f"clientToken={token}")["summary"] == "finished"


def test_lifecycle_scan_resumes():
    with Server(1) as server:
        job, bucket = prepare(server, "lifecycle", Tagging="keep=yes")
        s3 = server.client()
        for key in ("0000", f"{ITEMS - 1:04}"):
            s3.put_object(Bucket=bucket, Key=key, Tagging="keep=no")
        put_rules(s3, bucket, rule("old", {"Tag": {"Key": "keep", "Value": "no"}}, Expiration={"Date": PAST}))
        job.assert_finishes_after(crash_midway(job))
        assert len(list_keys(s3, bucket)) == ITEMS - 2


def test_upload_expiry_resumes():
    with Server(1) as server:
        job, bucket = Job(server, "upload-expiry"), server.bucket()
        create_items(server.client().create_multipart_upload, bucket)
        job.control("pause")
        restart(server, {"SARSEN_API_STALE_UPLOADS_EXPIRY": "1s"})
        job.assert_finishes_after(crash_midway(job))
        assert upload_keys(server.client(), bucket) == []


def test_rewrap_resumes():
    with Server(1, variables=static_keys("old")) as server:
        job, _ = prepare(server, "rewrap", ServerSideEncryption="AES256")
        restart(server, static_keys("new", "old"))
        name = json_request(server, "POST", "admin/v3/kms/rewrap")["id"]
        job.assert_finishes_after(crash_midway(job, repeated=1))
        _, failed, in_use = finish_rewrap(server, name)
        assert (failed, sum(in_use.values())) == (0, ITEMS)
        assert finish_rewrap(server)[0] == 0, "no object was skipped"


def test_replication_scan_resumes():
    with Server(1) as server, Server(1) as target:
        job, bucket = prepare(server, "replication-scan", versioned_bucket(server, server.client()))
        replica = versioned_bucket(target, target.client())
        add_rule(server, bucket, target, replica)
        remaining = crash_midway(job)
        wait_idle(server, bucket)
        assert job.status()["items"] == remaining + 1, "the last key is examined again"
        assert len(list_keys(target.client(), replica)) == ITEMS


def test_change_of_width_resumes():
    with Server(groups=(2, 2), variables=PUBLIC_METRICS) as server:
        job, bucket = prepare(server, "relocation")
        layout.apply(server, "--width", 4)
        plan = Job(server, "layout").status()
        assert (plan["state"], plan["total"], plan["unit"]) == ("waiting", 1024, "slots")
        crash_midway(job)
        layout.wait_until_settled(server)
        assert Job(server, "layout").wait_finished("width 4")["done"] == 1024
        assert len(list_keys(server.client(), bucket)) == ITEMS


def test_rotation_and_first_copy_are_listed_only_for_those_who_may_read_their_status():
    with Server(1) as server, Server(1) as standby:
        sites = Sites(a=server, b=standby)
        job, _ = prepare(server, "replication-scan")
        assert admin_request(server, "GET", "jobs")["operations"] == []
        assert sites.run("admin", "node-ca", "rotate", "a")[0] == 0
        assert Job(server, "ca-rotation").wait_finished("generation 1")["done"] == 3

        sites.add_standby("a", "b")
        copy = Job(server, "standby-copy")
        assert copy.status()["hasWork"]
        job.control("resume")
        assert copy.wait_finished(copy.status()["target"])["done"] == 1
        assert "finished: 1 buckets" in sites("admin", "jobs", "a")

        for actions, kinds in ([], []), (["admin:ServerInfo"], ["ca-rotation", "standby-copy"]):
            user, _ = new_user(server, new_policy(server, {"Effect": "Allow", "Action": ["admin:Heal", *actions]}))
            listing = admin_request(server, "GET", "jobs", user=user, secret=SECRET)
            assert [operation["kind"] for operation in listing["operations"]] == kinds


@pytest.mark.slow
def test_rolling_restart_is_a_job():
    with Lab(nodes=4, drives=1) as lab:
        first = lab.start().nodes[0]
        lab.wait_healed()
        code, _, errors = site_client(first).run("admin", "service", "restart", "--wait", "site", seconds=300)
        assert code == 0, errors
        restart_job = Job(first, "restart").wait_finished()
        assert (restart_job["done"], restart_job["unit"]) == (4, "nodes")


@pytest.mark.parametrize(
    ("action", "kind", "command"),
    [
        ("pause", "update", "admin update pause"),
        ("resume", "ca-rotation", "admin node-ca status"),
        ("pause", "layout", "admin layout cancel"),
        ("cancel", "bulk", "job cancel"),
        ("cancel", "scrub", "admin jobs pause"),
    ],
)
def test_control_that_does_not_apply_names_the_right_command(server, action, kind, command):
    site_client(server).assert_fails(f"`sarsen {command}", "admin", "jobs", action, "site", kind)


def test_commands_control_jobs(server):
    client = site_client(server)

    def scrub_row():
        return re.search(r"(?m)^scrub +\S+ +(\w+) +(\S+)", client("admin", "jobs", "site")).groups()

    for arguments, expected in [
        ("pause site scrub", ("paused", "5%")),
        ("speed site scrub 30%", ("paused", "30%")),
        ("resume site scrub", ("idle", "30%")),
        ("budget site 7", ("idle", "7%")),
        ("budget site default", ("idle", "30%")),
        ("speed site scrub default", ("idle", "5%")),
    ]:
        client("admin", "jobs", *arguments.split())
        wait_until(f"the effect of {arguments}", lambda expected=expected: scrub_row() == expected)
    assert client.records("admin", "jobs", "ls", "site")[0]["budgetPercent"] == 100
    assert "Budget: 100%" in client("admin", "jobs", "status", "site")
    client.assert_fails("heal-queue, manual-heal", "admin", "jobs", "pause", "site", "srcub")


@pytest.mark.parametrize(
    "change",
    [
        {"action": "pause", "job": "heal-queue"},
        {"action": "pause", "job": "unknown"},
        {"action": "pause", "job": "import"},
        {"action": "speed", "job": "import", "percent": 50},
        {"action": "speed", "job": "heal", "percent": 0},
        {"action": "speed", "job": "heal", "percent": 101},
        {"action": "budget", "percent": 0},
        {"action": "budget", "precent": 10},
    ],
)
def test_invalid_control_is_rejected(server, change):
    admin_request(server, "POST", "jobs", json.dumps(change).encode(), code=400)


def test_status_commands_report_a_pause():
    with Server(1) as server:
        client = site_client(server)
        assert "can lose data" in client.run("admin", "jobs", "pause", "site", "heal")[2]
        Job(server, "relocation").control("pause")
        assert "heal is paused" in client.run("admin", "heal", "site")[2]
        assert "relocation is paused" in client.run("admin", "decommission", "status", "site")[2]
        info = client("admin", "info", "site")
        assert "Warning: the heal job is paused" in info and "Notice: the relocation job is paused" in info
