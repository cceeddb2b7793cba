"""Messages that go to several queues, and become dead letters in some, beside those of clients.py and in their thread.

Nobody reads where they end up until the faults are over. Then each confirmed message has to be once in each queue of copies, in the order of its
publisher's channel, and at least once in each queue of letters: one that was on its way when a leader died may arrive twice.
"""

import itertools
import time
from collections import Counter

from clients import PREFETCH, WINDOW, Client, Clients

LIBRARY = "fan-outs and dead letters"
EXCHANGE = "amq.fanout"
COPIES = {"classic-copies": "classic", "quorum-copies": "quorum"}
LETTERS = {"classic-letters": "classic", "quorum-letters": "quorum"}
"""Of what is rejected."""
DOOMED = "doomed"
"""All is rejected there."""
INSTANT, EXPIRED = "instant", "expired"
"""All expires in the first as it comes, into the second."""


def declare(channel) -> None:
    for queue, kind in (COPIES | LETTERS | {EXPIRED: "classic"}).items():
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
    channel.queue_declare(DOOMED, durable=True, arguments={"x-queue-type": "quorum", "x-dead-letter-exchange": "amq.topic"})
    expiry = {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": EXPIRED}
    channel.queue_declare(INSTANT, durable=True, arguments=expiry)
    for queue in (*COPIES, DOOMED, INSTANT):
        channel.queue_bind(queue, EXCHANGE)
    for queue in LETTERS:
        channel.queue_bind(queue, "amq.topic", "#")


class Spreader(Client):
    """Some 15 messages a second. Their bodies are numbers, which go on over all its channels."""

    def __init__(self, routes: "Routes", clients: Clients):
        super().__init__(clients, LIBRARY, 0)
        self.routes, self.channels = routes, 0
        self.unconfirmed: dict[int, int] = {}

    def begin(self) -> None:
        self.channels, self.sent, self.unconfirmed = self.channels + 1, 0, {}
        self.link.tell("confirm")

    def work(self) -> None:
        burst = self.dice.randint(1, 5) if self.dice.random() < 0.1 else 0
        for _ in range(min(burst, WINDOW - len(self.unconfirmed))):
            self.sent += 1
            self.unconfirmed[self.sent] = len(self.routes.channels)
            self.link.tell(f"spread {self.sent} {EXCHANGE} {len(self.routes.channels)}")
            self.routes.channels.append(self.channels)

    def hear(self, word: str, tag: str) -> None:
        number = self.unconfirmed.pop(int(tag), None)
        if number is None or word != "confirmed":
            return self.oracle.violation(f"{self.name} does not wait for this: {word} {tag}")
        self.routes.confirmed.add(number)
        self.oracle.counts[LIBRARY, "confirmed"] += 1
        self.heard_at = self.served_at = time.monotonic()

    def is_idle(self) -> bool:
        return not (self.link and self.unconfirmed)


class Rejecter(Client):
    def begin(self) -> None:
        self.link.tell(f"consume {DOOMED} {PREFETCH}")

    def work(self) -> None:
        """It has rejected each as it came."""

    def hear(self, word: str, tag: str, _body: str) -> None:
        self.oracle.counts[LIBRARY, "deliveries"] += 1
        self.oracle.counts[LIBRARY, "redeliveries"] += word == "redelivered"
        self.heard_at = self.served_at = time.monotonic()
        self.link.tell(f"reject {tag}")

    def is_idle(self) -> bool:
        return self.is_open


class Routes:
    """Adds its two clients."""

    def __init__(self, clients: Clients):
        self.channels: list[int] = []
        """By number of a message: on which of its channels it was published."""
        self.confirmed: set[int] = set()
        clients.libraries[LIBRARY] = clients.libraries["pika"]
        spreader = Spreader(self, clients)
        clients.publishers = clients.publishers + [spreader]
        clients.all = clients.all + [spreader, Rejecter(clients, LIBRARY, 1)]

    def check(self, channel, seconds: float) -> int:
        """Empties the queues. How many letters have arrived once more than they had to."""
        found = {queue: take_all(channel, queue) for queue in (*COPIES, *LETTERS, EXPIRED)}
        end = time.monotonic() + seconds
        # A connection that was lost may have held some until now.
        while any(self.confirmed.difference(found[queue]) for queue in LETTERS) and time.monotonic() < end:
            while method := channel.basic_get(DOOMED)[0]:
                channel.basic_reject(method.delivery_tag, requeue=False)
            time.sleep(0.5)
            for queue in LETTERS:
                found[queue] += take_all(channel, queue)
        violations = judge(found, self.confirmed, self.channels)
        assert not violations, "\n".join(violations[:20])
        return sum(len(found[queue]) - len(set(found[queue])) for queue in (*LETTERS, EXPIRED))


def take_all(channel, queue: str) -> list[int]:
    """Those that come meanwhile are left."""
    count = channel.queue_declare(queue, passive=True).method.message_count
    deliveries = list(itertools.islice(channel.consume(queue, inactivity_timeout=30), count))
    if deliveries:
        channel.basic_ack(deliveries[-1][0].delivery_tag, multiple=True)
        channel.cancel()
    return [int(body) for _, _, body in deliveries]


def judge(found: dict[str, list[int]], confirmed: set[int], channels: list[int]) -> list[str]:
    """What is wrong with the numbers that queues have, in their order."""
    violations = []
    for queue, numbers in found.items():
        violations += [f"{queue}: {number} was confirmed and is lost" for number in sorted(confirmed.difference(numbers))]
        if queue in COPIES:
            violations += [f"{queue}: {number} is there twice" for number, count in Counter(numbers).items() if count > 1]
            latest: dict[int, int] = {}
            for number in numbers:
                if number < latest.get(channels[number], -1):
                    violations.append(f"{queue}: {number} came after {latest[channels[number]]}")
                latest[channels[number]] = number
    return violations
