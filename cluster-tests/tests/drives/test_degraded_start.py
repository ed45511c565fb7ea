"""Startup with half or more of a node's drives offline, and the return to full service."""

import http.client
import shutil

import pytest

from harness import Server, assert_equal, wait_until
from harness.cluster.lab import Lab
from harness.dataset import fill, verify
from harness.encryption import assert_start_fails
from harness.healing import PUBLIC_METRICS, wait_healed
from harness.mounts import log_contains, mount, run, server_with_disks, shut_down


def damage_identity(drive):
    identity = (drive / "sarsen.json").read_bytes()
    for path in drive.rglob("*"):
        if path.is_file() and path.stat().st_size == len(identity) and path.read_bytes() == identity:
            path.write_bytes(b"damaged")


def replace(drive):
    if drive.exists():
        drive.rename(drive.with_suffix(".old"))
    drive.mkdir()


def check_read_only(server, bucket, want):
    verify(server, bucket, want, "in read-only mode")
    for method, path in [("PUT", f"/{bucket}/new"), ("DELETE", f"/{bucket}/dir/001"), ("PUT", "/new-bucket")]:
        assert_equal(server.signed_request(method, path)[0], 503, f"status of {method} {path}")
    probes = [server.raw_request("GET", f"/minio/health/{probe}")[0] for probe in ("cluster/read", "cluster")]
    assert_equal(probes, [200, 503], "read and write probes")
    assert_equal(
        (server.metric("sarsen_cluster_state_degraded"), server.metric("sarsen_heal_complete")),
        (1, 0),
        "degraded state and heal completion metrics",
    )


def wait_for_full_service(server):
    def is_recovered():
        try:
            return (
                server.is_ready()
                and server.metric("sarsen_cluster_state_degraded") == 0
                and server.metric("minio_cluster_drive_offline_total") == 0
            )
        except OSError, http.client.HTTPException, AssertionError:
            return False

    wait_until("the node returns to full service", is_recovered, 180)
    wait_healed(server)


@pytest.mark.parametrize(
    ("drives", "fault"),
    [
        (4, damage_identity),
        pytest.param(2, shutil.rmtree, marks=pytest.mark.slow),
        pytest.param(8, shutil.rmtree, marks=pytest.mark.slow),
    ],
)
def test_half_of_the_drives_serve_reads_until_the_others_are_replaced(drives, fault):
    with Server(drives, variables=PUBLIC_METRICS) as server:
        bucket, want = fill(server, 10)
        last = server.bucket()
        server.stop()
        failed, intact = server.drives[::2], server.drives[1::2]
        for drive in failed:
            fault(drive)
        check_read_only(server.start(), bucket, want)
        verify(server, last, {}, "the most recently created bucket")
        for drive in failed:
            replace(drive)
        wait_for_full_service(server)
        later = fill(server, 3)
        server.stop()
        for drive in intact:
            fault(drive)
        check_read_only(server.start(), bucket, want)
        verify(server, *later, "from the replacements alone")
        server.stop()


@pytest.mark.slow
def test_running_node_accepts_replacements_for_half_of_its_drives():
    with Server(variables=PUBLIC_METRICS) as server:
        stored = fill(server, 10)
        for drive in server.drives[:2]:
            replace(drive)
        wait_until("the node restarts", lambda: log_contains(server, "restarting to return to full service"), 120)
        wait_for_full_service(server)
        verify(server, *stored, "after the rebuild")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "repair"),
    [
        (shut_down, lambda drive: run(f"umount -l {drive}; mount -o loop {drive}.img {drive}")),
        (lambda drive: run(f"umount {drive}"), mount),
        (lambda drive: run(f"mount -o remount,ro {drive}"), lambda drive: run(f"mount -o remount,rw {drive}")),
    ],
    ids=["eio", "unmounted", "read-only"],
)
def test_half_of_the_file_systems_fail_and_return(fault, repair):
    with server_with_disks(2) as server:
        server.variables = PUBLIC_METRICS
        stored = fill(server.start(), 10)
        server.stop()
        for drive in server.drives[:2]:
            fault(drive)
        check_read_only(server.start(), *stored)
        for drive in server.drives[:2]:
            repair(drive)
        wait_for_full_service(server)
        verify(server, *fill(server, 3), "new objects")


def test_even_split_between_two_deployments_does_not_start():
    with Server(2) as server, Server(2) as other:
        server.stop()
        other.stop()
        server.remove_records()
        server.drive_args[1] = other.drives[1]
        assert_start_fails(server, "half of the drives belong to deployment")


@pytest.mark.parametrize(("drives", "lost"), [(2, 1), pytest.param(4, 3, marks=pytest.mark.slow)])
def test_cluster_node_without_a_drive_majority_serves_through_its_peers(drives, lost):
    with Lab(3, drives) as lab:
        node, peer, _ = lab.start().nodes
        lab.wait_healed()
        node.stop()
        missed = fill(peer, 5)
        for drive in node.drives[:lost]:
            shutil.rmtree(drive)
        verify(node.start(), *missed, "a bucket created while the node was down")
        verify(peer, *fill(node, 5), "writes through the degraded node")
        for drive in node.drives[:lost]:
            replace(drive)
        wait_for_full_service(node)
        peer.kill()
        wait_until(
            "the node counts toward the Raft quorum again",
            lambda: node.signed_request("PUT", "/voted")[0] in (200, 409),
            60,
        )


@pytest.mark.slow
def test_cluster_without_enough_drives_for_a_leader_serves_reads():
    with Lab(3, 4) as lab:
        lagging, other, _ = lab.start().nodes
        stored = fill(lagging, 10)
        lab.wait_healed()
        lagging.stop()
        missed = other.bucket()
        lab.kill()
        lost = lagging.drives[:2] + other.drives[:2]
        for drive in lost:
            shutil.rmtree(drive)
        for node in lab.start().nodes:
            wait_until(
                "the drives of the peers are online", lambda: node.metric("minio_cluster_drive_online_total") == 8, 60
            )
            check_read_only(node, *stored)
            verify(node, missed, {}, "a bucket that one node missed")
        for drive in lost:
            replace(drive)
        for node in lab.nodes:
            wait_for_full_service(node)
        verify(other, *fill(lagging, 3), "new objects")
