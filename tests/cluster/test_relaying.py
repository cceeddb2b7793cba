"""In a cluster each client is relayed, also by the node that leads. It is to be served and shown as one of a lone broker is."""

import signal
import time

import pika
import pytest

from nodes import Cluster, get
from test_operation import eventually, one_that
from test_streams import resident_mib
from traffic import PERSISTENT, connect

PARTS = pytest.mark.parametrize("part", ["leads", "follows"])


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        yield cluster


@PARTS
def test_what_channels_and_connections_of_a_moment_do_is_counted(cluster, part):
    def counted() -> list[int]:
        numbers = get(node, "overview")["message_stats"]
        return [numbers.get(name, 0) for name in ("publish", "confirm", "get_no_ack")]

    node = one_that(cluster, part)
    before = counted()
    for closes_channel in (False, True, False):
        connection = connect(node.amqp)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("counted", durable=True)
        channel.basic_publish("", "counted", b"")
        channel.basic_get("counted", auto_ack=True)
        if not closes_channel:
            # As other libraries do: pika closes the channels first.
            connection._impl._close_channels = lambda *_: connection._impl._channels.clear()
            channel.close = lambda *_: None
        connection.close()
    eventually(counted, [count + 3 for count in before], seconds=15)


@PARTS
def test_the_log_names_a_client_that_is_closed(cluster, part):
    node = one_that(cluster, part)
    named = pika.ConnectionParameters("127.0.0.1", node.amqp, client_properties={"connection_name": f"careless {part}"})
    connection = pika.BlockingConnection(named)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        connection._impl._send_method(7, pika.spec.Basic.Qos())
        connection.sleep(5)
    eventually(lambda: f'user="guest" name="careless {part}"' in cluster.says(node.name), True)


@PARTS
def test_a_node_that_stops_takes_what_its_clients_have_sent(part):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, part)
        channel = connect(node.amqp).channel()
        channel.queue_declare("q", durable=True)
        publish = pika.frame.Method(1, pika.spec.Basic.Publish(routing_key="q")).marshal()
        publish += pika.frame.Header(1, 0, PERSISTENT).marshal()
        # Without a pause, and longer than the node takes to hear the signal.
        for number in range(200):
            if number == 20:
                node.signal(signal.SIGTERM)
            channel.connection._impl._transport._sock.sendall(publish * 5)
            time.sleep(0.0005)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*shutdown"):
            channel.connection.sleep(10)
        node.end(signal.SIGTERM)
        other = connect(cluster.leader().amqp).channel()
        eventually(lambda: other.queue_declare("q", passive=True).method.message_count, 1000)


@PARTS
def test_a_node_that_stops_takes_a_backlog_of_many_clients(monkeypatch, part):
    """Nothing is committed without it: the third node is gone."""
    monkeypatch.setenv("WARREN_SHUTDOWN__TIMEOUT", "60s")
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        one_that(cluster, "follows").end()
        node = one_that(cluster, part)
        channels = [connect(node.amqp).channel() for _ in range(16)]
        channels[0].queue_declare("q", durable=True)
        publish = pika.frame.Method(1, pika.spec.Basic.Publish(routing_key="q")).marshal()
        publish += pika.frame.Header(1, 200, PERSISTENT).marshal() + pika.frame.Body(1, bytes(200)).marshal()
        sent, many = 0, publish * 15_000
        for channel in channels:
            # As much of it as the system takes at once.
            sent += channel.connection._impl._transport._sock.send(many) // len(publish)
        node.signal(signal.SIGTERM)
        assert node.process.wait(70) == 0
        cluster.start(node.name)
        assert connect(cluster.leader().amqp).channel().queue_declare("q", passive=True).method.message_count == sent


def test_a_large_message_is_in_the_memory_of_the_node_that_leads_once_however_many_do_not_read_it(cluster):
    node = cluster.leader()
    publishing, deaf = connect(node.amqp).channel(), [connect(node.amqp).channel() for _ in range(60)]
    for channel in deaf:
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(queue, "amq.fanout")
        channel.basic_consume(queue, print, auto_ack=True)
    before = resident_mib(node)
    publishing.confirm_delivery()
    for _ in range(12):
        publishing.basic_publish("amq.fanout", "", bytes(900_000))
    time.sleep(1)
    assert resident_mib(node) < before + 50
