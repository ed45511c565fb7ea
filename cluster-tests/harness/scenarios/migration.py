"""The checks of `sarsen migrate` that hold for MinIO and for Sarsen as the source.

They run in this order on a source that `populate` has filled.
"""

import datetime

from harness import SECRET, assert_equal, assert_error
from harness.admin_api import admin_request
from harness.migration import UNTIL, assert_found, assert_same, changes, inventory, list_versions, set_versioning


def bucket_names(server):
    return {bucket["Name"] for bucket in server.client().list_buckets()["Buckets"]}


def read_as(server, user, bucket="plain", key="described", secret=SECRET):
    return server.client(secret, user).get_object(Bucket=bucket, Key=key)["Body"].read()


def check_result(migration):
    """Checks the data, credentials and bucket settings after a complete pass."""
    old, new = migration.old.client(), migration.new.client()
    migration.assert_in_sync("--verify-bytes")
    for user in ("alice", "bob", "alice-key", "root-key"):
        assert_equal(read_as(migration.new, user), b"text", user)
    assert_error("InvalidAccessKeyId", read_as, migration.new, "carol")
    for user in ("bob", "alice-key"):
        assert_error("AccessDenied", read_as, migration.new, user, "locked", "free")
    assert_equal(migration.new.raw_request("GET", "/empty")[0], 200, "anonymous listing")
    for call, bucket, field in (
        ("get_bucket_versioning", "history", "Status"),
        ("get_object_lock_configuration", "locked", "ObjectLockConfiguration"),
    ):
        assert_equal(*(getattr(s3, call)(Bucket=bucket)[field] for s3 in (new, old)), call)
    rule = new.get_bucket_lifecycle_configuration(Bucket="history")["Rules"][0]
    assert_equal(rule["NoncurrentVersionExpiration"], {"NoncurrentDays": 400})
    assert "1GiB" in migration("quota", "info", "new/plain")
    assert_equal(len(new.get_bucket_tagging(Bucket="plain")["TagSet"]), 2)
    assert b"history/bucket-encryption.xml" in admin_request(migration.new, "GET", "export-bucket-metadata")
    for key in ("sse", "multipart-sse"):
        assert_equal(new.head_object(Bucket="plain", Key=key)["ServerSideEncryption"], "AES256", key)
    for bucket, key, field in (("plain", "described", "ChecksumSHA256"), ("history", "multipart", "ChecksumCRC32")):
        assert_equal(*(s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")[field] for s3 in (new, old)))
    last_part = new.head_object(Bucket="plain", Key="multipart-sse", PartNumber=2)
    assert_equal((last_part["ContentLength"], last_part["PartsCount"]), (7, 2))
    assert "ReplicationStatus" not in last_part
    version = new.head_object(Bucket="locked", Key="compliance")["VersionId"]
    target = {"Bucket": "locked", "Key": "compliance", "VersionId": version}
    assert_error("AccessDenied", new.delete_object, **target, BypassGovernanceRetention=True)


def check_later_pass(migration):
    """Changes the source in every way, and checks that exactly those changes are copied."""
    s3 = migration.old.client()
    s3.put_object(Bucket="plain", Key="dir/x", Body=b"replaced")
    s3.put_object(Bucket="history", Key="added", Body=b"added")
    s3.put_object_tagging(Bucket="plain", Key="sse", Tagging={"TagSet": [{"Key": "new", "Value": "tag"}]})
    s3.delete_object_tagging(Bucket="plain", Key="multipart-sse")
    s3.put_object_legal_hold(Bucket="locked", Key="held", LegalHold={"Status": "OFF"})
    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": UNTIL + datetime.timedelta(days=1)}
    s3.put_object_retention(Bucket="locked", Key="compliance", Retention=longer)
    s3.delete_object(Bucket="plain", Key="dir-1")
    marker = next(it[1] for it in list_versions(migration.old, "history") if not it[4] and it[1] != "null")
    s3.delete_object(Bucket="history", Key="gone", VersionId=marker)
    locked = s3.head_object(Bucket="locked", Key="governance")["VersionId"]
    s3.delete_object(Bucket="locked", Key="governance", VersionId=locked, BypassGovernanceRetention=True)
    set_versioning(s3, "history", "Enabled")
    s3.delete_bucket_policy(Bucket="empty")
    for command in (
        "admin user add old alice another-secret",
        "admin group remove old readers bob",
        "admin user remove old carol",
        "admin user svcacct remove old root-key",
    ):
        migration(*command.split())
    migration("admin", "user", "add", "new", "operator", SECRET)

    forecast, _ = migration.migrate("--check", "--remove")
    assert_equal((forecast["versionsToCopy"], *changes(forecast)[1:3]), (2, 4, 3))
    summary, findings = migration.migrate("--remove")
    assert_found(findings, "removal: plain/dir-1")
    assert_found(findings, "removal: user carol")
    assert_equal(changes(summary)[:3], (2, 4, 3))
    assert_found(findings, "warning: user operator", "kept")
    migration.assert_in_sync()
    assert_equal(read_as(migration.new, "alice", secret="another-secret"), b"text")
    for user, code in (("bob", "AccessDenied"), ("root-key", "InvalidAccessKeyId"), ("operator", "AccessDenied")):
        assert_error(code, read_as, migration.new, user)
    assert "carol" not in migration("admin", "user", "list", "new")
    assert_equal(migration.new.raw_request("GET", "/empty")[0], 403, "anonymous listing")
    migration.new.client().get_bucket_lifecycle_configuration(Bucket="history")


def check_after_cutover(migration):
    """Checks that passes keep what clients and administrators change on the target."""
    old, new = migration.old.client(), migration.new.client()
    new.put_object_tagging(Bucket="plain", Key="described", Tagging={"TagSet": [{"Key": "own", "Value": "tag"}]})
    new.put_object_legal_hold(Bucket="locked", Key="free", LegalHold={"Status": "ON"})
    migration("admin", "user", "add", "new", "alice", "changed-on-target")
    old.delete_object(Bucket="locked", Key="free", VersionId=old.head_object(Bucket="locked", Key="free")["VersionId"])
    before = inventory(migration.new)
    _, findings = migration.migrate("--remove", code=1)
    assert_found(findings, "difference: plain/described", "tags")
    assert_found(findings, "difference: locked/free", "only on the target")
    assert_found(findings, "difference: user alice", "changed on the target")
    assert_same(inventory(migration.new), before)

    new.put_object(Bucket="plain", Key="dir.2", Body=b"replaced on the target")
    new.put_object(Bucket="history", Key="doc", Body=b"added on the target")
    old.put_object(Bucket="plain", Key="dir.2", Body=b"replaced later on the source")
    old.put_object(Bucket="plain", Key="straggler", Body=b"late")
    before = inventory(migration.new)
    _, findings = migration.migrate(code=1)
    assert_found(findings, "nothing was changed")
    assert_found(findings, "history/doc", "another client")
    assert_same(inventory(migration.new), before)

    summary, _ = migration.migrate("--merge")
    assert_equal((summary["versionsCopied"], summary["versionsRemoved"]), (1, 0))
    after = inventory(migration.new)
    assert_same({name: after[name] for name in before if "@" in name}, {k: v for k, v in before.items() if "@" in k})
    assert_equal(read_as(migration.new, "alice", key="straggler", secret="changed-on-target"), b"late")

    migration.migrate("--overwrite")
    migration.assert_in_sync()
    assert "operator" not in migration("admin", "user", "list", "new")


def check_emptied_source(migration):
    """Checks that deleting a bucket's objects, or the bucket, from the source does not spread."""
    before = list_versions(migration.new, "plain")
    migration("rm", "--recursive", "--force", "old/plain")
    _, findings = migration.migrate(code=1)
    assert_found(findings, "bucket plain", "--overwrite removes them")
    migration("rb", "--force", "old/plain")
    _, findings = migration.migrate()
    assert_found(findings, "warning: bucket plain", "deleted from the source")
    assert_equal(list_versions(migration.new, "plain"), before)
