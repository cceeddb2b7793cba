"""A connection with one channel, through one client library or another. It decides nothing: it is told lines, and tells some.

    what it is told                 what comes of it
                                    opened
    confirm
    publish TAG QUEUE BODY          confirmed TAG, refused TAG
    consume QUEUE PREFETCH          delivered TAG BODY, redelivered TAG BODY
    ack TAG, ack-up-to TAG
    requeue TAG
    spread TAG EXCHANGE BODY        as publish (pika only)
    reject TAG                      (pika only)
    ask QUEUE                       answered
    select                          (pika only)
    commit, rollback                answered (pika only)
                                    failed REASON: the broker has closed the channel, or the program has crashed
                                    lost

Commands reach the broker in their order. So to the oracle a library in another process is a longer way, and nothing else.
"""

import contextlib
import logging
import os
import subprocess
import time

import pika
from pika.adapters.asyncio_connection import AsyncioConnection
from pika.exceptions import AMQPError, ChannelClosedByBroker

from traffic import PERSISTENT

# A connection that is lost is what this is about.
logging.getLogger("pika").setLevel(logging.CRITICAL)

FAREWELL = 4
"""Seconds that a program has to close its connection."""


class Pika:
    """Needs a running event loop."""

    def __init__(self, url: str):
        self.lines: list[str] = []
        self.unconfirmed: set[int] = set()
        self.is_closed = False
        self.connection = AsyncioConnection(pika.URLParameters(url), self._opened, self._lost, self._lost)

    def tell(self, line: str) -> None:
        # The end of a connection is told later than it comes.
        with contextlib.suppress(AMQPError):
            match line.split(" ", 3):
                case ["confirm"]:
                    self.channel.confirm_delivery(self._confirm)
                case ["publish", tag, queue, body]:
                    self.unconfirmed.add(int(tag))
                    self.channel.basic_publish("", queue, body.encode(), PERSISTENT)
                case ["spread", tag, exchange, body]:
                    self.unconfirmed.add(int(tag))
                    self.channel.basic_publish(exchange, "", body.encode(), PERSISTENT)
                case ["consume", queue, prefetch]:
                    self.channel.basic_qos(prefetch_count=int(prefetch))
                    self.channel.basic_consume(queue, self._take)
                case ["ack" | "ack-up-to" as word, tag]:
                    self.channel.basic_ack(int(tag), multiple=word == "ack-up-to")
                case ["requeue" | "reject" as word, tag]:
                    self.channel.basic_nack(int(tag), requeue=word == "requeue")
                case ["ask", queue]:
                    self.channel.queue_declare(queue, passive=True, callback=lambda _: self.lines.append("answered"))
                case ["select"]:
                    self.channel.tx_select()
                case ["commit"]:
                    self.channel.tx_commit(lambda _: self.lines.append("answered"))
                case ["rollback"]:
                    self.channel.tx_rollback(lambda _: self.lines.append("answered"))
                case _:
                    raise ValueError(line)

    def heard(self) -> list[str]:
        lines, self.lines = self.lines, []
        return lines

    def close(self) -> None:
        self.is_closed = True
        if self.connection.is_open:
            self.connection.close()

    def is_gone(self) -> bool:
        """The event loop sees to the rest."""
        return True

    def _opened(self, connection) -> None:
        if self.is_closed:
            connection.close()
        else:
            self.channel = connection.channel(on_open_callback=lambda _: self.lines.append("opened"))
            self.channel.add_on_close_callback(self._closed)

    def _closed(self, _channel, reason) -> None:
        if isinstance(reason, ChannelClosedByBroker):
            self.lines.append(f"failed {reason}")

    def _lost(self, _connection, _reason) -> None:
        self.lines.append("lost")

    def _confirm(self, frame) -> None:
        method, last = frame.method, frame.method.delivery_tag
        tags = {tag for tag in self.unconfirmed if tag <= last} if method.multiple else {last}
        self.unconfirmed -= tags
        self.lines += [f"{'confirmed' if method.NAME == 'Basic.Ack' else 'refused'} {tag}" for tag in tags]

    def _take(self, _channel, method, _properties, body: bytes) -> None:
        word = "redelivered" if method.redelivered else "delivered"
        self.lines.append(f"{word} {method.delivery_tag} {body.decode(errors='replace')}")


class Program:
    """A process for each connection. What clients have under way is far less than a pipe holds, so nothing waits."""

    def __init__(self, path: str, url: str):
        self.process = subprocess.Popen([path, url], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        os.set_blocking(self.process.stdout.fileno(), False)
        self.rest = b""

    def tell(self, line: str) -> None:
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(f"{line}\n".encode())

    def heard(self) -> list[str]:
        read = self.process.stdout.read(1 << 16)
        if read == b"":
            return [f"failed with exit code {code}" if (code := self.process.wait()) else "lost"]
        *lines, self.rest = (self.rest + (read or b"")).split(b"\n")
        return [line.decode(errors="replace") for line in lines]

    def close(self) -> None:
        self.process.stdin.close()
        self.killed_at = time.monotonic() + FAREWELL

    def is_gone(self) -> bool:
        """To be asked after `close`, until it is."""
        if time.monotonic() > self.killed_at:
            self.process.kill()
        if self.process.poll() is None:
            return False
        self.process.stdout.close()
        return True


Link = Pika | Program
