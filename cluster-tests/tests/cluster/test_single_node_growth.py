"""A single node gains peers, by `admin layout add` or by an appended argument, and loses them again."""

import contextlib
import shutil

import pytest

from harness import Server, layout, wait_until
from harness.objects import assert_bucket_contents, fill
from harness.ports import free_port


@pytest.fixture
def first():
    """A running server with one drive, which its arguments name by path."""
    with Server(drives=1) as server:
        yield server


@pytest.fixture
def others(first):
    """Two servers that are configured to join the first one, and are not running."""
    servers = [Server(groups=(2,)) for _ in range(2)]
    arguments = [url(server) for server in (first, *servers)]
    with contextlib.ExitStack() as stack:
        for server in servers:
            server.drive_args = arguments
            stack.push(server)
        yield servers


@pytest.fixture
def check(first):
    """Stores objects, and returns a function that writes another one and reads all through a server."""
    bucket = first.bucket()
    stored = fill(first.client(), bucket, 20)

    def run(server, label):
        s3 = server.client(retries={"max_attempts": 5})
        stored[label] = label.encode()
        s3.put_object(Bucket=bucket, Key=label, Body=stored[label])
        assert_bucket_contents(s3, bucket, stored, label)

    return run


def url(server):
    return f"{server.endpoint}{server.drive_args[0]}"


def change_mode(server, action, *arguments):
    """Runs a layout command, and waits for the restart that it causes."""
    starts = count_starts(server)
    layout.admin_command(server, "layout", action, *arguments)
    wait_until("the server has restarted", lambda: count_starts(server) > starts and server.is_ready(), 60)


def count_starts(server):
    return server.log.read_text().count("online, erasure code")


def restart(server):
    server.kill()
    server.start()


def test_single_drive_grows_into_a_cluster_that_survives_its_loss(first, others, check):
    arguments = others[0].drive_args
    # One node waits for its registration, and the other starts after it.
    others[0].spawn()
    change_mode(first, "add", "--address", first.address, *arguments[1:])
    others[1].start()
    wait_until("the waiting node is ready", others[0].is_ready, 60)
    layout.wait_until_online(first)
    check(others[0], "joined")
    layout.apply(first, "--width", 3)
    assert layout.wait_until_settled(first)["parity"] == 1
    first.kill()
    check(others[1], "without the first node")
    assert first.passes_check()
    first.start()
    check(first, "old arguments")
    first.drive_args = arguments
    restart(first)
    check(first, "URL arguments")


@pytest.mark.parametrize("has_address", [False, True])
def test_nodes_that_never_start_do_no_harm_and_can_be_removed(first, check, has_address):
    if has_address:
        first.drive_args = [url(first)]
        restart(first)
    flags = [] if has_address else ["--address", first.address]
    typos = [f"http://127.0.0.1:{free_port()}/data" for _ in range(2)]
    for attempt in ("first", "second"):
        change_mode(first, "add", *flags, *typos)
        check(first, f"{attempt} addition")
        restart(first)
        check(first, f"{attempt} restart")
        change_mode(first, "remove", *typos)
        check(first, f"{attempt} removal")
    restart(first)
    assert list(layout.drives(first)) == [str(first.drive_args[0])]


def test_node_that_has_joined_can_be_drained_and_removed(first, others, check):
    second = others[0]
    second.drive_args = second.drive_args[:2]
    change_mode(first, "add", "--address", first.address, second.drive_args[1])
    second.start()
    layout.wait_until_online(first)
    check(second, "joined")
    layout.apply(first, "--drain", second.address)
    wait_until("two drives are drained", lambda: sum(one["safeToUnplug"] for one in layout.drives(first).values()) == 2)
    change_mode(first, "remove", second.address)
    check(first, "removed")
    restart(first)
    check(first, "restarted")


def test_restart_with_an_appended_argument_adds_nodes_and_parity(first, others, check):
    first.stop()
    first.drive_args = others[0].drive_args
    for server in (*others, first):
        server.spawn()
    for server in (*others, first):
        wait_until("the node is ready", server.is_ready, 60)
    wait_until("the layout is widened", lambda: layout.status(first)["width"] == 2, 60)
    assert all(drive["positions"] for drive in layout.wait_until_settled(first)["drives"])
    check(others[1], "grown")


def test_unusable_address_is_refused_and_changes_nothing(first):
    peer = f"127.0.0.1:{free_port()}"
    with Server(drives=1) as stranger:
        for address, drive, error in [
            (None, f"http://{peer}/data", "pass --address"),
            ("node1", f"http://{peer}/data", "expected HOST:PORT"),
            (f"127.0.0.1:{free_port()}", f"http://{peer}/data", "does not reach this server"),
            (stranger.address, f"http://{peer}/data", "but another one"),
            (first.address, f"https://{peer}/data", "as http://HOST:PORT/PATH"),
            (first.address, "http://node2:9000/data", "other machines cannot reach"),
        ]:
            with pytest.raises(AssertionError, match=error):
                layout.admin_command(first, "layout", "add", *(["--address", address] if address else []), drive)
    first.variables = {"SARSEN_ROOT_USER": "", "SARSEN_ROOT_PASSWORD": "", "SARSEN_DEV": "off", "SARSEN_CI_CD": "on"}
    restart(first)
    with pytest.raises(AssertionError, match="SARSEN_ROOT_PASSWORD"):
        layout.admin_command(first, "layout", "add", "--address", first.address, f"http://{peer}/data")
    assert list(layout.drives(first)) == [str(first.drives[0])]


def test_copy_of_a_grown_node_does_not_start_at_another_address(first):
    change_mode(first, "add", "--address", first.address, f"http://127.0.0.1:{free_port()}/data")
    first.stop()
    copy = Server(drives=1)
    shutil.copytree(first.drives[0], copy.drives[0], dirs_exist_ok=True)
    with pytest.raises(AssertionError, match=f"does not listen at {first.address}"), copy:
        pass


def test_damaged_first_drive_is_rebuilt_once_the_layout_has_parity(first, check):
    added = first.add_group(3)
    restart(first)
    wait_until("the layout is widened", lambda: layout.status(first)["width"] == 3, 60)
    layout.wait_until_settled(first)
    first.stop()
    for manifest in first.drives[0].glob("index/MANIFEST*"):
        manifest.write_bytes(b"damaged")
    first.clear_log()
    first.start()
    assert "excluded from the read quorum until it is rebuilt" in first.log.read_text()
    wait_until("the drive is rebuilt", lambda: "rebuild complete" in first.log.read_text(), 120)
    first.stop()
    shutil.rmtree(added[0])
    first.start()
    check(first, "rebuilt")
