"""A node whose drives are all missing does not create a new deployment."""

import contextlib

import pytest

from harness import Server, assert_equal
from harness.cluster.lab import Lab
from harness.cluster.probes import wait_for_warning
from harness.dataset import fill, verify
from harness.encryption import assert_start_fails
from harness.healing import wipe_drive
from harness.mounts import log_contains, read_only, run


@contextlib.contextmanager
def hide_drives(drives):
    """Puts empty directories in place of the drives, and fails if anything is written to them."""
    for drive in drives:
        drive.rename(drive.with_suffix(".real"))
        drive.mkdir()
    yield
    for drive in drives:
        drive.rmdir()
        drive.with_suffix(".real").rename(drive)


def use_state_directory(server):
    server.variables["SARSEN_STATE_DIR"] = str(server.home / "state")
    return server.home / "state/deployment.json"


@pytest.mark.parametrize("variables", [{}, {"SARSEN_CLUSTER_SECRET": "5a" * 32}])
def test_single_node_with_a_recorded_deployment_does_not_format(variables):
    server = Server(2, variables=dict(variables))
    record = use_state_directory(server)
    with server:
        assert log_contains(server, "formatting drives for a new deployment count=2 ")
        stored = fill(server, 3)
        server.stop()
        # A deployment from before the record existed gains it at its next start.
        record.unlink()
        server.start().stop()
        with hide_drives(server.drives):
            assert_start_fails(server, "all drives are empty, but this node belongs to deployment")
            record.write_text("damaged")
            assert_start_fails(server, "is unreadable")
        verify(server.start(), *stored, "with the drives back")
        server.stop()
        for drive in server.drives:
            wipe_drive(drive)
        assert_start_fails(server, f"remove {record}")
        record.unlink()
        assert_equal(
            server.start().client().list_buckets()["Buckets"], [], "buckets after the deployment record was removed"
        )


def test_deployment_is_recorded_by_default():
    with Server(2) as server:
        stored = fill(server, 3)
        server.stop()
        with hide_drives(server.drives):
            assert_start_fails(server, "all drives are empty, but this node belongs to deployment")
        verify(server.start(), *stored, "with the drives back")


def test_server_starts_without_a_usable_home_directory():
    with Server(2, variables={"HOME": "/dev/null"}) as server:
        assert log_contains(server, "missing mounts may go undetected")


@pytest.mark.slow
def test_nodes_can_share_a_state_directory():
    with Lab(3, 1) as lab:
        for node in lab.nodes:
            node.variables["SARSEN_STATE_DIR"] = str(lab.front.home / "state")
        last = lab.start().nodes[-1]
        last.stop()
        stored = fill(last.start(), 3)
        for node in lab.nodes:
            node.stop()
        verify(lab.start().nodes[0], *stored, "after a restart")


@pytest.mark.root
def test_node_does_not_write_on_each_half_of_its_drives_in_turn():
    @contextlib.contextmanager
    def offline(drives):
        with hide_drives(drives), read_only(drives[0]), read_only(drives[1]):
            yield

    with Server(4) as server:
        bucket = server.bucket()
        server.stop()
        for half in (server.drives[2:], server.drives[:2]):
            with offline(half):
                server.clear_log()
                server.start().client().head_bucket(Bucket=bucket)
                assert log_contains(server, "starting read-only")
                server.kill()
        server.start().bucket()


def test_check_of_changed_drive_arguments_writes_nothing_beside_a_running_server():
    with Server(groups=(4, 4)) as server:
        server.add_group(4)
        first, second, new = server.drive_args
        for server.drive_args in ([first, second], [first], [first, second, new]):
            assert server.passes_check(), server.drive_args
        assert not any(server.drives[-1].iterdir())


@pytest.mark.slow
def test_empty_majority_with_a_recorded_deployment_does_not_bootstrap():
    with Lab(3, 1) as lab:
        for node in lab.nodes:
            use_state_directory(node)
        first, second, _ = lab.start().nodes
        stored = fill(first, 3)
        lab.kill()
        with hide_drives(first.drives + second.drives):
            for node in (first, second):
                node.spawn()
            for node in (first, second):
                wait_for_warning(node, "will not create another")
            lab.kill()
        lab.start().wait_healed()
        first.kill()
        first.wipe()
        verify(first.start(), *stored, "after its drive was replaced")
        assert log_contains(first, "formatting drives for an existing deployment count=1 ")


@pytest.mark.root
@pytest.mark.slow
def test_cluster_node_does_not_format_a_bare_mount_point():
    with Lab(3, 1, disks=True) as lab:
        node = lab.nodes[0]
        use_state_directory(node)
        lab.start()
        node.kill()
        run(f"umount {node.drives[0]}")
        assert_start_fails(node, f"{node.drives[0]} is not mounted")


@pytest.mark.root
def test_fstab_reveals_a_missing_mount_without_a_state_directory():
    with contextlib.ExitStack() as stack:
        server = stack.push(Server(1))
        etc = server.home / "etc"
        etc.mkdir()
        (etc / "fstab").write_text(f"LABEL=data {server.home} xfs nofail 0 2\n")
        server.limits = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc && exec "$@"', etc]
        assert_start_fails(server, f"{server.home} is not mounted")
