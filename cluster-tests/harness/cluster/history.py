"""A linearizability checker for the request history of each key.

The search visits requests in order of completion and tracks every possible state of the key. An
indeterminate write (one without a response) may take effect at any time after it started, or never.
It is considered only where its effect is observed.
"""

import math
from dataclasses import dataclass

# The end time of an indeterminate write.
INDETERMINATE_END = math.inf
STATES_MAX = 200_000


@dataclass(frozen=True, eq=False)
class Event:
    """One request.

    `kind` is put, create (put if absent), refused (a create that found an object), delete or read.
    `value` is the digest that was written or read, or None if absent. Each write has a unique
    value.
    """

    key: str
    kind: str
    started: float
    finished: float
    value: str | None = None
    origin: str = ""

    def is_possible(self, value):
        """Returns whether this outcome is possible when the key holds `value`."""
        return {"read": value == self.value, "create": value is None, "refused": value is not None}.get(self.kind, True)

    def after(self, value):
        return value if self.kind in ("read", "refused") else self.value


@dataclass(frozen=True)
class State:
    """The key's value, the pending requests already applied, and the indeterminate writes consumed."""

    value: str | None = None
    done: frozenset = frozenset()
    used: frozenset = frozenset()


def first_violation(events):
    """Returns the first request on one key that cannot be linearized, or None."""
    moments = [(event.started, 0, event) for event in events]
    moments += [(event.finished, 1, event) for event in events if event.finished < INDETERMINATE_END]
    read = {event.value for event in events if event.kind == "read"}
    states, pending, indeterminate = {State()}, [], []
    for _, is_end, event in sorted(moments, key=lambda moment: moment[:2]):
        if not is_end:
            (pending if event.finished < INDETERMINATE_END else indeterminate).append(event)
            continue
        states = states_after(event, states, pending, indeterminate, read)
        pending.remove(event)
        if not states:
            return event
    return None


def states_after(event, states, pending, indeterminate, read):
    """Returns every possible state after applying `event`, preceded by any other pending requests."""
    found, seen, stack = set(), set(states), list(states)
    while stack:
        state = stack.pop()
        if event in state.done:
            found.add(State(state.value, state.done - {event}, state.used))
            continue
        for other in pending:
            if other not in state.done:
                fresh = set(successors(state, other, indeterminate, read)) - seen
                seen |= fresh
                stack += fresh
        if len(seen) > STATES_MAX:
            raise AssertionError(f"{event.key}: more than {STATES_MAX} states, use more keys or fewer clients")
    return prune_dominated(found)


def successors(state, event, indeterminate, read):
    """Yields the states after applying `event` next. Indeterminate writes precede it only if it needs them."""
    done = state.done | {event}
    if event.is_possible(state.value):
        yield State(event.after(state.value), done, state.used)
        return
    free = [other for other in indeterminate if other not in state.used]
    delete = next((other for other in free if other.kind == "delete"), None)
    if event.is_possible(None) and delete:
        yield State(event.after(None), done, state.used | {delete})
    unread = False
    for write in free:
        if write.kind == "delete" or not event.is_possible(write.value) or (unread and write.value not in read):
            continue
        # Writes that were never read are interchangeable.
        unread |= write.value not in read
        if write.is_possible(state.value):
            yield State(event.after(write.value), done, state.used | {write})
        elif delete:
            yield State(event.after(write.value), done, state.used | {write, delete})


def prune_dominated(states):
    """Drops states that consumed more indeterminate writes than an otherwise equal state."""
    groups = {}
    for state in states:
        groups.setdefault((state.value, state.done), []).append(state)
    return {
        state for group in groups.values() for state in group if not any(other.used < state.used for other in group)
    }


def format_violation(events, violation, count=16):
    """Formats a violation with the preceding and concurrent requests."""
    earlier = sorted(
        (event for event in events if event.started <= violation.finished), key=lambda event: event.started
    )
    writes = [event for event in earlier if event.kind != "read" and event.value == violation.value and violation.value]
    start = min(event.started for event in events)
    lines = [f"{violation.key}: the marked request cannot be linearized"]
    for event in sorted({*writes, *earlier[-count:], violation}, key=lambda event: event.started):
        lines.append(
            f"{'->' if event is violation else '  '} {event.started - start:8.3f} to {event.finished - start:8.3f}  {event.kind:7} "
            f"{(event.value or 'nothing')[:8]:8} {event.origin}"
        )
    return "\n".join(lines)


def assert_linearizable(events):
    """Fails with a report for each key whose history is not linearizable."""
    keys = {}
    for event in events:
        keys.setdefault(event.key, []).append(event)
    reports = [
        format_violation(key_events, violation)
        for key_events in keys.values()
        if (violation := first_violation(key_events))
    ]
    if reports:
        raise AssertionError("\n".join([f"{len(reports)} of {len(keys)} keys", *reports]))
