"""Machines, networks and disks that fail without a word. Other than a process that is killed, they end no connection."""

import multiprocessing
import subprocess
import time

import pika
import pytest

import network
from nodes import Cluster, Node, get
from traffic import PERSISTENT

pytestmark = pytest.mark.skipif(bool(reason := network.why_not()), reason=str(reason))


def channel_at(node: Node):
    channel = pika.BlockingConnection(pika.ConnectionParameters(node.host, node.amqp, heartbeat=0)).channel()
    channel.confirm_delivery()
    channel.queue_declare("work", durable=True)
    return channel


def a_machine_is_gone_and_comes_back(cluster: Cluster, leader: Node, node: Node) -> None:
    holding = channel_at(node)
    holding.basic_publish("", "work", b"held", PERSISTENT)
    assert holding.basic_get("work")[2] == b"held"
    # Until nothing of that is on its way any more.
    time.sleep(2)
    with network.partitioned(node):
        # Its system soon gives up telling the others of the process's end.
        subprocess.run([*node.within, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/tcp_orphan_retries"], check=True)
        node.end()
        time.sleep(3)
    cluster.start(node.name)
    cluster.wait_for_voters(3, seconds=30)
    assert next(channel_at(leader).consume("work", inactivity_timeout=30))[2] == b"held"


def a_node_that_follows_is_cut_off(_cluster: Cluster, _leader: Node, node: Node) -> None:
    channel = channel_at(node)
    with network.partitioned(node), pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
        channel.basic_publish("", "work", b"", PERSISTENT)


def the_disk_hangs_where_a_node_leads(cluster: Cluster, leader: Node, node: Node) -> None:
    channel = channel_at(node)
    network.run(f"fsfreeze --freeze {leader.data.parent}")
    # Nothing that waits for that disk can be killed: it answers again whatever becomes of this process.
    thaw = subprocess.Popen(["sh", "-c", f"timeout 60 cat; fsfreeze --unfreeze {leader.data.parent}"], stdin=subprocess.PIPE)
    try:
        channel.basic_publish("", "work", b"once", PERSISTENT)
        assert thaw.poll() is None and "the disk does not answer" in cluster.says(leader.name)
    finally:
        thaw.communicate()
    cluster.wait_for_voters(3, seconds=30)
    assert channel.queue_declare("work", passive=True).method.message_count == 1
    assert [queue["name"] for queue in get(leader, "queues")] == ["work"]


FAULTS = [a_machine_is_gone_and_comes_back, a_node_that_follows_is_cut_off, the_disk_hangs_where_a_node_leads]


def try_fault(fault) -> None:
    """In a process of its own."""
    with network.remote_cluster("abc") as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        try:
            fault(cluster, leader, next(node for node in cluster.running() if node is not leader))
        except pytest.fail.Exception as failure:
            # A pool passes on no other kind.
            raise AssertionError(str(failure)) from None


@pytest.fixture(scope="module")
def outcomes():
    """Side by side: they mostly wait."""
    with multiprocessing.get_context("spawn").Pool(len(FAULTS)) as pool:
        yield {fault: pool.apply_async(try_fault, [fault]) for fault in FAULTS}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_others_go_on(outcomes, fault):
    outcomes[fault].get(timeout=90)
