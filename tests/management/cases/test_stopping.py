"""A broker that stops with dead letters on their way: each message is in one place afterwards."""

import pika
from warren import Case

PERSISTENT = pika.BasicProperties(delivery_mode=2)
LETTERS = {"x-dead-letter-exchange": "amq.fanout"}
#: Ready messages from which on a queue has a backlog.
BACKLOG = 16


def bind_backlogs(channel, count: int) -> None:
    """Queues that are called by their numbers, and get all of `amq.fanout`."""
    for name in map(str, range(count)):
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, "amq.fanout")
    for _ in range(BACKLOG):
        channel.basic_publish("amq.fanout", "", b"", PERSISTENT)


class Stopping(Case):
    OPTIONS = ("--set", "queues.shards=4", "--set", "shutdown.timeout=1s")

    def fill(self, name: str, count: int):
        channel = self.connect().channel()
        bind_backlogs(channel, 1000)
        channel.queue_declare(name, durable=True, arguments=LETTERS)
        for _ in range(count):
            channel.basic_publish("", name, b"x", PERSISTENT)
        self.wait_until("it has all", lambda: channel.queue_declare(name, passive=True).method.message_count == count)
        return channel

    def ready(self, *names: str) -> list[int]:
        channel = self.connect().channel()
        return [channel.queue_declare(name, passive=True).method.message_count for name in names]

    def test_letters_for_which_there_is_no_time_are_not_sent(self):
        channel, count = self.fill("source", 30_000), 30_000
        deliveries = channel.consume("source")
        for _ in range(count):
            next(deliveries)
        channel.basic_nack(0, multiple=True, requeue=False)
        self.wait_until("letters come", lambda: self.ready("0") > [BACKLOG])
        self.broker.stop()
        self.broker.start()
        left, *letters = self.ready("source", "0", "1", "2", "999")
        self.assertGreater(left, 0)
        self.assertEqual(letters, [BACKLOG + count - left] * 4)
        self.assertIn("the messages of the others stay in their queues", self.broker.log())

    def test_what_is_being_moved_to_several_shards_arrives_once(self):
        channel, count, targets = self.connect().channel(), 30_000, ["0", "1", "2", "3"]
        bind_backlogs(channel, len(targets))
        channel.queue_declare("source", durable=True)
        for _ in range(count):
            channel.basic_publish("", "source", b"x", PERSISTENT)
        self.wait_until("it has all", lambda: self.ready("source") == [count])
        job = self.post(f"queues/{self.vhost}/source/redrive", {"to": {"exchange": "amq.fanout"}, "rate": 10_000}).body
        for _ in range(5):
            self.broker.restart()
        self.wait_until("all are moved", lambda: self.get(f"redrives/{job['id']}")["state"] == "done")
        self.assertEqual(self.ready("source", *targets), [0] + [BACKLOG + count] * len(targets))
        self.assertEqual(self.get(f"redrives/{job['id']}")["moved"], count)

    def test_what_dies_where_it_was_moved_to_is_not_moved_again(self):
        channel = self.fill("source", 20)
        channel.queue_declare("instant", durable=True, arguments={**LETTERS, "x-message-ttl": 0})
        self.put("warren/memory_watermark", {"absolute": 1 << 20})
        self.wait_until("there is an alarm", lambda: self.get("nodes")[0]["mem_alarm"])
        self.post(f"queues/{self.vhost}/source/redrive", {"to": {"queue": "instant"}})
        self.wait_until("letters wait", lambda: "dead letters of this queue wait" in self.broker.log())
        self.broker.restart()
        self.wait_until("all are moved", lambda: self.get("redrives")[0]["state"] == "done")
        self.assertEqual(self.ready("source", "0", "999"), [0, BACKLOG + 20, BACKLOG + 20])
