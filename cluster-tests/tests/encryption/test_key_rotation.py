"""Master key creation, rotation and retirement. A rewrap covers every object and changes nothing else."""

import base64
import contextlib
import http.client
import json
import pathlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

import census
from harness import KIB, MIB, SECRET, Server, assert_equal, assert_error, body, sign, wait_until
from harness.cli import client
from harness.cluster.lab import Lab
from harness.cluster.state import run_state_command
from harness.encryption import (
    CANARY,
    assert_not_on_disk,
    decrypt_objects,
    open_drives,
    parse_sections,
    random_key_versions,
    start_without_master_key,
)
from harness.iam import admin, new_user
from harness.key_protocols import Kes
from harness.key_rotation import (
    ALIAS,
    finish_rewrap,
    job_counts,
    job_status,
    json_request,
    keyrotate,
    restart,
    run_batch,
    start_batch,
    static_keys,
)
from harness.kms import Node
from harness.monitoring import start_webhook

# The number of objects that a job processes concurrently.
JOB_CONCURRENCY = 16


def rewrap(mc):
    return job_counts(mc.records("admin", "kms", "rewrap", ALIAS)[0]["metric"])


def bucket_snapshot(s3, bucket):
    """Returns the client-visible state of a bucket."""
    listed = s3.list_object_versions(Bucket=bucket)
    versions = [
        s3.get_object(Bucket=bucket, Key=item["Key"], VersionId=item["VersionId"], ChecksumMode="ENABLED")
        for item in listed["Versions"]
    ]
    return (
        listed["Versions"],
        listed["DeleteMarkers"],
        [item | {"Body": item["Body"].read(), "ResponseMetadata": None} for item in versions],
    )


def test_objects_are_encrypted_by_default():
    secret, data = b"s" * 32, CANARY * 30_000
    with Server(variables={"SARSEN_CLUSTER_SECRET": secret.hex()}) as server:
        s3, bucket, mc = server.client(), server.bucket(), client(server)
        assert_equal("A key server is safer" in mc("admin", "info", ALIAS), True, "admin info recommends a key server")
        s3.put_object(Bucket=bucket, Key="before", Body=data)
        assert_equal(rewrap(mc), (0, 0, {"built-in/sarsen-default": 1}), "rewrap counts before any rotation")
        slow, path = http.client.HTTPConnection(server.address), f"/{bucket}/after"
        slow.request(
            "PUT", path, headers=sign("PUT", server.address, path, "", {"content-length": str(len(CANARY))}, CANARY)
        )
        mc("admin", "kms", "key", "status", ALIAS)
        mc("admin", "kms", "key", "rotate", ALIAS)
        # This write started before the rotation and finishes after it.
        slow.send(CANARY)
        assert_equal(slow.getresponse().status, 200, "status of a PUT that spans the rotation")
        assert_equal(rewrap(mc), (1, 0, {"built-in/sarsen-default": 2}), "rewrap counts after a rotation")
        assert_equal(
            int(pathlib.Path(f"/proc/{server.process.pid}/coredump_filter").read_text(), 16),
            0,
            "coredump_filter of the server process",
        )
        server.stop()
        assert_not_on_disk(server, CANARY, secret)
        [version] = random_key_versions(server.drives[0], secret)
        assert_not_on_disk(server, version, ",".join(map(str, version)).encode())
        found = decrypt_objects(server, version)
        assert_equal(
            {name: data for name, (data, _) in found.items()}, {"before": data, "after": CANARY}, "decrypted objects"
        )


@pytest.mark.parametrize("change", ["rewrap", "overwrite", "create"])
def test_keys_derived_from_the_cluster_secret_do_not_open_objects_under_a_new_version(change):
    secret = b"s" * 32
    derived = census.derive_key("sarsen 2026-12-24 keyring v1", secret)
    with Server(variables={"SARSEN_CLUSTER_SECRET": secret.hex()}) as server:
        s3, params = server.client(), {"Bucket": server.bucket(), "Key": "object"}
        s3.put_object(**params, Body=CANARY)
        server.stop()
        assert_equal(
            decrypt_objects(server, derived)["object"][0],
            CANARY,
            "object decrypted with the key derived from the cluster secret",
        )

        server.start()
        if change == "create":
            json_request(server, "POST", "kms/v1/key/create", "key-id=new")
            s3.put_object(**params, Body=CANARY, ServerSideEncryption="aws:kms", SSEKMSKeyId="new")
        else:
            json_request(server, "POST", "kms/v1/key/rotate")
            assert_equal(
                s3.get_object(**params)["Body"].read(),
                CANARY,
                "content of an object encrypted with the old key version",
            )
            if change == "rewrap":
                assert_equal(finish_rewrap(server)[:2], (1, 0), "rewrapped and failed object counts")
            else:
                s3.put_object(**params, Body=CANARY)
        server.stop()
        with pytest.raises(ValueError, match="MAC check failed"):
            decrypt_objects(server, derived)
        [version] = random_key_versions(server.drives[0], secret)
        assert_equal(
            decrypt_objects(server, version)["object"][0], CANARY, "object decrypted with the random key version"
        )


def test_restore_on_a_node_that_missed_a_rotation_loses_no_key_version():
    with Lab(3, 1) as lab:
        stale, *others = lab.start().nodes
        lab.wait_healed()
        bucket, backup = stale.bucket(), stale.home / "backup"
        stale.s3.put_object(Bucket=bucket, Key="old", Body=CANARY)
        run_state_command(stale, "backup", stale.address, backup)
        stale.stop()
        json_request(others[0], "POST", "kms/v1/key/rotate")
        json_request(others[0], "POST", "kms/v1/key/create", "key-id=newer")
        retrying = others[0].client(retries={"max_attempts": 10, "mode": "standard"})
        retrying.put_object(Bucket=bucket, Key="rotated", Body=CANARY)
        retrying.put_object(
            Bucket=bucket, Key="named", Body=CANARY, ServerSideEncryption="aws:kms", SSEKMSKeyId="newer"
        )
        for node in others:
            node.stop()

        run_state_command(stale, "restore", backup)
        stale.spawn()
        wait_until("the restored node has started", lambda: stale.log.read_text().count("S3 API: ready") == 2, 60)
        lab.start(*others)
        stale.wait()
        reader = stale.client(retries={"max_attempts": 10, "mode": "standard"})
        for key in ("old", "rotated", "named"):
            assert_equal(reader.get_object(Bucket=bucket, Key=key)["Body"].read(), CANARY, key)
        assert "reinstated built-in master key versions" in "".join(node.log.read_text() for node in others)
        json_request(stale, "POST", "kms/v1/key/rotate", "key-id=newer")


def test_rewrap_frees_old_keys_and_changes_nothing_else():
    with Server() as server:
        s3, bucket, mc = server.client(), server.bucket(), client(server)
        s3.put_object(Bucket=bucket, Key="k", Body=b"the null version")
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        for size in (0, 100 * KIB, 2 * MIB + 1):
            s3.put_object(Bucket=bucket, Key="k", Body=body("rewrap", size), Metadata={"a": "b"}, Tagging="c=d")
        s3.delete_object(Bucket=bucket, Key="k")
        upload = {"Bucket": bucket, "Key": "parts"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        part = s3.upload_part(PartNumber=1, Body=body("part", MIB), **upload)
        restart(server, static_keys(1))
        assert_equal(rewrap(mc), (5, 0, {"static/mine": 5}), "rewrap counts for four versions and an open upload")
        s3.complete_multipart_upload(MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}, **upload)
        before = bucket_snapshot(s3, bucket)
        assert_equal(rewrap(mc), (0, 0, {"static/mine": 5}), "rewrap counts after completing the upload")
        mc.assert_fails("SARSEN_KMS_SECRET_KEY", "admin", "kms", "key", "rotate", ALIAS)
        server.stop()
        server.variables = static_keys(2)
        start_without_master_key(server, "SARSEN_KMS_SECRET_KEY has only static/mine#")
        assert_error("KMS.InvalidCiphertextException", s3.get_object, Bucket=bucket, Key="parts")
        mc.assert_fails("keep the old keys", "admin", "kms", "rewrap", ALIAS)
        restart(server, static_keys(2, 1))
        assert_equal(rewrap(mc), (5, 0, {"static/mine": 5}), "rewrap counts with both key versions configured")
        restart(server, static_keys(2))
        assert_equal(bucket_snapshot(s3, bucket), before, "bucket contents after the old key version was removed")


@pytest.mark.slow
def test_rewrap_resumes_after_a_kill_and_yields_to_writers():
    names = [f"{number:04}" for number in range(2500)]
    with Server(variables=static_keys(1)) as server, ThreadPoolExecutor(8) as pool:
        bucket = server.bucket()

        def put(name):
            assert_equal(server.signed_request("PUT", f"/{bucket}/{name}", name.encode())[0], 200, name)

        def get(name):
            assert_equal(server.signed_request("GET", f"/{bucket}/{name}")[2], name.encode(), name)

        def overwrite(name):
            while not stop.is_set():
                put(name)
                get(name)

        list(pool.map(put, names))
        restart(server, static_keys(2, 1))
        job_id = json_request(server, "POST", "admin/v3/kms/rewrap")["id"]
        wait_until("the job makes progress", lambda: job_status(server, job_id)["rotation"]["objects"] > 0, 120)
        server.kill()
        server.start()
        stop = threading.Event()
        writers = pool.map(overwrite, names[-2:])
        try:
            wait_until("the rewrap job completes", lambda: job_status(server, job_id)["complete"], 120)
        finally:
            stop.set()
        list(writers)
        assert_equal(
            job_counts(job_status(server, job_id))[1:],
            (0, {"static/mine": len(names)}),
            "failed objects and objects per key after the resumed job",
        )
        restart(server, static_keys(2))
        list(pool.map(get, names))


def test_batch_job_rewraps_only_matching_objects():
    with Server() as server:
        s3, bucket, mc = server.client(), server.bucket(), client(server)
        objects = {
            "in/meant": ("image/png", "name=picked"),
            "in/type": ("text/plain", "name=picked"),
            "in/tag": ("image/png", "name=other"),
            "out": ("image/png", "name=picked"),
        }
        for name, (kind, tags) in objects.items():
            s3.put_object(Bucket=bucket, Key=name, Body=name.encode(), ContentType=kind, Tagging=tags)
        definition = f"""keyrotate:
  apiVersion: v1
  bucket: {bucket}
  prefix: in/
  encryption:
    type: sse-kms
    key: tenant
  flags:
    filter:
      newerThan: "7d"
      tags:
        - key: "name"
          value: "pick*"
      metadata:
        - key: "Content-Type"
          value: "image/*"
    retry:
      attempts: 10"""

        def run(text):
            (mc.home / "job.yaml").write_text(text)
            name = mc.records("batch", "start", ALIAS, "job.yaml")[0]["result"]["id"]
            assert_equal(
                (mc("batch", "describe", ALIAS, name), name in mc("batch", "list", ALIAS)),
                (text, True),
                "job description and listing",
            )
            return job_counts(mc.records("batch", "status", ALIAS, name)[0]["metric"])[:2]

        mc.assert_fails("master key does not exist", "batch", "start", ALIAS, "/dev/stdin", stdin=definition.encode())
        mc.assert_fails(
            "replicate and expire are not supported",
            "batch",
            "start",
            ALIAS,
            "/dev/stdin",
            stdin=b"expire: {apiVersion: v1}",
        )
        mc.assert_fails("does not exist", "batch", "cancel", ALIAS, "keyrotate-1")
        mc("admin", "kms", "key", "create", ALIAS, "tenant")
        assert_equal(run(definition), (1, 0), "rewrapped and failed object counts")
        for name in objects:
            got = s3.get_object(Bucket=bucket, Key=name)
            assert_equal(
                (got["Body"].read().decode(), got.get("SSEKMSKeyId")),
                (name, "arn:aws:kms:tenant" if name == "in/meant" else None),
            )
        assert_equal(
            run(mc("batch", "generate", ALIAS, "keyrotate").replace("BUCKET", bucket)),
            (4, 0),
            "rewrapped and failed object counts for the generated template",
        )
        webhook, endpoint = start_webhook()
        webhook.accepting = True
        (mc.home / "job.yaml").write_text(
            f"{definition}\n    notify:\n      endpoint: {endpoint}\n      token: Bearer hush"
        )
        name = mc.records("batch", "start", ALIAS, "job.yaml")[0]["result"]["id"]
        wait_until("the completion is notified", lambda: webhook.records)
        assert_equal(
            [(token, event["jobID"], event["complete"]) for token, event in webhook.records],
            [("Bearer hush", name, True)],
            "completion notification",
        )
        assert_equal(
            "hush" in mc("batch", "describe", ALIAS, name), False, "batch describe shows the notification token"
        )


def put_under(s3, bucket, name, key, **kwargs):
    s3.put_object(
        Bucket=bucket, Key=name, Body=name.encode(), ServerSideEncryption="aws:kms", SSEKMSKeyId=key, **kwargs
    )


def master_keys(s3, bucket):
    """Returns each object's master key in key order, and checks that its content is its name."""
    found = []
    for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]:
        got = s3.get_object(Bucket=bucket, Key=entry["Key"])
        assert_equal(got["Body"].read().decode(), entry["Key"], "object content")
        found.append(got["SSEKMSKeyId"].removeprefix("arn:aws:kms:"))
    return found


def context_of(envelope):
    rest = envelope[122:]
    for _ in range(3):
        rest = rest[4 + int.from_bytes(rest[:4], "little") :]
    return rest.decode()


def test_batch_job_picks_by_master_key_and_sets_the_context():
    before, after = (base64.b64encode(json.dumps({"when": when}).encode()).decode() for when in ("before", "after"))
    with Server() as server:
        s3, bucket = server.client(), server.bucket()
        for key in ("a", "ab", "b", "new"):
            admin(server).kms_key_create(key)
        for key in ("a", "ab", "b"):
            put_under(s3, bucket, key, key, SSEKMSEncryptionContext=before)
        assert_equal(
            (run_batch(server, bucket, "new", kmskey="a"), master_keys(s3, bucket)),
            (1, ["new", "ab", "b"]),
            "result of filtering by key name",
        )
        assert_equal(
            (run_batch(server, bucket, "new", after, kmskeyid="arn:aws:kms:b"), master_keys(s3, bucket)),
            (1, ["new", "ab", "new"]),
            "result of filtering by key ARN",
        )
        server.stop()
        # No API returns the context, so read it from the end of the envelope's label.
        records = [record for record in open_drives(server)[0].records.values() if 8 in parse_sections(record.metadata)]
        found = {
            record.record_key[9:].partition(b"\0")[0].decode(): context_of(parse_sections(record.metadata)[8])
            for record in records
        }
        assert_equal(found, {"a": "", "ab": before, "b": after}, "encryption contexts on disk")


def test_batch_job_rejects_an_invalid_context(server):
    s3, bucket = server.client(), server.bucket()
    for context in ("not base64", base64.b64encode(b"no JSON").decode(), base64.b64encode(b'{"a":1}').decode()):
        assert_error(
            "InvalidArgument",
            s3.put_object,
            Bucket=bucket,
            Key="k",
            ServerSideEncryption="aws:kms",
            SSEKMSEncryptionContext=context,
        )
        status, _, result = server.signed_request("POST", "/minio/admin/v3/start-job", keyrotate(bucket, "", context))
        assert_equal(
            (status, b"XMinioAdminInvalidArgument" in result),
            (400, True),
            f"invalid context {context} is rejected: {result}",
        )


def test_batch_job_filters_by_age():
    with Server() as server:
        s3, bucket = server.client(), server.bucket()
        for key in ("first", "a", "b", "c", "d"):
            admin(server).kms_key_create(key)
        put_under(s3, bucket, "early", "first")
        time.sleep(9)
        between = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        put_under(s3, bucket, "late", "first")
        assert_equal(
            (run_batch(server, bucket, "a", newerThan="8s"), master_keys(s3, bucket)),
            (1, ["first", "a"]),
            "result of the newerThan filter",
        )
        put_under(s3, bucket, "late", "first")
        assert_equal(
            (run_batch(server, bucket, "b", olderThan="8s"), master_keys(s3, bucket)),
            (1, ["b", "first"]),
            "result of the olderThan filter",
        )
        assert_equal(
            (run_batch(server, bucket, "c", createdAfter=between), master_keys(s3, bucket)),
            (1, ["b", "c"]),
            "result of the createdAfter filter",
        )
        assert_equal(
            (run_batch(server, bucket, "d", createdBefore=between), master_keys(s3, bucket)),
            (1, ["d", "c"]),
            "result of the createdBefore filter",
        )


class BlockingKes(Kes):
    """Fails decryption with the key `old` while `blocking` is set."""

    blocking = False

    def respond(self, request):
        if self.blocking and request.line == "POST /v1/key/decrypt/old":
            return 503, {"message": "the key store is down"}
        return super().respond(request)


def job_flags(server, name):
    return [word for word in ("complete", "failed", "cancelled") if job_status(server, name)[word]]


@contextlib.contextmanager
def cancelled_job(count):
    """Yields a job over `count` objects that was cancelled while waiting for the key server."""
    with Node(drives=1) as node, BlockingKes(node.tls) as kes:
        node.use(node.settings("MINIO_KMS_KES", kes.url, API_KEY=kes.api_key))
        node.key("create", "old")
        for number in range(count):
            put_under(node.s3, node.name, str(number), "old")
        kes.blocking = True
        node.use(node.variables)
        name = start_batch(node, node.name, "main")
        wait_until("the job is blocked on the key server", lambda: "re-wrap blocked" in node.log.read_text())
        assert_equal(job_flags(node, name), [], "job flags while blocked")
        node.mc("batch", "cancel", ALIAS, name)
        # A job that has ended can be cancelled again.
        node.mc("batch", "cancel", ALIAS, name)
        assert_equal(job_flags(node, name), ["failed", "cancelled"], "job flags after cancellation")
        yield node, kes, name


def drain(node):
    """Jobs run sequentially, so completing a new one proves that earlier ones have stopped."""
    assert_equal(run_batch(node, node.name, "main", kmskey="none"), 0, "objects rewrapped by a job that matches none")


def test_cancelled_job_stays_cancelled_after_a_restart():
    with cancelled_job(3) as (node, kes, name):
        drain(node)
        kes.blocking = False
        node.use(node.variables)
        drain(node)
        assert_equal(
            (job_flags(node, name), master_keys(node.s3, node.name)),
            (["failed", "cancelled"], ["old"] * 3),
            "job flags and master keys after a restart",
        )


def test_cancelled_job_stops_rewrapping_objects():
    with cancelled_job(60) as (node, kes, _):
        kes.blocking = False
        drain(node)
        moved = master_keys(node.s3, node.name).count("main")
        assert moved <= JOB_CONCURRENCY, f"{moved} objects got another key after the job was cancelled"


def test_policies_restrict_master_key_administration():
    with Server() as server:
        root, mc = admin(server), client(server)
        own = {"Effect": "Allow", "Action": ["kms:*"], "Resource": ["arn:minio:kms:::team-*"]}
        root.policy_add("team-keys", policy={"Version": "2012-10-17", "Statement": [own]})
        mc("alias", "set", "team", server.endpoint, new_user(server, "team-keys")[0], SECRET, "--api", "S3v4")
        root.kms_key_create("others")
        assert_equal(json.loads(root.kms_key_status("others")), {"key-id": "others"}, "key status through minio-py")
        for word in ("create", "status", "rotate"):
            mc("admin", "kms", "key", word, "team", "team-a")
            mc.assert_fails("Access Denied", "admin", "kms", "key", word, "team", "others")
        mc.assert_fails("Access Denied", "admin", "kms", "key", "rotate", "team")
        mc.assert_fails("A master key with this name already exists", "admin", "kms", "key", "create", "team", "team-a")
        mc.assert_fails("letters, digits", "admin", "kms", "key", "create", "team", "team-/../others")
        mc.assert_fails("does not exist", "admin", "kms", "key", "status", "team", "team-b")
        assert_equal(
            mc("admin", "kms", "key", "list", "team").split(), ["team-a"], "keys listed for the restricted user"
        )
        assert_equal(
            mc("admin", "kms", "key", "list", ALIAS).split(),
            ["others", "sarsen-default", "team-a"],
            "keys listed for root",
        )
        banned = {"StringEquals": {"s3:x-amz-server-side-encryption-aws-kms-key-id": "arn:aws:kms:others"}}
        root.policy_add(
            "not-others",
            policy={
                "Version": "2012-10-17",
                "Statement": [
                    {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
                    {"Effect": "Deny", "Action": "s3:PutObject", "Resource": "*", "Condition": banned},
                ],
            },
        )
        s3, params = (
            server.client(SECRET, new_user(server, "not-others")[0]),
            {"Bucket": server.bucket(), "Key": "k", "ServerSideEncryption": "aws:kms"},
        )
        s3.put_object(SSEKMSKeyId="team-a", **params)
        for spelling in ("others", "arn:aws:kms:others"):
            assert_error("AccessDenied", s3.put_object, SSEKMSKeyId=spelling, **params)


def test_policies_restrict_a_tenant_to_its_master_keys():
    with Server() as server:
        root, owner, bucket = admin(server), server.client(), server.bucket()

        def user(name, denial):
            statements = [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}, {"Effect": "Deny", **denial}]
            root.policy_add(name, policy={"Version": "2012-10-17", "Statement": statements})
            return server.client(SECRET, new_user(server, name)[0])

        def encrypted_with(key):
            return {"Bucket": bucket, "Key": key, "ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}

        for key in ("tenant-a", "tenant-b"):
            root.kms_key_create(key)
            owner.put_object(Body=key.encode(), **encrypted_with(key))
        tenant = user(
            "a", {"Action": ["kms:GenerateDataKey", "kms:Decrypt"], "NotResource": "arn:minio:kms:::tenant-a*"}
        )
        foreign = {"Bucket": bucket, "Key": "tenant-b"}
        upload = {"UploadId": owner.create_multipart_upload(**encrypted_with("tenant-b"))["UploadId"], **foreign}
        default = {
            "Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "tenant-b"}}]
        }
        assert_error("403", tenant.head_object, **foreign)
        for call, params in [
            (tenant.get_object, foreign),
            (tenant.copy_object, {"CopySource": foreign, **encrypted_with("tenant-a")}),
            (tenant.put_object, encrypted_with("tenant-b")),
            (tenant.put_object, {**encrypted_with("tenant-b"), "SSEKMSKeyId": "arn:aws:kms:tenant-b"}),
            (tenant.put_object, {"ServerSideEncryption": "aws:kms", **foreign}),
            (tenant.put_object, encrypted_with("there-is-none")),
            (tenant.create_multipart_upload, encrypted_with("tenant-b")),
            (tenant.upload_part, {"PartNumber": 1, **upload}),
            (tenant.put_bucket_encryption, {"Bucket": bucket, "ServerSideEncryptionConfiguration": default}),
        ]:
            assert_error("AccessDenied", call, **params)
        tenant.put_object(Bucket=bucket, Key="sse-s3", Body=b"own")
        tenant.copy_object(CopySource={"Bucket": bucket, "Key": "sse-s3"}, **encrypted_with("tenant-a"))
        assert_equal(
            tenant.get_object(Bucket=bucket, Key="tenant-a")["Body"].read(),
            b"own",
            "content of an object encrypted with the tenant's key",
        )
        owner.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=default)
        assert_error("AccessDenied", tenant.put_object, Bucket=bucket, Key="by-default")

        writer = user("writer", {"Action": "kms:Decrypt", "Resource": "arn:minio:kms:::*"})
        part = {"PartNumber": 1, "ETag": owner.upload_part(PartNumber=1, Body=b"other", **upload)["ETag"]}
        assert_error("AccessDenied", writer.upload_part, PartNumber=2, Body=b"part", **upload)
        assert_error("AccessDenied", writer.list_parts, **upload)
        assert_error("AccessDenied", writer.complete_multipart_upload, MultipartUpload={"Parts": [part]}, **upload)
        owner.complete_multipart_upload(MultipartUpload={"Parts": [part]}, **upload)
        writer.put_object(Body=b"part", **encrypted_with("tenant-b"))
        assert_error("AccessDenied", writer.get_object, **foreign)
        assert_equal(owner.get_object(**foreign)["Body"].read(), b"part", "object written without decrypt permission")
