"""A broker with little memory stays near its watermark, and its alarm ends by itself."""

from concurrent.futures import ThreadPoolExecutor

import pika
from warren import Case, Warren

MIB = 1 << 20
DYING = {"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"}


class Memory(Case):
    def setUp(self) -> None:
        # One for each test: the most that a process has had cannot be asked anew.
        self.broker = Warren("--set", "memory.high_watermark=100MiB")
        self.addCleanup(self.broker.remove)
        super().setUp()

    def within(self, most: int, work):
        """What comes of work that neither waits for ever nor makes the broker take more than so many bytes."""
        with ThreadPoolExecutor() as pool:
            outcome = pool.submit(work)
            try:
                self.wait_until("it is done", lambda: outcome.done() or self.broker.memory("VmHWM") > most, 120)
                self.assertLess(self.broker.memory("VmHWM"), most)
            except AssertionError:
                self.broker.kill()
                raise
            return outcome.result()

    def confirming(self):
        channel = self.connect().channel()
        channel.confirm_delivery()
        return channel

    def test_large_messages_come_and_are_looked_at_and_moved(self):
        name = self.within(400 * MIB, lambda: self.broker.fill(self.vhost, "large", 40, 15 * MIB))
        with ThreadPoolExecutor(40) as pool:
            peeks = pool.map(lambda offset: self.post(f"queues/{self.vhost}/{name}/peek", {"offset": offset}), range(40))
            self.within(400 * MIB, lambda: list(peeks))
        self.put(f"queues/{self.vhost}/to", {"durable": True})
        self.post(f"queues/{self.vhost}/{name}/redrive", {"to": {"queue": "to"}})
        self.within(400 * MIB, lambda: self.wait_until("all are moved", lambda: self.depth("to") == 40, 100))
        self.wait_until("there is no alarm", lambda: self.call("GET", "health/checks/alarms").status == 200, 60)

    def test_urgent_messages_are_read_without_the_others_between_them(self):
        channel = self.confirming()
        channel.queue_declare("q", durable=True, arguments={"x-max-priority": 1})

        def publish() -> None:
            for number in range(400):
                channel.basic_publish("", "q", b"%d" % number, pika.BasicProperties(delivery_mode=2, priority=1))
                channel.basic_publish("", "q", bytes(MIB), pika.BasicProperties(delivery_mode=2))

        self.within(300 * MIB, publish)
        self.broker.stop()
        self.broker.start()
        self.within(200 * MIB, lambda: self.post(f"queues/{self.vhost}/q/peek", {"count": 10}))
        self.assertEqual(self.within(200 * MIB, lambda: self.take("q", 400)), [str(number) for number in range(400)])

    def test_many_queues_that_fill_side_by_side(self):
        channel = self.connect().channel()
        for name in map(str, range(600)):
            channel.queue_declare(name, durable=True)

        def publish() -> None:
            for number in range(600 * 30):
                channel.basic_publish("", str(number % 600), bytes(9000), pika.BasicProperties(delivery_mode=2))
            channel.close()

        self.within(300 * MIB, publish)

    def test_what_a_consumer_has_left_behind_leaves_memory(self):
        for kind in ("classic", "quorum"):
            channel = self.confirming()
            channel.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
            for number in range(130):
                channel.basic_publish("", kind, (b"%d" % number).ljust(MIB), pika.BasicProperties(delivery_mode=2))
            holder = self.connect().channel()
            for _ in range(120):
                holder.basic_get(kind)
            self.wait_until("there is an alarm", lambda: self.call("GET", "health/checks/alarms").status == 503)
            holder.close()
            self.wait_until("it is over", lambda: self.call("GET", "health/checks/alarms").status == 200, 30)
            for number in range(130):
                method, _, body = channel.basic_get(kind, auto_ack=True)
                self.assertEqual((int(body), method.redelivered), (number, number < 120))

    def hoard(self, queue: str):
        """A channel whose consumer has no prefetch limit, and its delivery tags, once it gets no more."""
        channel, tags, seen = self.connect().channel(), [], -1
        channel.basic_consume(queue, lambda _, method, *__: tags.append(method.delivery_tag))
        while seen < len(tags) or not tags:
            seen = len(tags)
            channel.connection.sleep(3)
        return channel, tags

    def test_a_consumer_without_prefetch_does_not_bring_a_deep_queue_into_memory(self):
        deep, other = (self.broker.fill(self.vhost, name, count, MIB // 16) for name, count in [("a", 6400), ("b", 240)])
        self.broker.stop()
        self.broker.start()
        first, held = self.within(250 * MIB, lambda: self.hoard(deep))
        self.assertGreater(len(held), 1000, "a batch that fits into the watermark is delivered")
        self.wait_until("the log says so", lambda: "give them one with basic.qos" in self.broker.log())
        second, tags = self.hoard(other)
        self.assertLess(len(tags), 240)

        third = self.connect().channel()
        third.basic_qos(prefetch_count=100, global_qos=True)
        for count, (method, *_) in enumerate(third.consume(other, inactivity_timeout=20), 1):
            self.assertTrue(method, "the limit of a channel is honoured")
            if count == 100:
                break
        third.close()

        def acknowledge() -> None:
            while len(held) < 6400:
                first.basic_ack(0, multiple=True)
                first.connection.sleep(0.1)
            first.close()
            # It has acknowledged nothing.
            while len(tags) < 240:
                second.connection.sleep(0.1)

        self.within(250 * MIB, acknowledge)

    def test_bodies_that_many_queues_share_slow_no_consumer(self):
        deep = self.broker.fill(self.vhost, "deep", 100, MIB // 16)
        self.broker.stop()
        self.broker.start()
        channel = self.confirming()
        for name in map(str, range(100)):
            channel.queue_declare(name, durable=True)
            channel.queue_bind(name, "amq.fanout")
        channel.basic_publish("amq.fanout", "", bytes(MIB))
        for name in map(str, range(100)):
            channel.basic_get(name)
        reader, tags = self.hoard(deep)
        self.wait_until("it has all", lambda: reader.connection.sleep(0.1) or len(tags) == 100)

    def circle(self, queues: int):
        """Queues in which messages expire at once, and go to all the others."""
        channel = self.confirming()
        for name in map(str, range(queues)):
            channel.queue_declare(name, durable=True, arguments=DYING)
            channel.queue_bind(name, "amq.fanout")
        return channel

    def test_a_storm_of_dead_letters_is_cut(self):
        channel = self.circle(12)
        self.within(600 * MIB, lambda: channel.basic_publish("", "0", b"x", pika.BasicProperties(delivery_mode=2)))
        self.wait_until("the log says so", lambda: "the storm of dead letters is over" in self.broker.log())

    def test_letters_that_multiply_within_the_memory_all_arrive(self):
        channel = self.circle(8)
        channel.queue_declare("all", durable=True)
        channel.queue_bind("all", "amq.fanout")
        channel.basic_publish("", "0", b"x", pika.BasicProperties(delivery_mode=2))
        # One for each way through none, some or all of the seven others.
        self.assertEqual(channel.queue_declare("all", passive=True).method.message_count, 13_700)
