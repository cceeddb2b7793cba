"""The stream protocol on a bare socket, for what client libraries neither send nor show."""

import socket
import ssl
import struct
import typing
import zlib

DECLARE_PUBLISHER, PUBLISH, CONFIRM, SUBSCRIBE, DELIVER, CREDIT = 0x01, 0x02, 0x03, 0x07, 0x08, 0x09
STORE_OFFSET, QUERY_OFFSET, CREATE, DELETE, METADATA = 0x0A, 0x0B, 0x0D, 0x0E, 0x0F
PEER_PROPERTIES, HANDSHAKE, AUTHENTICATE, TUNE, OPEN, HEARTBEAT = 0x11, 0x12, 0x13, 0x14, 0x15, 0x17
METADATA_UPDATE, CONSUMER_UPDATE, VERSIONS, STATISTICS, RESOLVE, RESPONSE = 0x10, 0x1A, 0x1B, 0x1C, 0x1F, 0x8000
CLOSE, PARTITIONS, CREATE_SUPER = 0x16, 0x19, 0x1D

FIRST, LAST, NEXT = (struct.pack(">H", kind) for kind in (1, 2, 3))


def at(offset: int) -> bytes:
    return struct.pack(">HQ", 4, offset)


def since(milliseconds: int) -> bytes:
    return struct.pack(">Hq", 5, milliseconds)


def texts(*all: str) -> bytes:
    return b"".join(struct.pack(">h", len(text.encode())) + text.encode() for text in all)


def table(pairs: dict[str, str]) -> bytes:
    return struct.pack(">i", len(pairs)) + b"".join(texts(*pair) for pair in pairs.items())


def sasl(mechanism: str, response: bytes = b"") -> bytes:
    return texts(mechanism) + struct.pack(">i", len(response)) + response


def plain(user: str, password: str | None = None) -> bytes:
    """Without a password, it is the name."""
    return sasl("PLAIN", f"\0{user}\0{password or user}".encode())


class Refused(Exception):
    """A command has not succeeded; the argument is the code."""


class Chunk(typing.NamedTuple):
    offsets: list[int]
    time: int
    entries: bytes

    @classmethod
    def of(cls, data: bytes) -> "Chunk":
        magic, kind, _, count, time, _, first, checksum, length = struct.unpack_from(">BBHIqQQII", data)
        assert (magic, kind, checksum, length) == (0x50, 0, zlib.crc32(data[48:]), len(data) - 48)
        return cls(list(range(first, first + count)), time, data[48:])


class Client:
    """An open connection, with at most one publisher and one subscription: both have the number 1."""

    def __init__(self, port: int, login=plain("guest"), vhost="/", heartbeat=0, tls: ssl.SSLContext | None = None, host="127.0.0.1"):
        self.port, self.heartbeat = port, heartbeat
        self.socket = socket.create_connection((host, port), timeout=20)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.ask(PEER_PROPERTIES, table({}))
        self.mechanisms = self.ask(HANDSHAKE)
        self.ask(AUTHENTICATE, login)
        assert self.read()[0] == TUNE, "the broker says what frames may be like"
        self.send(TUNE | RESPONSE, struct.pack(">II", 1 << 20, heartbeat))
        self.opened = self.ask(OPEN, texts(vhost))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, key: int, body: bytes, version: int = 1) -> None:
        self.socket.sendall(struct.pack(">IHH", len(body) + 4, key, version) + body)

    def read(self, version: int = 1) -> tuple[int, bytes]:
        frame = self._take(struct.unpack(">I", self._take(4))[0])
        if int.from_bytes(frame[:2]) == HEARTBEAT and not self.heartbeat:
            # One that an alarm holds up gets them all the same.
            return self.read(version)
        assert int.from_bytes(frame[2:4]) == version, frame[:4]
        return int.from_bytes(frame[:2]), frame[4:]

    def _take(self, count: int) -> bytes:
        taken = b""
        while len(taken) < count:
            taken += self.socket.recv(count - len(taken)) or self._ended()
        return taken

    def _ended(self) -> bytes:
        raise ConnectionError("the broker has closed the connection")

    def ask(self, key: int, body: bytes = b"") -> bytes:
        """The answer to a command, which must have succeeded."""
        self.send(key, struct.pack(">I", 7) + body)
        while (frame := self.read())[0] == HEARTBEAT:
            pass
        answered, answer = frame
        assert (answered, answer[:4]) == (key | RESPONSE, struct.pack(">I", 7)), (hex(answered), answer)
        if (code := int.from_bytes(answer[4:6])) != 1:
            raise Refused(code)
        return answer[6:]

    def create(self, stream: str) -> None:
        self.ask(CREATE, texts(stream) + table({}))

    def declare_publisher(self, stream: str, name: str = "") -> None:
        self.ask(DECLARE_PUBLISHER, b"\x01" + texts(name, stream))

    def publish(self, numbers: range) -> None:
        """One batch of numbers that are their own ids; waits until all are confirmed."""
        self.send_batch(numbers)
        self.expect_confirm(numbers)

    def send_batch(self, numbers: range) -> None:
        batch = (struct.pack(">Qi4s", number, 4, b"%4d" % number) for number in numbers)
        self.send(PUBLISH, struct.pack(">Bi", 1, len(numbers)) + b"".join(batch))

    def expect_confirm(self, numbers: range) -> None:
        assert self.read() == (CONFIRM, struct.pack(f">Bi{len(numbers)}Q", 1, len(numbers), *numbers))

    def subscribe(self, stream: str = "s", begin: bytes = FIRST, credit: int = 10, **properties: str) -> None:
        pairs = {name.replace("_", "-"): value for name, value in properties.items()}
        self.ask(SUBSCRIBE, b"\x01" + texts(stream) + begin + struct.pack(">H", credit) + table(pairs))

    def delivered(self) -> Chunk:
        key, frame = self.read()
        assert (key, frame[0]) == (DELIVER, 1)
        return Chunk.of(frame[1:])

    def take_turn(self, begin: bytes) -> None:
        """Waits until it is the active member of its group."""
        key, update = self.read()
        assert (key, update[4:]) == (CONSUMER_UPDATE, b"\x01\x01")
        self.send(CONSUMER_UPDATE | RESPONSE, update[:4] + struct.pack(">H", 1) + begin)

    def store_offset(self, stream: str, name: str, offset: int) -> None:
        self.send(STORE_OFFSET, texts(name, stream) + struct.pack(">Q", offset))

    def stored_offset(self, stream: str, name: str) -> int:
        return int.from_bytes(self.ask(QUERY_OFFSET, texts(name, stream)))


def code_of(action, *arguments, **options) -> int:
    """1 for what succeeds."""
    try:
        action(*arguments, **options)
    except Refused as refusal:
        return refusal.args[0]
    return 1
