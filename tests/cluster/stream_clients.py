"""Clients of the stream protocol that go on whatever happens, beside those of clients.py and in their thread."""

import contextlib
import itertools
import math
import pathlib
import socket
import struct
import sys
import time
from collections.abc import Iterable, Iterator

from clients import TICK, WINDOW, Client, Clients
from nodes import Cluster
from stream_oracle import LIBRARY, Bookmark, Source, StreamOracle, Subscription

sys.path.append(str(pathlib.Path(__file__).parents[1] / "streams/python"))
import wire  # noqa: E402

STREAM, PORT = "stream", 5552
OK, NO_OFFSET = 1, 19


class Link:
    """Unlike `wire.Client` it never waits: a frozen node would hold up all clients."""

    def __init__(self, host: str):
        self.input, self.output, self.is_lost = bytearray(), bytearray(), False
        self.socket = socket.socket()
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        self.socket.connect_ex((host, PORT))
        self.ask(wire.PEER_PROPERTIES, wire.table({}))
        self.ask(wire.HANDSHAKE, b"")
        self.ask(wire.AUTHENTICATE, wire.plain("guest"))

    def send(self, key: int, body: bytes) -> None:
        self.output += struct.pack(">IHH", len(body) + 4, key, 1) + body

    def ask(self, key: int, body: bytes) -> None:
        self.send(key, struct.pack(">I", 7) + body)

    def heard(self) -> Iterator[tuple[int, bytes]]:
        try:
            with contextlib.suppress(BlockingIOError):
                if self.output:
                    del self.output[: self.socket.send(self.output)]
                self.input += (read := self.socket.recv(1 << 16))
                self.is_lost = not read
        except OSError:
            self.is_lost = True
        while len(self.input) >= (end := 4 + int.from_bytes(self.input[:4])):
            frame = bytes(self.input[:end])
            del self.input[:end]
            yield int.from_bytes(frame[4:6]), frame[8:]

    def close(self) -> None:
        self.socket.close()

    def is_gone(self) -> bool:
        return True


class StreamClient(Client):
    """Has one publisher or subscription at most, with the number 1."""

    def __init__(self, streams: "Streams", place: int):
        super().__init__(streams, LIBRARY, place)
        self.streams = streams
        self.name = f"stream-{type(self).__name__.lower()}-{place}"
        self.is_asking = False

    def _listen(self) -> None:
        if self.streams.are_staying:
            self.leaves_at = math.inf
        for key, body in self.link.heard():
            command, code = key ^ wire.RESPONSE, int.from_bytes(body[4:6])
            if not self.is_open:
                self._open(key, code)
            elif command == wire.QUERY_OFFSET and code in (OK, NO_OFFSET):
                self.heard_at, self.is_asking = time.monotonic(), False
                self.answered(int.from_bytes(body[6:]) if code == OK else None)
            elif key == wire.HEARTBEAT:
                # It has asked for none, but an alarm holds it up.
                continue
            elif command not in (wire.DECLARE_PUBLISHER, wire.SUBSCRIBE) or code != OK:
                self.hear(key, body)
            if not self.link:
                return
        if self.link.is_lost:
            self.leave()

    def _open(self, key: int, code: int) -> None:
        """One that is not let in goes to the next node, at the end of its patience."""
        if key == wire.TUNE:
            self.link.send(wire.TUNE | wire.RESPONSE, struct.pack(">II", 1 << 20, 0))
            self.link.ask(wire.OPEN, wire.texts("/"))
        elif (key, code) == (wire.OPEN | wire.RESPONSE, OK):
            self.is_open, self.is_asking = True, False
            self.oracle.counts[LIBRARY, "connections"] += 1
            self.begin()

    def hear(self, key: int, body: bytes) -> None:
        """The stream is never deleted and everything is allowed, so nothing may be refused."""
        self.oracle.violation(f"{self.name} does not wait for this: {key:#x} {body[:100]}")
        self.leave()

    def ask(self) -> None:
        self.is_asking = True
        self.link.ask(wire.QUERY_OFFSET, wire.texts(self.name, STREAM))

    def is_idle(self) -> bool:
        return True


class Unnamed(StreamClient):
    """Publishes some 10 short messages a second. The stream keeps all: some megabytes in half an hour."""

    source: Source | None = None
    connections = 0

    def begin(self) -> None:
        self.connections += 1
        self.source = Source(f"{self.name} {self.connections}", is_named=False)
        self.link.ask(wire.DECLARE_PUBLISHER, b"\x01" + wire.texts("", STREAM))

    def work(self) -> None:
        if self.dice.random() < 0.08 and len(self.source.unconfirmed) < WINDOW:
            self.publish([self.oracle.publishes(self.source) for _ in range(self.dice.randint(1, 4))])

    def publish(self, numbers: Iterable[int]) -> None:
        bodies = self.source.unconfirmed
        if entries := [struct.pack(">Qi", number, len(bodies[number])) + bodies[number] for number in numbers]:
            self.link.send(wire.PUBLISH, struct.pack(">Bi", 1, len(entries)) + b"".join(entries))

    def hear(self, key: int, body: bytes) -> None:
        if key != wire.CONFIRM:
            return super().hear(key, body)
        self.heard_at = self.served_at = time.monotonic()
        for (number,) in struct.iter_unpack(">Q", body[5:]):
            self.oracle.confirmed(self.source, number)

    def is_idle(self) -> bool:
        return not (self.is_open and self.source.unconfirmed)


class Named(Unnamed):
    """Does not ask for its last number: it is for the broker to find what it has already."""

    def begin(self) -> None:
        self.source = self.source or Source(self.name, is_named=True)
        self.link.ask(wire.DECLARE_PUBLISHER, b"\x01" + wire.texts(self.name, STREAM))
        self.publish(self.source.unconfirmed)


class Keeper(StreamClient):
    """Stores offsets, and asks for them."""

    def __init__(self, streams: "Streams", place: int):
        super().__init__(streams, place)
        self.bookmark, self.offsets = Bookmark(self.name), itertools.count()

    def begin(self) -> None:
        self.bookmark.reconnects()
        # A new offset would hide the loss of the old one.
        self.ask()

    def work(self) -> None:
        if not self.is_asking and self.dice.random() < 0.04:
            self.bookmark.stored.append(offset := next(self.offsets))
            self.link.send(wire.STORE_OFFSET, wire.texts(self.name, STREAM) + struct.pack(">Q", offset))
        if not self.is_asking and self.dice.random() < 0.08:
            self.ask()

    def answered(self, offset: int | None) -> None:
        self.served_at = time.monotonic()
        self.oracle.told(self.bookmark, offset)


class Reader(StreamClient):
    """Goes on where it was."""

    def __init__(self, streams: "Streams", place: int):
        super().__init__(streams, place)
        self.subscription = Subscription(self.name, 0)

    def begin(self) -> None:
        self.subscribe(self.subscription.next, credit=200)

    def subscribe(self, offset: int, credit: int, group: dict[str, str] | None = None) -> None:
        self.subscription = Subscription(self.name, offset, is_active=not group)
        begin = wire.at(offset) if offset else wire.FIRST
        self.link.ask(wire.SUBSCRIBE, b"\x01" + wire.texts(STREAM) + begin + struct.pack(">H", credit) + wire.table(group or {}))

    def work(self) -> None:
        # So it keeps a connection that answers, and is noticed if it gets no messages there.
        if not self.is_asking and time.monotonic() > self.heard_at + 0.5:
            self.ask()

    def answered(self, _offset: int | None) -> None:
        pass

    def hear(self, key: int, body: bytes) -> None:
        if key != wire.DELIVER:
            return super().hear(key, body)
        self.heard_at = self.served_at = time.monotonic()
        chunk = wire.Chunk.of(body[1:])
        bodies, rest = [], chunk.entries
        for _ in chunk.offsets:
            end = 4 + int.from_bytes(rest[:4])
            bodies.append(rest[4:end])
            rest = rest[end:]
        self.oracle.delivered(self.subscription, chunk.offsets[0], bodies)
        self.link.send(wire.CREDIT, struct.pack(">BH", 1, 1))

    def is_idle(self) -> bool:
        return not self.oracle.missing and self.subscription.next == len(self.oracle.stream)


class Replayer(Reader):
    """Begins anywhere, with so little credit that faults find it behind, and that it stands still if some is lost."""

    def begin(self) -> None:
        self.subscribe(self.dice.randint(0, len(self.oracle.stream)), credit=2)

    def tick(self) -> None:
        if self.is_stopping:
            self.leave()
        super().tick()

    def is_idle(self) -> bool:
        return True


class Member(Reader):
    def begin(self) -> None:
        self.subscribe(0, credit=10, group={"single-active-consumer": "true", "name": "group"})

    def hear(self, key: int, body: bytes) -> None:
        if key == wire.CONSUMER_UPDATE:
            offset = len(self.oracle.stream)
            self.oracle.updated(self.subscription, bool(body[5]), offset)
            self.link.send(key | wire.RESPONSE, body[:4] + struct.pack(">H", OK) + wire.at(offset))
        else:
            super().hear(key, body)

    def answered(self, _offset: int | None) -> None:
        """One that waits for its turn can expect no more."""
        self.served_at = time.monotonic()

    def is_idle(self) -> bool:
        return True


class Auditor(Reader):
    """Reads all from the first offset, through one node: each has a replica of its own."""

    def __init__(self, streams: "Streams", place: int):
        super().__init__(streams, place)
        self.urls = itertools.repeat(streams.urls[place])


class Streams:
    """Adds a client of each kind for each node, where it begins."""

    def __init__(self, cluster: Cluster, clients: Clients):
        self.clients, self.libraries, self.seed = clients, {LIBRARY: Link}, clients.seed
        self.oracle = StreamOracle(clients.oracle.violation, clients.oracle.counts)
        self.urls = [node.host for node in cluster.nodes.values()]
        self.are_staying = False
        """Set after the faults: going to another node would mend what they have left broken."""
        self.readers, self.members = self._add(Reader), self._add(Member)
        self.others = self._add(Named, Unnamed, Keeper, Replayer)

    def _add(self, *kinds: type[StreamClient]) -> list:
        added = [kind(self, place) for kind in kinds for place in range(len(self.urls))]
        self.clients.all = self.clients.all + added
        return added

    def wait_for_group(self, seconds: float) -> None:
        """Until exactly one member is active, and has got a new message."""
        end, offset = time.monotonic() + seconds, len(self.oracle.stream)
        while not self.clients.oracle.violations:
            members = [member.subscription for member in self.members if member.is_open]
            if len(members) == len(self.members) and self.oracle.is_arranged(members, offset):
                return
            assert time.monotonic() < end, f"the group never recovered, from offset {offset}: {members}"
            time.sleep(TICK)

    def finish(self) -> None:
        """Nothing more is written, and all is read once more. `Clients.finish` waits for that."""
        for client in self.members + self.others:
            client.is_stopping = True
        self.readers += self._add(Auditor)

    def check(self) -> None:
        self.oracle.ends([reader.subscription for reader in self.readers])
