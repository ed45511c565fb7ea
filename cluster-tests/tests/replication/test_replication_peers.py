"""Replication with the real `mc`, MinIO and SeaweedFS. `scripts/soak replication` installs them."""

import json
import shutil
import subprocess
import time

import pytest

from harness import MIB, PASSWORD, SECRET, START_SECONDS, USER, Server, body, free_port, wait_until
from harness.foreign import replication_user
from harness.minio import NEEDS_MINIO, Minio, find_program
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.object_lock import in_days, lock_params, locked_bucket, put_version
from harness.replication import (
    add_rule,
    change_samples,
    describe,
    listing,
    remote_url,
    set_hold,
    set_tags,
    site_client,
    status_of,
    totals,
    wait_equal,
    wait_for_status,
    wait_idle,
    write_samples,
)
from harness.s3 import get_tags, set_versioning, versioned_bucket

pytestmark = NEEDS_MINIO
MC = find_program("mc")
SSE_S3 = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}


class Seaweed(Server):
    """SeaweedFS: an S3 server with versioning that knows nothing of MinIO's protocol."""

    def start(self):
        identity = {"name": USER, "credentials": [{"accessKey": USER, "secretKey": PASSWORD}], "actions": ["Admin"]}
        (config := self.home / "s3.json").write_text(json.dumps({"identities": [identity]}))
        names = "master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc s3.port.grpc"
        ports = [f"-{name}={free_port()}" for name in names.split()]
        options = ["-ip=127.0.0.1", "-master.volumeSizeLimitMB=64", "-volume.max=64", "-s3.port.iceberg=0"]
        command = ["weed", "server", f"-dir={self.drives[0]}", "-s3", f"-s3.port={self.port}", f"-s3.config={config}"]
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen([*command, *ports, *options], stdout=log, stderr=log, cwd=self.home)
        wait_until("SeaweedFS is ready", self.is_ready, START_SECONDS)
        return self

    def is_ready(self):
        assert self.process.poll() is None, self.log.read_text()[-2000:]
        try:
            return self.signed_request("GET", "/")[0] == 200
        except OSError:
            return False

    def check_log(self):
        """Its log is not under test."""


@pytest.fixture(scope="module")
def minio():
    with Minio(kms=True) as server:
        yield server


@pytest.fixture
def sites(server, minio):
    return [(site.client(), locked_bucket(site)) for site in (server, minio)]


def test_versions_changes_and_deletions_reach_minio(server, minio, sites):
    (s3, bucket), (_, replica) = sites
    put_version(s3, bucket, "existing")
    add_rule(server, bucket, minio, replica, program=MC)
    samples = write_samples(s3, bucket)
    wait_equal(*sites)
    change_samples(s3, samples)
    wait_equal(*sites)
    site_client(server, MC)("replicate", "resync", "start", f"site/{bucket}", "--remote-bucket", arn_of(server, bucket))
    assert [scan["resyncStatus"] for scan in wait_idle(server, bucket)] == ["Completed"]
    wait_equal(*sites)
    assert totals(server, bucket)["failed"]["totals"]["count"] == 0


def test_two_way_replication_with_minio_converges(server, minio, sites):
    (s3, bucket), (remote, replica) = sites
    add_rule(server, bucket, minio, replica, program=MC)
    for client, name in sites:
        client.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration=SSE_S3)
    # The built-in client configures MinIO, and MinIO's client configures Sarsen.
    add_rule(minio, replica, server, bucket)
    ours, theirs = [put_version(client, name, "shared", name.encode()) for client, name in sites]
    for client, name in sites * 2:
        put_version(client, name, "shared", body(1, 300_000))
        client.delete_object(Bucket=name, Key="shared")
    wait_equal(*sites)
    set_tags(s3, {**theirs, "Bucket": bucket}, by="sarsen")
    set_tags(remote, {**ours, "Bucket": replica}, by="minio")
    wait_equal(*sites)
    assert [get_tags(s3, bucket, "shared", VersionId=it["VersionId"])["by"] for it in (ours, theirs)] == [
        "minio",
        "sarsen",
    ]
    set_hold(s3, ours, "ON")
    remote.delete_object(**theirs)
    wait_until("the version is deleted", lambda: len(listing(s3, bucket)[0]) == 5, 120)
    wait_equal(*sites)
    wait_for_status(s3, ours, "COMPLETED")
    assert server.address in site_client(minio)("replicate", "status", f"site/{replica}")


def test_minio_without_a_key_server_gets_plaintext_unless_the_bucket_requires_encryption(server):
    with Minio() as minio:
        sites = [(site.client(), locked_bucket(site)) for site in (server, minio)]
        (s3, bucket), (_, replica) = sites
        add_rule(server, bucket, minio, replica)
        version = put_version(s3, bucket, data=body(1, 2 * MIB))
        wait_for_status(s3, version, "COMPLETED")
        set_tags(s3, version, a="b")
        wait_for_status(s3, version, "COMPLETED")
        wait_equal(*sites, view=listing)
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=SSE_S3)
        wait_for_status(s3, put_version(s3, bucket), "FAILED")


def test_deleting_a_null_version_keeps_the_one_that_minio_had(server, minio):
    sites = [(site.client(), site.bucket()) for site in (server, minio)]
    for client, name in sites:
        client.put_object(Bucket=name, Key="k", Body=client.meta.endpoint_url.encode())
        set_versioning(client, name, "Enabled")
        # HEAD reports times in seconds.
        time.sleep(1)
    (s3, bucket), (remote, replica) = sites
    add_rule(server, bucket, minio, replica)
    wait_for_status(s3, null := {"Bucket": bucket, "Key": "k", "VersionId": "null"}, "FAILED")
    s3.delete_object(**null)
    wait_idle(server, bucket)
    assert remote.get_object(Bucket=replica, Key="k")["Body"].read() == minio.endpoint.encode()


def test_key_with_a_leading_slash_does_not_replace_another_on_minio(server, minio, sites):
    (s3, bucket), (remote, replica) = sites
    add_rule(server, bucket, minio, replica)
    for key, status in ("doc", "COMPLETED"), ("/doc", "FAILED"):
        version = {"Bucket": bucket, "Key": key}
        version["VersionId"] = s3.put_object(**version, Body=key.encode())["VersionId"]
        wait_for_status(s3, version, status)
    s3.delete_object(**version)
    wait_idle(server, bucket)
    assert remote.get_object(Bucket=replica, Key="doc")["Body"].read() == b"doc"


def test_tags_and_locks_reach_minio_with_its_documented_policy(server):
    with Minio() as minio:
        (s3, bucket), (remote, replica) = [(site.client(), locked_bucket(site)) for site in (server, minio)]
        url = remote_url(minio, replica, replication_user(minio), SECRET)
        site_client(server)("replicate", "add", f"site/{bucket}", "--remote-bucket", url)
        version = put_version(s3, bucket, Tagging="a=b", **lock_params("GOVERNANCE"))
        for change in (
            lambda: set_hold(s3, version, "ON"),
            lambda: set_tags(s3, version, c="d"),
            lambda: s3.put_object_retention(**version, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": in_days(9)}),
            lambda: set_hold(s3, version, "OFF"),
        ):
            wait_idle(server, bucket)
            change()
            wait_until("the change has arrived", lambda: status_of(s3, version) == "COMPLETED")
            (ours,), (theirs,) = describe(s3, bucket)[2].values(), describe(remote, replica)[2].values()
            assert theirs == ours | {"ServerSideEncryption": None}


def arn_of(server, bucket):
    return site_client(server, MC).records("replicate", "ls", f"site/{bucket}")[0]["rule"]["Destination"]["Bucket"]


def test_mc_manages_rules_and_targets(server, minio, sites):
    (s3, bucket), (_, replica) = sites
    mc, own, path = site_client(server, MC), site_client(server), f"site/{bucket}"
    add_rule(server, bucket, minio, replica, "--id=all", "--priority=1", program=MC)
    flags = ["--id=some", "--priority=2", "--tags=a=b&c=d", "--replicate=delete", "--storage-class=STANDARD"]
    add_rule(server, f"{bucket}/logs", minio, locked_bucket(minio), *flags, program=MC)
    exported = mc("replicate", "export", path)
    assert json.loads(exported) == json.loads(own("replicate", "export", path))
    own("replicate", "import", path, stdin=exported.encode())
    mc("replicate", "import", path, stdin=exported.encode())
    assert mc("replicate", "export", path) == exported
    assert f"{minio.address}/{replica}" in mc("replicate", "ls", path)

    mc("replicate", "update", path, "--id=all", "--remote-bucket", remote_url(minio, replica), "--bandwidth=5M")
    version = put_version(s3, bucket)
    wait_for_status(s3, version, "COMPLETED")
    (status,) = mc.records("replicate", "status", path)
    stats = status["replicationstats"]["currStats"]["Stats"][arn_of(server, bucket)]
    assert (stats["completedReplicationSize"], stats["limitInBits"]) == (4, 5_000_000)
    assert "online" in mc("replicate", "status", path)
    assert server.address in mc("replicate", "status", "--nodes", path)
    assert "Completed" in mc("replicate", "resync", "status", path)
    assert [it["versionId"] for it in mc.records("replicate", "backlog", "--full", "-v", path)] == [
        version["VersionId"]
    ]
    assert mc.records("replicate", "backlog", path) == []
    mc("replicate", "rm", path, "--id=some")
    assert len(mc.records("replicate", "status", path)[0]["remoteTargets"]) == 1
    mc("replicate", "rm", path, "--all", "--force")
    own.assert_fails("no replication rules", "replicate", "ls", path)


@pytest.mark.skipif(not shutil.which("weed"), reason="needs SeaweedFS in PATH")
def test_plain_s3_receives_each_version_once_and_in_order(server):
    s3, mc = server.client(), site_client(server)
    with Seaweed(1) as seaweed:
        remote, bucket = seaweed.client(), server.bucket()
        replica = versioned_bucket(seaweed, remote)

        def history(client, name):
            objects, markers = listing(client, name)
            read = [(key, client.get_object(Bucket=name, Key=key, VersionId=id)) for key, id, *_ in objects]
            return [(key, found["Body"].read()) for key, found in read], [(it[0], it[3]) for it in markers]

        s3.put_object(Bucket=bucket, Key="k", Body=b"unversioned")
        set_versioning(s3, bucket, "Enabled")
        versions = [put_version(s3, bucket, "k", b"%d" % number) for number in range(20)]
        s3.delete_object(Bucket=bucket, Key="k")
        add_rule(server, bucket, seaweed, replica)
        versions += [put_version(s3, bucket, "k", b"%d" % number) for number in range(20, 40)]
        # The restart repeats the entries that were being delivered.
        server.kill()
        server.start()
        upload = create_upload(s3, bucket, "parts")
        complete_upload(
            s3, bucket, "parts", upload, upload_parts(s3, bucket, "parts", upload, {1: body(1, 5 * MIB), 2: b"x"})
        )
        put_version(s3, bucket, "deleted")
        s3.delete_object(Bucket=bucket, Key="deleted")
        set_tags(s3, versions[-1], a="b")
        wait_for_status(s3, versions[-1], "COMPLETED")
        wait_idle(server, bucket)
        expected = history(s3, bucket)
        assert (history(remote, replica), get_tags(remote, replica, "k")) == (expected, {"a": "b"})

        s3.delete_object(**versions[0])
        mc("replicate", "resync", "start", f"site/{bucket}")
        assert [scan["resyncStatus"] for scan in wait_idle(server, bucket)] == ["Completed"]
        assert history(remote, replica) == expected
        assert mc.records("replicate", "status", f"site/{bucket}")[0]["remoteTargets"][0]["plainS3"]
