"""Bucket replication between two Sarsen servers."""

import json
import shutil
import time

import pytest

from harness import KIB, PASSWORD, SECRET, Server, assert_error, body, free_port, wait_until
from harness.advisor import wait_for_findings
from harness.cluster.event_faults import EventFaults, WebhookConsumer
from harness.encryption import connect, new_tls_server, sse_c_params
from harness.events import Receiver
from harness.foreign import Foreign, at
from harness.iam import new_policy, new_user, statement
from harness.lifecycle import EXPIRY_SECONDS, PAST, SHORT_DAY, put_rules, rule
from harness.metrics import MetricsPage
from harness.object_lock import in_days, lock_params, locked_bucket, put_version
from harness.replication import (
    REPLICATION_SECONDS,
    SiteConsumer,
    add_rule,
    change_samples,
    listing,
    reject_null_version,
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
from harness.s3 import get_tags, list_keys, set_versioning, versioned_bucket

QUEUE_LIMIT = 30


@pytest.fixture(scope="module")
def source():
    variables = {"SARSEN_REPLICATION_QUEUE_LIMIT": str(QUEUE_LIMIT), "SARSEN_PROMETHEUS_AUTH_TYPE": "public"}
    with Server(1, variables={**variables, **SHORT_DAY}) as server:
        yield server


@pytest.fixture(scope="module")
def target():
    with Server(1) as server:
        yield server


@pytest.fixture
def sites(source, target):
    """A client and a new bucket with object lock for each server."""
    yield [(server.client(), locked_bucket(server)) for server in (source, target)]
    if target.process.poll() is not None:
        target.start()


def test_versions_changes_and_deletions_reach_the_target(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    add_rule(source, bucket, target, replica)
    assert (
        s3.put_object(Bucket=bucket, Key="k")["ResponseMetadata"]["HTTPHeaders"]["x-amz-replication-status"]
        == "PENDING"
    )
    samples = write_samples(s3, bucket)
    wait_equal(*sites)
    wait_for_status(s3, samples["tagged"], "COMPLETED")
    assert status_of(remote, {**samples["tagged"], "Bucket": replica}) == "REPLICA"

    # The target learns of the lifted legal hold only after its version was deleted at the source.
    target.kill()
    change_samples(s3, samples)
    assert status_of(s3, samples["tagged"]) == "PENDING"
    target.start()
    wait_equal(*sites)
    wait_for_status(s3, samples["tagged"], "COMPLETED")


def test_filters_and_options_limit_what_is_replicated(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    other, mc = locked_bucket(target), site_client(source)
    before = put_version(s3, bucket, "logs/before")
    add_rule(source, f"{bucket}/logs/", target, replica, "--id=logs", "--replicate=")
    add_rule(source, bucket, target, other, "--id=tagged", "--tags=copy=yes", "--storage-class=REDUCED_REDUNDANCY")
    logged, unmatched = put_version(s3, bucket, "logs/after"), put_version(s3, bucket, "other")
    wait_for_status(s3, logged, "COMPLETED")
    assert [status_of(s3, version) for version in (before, unmatched)] == [None, None]
    s3.delete_object(Bucket=bucket, Key="logs/after")
    s3.delete_object(**logged)
    set_tags(s3, unmatched, copy="yes")
    wait_idle(source, bucket)
    assert [list_keys(remote, name) for name in (replica, other)] == [["logs/after"], ["other"]]
    assert remote.head_object(Bucket=other, Key="other")["StorageClass"] == "REDUCED_REDUNDANCY"

    exported = mc("replicate", "export", f"site/{bucket}")
    mc("replicate", "update", f"site/{bucket}", "--id=logs", "--replicate=existing-objects")
    wait_for_status(s3, before, "COMPLETED")
    # The case of keys does not matter.
    mc("replicate", "import", f"site/{bucket}", stdin=exported.replace('"Filter"', '"filter"').encode())
    assert [record["rule"] for record in mc.records("replicate", "ls", f"site/{bucket}")] == json.loads(exported)[
        "Rules"
    ]
    mc("replicate", "rm", f"site/{bucket}", "--id=tagged")
    (status,) = mc.records("replicate", "status", f"site/{bucket}")
    assert [remote["targetbucket"] for remote in status["remoteTargets"]] == [replica]
    assert PASSWORD not in json.dumps(status)
    mc("replicate", "rm", f"site/{bucket}", "--all", "--force")
    assert status_of(s3, put_version(s3, bucket, "logs/last")) is None


def test_two_way_replication_converges_and_sends_nothing_back(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    add_rule(source, bucket, target, replica)
    add_rule(target, replica, source, bucket)
    written = [put_version(client, name, "shared", bytes([number])) for number in range(3) for client, name in sites]
    wait_equal(*sites)
    for server, name in ((source, bucket), (target, replica)):
        wait_idle(server, name)
        assert totals(server, name)["completedReplicationSize"] == 3

    original, copy = written[0], {**written[0], "Bucket": replica}
    set_tags(s3, original, by="source")
    set_tags(remote, copy, by="target")
    set_hold(remote, copy, "ON")
    s3.delete_object(**{**written[1], "Bucket": bucket})
    wait_equal(*sites)
    assert (get_tags(s3, bucket, "shared", VersionId=original["VersionId"]), len(listing(s3, bucket)[0])) == (
        {"by": "target"},
        5,
    )
    wait_idle(target, replica)
    wait_idle(source, bucket)
    assert status_of(s3, original) == "COMPLETED"


def test_existing_objects_are_sent_and_resync_restores_lost_replicas(source, target):
    s3, remote, mc = source.client(), target.client(), site_client(source)
    sites = (s3, bucket := source.bucket()), (remote, replica := versioned_bucket(target, remote))
    s3.put_object(Bucket=bucket, Key="unversioned", Body=b"null version")
    set_versioning(s3, bucket, "Enabled")
    versions = [put_version(s3, bucket, f"k{number % 3}") for number in range(6)]
    s3.delete_object(Bucket=bucket, Key="k0")
    add_rule(source, bucket, target, replica)
    assert [(scan["resyncStatus"], scan["replicationCount"]) for scan in wait_idle(source, bucket)] == [
        ("Completed", 8)
    ]
    wait_equal(*sites)

    remote.delete_object(**{**versions[1], "Bucket": replica})
    sent = totals(source, bucket)["completedReplicationSize"]
    mc("replicate", "resync", "start", f"site/{bucket}")
    wait_idle(source, bucket)
    assert listing(*sites[0]) == listing(*sites[1])
    assert totals(source, bucket)["completedReplicationSize"] == sent + len(b"kept")
    assert "Completed" in mc("replicate", "resync", "status", f"site/{bucket}")


def test_resync_returns_versions_to_the_recreated_bucket_of_their_site(source, target):
    s3, remote = source.client(), target.client()
    sites = (s3, bucket := versioned_bucket(source, s3)), (remote, replica := versioned_bucket(target, remote))
    add_rule(target, replica, source, bucket)
    versions = [put_version(remote, replica, f"k{number % 2}") for number in range(10)]
    wait_equal(*sites)
    assert len({version["VersionId"] for version in versions}) == len(versions)
    site_client(target)("replicate", "rm", "--all", "--force", f"site/{replica}")
    site_client(target)("rb", "--force", f"site/{replica}")
    remote.create_bucket(Bucket=replica)
    set_versioning(remote, replica, "Enabled")
    add_rule(source, bucket, target, replica)
    wait_idle(source, bucket)
    site_client(source)("replicate", "resync", "start", f"site/{bucket}")
    wait_idle(source, bucket)
    assert listing(*sites[0]) == listing(*sites[1]) and len(listing(*sites[1])) > 0


def test_outage_with_overflow_and_restart_blocks_no_write_and_loses_no_version(source, target, sites):
    (s3, bucket), (_, replica) = sites
    add_rule(source, bucket, target, replica)
    wait_idle(source, bucket)
    target.kill()
    versions = [put_version(s3, bucket, f"k{number:02}") for number in range(QUEUE_LIMIT + 10)]
    assert {status_of(s3, version) for version in versions} == {"PENDING"}
    assert len(site_client(source).records("replicate", "backlog", "--full", f"site/{bucket}")) == len(versions)

    def metric(name):
        return MetricsPage(source, "v2/metrics/node").total(f"sarsen_bucket_replication_{name}", bucket=bucket)

    wait_until("the outage is reported", lambda: metric("lag_seconds") > 0 and not metric("target_online"))
    wait_for_findings(source, "replication-offline")
    assert (metric("backlog_count"), metric("overflow_total") >= 10) == (QUEUE_LIMIT, True)
    source.kill()
    source.start()
    target.start()
    wait_equal(*sites, view=listing)
    wait_for_status(s3, versions[-1], "COMPLETED")


def test_lifecycle_waits_for_replication_and_is_not_replicated(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    add_rule(source, f"{bucket}/sent/", target, replica)
    target.kill()
    versions = [put_version(s3, bucket, key) for key in ("sent/k", "unsent/k")]
    put_rules(s3, bucket, rule("all", Expiration={"Date": PAST}, NoncurrentVersionExpiration={"NoncurrentDays": 1}))
    wait_until("one version expires", lambda: len(listing(s3, bucket)[0]) < 2, EXPIRY_SECONDS)
    time.sleep(2)
    assert status_of(s3, versions[0]) == "PENDING"
    target.start()
    wait_until("the other expires", lambda: not listing(s3, bucket)[0], REPLICATION_SECONDS)
    site_client(source)("replicate", "resync", "start", f"site/{bucket}")
    wait_idle(source, bucket)
    assert list_keys(remote, replica) == ["sent/k"]


def test_invalid_targets_and_rules_are_rejected(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    mc = site_client(source)
    reader, _ = new_user(target, new_policy(target, statement("Allow", ["s3:Get*"], "*")))
    valid = remote_url(target, replica)
    for message, name, url, *flags in [
        ("source bucket is not versioned", source.bucket(), valid),
        ("target bucket is not versioned", bucket, remote_url(target, target.bucket())),
        ("Object Lock", bucket, remote_url(target, versioned_bucket(target, remote))),
        ("its own replication target", bucket, remote_url(source, bucket).replace("127.0.0.1", "localhost")),
        ("does not exist", bucket, remote_url(target, "missing")),
        ("signature", bucket, remote_url(target, replica, secret="a-wrong-secret")),
        ("Access Denied", bucket, remote_url(target, replica, reader, SECRET)),
        ("cannot be used", bucket, valid.replace(f":{target.port}", f":{free_port()}")),
        ("link-local", bucket, valid.replace("127.0.0.1", "169.254.169.254")),
        ("not supported", bucket, valid, "--sync"),
        ("storage class", bucket, valid, "--storage-class=GLACIER"),
    ]:
        mc.assert_fails(message, "replicate", "add", f"site/{name}", "--remote-bucket", url, *flags)
    assert_error("ReplicationConfigurationNotFoundError", s3.get_bucket_replication, Bucket=bucket)
    assert listing(remote, replica) == [[], []]
    unknown = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:minio:replication::1:b"}}
    config = {"Role": "", "Rules": [unknown]}
    assert_error(
        "XMinioAdminRemoteTargetNotFoundError",
        s3.put_bucket_replication,
        Bucket=bucket,
        ReplicationConfiguration=config,
    )

    unlocked = versioned_bucket(source, s3)
    add_rule(source, unlocked, target, replica)
    assert_error("InvalidBucketState", set_versioning, s3, unlocked, "Suspended")
    assert source.signed_request("GET", f"/{unlocked}", query="replication-check=")[0] == 200


def test_denied_version_is_failed_until_the_credential_is_replaced(source, target, sites):
    (s3, bucket), (_, replica) = sites
    mc = site_client(source)
    url = remote_url(target, replica, new_user(target, "readwrite")[0], SECRET)
    mc.assert_fails("do not grant s3:ReplicateObject", "replicate", "add", f"site/{bucket}", "--remote-bucket", url)
    allow = statement("Allow", ["s3:*", "s3:Replicate*"], "*")
    policy = new_policy(target, allow, statement("Deny", ["s3:PutObject"], "*/denied"))
    url = remote_url(target, replica, new_user(target, policy)[0], SECRET)
    mc("replicate", "add", f"site/{bucket}", "--id=a", "--remote-bucket", url)
    denied, allowed = put_version(s3, bucket, "denied"), put_version(s3, bucket, "allowed")
    wait_for_status(s3, denied, "FAILED")
    wait_for_status(s3, allowed, "COMPLETED")
    wait_until("the failure is listed", lambda: "Access Denied" in mc("replicate", "backlog", f"site/{bucket}"))
    mc("replicate", "update", f"site/{bucket}", "--id=a", "--remote-bucket", remote_url(target, replica))
    wait_for_status(s3, denied, "COMPLETED")
    assert mc("replicate", "backlog", f"site/{bucket}") == ""


def test_rejected_version_is_kept_across_a_crash_and_retried_without_a_scan(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    mc, path = site_client(source), f"site/{bucket}"
    add_rule(source, bucket, target, replica)
    scans = wait_idle(source, bucket)
    retried, restarted, deleted = (reject_null_version(source, target, bucket, replica, key) for key in "abc")
    s3.delete_object(**deleted)
    wait_for_status(s3, put_version(s3, bucket, "a"), "COMPLETED")
    wait_idle(source, bucket)
    assert "3 changes, kept for a retry" in mc("replicate", "status", path)
    wait_for_findings(source, "replication-incomplete")

    remote.delete_object(**{**restarted, "Bucket": replica})
    target.kill()
    source.kill()
    source.start()
    wait_until(
        "both are listed", lambda: {"a", "b"} <= {it["object"] for it in mc.records("replicate", "backlog", path)}
    )
    target.start()
    wait_for_status(s3, restarted, "COMPLETED")
    wait_until("the reason is listed", lambda: "a: the target has a later null" in mc("replicate", "backlog", path))
    page = MetricsPage(source, "v2/metrics/node")
    assert page.total("sarsen_bucket_replication_failed_versions", bucket=bucket) == 0
    assert page.total("sarsen_bucket_replication_dead_letters", bucket=bucket) >= 1

    remote.delete_object(**{**retried, "Bucket": replica})
    mc("replicate", "retry", path)
    wait_for_status(s3, retried, "COMPLETED")
    wait_until("no dead letter remains", lambda: totals(source, bucket)["deadLetterCount"] == 0)
    # The late null version has not displaced its successor, and the target keeps its own one.
    assert remote.head_object(Bucket=replica, Key="a")["VersionId"] != "null"
    assert remote.get_object(Bucket=replica, Key="c")["Body"].read() == b"2021"
    assert wait_idle(source, bucket) == scans


def test_versions_that_exceed_the_dead_letters_are_found_by_a_scan(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    mc, path = site_client(source), f"site/{bucket}"
    add_rule(source, bucket, target, replica)
    wait_idle(source, bucket)
    versions = [reject_null_version(source, target, bucket, replica, f"k{it}") for it in range(QUEUE_LIMIT // 10 + 1)]
    wait_idle(source, bucket)
    assert "at least 1 versions" in mc("replicate", "status", path)
    for version in versions:
        remote.delete_object(**{**version, "Bucket": replica})
    mc("replicate", "retry", path)
    for version in versions:
        wait_for_status(s3, version, "COMPLETED")
    wait_until("no failure is reported", lambda: "(see `" not in mc("replicate", "status", path))


@pytest.mark.parametrize(
    ("changes", "status", "kept"), [("delete-marker", "FAILED", b"old"), ("delete", "COMPLETED", b"new")]
)
def test_null_replica_is_replaced_only_if_deletions_replicate(source, target, sites, changes, status, kept):
    (s3, bucket), (remote, replica) = sites
    add_rule(source, bucket, target, replica, f"--replicate=existing-objects,{changes}")
    for year, data, expected in [(2020, b"old", "COMPLETED"), (2021, b"new", status)]:
        version = Foreign(source, bucket, at(0, year), "null", replica=False)
        assert version.send("PUT", {"x-minio-source-mtime": version.mtime}, data)[0] == 200
        wait_for_status(s3, version.params, expected)
    assert remote.get_object(Bucket=replica, Key="k")["Body"].read() == kept


def test_target_certificate_is_verified_and_sse_c_is_failed():
    with new_tls_server() as server, new_tls_server() as target:
        s3, remote, mc = connect(server), connect(target), site_client(server)
        bucket, replica = versioned_bucket(server, s3), versioned_bucket(target, remote)
        mc.variables["MC_HOST_site"] = remote_url(server).replace("http:", "https:")
        url = remote_url(target, replica).replace("http:", "https:")
        command = ["--insecure", "replicate", "add", f"site/{bucket}", "--remote-bucket", url]
        mc.assert_fails("certificate", *command)
        server.kill()
        (trusted := server.home / "certs/CAs").mkdir(exist_ok=True)
        shutil.copy(target.home / "certs/public.crt", trusted)
        server.start()
        mc(*command)
        key = sse_c_params(bytes(32))
        wait_for_status(s3, {**put_version(s3, bucket, **key), **key}, "FAILED")
        wait_for_status(s3, put_version(s3, bucket), "COMPLETED")
        assert len(listing(remote, replica)[0]) == 1


def test_replicas_survive_a_disabled_rule_a_forced_removal_and_their_own_retention(source, target, sites):
    (s3, bucket), (remote, replica) = sites
    mc = site_client(source)
    add_rule(source, bucket, target, replica, "--id=a")
    extended, queued = put_version(s3, bucket, "extended", **lock_params("GOVERNANCE")), put_version(s3, bucket)
    wait_idle(source, bucket)
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": in_days(9)}
    remote.put_object_retention(**{**extended, "Bucket": replica}, Retention=retention)
    s3.delete_object(**extended, BypassGovernanceRetention=True)
    wait_idle(source, bucket)
    mc.assert_fails("would also delete its replicas", "rb", "--force", f"site/{bucket}")
    assert source.signed_request("DELETE", f"/{bucket}", headers={"x-minio-force-delete": "true"})[0] == 409

    target.kill()
    s3.delete_object(**queued)
    mc("replicate", "update", f"site/{bucket}", "--id=a", "--state=disable")
    target.start()
    wait_idle(source, bucket)
    assert [key for key, *_ in listing(remote, replica)[0]] == ["extended", "k"]
    assert list_keys(remote, replica) == ["k"]


def test_new_address_gets_every_version_and_s3_permissions_cannot_widen_a_rule(source, target, sites):
    (s3, bucket), (_, replica) = sites
    add_rule(source, f"{bucket}/public/", target, replica, "--id=a")
    wait_for_status(s3, put_version(s3, bucket, "public/k"), "COMPLETED")
    config = {"Role": "", "Rules": s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"]["Rules"]}
    config["Rules"][0]["Filter"] = {"Prefix": ""}
    _, user = new_user(source, "readwrite")
    assert_error("AccessDenied", user.put_bucket_replication, Bucket=bucket, ReplicationConfiguration=config)
    with Server(1) as successor:
        successor.client().create_bucket(Bucket=replica, ObjectLockEnabledForBucket=True)
        url = remote_url(successor, replica)
        site_client(source)("replicate", "update", f"site/{bucket}", "--id=a", "--remote-bucket", url)
        wait_equal(sites[0], (successor.client(), replica))


def test_cluster_keeps_the_bandwidth_limit_and_resumes_a_scan_without_its_leader(lab, target):
    limit, size, count = 200_000, 50 * KIB, 32
    leader = lab.leader()
    node, remote = lab.others(leader)[0], target.client()
    sites = (node.s3, bucket := versioned_bucket(node, node.s3)), (remote, replica := versioned_bucket(target, remote))
    for number in range(count):
        put_version(node.s3, bucket, f"k{number}", body(1, size))
    started = time.monotonic()
    add_rule(node, bucket, target, replica, f"--bandwidth={limit}")
    wait_until("half has arrived", lambda: len(list_keys(remote, replica)) >= count / 2, REPLICATION_SECONDS)
    assert len(list_keys(remote, replica)) * size <= 1.1 * limit * (time.monotonic() - started)
    leader.kill()
    wait_equal(*sites, view=listing)
    assert [scan["resyncStatus"] for scan in wait_idle(node, bucket)] == ["Completed"]
    leader.start()


@pytest.mark.slow
def test_kills_and_outages_lose_no_event_and_leave_both_sites_equal(plan):
    with Receiver("main") as receiver, Server(1) as site, plan.lab() as lab:
        for node in lab.nodes:
            node.variables |= receiver.variables()
        consumers = [WebhookConsumer(receiver), SiteConsumer(site)]
        EventFaults(lab.start(), plan.rng("events"), consumers).run(plan.rounds)
