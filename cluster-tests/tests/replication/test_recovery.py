"""What replication reports as complete, and how a site recovers from its replicas."""

import shutil
import time

import pytest

from harness import Server, assert_equal, wait_until
from harness.lifecycle import EXPIRY_SECONDS, PAST, SHORT_DAY, put_rules, rule
from harness.minio import NEEDS_MINIO, Minio
from harness.object_lock import locked_bucket, put_version
from harness.proxy import FaultyProxy
from harness.replication import (
    Sites,
    add_rule,
    describe,
    listing,
    set_hold,
    set_tags,
    status_of,
    wait_equal,
    wait_for_status,
    wait_idle,
)
from harness.s3 import list_keys

KEEP_DELETED = "--replicate=existing-objects,delete-marker"
ANY_TARGET = pytest.mark.parametrize("new_target", [Server, pytest.param(Minio, marks=NEEDS_MINIO)])


@pytest.fixture(scope="module")
def first():
    with Server(4, variables=SHORT_DAY) as server:
        yield server


@pytest.fixture(scope="module")
def second():
    with Server(1, variables=SHORT_DAY) as server:
        yield server


@pytest.fixture
def pair(first, second):
    return [(server.client(), locked_bucket(server)) for server in (first, second)]


def test_failback_sends_replicas_and_counts_what_it_skips(first, second, pair):
    (s3, bucket), (remote, replica) = pair
    add_rule(first, bucket, second, replica)
    for number in range(4):
        put_version(s3, bucket, f"k{number % 2}")
    wait_idle(first, bucket)
    put_version(remote, replica, "after-failover")
    rebuilt, partial = locked_bucket(first), locked_bucket(first)
    add_rule(second, replica, first, rebuilt)
    add_rule(second, replica, first, partial, "--replicate=delete-marker", "--priority=2")
    scans = wait_idle(second, replica)
    assert_equal(listing(s3, rebuilt), listing(remote, replica))
    assert_equal([scan["skippedCount"] for scan in scans], [0, 5])
    assert_equal(Sites(b=second)("replicate", "backlog", "--skipped", f"b/{replica}").count("(existing-object)"), 5)


@pytest.mark.parametrize("method", ["resync", "restore"])
def test_deleted_versions_return_from_their_replicas(first, second, pair, method):
    (s3, bucket), (_, replica) = pair
    add_rule(first, bucket, second, replica, KEEP_DELETED)
    versions = [put_version(s3, bucket, f"k{number % 3}", b"%d" % number, Tagging="a=b") for number in range(9)]
    wait_idle(first, bucket)
    before, sites = describe(s3, bucket), Sites(a=first, b=second)
    for version in versions[1:-1]:
        s3.delete_object(**version)
    if method == "restore":
        assert "Restored 7 versions" in sites("replicate", "restore", f"b/{replica}", f"a/{bucket}")
    else:
        add_rule(second, replica, first, bucket, KEEP_DELETED)
        sites("replicate", "resync", "start", f"b/{replica}")
        wait_idle(second, replica)
    assert_equal(describe(s3, bucket), before)


@pytest.mark.parametrize("status", [200, 400, 404])
def test_page_of_a_proxy_settles_no_change(first, second, pair, status):
    (s3, bucket), (_, replica) = pair
    with FaultyProxy(second) as proxy:
        add_rule(first, bucket, proxy, replica)
        held, deleted = put_version(s3, bucket, "held"), put_version(s3, bucket, "deleted")
        wait_idle(first, bucket)
        # The health checks pass.
        proxy.choose_fault = lambda method: None if method == "GET" else status
        set_hold(s3, held, "ON")
        s3.delete_object(**deleted)
        added = put_version(s3, bucket, "added")
        wait_until("the proxy has answered", lambda: proxy.faults >= 6, 10)
        assert status_of(s3, added) != "COMPLETED"
        proxy.recover()
        wait_idle(first, bucket)
        assert_equal(describe(*pair[1]), describe(*pair[0]))


@ANY_TARGET
def test_rebuilt_target_gets_every_version_again(first, new_target):
    with new_target(1) as target:
        pair = (s3, bucket), (remote, replica) = [(it.client(), locked_bucket(it)) for it in (first, target)]
        add_rule(first, bucket, target, replica, "--healthcheck-seconds=1")
        wait_for_status(s3, put_version(s3, bucket), "COMPLETED")
        target.kill()
        target.remove_records()
        shutil.rmtree(target.drives[0])
        target.drives[0].mkdir()
        target.start()
        remote.create_bucket(Bucket=replica, ObjectLockEnabledForBucket=True)
        wait_until("the version is sent again", lambda: listing(*pair[0]) == listing(*pair[1]), 30)


def test_target_serves_neither_erased_nor_expired_objects(first, second, pair):
    (s3, bucket), (remote, replica) = pair
    add_rule(first, bucket, second, replica)
    for key in "erased", "expired":
        put_version(s3, bucket, key)
    marker = s3.delete_object(Bucket=bucket, Key="erased")["VersionId"]
    put_rules(
        s3,
        bucket,
        rule("noncurrent", {"Prefix": "erased"}, NoncurrentVersionExpiration={"NoncurrentDays": 1}),
        rule("current", {"Prefix": "expired"}, Expiration={"Date": PAST}),
    )
    wait_until("both rules have acted", lambda: list(map(len, listing(s3, bucket))) == [1, 2], EXPIRY_SECONDS)
    s3.delete_object(Bucket=bucket, Key="erased", VersionId=marker)
    add_rule(first, bucket, second, later := locked_bucket(second), "--priority=2")
    wait_idle(first, bucket)
    # An existing target has lifecycle rules of its own.
    assert_equal([list_keys(remote, name) for name in (replica, later)], [["expired"], []])


def test_deletions_in_quick_succession_leave_no_marker(first, second, pair):
    # The source has one drive, whose reads see a commit earliest.
    (remote, replica), (s3, bucket) = pair
    add_rule(second, bucket, first, replica)
    histories = [[put_version(s3, bucket, f"k{number}") for _ in range(2)] for number in range(100)]
    wait_idle(second, bucket)
    for number, (older, newer) in enumerate(histories):
        s3.delete_object(**newer)
        time.sleep(number % 10 / 1000)
        s3.delete_object(**older)
    wait_idle(second, bucket)
    assert_equal(listing(remote, replica), [[], []])


def test_expiry_at_the_target_does_not_hide_a_version_in_transit(first, second, pair):
    (s3, bucket), (remote, replica) = pair
    with FaultyProxy(second) as proxy:
        add_rule(first, bucket, proxy, replica)
        wait_for_status(s3, put_version(s3, bucket, Tagging="old=yes"), "COMPLETED")
        proxy.choose_fault = lambda _: 503
        put_version(s3, bucket)
        put_rules(remote, replica, rule("old", {"Tag": {"Key": "old", "Value": "yes"}}, Expiration={"Date": PAST}))
        wait_until("the first version expires", lambda: not list_keys(remote, replica), EXPIRY_SECONDS)
        proxy.recover()
        wait_until("its successor is current", lambda: list_keys(remote, replica), 30)


@ANY_TARGET
def test_replica_gets_the_default_retention_and_keeps_its_tags(first, new_target):
    with new_target(1) as target:
        (s3, bucket), (remote, replica) = [(it.client(), locked_bucket(it)) for it in (first, target)]
        Sites(b=target)("retention", "set", "--default", "governance", "30d", f"b/{replica}")
        add_rule(first, bucket, target, replica)
        version = put_version(s3, bucket, Tagging="a=b")
        for status in "ON", "OFF":
            wait_idle(first, bucket)
            set_hold(s3, version, status)
        wait_idle(first, bucket)
        s3.delete_object(**version)
        wait_idle(first, bucket)
        (kept,) = describe(remote, replica)[2].values()
        assert_equal((kept["tags"], kept["ObjectLockMode"], list_keys(remote, replica)), ({"a": "b"}, "GOVERNANCE", []))
        assert "possibly deletions" in Sites(a=first)("replicate", "status", f"a/{bucket}")


@ANY_TARGET
def test_verification_finds_and_repairs_each_kind_of_difference(first, new_target):
    with new_target(1) as target:
        pair = (s3, bucket), (remote, replica) = [(it.client(), locked_bucket(it)) for it in (first, target)]
        sites, verify = Sites(a=first, b=target), ("replicate", "verify", f"a/{bucket}")
        add_rule(first, f"{bucket}/sent/", target, replica, KEEP_DELETED, "--id=a")
        lost, tagged, deleted = (put_version(s3, bucket, f"sent/{number}") for number in range(3))
        private = put_version(s3, bucket, "private")
        wait_idle(first, bucket)
        assert "skip 1 of them" in sites(*verify, "--verify-bytes")
        for state, flags in ("disable", []), ("enable", ["--all-objects"]):
            sites("replicate", "update", f"a/{bucket}/sent/", "--id=a", f"--state={state}")
            assert b"Differences: 1." in sites.run(*verify, *flags)[1]

        remote.delete_object(**{**lost, "Bucket": replica})
        set_tags(remote, {**tagged, "Bucket": replica}, other="tag")
        s3.delete_object(**deleted)
        own = put_version(remote, replica, "own")
        for flags, differences in ((), 4), (("--repair",), 2), (("--repair", "--remove"), 1):
            code, output, _ = sites.run(*verify, *flags)
            assert code == 1 and f"Differences: {differences}.".encode() in output, output
        assert f"Removed: {bucket}/sent/2".encode() in output
        sites.assert_fails("neither the standby", "replicate", "verify", "--repair", f"b/{replica}", f"a/{bucket}")
        assert_equal(list_keys(remote, replica), ["own", "sent/0", "sent/1"])
        s3.delete_object(**private)
        remote.delete_object(**own)
        wait_equal(*pair, view=listing)
