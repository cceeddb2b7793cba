"""A node that leads no more follows, in the same process, and its clients go on as those of any other node do."""

import base64
import pathlib
import signal
import time
import urllib.request

import pika
import pytest
from pika.exceptions import ConnectionClosedByBroker

import network
from nodes import Cluster, Node, free_ports, get
from test_clients_stay import Publisher, followers
from test_joining import does
from test_operation import eventually
from test_streams import StreamClient, resident_mib
from traffic import PERSISTENT, connect
from wire import FIRST, NEXT

QUORUM = {"x-queue-type": "quorum"}
DEPOSED = "this node does not lead any more"


@pytest.fixture
def cluster(request):
    """With what a test wants in its environment. No process of it may begin anew."""
    with Cluster(begins=False) as cluster:
        for node, port in zip(cluster.nodes.values(), free_ports(3), strict=True):
            node.stream, node.options = port, ["--stream-port", str(port)]
            node.environment = getattr(request, "param", {})
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        with connect(cluster.leader().amqp) as connection:
            connection.channel().queue_declare("q", durable=True, arguments=QUORUM)
        yield cluster
        assert [cluster.says(name).count("\nready ") for name in cluster.nodes] == [1, 1, 1]


def transfer(cluster: Cluster) -> None:
    """To the node with the next name."""
    nodes = cluster.running()
    heir = nodes[(nodes.index(cluster.leader()) + 1) % len(nodes)]
    does(heir, "transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues")


def fill_disk(cluster: Cluster) -> None:
    leader = cluster.leader()
    does(leader, "set_disk_free_limit", "1000TB")
    eventually(lambda: cluster.leader() is leader, False, seconds=30)
    does(leader, "set_disk_free_limit", "50MB")


def isolate(cluster: Cluster) -> None:
    """Until the node that leads has noticed it. Any may lead afterwards."""
    leader, others = cluster.leader(), followers(cluster)
    before = cluster.says(leader.name).count(DEPOSED)
    for node in others:
        node.freeze()
    eventually(lambda: cluster.says(leader.name).count(DEPOSED), before + 1)
    for node in others:
        node.signal(signal.SIGCONT)


@pytest.mark.parametrize(("depose", "rounds"), [(transfer, 4), (fill_disk, 1), (isolate, 2)])
def test_what_clients_of_all_nodes_publish_and_consume_arrives_once_and_in_order(cluster, depose, rounds):
    work = {}
    for node in cluster.running():
        channel, got = connect(node.amqp).channel(), []
        channel.queue_declare(node.name, durable=True, arguments=QUORUM if node is cluster.leader() else None)
        channel.basic_qos(prefetch_count=50)

        def take(channel, method, _properties, body, got=got) -> None:
            got.append(int(body))
            if len(got) % 50 == 0:
                channel.basic_ack(method.delivery_tag, multiple=True)

        channel.basic_consume(node.name, take)
        work[publisher := Publisher(node, node.name)] = (channel.connection, got)
        publisher.start()

    def consume_all_that_is_confirmed() -> None:
        """And more, while more is published."""
        counts, end = {it: it.count + (0 if it.is_over else 100) for it in work}, time.monotonic() + 30
        while any(len(got) < counts[it] and not it.error for it, (_, got) in work.items()):
            assert time.monotonic() < end, [(counts[it], len(got)) for it, (_, got) in work.items()]
            for connection, _ in work.values():
                connection.process_data_events(0.005)

    try:
        for _ in range(rounds):
            consume_all_that_is_confirmed()
            depose(cluster)
        consume_all_that_is_confirmed()
    finally:
        for publisher in work:
            publisher.is_over = True
            publisher.join()
    consume_all_that_is_confirmed()
    for publisher, (connection, got) in work.items():
        connection.sleep(0.2)
        assert (publisher.error, got) == (None, list(range(publisher.count)))


def test_a_client_keeps_what_it_has_while_the_lead_goes_round(cluster):
    leader, node = cluster.leader(), followers(cluster)[0]
    channel, other = connect(leader.amqp).channel(), connect(node.amqp).channel()
    channel.confirm_delivery()
    channel.queue_declare("own", exclusive=True)
    channel.basic_publish("", "own", b"not persistent")
    channel.basic_publish("", "q", b"held", PERSISTENT)
    held = channel.basic_get("q")[0]
    (transaction := channel.connection.channel()).tx_select()
    transaction.basic_publish("", "q", b"committed", PERSISTENT)
    for _ in range(3):
        transfer(cluster)
        assert other.basic_get("q")[0] is None
    assert cluster.leader() is leader
    channel.basic_ack(held.delivery_tag)
    transaction.tx_commit()
    assert channel.basic_get("own", auto_ack=True)[2] == b"not persistent"
    assert sorted(connection["node"] for connection in get(node, "connections")) == sorted(f"rabbit@{it.name}" for it in (leader, node))
    channel.connection.close()
    assert [other.basic_get("q", auto_ack=True)[2] for _ in range(2)] == [b"committed", None]


def test_the_next_leader_knows_at_once_what_the_last_one_was_told(cluster):
    for _ in range(3):
        leader, heir = cluster.leader(), followers(cluster)[0]
        does(leader, "suspend_listeners")
        does(leader, "transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues")
        assert get(heir, f"nodes/rabbit@{leader.name}")["closed_by"] == ["suspend_listeners"]
        does(leader, "resume_listeners")


def test_a_leader_that_is_deposed_while_it_stops_does_not_wait_for_its_clients(cluster):
    leader, others = cluster.leader(), followers(cluster)
    _staying = [connect(node.amqp).channel() for node in others]
    leader.freeze()
    eventually(lambda: any("this node leads" in cluster.says(node.name) for node in others), True)
    leader.signal(signal.SIGTERM)
    leader.signal(signal.SIGCONT)
    assert leader.process.wait(8) == 0
    assert "did not close in time" not in cluster.says(leader.name)


def test_a_node_that_is_elected_again_takes_nothing_twice(cluster):
    """One of the others is gone, so that it is as likely to win as the other."""
    leader, (node, gone) = cluster.leader(), followers(cluster)
    gone.end()
    publishers = [Publisher(it, "q") for it in (leader, node)]

    def wait_for_more() -> None:
        counts = {publisher: publisher.count for publisher in publishers}
        eventually(lambda: all(publisher.error or publisher.count > count + 20 for publisher, count in counts.items()), True)

    for publisher in publishers:
        publisher.start()
    try:
        wait_for_more()
        for _ in range(20):
            before = cluster.leader()
            isolate(cluster)
            wait_for_more()
            if cluster.leader() is before:
                break
        else:
            pytest.fail("no node is elected twice in a row")
    finally:
        for publisher in publishers:
            publisher.is_over = True
            publisher.join()
    assert [publisher.error for publisher in publishers] == [None, None]
    count = connect(node.amqp).channel().queue_declare("q", passive=True).method.message_count
    assert count == sum(publisher.count for publisher in publishers)


def test_clients_of_the_stream_protocol_keep_their_places_and_their_turns(cluster):
    leader, node = cluster.leader(), followers(cluster)[0]
    with StreamClient(leader.stream) as writer, StreamClient(leader.stream) as active, StreamClient(node.stream) as waiting:
        writer.create("s")
        writer.declare_publisher("s")
        active.subscribe(single_active_consumer="true", name="group")
        active.take_turn(FIRST)
        waiting.subscribe(single_active_consumer="true", name="group")
        for first in range(0, 12, 3):
            writer.publish(range(first, first + 3))
            assert active.delivered().offsets == list(range(first, first + 3))
            transfer(cluster)
        active.socket.close()
        waiting.take_turn(NEXT)


# Beyond the budget messages go to the disk, and leave memory whoever leads.
@pytest.mark.parametrize("cluster", [{"WARREN_STORAGE__MEMORY_BUDGET": "512MiB"}], indirect=True)
def test_nothing_is_left_of_a_broker_whose_node_follows(cluster):
    def threads_of_log(node: Node) -> list[str]:
        try:
            names = [(thread / "comm").read_text().strip() for thread in pathlib.Path(f"/proc/{node.process.pid}/task").iterdir()]
        except (FileNotFoundError, ProcessLookupError):
            return []
        return sorted(name for name in names if name in ("log", "reader"))

    leader = cluster.leader()
    channel = connect(leader.amqp).channel()
    channel.queue_declare("in memory", durable=True)
    channel.basic_consume("in memory", lambda *_: None)
    before = resident_mib(leader)
    for _ in range(120):
        # With a confirm it would go to the disk.
        channel.basic_publish("", "in memory", bytes(500_000))
        channel.queue_declare("in memory", passive=True)
    assert resident_mib(leader) > before + 45
    eventually(lambda: threads_of_log(leader), ["log", "reader", "reader"])
    # One that is never answered to its end.
    with open_events(leader):
        transfer(cluster)
        eventually(lambda: threads_of_log(leader), ["log"])
    eventually(lambda: resident_mib(leader) < before + 20, True)


def open_events(node: Node):
    login = {"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}"}
    return urllib.request.urlopen(urllib.request.Request(f"http://{node.host}:{node.http}/api/warren/events", headers=login), timeout=10)


@pytest.mark.skipif(bool(reason := network.why_not()), reason=str(reason))
def test_clients_of_a_leader_that_is_cut_off_stay_unless_what_they_hold_was_given_away():
    with network.remote_cluster("abc") as cluster:
        cluster.wait_for_voters(3)
        leader, other = cluster.leader(), followers(cluster)[0]
        publishing, holding, elsewhere = (
            pika.BlockingConnection(pika.ConnectionParameters(node.host, node.amqp)).channel() for node in (leader, leader, other)
        )
        publishing.confirm_delivery()
        publishing.queue_declare("q", durable=True, arguments=QUORUM)
        publishing.basic_publish("", "q", b"held", PERSISTENT)
        assert holding.basic_get("q")[2] == b"held"
        (unconfirmed := publishing.connection.channel()).queue_declare("q", passive=True)
        with network.partitioned(leader):
            # The node that is cut off writes it, and no other one hears of that.
            unconfirmed.basic_publish("", "q", b"meanwhile", PERSISTENT)
            eventually(lambda: any("this node leads" in cluster.says(node.name) for node in cluster.running() if node is not leader), True)
            assert next(elsewhere.consume("q", auto_ack=True, inactivity_timeout=8))[2] == b"held"
        publishing.basic_publish("", "q", b"after", PERSISTENT)
        got = elsewhere.consume("q", auto_ack=True, inactivity_timeout=1)
        bodies = []
        eventually(lambda: bodies.extend(filter(None, [next(got)[2]])) or len(bodies), 2)
        assert sorted(bodies) == [b"after", b"meanwhile"] and next(got)[2] is None
        with pytest.raises(ConnectionClosedByBroker, match="320.*before it knew what this connection has"):
            holding.connection.sleep(10)
