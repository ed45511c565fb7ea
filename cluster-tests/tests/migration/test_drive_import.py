"""`sarsen server` on the drives of a real MinIO. Run by `scripts/soak migration`."""

import contextlib
import datetime
import http.server
import json
import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness import KIB, MIB, PASSWORD, SECRET, USER, Server, assert_equal, assert_error, body, layout, wait_until
from harness.admin_api import admin_request
from harness.advisor import findings, wait_for_findings
from harness.drive_import import (
    DATA_DIR,
    IMPORT_SECONDS,
    admin_client,
    backdate,
    import_status,
    minio_files,
    subjects,
    successor,
    wait_for_result,
    wait_for_status,
)
from harness.events import Receiver
from harness.healing import wipe_drive
from harness.jobs import Job
from harness.migration import Migration, assert_same, inventory, populate, put_foreign, set_versioning
from harness.minio import NEEDS_MINIO, Minio, find_program
from harness.mounts import server_with_disks
from harness.scenarios.migration import bucket_names, read_as

pytestmark = NEEDS_MINIO

BROWSER = {"Accept": "text/html"}


@contextlib.contextmanager
def swap(drives=4, **options):
    """Yields a running MinIO, and a Sarsen for its drives."""
    with Minio(drives, **options) as minio, successor(minio) as server:
        yield minio, server


def put(server, bucket, key, data=b"data", **options):
    server.client().put_object(Bucket=bucket, Key=key, Body=data, **options)


def read(server, bucket, key):
    return server.client().get_object(Bucket=bucket, Key=key)["Body"].read()


def fill(minio, count, size):
    bucket = minio.bucket()
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda n: minio.signed_request("PUT", f"/{bucket}/{n % 5}/{n}", body(n, size)), range(count)))
    return bucket


def run_mc(migration, *args):
    """Runs MinIO's own client with the aliases of `migration`."""
    subprocess.run([find_program("mc"), *args], env=migration.variables | {"MC_INSECURE": "false"}, check=True)


def damage(minio, bucket, key):
    """Destroys more shards than the parity of four drives repairs."""
    for drive in minio.drives[:3]:
        next(drive.glob(f"{bucket}/{key}/*/part.1")).write_bytes(b"damaged")


def import_drives(minio, server, phase="complete"):
    minio.stop()
    backdate(minio.drives)
    server.spawn()
    return wait_for_result(server, phase)


def assert_closed(server, bucket):
    for path, status in (("live", 200), ("ready", 503), ("cluster", 503)):
        assert_equal(server.raw_request("GET", f"/minio/health/{path}")[0], status, path)
    for method, path in (
        ("GET", "/"),
        ("GET", f"/{bucket}"),
        ("PUT", f"/{bucket}/k"),
        ("POST", "/"),
        ("GET", "/minio/admin/v3/list-users"),
        ("PUT", "/minio/v2/metrics/cluster"),
    ):
        assert_equal(server.signed_request(method, path)[0], 503, f"{method} {path}")
    assert "S3 API: ready" not in server.log.read_text()


def assert_minio_refuses(minio):
    minio.spawn()
    deadline = time.monotonic() + 8
    while time.monotonic() < deadline and minio.process.poll() is None:
        with contextlib.suppress(OSError):
            assert_equal(minio.signed_request("GET", "/")[0], 503, "MinIO on freed drives")
        time.sleep(0.5)
    minio.kill()


@pytest.mark.parametrize("shape", [{"drives": 1}, {"drives": 4}, {"groups": (2, 4)}], ids=["one", "four", "pools"])
def test_everything_arrives_and_minio_still_serves_its_unchanged_files(shape):
    with swap(**shape, kms=True) as (minio, server):
        migration = Migration(minio, server)
        populate(migration)
        migration("admin", "config", "set", "old", "api", "requests_max=77")
        migration("admin", "config", "set", "old", "compression", "enable=on")
        before, buckets = inventory(minio), bucket_names(minio)
        minio.stop()
        files = minio_files(minio.drives)
        assert server.passes_check() and not (minio.drives[0] / DATA_DIR).exists()
        server.spawn()
        status = wait_for_result(server)
        assert_same(inventory(server), before)
        assert_equal(bucket_names(server), buckets)
        assert_equal({it["name"] for it in admin_request(server, "GET", "accountinfo")["Buckets"]}, buckets)
        for user in ("alice", "bob", "alice-key", "root-key"):
            assert_equal(read_as(server, user), b"text", user)
        assert "requests_max=77" in migration("admin", "config", "get", "new", "api")
        assert "no effect: compression" in str(status["notes"]), status
        assert f"Versions found: {status['versions']}." in findings(server)["import-not-freed"]["message"]
        assert all((drive / DATA_DIR / "sarsen.json").exists() for drive in minio.drives)
        wait_until("readiness is logged", lambda: "S3 API: ready" in server.log.read_text())
        server.stop()
        assert minio_files(minio.drives) == files
        assert_same(inventory(minio.start()), before)


def test_stored_settings_apply_although_their_service_is_down_and_copies_cause_no_events():
    with swap() as (minio, server), Receiver("hook") as hook:
        bucket, sarsen = fill(minio, 3, KIB), Migration(minio, server)
        sarsen("admin", "config", "set", "old", "notify_webhook:hook", f"endpoint={hook.url}")
        sarsen("admin", "config", "set", "old", "storage_class", "standard=EC:1")
        sarsen("admin", "user", "add", "old", "alice", SECRET)
        sarsen("admin", "policy", "attach", "old", "consoleAdmin", "--user", "alice")
        minio.stop()
        rule = {"QueueConfigurations": [{"QueueArn": hook.arn, "Events": ["s3:ObjectCreated:*"]}]}
        minio.start().client().put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=rule)
        sarsen("admin", "config", "set", "old", "api", "root_access=off")
        minio.stop()
        hook.is_up = False
        server.spawn()
        wait_until("the server is ready", server.is_ready, IMPORT_SECONDS)
        hook.is_up = True
        assert_error("InvalidAccessKeyId", server.client().list_buckets)
        alice = {"user": "alice", "secret": SECRET}
        assert_equal(admin_request(server, "GET", "parity/status", **alice)["configured"]["standard"], 1)
        server.client(**alice).put_object(Bucket=bucket, Key="new")
        assert_equal([record["s3"]["object"]["key"] for record in hook.wait_for(bucket, 1)], ["new"])


class AllowingPlugin(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"result": true}')


def test_authorization_plugin_needs_acceptance():
    with swap(1) as (minio, server), Receiver("plugin") as plugin:
        plugin.RequestHandlerClass = AllowingPlugin
        Migration(minio, server)("admin", "config", "set", "old", "policy_plugin", f"url={plugin.url}")
        assert "setting policy_plugin url" in subjects(import_drives(minio, server, "incomplete"))


def test_finished_import_does_not_run_again_and_replaced_drives_stay_nested():
    with swap() as (minio, server):
        bucket, emptied = fill(minio, 3, KIB), minio.bucket()
        minio.stop()
        wipe_drive(minio.drives[0])
        server.spawn()
        assert f"drive {minio.drives[0]}" in subjects(wait_for_result(server), "notes")
        s3 = server.client()
        s3.delete_object(Bucket=bucket, Key="0/0")
        s3.delete_bucket(Bucket=emptied)
        put(server, bucket, "1/1", b"newer")
        expected = inventory(server)
        server.kill()
        wipe_drive(minio.drives[1])
        server.clear_log()
        assert_same(inventory(server.start()), expected)
        assert "importing" not in server.log.read_text()
        wait_until("the drive is rebuilt", lambda: all(it["online"] for it in layout.drives(server).values()), 60)
        wipe_drive(minio.drives[2])
        wait_until("the running server uses the new disk", (minio.drives[2] / DATA_DIR / "sarsen.json").exists, 90)
        for drive in minio.drives[:3]:
            assert_equal(os.listdir(drive), [DATA_DIR])


@pytest.mark.parametrize("use", ["bucket", "group"])
def test_explicit_data_directories_import_nothing_even_after_the_arguments_change(use):
    with swap() as (minio, server):
        fill(minio, 1, KIB)
        server.drive_args = [drive / DATA_DIR for drive in minio.drives]
        assert_equal((bucket_names(server.start()), import_status(server)["phase"]), (set(), "none"))
        if use == "group":
            admin_request(server, "PUT", "update-group-members", b'{"group": "own", "members": []}')
        else:
            server.client().create_bucket(Bucket="own")
        own = bucket_names(server)
        server.stop()
        minio.stop()
        server.drive_args = minio.drives
        assert_equal((bucket_names(server.start()), import_status(server)["phase"]), (own, "none"))
        admin_client(server).assert_fails("not started on MinIO's drives", "admin", "import", "free", "--yes", "new")


@pytest.mark.parametrize("load", ["idle", "reads"])
def test_running_minio_blocks_the_import_until_it_stops(load):
    with swap() as (minio, server):
        bucket = fill(minio, 2, KIB)
        server.spawn()

        def is_blocked(status):
            assert status["phase"] == "importing", status
            if load == "reads":
                read(minio, bucket, "0/0")
            return "MinIO is running" in status.get("blocker", "")

        wait_for_status(server, "MinIO is noticed", is_blocked, 90)
        assert_closed(server, bucket)
        assert "MinIO is running" in server.log.read_text()
        set_alias = ("alias", "set", "other", f"http://{server.address}", USER)
        admin_client(server)(*set_alias, PASSWORD)
        assert_equal(admin_client(server).run(*set_alias, "not-the-password")[0], 1)
        minio.client().delete_object(Bucket=bucket, Key="1/1")
        put(minio, bucket, "late")
        before = inventory(minio)
        minio.stop()
        wait_for_result(server)
        assert_same(inventory(server), before)


def test_import_is_a_job_until_it_ends() -> None:
    with swap() as (minio, server):
        fill(minio, 600, 200 * KIB)
        server.spawn()
        job = Job(server, "import")

        def is_blocked(entry: dict[str, Any]) -> bool:
            return bool(entry["state"] == "retrying" and "MinIO is running" in entry["lastError"]["message"])

        def is_copying(entry: dict[str, Any]) -> bool:
            return bool((entry["target"], entry["total"]) == ("copying", 600) and entry["done"] > 0)

        wait_for_status(server, "MinIO is noticed", lambda status: "blocker" in status)
        wait_until("the job shows the blocker", lambda: any(map(is_blocked, job.list())), IMPORT_SECONDS)
        minio.stop()
        wait_until("the job counts the copies", lambda: any(map(is_copying, job.list())), IMPORT_SECONDS)
        wait_for_result(server)
        wait_until("the job is gone", lambda: not job.list())


def test_import_shows_progress_and_resumes_after_kills():
    with swap() as (minio, server):
        bucket = fill(minio, 600, 200 * KIB)
        before = inventory(minio)
        minio.stop()
        files, copied = minio_files(minio.drives), 0
        for _ in range(2):
            server.spawn()

            def has_advanced(status, copied=copied):
                progress = status.get("progress", {})
                return "etaSeconds" in progress and progress["versions"] > copied

            copied = wait_for_status(server, "the copy advances", has_advanced)["progress"]["versions"]
            wait_until("the page has an ETA", lambda: b"ETA" in server.raw_request("GET", "/page", headers=BROWSER)[2])
            assert 0 < server.sample("node", "sarsen_import_remaining_versions{") <= 600
            assert_closed(server, bucket)
            server.kill()
        server.spawn()
        assert_equal(wait_for_result(server)["versions"], 600)
        assert "versions, " in server.log.read_text()
        assert_same(inventory(server), before)
        assert minio_files(minio.drives) == files


def test_incomplete_import_serves_only_after_its_list_is_accepted(tmp_path):
    with swap(kms=True) as (minio, server):
        bucket = fill(minio, 2, MIB)
        put(minio, bucket, "secret", ServerSideEncryption="AES256")
        minio.stop()
        damage(minio, bucket, "0/0")
        key = server.variables.pop("MINIO_KMS_SECRET_KEY")
        (tmp_path / "setup.yaml").write_text("buckets: [{name: from-setup}]")
        server.variables |= {"SARSEN_SETUP_FILE": str(tmp_path / "setup.yaml"), "MINIO_API_ROOT_ACCESS": "off"}
        server.spawn()
        first, sarsen = wait_for_result(server, "incomplete"), admin_client(server)
        assert subjects(first) >= {f"{bucket}/0/0", f"{bucket}/secret", "server settings"}, first
        log = server.log.read_text()
        assert log.index(f"{bucket}/secret") < log.index(f"{bucket}/0/0") and "from a running MinIO" in log
        assert "setup file is applied" not in log
        assert_closed(server, bucket)
        assert_equal(server.sample("node", "sarsen_import_missing{"), first["missing"]["count"])
        assert "import-unfinished" in findings(server)
        sarsen("alias", "set", "--api", "S3v4", "other", server.endpoint, USER, PASSWORD)
        assert f"admin import accept other {first['listId']}" in sarsen("admin", "import", "status", "other")
        sarsen.assert_fails("not finished", "admin", "import", "free", "--yes", "new")

        server.kill()
        server.variables |= {"MINIO_KMS_SECRET_KEY": key, "MINIO_API_ROOT_ACCESS": "on"}
        server.spawn()
        second = wait_for_status(server, "the key is used", lambda it: it["missing"]["count"] == 1)
        sarsen.assert_fails("not the ID of the current list", "admin", "import", "accept", "new", first["listId"])
        assert_closed(server, bucket)
        sarsen("admin", "import", "accept", "new", second["listId"])
        wait_until("the setup file is applied", lambda: server.is_ready() and "from-setup" in bucket_names(server))
        assert_equal((read(server, bucket, "secret"), read(server, bucket, "1/1")), (b"data", body(1, MIB)))
        assert_error("NoSuchKey", read, server, bucket, "0/0")

        sarsen.assert_fails(f"--discard {second['listId']}", "admin", "import", "free", "--yes", "new")
        sarsen("admin", "import", "free", "--yes", "--discard", second["listId"], "new")
        assert f"Missing: {bucket}/0/0" in sarsen("admin", "import", "status", "new")


def test_default_credential_of_minio_is_not_taken_over():
    with swap(1) as (minio, server):
        bucket = fill(minio, 1, KIB)
        minio.stop()
        backdate(minio.drives)
        server.variables |= {"SARSEN_DEV": "off", "SARSEN_ROOT_USER": "", "SARSEN_ROOT_PASSWORD": ""}
        server.spawn()
        wait_until("the import ends", lambda: "S3 API: ready" in server.log.read_text(), IMPORT_SECONDS)
        assert "Clients that use MinIO's default, minioadmin, need a new credential" in server.log.read_text()
        default = server.client("minioadmin", "minioadmin")
        assert_error("InvalidAccessKeyId", default.get_object, Bucket=bucket, Key="0/0")


def add_due_version(minio, server, *filters):
    """Returns a bucket with a lifecycle rule that MinIO has not applied yet."""
    bucket = minio.bucket()
    set_versioning(minio.client(), bucket, "Enabled")
    old = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=30)
    put_foreign(minio, bucket, "old", b"data", mtime=old.strftime("%Y-%m-%dT%H:%M:%SZ"))
    Migration(minio, server)("ilm", "rule", "add", f"old/{bucket}", "--expire-days", "2", *filters)
    return bucket


@pytest.mark.parametrize("moves", [False, True])
def test_rule_that_became_due_is_applied_while_minio_keeps_its_files(moves):
    with swap() as (minio, server):
        bucket = add_due_version(minio, server)
        server.variables["SARSEN_IMPORT_MOVE"] = "on" if moves else "off"
        status = import_drives(minio, server, "incomplete" if moves else "complete")
        assert "the lifecycle rules would expire" in str(status["notes"]), status
        if not moves:
            assert server.client().get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]


def test_rule_that_minio_reads_differently_waits_for_the_operator():
    with swap() as (minio, server):
        damaged = fill(minio, 1, MIB)
        damage(minio, damaged, "0/0")
        bucket = add_due_version(minio, server, "--size-lt", "1MiB")
        server.variables["SARSEN_LIFECYCLE_DAY"] = "1s"
        assert f"lifecycle of bucket {bucket}" in subjects(import_drives(minio, server, "incomplete"))
        sarsen = admin_client(server)
        assert_equal(sarsen.run("admin", "import", "repeat", "--apply-lifecycle", "new")[0], 1)
        status = import_status(server)
        assert_equal(subjects(status), {f"{damaged}/0/0"})
        time.sleep(3)
        [kinds] = admin_request(server, "GET", "jobs")["nodes"].values()
        assert_equal(next(it for it in kinds if it["kind"] == "lifecycle")["counters"]["items"], 0)
        sarsen("admin", "import", "accept", "new", status["listId"])
        wait_until("the rule acts", lambda: "DeleteMarkers" in server.client().list_object_versions(Bucket=bucket), 60)


def test_later_writes_of_minio_are_noticed_and_added_without_undoing_those_of_clients():
    with swap() as (minio, server):
        bucket, dropped, sarsen = fill(minio, 3, KIB), fill(minio, 1, KIB), admin_client(server)
        import_drives(minio, server)
        server.client().delete_object(Bucket=bucket, Key="0/0")
        put(server, bucket, "1/1", b"from Sarsen")
        sarsen("rb", "--force", f"new/{dropped}")
        server.stop()
        read(minio.start(), bucket, "0/0")
        minio.stop()
        assert_equal(import_status(server.start())["changedDrives"], [], "after reads")
        server.stop()

        put(minio.start(), bucket, "late", b"from MinIO")
        added = fill(minio, 1, KIB)
        Migration(minio, server)("admin", "user", "add", "old", "dave", SECRET)
        minio.stop()
        wait_for_findings(server.start(), "minio-has-written")
        assert "sarsen admin import repeat" in server.log.read_text()
        assert "sarsen admin import repeat" in sarsen.run("doctor", "new")[1].decode().replace("\n", " ")
        sarsen.assert_fails("admin import repeat", "admin", "import", "free", "--yes", "new")
        sarsen("admin", "import", "repeat", "new")
        assert_equal((read(server, bucket, "late"), read(server, bucket, "1/1")), (b"from MinIO", b"from Sarsen"))
        assert_error("NoSuchKey", read, server, bucket, "0/0")
        assert_equal(read(server, added, "0/0"), body(0, KIB))
        assert dropped not in bucket_names(server) and "dave" in sarsen("admin", "user", "list", "new")
        wait_until("the finding ends", lambda: "minio-has-written" not in findings(server))

        put(minio.start(), bucket, "unwanted")
        sarsen.assert_fails("MinIO is running", "admin", "import", "free", "--yes", "new")
        minio.stop()
        sarsen("admin", "import", "accept", "new", import_status(server)["listId"])
        assert_equal(import_status(server)["changedDrives"], [])
        assert_error("NoSuchKey", read, server, bucket, "unwanted")


def test_mc_closes_a_public_bucket_after_the_import():
    with swap(1) as (minio, server):
        migration = Migration(minio, server)
        changes = {fill(minio, 1, KIB): it for it in ("download none", "public private", "public download")}
        for bucket, change in changes.items():
            run_mc(migration, "anonymous", "set", change.split()[0], f"old/{bucket}")
        import_drives(minio, server)
        for bucket, change in changes.items():
            assert_equal(server.raw_request("GET", f"/{bucket}/0/0")[0], 200, change)
            run_mc(migration, "anonymous", "set", change.split()[1], f"new/{bucket}")
            assert_equal(server.raw_request("DELETE", f"/{bucket}/0/0?versionId=null")[0], 403, change)
            if not change.endswith("download"):
                assert_error("NoSuchBucketPolicy", server.client().get_bucket_policy, Bucket=bucket)


@pytest.mark.parametrize(
    "condition", [{}, {"Condition": {"StringNotEquals": {"aws:username": "nobody"}}}], ids=["plain", "caller"]
)
def test_deny_of_a_public_bucket_spares_applications_and_mc_still_closes_it(condition):
    with swap(1) as (minio, server):
        bucket, sarsen = fill(minio, 2, KIB), Migration(minio, server)
        for user in "app", "nobody":
            sarsen("admin", "user", "add", "old", user, SECRET)
        sarsen("admin", "policy", "attach", "old", "readwrite", "--user", "app")
        public = {"Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"]}
        statements = [
            {**public, "Effect": "Allow", "Resource": [f"arn:aws:s3:::{bucket}/*"]},
            {**public, "Effect": "Deny", "Resource": [f"arn:aws:s3:::{bucket}/1/*"], **condition},
        ]
        document = json.dumps({"Version": "2012-10-17", "Statement": statements})
        minio.client().put_bucket_policy(Bucket=bucket, Policy=document)
        import_drives(minio, server)
        for access, open_status in (None, 200), ("none", 403), ("download", 200):
            if access:
                run_mc(sarsen, "anonymous", "set", access, f"new/{bucket}")
            statuses = [server.raw_request("GET", f"/{bucket}/{key}")[0] for key in ("0/0", "1/1")]
            assert_equal(statuses, [open_status, 403], access)
            assert_equal(read_as(server, "app", bucket, "1/1"), body(1, KIB))
            assert_error("AccessDenied", read_as, server, "nobody", bucket, "1/1")


def test_action_that_an_edit_removes_takes_its_implied_actions_along(tmp_path):
    with swap(1) as (minio, server):
        bucket, sarsen, file = fill(minio, 1, KIB), Migration(minio, server), tmp_path / "policy.json"
        actions = ["s3:GetObject", "s3:DeleteObject", "s3:ListBucket"]
        statement = {"Effect": "Allow", "Action": actions, "Resource": [f"arn:aws:s3:::{bucket}/*"]}
        file.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
        sarsen("admin", "policy", "create", "old", "app", file)
        sarsen("admin", "user", "add", "old", "app", SECRET)
        sarsen("admin", "policy", "attach", "old", "app", "--user", "app")
        key = ("--access-key", "root-key", "--secret-key", SECRET, "--policy", file)
        sarsen("admin", "user", "svcacct", "add", "old", USER, *key)
        import_drives(minio, server)
        document = sarsen.records("admin", "policy", "info", "new", "app")[0]["policyInfo"]["Policy"]
        assert "s3:DeleteObjectVersion" in str(document)
        document["Statement"][0]["Action"].remove("s3:DeleteObject")
        file.write_text(json.dumps(document))
        sarsen("admin", "policy", "create", "new", "app", file)
        sarsen("admin", "user", "svcacct", "edit", "new", "root-key", "--policy", file)
        for user in "app", "root-key":
            s3, version = server.client(SECRET, user), {"Bucket": bucket, "Key": "0/0", "VersionId": "null"}
            assert_error("AccessDenied", s3.delete_object, **version)
            assert_equal(s3.get_object(**version)["Body"].read(), body(0, KIB))
            assert s3.list_object_versions(Bucket=bucket)["Versions"]


def test_private_closes_a_statement_for_a_bucket_and_its_objects():
    with swap(1) as (minio, server):
        buckets = {fill(minio, 1, KIB): actions for actions in (["s3:*"], ["s3:GetObject", "s3:ListBucket"])}
        for bucket, actions in buckets.items():
            resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
            statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions, "Resource": resources}
            document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
            minio.client().put_bucket_policy(Bucket=bucket, Policy=document)
        import_drives(minio, server)
        for bucket in buckets:
            admin_client(server)("anonymous", "set", "private", f"new/{bucket}")
            assert_error("NoSuchBucketPolicy", server.client().get_bucket_policy, Bucket=bucket)


def test_repeat_lists_what_both_sides_have_changed():
    with swap(1) as (minio, server):
        sarsen = Migration(minio, server)
        for key in "both", "only-here":
            sarsen("admin", "user", "svcacct", "add", "old", USER, "--access-key", key, "--secret-key", SECRET)
        import_drives(minio, server)
        for key in "both", "only-here":
            sarsen("admin", "user", "svcacct", "edit", "new", key, "--description", "note")
        server.stop()
        minio.start()
        sarsen("admin", "user", "svcacct", "disable", "old", "both")
        minio.stop()
        server.start()
        sarsen.run("admin", "import", "repeat", "new", seconds=IMPORT_SECONDS)
        assert_equal(subjects(import_status(server)), {"access key both"})


@pytest.mark.parametrize("is_damaged", [False, True])
def test_repeat_revokes_what_minio_has_revoked(is_damaged):
    with swap(1) as (minio, server):
        closed, narrowed, sarsen = fill(minio, 1, KIB), fill(minio, 1, KIB), Migration(minio, server)
        for user in "gone", "demoted", "kept":
            sarsen("admin", "user", "add", "old", user, SECRET)
            sarsen("admin", "policy", "attach", "old", "readwrite", "--user", user)
        sarsen("admin", "user", "svcacct", "add", "old", USER, "--access-key", "root-key", "--secret-key", SECRET)
        for bucket in closed, narrowed:
            sarsen("anonymous", "set", "public", f"old/{bucket}")
        sarsen("ilm", "rule", "add", f"old/{closed}", "--expire-days", "2")
        import_drives(minio, server)
        put(server, narrowed, "own")
        sarsen("admin", "user", "add", "new", "own", SECRET)
        sarsen("admin", "policy", "attach", "new", "readwrite", "--user", "own")
        server.stop()

        minio.start()
        sarsen("admin", "user", "rm", "old", "gone")
        sarsen("admin", "policy", "detach", "old", "readwrite", "--user", "demoted")
        sarsen("admin", "user", "svcacct", "rm", "old", "root-key")
        minio.client().delete_bucket_policy(Bucket=closed)
        minio.client().delete_bucket_lifecycle(Bucket=closed)
        sarsen("anonymous", "set", "download", f"old/{narrowed}")
        minio.stop()
        if is_damaged:
            for file in minio.drives[0].glob(".minio.sys/config/iam/users/kept/*/xl.meta"):
                file.write_bytes(b"damaged")
        server.start()
        sarsen.run("admin", "import", "repeat", "new", seconds=IMPORT_SECONDS)
        assert_equal(read_as(server, "own", closed, "0/0"), body(0, KIB))
        if is_damaged:
            # What cannot be read is not taken for removed.
            assert "kept" in sarsen("admin", "user", "list", "new")
            assert "users and settings that MinIO has removed" in subjects(import_status(server))
            return
        assert_equal(read_as(server, "kept", closed, "0/0"), body(0, KIB))
        for user, code in (
            ("gone", "InvalidAccessKeyId"),
            ("root-key", "InvalidAccessKeyId"),
            ("demoted", "AccessDenied"),
        ):
            assert_error(code, read_as, server, user, closed, "0/0")
        assert_equal(server.raw_request("GET", f"/{closed}/0/0")[0], 403)
        assert_equal(server.raw_request("PUT", f"/{narrowed}/new", b"data")[0], 403)
        assert_error("NoSuchLifecycleConfiguration", server.client().get_bucket_lifecycle_configuration, Bucket=closed)
        assert_equal(subjects(import_status(server)), {f"policy of bucket {narrowed}"})


@pytest.mark.parametrize("count", [2, 320], ids=["listed", "unlisted"])
def test_accepted_objects_leave_the_list_once_a_repeat_has_copied_them(count):
    with swap(1, kms=True) as (minio, server):
        bucket, sarsen = minio.bucket(), admin_client(server)
        for number in range(count):
            put(minio, bucket, str(number), ServerSideEncryption="AES256")
        key = server.variables.pop("MINIO_KMS_SECRET_KEY")
        sarsen("admin", "import", "accept", "new", import_drives(minio, server, "incomplete")["listId"])
        server.stop()
        server.variables["MINIO_KMS_SECRET_KEY"] = key
        server.start()
        sarsen("admin", "import", "repeat", "new")
        assert_equal(read(server, bucket, "1"), b"data")
        assert_equal(import_status(server)["missing"]["count"], 0)
        sarsen("admin", "import", "free", "--yes", "new")


def test_drive_that_the_arguments_omit_is_named():
    with swap() as (minio, server):
        fill(minio, 1, KIB)
        server.drives = server.drive_args = minio.drives[:3]
        assert "only 3 of its 4 drives" in str(import_drives(minio, server)["notes"])


@pytest.mark.parametrize("drives", [1, 4])
def test_free_deletes_only_minios_files_and_survives_a_kill(drives):
    with swap(drives) as (minio, server):
        bucket, sarsen = fill(minio, 200, 200 * KIB), admin_client(server)
        before = inventory(minio)
        minio.stop()
        drive = minio.drives[0]
        foreign = [drive / "notes.txt", drive / ".hidden/xl.meta", drive / bucket / "part.1", server.home / "xl.meta"]
        server.spawn()
        wait_for_result(server)
        # The drives of other deployments.
        nested = ["old/.minio.sys/config/xl.meta", "old/b/k/xl.meta", f"new/d/{DATA_DIR}/x", "new/d/b/k/xl.meta"]
        foreign += [drive / name for name in nested]
        for path in foreign:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("mine")
        (drive / bucket / "link").symlink_to(server.home)
        sarsen.assert_fails("--yes", "admin", "import", "free", "new")
        assert_equal(import_status(server)["phase"], "complete")
        admin_request(server, "POST", "import/free")
        server.kill()
        wait_for_status(server.start(), "the files are freed", lambda it: it["phase"] == "freed")
        assert_same(inventory(server), before)
        assert bucket_names(server) == {bucket} and "import-not-freed" not in findings(server)
        (drive / bucket / "link").unlink()
        assert all(path.read_text() == "mine" for path in foreign)
        markers = {drive / ".minio.sys/format.json" for drive in minio.drives}
        left = {path for path, digest in minio_files(minio.drives).items() if digest}
        assert_equal(left, {*markers, *foreign} - {server.home / "xl.meta"})
        server.stop()
        assert_minio_refuses(minio)
        assert all(json.loads(path.read_text())["format"] == "freed-by-sarsen" for path in markers)
        assert_same(inventory(server.start()), before)


def test_free_needs_all_drives():
    with swap() as (minio, server):
        fill(minio, 3, KIB)
        import_drives(minio, server)
        server.stop()
        drive, sarsen = minio.drives[0], admin_client(server)
        files, away = minio_files(minio.drives), drive.rename(server.home / "away")
        server.start()
        sarsen.assert_fails(str(drive), "admin", "import", "free", "--yes", "new")
        away.rename(drive)
        assert minio_files(minio.drives) == files
        layout.wait_until_online(server)
        sarsen("admin", "import", "free", "--yes", "new")


def test_plain_files_are_imported_and_only_those_are_freed(tmp_path):
    """No packaged release still writes this mode, so the drive is made by hand."""
    server = Server(1)
    [drive] = server.drives
    document = {"version": "1", "format": "fs", "id": "6f1d2c3e-0a4b-4c5d-8e9f-101112131415", "fs": {"version": "2"}}
    files = {".minio.sys/format.json": json.dumps(document), "docs/a/b.txt": "b", "top.txt": "", "#recycle/old": ""}
    for path in [*(drive / name for name in files), tmp_path / "moved/c.txt"]:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(files.get(str(path.relative_to(drive, walk_up=True)), "c"))
    with server:
        sarsen = admin_client(server)
        assert_equal(read(server, "docs", "a/b.txt"), b"b")
        time.sleep(1)
        (tmp_path / "moved").rename(drive / "moved")
        sarsen.assert_fails("admin import repeat", "admin", "import", "free", "--yes", "new")
        sarsen("admin", "import", "repeat", "new")
        sarsen("admin", "import", "free", "--yes", "new")
        assert_equal((read(server, "docs", "a/b.txt"), read(server, "moved", "c.txt")), (b"b", b"c"))
        assert_equal(set(os.listdir(drive)), {".minio.sys", DATA_DIR, "top.txt", "#recycle"})


def test_state_directory_inside_a_bucket_is_refused():
    with swap(1) as (minio, server):
        minio.stop()
        server.variables["SARSEN_STATE_DIR"] = str(minio.drives[0] / "state")
        server.spawn()
        assert server.process.wait(30) != 0 and "set SARSEN_STATE_DIR" in server.log.read_text()
        assert_equal(os.listdir(minio.drives[0]), [".minio.sys"])


@pytest.mark.root
def test_copy_that_does_not_fit_is_refused_and_a_move_survives_kills():
    with server_with_disks(4, size="400M") as disks:
        minio = Minio()
        minio.drives = minio.drive_args = disks.drives
        with minio, successor(minio) as server:
            bucket, s3, number = minio.bucket(), minio.client(request_checksum_calculation="when_required"), 0
            set_versioning(s3, bucket, "Enabled")
            while (usage := shutil.disk_usage(disks.drives[0])).used < 0.7 * usage.total:
                number += 1
                s3.put_object(Bucket=bucket, Key=f"k{number // 2}", Body=body(number, 4 * MIB))
            before = inventory(minio)
            minio.stop()
            files = minio_files(minio.drives)
            server.spawn()
            blocker = wait_for_status(server, "the copy is refused", lambda it: "blocker" in it)["blocker"]
            assert "--import-move" in blocker and "SARSEN_IMPORT_MOVE" in blocker, blocker
            assert "comparing" not in server.log.read_text() and minio_files(minio.drives) == files
            assert_closed(server, bucket)
            server.variables["SARSEN_IMPORT_MOVE"] = "on"
            for _ in range(2):
                server.kill()
                left = len(os.listdir(minio.drives[0] / bucket))
                server.spawn()
                wait_until("keys are moved", lambda left=left: len(os.listdir(minio.drives[0] / bucket)) < left, 120)
            server.kill()
            server.spawn()
            status = wait_for_result(server)
            assert status["changedDrives"] == [] and "MinIO lacks the moved objects" in status["nextStep"], status
            assert_same(inventory(server), before)
            assert_equal(os.listdir(minio.drives[0] / bucket), [])
