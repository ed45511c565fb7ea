"""The fault-tolerance map, the metrics history, and the routes that work without a Raft quorum."""

import time
import urllib.parse

import pytest

from harness import MIB, Server, layout, wait_until
from harness.admin_api import admin_request
from harness.advisor import findings, wait_for_findings
from harness.cluster.lab import Lab


def fault_map(server, code=200, **parameters):
    query = urllib.parse.urlencode(parameters, doseq=True)
    return admin_request(server, "GET", "fault-tolerance", query=query, code=code)


def history(server, query="seconds=600", code=200):
    return admin_request(server, "GET", "metrics-history", query=query, code=code)


def test_map_simulates_drive_failures_and_locates_an_object(server):
    drives = [drive["id"] for drive in fault_map(server)["sets"][0]["drives"]]
    statuses = [fault_map(server, drive=drives[:count])["status"] for count in range(5)]
    assert statuses == ["healthy", "degraded", "readOnly", "unavailable", "unavailable"]
    assert fault_map(server)["summary"] == "No protection against the failure of the disk that 4 drives share."
    assert fault_map(server)["tolerance"]["write"] == {"drives": 1, "nodes": 0}
    for parameter in "node", "drive", "bucket":
        fault_map(server, code=400, **{parameter: "typo"})
    bucket = server.bucket()

    def holders():
        return [drive["holdsObject"] for drive in fault_map(server, bucket=bucket, key="k")["sets"][0]["drives"]]

    assert holders() == [False] * 4
    server.client().put_object(Bucket=bucket, Key="k")
    wait_until("all drives hold the object", lambda: all(holders()))


@pytest.mark.slow
def test_status_follows_the_rows_and_ignores_a_drained_node():
    with Lab(nodes=4, drives=1) as lab:
        for node in lab.nodes:
            node.variables["MINIO_ERASURE_SET_DRIVE_COUNT"] = "3"
        first, *_, last = lab.start().nodes
        lab.wait_healed()
        # These drives have different set numbers, but share rows.
        assert fault_map(first, node=[first.address, last.address])["tolerance"]["read"] is None
        assert [one["read"] for one in fault_map(first)["sets"]] == [{"drives": 1, "nodes": 1}]

        labels = [f"--label={node.address}=rack{number}" for number, node in enumerate(lab.nodes)]
        layout.apply(first, "--drain", last.address, *labels)
        layout.wait_until_settled(first)
        last.kill()
        wait_until("the node is offline", lambda: not fault_map(first)["nodes"][3]["online"], 60)
        nominal = dict.fromkeys(["read", "write", "clusterState"], {"drives": 1, "nodes": 1, "racks": 1})
        wait_until("the tolerance is nominal", lambda: fault_map(first)["tolerance"] == nominal, 60)
        lab.wait_safe_to_stop(first)
        after = fault_map(first)
        (drive,) = after["sets"][1]["drives"]
        assert (after["status"], drive["state"], drive["unused"]) == ("healthy", "offline", True)
        wait_until("the node is not reported", lambda: "node-offline" not in findings(first), 30)


def test_map_predicts_real_node_failures_and_responds_without_quorum():
    with Lab(nodes=4, drives=1) as lab:
        lab.start()
        survivor, *others = lab.nodes
        survivor.timeout_seconds = 60
        spare = {"read": 2, "write": 1, "clusterState": 1}
        nominal = {kind: {"drives": count, "nodes": count} for kind, count in spare.items()}
        wait_until("all nodes vote", lambda: fault_map(survivor)["tolerance"] == nominal, 120)
        wait_for_findings(survivor, "shared-disk-exceeds-parity")
        bucket = survivor.bucket()
        survivor.s3.put_object(Bucket=bucket, Key="k", Body=b"data")
        wait_until("all nodes report samples", lambda: 4 in history(survivor)["series"]["onlineDrives"], 120)
        usable = fault_map(survivor)["usableBytes"]
        addresses = [node.address for node in others]
        predictions = [fault_map(survivor, node=addresses[:count]) for count in (1, 2, 3)]
        assert [one["status"] for one in predictions] == ["degraded", "readOnly", "unavailable"]

        def matches(tolerance):
            return (
                fault_map(survivor)["tolerance"] == tolerance
                and (survivor.signed_request("GET", f"/{bucket}/k")[0] == 200) == bool(tolerance["read"])
                and (survivor.signed_request("PUT", f"/{bucket}/new")[0] == 200) == bool(tolerance["write"])
            )

        for node, prediction in zip(others, predictions, strict=True):
            node.kill()
            wait_until(prediction["summary"], lambda expected=prediction["tolerance"]: matches(expected), 120)
            assert fault_map(survivor)["usableBytes"] < 1.1 * usable

        wait_until("the lost quorum is reported", lambda: not admin_request(survivor, "GET", "whoami")["hasQuorum"], 60)
        assert history(survivor)["unreachable"] == sorted(addresses)
        wait_for_findings(survivor, "node-offline", "no-raft-quorum", "reads-unavailable", "writes-unavailable")

        def responds_quickly():
            started = time.monotonic()
            for route in "whoami", "info", "storageinfo", "accountinfo", "datausageinfo", "fault-tolerance", "metrics":
                admin_request(survivor, "GET", route, query="n=1")
            admin_request(survivor, "POST", "access/check", b"{}")
            return time.monotonic() - started < 4

        wait_until("no status route waits for the Raft leader", responds_quickly, 60)


@pytest.mark.slow
def test_history_accounts_for_requests_and_traffic():
    with Server(drives=1) as server:
        bucket = server.bucket()
        for _ in range(20):
            server.signed_request("PUT", f"/{bucket}/k", bytes(MIB))
            server.signed_request("GET", f"/{bucket}/missing")

        def total(name):
            return 10 * sum(filter(None, history(server)["series"][name]))

        # A late sample covers more than 10 seconds.
        wait_until("the requests are sampled", lambda: total("clientErrors") > 19, 60)
        assert total("requests") == pytest.approx(41, rel=0.1)
        assert total("receivedBytes") == pytest.approx(20 * MIB, rel=0.1)
        assert total("driveWriteMs") > 0


def test_history_has_at_most_360_points_and_rejects_invalid_parameters(server):
    day = history(server, "seconds=86400")
    assert (day["stepSecs"], len(day["times"]), day["series"]["requests"][0]) == (240, 360, None)
    for query in "seconds=0", "seconds=86401", "seconds=x", "node=typo":
        history(server, query, code=400)
