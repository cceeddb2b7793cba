"""A node that led, was frozen, and does not know yet that another one leads; and one that follows and stands still now and then."""

import contextlib
import signal
import time

import pytest
from pika.exceptions import AMQPError

from nodes import Cluster, Node
from test_cluster import patiently
from traffic import PERSISTENT, connect

ROUNDS = 4
"""It is chance what the node does first when it goes on."""


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_it_delivers_nothing_that_was_acknowledged_since(kind):
    with Cluster() as cluster:
        for number in range(ROUNDS):
            assert not delivered_again(cluster, f"{kind}-{number}", kind)


def delivered_again(cluster: Cluster, queue: str, kind: str) -> list[bytes]:
    """Freezes the node that leads, empties the queue through another one, and lets the first one go on."""
    leader = cluster.leader()
    connection = connect(leader.amqp)
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
    for number in range(20):
        channel.basic_publish("", queue, b"%d" % number, PERSISTENT)
    tags, delivered = [], []

    def take(_, method, __, body: bytes) -> None:
        delivered.append(body)
        tags.append(method.delivery_tag)
        if len(tags) > 1:
            channel.basic_ack(method.delivery_tag)

    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(queue, take)
    while not tags:
        connection.process_data_events(0.1)
    # The delivery is known to the others when this is answered.
    channel.queue_declare(queue, passive=True)
    leader.freeze()
    # When it goes on, it reads this first, and has another message for the consumer.
    channel.basic_ack(tags[0])

    other = next(node for node in cluster.running() if node is not leader)
    empty(other, queue)
    leader.signal(signal.SIGCONT)
    with contextlib.suppress(AMQPError):
        # Its client has held something that was given away: it is closed.
        while True:
            connection.process_data_events(0.1)
    return delivered[1:]


def empty(node: Node, queue: str) -> None:
    connection = patiently(node)
    channel = connection.channel()
    for method, _, _ in channel.consume(queue, inactivity_timeout=1):
        if method is None:
            break
        channel.basic_ack(method.delivery_tag)
    assert channel.queue_declare(queue, passive=True).method.message_count == 0
    connection.close()


def test_short_pauses_of_a_node_that_follows_are_no_partial_partition():
    """They are long enough for the leader to miss it, and not for the third node."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        node = next(node for node in cluster.running() if node is not leader)
        is_short = True
        for _ in range(3):
            began = time.monotonic()
            node.freeze()
            time.sleep(1.1)
            node.signal(signal.SIGCONT)
            is_short &= time.monotonic() - began < 1.2
            time.sleep(2.5)
        time.sleep(3)
        if not is_short:
            pytest.skip("the machine has made the pauses longer")
        assert "do not reach each other" not in cluster.says(leader.name)
