"""Publishers and consumers that go on whatever happens, each through one node after the other."""

import asyncio
import itertools
import random
import threading
import time
import traceback
from collections.abc import Callable
from urllib.parse import urlsplit

from automatic import AutomaticConsumer
from links import Link
from nodes import Cluster
from oracle import Delivery, Message, Oracle, Reader

TICK = 0.02
PATIENCE = 4
"""Seconds without an answer after which a client gives its connection up."""
STAY = 15
"""Seconds after which it goes to another node in any case, at most."""
RETRY = 0.5
"""Seconds from one attempt to connect to the next, at least."""
WINDOW = 50
"""Unconfirmed messages of a publisher."""
PREFETCH = 100
AUTOMATIC = {"events": "quorum", "notices": "classic"}
"""The queues whose consumers acknowledge nothing, and their types."""
TRANSACTIONS = "transactions"


class Client:
    """Has a connection with one channel. Of those that it has given up it hears nothing more."""

    def __init__(self, clients: "Clients", library: str, place: int):
        self.name = f"{library}-{type(self).__name__.lower()}-{place}"
        self.library, self.connect, self.oracle = library, clients.libraries[library], clients.oracle
        self.urls = itertools.cycle(clients.urls[place:] + clients.urls[:place])
        self.dice = random.Random(f"{clients.seed} {self.name}")
        self.link: Link | None = None
        self.given_up: list[Link] = []
        self.heard_at, self.leaves_at, self.retries_at = 0.0, 0.0, 0.0
        self.served_at = 0.0
        """When it last got a confirm, or a message."""
        self.is_open, self.is_stopping = False, False

    def tick(self) -> None:
        now = time.monotonic()
        self.given_up = [link for link in self.given_up if not link.is_gone()]
        if self.link:
            self._listen()
        if now > min(self.heard_at + PATIENCE, self.leaves_at):
            self.leave()
        if not self.link and not self.is_stopping and now > self.retries_at:
            self.heard_at, self.leaves_at, self.retries_at = now, now + self.dice.uniform(1, STAY), now + RETRY
            url = next(self.urls)
            self.link, self.node = self.connect(url), urlsplit(url).hostname
        if self.is_open and not self.is_stopping:
            self.work()

    def leave(self) -> None:
        if self.link:
            self.link.close()
            self.given_up.append(self.link)
        self.link, self.is_open = None, False

    def _listen(self) -> None:
        for line in self.link.heard():
            match line.split(" ", 2):
                case ["opened"]:
                    self.is_open = True
                    self.oracle.counts[self.library, "connections"] += 1
                    self.begin()
                case ["lost"]:
                    return self.leave()
                case ["failed", *_]:
                    self.oracle.violation(f"{self.name} {line}")
                    return self.leave()
                case words:
                    self.hear(*words)


class Publisher(Client):
    """Some 30 messages a second, a few at a time."""

    def __init__(self, clients: "Clients", library: str, place: int):
        super().__init__(clients, library, place)
        self.channels, self.sent = 0, 0
        self.unconfirmed: dict[int, Message] = {}

    def begin(self) -> None:
        self.channels, self.sent, self.unconfirmed = self.channels + 1, 0, {}
        self.link.tell("confirm")

    def work(self) -> None:
        burst = self.dice.randint(1, 8) if self.dice.random() < 0.15 else 0
        for _ in range(min(burst, WINDOW - len(self.unconfirmed))):
            message = self.oracle.publishes(self.dice.choice(list(self.oracle.queues)), self.name, self.channels)
            self.sent += 1
            self.unconfirmed[self.sent] = message
            self.link.tell(f"publish {self.sent} {message.queue} {message.body}")

    def hear(self, word: str, tag: str) -> None:
        message = self.unconfirmed.pop(int(tag), None)
        if message is None:
            self.oracle.violation(f"{self.name} does not wait for this: {word} {tag}")
        elif word == "confirmed":
            self.oracle.confirmed(message, self.library)
            self.heard_at = self.served_at = time.monotonic()

    def is_idle(self) -> bool:
        return not (self.link and self.unconfirmed)


class Consumer(Client):
    def __init__(self, clients: "Clients", library: str, place: int, queue: str):
        super().__init__(clients, library, place)
        self.queue = queue

    def begin(self) -> None:
        self.reader = Reader(self.queue, self.library, f"{self.name} of {self.node}")
        self.held: list[tuple[str, Delivery]] = []
        self.came: list[Delivery] = []
        self.acked: list[Delivery] = []
        """Both since the last question."""
        self.asked: tuple[list[Delivery], list[Delivery]] | None = None
        """The same before it, until it is answered."""
        self.link.tell(f"consume {self.queue} {PREFETCH}")

    def hear(self, word: str, tag: str = "", body: str = "") -> None:
        if word == "answered":
            self.oracle.answered(*self.asked)
            self.heard_at, self.asked = time.monotonic(), None
        elif delivery := self.oracle.delivered(self.reader, body, word == "redelivered"):
            self.served_at = time.monotonic()
            self.came.append(delivery)
            self.held.append((tag, delivery))

    def work(self) -> None:
        if self.held and self.dice.random() < 0.3:
            self._settle()
        if not self.asked and self.dice.random() < 0.1:
            self.asked, self.came, self.acked = (self.came, self.acked), [], []
            self.link.tell(f"ask {self.queue}")

    def is_idle(self) -> bool:
        return self.is_open and not (self.held or self.acked or any(self.asked or ()))

    def _settle(self) -> None:
        """Gives one message back now and then, and acknowledges others: one of them, or the first ones."""
        at = self.dice.randrange(len(self.held))
        tag, delivery = self.held[at]
        if self.dice.random() < 0.02:
            del self.held[at]
            return self.link.tell(f"requeue {tag}")
        is_multiple = self.dice.random() < 0.8
        some = slice(0 if is_multiple else at, at + 1)
        for _, delivery in self.held[some]:
            self.oracle.acknowledges(delivery.message)
            self.acked.append(delivery)
        del self.held[some]
        self.link.tell(f"{'ack-up-to' if is_multiple else 'ack'} {tag}")


class Transactor(Consumer):
    """Acknowledges messages and publishes others in transactions, of which some stay open for a while, and some are rolled back."""

    def __init__(self, clients: "Clients", place: int, queue: str):
        super().__init__(clients, TRANSACTIONS, place, queue)
        self.channels, self.is_publishing = 0, True

    def begin(self) -> None:
        self.link.tell("select")
        super().begin()
        self.channels += 1
        self.open: list[tuple[str, Delivery]] = []
        self.published: list[Message] = []
        """Both of the transaction that is open."""
        self.committed: list[Message] = []
        """Until that is answered."""

    def hear(self, word: str, *rest: str) -> None:
        if word == "answered":
            for message in self.committed:
                self.oracle.confirmed(message, self.library)
            self.committed = []
        super().hear(word, *rest)

    def work(self) -> None:
        if self.asked:
            return
        while self.held and self.dice.random() < 0.7:
            self.open.append(self.held.pop(self.dice.randrange(len(self.held))))
            self.link.tell(f"ack {self.open[-1][0]}")
        if self.is_publishing and self.dice.random() < 0.2:
            message = self.oracle.publishes(self.dice.choice(list(self.oracle.queues)), self.name, self.channels)
            message.is_withheld = True
            self.published.append(message)
            self.link.tell(f"publish 0 {message.queue} {message.body}")
        if self.dice.random() < 0.2:
            (self._roll_back if self.dice.random() < 0.1 else self._commit)()
            self.came, self.open, self.published = [], [], []

    def is_idle(self) -> bool:
        return super().is_idle() and not (self.open or self.published or self.committed)

    def _commit(self) -> None:
        acked = [delivery for _, delivery in self.open]
        for delivery in acked:
            self.oracle.acknowledges(delivery.message)
        for message in self.published:
            message.is_withheld = False
        # Without an acknowledgement it does not concern the queue.
        self.asked, self.committed = (self.came if acked else [], acked), self.published
        self.link.tell("commit")

    def _roll_back(self) -> None:
        self.held += self.open
        # Its answer tells nothing of the queue.
        self.asked = [], []
        self.link.tell("rollback")


class Clients(threading.Thread):
    """Of each library a publisher and a consumer for each node, where they begin; a client with transactions for each, and one for each
    queue with automatic acknowledgement. All work in this thread."""

    def __init__(self, cluster: Cluster, libraries: dict[str, Callable[[str], Link]], oracle: Oracle, seed: int):
        super().__init__()
        self.libraries, self.oracle, self.seed = libraries | {TRANSACTIONS: libraries["pika"]}, oracle, seed
        self.urls = [f"amqp://guest:guest@{node.host}:{node.amqp}/%2f?heartbeat=2" for node in cluster.nodes.values()]
        places = list(itertools.product(libraries, range(len(self.urls))))
        queues = itertools.cycle(queue for queue in oracle.queues if queue not in AUTOMATIC)
        self.publishers = [Publisher(self, library, place) for library, place in places]
        self.transactors = [Transactor(self, place, next(queues)) for place in range(len(self.urls))]
        self.all = self.publishers + self.transactors
        self.all += [Consumer(self, library, place, next(queues)) for library, place in places]
        self.all += [AutomaticConsumer(oracle, self.urls, queue, seed) for queue in AUTOMATIC]
        self.is_over, self.is_done = False, threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_) -> None:
        self.is_over = True
        self.join()

    def run(self) -> None:
        try:
            asyncio.run(self._work())
        except Exception:
            self.oracle.violation(f"the clients have ended: {traceback.format_exc()}")

    async def _work(self) -> None:
        while not self.is_over:
            await self._tick()
            if self._has_nothing_left():
                self.is_done.set()
                # Or something unconfirmed could still reach some readers of the stream, and not the others.
                break
        for client in self.all:
            client.is_stopping = True
            client.leave()
        while any(client.given_up for client in self.all):
            await self._tick()
        await asyncio.sleep(0.5)

    async def _tick(self) -> None:
        for client in self.all:
            client.tick()
        await asyncio.sleep(TICK)

    def _has_nothing_left(self) -> bool:
        if self.oracle.missing or not all(publisher.is_stopping for publisher in self.publishers):
            return False
        # What was never confirmed may come as well, and nobody knows of it.
        return all(client.is_idle() and client.served_at < time.monotonic() - 1 for client in self.all)

    def wait_until_served(self, seconds: float) -> float:
        """Until each publisher has got another confirm, and each consumer another message; how long that took."""
        since = time.monotonic()
        while not self.oracle.violations and (silent := [client.name for client in self.all if client.served_at < since]):
            assert time.monotonic() < since + seconds, f"never recovered: {', '.join(silent)}"
            time.sleep(TICK)
        return time.monotonic() - since

    def finish(self, seconds: float) -> None:
        """Nothing more is published; waits until all that was confirmed is acknowledged."""
        for publisher in self.publishers:
            publisher.is_stopping = True
        for transactor in self.transactors:
            transactor.is_publishing = False
        self.is_done.wait(seconds)
