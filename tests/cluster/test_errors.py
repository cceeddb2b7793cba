"""A client's mistake gets the same answer through any node as from a broker that is alone."""

import contextlib

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

from nodes import Cluster, Node, send
from test_cluster import patiently
from test_operation import one_that

QUORUM = {"x-queue-type": "quorum"}


def ignore(*_) -> None:
    pass


def settles_twice(channel) -> None:
    channel.basic_publish("", "open-q", b"")
    tag = next(channel.consume("open-q"))[0].delivery_tag
    channel.basic_ack(tag)
    channel.basic_reject(tag)


MISTAKES = {
    "a queue that is missing": (404, lambda it: it.basic_get("open-none")),
    "a publish to an exchange that is missing": (404, lambda it: it.basic_publish("open-none", "", b"")),
    "a binding to one": (404, lambda it: it.queue_bind("open-q", "open-none")),
    "other arguments": (406, lambda it: it.queue_declare("open-q", durable=True, arguments={**QUORUM, "x-max-length": 1})),
    "another type": (406, lambda it: it.exchange_declare("open-x", "fanout")),
    "a queue that is in use": (406, lambda it: it.queue_delete("open-taken", if_unused=True)),
    "the name of another user": (406, lambda it: it.basic_publish("", "", b"", pika.BasicProperties(user_id="guest"))),
    "a delivery that never was": (406, lambda it: it.basic_ack(7)),
    "a delivery that is settled": (406, settles_twice),
    "a commit without a transaction": (406, lambda it: it.tx_commit()),
    "the queue of another connection": (405, lambda it: it.basic_consume("open-own", ignore)),
    "a queue with an exclusive consumer": (403, lambda it: it.basic_consume("open-taken", ignore)),
    "no permission to declare": (403, lambda it: it.queue_declare("closed", durable=True)),
    "no permission to publish": (403, lambda it: it.basic_publish("amq.topic", "", b"")),
    "a type that does not exist": (406, lambda it: it.exchange_declare("open-y", "none")),
    "a prefetch in bytes": (540, lambda it: it.basic_qos(prefetch_size=1)),
}


@contextlib.contextmanager
def furnished(node: Node):
    """What the mistakes are about; a client of that node holds some of it."""
    with patiently(node) as owner:
        assert send(node, "PUT", "users/app", {"password": "app", "tags": ""})[0] == 201
        allowed = dict.fromkeys(("configure", "write", "read"), r"^(open-|amq\.default)")
        assert send(node, "PUT", "permissions/%2F/app", allowed)[0] == 201
        channel = owner.channel()
        channel.exchange_declare("open-x", "direct")
        channel.queue_declare("open-q", durable=True, arguments=QUORUM)
        channel.queue_declare("open-own", exclusive=True)
        channel.queue_declare("open-taken", durable=True)
        channel.basic_consume("open-taken", ignore, exclusive=True)
        yield


def answers(node: Node) -> dict[str, tuple[int, str]]:
    found = {}
    for name, (_, make) in MISTAKES.items():
        login = pika.PlainCredentials("app", "app")
        connection = pika.BlockingConnection(pika.ConnectionParameters(node.host, node.amqp, credentials=login))
        channel = connection.channel()
        with pytest.raises((ChannelClosedByBroker, ConnectionClosedByBroker)) as closed:
            make(channel)
            channel.queue_declare("open-q", passive=True)
        found[name] = closed.value.reply_code, closed.value.reply_text
        if connection.is_open:
            connection.close()
    return found


def test_every_node_answers_mistakes_like_a_broker_that_is_alone():
    with Cluster("a", begins=False) as lone:
        (node := lone.nodes["a"]).start(None)
        with furnished(node):
            expected = answers(node)
    assert {name: code for name, (code, _) in expected.items()} == {name: code for name, (code, _) in MISTAKES.items()}
    with Cluster() as cluster, furnished(one_that(cluster, "follows")):
        for node in cluster.running():
            assert answers(node) == expected, node.name
