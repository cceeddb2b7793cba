"""A transaction that takes a message from one queue and puts it into another, and a kill in the middle of its commit."""

import time

import pytest
from test_letters import PERSISTENT, connect

ROUNDS = 6


@pytest.fixture
def flags():
    return ("--set", "queues.shards=2")


def test_no_acknowledgement_is_written_before_the_publishes_of_its_commit(broker, name):
    source, target, crowd = name("source"), name("target"), name("crowd")
    channel = connect(broker).channel()
    for queue in (source, target):
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
    # Shards get new queues in turns: what goes to this exchange keeps that of the target busy.
    channel.exchange_declare(crowd, "fanout", durable=True)
    for number in range(400):
        channel.queue_declare(name(f"idle-{number}"), durable=True)
        channel.queue_declare(name(f"busy-{number}"), durable=True, arguments={"x-max-length": 0})
        channel.queue_bind(name(f"busy-{number}"), crowd)

    for round_number in range(ROUNDS):
        mover, busy = connect(broker).channel(), connect(broker).channel()
        mover.tx_select()
        mover.basic_publish("", source, b"", PERSISTENT)
        mover.tx_commit()
        tag = mover.basic_get(source)[0].delivery_tag
        mover.basic_publish("", target, b"", PERSISTENT)
        mover.basic_ack(tag)
        busy.tx_select()
        for _ in range(3000):
            busy.basic_publish(crowd, "", b"")
        for each in (busy, mover):
            each.basic_qos()
        for each in (busy, mover):
            each._impl.tx_commit()
            each._flush_output()
            time.sleep(0.005 + round_number * 0.004)
        broker.kill()
        broker.start()
        channel = connect(broker).channel()
        assert sum(channel.queue_purge(queue).method.message_count for queue in (source, target)) > 0, round_number
