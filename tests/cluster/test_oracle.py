"""The oracle of queues finds histories that are wrong, and lets those pass that only look so."""

from collections import Counter

import pytest

from oracle import Oracle, Reader
from routes import judge


def violations(history: str) -> list[str]:
    """Of a quorum queue with the readers a and b. Messages are known by their numbers, and confirmed unless it is said."""
    oracle = Oracle({"q": "quorum", "other": "quorum"}, Counter())
    readers = {name: Reader("q", "library", name) for name in "ab"}
    came, acked = {name: [] for name in readers}, {name: [] for name in readers}
    for step in history.split(", "):
        match step.split():
            case ["published"]:
                oracle.confirmed(oracle.publishes("q", "p", 1), "library")
            case ["withheld"]:
                oracle.publishes("q", "p", 1).is_withheld = True
            case [reader, "gets", number, *again]:
                came[reader].append(oracle.delivered(readers[reader], f"p 1 {number}", bool(again)))
            case [reader, "acknowledges"]:
                oracle.acknowledges(came[reader][-1].message)
                acked[reader].append(came[reader][-1])
            case [reader, "is", "answered"]:
                oracle.answered(came[reader], acked[reader])
                came[reader], acked[reader] = [], []
            case ["broken", "off", queue]:
                oracle.broken_off(queue)
            case ["over"]:
                oracle.violations += [f"{message} is lost" for message in oracle.missing.values()]
            case _:
                raise ValueError(step)
    return oracle.violations


WRONG = {
    "a gets 0": "nobody published",
    "published, a gets 0, over": "is lost",
    "published, a gets 0, b gets 0": "without the mark",
    "published, published, a gets 1, a gets 0": "came after 1",
    "published, a gets 0, a acknowledges, a is answered, b gets 0 again, b is answered": "had acknowledged it",
    "published, a gets 0, b gets 0 again, a acknowledges, b acknowledges, a is answered, b is answered": "both acknowledgements",
    "withheld, a gets 0": "not committed",
    "broken off q, published, over": "is lost",
    "published, broken off other, over": "is lost",
}
RIGHT = [
    "published, a gets 0, b gets 0 again, a acknowledges, b acknowledges, b is answered, over",
    "published, a gets 0, a acknowledges, a is answered, b gets 0 again, over",
    "withheld, over",
    "published, broken off q, over",
]


@pytest.mark.parametrize("history", WRONG)
def test_what_is_wrong_is_found(history):
    (found,) = violations(history)
    assert WRONG[history] in found


@pytest.mark.parametrize("history", RIGHT)
def test_what_may_be_passes(history):
    assert not violations(history)


@pytest.mark.parametrize(
    ("queue", "numbers", "verdict"),
    [
        ("classic-copies", [0, 2], "1 was confirmed and is lost"),
        ("classic-copies", [0, 1, 1], "1 is there twice"),
        ("classic-copies", [1, 0], "0 came after 1"),
        ("classic-copies", [2, 0, 1], None),
        ("classic-letters", [1], "0 was confirmed and is lost"),
        ("classic-letters", [1, 0, 1], None),
    ],
)
def test_copies_and_letters_are_judged(queue, numbers, verdict):
    """The first two of three messages are confirmed, and of one channel."""
    assert judge({queue: numbers}, {0, 1}, [1, 1, 2]) == ([f"{queue}: {verdict}"] if verdict else [])
