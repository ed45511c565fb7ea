"""After a promotion, only one site accepts writes. The drill follows `docs/operate/standby.md`."""

import re

import pytest
from botocore.exceptions import ClientError

from harness import NO_RETRIES, SECRET, Server, assert_equal, wait_until
from harness.admin_api import admin_request
from harness.advisor import findings, wait_for_findings
from harness.cluster.lab import Lab
from harness.healing import PUBLIC_METRICS
from harness.metrics import MetricsPage
from harness.proxy import FaultyProxy
from harness.replication import Sites
from harness.s3 import list_keys

REPLACED = "standby was promoted"


@pytest.fixture
def pair():
    with Server(1, variables=PUBLIC_METRICS) as primary, Server(1, variables=PUBLIC_METRICS) as standby:
        sites = Sites(a=primary, b=standby)
        sites("mb", "a/photos")
        yield primary, standby, sites


def write_probe(server):
    status, headers, _ = server.raw_request("GET", "/minio/health/cluster")
    return status, headers.get("x-sarsen-write-error", "")


def blocked_reasons(server):
    return MetricsPage(server, "v2/metrics/cluster").by("reason", "sarsen_cluster_write_blocked")


def assert_replaced(server):
    s3 = server.client(**NO_RETRIES)
    for change in s3.put_object, s3.delete_object, s3.create_multipart_upload:
        with pytest.raises(ClientError, match=f"AccessDenied.*{REPLACED}"):
            change(Bucket="photos", Key="late")
    assert_equal(write_probe(server)[0], 503)
    probes = "live", "ready?root=true", "ready", "cluster/read"
    assert_equal([server.raw_request("GET", f"/minio/health/{probe}")[0] for probe in probes], [200, 200, 503, 503])
    status, _, text = server.raw_request("GET", "/photos/late")
    assert status == 503 and REPLACED in text.decode(), text


def status_line(sites, alias, label):
    return re.search(rf"^{label}: +(\S+)", sites("standby", "status", alias), re.MULTILINE)[1]


def test_drill_with_a_primary_that_returns_unattended(pair):
    old, new, sites = pair
    sites("admin", "user", "add", "a", "alice", SECRET)
    sites("admin", "policy", "attach", "a", "readwrite", "--user", "alice")
    sites("pipe", "a/photos/sent")
    sites.add_standby("a", "b")
    sites.wait_complete("b")
    assert_equal((write_probe(old), write_probe(new)), ((200, ""), (503, "this site is a read-only standby")))
    assert_equal((blocked_reasons(old), blocked_reasons(new)), ({}, {"standby": 1}))
    assert_equal(MetricsPage(new, "v2/metrics/cluster").total("minio_cluster_health_status"), 1)
    new.kill()
    sites("pipe", "a/photos/unsent")
    old.kill()
    new.start()

    complete = status_line(sites, "b", "Complete up to")
    sites("standby", "promote", "b")
    assert_equal(write_probe(new), (200, ""))
    new.client(SECRET, "alice").put_object(Bucket="photos", Key="during-outage")

    old.start()
    assert_replaced(old)
    assert REPLACED in write_probe(old)[1]
    assert_equal(blocked_reasons(old), {"replaced": 1})
    assert_equal(list_keys(old.client(), "photos"), ["sent", "unsent"])
    sites.assert_fails(REPLACED, "admin", "user", "remove", "a", "alice")
    wait_for_findings(old, "site-replaced")
    assert "replication-offline" not in findings(old)
    for command in "doctor a", "admin info a":
        assert REPLACED.encode() in sites.run(*command.split())[1], command
    assert f"replaced by {new.endpoint}" in sites("standby", "status", "a")
    for command in "promote a", "rm a", "retry a", "status --wait a", "switch a b", "add --force a b":
        sites.assert_fails(REPLACED, "standby", *command.split())

    new.kill()
    old.kill()
    old.start()
    assert_replaced(old)
    new.start()
    assert_equal([status_line(sites, alias, "Restore since") for alias in "ab"], [complete] * 2)

    sites.assert_fails("only copy of its last writes", "standby", "add", "b", "a")
    sites("replicate", "restore", "--since", complete, "a", "b")
    sites.add_standby("--force", "b", "a")
    assert b"may have versions" in sites.run("standby", "status", "--wait", "b")[1]
    sites("replicate", "verify", "--repair", "--remove", "b", "a")
    sites("standby", "retry", "b")
    sites.wait_complete("b")
    assert_equal(write_probe(old), (503, "this site is a read-only standby"))
    sites("standby", "switch", "--report-seconds=1", "b", "a")
    assert sites.records("standby", "status", "b")[0]["primary"]["completeMs"]
    old.client(SECRET, "alice").put_object(Bucket="photos", Key="after-failback")
    sites.wait_complete("b")
    for server in old, new:
        assert_equal(list_keys(server.client(), "photos"), ["after-failback", "during-outage", "sent", "unsent"])
    assert_equal((write_probe(old)[0], write_probe(new)[0]), (200, 503))


def test_primary_stops_writing_when_a_partition_ends_and_can_be_reinstated(pair):
    old, new, sites = pair
    with FaultyProxy(new) as proxy:
        sites.add_standby("a", "b", "--address", proxy.endpoint)
        proxy.choose_fault = lambda _: 502
        sites("standby", "promote", "--force", "b")
        sites("pipe", "a/photos/partitioned")
        proxy.recover()
        wait_until("the primary learns of the promotion", lambda: write_probe(old)[0] == 503)
        assert_replaced(old)
        sites("standby", "promote", "--force", "a")
        old.kill()
        old.start()
        sites("pipe", "a/photos/reinstated")
        assert_equal((write_probe(old)[0], write_probe(new)[0]), (200, 200))


def test_switch_fails_and_can_be_repeated_if_the_standby_cannot_reach_the_primary(pair):
    old, new, sites = pair
    sites("pipe", "a/photos/k")
    sites.add_standby("a", "b")
    with FaultyProxy(old) as proxy:
        switch = "standby", "switch", "a", "b", "--report-seconds=1", "--address", proxy.endpoint
        proxy.choose_fault = lambda _: 502 if write_probe(new)[0] == 503 else None
        sites.assert_fails("repeat the command", *switch)
        assert_equal((write_probe(old)[0], write_probe(new)[0]), (503, 503))
        proxy.recover()
        sites(*switch)
        new.client().delete_object(Bucket="photos", Key="k")
        sites.wait_complete("b")
        assert_equal(list_keys(old.client(), "photos"), [])


def test_failed_switch_can_be_given_up(pair):
    old, new, sites = pair
    sites.add_standby("a", "b")
    with FaultyProxy(old) as proxy:
        proxy.choose_fault = lambda _: 502
        sites.assert_fails("standby promote a", "standby", "switch", "a", "b", "--address", proxy.endpoint)
    sites("standby", "promote", "a")
    sites("pipe", "a/photos/k")
    sites.wait_complete("a")
    assert_equal(list_keys(new.client(), "photos"), ["k"])


def test_dead_or_rebuilt_standby_does_not_stop_the_primary(pair):
    primary, standby, sites = pair
    with FaultyProxy(standby) as proxy, Server(1) as rebuilt:
        sites.add_standby("a", "b", "--address", proxy.endpoint)
        sites.wait_complete("b")
        standby.kill()
        for upstream in standby, rebuilt:
            proxy.upstream = upstream.address
            primary.kill()
            primary.start()
            sites("pipe", "a/photos/k")
        wait_until("the primary is rejected", lambda: "was rebuilt" in sites("standby", "status", "a"))
        assert_equal(write_probe(primary), (200, ""))


@pytest.mark.slow
def test_every_node_of_a_replaced_cluster_stops_writing_even_without_a_raft_quorum():
    with Lab(3, 1) as lab, Server(1) as standby:
        first, *others = lab.start().nodes
        sites = Sites(a=first, b=standby)
        sites("mb", "a/photos")
        sites.add_standby("a", "b")
        sites.wait_complete("b")
        for node in others:
            node.kill()
        sites("standby", "promote", "b")
        wait_until("the node learns of the promotion", lambda: "replaced by" in sites("standby", "status", "a"), 90)
        with pytest.raises(ClientError, match=REPLACED):
            first.client(**NO_RETRIES).put_object(Bucket="photos", Key="late")

        lab.start(*others)
        for node in others:
            assert_replaced(node)
        standby.kill()
        lab.kill()
        for node in lab.start().nodes:
            assert_replaced(node)


@pytest.mark.slow
def test_switch_does_not_promote_a_standby_whose_lagging_leaseholder_cannot_be_fenced():
    with Server(1) as old, Lab(3, 2) as lab:
        new, other, lagging = lab.start().nodes
        sites, switch = Sites(a=old, b=new), ("standby", "switch", "a", "b", "--report-seconds=1")
        sites("mb", "a/photos")
        sites("pipe", "a/photos/k")
        sites.add_standby("a", "b")
        sites.wait_complete("b")
        # Raft keeps its quorum, but two of six drives are too few to fence the paused node.
        for node in new, other:
            node.stop()
            node.drives[1].rename(node.home / "away")
            node.drives[1].touch()
            node.start()
        lagging.pause()
        code, _, error = sites.run(*switch, seconds=300)
        assert code == 1 and "Not every node has confirmed" in error, (code, error)
        assert admin_request(new, "GET", "standby/status")["primary"]
        lagging.resume()
        wait_until("the switch succeeds", lambda: sites.run(*switch, seconds=300)[0] == 0, 60)
        new.client().delete_object(Bucket="photos", Key="k")
        sites.wait_complete("b")
        assert_equal(list_keys(old.client(), "photos"), [])


@pytest.mark.slow
@pytest.mark.parametrize("command", ["switch a b --report-seconds=1", "promote b"])
def test_standby_with_a_dead_node_takes_over(command):
    with Server(1) as old, Lab(3, 1) as lab:
        new, _, dead = lab.start().nodes
        sites = Sites(a=old, b=new)
        sites("mb", "a/photos")
        sites.add_standby("a", "b")
        sites.wait_complete("b")
        dead.kill()
        sites("standby", *command.split())
        sites("pipe", "b/photos/k")
