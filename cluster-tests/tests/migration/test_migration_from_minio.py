"""`sarsen migrate` from a real MinIO. Run by `scripts/soak migration`."""

import contextlib
import hashlib
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor

from harness import MIB, SECRET, Server, assert_equal, assert_error, body, wait_until
from harness.ldap import ANN, STAFF, LdapServer, ldap_login
from harness.migration import (
    ADD_IMPLIED,
    Migration,
    assert_found,
    assert_same,
    list_versions,
    populate,
    put_foreign,
    put_multipart,
    set_versioning,
    without_rights,
)
from harness.minio import KMS_KEY_NAME, NEEDS_MINIO, Minio
from harness.multipart import PART
from harness.scenarios.migration import (
    bucket_names,
    check_after_cutover,
    check_emptied_source,
    check_later_pass,
    check_result,
)

pytestmark = NEEDS_MINIO

COMPRESSION = {
    "MINIO_COMPRESSION_ENABLE": "on",
    "MINIO_COMPRESSION_EXTENSIONS": ".txt",
    "MINIO_COMPRESSION_ALLOW_ENCRYPTION": "on",
}
# More than one page of a listing, with a key whose versions span two pages.
BULK_KEYS, BULK_VERSIONS = 360, 3


def stored_files(minio):
    """Returns the digest of every file of MinIO's objects, identities and bucket settings."""
    system = minio.drives[0] / ".minio.sys"
    paths = [path for path in minio.drives[0].rglob("*") if system not in path.parents]
    paths += [*system.glob("config/iam/**/*"), *system.glob("buckets/*/.metadata.bin/**/*")]
    return {str(path): hashlib.sha256(path.read_bytes()).digest() for path in paths if path.is_file()}


def fill_bulk(minio):
    s3 = minio.client(request_checksum_calculation="when_required")
    s3.create_bucket(Bucket="bulk")
    set_versioning(s3, "bulk", "Enabled")
    keys = [f"{number % 7}/{number}" for number in range(BULK_KEYS)] * BULK_VERSIONS
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda key: minio.signed_request("PUT", f"/bulk/{key}", os.urandom(4000)), keys))
    for number in range(8):
        put_foreign(minio, "bulk", "ties", b"%d" % number, mtime=f"2024-01-01T00:00:00.123{number}Z")
    s3.put_object(Bucket="bulk", Key="compressed.txt", Body=b"text " * 100_000)
    s3.put_object(Bucket="bulk", Key="reduced", Body=b"x", StorageClass="REDUCED_REDUNDANCY")
    s3.put_object(Bucket="bulk", Key="names-invalid-in-xml", Body=b"x", Metadata={"it's": "odd", "a&b": "c"})
    put_multipart(s3, "bulk", "parts.txt", ServerSideEncryption="AES256")
    put_multipart(s3, "bulk", "gaps", step=3)
    put_multipart(s3, "bulk", "0/0-large", [PART, PART + 3, 2 * PART, 1])


def interrupt(migration, is_due, *flags):
    """Starts a pass, and kills it at the first progress report for which `is_due` holds."""
    process = migration.spawn("migrate", "--json", "--workers", "2", *flags, "old", "new")
    with contextlib.closing(process.stdout):
        due = next((it for it in map(json.loads, process.stdout) if it.get("phase") == "copy" and is_due(it)), None)
        process.kill()
    assert_equal((process.wait(), due is not None), (-9, True), "the pass ended before it was killed")
    assert due["etaSeconds"] is not None and due["bytesPerSecond"] > 0, due


def test_interrupted_migration_ends_with_equal_listings_bytes_and_credentials():
    with Minio(4, kms=True, variables=COMPRESSION) as old, Server() as new:
        migration = Migration(old, new)
        populate(migration)
        fill_bulk(old)
        files = stored_files(old)

        forecast, findings = migration.migrate("--check", ADD_IMPLIED)
        assert_found(findings, "warning: compression", "will grow by")
        assert_equal((len(without_rights(findings)), bucket_names(new)), (1, set()))
        interrupt(migration, lambda it: it["bytesCopied"] > MIB, "--limit-download", "2MiB")
        wait_until("a multipart upload was interrupted", lambda: has_uploads(new))
        interrupt(migration, lambda it: it["versionsCopied"] > 100, "--limit-download", "6MiB")
        migration.assert_fails("swapped", "migrate", "--overwrite", "new", "old")
        summary, findings = migration.migrate("--verify-bytes", ADD_IMPLIED)
        assert 0 < summary["versionsCopied"] < forecast["versionsToCopy"] - 100, summary
        assert_equal(without_rights(findings), [])
        assert_same(stored_files(old), files)
        check_result(migration)
        assert_equal(new.client().head_object(Bucket="bulk", Key="reduced")["StorageClass"], "REDUCED_REDUNDANCY")


def has_uploads(server):
    s3 = server.client()
    return any(s3.list_multipart_uploads(Bucket=name).get("Uploads") for name in bucket_names(server))


def test_later_passes_copy_differences_and_keep_the_targets_own_data():
    with Minio(kms=True) as old, Server(1) as new:
        migration = Migration(old, new)
        populate(migration)
        migration.migrate(ADD_IMPLIED)
        check_later_pass(migration)
        check_after_cutover(migration)
        check_emptied_source(migration)


def test_keys_that_minio_does_not_list_are_found():
    with Minio(4) as old, Server(1) as new:
        migration, s3 = Migration(old, new), old.client()
        s3.create_bucket(Bucket="plain")
        s3.put_object(Bucket="plain", Key="early/child", Body=b"early/child")
        migration.migrate()
        time.sleep(1)  # HeadObject gives whole seconds, which must be later than the first pass.
        hidden = ["early/child", "a/b", "a/b/c", "a/d/e", "f/x2/y", "w[*/h", "f/x-/z"]
        for key in ["early", "a", "a1", "f/x1", "f/x2", "f/x-", "f/xy/visible", "w[*", *hidden[1:]]:
            s3.put_object(Bucket="plain", Key=key, Body=key.encode())
        assert not set(hidden) & {it[0] for it in list_versions(old, "plain")}
        for _ in range(2):
            summary, findings = migration.migrate("--verify-bytes")
            assert_equal(findings, [])
        assert_equal(summary["versionsToCopy"], 0)
        for key in hidden:
            assert_equal(new.client().get_object(Bucket="plain", Key=key)["Body"].read(), key.encode())

        set_versioning(s3, "plain", "Enabled")
        assert_found(migration.migrate(code=1)[1], "difference: plain/a/b:", "Only its current version")


def test_report_names_what_does_not_carry_over(tmp_path):
    def webhook(name):
        settings = {"ENABLE": "on", "ENDPOINT": "http://127.0.0.1:1/", "QUEUE_DIR": str(tmp_path / name)}
        return {f"MINIO_NOTIFY_WEBHOOK_{key}_{name}": value for key, value in settings.items()}

    variables = {**webhook("known"), **webhook("unknown")}
    with Minio(kms=True, tls=True, variables=variables) as old, Server(1, variables=webhook("known")) as new:
        migration, s3 = Migration(old, new), old.client()
        s3.create_bucket(Bucket="mixed")
        set_versioning(s3, "mixed", "Enabled")
        s3.put_object(Bucket="mixed", Key="customer", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
        s3.put_object(
            Bucket="mixed", Key="kms", Body=body(1, 9), ServerSideEncryption="aws:kms", SSEKMSKeyId=KMS_KEY_NAME
        )
        put_foreign(old, "mixed", "not-md5", b"data", mtime="2024-01-01T00:00:00Z", etag="1" * 32)
        migration("encrypt", "set", "sse-kms", KMS_KEY_NAME, "old/mixed")
        rules = [
            {"QueueArn": f"arn:minio:sqs::{name}:webhook", "Events": [f"s3:{event}:*"]}
            for name, event in (("known", "ObjectCreated"), ("unknown", "ObjectRemoved"))
        ]
        s3.put_bucket_notification_configuration(
            Bucket="mixed", NotificationConfiguration={"QueueConfigurations": rules}
        )

        _, findings = migration.migrate("--check", code=1)
        assert_found(findings, "mixed/customer", "SSE-C")
        assert_found(findings, f"master key {KMS_KEY_NAME}")
        assert_found(findings, "notification of bucket mixed", "unknown:webhook")
        assert_equal((len(findings), bucket_names(new)), (3, set()))

        migration("admin", "kms", "key", "create", "new", KMS_KEY_NAME)
        summary, findings = migration.migrate("--verify-bytes", code=1)
        assert_found(findings, "warning: mixed/not-md5", "does not match its ETag")
        assert_equal((summary["versionsCopied"], summary["differences"]), (2, 2), findings)
        assert KMS_KEY_NAME in migration("encrypt", "info", "new/mixed")
        (rule,) = new.client().get_bucket_notification_configuration(Bucket="mixed")["QueueConfigurations"]
        assert rule["QueueArn"].endswith(":known:webhook"), rule
        assert_equal(list_versions(new, "mixed"), list_versions(old, "mixed")[1:])


def test_verification_of_bytes_finds_other_data_under_the_same_etag():
    with Minio() as old, Server(1) as new:
        migration = Migration(old, new)
        old.client().create_bucket(Bucket="plain")
        old.client().put_object(Bucket="plain", Key="key", Body=b"good")
        migration.migrate()
        ((_, _, modified, _, etag),) = list_versions(new, "plain")
        new.client().delete_object(Bucket="plain", Key="key")
        source = {"replication-request": "true", "mtime": modified.isoformat(), "etag": etag.strip('"')}
        headers = {f"x-minio-source-{name}": value for name, value in source.items()}
        assert_equal(new.signed_request("PUT", "/plain/key", b"evil", headers, "versionId=null")[0], 200)
        migration.migrate()
        assert_found(migration.migrate("--verify-bytes", code=1)[1], "plain/key", "other data")


def test_ldap_policies_and_access_keys_carry_over(tmp_path):
    with LdapServer(tmp_path / "ldap") as ldap:
        settings = ldap.settings(SERVER_ADDR=f"127.0.0.1:{ldap.port}", SERVER_INSECURE="on")
        for_minio = {name.replace("SARSEN", "MINIO"): value for name, value in settings.items()}
        del for_minio["MINIO_IDENTITY_LDAP_CHECK_INTERVAL"]
        with Minio(variables=for_minio) as old, Server(1, variables=settings) as new:
            migration = Migration(old, new)
            bucket = old.bucket()
            migration("idp", "ldap", "policy", "attach", "old", "readwrite", "--user", ANN)
            migration("idp", "ldap", "policy", "attach", "old", "writeonly", "--group", STAFF)
            key = ("--access-key", "bob-key", "--secret-key", SECRET)
            migration("idp", "ldap", "accesskey", "create", "old", "bob", *key)
            assert_equal(without_rights(migration.migrate(ADD_IMPLIED)[1]), [])
            ann, bob = new.client(**ldap_login(new, "ann")), new.client(SECRET, "bob-key")
            ann.list_objects_v2(Bucket=bucket)
            assert_error("AccessDenied", bob.list_objects_v2, Bucket=bucket)
            new.client().create_bucket(Bucket="scratch")
            bob.put_object(Bucket="scratch", Key="key")

            migration("idp", "ldap", "policy", "detach", "old", "readwrite", "--user", ANN)
            assert_equal(migration.migrate()[0]["settingsChanged"], 1)
            assert_error("AccessDenied", ann.list_objects_v2, Bucket=bucket)


def test_rejected_restrictions_leave_no_wider_access(tmp_path):
    def policy(*statements):
        return json.dumps({"Version": "2012-10-17", "Statement": statements})

    def create_policy(alias, name, *statements):
        (tmp_path / name).write_text(policy(*statements))
        migration("admin", "policy", "create", alias, name, str(tmp_path / name))

    def statuses():
        """Returns the status of a GET by each user, and of an anonymous one."""
        signed = [new.signed_request("GET", "/data/key", user=user, secret=SECRET)[0] for user in users]
        return [*signed, new.raw_request("GET", "/data/key")[0]]

    read = {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::data/*"]}
    # MinIO accepts these statements, although they have no effect as written.
    bad_allow = {**read, "Action": ["admin:ServerInfo"]}
    bad_deny = {"Effect": "Deny", "Action": ["s3:HeadBucket"], "Resource": ["arn:aws:s3:::data"]}
    users = {"narrowed": ["narrow"], "denied": ["readonly", "deny"], "other": ["readonly", "narrow"]}
    with Minio() as old, Server(1) as new:
        migration, s3 = Migration(old, new), old.client()
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="key")
        s3.put_bucket_policy(Bucket="data", Policy=policy({**read, "Principal": "*"}))
        for name in "narrow", "deny":
            create_policy("old", name, read)
        for user, policies in users.items():
            migration("admin", "user", "add", "old", user, SECRET)
            migration("admin", "policy", "attach", "old", *policies, "--user", user)
        migration.migrate(ADD_IMPLIED)
        assert_equal(statuses(), [200, 200, 200, 200])

        s3.put_bucket_policy(Bucket="data", Policy=policy({**bad_deny, "Principal": "*"}))
        create_policy("old", "narrow", bad_allow)
        create_policy("old", "deny", bad_deny)
        _, findings = migration.migrate(code=1)
        assert_found(findings, "policy narrow", "grants nothing")
        assert_found(findings, "policy deny", "denies everything")
        assert_found(findings, "policy of bucket data", "does not carry over")
        assert_equal(statuses(), [403, 403, 200, 403])

        s3.delete_bucket_policy(Bucket="data")
        for name in "narrow", "deny":
            create_policy("new", name, read)
        migration.migrate()
        assert_equal(statuses(), [200, 200, 200, 403])
