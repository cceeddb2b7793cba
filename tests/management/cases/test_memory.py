"""A broker with little memory stays near its watermark, and its alarm ends by itself."""

import contextlib
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pika
from test_stopping import bind_backlogs
from warren import Case, Warren

MIB = 1 << 20
DYING = {"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"}


class Hoarder:
    """A consumer without a prefetch limit that acknowledges nothing. It reads past pika, which would take minutes."""

    def __init__(self, connection: pika.BlockingConnection, queue: str) -> None:
        connection.channel().basic_consume(queue, lambda *_: None)
        self.socket = connection._impl._transport._sock
        self.socket.setblocking(True)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        with contextlib.suppress(OSError):
            while self.socket.recv(MIB):
                pass

    def acknowledge_all(self) -> None:
        self.socket.sendall(pika.frame.Method(1, pika.spec.Basic.Ack(0, multiple=True)).marshal())

    def reject_all(self) -> None:
        self.socket.sendall(pika.frame.Method(1, pika.spec.Basic.Nack(0, multiple=True, requeue=False)).marshal())

    def leave(self) -> None:
        self.socket.shutdown(socket.SHUT_RDWR)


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
        self.wait_until("there is no alarm", lambda: not self.has_alarm(), 60)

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

    def test_publishers_that_send_one_message_each_do_not_fill_a_consumer_that_acknowledges_nothing(self):
        self.confirming().queue_declare("q", durable=True)
        hoarder = Hoarder(self.connect(), "q")

        def publish() -> None:
            # No alarm keeps out the first message of a connection.
            for _ in range(400):
                (channel := self.confirming()).basic_publish("", "q", bytes(MIB))
                channel.connection.close()

        self.within(300 * MIB, publish)
        hoarder.leave()
        self.wait_until("all are there", lambda: self.depth("q") == 400, 30)

    def state(self, queue: str) -> dict:
        return self.get(f"queues/{self.vhost}/{queue}")

    def has_alarm(self) -> bool:
        return self.call("GET", "health/checks/alarms").status == 503

    def backlog_of_many(self, queues: int, bodies: list[bytes]) -> list[str]:
        """So many queues that all have these messages, on the disk alone."""
        channel, names = self.confirming(), [str(number) for number in range(queues)]
        for name in names:
            channel.queue_declare(name, durable=True)
            channel.queue_bind(name, "amq.fanout")
        for body in bodies:
            channel.basic_publish("amq.fanout", "", body, pika.BasicProperties(delivery_mode=2))
        self.broker.stop()
        self.broker.start()
        return names

    def consume_late(self, names: list[str], count: int) -> list[tuple[str, int]]:
        """The queues and the first bytes of so many messages, for one connection that reads nothing at first."""
        raw, got = self.connect().channel().connection._impl._transport._sock, []
        raw.settimeout(60)
        asks = (pika.spec.Basic.Consume(queue=name, consumer_tag=name, no_ack=True, nowait=True) for name in names)
        raw.sendall(b"".join(pika.frame.Method(1, ask).marshal() for ask in asks))
        time.sleep(1)
        with raw.makefile("rb") as frames:
            while len(got) < count:
                kind, _, length = struct.unpack(">BHI", frames.read(7))
                frame = frames.read(length + 1)
                if kind == 1:
                    tag = frame[5 : 5 + frame[4]].decode()
                elif kind == 3 and tag:
                    got.append((tag, frame[0]))
                    tag = None
        raw.shutdown(socket.SHUT_RDWR)
        return got

    def test_a_connection_has_no_more_read_of_many_queues_than_it_can_take(self):
        names = self.backlog_of_many(100, [bytes([number]) * 2 * MIB for number in range(3)])
        got = self.within(150 * MIB, lambda: self.consume_late(names, 300))
        self.assertEqual(sorted(got, key=lambda it: int(it[0])), [(name, number) for name in names for number in range(3)])
        self.assertLess(self.get("overview")["message_stats"]["disk_reads"], 3 * 300)

    def test_what_consumers_cannot_take_keeps_no_alarm_going(self):
        for queues, bodies in ((80, [bytes(2 * MIB)] * 3), (400, [bytes(10_000)] * 80)):
            names, channel = self.backlog_of_many(queues, bodies), self.connect().channel()
            channel.basic_qos(prefetch_count=1)
            for name in names:
                channel.basic_consume(name, lambda *_: None)

            def holds_one_of_each() -> bool:
                channel.connection.sleep(0.1)
                return self.get("overview")["queue_totals"]["messages_unacknowledged"] == queues

            self.wait_until("the consumers are full", holds_one_of_each, 60)
            # Memory is looked at four times a second. What is free and not given back yet does not count.
            channel.connection.sleep(1)
            self.wait_until(f"{queues} queues block no publisher", lambda: not self.has_alarm(), 20)
            for name in names:
                channel.queue_delete(name)

    def hold(self, name: str, mode: int, arguments: dict):
        """A channel that has got 300 messages of a MiB from a new queue, whose letters go to `dead`."""
        channel = self.confirming()
        channel.queue_declare("dead", durable=True)
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare(name, durable=True, arguments=letters | arguments)
        for number in range(300):
            channel.basic_publish("", name, (b"%d" % number).ljust(MIB), pika.BasicProperties(delivery_mode=mode))
        for _ in range(300):
            channel.basic_get(name)
        return channel

    def test_what_is_held_or_given_back_leaves_memory(self):
        def work(name: str, mode: int, arguments: dict) -> None:
            def at(**where) -> int:
                return int(self.post(f"queues/{self.vhost}/{name}/peek", {"count": 1, **where}).body["messages"][0]["payload"])

            channel = self.hold(name, mode, arguments)
            self.wait_until("there is no alarm", lambda: not self.has_alarm())
            self.assertEqual(at(offset=50, state="unacked"), 50)
            self.assertLess(self.state(name).get("messages_unacknowledged_ram", 0), 100)
            channel.basic_ack(40, multiple=True)
            channel.basic_nack(200, multiple=True, requeue=False)
            channel.close()
            self.assertEqual(at(offset=5), 205)
            self.wait_until("the letters have arrived", lambda: self.depth("dead") == 160, 60)
            channel = self.confirming()
            for number in range(40, 300):
                method, _, body = channel.basic_get("dead" if number < 200 else name, auto_ack=True)
                self.assertEqual((int(body), method.redelivered), (number, number >= 200))

        safe = {"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
        for case in [("classic", 2, {}), ("transient", 1, {}), ("quorum", 2, safe)]:
            self.within(250 * MIB, lambda: work(*case))

    def test_letters_that_are_yet_to_be_read_outlive_their_queue_and_a_stop(self):
        channel = self.hold("deleted", 2, {})
        channel.basic_nack(0, multiple=True, requeue=False)
        channel.queue_delete("deleted")
        self.assertEqual(channel.queue_purge("dead").method.message_count, 300)
        channel = self.hold("stopped", 2, {})
        channel.basic_nack(0, multiple=True, requeue=False)
        channel.connection.close()
        self.broker.stop()
        self.broker.start()
        self.assertEqual((self.depth("stopped"), self.depth("dead")), (0, 300))

    def test_letters_go_by_the_bindings_of_their_death_and_a_commit_waits_for_them(self):
        channel = self.hold("unbound", 2, {"x-dead-letter-exchange": "amq.direct"})
        channel.queue_bind("dead", "amq.direct")
        channel.basic_nack(0, multiple=True, requeue=False)
        channel.queue_declare("unbound", passive=True)
        channel.queue_unbind("dead", "amq.direct")
        self.wait_until("the letters have arrived", lambda: self.depth("dead") == 300, 60)

        self.hold("committed", 2, {}).close()
        channel = self.connect().channel()
        for _ in range(300):
            channel.basic_get("committed")
        channel.tx_select()
        channel.basic_nack(0, multiple=True, requeue=False)
        channel.tx_commit()
        self.broker.kill()
        self.broker.start()
        self.assertEqual((self.depth("committed"), self.depth("dead")), (0, 600))

    def held(self, queue: str) -> int:
        """How many messages are unacknowledged, once no more are delivered."""
        seen = -1
        while seen < (seen := self.state(queue)["messages_unacknowledged"]):
            time.sleep(3)
        return seen

    def test_a_consumer_without_prefetch_does_not_fill_the_memory_with_stubs(self):
        deep, other = (self.broker.fill(self.vhost, name, count, 16) for name, count in [("a", 3_000_000), ("b", 60_000)])
        self.broker.stop()
        self.broker.start()
        first = Hoarder(self.connect(), deep)
        self.assertGreater(self.within(250 * MIB, lambda: self.held(deep)), 400_000, "a batch that fits is delivered")
        self.wait_until("the log says so", lambda: "give them one with basic.qos" in self.broker.log())
        second = Hoarder(self.connect(), other)
        self.assertLess(self.held(other), 60_000)

        waiting = self.depth(other)
        second.acknowledge_all()
        self.wait_until("who acknowledges gets more", lambda: self.depth(other) < waiting)

        third = self.connect().channel()
        third.basic_qos(prefetch_count=5000, global_qos=True)
        for count, (method, *_) in enumerate(third.consume(other, inactivity_timeout=20), 1):
            self.assertTrue(method, "the limit of a channel is honoured")
            if count == 5000:
                break
        third.close()

        self.assertTrue(self.has_alarm())
        first.leave()
        self.wait_until("what it has left behind leaves memory", lambda: not self.has_alarm(), 30)
        self.wait_until("the other one gets the rest", lambda: self.depth(other) == 0)
        second.leave()
        self.assertEqual(self.depth(deep), 3_000_000)
        self.assertTrue(self.confirming().basic_get(deep)[0].redelivered)

    def test_many_small_messages_are_rejected_at_once(self):
        name = self.broker.fill(self.vhost, "small", 400_000, 16)
        self.put(f"queues/{self.vhost}/dead", {"durable": True})
        letters = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}
        self.put(f"policies/{self.vhost}/letters", {"pattern": name, "definition": letters})
        hoarder = Hoarder(self.connect(), name)
        count = self.held(name)
        hoarder.reject_all()
        self.within(350 * MIB, lambda: self.wait_until("all have arrived", lambda: self.depth("dead") == count, 60))
        hoarder.leave()
        self.wait_until("there is no alarm", lambda: not self.has_alarm(), 30)

    def test_dead_letters_that_wait_for_memory_go_on_during_the_alarm_when_their_queues_are_gone(self):
        name = self.broker.fill(self.vhost, "small", 2_000, 16)
        channel, names = self.confirming(), [str(number) for number in range(1001)]
        for target in names:
            channel.queue_declare(target, durable=True)
            channel.queue_bind(target, "amq.fanout")
        self.put(f"policies/{self.vhost}/letters", {"pattern": name, "definition": {"dead-letter-exchange": "amq.fanout"}})
        hoarder = Hoarder(self.connect(), name)
        self.addCleanup(hoarder.leave)
        count = self.held(name)
        # No count of bytes comes below that.
        self.put("warren/memory_watermark", {"absolute": MIB})
        hoarder.reject_all()
        self.wait_until("they wait", lambda: "wait while memory is short" in self.broker.log(), 60)
        for target in names[1:]:
            channel.queue_delete(target)
        self.wait_until("all have arrived", lambda: self.depth("0") == count, 60)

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
        self.addCleanup(Hoarder(self.connect(), deep).leave)
        self.wait_until("it has all", lambda: self.depth(deep) == 0)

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

    def copy_to_thousands(self, begin) -> None:
        """What begins to send the messages of `source` to `amq.fanout` comes to rest, and goes on when their queues are gone."""
        channel, names = self.confirming(), [str(number) for number in range(8000)]
        for name in names:
            channel.queue_declare(name, durable=True)
            channel.queue_bind(name, "amq.fanout")
        channel.queue_declare("source", durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
        self.wait_until("there is no alarm", lambda: not self.has_alarm())
        for number in range(2000):
            channel.basic_publish("", "source", b"%d" % number, pika.BasicProperties(delivery_mode=2))
        begin()

        def wait_for_rest() -> None:
            depths = [0]
            while depths[-1] == 0 or len(set(depths[-5:])) > 1:
                time.sleep(0.5)
                depths.append(channel.queue_declare("0", passive=True).method.message_count)

        self.within(250 * MIB, wait_for_rest)
        for name in names[1:]:
            channel.queue_delete(name)
        self.wait_until("all have come", lambda: self.depth("0") == 2000, 120)
        self.assertEqual(self.take("0", 2000), [str(number) for number in range(2000)])

    def test_dead_letters_for_thousands_of_queues_wait_for_memory(self):
        policy = {"pattern": "^source$", "definition": {"max-length": 0}}
        self.copy_to_thousands(lambda: self.put(f"policies/{self.vhost}/short", policy))
        self.assertIn("dead letters of this queue wait while memory is short", self.broker.log())

    def test_large_letters_of_many_queues_wait_on_the_disk(self):
        channel = self.confirming()
        bind_backlogs(channel, 1000)
        for name in (f"source {number}" for number in range(700)):
            channel.queue_declare(name, durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
            for _ in range(2):
                channel.basic_publish("", name, bytes(300_000), pika.BasicProperties(delivery_mode=2))
        # So that they wait from the first on.
        self.put("warren/memory_watermark", {"absolute": MIB})
        self.wait_until("there is an alarm", self.has_alarm)
        self.put(f"policies/{self.vhost}/short", {"pattern": "^source", "definition": {"max-length": 0}})
        # With their contents in memory a few of them would use up the budget, and the other queues would not be read.
        self.wait_until("all wait", lambda: self.broker.log().count("dead letters of this queue wait") >= 600, 100)

    def test_messages_that_are_moved_to_thousands_of_queues_wait_for_memory(self):
        self.copy_to_thousands(lambda: self.post(f"queues/{self.vhost}/source/redrive", {"to": {"exchange": "amq.fanout"}}))
        self.assertIn("waits while memory is short", str(self.get("redrives")))

    def test_letters_that_multiply_within_the_memory_all_arrive(self):
        channel = self.circle(8)
        channel.queue_declare("all", durable=True)
        channel.queue_bind("all", "amq.fanout")
        channel.basic_publish("", "0", b"x", pika.BasicProperties(delivery_mode=2))
        # One for each way through none, some or all of the seven others.
        self.assertEqual(channel.queue_declare("all", passive=True).method.message_count, 13_700)
