"""What clients saw of a cluster, and whether it may have been so.

The broker promises:

- What was confirmed is delivered until somebody acknowledges it.
- When it has answered a question about a queue, all that the client did there before holds: acknowledgements are not
  forgotten, nor what was delivered. A quorum queue notes that before it delivers.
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
    acked: bool = False
    """Somebody has sent an acknowledgement; perhaps it came to nothing."""
    settled: bool = False
    """The broker has an acknowledgement."""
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


@dataclass
class Reader:
    """A consumer, as long as its channel lives."""

    queue: str
    library: str
    last: dict[tuple[str, int], int] = field(default_factory=dict)
    """The latest message that came for the first time, by channel of a publisher."""


class Oracle:
    def __init__(self, queues: dict[str, str], counts: Counter[tuple[str, str]]) -> None:
        """Names of queues and their types; and where it counts, by client library and what is counted."""
        self.queues, self.counts = queues, counts
        self.messages: dict[int, Message] = {}
        self.violations: list[str] = []
        self.missing: dict[int, Message] = {}
        """What was confirmed and nobody has acknowledged."""

    def violation(self, text: str) -> None:
        self.violations.append(f"{time.strftime('%H:%M:%S', time.gmtime())} {text}")

    def publishes(self, queue: str, publisher: str, channel: int) -> Message:
        number = len(self.messages)
        message = self.messages[number] = Message(queue, publisher, channel, number)
        return message

    def confirmed(self, message: Message, library: str) -> None:
        self.counts[library, "confirmed"] += 1
        if not message.acked:
            self.missing[message.number] = message

    def acknowledges(self, message: Message) -> None:
        message.acked = True
        self.missing.pop(message.number, None)

    def delivered(self, reader: Reader, body: str, redelivered: bool) -> Delivery | None:
        message = self.messages.get(int(body.rsplit(" ")[-1]))
        if message is None or (message.queue, message.body) != (reader.queue, body):
            return self.violation(f"{reader.queue}: nobody published {body!r}")
        self.counts[reader.library, "deliveries"] += 1
        self.counts[reader.library, "redeliveries"] += redelivered
        if not redelivered:
            message.fresh += 1
            if message.fresh > 1 and self.queues[message.queue] == "quorum":
                self.violation(f"{message} came again without the mark of a redelivery")
            channel = message.publisher, message.channel
            if message.number <= reader.last.get(channel, -1):
                self.violation(f"{message} came after {reader.last[channel]}")
            reader.last[channel] = message.number
        return Delivery(message, redelivered, message.settled, message.noted)

    def answered(self, came: list[Delivery], acked: list[Delivery]) -> None:
        """The broker has answered a question that was asked after these came, and those were acknowledged."""
        for delivery in came:
            if delivery.was_settled:
                self.violation(f"{delivery.message} came again although it had been acknowledged")
            if delivery.was_noted and not delivery.redelivered:
                self.violation(f"{delivery.message} came again without the mark of a redelivery")
            delivery.message.noted = True
        for delivery in acked:
            delivery.message.settled = True
