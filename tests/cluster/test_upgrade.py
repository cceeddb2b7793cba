"""Node after node gets another binary, as docs/cluster.md says, while clients work.

WARREN_PREVIOUS_BIN names that of an earlier release, which `upgrade` builds; without it both are the same."""

import os
import re
import shutil
import signal
import time

import pytest

from nodes import BINARY, Cluster, Node, free_ports, get
from test_budgets import receives
from test_clients_stay import Publisher as Steady
from test_cluster import begin
from test_operation import ctl, eventually
from test_replies import requester
from test_streams import StreamClient
from traffic import PERSISTENT, check, connect

PREVIOUS = os.environ.get("WARREN_PREVIOUS_BIN")


def install(node: Node, binary) -> None:
    """As a package does it: under the feet of the process."""
    node.binary = node.data.with_suffix(".bin")
    node.binary.unlink(missing_ok=True)
    shutil.copy(binary, node.binary)


@pytest.mark.parametrize("order", ["abc", "cba"] if PREVIOUS else ["abc"])
@pytest.mark.parametrize(("old", "new"), [(PREVIOUS, BINARY), (BINARY, PREVIOUS)] if PREVIOUS else [(BINARY, BINARY)])
def test_node_after_node(old, new, order):
    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for node in cluster.nodes.values():
            node.options = ["--stream-port", str(ports[node.name])]
            install(node, old)
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        publisher = begin(cluster)
        for node in map(cluster.nodes.get, order):
            stays = [connect(other.amqp).channel() for other in cluster.running() if other is not node]
            install(node, new)
            for verb in ("await_online_quorum_plus_one", "drain"):
                done = ctl(node, verb, binary=old)
                assert done.returncode == 0, done
            node.end(signal.SIGTERM)
            cluster.start(node.name)
            cluster.wait_for_voters(3)
            publisher.wait_for_confirm(time.monotonic())
            for channel in stays:
                channel.confirm_delivery()
                channel.queue_declare("mixed", durable=True, arguments={"x-queue-type": "quorum"})
                channel.basic_publish("", "mixed", node.name.encode(), PERSISTENT)
                assert channel.basic_get("mixed", auto_ack=True)[2] == node.name.encode()
                channel.queue_delete("mixed")
                channel.connection.close()
            # More than their credit, which earlier releases do not return.
            for client, address, got in map(requester, cluster.running()):
                for _ in range(6):
                    client.basic_publish("", address, b" " * 500_000)
                receives(client, got, 6)
                client.connection.close()
            for name, port in ports.items():
                with StreamClient(port) as client:
                    client.create(stream := node.name + name)
                    client.declare_publisher(stream)
                    client.publish(range(3))
                    client.subscribe(stream)
                    assert client.delivered().offsets == [0, 1, 2]
        publisher.stop()
        check(publisher, cluster.leader().amqp)


@pytest.mark.skipif(not PREVIOUS, reason="it takes the binary of an earlier release")
def test_clients_of_an_earlier_release_publish_once_while_the_lead_passes_between_later_ones():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        c.binary = PREVIOUS
        for name in cluster.nodes:
            cluster.start(name)
        cluster.wait_for_voters(3)
        earlier = lambda: [it["target"]["name"] for it in get(a, "attention")["items"] if it["kind"] == "node_earlier_release"]
        eventually(earlier, ["rabbit@c"], 30)
        assert len(set(re.findall(r"cluster protocol (\d+)", ctl(a, "cluster_status").stdout))) == 2
        channel = connect(c.amqp).channel()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        (publisher := Steady(c, "q")).start()
        try:
            for heir in (b, a, b):
                done = ctl(heir, "transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues")
                assert done.returncode == 0, done
                cluster.wait_for_voters(3)
        finally:
            publisher.is_over = True
            publisher.join()
        assert (publisher.error, channel.queue_declare("q", passive=True).method.message_count) == (None, publisher.count)
