"""What a client cannot make dear. Each is held against a harmless twin, in the broker's time of a processor: the machine does not count."""

import itertools
import random
from collections.abc import Callable

import pika
from warren import Case


def colliding_keys(count: int) -> list[str]:
    """Keys with one hash in src/routing/map.rs, as long as that has no seed: of three words, the third undoes the first."""
    chance, not_ascii = random.Random(1), 0x8080808080808080

    def mix(state: int, word: int) -> int:
        product = (state ^ word) * 0x9E3779B97F4A7C15
        return (product ^ product >> 64 ^ word << 32 ^ word >> 32) % 2**64

    state, pieces = mix(0x243F6A8885A308D3, 144), []
    for _ in range(6):
        alike = []
        while len(alike) < 5:
            if not alike:
                middle = chance.getrandbits(64)
            first = chance.getrandbits(64) & ~not_ascii
            second = mix(state, first) ^ middle
            if not second & not_ascii and not (third := (after := mix(second ^ middle, second)) ^ state ^ first) & not_ascii:
                alike.append(b"".join(word.to_bytes(8, "little") for word in (first, second, third)).decode())
        state = mix(after, third)
        pieces.append(alike)
    return ["".join(key) for key in itertools.islice(itertools.product(*pieces), count)]


class Twins(Case):
    def cost(self, action: Callable, *arguments) -> float:
        before = self.broker.seconds()
        action(*arguments)
        return self.broker.seconds() - before

    def are_alike(self, cost: Callable[[object], float], harmless: object, hostile: object) -> None:
        most = 5 * cost(harmless) + 0.5
        self.assertLess(cost(hostile), most)

    def test_keys_that_a_topic_permission_is_asked_about(self):
        user = self.user("u")
        channel = self.connect(user).channel()
        channel.confirm_delivery()

        def cost(pattern: str) -> float:
            self.put(f"topic-permissions/{self.vhost}/{user}", {"exchange": "amq.topic", "write": pattern, "read": ""})
            return self.cost(channel.basic_publish, "amq.topic", "a.b", b"", pika.BasicProperties(headers={"CC": ["a.b"] * 10_000}))

        self.are_alike(cost, ".*", r"^({username}|a)\.\w+$")

    def test_keys_that_were_made_to_collide(self):
        channel = self.connect().channel()

        def cost(keys: list[str]) -> float:
            channel.queue_declare("q", exclusive=True)
            for key in keys:
                channel.queue_bind("q", "amq.direct", key)
            return self.cost(channel.queue_delete, "q")

        self.are_alike(cost, [f"{number:0144}" for number in range(7000)], colliding_keys(7000))

    def test_a_long_header_that_short_ones_are_compared_with(self):
        channel = self.connect().channel()
        channel.confirm_delivery()
        channel.queue_declare("q", exclusive=True)
        for number in range(1000):
            channel.queue_bind("q", "amq.headers", "", {"a": [number]})

        def cost(name: str) -> float:
            return self.cost(channel.basic_publish, "amq.headers", "", b"", pika.BasicProperties(headers={name: [None] * 100_000}))

        self.are_alike(cost, "b", "a")

    def test_long_bindings_that_any_of_many_headers_satisfies(self):
        channel = self.connect().channel()

        def cost(padding: int) -> float:
            channel.queue_declare("q", exclusive=True)
            for key in range(30):
                arguments = {"x-match": "any", "x-padding": "x" * padding, **{str(name): 1 for name in range(1000)}}
                channel.queue_bind("q", "amq.headers", str(key), arguments)
            return self.cost(channel.queue_delete, "q")

        self.are_alike(cost, 0, 110_000)

    def test_a_policy_for_all_below_many_others(self):
        policy = {"vhost": self.vhost, "definition": {"max-length": 1}}
        others = [{**policy, "name": f"p{number}", "pattern": f"^{number}$", "priority": 1} for number in range(1000)]
        queues = [{"vhost": self.vhost, "name": f"q{number}", "durable": True} for number in range(3000)]
        self.post("definitions", {"policies": others, "queues": queues})

        def cost(priority: int) -> float:
            bodies = [{"pattern": "^q", "priority": priority, "definition": {"max-length": limit}} for limit in range(10)]
            return sum(self.cost(self.put, f"policies/{self.vhost}/all", body) for body in bodies)

        self.are_alike(cost, 2, 0)


class Products(Case):
    """What would be told once for each of many things is short."""

    def test_the_texts_of_a_policy(self):
        for name, key, status in (1024, 255, 200), (1025, 255, 400), (1024, 256, 400):
            policy = {"pattern": "", "definition": {"dead-letter-routing-key": "k" * key}}
            self.assertEqual(self.call("POST", f"policies/{self.vhost}/{'p' * name}/preview", policy).status, status)

    def test_the_columns_of_one_object(self):
        self.assertEqual(self.call("GET", f"global-parameters/cluster_name?columns={','.join(map(str, range(2000)))}").status, 400)

    def test_the_ways_of_a_route(self):
        channel = self.connect().channel()
        channel.exchange_bind("amq.fanout", "amq.topic", "#")
        for _ in range(201):
            channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, "amq.fanout")
        told = self.post(f"vhosts/{self.vhost}/route", {"exchange": "amq.topic"}).body
        self.assertEqual(([len(queue["through"]) for queue in told["queues"]], told["truncated"]), ([2] * 200 + [0], True))


class Weights(Case):
    def test_a_destination_has_only_so_many(self):
        channel = self.connect().channel()
        channel.exchange_declare("x", "x-consistent-hash")
        for queue in "ba":
            channel.queue_declare(queue, exclusive=True)
            for weight in [*range(1, 257), 1]:
                channel.queue_bind(queue, "x", str(weight))
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "406.* takes 256 bindings to one destination"):
            channel.queue_bind("a", "x", "257")


class Tenants(Case):
    cost, are_alike = Twins.cost, Twins.are_alike

    def test_one_user_for_each_and_one_for_all(self):
        names = [f"tenant{number}" for number in range(3000)]
        users = [{"name": name, "password_hash": "", "tags": ""} for name in [*names, "all"]]
        self.post("definitions", {"vhosts": [{"name": name} for name in names], "users": users})

        def granting(user: str | None) -> float:
            permissions = [{"user": user or name, "vhost": name, "configure": "", "write": "", "read": ""} for name in names]
            return self.cost(self.post, "definitions", {"permissions": permissions})

        self.are_alike(granting, None, "all")
        self.are_alike(lambda path: self.cost(self.get, path), "users", "users/tenant1/permissions")
        self.assertEqual([row["vhost"] for row in self.get("users/all/permissions")], sorted(names))
