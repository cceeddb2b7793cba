"""What clients of the stream protocol saw of one stream, and whether it may have been so.

The broker promises (docs/streams.md, "In a cluster"):

- What was confirmed is in the stream, and nothing is there twice. Messages are in the order of their connection; those of
  a publisher with a name in the order of all its connections, and without a gap since it sends the unconfirmed again.
- An offset is the same message for everybody, for ever. A reader gets one after the other.
- A stored offset holds once a question behind it is answered. Others may arrive late, but none arrives twice.
- A member of a group is told to begin and to end in turn, and is sent messages only in between. Two may take themselves
  for the active one while things fail.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

LIBRARY = "stream protocol"


@dataclass
class Source:
    """A publisher with a name, or one connection of a publisher without. Its messages have the numbers from 1."""

    name: str
    is_named: bool
    sent: int = 0
    read: int = 0
    unconfirmed: dict[int, bytes] = field(default_factory=dict)


@dataclass
class Subscription:
    name: str
    next: int
    """Never beyond what somebody has read: so the oracle comes to know the stream in its order."""
    is_active: bool = True
    has_begun: bool = False


@dataclass
class Bookmark:
    """The offset under one name. One client stores it, never the same one twice, and not while it waits for an answer."""

    name: str
    told: int | None = None
    stored: list[int] = field(default_factory=list)
    """On the present connection, since its last answer."""
    late: list[list[int]] = field(default_factory=list)
    """The same of each connection that was given up."""

    def reconnects(self) -> None:
        self.late, self.stored = [offsets for offsets in (*self.late, self.stored) if offsets], []


class StreamOracle:
    def __init__(self, violation: Callable[[str], None], counts: Counter[tuple[str, str]]) -> None:
        self.violation, self.counts = violation, counts
        self.stream: list[bytes] = []
        """As far as anybody has read it."""
        self.unread: dict[bytes, tuple[Source, int]] = {}
        self.missing: set[bytes] = set()
        """What was confirmed and nobody has read."""

    def publishes(self, source: Source) -> int:
        source.sent += 1
        body = source.unconfirmed[source.sent] = f"{source.name} {source.sent}".encode()
        self.unread[body] = source, source.sent
        return source.sent

    def confirmed(self, source: Source, number: int) -> None:
        if (body := source.unconfirmed.pop(number, None)) is None:
            return self.violation(f"{source.name} does not wait for a confirm of {number}")
        self.counts[LIBRARY, "confirmed"] += 1
        if body in self.unread:
            self.missing.add(body)

    def delivered(self, reader: Subscription, first: int, bodies: list[bytes]) -> None:
        if not reader.is_active:
            return self.violation(f"{reader.name} got offset {first} out of its turn")
        # Chunks come whole, so the first one may begin before what was asked for.
        if first > reader.next or (reader.has_begun and first < reader.next):
            return self.violation(f"{reader.name} got offset {first} in place of {reader.next}")
        reader.next, reader.has_begun = first + len(bodies), True
        self.counts[LIBRARY, "deliveries"] += len(bodies)
        for offset, body in enumerate(bodies, first):
            if offset == len(self.stream):
                self._append(body)
            elif body != self.stream[offset]:
                self.violation(f"{reader.name} got {body} at offset {offset}, which was {self.stream[offset]}")

    def _append(self, body: bytes) -> None:
        what = f"{body} at offset {len(self.stream)}"
        if body in self.unread:
            source, number = self.unread.pop(body)
            if number < source.read or (source.is_named and number != source.read + 1):
                self.violation(f"{what} comes after number {source.read}")
            source.read = number
        else:
            self.violation(f"{what} is there twice" if body in self.stream else f"nobody published {what}")
        self.stream.append(body)
        self.missing.discard(body)

    def updated(self, member: Subscription, is_active: bool, offset: int) -> None:
        """A member is told to begin or to end, and answers with that offset."""
        if is_active == member.is_active:
            self.violation(f"{member.name} is told to {'begin' if is_active else 'end'}, which changes nothing")
        member.is_active, member.next, member.has_begun = is_active, offset, False

    def told(self, bookmark: Bookmark, offset: int | None) -> None:
        expected = bookmark.stored[-1] if bookmark.stored else bookmark.told
        if late := next((offsets for offsets in bookmark.late if offset in offsets), None):
            del late[: late.index(offset) + 1]
        elif offset != expected:
            self.violation(f"{bookmark.name} is told that it has stored {offset}, not {expected}")
        bookmark.told, bookmark.stored = offset, []

    def is_arranged(self, members: list[Subscription], offset: int) -> bool:
        """Whether exactly one is active, and has been sent that offset or a later one."""
        active = [member for member in members if member.is_active]
        return len(active) == 1 and active[0].has_begun and active[0].next > offset

    def ends(self, readers: list[Subscription]) -> None:
        """These have had the time to read everything."""
        if self.missing:
            self.violation(f"{len(self.missing)} confirmed messages are not in the stream: {sorted(self.missing)[:5]}")
        for reader in readers:
            if reader.next < len(self.stream):
                self.violation(f"{reader.name} came to offset {reader.next} of {len(self.stream)}")
