"""Direct replies, and other things that RabbitMQ's clients rely on, through a node that follows and the one that leads."""

import socket
from urllib.parse import quote

import pika
import pytest
from pika.frame import Body, Header, Method

from nodes import get, send
from readiness import is_readable
from test_budgets import led_by_a, receives
from test_operation import cluster, eventually, one_that  # noqa: F401
from test_replays import REPLY_TO, REQUEST, count
from test_standing_in import channel_at
from traffic import PERSISTENT, connect


def requester(node):
    """Its channel, its address, and the bodies that it gets."""
    channel, got = channel_at(node), []
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.basic_consume(REPLY_TO, lambda *delivery: got.append(delivery[-1].strip()), auto_ack=True)
    channel.basic_publish("", queue, b"", REQUEST)
    return channel, channel.basic_get(queue, auto_ack=True)[1].reply_to, got


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_replies_wait_for_a_requester_that_is_busy(cluster, part: str):
    (client, address, got), server = requester(one_that(cluster, part)), channel_at(cluster.leader())
    sent = [b"%d" % number for number in range(400)]
    for body in sent:
        server.basic_publish("", address, body.ljust(100_000))
    receives(client, got, len(sent))
    assert got == sent


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_a_worker_is_heard_while_a_large_delivery_waits_for_it(cluster, part: str):
    worker, other = connect(one_that(cluster, part).amqp).channel(), channel_at(cluster.leader())
    jobs, results = (other.queue_declare(name + part, durable=True).method.queue for name in ("jobs", "results"))
    worker.basic_consume(jobs, print)
    other.basic_publish("", jobs, bytes(15 << 20))
    # Past the library, which would read meanwhile.
    raw = worker.connection._impl._transport._sock
    assert is_readable(raw, 20)
    raw.settimeout(20)
    frames = Method(1, pika.spec.Basic.Publish(routing_key=results)), Header(1, 100_000, PERSISTENT), Body(1, bytes(100_000))
    for _ in range(400):
        raw.sendall(b"".join(frame.marshal() for frame in frames))
    eventually(lambda: count(other, results), 400)


def test_a_reply_has_its_copies(cluster):
    both, server = [requester(node) for node in cluster.running()[:2]], channel_at(cluster.leader())
    audit = server.queue_declare("", exclusive=True).method.queue
    addresses = [address for _, address, _ in both]
    server.basic_publish("", addresses[0], b"", pika.BasicProperties(headers={"CC": [audit], "BCC": addresses}), mandatory=True)
    assert count(server, audit) == 1
    for client, _, got in both:
        receives(client, got, 1)


def test_a_dead_letter_is_a_reply(cluster):
    (client, address, got), server = requester(one_that(cluster, "follows")), channel_at(cluster.leader())
    arguments = {"x-message-ttl": 10, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": address}
    server.queue_declare("delay", durable=True, arguments=arguments)
    server.basic_publish("", "delay", b"late", PERSISTENT)
    receives(client, got, 1)
    assert got == [b"late"]


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_a_burst_does_not_expire_for_want_of_credit(cluster, part: str):
    consumer, publisher, got = channel_at(one_that(cluster, part)), channel_at(cluster.leader()), []
    queue = publisher.queue_declare(f"at-once-{part}", durable=True, arguments={"x-queue-type": "quorum", "x-message-ttl": 0}).method.queue
    consumer.basic_consume(queue, lambda *delivery: got.append(delivery[-1].strip()))
    sent = [b"%d" % number for number in range(60)]
    for body in sent:
        publisher.basic_publish("", queue, body.ljust(100_000))
    receives(consumer, got, len(sent))
    assert got == sent


@pytest.mark.parametrize("size", [100_000, 2_000_000])
def test_what_overdraws_does_not_keep_a_node_from_hearing_that_its_client_is_closed(cluster, size: int):
    close_one_that_does_not_read(cluster, size)


def test_nor_does_it_with_more_credit():
    with led_by_a(WARREN_MEMORY__CONNECTION_DELIVERY_CREDIT="4MiB") as own:
        close_one_that_does_not_read(own, 100_000)


def close_one_that_does_not_read(cluster, size: int) -> None:
    leader = cluster.leader()
    consumer, publisher = channel_at(one_that(cluster, "follows")), connect(leader.amqp).channel()
    queue = publisher.queue_declare(f"unread-{size}", durable=True, arguments={"x-message-ttl": 0}).method.queue
    consumer.basic_consume(queue, print)
    raw = consumer.connection._impl._transport._sock
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    for _ in range(30_000_000 // size):
        publisher.basic_publish("", queue, bytes(size))
    count(publisher, queue)
    # Until the node has read what it reads.
    publisher.connection.sleep(1)
    (name,) = (it["name"] for it in get(leader, "connections") if it["peer_port"] == raw.getsockname()[1])
    # A busy machine may take longer than the API waits, once.
    assert any(send(leader, "DELETE", f"connections/{quote(name)}")[0] in (204, 404) for _ in range(4))


def test_a_commit_returns_what_has_lost_its_queue(cluster):
    channel, other, returned = connect(one_that(cluster, "follows").amqp).channel(), channel_at(cluster.leader()), []
    channel.add_on_return_callback(lambda *message: returned.append(message[1].routing_key))
    channel.tx_select()
    for queue in ("goes", "stays"):
        channel.queue_declare(queue, durable=True)
        channel.basic_publish("", queue, b"", mandatory=True)
    other.queue_delete("goes")
    channel.tx_commit()
    receives(channel, returned, 1)
    assert (returned, count(other, "stays")) == (["goes"], 1)


def test_a_reader_may_want_hundreds_of_values_from_an_offset_in_bytes(cluster):
    channel, got = channel_at(one_that(cluster, "follows")), []
    channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
    for value in ("299", "other"):
        channel.basic_publish("", "s", b"", pika.BasicProperties(headers={"x-stream-filter-value": value}))
    channel.basic_qos(prefetch_count=10)
    arguments = {"x-stream-offset": b"first", "x-stream-filter": list(map(str, range(300)))}
    channel.basic_consume("s", lambda *delivery: got.append(delivery), arguments=arguments)
    receives(channel, got, 1)
