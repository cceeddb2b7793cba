"""What clients saw of a cluster, and whether it may have been so.

The broker promises:

- What was confirmed is delivered until somebody acknowledges it.
- When it has answered a question about a queue, all that the client did there before holds: acknowledgements are not
  forgotten, nor what was delivered. A queue notes that before it delivers.
- So it is when it has answered a commit. What was published in a transaction that was never committed reaches nobody.
- With automatic acknowledgement a message may be lost with a connection that breaks off, but not with one that is closed, by whomever.
- Messages of one channel come from a queue in their order, and those that come again are marked as redelivered.

A client may see a delivery long after it was sent, when somebody else has acknowledged the message. So it counts only
if the connection was in use since: a question that was asked later was answered.
"""

import time
from collections import Counter
from dataclasses import dataclass, field


@dataclass(slots=True)
class Message:
    queue: str
    publisher: str
    channel: int
    number: int
    is_withheld: bool = False
    """It is of a transaction for which no commit was sent."""
    is_confirmed: bool = False
    may_be_lost: bool = False
    """It was there when a connection with automatic acknowledgement broke off."""
    acked: bool = False
    """Somebody has sent an acknowledgement; perhaps it came to nothing."""
    settled: "Delivery | None" = None
    """The broker has an acknowledgement, of this."""
    noted: bool = False
    """The broker knows that it was delivered."""
    fresh: int = 0
    """How often it came without the mark of a redelivery."""

    @property
    def body(self) -> str:
        return f"{self.publisher} {self.channel} {self.number}"

    def __str__(self) -> str:
        return f"{self.queue}: message {self.number} of {self.publisher} on its channel {self.channel}"


@dataclass(slots=True)
class Delivery:
    message: Message
    redelivered: bool
    was_settled: bool
    was_noted: bool
    reader: "Reader"
    at: float = field(default_factory=time.time)

    def __str__(self) -> str:
        return f"{self.reader.name} at {clock(self.at)}"


@dataclass
class Reader:
    """A consumer, as long as its channel lives."""

    queue: str
    library: str
    name: str
    last: dict[tuple[str, int], int] = field(default_factory=dict)
    """The latest message that came for the first time, by channel of a publisher."""


def clock(seconds: float) -> str:
    return f"{time.strftime('%H:%M:%S', time.gmtime(seconds))}.{int(seconds % 1 * 1000):03}"


class Oracle:
    def __init__(self, queues: dict[str, str], counts: Counter[tuple[str, str]]) -> None:
        """Names of queues and their types; and where it counts, by client library and what is counted."""
        self.queues, self.counts = queues, counts
        self.messages: dict[int, Message] = {}
        self.violations: list[str] = []
        self.missing: dict[int, Message] = {}
        """What was confirmed and nobody has acknowledged."""
        self.unacked: dict[int, Message] = {}
        """The same, confirmed or not, and whether or not it may be lost."""

    def violation(self, text: str) -> None:
        self.violations.append(f"{clock(time.time())} {text}")

    def publishes(self, queue: str, publisher: str, channel: int) -> Message:
        number = len(self.messages)
        message = self.messages[number] = self.unacked[number] = Message(queue, publisher, channel, number)
        return message

    def confirmed(self, message: Message, library: str) -> None:
        self.counts[library, "confirmed"] += 1
        message.is_confirmed = True
        if not message.acked and not message.may_be_lost:
            self.missing[message.number] = message

    def acknowledges(self, message: Message) -> None:
        message.acked = True
        self.missing.pop(message.number, None)
        self.unacked.pop(message.number, None)

    def broken_off(self, queue: str) -> None:
        """A connection with automatic acknowledgement has ended without a word: anything may have been on its way."""
        for message in self.unacked.values():
            if message.queue == queue:
                message.may_be_lost = True
                self.missing.pop(message.number, None)

    def lost_on_the_way(self) -> int:
        """Confirmed messages that have never come, and for that reason need not."""
        return sum(message.is_confirmed and message.may_be_lost for message in self.unacked.values())

    def delivered(self, reader: Reader, body: str, redelivered: bool) -> Delivery | None:
        message = self.messages.get(int(body.rsplit(" ")[-1]))
        if message is None or (message.queue, message.body) != (reader.queue, body):
            return self.violation(f"{reader.queue}: nobody published {body!r}")
        if message.is_withheld:
            self.violation(f"{message} came although it was not committed")
        self.counts[reader.library, "deliveries"] += 1
        self.counts[reader.library, "redeliveries"] += redelivered
        if not redelivered:
            message.fresh += 1
            if message.fresh > 1:
                self.violation(f"{message} came again without the mark of a redelivery")
            channel = message.publisher, message.channel
            if message.number <= reader.last.get(channel, -1):
                self.violation(f"{message} came after {reader.last[channel]}")
            reader.last[channel] = message.number
        return Delivery(message, redelivered, bool(message.settled), message.noted, reader)

    def answered(self, came: list[Delivery], acked: list[Delivery]) -> None:
        """The broker has answered a question that was asked after these came, and those were acknowledged."""
        for delivery in came:
            if delivery.was_settled:
                self.violation(f"{delivery.message} came to {delivery} although {delivery.message.settled} had acknowledged it")
            if delivery.was_noted and not delivery.redelivered:
                self.violation(f"{delivery.message} came again without the mark of a redelivery")
            delivery.message.noted = True
        for delivery in acked:
            if other := delivery.message.settled:
                self.violation(f"{delivery.message} came to {other} and to {delivery}, and both acknowledgements are said to hold")
            delivery.message.settled = delivery
