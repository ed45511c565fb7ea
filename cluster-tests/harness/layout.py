"""Runs `sarsen admin layout` as root through one node. A command that fails raises `AssertionError`."""

import json
import os
import subprocess
import tempfile

from harness import BINARY, CLOCK_ENV, PASSWORD, USER, wait_until
from harness.admin_api import admin_request


def admin_command(server, command, action, *arguments):
    """Runs `sarsen admin COMMAND ACTION` as root through one node, and returns its output."""
    with tempfile.TemporaryDirectory() as home:
        url = f"http://{USER}:{PASSWORD}@{server.address}"
        result = subprocess.run(
            [BINARY, "admin", command, action, "node", *map(str, arguments)],
            env={"PATH": os.environ["PATH"], "HOME": home, "SARSEN_HOST_node": url, **CLOCK_ENV},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=60,
        )
    if result.returncode:
        raise AssertionError(f"admin {command} {action} {arguments}: {result.stdout}")
    return result.stdout


def decommission(server, action, *arguments):
    """Runs `sarsen admin decommission ACTION` and returns its output."""
    return admin_command(server, "decommission", action, *arguments)


def run(server, action, *arguments):
    """Returns the first JSON document that a subcommand prints."""
    lines = admin_command(server, "layout", action, "--json", *arguments).splitlines()
    return json.loads(next(line for line in lines if line.startswith("{")))


def status(server):
    return run(server, "status")


def drives(server):
    """Returns the status of each drive by its endpoint."""
    return {drive["endpoint"]: drive for drive in status(server)["drives"]}


def apply(server, *flags):
    """Starts a change, and returns its plan."""
    return run(server, "apply", *flags)


def wait_until_online(server, seconds=60):
    wait_until("all drives are online", lambda: all(one["online"] for one in drives(server).values()), seconds)


def add_drives(node, count):
    """Registers drives of a single node, which lists them from its next start on."""
    run(node, "add", *(node.new_drive() for _ in range(count)))
    node.arguments = node.drives
    wait_until_online(node)


def wait_until_settled(server, seconds=240):
    """Waits until nothing moves, and the online drives have deleted what moved away. Returns the status."""
    last = {}

    def is_settled():
        last.update(status(server))
        return last["settled"] and not any(drive["online"] and drive["releasedSlots"] for drive in last["drives"])

    try:
        wait_until("the layout is settled", is_settled, seconds)
    except AssertionError as error:
        raise AssertionError(f"{error}: {last}") from None
    return status(server)


def wait_for_reason(server, text, seconds=240):
    """Waits until all data has moved, and the status waits for something that contains `text`."""

    def is_waiting():
        current = status(server)
        is_moving = current["pendingMoves"] or "widthChange" in current
        return not is_moving and any(text in reason for reason in current["waitingFor"])

    wait_until(f"the layout waits for {text}", is_waiting, seconds)


def list_groups(server):
    """Returns the drive groups in MinIO's form, as pools."""
    return admin_request(server, "GET", "pools/list")


def wait_until_decommissioned(server, group, seconds=240):
    def is_complete():
        return list_groups(server)[group]["decommissionInfo"].get("complete")

    wait_until("the decommission is complete", is_complete, seconds)


def wait_until_filled(server, count, seconds=240):
    """Waits until `count` drives have positions, and nothing moves. Returns the status."""

    def are_used():
        return sum(drive["positions"] > 0 for drive in status(server)["drives"]) == count

    wait_until(f"{count} drives have positions", are_used, seconds)
    return wait_until_settled(server, seconds)
