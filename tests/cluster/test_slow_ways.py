"""Ways between nodes that work, and take next to nothing."""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import network
from nodes import get
from test_relaying import peak_mib
from test_silence import channel_at
from traffic import PERSISTENT

pytestmark = pytest.mark.skipif(bool(reason := network.why_not()), reason=str(reason))


def test_a_leader_learns_how_little_the_way_to_its_majority_takes():
    def publish() -> None:
        channel.basic_publish("", "work", os.urandom(300_000), PERSISTENT)

    with network.remote_cluster("abc") as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        lost = next(node for node in cluster.running() if node is not leader)
        channel = channel_at(leader)
        lost.end()
        with network.narrow_from(leader, 1, queue_ms=5000):
            publish()
            said = len(cluster.says(leader.name))
            for _ in range(3):
                publish()
        # Each would fill the sockets for more than two seconds. Once it may happen on a machine that has much else to do.
        assert cluster.says(leader.name)[said:].count("nothing is heard") <= 1
        assert channel.queue_declare("work", passive=True).method.message_count == 4


def test_large_messages_that_wait_for_a_slow_way_block_no_publisher_elsewhere():
    def publish(number: int) -> None:
        time.sleep(number / 10)
        # Its node ends before there is a confirm.
        with contextlib.suppress(Exception):
            channels[number].basic_publish("", "work", os.urandom(4 << 20), PERSISTENT)

    with network.remote_cluster("abc", "--set", "memory.high_watermark=192MiB") as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        slow, other = (node for node in cluster.running() if node is not leader)
        channels = [channel_at(slow) for _ in range(60)]
        with ThreadPoolExecutor(len(channels)) as pool, network.narrow_from(slow, 2, queue_ms=200):
            pool.map(publish, range(len(channels)))
            time.sleep(9)
            peak, alarms = peak_mib(slow), [node.get("mem_alarm") for node in get(other, "nodes")]
            slow.end()
        assert peak < 192 and not any(alarms), (peak, alarms)


def test_deliveries_over_a_slow_way_do_not_depose_the_leader_again_and_again():
    def take() -> None:
        channel.basic_ack(channel.basic_get("work")[0].delivery_tag)

    with network.remote_cluster("abc") as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        lost, needed = (node for node in cluster.running() if node is not leader)
        channel = channel_at(needed)
        lost.end()
        for _ in range(6):
            channel.basic_publish("", "work", os.urandom(300_000), PERSISTENT)
        with network.narrow_from(leader, 1, queue_ms=5000):
            take()
            said = len(cluster.says(leader.name))
            for _ in range(5):
                take()
        # Each would fill the routers for more than two seconds. A machine that has much else to do may be late by itself.
        assert cluster.says(leader.name)[said:].count("nothing is heard") <= 2
