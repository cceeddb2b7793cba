"""The oracle of streams finds histories that are wrong, and lets those pass that only look so."""

from collections import Counter

import pytest

from stream_oracle import Bookmark, Source, StreamOracle, Subscription


def violations(history: str) -> list[str]:
    """Publishers n (with a name) and u (without) have sent three messages each. There are readers a and b, and a member m."""
    found = []
    oracle, bookmark = StreamOracle(found.append, Counter()), Bookmark("k")
    sources = {name: Source(name, is_named=name == "n") for name in "nu"}
    readers = {name: Subscription(name, 0, is_active=name != "m") for name in "abm"}
    for source in [*sources.values()] * 3:
        oracle.publishes(source)
    for step in history.split(", "):
        match step.split():
            case ["confirmed", message]:
                oracle.confirmed(sources[message[0]], int(message[1]))
            case [reader, "gets", first, *messages]:
                oracle.delivered(readers[reader], int(first), [" ".join(message).encode() for message in messages])
            case ["m", "begins", offset]:
                oracle.updated(readers["m"], True, int(offset))
            case ["m", "ends"]:
                oracle.updated(readers["m"], False, 0)
            case ["stores", *offsets]:
                bookmark.stored += map(int, offsets)
            case ["reconnects"]:
                bookmark.reconnects()
            case ["told", offset]:
                oracle.told(bookmark, None if offset == "none" else int(offset))
            case ["over"]:
                oracle.ends([readers["a"]])
            case _:
                raise ValueError(step)
    return found


WRONG = {
    "confirmed u1, confirmed u1": "does not wait",
    "confirmed u4": "does not wait",
    "confirmed u1, a gets 0 u2, over": "not in the stream",
    "b gets 0 n1 n2, a gets 0 n1, over": "came to offset 1 of 2",
    "a gets 0 n1 n1": "twice",
    "a gets 0 u1 u2 u1": "twice",
    "a gets 0 u4": "nobody published",
    "a gets 0 u2 u1": "after number 2",
    "a gets 0 n1 n3": "after number 1",
    "a gets 1 n1": "in place of 0",
    "a gets 0 n1, a gets 2 n2": "in place of 1",
    "a gets 0 n1, a gets 0 n1": "in place of 1",
    "a gets 0 n1, b gets 0 u1": "which was",
    "m gets 0 n1": "out of its turn",
    "m begins 0, m ends, m gets 0 n1": "out of its turn",
    "m begins 0, m begins 0": "changes nothing",
    "m ends": "changes nothing",
    "told 1": "stored 1, not None",
    "stores 1 2, told 1": "stored 1, not 2",
    "stores 0, told 0, reconnects, told none": "stored None, not 0",
    "stores 1 2, told 2, reconnects, told 1": "stored 1, not 2",
    "stores 1 2, reconnects, told 2, told 1": "stored 1, not 2",
    "stores 1, reconnects, told 1, stores 2, told 2, told 1": "stored 1, not 2",
}
ALLOWED = [
    "confirmed n1, a gets 0 n1 u1 u3, confirmed u3, b gets 0 n1, over",
    "a gets 0 n1 n2, m begins 1, m gets 0 n1 n2, m ends, m begins 0, m gets 0 n1 n2",
    "stores 1, reconnects, told none",
    "stores 1 2, reconnects, stores 3, told 3, told 1, told 1, stores 4, told 2",
]


@pytest.mark.parametrize("history", WRONG)
def test_what_is_wrong_is_found(history):
    [found] = violations(history)
    assert WRONG[history] in found


@pytest.mark.parametrize("history", ALLOWED)
def test_what_is_allowed_passes(history):
    assert not violations(history)


def test_a_group_needs_one_active_member_that_is_served():
    served, unserved, waiting = Subscription("a", 6, has_begun=True), Subscription("b", 6), Subscription("c", 0, is_active=False)
    oracle = StreamOracle(pytest.fail, Counter())
    assert oracle.is_arranged([served, waiting], 5)
    assert not oracle.is_arranged([served, waiting], 6)
    assert not any(oracle.is_arranged(members, 5) for members in ([waiting], [unserved], [served, unserved]))
