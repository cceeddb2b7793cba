"""The past of the charts is that of the cluster, whichever node has led, and each node has one of its own figures."""

import signal
import time

import pytest

from nodes import Cluster, Node, get
from test_operation import ctl, eventually, one_that
from traffic import PERSISTENT, connect

RANGES = "&".join(f"{kind}_age=60&{kind}_incr=1" for kind in ("lengths", "msg_rates", "node_stats"))
SPREADING = 5
"""Seconds in which a node tells that it lacks samples, and then gets them three times."""


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setenv("WARREN_MANAGEMENT__SAMPLE_INTERVAL", "1s")
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        yield cluster


def past(details: dict) -> list[int]:
    """The values that a chart goes through, from its first that is not 0."""
    values = [0]
    for sample in reversed(details["samples"]):
        if sample["sample"] != values[-1]:
            values.append(sample["sample"])
    return values[1:]


def queue_at(node: Node) -> dict:
    return get(node, f"queues/%2F/q?{RANGES}")


def publish(node: Node, lengths: list[int]) -> None:
    """One more, which all nodes have in their charts afterwards."""
    with connect(node.amqp) as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        channel.basic_publish("", "q", b"", PERSISTENT)
    eventually(lambda: past(queue_at(node)["messages_details"]), lengths)
    time.sleep(SPREADING)


def lead(cluster: Cluster, node: Node) -> None:
    # One that has just come back is taken for cut off until the others have told that they reach it.
    eventually(lambda: ctl(node, "transfer_leadership", "any", f"rabbit@{node.name}", "--all-queues").returncode, 0)
    eventually(cluster.leader, node)


def test_the_next_node_that_leads_shows_what_was_before(cluster):
    first = cluster.leader()
    connect(first.amqp).channel().queue_declare("any", durable=True, arguments={"x-queue-type": "quorum"})
    publish(first, [1])
    publish(first, [1, 2])
    first.end()
    second = cluster.leader()
    eventually(lambda: past(queue_at(second)["message_stats"]["publish_details"]), [1, 2, 0])
    published = queue_at(second)["message_stats"]["publish_details"]
    assert published["rate"] == 0 and published["avg_rate"] > 0
    assert past(queue_at(second)["messages_details"]) == [1, 2]
    away = get(second, f"nodes/rabbit@{first.name}?{RANGES}")
    assert not away["running"] and "mem_used" not in away and past(away["mem_used_details"])[0] > 1_000_000

    # One that is back gets all there is, and keeps it over a stop.
    cluster.start(first.name)
    cluster.wait_for_voters(3)
    publish(second, [1, 2, 3])
    publish(second, [1, 2, 3, 4])
    first.end(signal.SIGTERM)
    cluster.start(first.name)
    cluster.wait_for_voters(3)
    lead(cluster, first)
    assert past(queue_at(first)["messages_details"])[-2:] == [3, 4]


def test_a_node_that_follows_has_figures_and_a_past_until_that_is_removed_on_all(cluster):
    node, leader = one_that(cluster, "follows"), cluster.leader()
    channels = [connect(node.amqp).channel() for _ in range(3)]
    channels[0].queue_declare("any", durable=True, arguments={"x-queue-type": "quorum"})
    eventually(lambda: past(get(leader, f"nodes/rabbit@{node.name}?{RANGES}")["sockets_used_details"])[-1:], [3])
    assert get(leader, f"nodes/rabbit@{node.name}")["sockets_used"] == 3
    publish(leader, [1])
    publish(leader, [1, 2])
    assert ctl(node, "reset_stats_db").returncode == 0
    time.sleep(SPREADING)
    lead(cluster, node)
    eventually(lambda: past(queue_at(node)["messages_details"]), [2])
