"""Runs `sarsen admin layout` as root through one node. A command that fails raises `AssertionError`."""

import json

from harness import wait_until
from harness.pools import admin_command


def run(server, action, *arguments):
    """Returns the first JSON document that a subcommand prints."""
    lines = admin_command(server, "layout", action, "--json", *arguments).splitlines()
    return json.loads(next(line for line in lines if line.startswith("{")))


def status(server, pool=0):
    return run(server, "status", "--pool", pool)


def drives(server, pool=0):
    """Returns the status of each drive by its endpoint."""
    return {drive["endpoint"]: drive for drive in status(server, pool)["drives"]}


def apply(server, *flags):
    """Starts a change, and returns its plan."""
    return run(server, "apply", *flags)


def wait_until_online(server, seconds=60, pool=0):
    wait_until("all drives are online", lambda: all(one["online"] for one in drives(server, pool).values()), seconds)


def wait_until_settled(server, seconds=240, pool=0):
    """Waits until nothing moves, and the online drives have deleted what moved away. Returns the status."""
    last = {}

    def is_settled():
        last.update(status(server, pool))
        return last["settled"] and not any(drive["online"] and drive["releasedSlots"] for drive in last["drives"])

    try:
        wait_until("the layout is settled", is_settled, seconds)
    except AssertionError as error:
        raise AssertionError(f"{error}: {last}") from None
    return status(server, pool)


def wait_for_reason(server, text, seconds=240):
    """Waits until all positions have moved, and the status waits for something that contains `text`."""

    def is_waiting():
        current = status(server)
        return not current["pendingMoves"] and any(text in reason for reason in current["waitingFor"])

    wait_until(f"the layout waits for {text}", is_waiting, seconds)
