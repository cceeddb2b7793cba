"""Consumers with automatic acknowledgement, beside those of clients.py and in their thread.

They speak the protocol themselves. A library drops what comes once it was told to close, and that could not be told from a loss.
"""

import asyncio
import itertools
import random
import time
import traceback
import urllib.parse

from pika import frame, spec

from oracle import Oracle, Reader

LIBRARY = "automatic acknowledgement"
PATIENCE = 4
"""Seconds without an answer after which a connection is closed, and the next one opened."""
STAY = 6
"""Seconds after which that is done in any case, at most."""
ASKING = 0.5
"""Seconds between two questions, and between two connections."""
CLOSE = spec.Connection.Close(200, "", 0, 0)
CONSUMER = "automatic"


class Connection(asyncio.Protocol):
    """It takes all that comes until the broker ends it, however long that is after it was left."""

    def __init__(self, consumer: "AutomaticConsumer", url: str):
        self.consumer, self.oracle, self.queue = consumer, consumer.oracle, consumer.queue
        self.reader, self.had = Reader(self.queue, LIBRARY, consumer.name), set()
        self.input, self.is_redelivered = b"", False
        self.transport: asyncio.Transport | None = None
        self.heard_at = time.monotonic()
        self.has_consumed = self.is_reading = self.is_asking = self.is_left = self.is_over = False
        self.is_closed = False
        """The broker has said that it is: all that it has delivered has come before."""
        self.connecting = asyncio.create_task(self._connect(urllib.parse.urlsplit(url)))

    async def _connect(self, url: urllib.parse.SplitResult) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, url.hostname, url.port)
        except OSError:
            self.is_over = True

    def connection_made(self, transport: asyncio.Transport) -> None:
        self.transport = transport
        transport.write(frame.ProtocolHeader().marshal())

    def connection_lost(self, _error) -> None:
        self.is_over, self.is_reading = True, False
        if self.has_consumed and not self.is_closed:
            self.oracle.broken_off(self.queue)

    def data_received(self, data: bytes) -> None:
        self.input += data
        try:
            while (decoded := frame.decode_frame(self.input))[1]:
                self.input = self.input[decoded[0] :]
                if isinstance(decoded[1], frame.Method):
                    self._hear(decoded[1].method)
                elif isinstance(decoded[1], frame.Body):
                    self._take(decoded[1].fragment.decode(errors="replace"))
        except Exception:
            self.oracle.violation(f"{self.consumer.name}: {traceback.format_exc()}")

    def _say(self, channel: int, method) -> None:
        self.transport.write(frame.Method(channel, method).marshal())

    def _hear(self, method) -> None:
        self.heard_at = time.monotonic()
        match method:
            case spec.Connection.Start():
                self._say(0, spec.Connection.StartOk({}, "PLAIN", "\0guest\0guest"))
            case spec.Connection.Tune():
                # Without heartbeats: a node that was frozen goes on where it was.
                self._say(0, spec.Connection.TuneOk(1, method.frame_max, 0))
                self._say(0, spec.Connection.Open("/"))
            case spec.Connection.OpenOk() if not self.is_left:
                self.oracle.counts[LIBRARY, "connections"] += 1
                self.has_consumed = self.is_reading = True
                self._say(1, spec.Channel.Open())
                self._say(1, spec.Basic.Consume(queue=self.queue, consumer_tag=CONSUMER, no_ack=True))
            case spec.Basic.Deliver():
                self.is_redelivered = method.redelivered
            case spec.Queue.DeclareOk():
                self.is_asking = False
            case spec.Channel.Close():
                if not self.is_left:
                    self.oracle.violation(f"{self.consumer.name}: {method}")
                self._say(1, spec.Channel.CloseOk())
                self._say(0, CLOSE)
            case spec.Connection.OpenOk() | spec.Channel.CloseOk() | spec.Basic.CancelOk():
                self._say(0, CLOSE)
            case spec.Connection.Close():
                self._say(0, spec.Connection.CloseOk())
                self._end()
            case spec.Connection.CloseOk():
                self._end()
            case spec.Channel.OpenOk() | spec.Basic.ConsumeOk():
                pass
            case _:
                raise ValueError(method)

    def _end(self) -> None:
        self.is_closed, self.is_reading = True, False
        self.transport.close()

    def _take(self, body: str) -> None:
        if delivery := self.oracle.delivered(self.reader, body, self.is_redelivered):
            if delivery.message.number in self.had:
                self.oracle.violation(f"{delivery.message} came twice to {self.consumer.name} on one connection")
            self.had.add(delivery.message.number)
            self.oracle.acknowledges(delivery.message)
            self.consumer.served_at = time.monotonic()

    def ask(self) -> None:
        if self.is_reading and not self.is_asking and time.monotonic() > self.heard_at + ASKING:
            self.is_asking = True
            self._say(1, spec.Queue.Declare(queue=self.queue, passive=True))

    def leave(self, dice: random.Random) -> None:
        """In one of the ways in which a consumer can end, its mistakes among them."""
        self.is_left = True
        if self.is_reading:
            ways = [
                (0, CLOSE),
                (1, spec.Channel.Close(200, "", 0, 0)),
                (1, spec.Basic.Cancel(CONSUMER)),
                (1, spec.Queue.Declare(queue="missing", passive=True)),
                (1, spec.Basic.Ack(1 << 40)),
                (1, spec.Basic.Consume(queue=self.queue, consumer_tag=CONSUMER)),
            ]
            self._say(*dice.choice(ways))


class AutomaticConsumer:
    """Goes from one node to the next."""

    def __init__(self, oracle: Oracle, urls: list[str], queue: str, seed: int):
        self.oracle, self.urls, self.queue = oracle, itertools.cycle(urls), queue
        self.name = f"automatic-consumer-of-{queue}"
        self.dice = random.Random(f"{seed} {self.name}")
        self.connection: Connection | None = None
        self.given_up: list[Connection] = []
        self.served_at, self.leaves_at, self.retries_at = 0.0, 0.0, 0.0
        self.is_stopping = False

    def tick(self) -> None:
        now = time.monotonic()
        if self.connection:
            self.connection.ask()
            if self.connection.is_over or now > min(self.leaves_at, self.connection.heard_at + PATIENCE):
                self.leave()
        if not self.connection and not self.is_stopping and now > self.retries_at:
            self.connection = Connection(self, next(self.urls))
            self.leaves_at, self.retries_at = now + self.dice.uniform(0.1, STAY), now + ASKING
        # In the end nothing more is waited for: what is missing then is lost.
        self.given_up = [it for it in self.given_up if not it.is_over and not self.is_stopping]

    def leave(self) -> None:
        if self.connection:
            self.connection.leave(self.dice)
            self.given_up.append(self.connection)
        self.connection = None

    def is_idle(self) -> bool:
        return bool(self.connection and self.connection.is_reading)
