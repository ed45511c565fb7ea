"""The linearizability checker accepts valid histories and detects injected violations."""

import itertools
import random

from harness import assert_equal
from harness.cluster.history import INDETERMINATE_END, Event, assert_linearizable, first_violation


def parse_events(text):
    """Parses `put a 0-1, read a 2-3` (kind, value, times). See `Event` for the kinds.

    `~` means that the key is absent, and `?` marks an indeterminate write (one without a response).
    """
    parsed = []
    for entry in text.split(", "):
        kind, value, times = entry.split()
        started, finished = times.split("-")
        parsed.append(
            Event(
                "k",
                kind,
                float(started),
                INDETERMINATE_END if finished == "?" else float(finished),
                None if value == "~" else value,
            )
        )
    return parsed


def test_invalid_histories_are_rejected():
    for label, text in {
        "a lost write": "put a 0-1, put b 2-3, read a 4-5",
        "a missing acknowledged write": "put a 0-1, read ~ 2-3",
        "a deleted value that reappears": "put a 0-1, delete ~ 2-3, read ~ 4-5, read a 6-7",
        "an old value read after a newer one": "put a 0-1, put b 2-9, read b 3-4, read a 5-6",
        "an old value read after an indeterminate write was read": "put a 0-1, put b 2-?, read b 3-4, read a 5-6",
        "an indeterminate write applied twice": "put b 0-?, read b 1-2, put a 3-4, read b 5-6",
        "an indeterminate delete applied twice": "put a 0-1, delete ~ 2-?, read ~ 3-4, put b 5-6, read ~ 7-8",
        "two successful creates": "create a 0-5, create b 1-4",
        "a successful create and an indeterminate one that was read": "create a 0-?, create b 1-4, read a 5-6",
        "a rejected create of an absent key": "put a 0-1, delete ~ 2-3, refused ~ 4-5",
        "a value that was never written": "put a 0-1, read x 0-2",
        "a value read before it was written": "read a 0-1, put a 2-3",
    }.items():
        assert_equal(first_violation(parse_events(text)) is not None, True, f"the checker detects {label}: {text}")


def test_valid_histories_are_accepted():
    for text in (
        "read ~ 0-1, put a 2-3, read a 4-5, delete ~ 6-7, read ~ 8-9",
        "put a 0-9, read ~ 1-2, read a 3-4",
        "put a 0-5, put b 1-6, read a 7-8",
        "put a 0-1, put b 2-?, read a 3-4, read b 5-6, read b 7-8",
        "put a 0-1, delete ~ 2-?, read a 3-4, read ~ 5-6, put b 7-8",
        "put a 0-1, create b 2-?, read a 3-4, delete ~ 5-6, read b 7-8",
        "put a 0-1, create b 2-?, delete ~ 3-?, read b 7-8",
        "put a 0-?, refused ~ 1-2, delete ~ 3-4, create b 5-6",
        "create a 0-5, refused ~ 1-4",
    ):
        assert_equal(first_violation(parse_events(text)), None, text)


def brute_force_check(events):
    """A reference checker that tries every order."""
    completed = [event for event in events if event.finished < INDETERMINATE_END]
    indeterminate = [event for event in events if event.finished == INDETERMINATE_END]
    for count in range(len(indeterminate) + 1):
        for subset in itertools.combinations(indeterminate, count):
            for order in itertools.permutations([*completed, *subset]):
                if all(
                    one.started <= other.finished for one, other in itertools.combinations(order, 2)
                ) and is_valid_order(order):
                    return True
    return False


def is_valid_order(order):
    value = None
    for event in order:
        if not event.is_possible(value):
            return False
        value = event.after(value)
    return True


def test_checker_agrees_with_brute_force(plan):
    rng, verdicts = plan.rng("search"), {True: 0, False: 0}
    for number in range(1500):
        history, length = [], rng.randint(2, 6)
        for value in "abcdef"[:length]:
            kind, started = rng.choice(["put", "create", "refused", "delete", "read", "read"]), rng.random() * 5
            value = {"read": rng.choice([None, *"abcdef"[:length]]), "delete": None, "refused": None}.get(kind, value)
            is_indeterminate = kind in ("put", "create", "delete") and rng.random() < 0.4
            history.append(
                Event("k", kind, started, INDETERMINATE_END if is_indeterminate else started + rng.random() * 2, value)
            )
        verdict = brute_force_check(history)
        assert_equal(first_violation(history) is None, verdict, f"linearizability of history {number}: {history}")
        verdicts[verdict] += 1
    assert_equal(min(verdicts.values()) > 100, True, f"both verdicts are common: {verdicts}")


def test_long_history_with_one_stale_read_is_rejected(plan):
    """A realistic history with many clients and indeterminate writes, plus one stale read."""
    rng, value, history, written = plan.rng("long"), None, [], []
    for number in range(2000):
        moment, kind = number / 100, rng.choice(["put", "delete", "read", "read", "create"])
        started, finished = moment - rng.random() / 30, moment + rng.random() / 30
        if kind == "create" and value:
            kind, event_value = "refused", None
        else:
            event_value = {"read": value, "delete": None}.get(kind, f"{number:08}")
        takes_effect, is_indeterminate = rng.random() < 0.5, kind in ("put", "create", "delete") and rng.random() < 0.2
        history.append(Event("k", kind, started, INDETERMINATE_END if is_indeterminate else finished, event_value))
        if kind != "refused" and (takes_effect or not is_indeterminate):
            value = event_value
        if kind == "put" and not is_indeterminate:
            written.append(history[-1])
    assert_linearizable(history)
    old = random.Random(1).choice(written[:100])
    stale = Event("k", "read", 19, 19.001, old.value)
    assert_equal(first_violation([*history, stale]) is not None, True, "the checker detects the stale read")
