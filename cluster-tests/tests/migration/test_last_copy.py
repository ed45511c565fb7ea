"""`migrate` never deletes the last copy, also when it moves objects or returns to MinIO."""

import json
import random
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import KIB, MIB, SECRET, Server, assert_equal, assert_error, body, wait_until
from harness.admin_api import admin_request
from harness.events import Receiver
from harness.lifecycle import put_rules, rule
from harness.migration import (
    ADD_IMPLIED,
    Migration,
    assert_found,
    assert_same,
    inventory,
    list_versions,
    populate,
    put_foreign,
    set_versioning,
)
from harness.minio import NEEDS_MINIO, Minio
from harness.mounts import server_with_disks
from harness.object_lock import put_version
from harness.s3 import list_keys, versioned_bucket
from harness.scenarios.migration import read_as

pytestmark = NEEDS_MINIO
PAST = "2024-01-01T00:00:00Z"
MOVE = ("--move", "--accept-only-copy")


@pytest.fixture
def migration():
    with Minio(4) as old, Server(1) as new:
        yield Migration(old, new)


def fill(migration, count):
    s3, bucket = migration.old.client(), migration.old.bucket()
    for number in range(count):
        s3.put_object(Bucket=bucket, Key=f"k{number}", Body=b"data")
    return s3, bucket


def count_copies(migration, bucket):
    return len(list_versions(migration.new, bucket))


def test_removals_are_listed_and_stop_with_the_final_pass(migration):
    s3, bucket = fill(migration, 5)
    migration.migrate("--presync")
    migration.old.kill()
    migration.old.start()
    s3.delete_object(Bucket=bucket, Key="k0")
    assert_found(migration.migrate()[1], f"removal: {bucket}/k0")
    s3.delete_object(Bucket=bucket, Key="k1")
    migration.new.client().delete_object(Bucket=bucket, Key="k2")
    _, findings = migration.migrate(code=1)
    assert_found(findings, "sealed")
    assert_found(findings, f"{bucket}/k2", "deleted from the target")
    assert_equal(list_keys(migration.new.client(), bucket), ["k1", "k3", "k4"])


def test_damaged_object_on_the_source_keeps_its_copy(migration):
    _, bucket = fill(migration, 5)
    migration.migrate("--presync")
    for drive in migration.old.drives[:3]:
        (drive / bucket / "k1/xl.meta").write_bytes(b"")
    assert_found(migration.migrate("--check", code=1)[1], "damaged objects")
    assert_found(migration.migrate("--presync", code=1)[1], "damaged objects")
    for drive in migration.old.drives:
        shutil.rmtree(drive / bucket / "k1", ignore_errors=True)
    assert_found(migration.migrate("--presync", code=1)[1], "damaged objects")
    assert_equal(count_copies(migration, bucket), 5)


def test_erasure_set_on_empty_mount_points_causes_no_removal():
    with Minio(groups=[12], variables={"MINIO_ERASURE_SET_DRIVE_COUNT": "4"}) as old, Server(1) as new:
        migration = Migration(old, new)
        _, bucket = fill(migration, 30)
        for number in range(8):
            migration("admin", "user", "add", "old", f"user{number}", SECRET)
        migration.migrate("--presync")
        old.kill()
        for drive in old.drives[4:8]:
            shutil.rmtree(drive)
            drive.mkdir()
        old.start()

        def looks_healthy():
            drives = admin_request(old, "GET", "info")["servers"][0]["drives"]
            return all(it["state"] == "ok" and not it.get("healing") for it in drives)

        migration.run("migrate", "--presync", "old", "new")
        wait_until("MinIO has formatted the drives", looks_healthy, 120)
        assert_found(migration.migrate("--presync", code=1)[1], "other drives than before")
        assert_equal((count_copies(migration, bucket), len(migration.records("admin", "user", "list", "new"))), (30, 8))


def test_rules_that_would_delete_at_once_are_withheld(migration):
    s3, new = migration.old.client(), migration.new.client()
    bucket = versioned_bucket(migration.old, s3)
    for second in range(5):
        put_foreign(migration.old, bucket, "db/k", b"x", mtime=f"2024-01-01T00:00:0{second}Z")
    keep = [{"NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": it}} for it in (4, 1)]
    put_rules(s3, bucket, rule("db", {"Prefix": "db/"}, **keep[0]), rule("all", **keep[1]))
    _, findings = migration.migrate(code=1)
    assert_found(findings, f"{bucket}/db/k", "one of 3 versions")
    assert_error("NoSuchLifecycleConfiguration", new.get_bucket_lifecycle_configuration, Bucket=bucket)
    migration.migrate("--apply-lifecycle")
    new.get_bucket_lifecycle_configuration(Bucket=bucket)


def test_hidden_keys_follow_deletions_and_may_have_backslashes(migration):
    s3 = migration.old.client()
    bucket = versioned_bucket(migration.old, s3)
    for key in "a", "a/b", "a\\x", "a\\x/y", "d\\/e1", "d\\/e2", "d\\/e2/f/g":
        put_version(s3, bucket, key)
    migration.migrate("--presync", code=1)
    s3.delete_object(Bucket=bucket, Key="a/b")
    migration.migrate(code=1)
    assert_equal(list_keys(migration.new.client(), bucket), ["a", "a\\x", "a\\x/y", "d\\/e1", "d\\/e2", "d\\/e2/f/g"])


def test_hidden_key_from_the_last_second_of_a_final_pass_is_copied_once(migration):
    old, new, bucket = migration.old, migration.new.client(), migration.old.bucket()

    def put(key, millis):
        headers = {"x-minio-source-mtime": PAST.replace("Z", f".{millis}Z")}
        assert_equal(old.signed_request("PUT", f"/{bucket}/{key}", b"data", headers)[0], 200)

    put("a", 100)
    put("a/deleted", 200)
    migration.migrate()
    new.delete_object(Bucket=bucket, Key="a/deleted")
    put("a/late", 900)
    migration.migrate("--merge")
    assert_equal(list_keys(new, bucket), ["a", "a/late"])


def test_reimported_key_and_unusual_attributes_carry_over(migration):
    old, s3 = migration.old, migration.old.client()
    bucket = versioned_bucket(old, s3)
    migration("admin", "accesskey", "create", "old", "--access-key", "imported", "--secret-key", SECRET)
    archive = old.signed_request("GET", "/minio/admin/v3/export-iam")[2]
    assert_equal(old.signed_request("PUT", "/minio/admin/v3/import-iam", archive)[0], 200)
    put_version(s3, bucket, "tag", Tagging="aws:x=1&kept=1")
    put_foreign(old, bucket, "etag", b"kept", mtime=PAST, etag="no-md5")
    old.signed_request("PUT", f"/{bucket}/header", b"kept", {"x-minio-meta-a": "b"})
    _, findings = migration.migrate(code=1)
    assert_found(findings, f"{bucket}/header", "without x-minio-meta-a")
    _, findings = migration.migrate("--accept-differences", "--verify-bytes")
    assert_found(findings, f"{bucket}/etag", "without its ETag")
    assert_equal([read_as(migration.new, "imported", bucket, key) for key in ("tag", "etag")], [b"kept"] * 2)


@pytest.mark.parametrize("is_empty", [False, True], ids=["to_the_source", "to_an_empty_minio"])
def test_rollback_returns_histories_locks_settings_and_users(is_empty):
    with Minio(kms=True) as old, Server(1) as new:
        forward, back, s3 = Migration(old, new), Migration(new, old), new.client()
        populate(back if is_empty else forward)
        if not is_empty:
            forward.migrate(ADD_IMPLIED)
        bad = next(it[1] for it in list_versions(new, "history") if it[0] == "doc")
        s3.delete_object(Bucket="history", Key="doc", VersionId=bad)
        s3.put_object(Bucket="plain", Key="dir-1", Body=b"other")
        s3.put_object_legal_hold(Bucket="locked", Key="held", LegalHold={"Status": "OFF"})
        put_version(s3, "locked", "retained")
        for command in (
            f"admin user add new dave {SECRET}",
            "admin group add new readers dave",
            "admin group remove new readers bob",
            "admin group add new former bob",
            "admin policy attach new readwrite --group former",
            "admin group disable new former",
            "admin policy detach new readwrite --user alice",
            f"admin user svcacct add new dave --access-key dave-key --secret-key {SECRET}",
            "admin user svcacct disable new root-key",
            "anonymous set none new/empty",
        ):
            forward(*command.split())
        if not is_empty:
            assert_found(back.migrate(code=1)[1], "history/doc", "only on the target")
        back.migrate("--remove", "--verify-bytes")
        back.assert_in_sync()
        assert_equal([read_as(old, user) for user in ("dave", "dave-key")], [b"text"] * 2)
        for user in "alice", "bob", "carol", "root-key":
            assert_equal(old.signed_request("GET", "/plain/described", user=user, secret=SECRET)[0], 403, user)
        assert_equal(old.raw_request("GET", "/empty")[0], 403)


def test_move_keeps_locked_keys_and_sends_no_events():
    with Receiver("main") as receiver:
        hook = {name.replace("SARSEN", "MINIO"): value for name, value in receiver.variables().items()}
        with Minio(kms=True, variables=hook) as old, Server(1, variables=hook) as new:
            migration, s3 = Migration(old, new), old.client()
            populate(migration)
            s3.put_object(Bucket="plain", Key="hiding/hidden", Body=b"hidden")
            migration("event", "add", "old/plain", "arn:minio:sqs::main:webhook", "--event", "delete")
            before = inventory(old)
            s3.put_object(Bucket="plain", Key="hiding")
            assert_found(migration.migrate("--move", code=1)[1], "--accept-only-copy")
            _, findings = migration.migrate(*MOVE, ADD_IMPLIED)
            assert_found(findings, "bucket locked", "3 locked keys")
            assert_equal([len(list_versions(old, name)) for name in ("plain", "history", "locked")], [0, 0, 3])
            for alias in "old", "new":
                assert "1GiB" in migration("quota", "info", f"{alias}/plain")
                assert "webhook" in migration("event", "list", f"{alias}/plain")
            assert_equal(receiver.records("plain"), [])
            migration.migrate("--overwrite", "--force")
            new.client().delete_object(Bucket="plain", Key="hiding")
            assert_same(inventory(new), before)
            Migration(new, old).migrate()
            assert_same(inventory(old), before)


def test_moved_object_and_its_user_survive_later_changes_on_the_source(migration):
    s3, bucket = fill(migration, 2)
    migration("admin", "user", "add", "old", "alice", SECRET)
    migration("admin", "policy", "attach", "old", "readwrite", "--user", "alice")
    migration.migrate(*MOVE)
    s3.put_object(Bucket=bucket, Key="k0", Body=b"from a client that found the bucket empty")
    migration("admin", "user", "remove", "old", "alice")
    assert_found(migration.migrate(*MOVE, code=1)[1], f"{bucket}/k0", "only copy")
    assert_equal(read_as(migration.new, "alice", bucket, "k0"), b"data")
    tenant = migration.new.client(SECRET, "alice")
    assert_error("AccessDenied", tenant.put_object, Bucket="sarsen-migration", Key="replayed")


def test_moved_bucket_without_a_record_is_not_overwritten(migration):
    _, bucket = fill(migration, 2)
    migration.migrate(*MOVE)
    migration("rb", "--force", "new/sarsen-migration")
    migration.migrate(*MOVE, f"--bucket={fill(migration, 1)[1]}")
    assert_found(migration.migrate("--overwrite", code=1)[1], "only copy")
    assert_equal(count_copies(migration, bucket), 2)


def test_move_returns_to_minio_but_does_not_start_there(migration):
    (_, bucket), back = fill(migration, 2), Migration(migration.new, migration.old)
    assert_found(back.migrate(code=1)[1], "swapped")
    migration.migrate(*MOVE)
    migration.new.client().put_object(Bucket=bucket, Key="added", Body=b"data")
    before = inventory(migration.new)
    back.migrate(*MOVE)
    assert_same(inventory(migration.old), before)


def used_share(path):
    usage = shutil.disk_usage(path)
    return usage.used / usage.total


@pytest.mark.root
def test_move_on_disks_that_are_80_percent_full_survives_ten_kills():
    with server_with_disks(4, size="1G") as new:
        old = Minio(variables={"MINIO_API_DELETE_CLEANUP_INTERVAL": "1s"})
        old.drive_args, new.drive_args = new.drives, [drive / ".sarsen-data" for drive in new.drives]
        with old:
            s3, rng, number = old.client(request_checksum_calculation="when_required"), random.Random(1), 0
            buckets = [old.bucket(), old.bucket()]
            set_versioning(s3, buckets[1], "Enabled")
            while used_share(new.drives[0]) < 0.8:
                number += 1
                place = {"Bucket": rng.choice(buckets), "Key": f"k{number // 3}"}
                s3.put_object(**place, Body=body(number, rng.choice([KIB, 300 * KIB, 4 * MIB, 12 * MIB])))
                if number % 11 == 0:
                    s3.delete_object(**place)
            before, migration = inventory(old), Migration(old, new)
            for drive in new.drive_args:
                drive.mkdir()
            new.start()
            for kill in range(10):
                with migration.spawn("migrate", "--json", *MOVE, "old", "new") as process:
                    assert any(json.loads(line).get("versionsFreed", 0) > 5 for line in process.stdout)
                    time.sleep(rng.random() / 2)
                    victim = [None, new, old][kill % 3]
                    if victim:
                        victim.kill()
                    process.kill()
                assert_equal(process.returncode, -9, "the move ended before it was killed")
                if victim:
                    victim.start()
                if kill == 0:
                    assert_error(
                        "XMinioAdminBucketQuotaExceeded", s3.put_object, Bucket=buckets[0], Key="k0", Body=b"x"
                    )
            with ThreadPoolExecutor(1) as pool:
                move = pool.submit(migration.migrate, *MOVE)
                while not move.done():
                    # A restarted MinIO can ignore its cleanup interval, and the move waits for the space.
                    for drive in new.drives:
                        for entry in drive.glob(".minio.sys/tmp/.trash/*"):
                            shutil.rmtree(entry, ignore_errors=True)
                    time.sleep(1)
                move.result()
            assert_same(inventory(new), before)
            assert_equal(inventory(old), {name: [] for name in buckets})
            for site in old, new:
                site.client().put_object(Bucket=buckets[0], Key="no-quota-is-left", Body=b"data")
