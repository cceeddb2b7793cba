"""What is told again to the next leader means the same there, in whichever order clients come back."""

import contextlib
import http.client
import json
import signal
import time

import pika
import pytest

from nodes import Cluster
from test_budgets import QUORUM, fill, lead, led_by_a, receives
from test_standing_in import channel_at
from traffic import PERSISTENT, connect

SINGLE = {"x-single-active-consumer": True}
REPLY_TO = "amq.rabbitmq.reply-to"
REQUEST = pika.BasicProperties(delivery_mode=2, reply_to=REPLY_TO)


@contextlib.contextmanager
def in_doubt(cluster: Cluster):
    """What clients of node a do meanwhile is in its log, is not confirmed, and is told again to whoever leads next."""
    for name in "bc":
        cluster.nodes[name].freeze()
    yield
    time.sleep(2.5)
    for name in "bc":
        cluster.nodes[name].signal(signal.SIGCONT)
    cluster.leader()


def count(channel, queue: str) -> int:
    return channel.queue_declare(queue, passive=True).method.message_count


def test_chance_chooses_the_same_queue_after_a_snapshot():
    with led_by_a() as cluster:
        channel, kinds = connect(cluster.nodes["a"].amqp).channel(), ["x-random", "x-local-random"]
        channel.exchange_declare("z", "fanout", durable=True)
        for kind in kinds:
            channel.exchange_declare(kind, kind, durable=True)
            channel.exchange_bind(kind, "z")
            for name in "123":
                channel.queue_bind(channel.queue_declare(kind + name, durable=True).method.queue, kind)
        # So much makes a snapshot due.
        for number in range(12):
            channel.queue_declare(f"long{number}", durable=True, arguments={"text": "x" * 100_000})
        time.sleep(2)
        with in_doubt(cluster):
            for _ in range(20):
                channel.basic_publish("z", "", b"", PERSISTENT)
        assert [sum(count(channel, kind + name) for name in "123") for kind in kinds] == [20, 20]


def test_nothing_is_returned_twice():
    with led_by_a() as cluster:
        (channel, other), returned = (connect(cluster.nodes["a"].amqp).channel() for _ in range(2)), []
        channel.add_on_return_callback(lambda *message: returned.append(message))
        with in_doubt(cluster):
            other._impl.queue_bind("any", "amq.direct", "key", callback=lambda _: None)
            other.connection.sleep(0.05)
            channel.basic_publish("", "nowhere", b"", PERSISTENT, mandatory=True)
        count(channel, "any")
        receives(channel, returned, 1)


def test_a_request_outlives_the_consumer_of_its_reply():
    with led_by_a() as cluster:
        channel = connect(cluster.nodes["c"].amqp).channel()
        channel.tx_select()
        tag = channel.basic_consume(REPLY_TO, print, auto_ack=True)
        channel.basic_publish("", "any", b"", REQUEST)
        channel.basic_cancel(tag)
        lead(cluster, "b")
        channel.tx_commit()
        assert count(channel, "any") == 1
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="fast reply consumer does not exist"):
            channel.basic_publish("", "any", b"", REQUEST)
            channel.tx_commit()


def test_a_reply_waits_for_its_commit():
    with led_by_a() as cluster:
        client, server, replies = channel_at(cluster.nodes["c"]), connect(cluster.nodes["c"].amqp).channel(), []
        client.basic_consume(REPLY_TO, lambda *delivery: replies.append(delivery[-1]), auto_ack=True)
        client.basic_publish("", "any", b"", REQUEST)
        address = server.basic_get("any", auto_ack=True)[1].reply_to
        server.tx_select()
        for body, end in (b"withdrawn", server.tx_rollback), (b"meant", server.tx_commit):
            for _ in range(10):
                server.basic_publish("", address, body.ljust(300_000))
            end()
        receives(client, replies, 10)
        assert {reply.strip() for reply in replies} == {b"meant"}


def test_the_first_consumer_to_be_back_does_not_get_what_is_for_a_higher_one():
    def served_after_a_kill() -> set[int]:
        with led_by_a() as cluster:
            dying, channel, got = channel_at(cluster.nodes["a"]), channel_at(cluster.nodes["c"]), []
            for queue, arguments in {"classic": {}, "quorum": QUORUM, "single": SINGLE, "both": QUORUM | SINGLE}.items():
                dying.queue_declare(queue, durable=True, arguments=arguments)
                dying.basic_consume(queue, lambda *_: None, arguments={"x-priority": 9})
                fill(dying, queue, 5)
                for priority in range(5):
                    channel.basic_consume(queue, lambda *_, own=priority: got.append(own), arguments={"x-priority": priority})
            cluster.nodes["a"].end()
            receives(channel, got, 20)
            return set(got)

    # Nobody waits for a client whose node gets no processor for half a second.
    assert served_after_a_kill() == {4} or served_after_a_kill() == {4}


def test_a_reader_begins_as_long_ago_as_when_it_asked():
    with led_by_a() as cluster:
        channel, got = channel_at(cluster.nodes["c"]), []
        channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        channel.basic_qos(prefetch_count=1, global_qos=True)
        channel.basic_consume("any", lambda *delivery: got.append(delivery))
        fill(channel, "any", 1)
        receives(channel, got, 1)
        began = time.monotonic()
        fill(channel, "s", 1)
        # The next leader has to search its log.
        lead(cluster, "b")
        count(channel, "s")
        seconds = int(time.monotonic() - began) + 4
        channel.basic_consume("s", lambda *delivery: got.append(delivery), arguments={"x-stream-offset": f"{seconds}s"})
        channel.connection.sleep(4)
        lead(cluster, "a")
        channel.basic_ack(1)
        receives(channel, got, 2)


@pytest.mark.parametrize("asked", "ab")
def test_no_browser_is_left_to_repeat_a_request(asked: str):
    with led_by_a() as cluster:
        browser = http.client.HTTPConnection("127.0.0.1", cluster.nodes[asked].http, timeout=20)
        headers = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}
        browser.request("GET", "/api/whoami", headers=headers)
        browser.getresponse().read()
        # The body never comes, so the request is under way whenever the lead changes.
        browser.request("POST", "/api/queues/%2F/any/get", headers={**headers, "Content-Length": "9"})
        lead(cluster, "c")
        answer = browser.getresponse()
        assert (answer.status, json.load(answer)["error"]) == (503, "in_doubt")
