"""Queues with random arguments, policies and clients do the same whether or not the leader changes, or a single node starts again.

Each seed is played twice, and all that the client has seen is compared. TWINS names the seeds: 0-300 is a longer search.
"""

import base64
import json
import os
import random
import signal
import time
import urllib.request
from collections.abc import Callable

import pika
import pytest

from nodes import Cluster, Node
from test_budgets import QUORUM, lead, led_by_a
from test_operation import eventually
from traffic import connect

SEEDS = range(*map(int, os.environ.get("TWINS", "60-80").split("-")))
BATCHES = [SEEDS[first : first + 20] for first in range(0, len(SEEDS), 20)]
ROUNDS = 8


class Twin:
    """A queue, the one for its dead letters, and their client. No message expires and no delay ends while it is played."""

    def __init__(self, connection, node: Node, prefix: str, seed: int):
        self.random, self.node, self.queue, self.target = random.Random(seed), node, f"{prefix}{seed}", f"{prefix}{seed}-dead"
        self.published = 0
        self.open(connection)
        arguments = self.draw_arguments()
        self.seen: list = [arguments]
        self.priorities = self.random.choice([[None], [None, 0, 1, 2, 4, 5, 40, 255], [None] * 20 + [9]])
        self.expirations = self.random.choice([[None], [None, "900000", "5000000"]])
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.target}
        self.channel.queue_declare(self.queue, durable=True, arguments=arguments | letters)
        target = self.random.choice(["open", "full", "missing"]) if self.keeps_letters else "open"
        if target != "missing":
            self.channel.queue_declare(self.target, durable=True)
        if target == "full":
            self.set_policy(self.target, {"max-length": 0, "overflow": "reject-publish"})
        self.change_policy()

    def chance(self, part: float) -> bool:
        return self.random.random() < part

    def draw_arguments(self) -> dict:
        self.is_quorum = self.chance(0.55)
        self.parks = self.is_quorum and self.chance(0.6)
        self.keeps_letters = self.parks and self.chance(0.6)
        if not self.is_quorum:
            arguments = {"x-max-priority": self.random.choice([0, 1, 3, 10])} if self.chance(0.6) else {}
            return arguments | {"x-single-active-consumer": self.chance(0.3)}
        arguments = QUORUM | {"x-delivery-limit": self.random.choice([0, 1, 2, 20])}
        if self.parks and self.chance(0.6):
            arguments |= {"x-delayed-retry-type": self.random.choice(["all", "failed", "returned"]), "x-delayed-retry-min": 900_000}
        if self.keeps_letters:
            arguments |= {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
        return arguments

    def open(self, connection) -> None:
        self.channel, self.held = connection.channel(), []
        self.channel.confirm_delivery()

    def set_policy(self, queue: str, definition: dict) -> None:
        headers = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode(), "Content-Type": "application/json"}
        body = json.dumps({"pattern": f"^{queue}$", "definition": definition}).encode()
        url = f"http://127.0.0.1:{self.node.http}/api/policies/%2F/{queue}"
        urllib.request.urlopen(urllib.request.Request(url, body, headers, method="PUT"), timeout=10).close()

    def count(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def step(self) -> None:
        usual = [self.publish] * 3 + [self.burst] + [self.get] * 2 + [self.consume] + [self.settle] * 3 + [self.change_policy]
        action = self.random.choice(usual * 3 + [self.purge])
        self.seen.append(action.__name__)
        action()

    def change_policy(self) -> None:
        overflows = ["drop-head", "drop-head", "reject-publish"] + ([] if self.is_quorum else ["reject-publish-dlx"])
        definition = {"overflow": self.random.choice(overflows)}
        if self.chance(0.4):
            definition["max-length"] = self.random.choice([5, 30, 300, 600])
        if self.chance(0.6):
            definition["max-length-bytes"] = self.random.choice([20_000, 100_000, 400_000])
        if self.chance(0.2):
            definition["message-ttl"] = 800_000
        self.set_policy(self.queue, definition)
        self.seen.append(definition)

    def publish_one(self, channel) -> None:
        choice, self.published = self.random.choice, self.published + 1
        size = choice([0, 1, 10, 100] * 12 + [5000, 5000, choice([9000] * 4 + [70_000])])
        drawn = {"priority": choice(self.priorities), "expiration": choice(self.expirations)}
        try:
            channel.basic_publish("", self.queue, bytes(size), pika.BasicProperties(delivery_mode=2, message_id=str(self.published), **drawn))
        except pika.exceptions.NackError:
            self.seen.append(("refused", self.published))

    def publish(self) -> None:
        for _ in range(self.random.randint(1, 8)):
            self.publish_one(self.channel)

    def burst(self) -> None:
        with self.channel.connection.channel() as channel:
            for _ in range(self.random.choice([40, 300])):
                self.publish_one(channel._impl)

    def get_one(self, auto_ack: bool = False) -> None:
        method, properties, body = self.channel.basic_get(self.queue, auto_ack=auto_ack)
        self.seen.append(method and described(properties, body))
        if method and not auto_ack:
            self.held.append(method.delivery_tag)

    def get(self) -> None:
        for _ in range(self.random.randint(1, 12)):
            self.get_one(self.chance(0.2))

    def take(self, queue: str, most: int = 65_535) -> list:
        got, count, end = [], min(most, self.count(queue)), time.monotonic() + 10
        if count:
            self.channel.basic_qos(prefetch_count=count)
            tag = self.channel.basic_consume(queue, lambda _, *delivery: got.append(delivery))
            while len(got) < count and time.monotonic() < end:
                self.channel.connection.process_data_events(0.05)
            self.channel.basic_cancel(tag)
        self.held += [method.delivery_tag for method, _, _ in got]
        return [described(properties, body) for _, properties, body in got]

    def consume(self) -> None:
        self.seen += self.take(self.queue, self.random.choice([3, 40]))

    def settle(self) -> None:
        ends = [self.channel.basic_ack, lambda tag: self.channel.basic_reject(tag, requeue=False)]
        returns = [self.channel.basic_nack, self.channel.basic_reject]
        for _ in range(min(len(self.held), self.random.randint(1, 12))):
            tag, way = self.held.pop(self.random.randrange(len(self.held))), self.random.choice(ends + returns)
            way(tag)
            # What has come back to a quorum queue would lose its precedence with the next leader.
            if way in returns and self.is_quorum:
                self.get_one()

    def purge(self) -> None:
        self.seen.append(self.channel.queue_purge(self.queue).method.message_count)

    def open_target(self) -> None:
        self.channel.queue_declare(self.target, durable=True)
        self.set_policy(self.target, {"max-length": 99_999})

    def drain(self) -> list:
        """All that was seen, to the last message. Kept letters do not keep their order."""
        self.seen += ["left", *self.take(self.queue), "letters"]
        letters = self.take(self.target)
        self.seen += sorted(letters, key=lambda letter: letter[0]) if self.keeps_letters else letters
        self.purge()
        self.channel.queue_delete(self.queue)
        self.channel.queue_delete(self.target)
        return self.seen


def described(properties, body: bytes) -> tuple:
    headers = properties.headers or {}
    deaths = [(death["reason"], int(death["count"]), death.get("original-expiration")) for death in headers.get("x-death", [])]
    return int(properties.message_id), len(body), properties.priority, headers.get("x-delivery-count"), deaths


def play(cluster: Cluster, seeds, prefix: str, disturb: Callable[[int], None], pause: float) -> list[list]:
    node, is_alone = cluster.nodes["a"], len(cluster.nodes) == 1
    connection = connect(node.amqp)
    twins = [Twin(connection, node, prefix, seed) for seed in seeds]
    for number in range(ROUNDS):
        for _ in range(4):
            for twin in twins:
                twin.step()
            connection.sleep(pause)
            for twin in twins:
                twin.seen.append(("count", twin.count(twin.queue)))
        if is_alone:
            for twin in twins:
                if twin.is_quorum and twin.held:
                    twin.channel.basic_ack(0, multiple=True)
            connection.close()
        # What happens in the last moment may happen twice.
        time.sleep(0.3 + pause)
        disturb(number)
        if is_alone:
            connection = connect(node.amqp)
            for twin in twins:
                twin.open(connection)
        for twin in twins:
            twin.seen.append(("count after", twin.count(twin.queue)))
    for twin in twins:
        twin.open_target()
    # Letters are tried again.
    connection.sleep(2.5)
    with connection:
        return [twin.drain() for twin in twins]


def differences(cluster: Cluster, seeds, disturb: Callable[[int], None], pause: float) -> dict[int, str]:
    calm = play(cluster, seeds, f"calm-{pause}-", lambda _: None, pause)
    found = {}
    for seed, expected, seen in zip(seeds, calm, play(cluster, seeds, f"disturbed-{pause}-", disturb, pause)):
        if seen != expected:
            at = next(at for at, (one, other) in enumerate(zip(expected, seen)) if one != other)
            found[seed] = f"{seen[0]}: after {seen[max(at - 4, 1) : at]} came {seen[at : at + 3]}, not {expected[at : at + 3]}"
    return found


def assert_same(cluster: Cluster, seeds, disturb: Callable[[int], None]) -> None:
    # A client may see a queue before it has read what it drops, or before its letters have arrived. Those that differ get time for that.
    if hasty := differences(cluster, seeds, disturb, pause=0.01):
        print("played again with pauses:", json.dumps(hasty, indent=1))
        assert not differences(cluster, list(hasty), disturb, pause=0.3)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("seeds", BATCHES, ids=str)
def test_another_leader_changes_nothing(seeds: range):
    with led_by_a() as cluster:
        assert_same(cluster, seeds, lambda number: lead(cluster, "bcacbaba"[number]))


@pytest.mark.timeout(400)
@pytest.mark.parametrize("seeds", BATCHES, ids=str)
def test_a_restart_changes_nothing(seeds: range):
    with Cluster("a", begins=False) as cluster:

        def start(before: int) -> None:
            cluster.nodes["a"].start(None)
            eventually(lambda: cluster.says("a").count("\nready "), before + 1)

        def restart(number: int) -> None:
            cluster.nodes["a"].end(signal.SIGKILL if number % 2 else signal.SIGTERM)
            start(cluster.says("a").count("\nready "))

        start(0)
        assert_same(cluster, seeds, restart)
