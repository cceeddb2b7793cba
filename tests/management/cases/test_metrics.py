"""prometheus.return_per_object_metrics, for those who scrape /metrics alone; what is counted of dead letters."""

import re
import time
import urllib.request

from warren import Case

FROM_AFAR = {"x-forwarded-for": "192.0.2.1"}


class PerObject(Case):
    OPTIONS = ("--set", "prometheus.return_per_object_metrics=true")

    def test_metrics_has_a_series_for_each_queue(self) -> None:
        self.put(f"queues/{self.vhost}/a-queue")
        text = self.broker.client.send("GET", "/metrics").body
        self.assertRegex(text, r'(?m)^rabbitmq_queue_messages_ready\{.*queue="a-queue"\} 0$')
        self.assertEqual(self.broker.client.send("GET", "/metrics", headers=FROM_AFAR).status, 401)


class Strangers(Case):
    OPTIONS = ("--prometheus-port", "0")
    WITH_NAMES = ("/metrics/per-object", "/metrics/per%2Dobject", "/metrics/detailed?family=queue_coarse_metrics")

    def test_the_port_of_the_api_tells_names_only_to_who_may_monitor(self) -> None:
        self.put(f"queues/{self.vhost}/q")
        for tag in ("management", "monitoring"):
            self.put(f"users/{tag}", {"password": tag, "tags": tag})
        for path in self.WITH_NAMES:
            logins = (None, ("management",) * 2, ("monitoring",) * 2)
            answers = [self.broker.client.send("GET", path, login=login, headers=FROM_AFAR) for login in logins]
            self.assertEqual([answer.status for answer in answers], [401, 401, 200], path)
            self.assertIn(self.vhost, answers[2].body)
        for path in ("/metrics", "/metrics/memory-breakdown"):
            answer = self.broker.client.send("GET", path, headers=FROM_AFAR)
            self.assertEqual((answer.status, self.vhost in answer.body), (200, False), path)

    def test_the_port_of_the_metrics_asks_nobody(self) -> None:
        for path in self.WITH_NAMES:
            request = urllib.request.Request(f"http://{self.broker.listeners['prometheus']}{path}", headers=FROM_AFAR)
            with urllib.request.urlopen(request, timeout=20) as answer:
                self.assertEqual(answer.status, 200)


class Aggregated(Case):
    def test_metrics_has_the_sums_alone(self) -> None:
        self.put(f"queues/{self.vhost}/a-queue")
        text = self.broker.client.send("GET", "/metrics").body
        self.assertRegex(text, r"(?m)^rabbitmq_queue_messages_ready 0$")
        self.assertNotIn("a-queue", text)


class Definitions(Case):
    OPTIONS = ("--set", "memory.definitions_limit=40MiB")

    def number(self, name: str) -> int:
        return int(re.search(rf"(?m)^rabbitmq_definitions_{name} (\d+)$", self.broker.client.send("GET", "/metrics").body)[1])

    def test_their_memory_comes_and_goes_with_them(self) -> None:
        before = self.number("memory_bytes")
        self.put(f"queues/{self.vhost}/q", {"durable": True, "arguments": {"text": "x" * 50_000}})
        self.assertGreater(self.number("memory_bytes"), before + 50_000)
        self.delete(f"queues/{self.vhost}/q")
        self.assertEqual((self.number("memory_bytes"), self.number("memory_limit_bytes")), (before, 40 << 20))


class Poison(Case):
    def test_letters_are_counted_while_they_wait_and_when_they_arrive(self) -> None:
        arguments = {"x-queue-type": "quorum", "x-delivery-limit": 0, "x-overflow": "reject-publish",
                     "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "later",
                     "x-dead-letter-strategy": "at-least-once"}
        self.put(f"queues/{self.vhost}/q", {"arguments": arguments})
        with self.connect() as connection:
            channel = connection.channel()
            channel.basic_publish("", "q", b"poison")
            channel.basic_reject(channel.basic_get("q")[0].delivery_tag, requeue=True)
        queue = self.get(f"queues/{self.vhost}/q")
        self.assertEqual((queue["messages_dlx"], queue["message_bytes_dlx"]), (1, 6))
        self.assertEqual((queue["messages"], queue["message_bytes"], queue["messages_ready"]), (1, 6, 0))
        self.put(f"queues/{self.vhost}/later")
        end = time.monotonic() + 20
        while self.get(f"queues/{self.vhost}/q")["messages_dlx"]:
            self.assertLess(time.monotonic(), end)
            time.sleep(0.1)
        text = self.broker.client.send("GET", "/metrics").body
        counted = re.findall(r"(?m)^rabbitmq_global_messages_dead_lettered_(\w+)_total\{.*\} 1$", text)
        self.assertEqual(counted, ["delivery_limit", "confirmed"])


class ByType(Case):
    def test_deliveries_count_under_the_type_of_their_queue_also_when_it_is_gone(self) -> None:
        counts = {"classic": 1, "quorum": 2, "stream": 3}
        with self.connect() as connection:
            for kind, count in counts.items():
                channel = connection.channel()
                channel.basic_qos(prefetch_count=10)
                channel.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
                for _ in range(count):
                    channel.basic_publish("", kind, b"")
                messages = channel.consume(kind, arguments={"x-stream-offset": 0} if kind == "stream" else {})
                for _ in range(count):
                    channel.basic_ack(next(messages)[0].delivery_tag)
                channel.queue_delete(kind)
        text = self.broker.client.send("GET", "/metrics").body
        for name in ("delivered", "acknowledged"):
            found = re.findall('_' + name + r'_total\{protocol="amqp091",queue_type="rabbit_(\w+)_queue"\} (\d+)', text)
            self.assertEqual({kind: int(count) for kind, count in found}, counts, name)
