"""Machines, networks and disks that fail without a word. Other than a process that is killed, they end no connection."""

import contextlib
import multiprocessing
import pathlib
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

import network
from nodes import Cluster, Node, free_ports, get, send
from readiness import is_readable
from test_operation import ctl, eventually
from test_standing_in import Reader, wait_until_none_is_behind, write
from traffic import PERSISTENT

sys.path.append(str(pathlib.Path(__file__).parents[1] / "streams/python"))
import wire  # noqa: E402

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


def a_client_comes_while_its_node_gets_no_trunk(_cluster: Cluster, leader: Node, node: Node) -> None:
    # The handshake's time is over before the node gives up.
    with network.no_new_connections(node, leader), pytest.raises(pika.exceptions.AMQPConnectionError, match="320.*could not answer"):
        pika.BlockingConnection(pika.ConnectionParameters(node.host, node.amqp, stack_timeout=60))


def readers_are_cut_off_and_come_back_to_the_same_leader(cluster: Cluster, leader: Node, node: Node, fault=network.partitioned) -> None:
    other, idle = channel_at(leader), channel_at(node)
    for stream in ("s", "anew"):
        write(other, range(30), stream)
    reader, misled = Reader(channel_at(node)), Reader(channel_at(node), 30, stream="anew")
    eventually(reader.heard, list(range(10)))
    wait_until_none_is_behind(leader)
    with fault(node):
        write(other, range(30, 40))
        assert reader.read_until(30) == list(range(30))
        assert idle.queue_declare("s", passive=True).method.message_count == 30
        other.queue_delete("anew")
        write(other, range(40), "anew")
        recent = Reader(channel_at(node), "1s")
        write(other, range(40, 45))
        time.sleep(2)
    assert reader.read_until(45) == list(range(45)) and cluster.leader() is leader
    assert recent.read_until(45)[-5:] == list(range(40, 45))
    idle.basic_publish("", "work", b"", PERSISTENT)
    eventually(lambda: (misled.heard(), misled.is_cancelled), ([], True))
    assert idle.queue_declare("s", passive=True).method.consumer_count == 2


def readers_are_behind_resets_and_come_back_to_the_same_leader(cluster: Cluster, leader: Node, node: Node) -> None:
    readers_are_cut_off_and_come_back_to_the_same_leader(cluster, leader, node, network.resetting)


def a_publisher_prefers_a_node_that_is_cut_off(cluster: Cluster, leader: Node, node: Node) -> None:
    """It gets to the others all the same, and so does whoever asks there where streams are; readers stay."""
    other = channel_at(node)
    write(other, range(20))
    reader, locator = Reader(channel_at(node)), wire.Client(5552, host=node.host)
    wait_until_none_is_behind(leader)
    with network.partitioned(node):
        eventually(lambda: "this node reaches no majority" in cluster.says(node.name), True)
        for is_last in (False, False, True):
            channel = pika.BlockingConnection([pika.ConnectionParameters(it.host, it.amqp) for it in (node, leader)]).channel()
            channel.confirm_delivery()
            with contextlib.nullcontext() if is_last else pytest.raises(pika.exceptions.ConnectionClosedByBroker):
                channel.basic_publish("", "work", b"", PERSISTENT)
        with pytest.raises(ConnectionError):
            locator.read()
        assert reader.read_until(20) == list(range(20))
    assert channel.queue_declare("work", passive=True).method.message_count == 1


@contextlib.contextmanager
def holding_behind_resets(leader: Node, node: Node):
    """A channel at each. The one at `node` holds a message and an auto-delete queue, and the leader has found its link reset."""
    holding, other = channel_at(node), channel_at(leader)
    holding.basic_publish("", "work", b"held", PERSISTENT)
    assert holding.basic_get("work")[2] == b"held"
    holding.queue_declare("own", durable=True, auto_delete=True)
    holding.basic_consume("own", lambda *_: None)
    with network.resetting(node):
        other.basic_publish("", "own", b"", PERSISTENT)
        time.sleep(1)
        assert other.basic_get("work")[2] is None
        yield holding, other


def a_firewall_resets_connections_for_a_moment(_cluster: Cluster, leader: Node, node: Node) -> None:
    with holding_behind_resets(leader, node) as (holding, other):
        pass
    assert holding.queue_declare("own", passive=True).method.consumer_count == 1
    assert other.basic_get("work")[2] is None
    holding.basic_nack(1)
    assert next(other.consume("work", inactivity_timeout=8))[2] == b"held"


def a_consumer_gets_what_has_waited_while_it_was_behind_resets(_cluster: Cluster, leader: Node, node: Node) -> None:
    consumer, other, got = channel_at(node), channel_at(leader), []
    consumer.basic_consume("work", lambda *delivery: got.append(int(delivery[-1])), auto_ack=True)
    with network.resetting(node):
        for number in range(10):
            other.basic_publish("", "work", b"%d" % number)
            time.sleep(0.05)
        assert count_at(other, "work") > 0
    eventually(lambda: consumer.connection.sleep(0.1) or got, list(range(10)))


def a_firewall_resets_connections_for_long(cluster: Cluster, leader: Node, node: Node) -> None:
    with holding_behind_resets(leader, node) as (holding, other):
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*no node of the cluster leads"):
            holding.queue_declare("work", passive=True)
        assert next(other.consume("work", inactivity_timeout=30))[2] == b"held"
    assert "another node has ended" not in "".join(map(cluster.says, cluster.nodes))


def a_consumer_behind_resets_is_sent_nothing_more(_cluster: Cluster, leader: Node, node: Node) -> None:
    """It acknowledges nothing, so all that it is sent would be lost."""
    unreachable, other = channel_at(node), channel_at(leader)
    unreachable.basic_consume("work", print, auto_ack=True)
    with network.resetting(node):
        # By this one the leader finds out.
        other.basic_publish("", "work", b"", PERSISTENT)
        time.sleep(1)
        for _ in range(10):
            other.basic_publish("", "work", b"", PERSISTENT)
        assert other.queue_declare("work", passive=True).method.message_count >= 10


def the_leader_ends_while_a_firewall_resets_connections(_cluster: Cluster, leader: Node, node: Node) -> None:
    with holding_behind_resets(leader, node) as (holding, _):
        leader.end()
    assert holding.queue_declare("own", passive=True).method.consumer_count == 1
    assert holding.queue_declare("work", passive=True).method.message_count == 0


def a_client_that_says_nothing_is_behind_resets(_cluster: Cluster, _leader: Node, node: Node) -> None:
    """The system finds its link reset after ten idle seconds, which is no reason to wait as long again."""
    channel = channel_at(node)
    channel.basic_consume("work", print)
    time.sleep(2)
    with network.resetting(node), pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
        channel.connection.sleep(17)


def trunk_port(leader: Node, node: Node) -> int:
    """That of the connection on which `node` speaks for all its clients. No other one that lasts has answers."""
    channel = channel_at(node)
    before = network.ports_towards(node, leader)
    channel.connection.close()
    (port,) = (port for port, received in network.ports_towards(node, leader).items() if received > before.get(port, received))
    return port


def holder_with_port(leader: Node, node: Node):
    """A channel at `node` that holds a message, and the port of its trunk."""
    holding = channel_at(node)
    holding.basic_publish("", "work", b"held", PERSISTENT)
    assert holding.basic_get("work")[2] == b"held"
    return holding, trunk_port(leader, node)


def third_of(cluster: Cluster, *others: Node) -> Node:
    (third,) = (node for node in cluster.running() if node not in others)
    return third


@contextlib.contextmanager
def trunk_given_up(leader: Node, node: Node, fault):
    """The nodes hear each other, and the trunk gets no other connection until the client's node has given it up."""
    with network.no_new_connections(node, leader), fault:
        yield
        eventually(lambda: "clients between this node and another is given up" in node.log.read_text(), True, 40)


@contextlib.contextmanager
def last_words_lost(leader: Node, node: Node, port: int):
    """The leader hears the clients with the trunk from that port, is not heard by them, and at last dies."""
    with network.no_new_connections(node, leader), network.unanswered(node, port):
        yield
        leader.end()
        # Its system goes on sending what was not heard.
        eventually(lambda: port in network.ports_towards(node, leader), False)


def count_at(channel, queue: str) -> int:
    return channel.queue_declare(queue, passive=True).method.message_count


def a_purge_is_done_and_its_answer_is_lost(cluster: Cluster, leader: Node, node: Node) -> None:
    (channel, port), other = holder_with_port(leader, node), channel_at(third_of(cluster, leader, node))
    other.queue_declare("q", durable=True)
    other.basic_publish("", "q", b"old", PERSISTENT)
    with ThreadPoolExecutor() as beside, last_words_lost(leader, node, port):
        purged = beside.submit(channel.queue_purge, "q")
        eventually(lambda: count_at(other, "q"), 0)
        other.basic_publish("", "q", b"new", PERSISTENT)
    assert count_at(other, "q") == 1
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*has purged queue 'q'"):
        purged.result()


def a_consumer_does_not_hear_that_it_has_ended(cluster: Cluster, leader: Node, node: Node, is_exclusive=False) -> None:
    (channel, port), other = holder_with_port(leader, node), channel_at(third_of(cluster, leader, node))
    for name in ("q", "idle"):
        other.queue_declare(name, durable=True)
    # So that its successor comes back after it.
    for _ in range(50):
        other.basic_consume("idle", print)
    tag = channel.basic_consume("q", print, exclusive=is_exclusive)
    with ThreadPoolExecutor() as beside, last_words_lost(leader, node, port):
        cancelled = beside.submit(channel.basic_cancel, tag)
        eventually(lambda: other.queue_declare("q", passive=True).method.consumer_count, 0)
        other.basic_consume("q", print, exclusive=True)
    cancelled.result()
    assert other.queue_declare("q", passive=True).method.consumer_count == 1


def an_exclusive_consumer_does_not_hear_that_it_has_ended(cluster: Cluster, leader: Node, node: Node) -> None:
    a_consumer_does_not_hear_that_it_has_ended(cluster, leader, node, is_exclusive=True)


def a_single_active_consumer_does_not_hear_that_it_has_ended(cluster: Cluster, leader: Node, node: Node) -> None:
    (channel, port), third = holder_with_port(leader, node), third_of(cluster, leader, node)
    other, next_in_line, first, got = channel_at(third), channel_at(third), [], []
    other.queue_declare("q", durable=True, arguments={"x-single-active-consumer": True})
    tag = channel.basic_consume("q", lambda *delivery: first.append(delivery[-1]))
    other.basic_publish("", "q", b"first")
    eventually(lambda: channel.connection.sleep(0.1) or first, [b"first"])
    # So that it comes back after the one behind it.
    next_in_line.queue_declare("idle", durable=True)
    for _ in range(50):
        next_in_line.basic_consume("idle", print)
    next_in_line.basic_consume("q", lambda *delivery: got.append(delivery[-1]))
    other.basic_consume("q", print)
    with ThreadPoolExecutor() as beside, last_words_lost(leader, node, port):
        cancelled = beside.submit(channel.basic_cancel, tag)
        eventually(lambda: next_in_line.connection.sleep(0.1) or other.basic_publish("", "q", b"again") or bool(got), True)
    cancelled.result()
    other.basic_publish("", "q", b"after")
    eventually(lambda: next_in_line.connection.sleep(0.1) or b"after" in got, True)


def the_cancel_of_a_last_consumer_is_lost(_cluster: Cluster, leader: Node, node: Node) -> None:
    channel, port = holder_with_port(leader, node)
    channel.queue_declare("q", durable=True, auto_delete=True)
    tag = channel.basic_consume("q", print)
    with ThreadPoolExecutor() as beside, network.swallowing(node, port):
        cancelled = beside.submit(channel.basic_cancel, tag)
        time.sleep(0.5)
        leader.end()
    cancelled.result()
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="404"):
        channel.queue_declare("q", passive=True)


def a_reader_does_not_hear_that_its_stream_is_deleted(cluster: Cluster, leader: Node, node: Node) -> None:
    (channel, port), other = holder_with_port(leader, node), channel_at(third_of(cluster, leader, node))
    told = []

    def write(count: int) -> None:
        other.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        for number in range(count):
            other.basic_publish("", "s", b"%d" % number)

    write(2)
    channel.basic_qos(prefetch_count=10)
    channel.add_on_cancel_callback(lambda _: told.append("cancelled"))
    channel.basic_consume("s", lambda *delivery: told.append(delivery[-1]))
    with last_words_lost(leader, node, port):
        other.queue_delete("s")
        write(3)
    eventually(lambda: channel.connection.sleep(0.1) or told, ["cancelled"])


def stream_clients_with_port(cluster: Cluster, leader: Node, node: Node):
    """One at `node` and one at the third with publishers of the stream "s", which has three messages, and the port of the first one's trunk."""
    other = wire.Client(5552, host=third_of(cluster, leader, node).host)
    other.create("s")
    other.declare_publisher("s")
    other.publish(range(3))
    client = wire.Client(5552, host=node.host)
    client.declare_publisher("s")
    return client, other, trunk_port(leader, node)


def a_stream_client_hears_nothing_of_what_it_has_written(cluster: Cluster, leader: Node, node: Node) -> None:
    client, other, port = stream_clients_with_port(cluster, leader, node)
    client.subscribe(begin=wire.NEXT, credit=0)
    with last_words_lost(leader, node, port):
        client.send_batch(range(3, 6))
        client.store_offset("s", "app", 1)
        eventually(lambda: wire.code_of(other.stored_offset, "s", "app"), 1)
        other.store_offset("s", "app", 2)
        assert other.stored_offset("s", "app") == 2
    client.expect_confirm(range(3, 6))
    client.publish(range(6, 7))
    assert client.stored_offset("s", "app") == 2
    client.send(wire.CREDIT, b"\x01\x00\x02")
    assert [client.delivered().offsets for _ in range(2)] == [[3, 4, 5], [6]]


def a_stream_client_does_not_hear_that_its_stream_is_another(cluster: Cluster, leader: Node, node: Node) -> None:
    (client, _, port), other = stream_clients_with_port(cluster, leader, node), channel_at(third_of(cluster, leader, node))
    client.subscribe(begin=wire.NEXT)
    with last_words_lost(leader, node, port):
        other.queue_delete("s")
        other.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
    assert client.read() == (wire.METADATA_UPDATE, b"\x00\x06" + wire.texts("s"))
    client.subscribe()


def left_of_three_whose_confirms_are_lost(cluster: Cluster, leader: Node, node: Node) -> list[bytes]:
    """The second alone is persistent."""
    (channel, port), other = holder_with_port(leader, node), channel_at(third_of(cluster, leader, node))
    unconfirmed = channel.connection.channel()
    with last_words_lost(leader, node, port):
        for body, properties in ((b"1", None), (b"2", PERSISTENT), (b"3", None)):
            unconfirmed.basic_publish("", "work", body, properties)
        eventually(lambda: count_at(other, "work"), 3)
    return list(iter(lambda: unconfirmed.basic_get("work")[2], None))


def messages_that_are_all_replicated_are_there_once(cluster: Cluster, leader: Node, node: Node) -> None:
    assert left_of_three_whose_confirms_are_lost(cluster, leader, node) == [b"1", b"2", b"3"]


def a_message_that_is_not_persistent_is_overtaken_in_the_log(cluster: Cluster, leader: Node, node: Node) -> None:
    assert left_of_three_whose_confirms_are_lost(cluster, leader, node) == [b"2", b"3"]


def a_message_dies_at_once_and_its_confirm_is_lost(cluster: Cluster, leader: Node, node: Node) -> None:
    (channel, port), other = holder_with_port(leader, node), channel_at(third_of(cluster, leader, node))
    other.queue_declare("letters", durable=True)
    for limit in ("x-message-ttl", "x-max-length"):
        arguments = {limit: 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "letters"}
        other.queue_declare(limit, durable=True, arguments=arguments)
        other.queue_bind(limit, "amq.fanout")
    unconfirmed = channel.connection.channel()
    with ThreadPoolExecutor() as beside, last_words_lost(leader, node, port):
        unconfirmed.basic_publish("", "x-message-ttl", b"", PERSISTENT)
        confirmed = beside.submit(channel.basic_publish, "amq.fanout", "", b"", PERSISTENT)
        eventually(lambda: count_at(other, "letters"), 3)
        # Until other shards have heard that as well.
        time.sleep(1)
    confirmed.result()
    assert count_at(channel, "letters") == 3


def only_the_leader_sees_a_link_fail(_cluster: Cluster, leader: Node, node: Node) -> None:
    (holding, port), other = holder_with_port(leader, node), channel_at(leader)
    with network.torn(leader, port):
        holding.basic_publish("", "work", b"once", PERSISTENT)
        assert [other.basic_get("work")[2] for _ in range(2)] == [b"once", None]


def the_link_of_a_reader_fails(_cluster: Cluster, leader: Node, node: Node) -> None:
    other = channel_at(leader)
    write(other, range(20))
    reader = Reader(channel_at(node))
    eventually(reader.heard, list(range(10)))
    with trunk_given_up(leader, node, network.torn(leader, trunk_port(leader, node))):
        write(other, range(20, 30))
    assert reader.read_until(30) == list(range(30))


def idle_with_port(leader: Node, node: Node):
    """A channel at `node` that has nothing, and the port of its trunk."""
    return channel_at(node), trunk_port(leader, node)


def a_queue_waits_for_a_client_that_is_back(_cluster: Cluster, leader: Node, node: Node) -> None:
    (idle, port), other = idle_with_port(leader, node), channel_at(leader)
    idle.queue_declare("patient", durable=True, arguments={"x-queue-type": "quorum", "x-consumer-disconnected-timeout": 3000})
    idle.basic_publish("", "patient", b"")
    idle.basic_ack(idle.basic_get("patient")[0].delivery_tag)
    time.sleep(2.5)
    # Its node has asked by now whether the log has that, and this is confirmed behind the answer.
    idle.basic_publish("", "work", b"", PERSISTENT)
    with trunk_given_up(leader, node, network.torn(leader, port)):
        pass
    deliveries = idle.consume("patient", inactivity_timeout=5)
    assert next(deliveries)[2] is None
    other.basic_publish("", "patient", b"later")
    assert next(deliveries)[2] == b"later"


def a_client_does_not_hear_that_it_is_closed(_cluster: Cluster, leader: Node, node: Node) -> None:
    idle, port = idle_with_port(leader, node)
    with trunk_given_up(leader, node, network.swallowing(leader, port)):
        assert ctl(leader, "close_all_connections", "go away").returncode == 0
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*go away"):
        idle.connection.sleep(20)


def a_get_is_done_and_its_answer_is_lost(_cluster: Cluster, leader: Node, node: Node) -> None:
    (idle, port), other = idle_with_port(leader, node), channel_at(leader)
    # Without a confirm: one that is kept would come back to its queue, as if no get had been done.
    with other.connection.channel() as unconfirmed:
        for _ in range(3):
            unconfirmed.basic_publish("", "work", b"")
    with network.unanswered(node, port):
        assert idle.basic_get("work", auto_ack=True)[0].message_count == 2
    with ThreadPoolExecutor() as beside, trunk_given_up(leader, node, network.unanswered(node, trunk_port(leader, node))):
        got = beside.submit(idle.basic_get, "work", auto_ack=True)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*was broken"):
        got.result()
    assert other.queue_declare("work", passive=True).method.message_count == 1


def one_link_falls_silent_with_bytes_under_way(_cluster: Cluster, leader: Node, node: Node) -> None:
    idle, other = channel_at(node), channel_at(leader)
    holding, port = holder_with_port(leader, node)
    holding.queue_declare("own", exclusive=True)
    holding.basic_consume("own", print)
    unconfirmed = holding.connection.channel()
    with trunk_given_up(leader, node, network.swallowing(leader, port)):
        other.basic_publish("", "own", b"")
        unconfirmed.basic_publish("", "own", b"")
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*was broken"):
        holding.connection.sleep(15)
    # Well before the leader gives up by itself.
    assert next(other.consume("work", inactivity_timeout=8))[2] == b"held"
    idle.queue_declare("work", passive=True)


def a_publisher_is_gone_long_before_the_leader_has_all(_cluster: Cluster, leader: Node, node: Node) -> None:
    holding, port = holder_with_port(leader, node)
    publisher, other = holding.connection.channel(), channel_at(leader)
    with network.swallowing(leader, port):
        for _ in range(400):
            publisher.basic_publish("", "work", bytes(1000))
        publisher.connection._impl._transport._sock.shutdown(socket.SHUT_WR)
        time.sleep(4)
    eventually(lambda: other.queue_declare("work", passive=True).method.message_count, 401)


def a_client_ends_while_the_leader_cannot_be_told(_cluster: Cluster, leader: Node, node: Node) -> None:
    holding, _ = holder_with_port(leader, node)
    # Until nothing of that is on its way any more.
    time.sleep(2)
    with network.resetting(node):
        holding.connection._impl._transport._sock.shutdown(socket.SHUT_RDWR)
        time.sleep(3)
    # Not twenty seconds after the leader has found the link reset.
    assert next(channel_at(leader).consume("work", inactivity_timeout=18))[2] == b"held"


def the_owner_of_a_queue_is_late_for_the_next_leader(cluster: Cluster, leader: Node, node: Node) -> None:
    owner = channel_at(node)
    owner.queue_declare("own", exclusive=True)
    with network.partitioned(node):
        with network.killed(cluster, leader):
            pass
        eventually(lambda: ctl(leader, "check_running").returncode, 0, seconds=30)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
        owner.connection.sleep(20)


def a_commit_is_late_for_the_next_leader(cluster: Cluster, leader: Node, node: Node) -> None:
    """What it acknowledges is for others by then, so it must not succeed."""
    other, channel = channel_at(third_of(cluster, leader, node)), channel_at(node).connection.channel()
    other.basic_publish("", "work", b"task", PERSISTENT)
    channel.tx_select()
    channel.basic_ack(channel.basic_get("work")[0].delivery_tag)
    channel.basic_publish("", "work", b"result", PERSISTENT)
    with ThreadPoolExecutor() as beside, network.partitioned(node):
        committed = beside.submit(channel.tx_commit)
        with network.killed(cluster, leader):
            pass
        eventually(lambda: count_at(other, "work"), 1)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
        committed.result()
    assert count_at(other, "work") == 1


def a_consumer_without_acknowledgements_is_closed_while_it_is_away(_cluster: Cluster, leader: Node, node: Node) -> None:
    """The deliveries behind the word that it is closed do not reach it, and stay in their queue."""
    consumer, other, got = channel_at(node), channel_at(leader), []
    # Not through the blocking channel, which keeps back what has come together with the end.
    consumer._impl.basic_consume("work", lambda *delivery: got.append(delivery[-1]), auto_ack=True)
    port = consumer.connection._impl._transport._sock.getsockname()[1]
    assert consumer.queue_declare("work", passive=True).method.consumer_count == 1
    (name,) = (it["name"] for it in get(leader, "connections") if it["peer_port"] == port)
    with network.frozen(node):
        assert ctl(leader, "close_connection", name, "go away").returncode == 0
        for number in range(5):
            other.basic_publish("", "work", b"%d" % number, PERSISTENT)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*go away"):
        consumer.connection.sleep(20)
    eventually(lambda: len(got) + count_at(other, "work"), 5)


def a_third_node_reaches_two_that_are_cut_from_each_other(cluster: Cluster, leader: Node, node: Node) -> None:
    third, (holding, _), other = third_of(cluster, leader, node), holder_with_port(leader, node), channel_at(leader)
    holding.queue_declare("own", exclusive=True)
    with network.split([node], [leader]):
        holding.basic_publish("", "work", b"once", PERSISTENT)
        assert cluster.leader() is third
        assert [other.basic_get("work", auto_ack=True)[2] for _ in range(2)] == [b"once", None]
        holding.queue_declare("own", passive=True)
        eventually(lambda: ctl(node, "check_if_node_is_quorum_critical").returncode, 0)
        eventually(lambda: ctl(leader, "check_if_node_is_quorum_critical").returncode, 0)
        cut = "rabbit@{} is cut off from rabbit@{}".format(*sorted([leader.name, node.name]))
        refused = ctl(third, "check_if_node_is_quorum_critical")
        assert refused.returncode != 0 and cut in refused.stderr, refused
        eventually(lambda: cuts_named(third), [cut], 30)
        assert f"Node rabbit@{node.name} cannot communicate with rabbit@{leader.name}" in ctl(third, "cluster_status").stdout
        status, text = send(third, "POST", f"nodes/rabbit@{leader.name}/lead")
        assert status == 400 and f"is cut off from rabbit@{node.name}" in text and cluster.leader() is third
    eventually(lambda: ctl(third, "check_if_node_is_quorum_critical").returncode, 0, 20)


def a_node_hears_nobody_and_the_lead_stays(cluster: Cluster, leader: Node, node: Node) -> None:
    """The third hears it, and could do no more for it."""
    with network.deaf(node):
        time.sleep(7)
    assert cluster.leader() is leader and "do not reach each other" not in cluster.says(leader.name)


def cuts_named(node: Node) -> list[str]:
    return [item["title"] for item in get(node, "attention")["items"] if item["kind"] == "partial_partition"]


def names_cut(asked: Node, *ends: Node) -> bool:
    return any(all(f"rabbit@{end.name}" in title for end in ends) for title in cuts_named(asked))


def stays(holds: Callable[[], bool], seconds: float) -> bool:
    until = time.monotonic() + seconds
    while holds():
        if time.monotonic() > until:
            return True
        time.sleep(0.3)
    return False


def times_led(cluster: Cluster, *nodes: Node) -> int:
    return sum(cluster.says(node.name).count("this node leads") for node in nodes)


def is_critical(node: Node) -> bool:
    return ctl(node, "check_if_node_is_quorum_critical").returncode != 0


def large_packets_are_lost_between_two_that_follow(cluster: Cluster, leader: Node, node: Node) -> None:
    """Each new connection between them works for a moment."""
    third = third_of(cluster, leader, node)
    with network.black_hole(node, third), network.black_hole(third, node):
        # The first loss alone is forgotten with the next connection, so it may take a few tries.
        eventually(lambda: stays(lambda: is_critical(leader) and names_cut(leader, node, third), 12), True, 40)
    eventually(lambda: is_critical(leader), False, 30)


def a_firewall_lets_no_new_connection_to_the_leader_through(cluster: Cluster, leader: Node, node: Node) -> None:
    third, channel = third_of(cluster, leader, node), channel_at(node)
    before = times_led(cluster, third)
    with network.no_new_connections(node, leader):
        eventually(lambda: times_led(cluster, third) > before, True, 30)
        channel.basic_publish("", "work", b"", PERSISTENT)
        eventually(lambda: names_cut(node, node, leader), True, 30)
        status, text = send(third, "POST", f"nodes/rabbit@{leader.name}/lead")
        assert status == 400 and "is cut off from" in text and is_critical(third)
    eventually(lambda: is_critical(third), False, 20)


def the_leader_takes_no_new_connections(cluster: Cluster, leader: Node, node: Node) -> None:
    third = third_of(cluster, leader, node)
    before = times_led(cluster, node, third)
    with network.no_new_connections(node, leader), network.no_new_connections(third, leader):
        eventually(lambda: times_led(cluster, node, third) > before, True, 30)
        for it in cluster.running():
            channel_at(it).basic_publish("", "work", b"", PERSISTENT)


def the_large_packets_of_a_node_are_lost(cluster: Cluster, leader: Node, node: Node) -> None:
    """It hears the leader, and each new connection begins well. Its clients are sent to other nodes."""
    channel, began = channel_at(node), time.monotonic()
    with network.black_hole(node, leader), network.black_hole(node, third_of(cluster, leader, node)):
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
            channel.basic_publish("", "work", bytes(3000), PERSISTENT)
        assert send(node, "GET", "health/checks/is-in-service")[0] == 503
    assert time.monotonic() - began < 45


def the_leader_gets_no_new_connections_and_a_node_starts_again(cluster: Cluster, leader: Node, node: Node) -> None:
    third = third_of(cluster, leader, node)
    before = times_led(cluster, third)
    with network.no_new_connections(leader, node), network.no_new_connections(leader, third):
        eventually(lambda: names_cut(leader, leader, node) and names_cut(leader, leader, third), True, 30)
        assert cluster.leader() is leader, "all are served"
        node.end()
        cluster.start(node.name)
        eventually(lambda: times_led(cluster, third) > before, True, 40)
        channel_at(node).basic_publish("", "work", b"", PERSISTENT)


def the_leader_gets_no_new_connections_and_gives_way(cluster: Cluster, leader: Node, node: Node) -> None:
    """And the lead stays there."""
    third = third_of(cluster, leader, node)
    before = times_led(cluster, node), times_led(cluster, leader, third)
    with network.no_new_connections(leader, node), network.no_new_connections(leader, third):
        eventually(lambda: names_cut(leader, leader, node) and names_cut(leader, leader, third), True, 30)
        assert send(leader, "POST", f"nodes/rabbit@{node.name}/lead")[0] < 300
        eventually(lambda: times_led(cluster, node) > before[0], True)
        assert stays(lambda: times_led(cluster, leader, third) == before[1], 6)


def a_node_is_elected_by_one_that_stops_and_is_heard_by_no_other(cluster: Cluster, leader: Node, node: Node) -> None:
    """It does not keep its clients waiting for what it can never commit."""
    first, second = (it for it in cluster.running() if it is not leader)
    channel = channel_at(first)
    with network.cannot_speak_to(first, second):
        time.sleep(3)
        leader.end(signal.SIGTERM)
        began = time.monotonic()
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
            channel.basic_publish("", "work", b"", PERSISTENT)
        assert time.monotonic() - began < 30


def the_only_node_that_reaches_a_majority_is_drained(cluster: Cluster, leader: Node, node: Node) -> None:
    one, other, *gone = (it for it in cluster.running() if it is not leader)
    for it in gone:
        it.end()
    channel = channel_at(one)
    with network.split([one], [other]):
        eventually(lambda: names_cut(leader, one, other), True, 30)
        before, unconfirmed = times_led(cluster, leader), channel.connection.channel()
        unconfirmed.basic_publish("", "work", b"not persistent")
        assert count_at(unconfirmed, "work") == 1
        assert send(leader, "POST", "warren/maintenance")[0] < 300
        time.sleep(4)
        assert count_at(channel, "work") == 1 and times_led(cluster, leader) == before
    eventually(lambda: cluster.leader() is leader, False, 30)


def only_the_way_to_the_leader_is_cut(cluster: Cluster, leader: Node, node: Node) -> None:
    with network.split([node], [leader]):
        eventually(lambda: f"others follow rabbit@{leader.name}, so look at the network" in cluster.says(node.name), True, 20)


def successor(cluster: Cluster, old: Node) -> Node:
    """One with its name, no data and other ports; not started yet."""
    new = Node(old.data.parent, old.name, *free_ports(1))
    new.host, new.within, new.options = old.host, old.within, [*old.options, "--set", "stream.port=-1"]
    cluster.peers = cluster.peers.replace(f"{old.host}:{old.port}", f"{new.host}:{new.port}")
    cluster.nodes[new.name] = new
    return new


def a_node_is_replaced_that_only_the_leader_misses(cluster: Cluster, leader: Node, old: Node) -> None:
    third = third_of(cluster, leader, old)
    new = successor(cluster, old)
    new.host, new.within, new.options = third.host, third.within, [*third.options, "--set", "stream.port=-1"]
    cluster.peers = cluster.peers.replace(f"{old.host}:{new.port}", f"{new.host}:{new.port}")
    try:
        with network.split([old], [leader]):
            cluster.start(new.name)
            eventually(lambda: ctl(new, "check_running").returncode, 0, seconds=30)
            cluster.wait_for_voters(3)
            eventually(lambda: "took its name and its place" in cluster.says(third.name), True)
        leader.end()
        channel_at(third).basic_publish("", "work", b"", PERSISTENT)
    finally:
        old.end()


def a_node_that_stands_still_is_replaced_and_goes_on(cluster: Cluster, leader: Node, old: Node) -> None:
    holding, _ = holder_with_port(leader, old)
    new = successor(cluster, old)
    try:
        with network.frozen(old):
            cluster.start(new.name)
            assert next(channel_at(leader).consume("work", inactivity_timeout=35))[2] == b"held"
            cluster.wait_for_voters(3)
            new.end()
        eventually(lambda: "one with an empty disk took its name and its place" in old.log.read_text(), True, 20)
        cluster.start(new.name)
        cluster.wait_for_voters(3)
        channel_at(new).basic_publish("", "work", b"", PERSISTENT)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
            holding.connection.sleep(20)
    finally:
        old.end()


def the_disk_hangs_where_a_node_leads(cluster: Cluster, leader: Node, node: Node) -> None:
    channel, own = channel_at(node), channel_at(leader)
    network.run(f"fsfreeze --freeze {leader.data.parent}")
    # Nothing that waits for that disk can be killed: it answers again whatever becomes of this process.
    thaw = subprocess.Popen(["sh", "-c", f"timeout 60 cat; fsfreeze --unfreeze {leader.data.parent}"], stdin=subprocess.PIPE)
    try:
        channel.basic_publish("", "work", b"once", PERSISTENT)
        assert thaw.poll() is None and "the disk does not answer" in cluster.says(leader.name)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
            own.connection.sleep(10)
    finally:
        thaw.communicate()
    cluster.wait_for_voters(3, seconds=30)
    assert channel.queue_declare("work", passive=True).method.message_count == 1
    assert [queue["name"] for queue in get(leader, "queues")] == ["work"]


def a_message_takes_seconds_to_cross(cluster: Cluster, leader: Node, _node: Node) -> None:
    channel, (one, other) = channel_at(leader), (node for node in cluster.running() if node is not leader)
    said = len(cluster.says(leader.name))
    with network.narrow(one, 20), network.narrow(other, 20):
        for _ in range(2):
            channel.basic_publish("", "work", bytes(10 << 20), PERSISTENT)
    assert cluster.leader() is leader and "nothing is heard" not in cluster.says(leader.name)[said:]


def a_message_finds_no_room_where_a_node_leads(cluster: Cluster, leader: Node, node: Node) -> None:
    channel = channel_at(node)
    # Or it would hand over before.
    assert ctl(leader, "set_disk_free_limit", "0").returncode == 0
    with network.full(leader):
        # More than the files take that are there already.
        for _ in range(3):
            channel.basic_publish("", "work", bytes(15 << 20), PERSISTENT)
        assert cluster.leader() is not leader
    assert channel.queue_declare("work", passive=True).method.message_count == 3


def a_node_that_follows_has_no_room_and_no_limit(_cluster: Cluster, leader: Node, node: Node) -> None:
    channel = channel_at(leader)
    assert ctl(node, "set_disk_free_limit", "0").returncode == 0

    def has_alarm() -> bool:
        return get(leader, f"nodes/rabbit@{node.name}")["disk_free_alarm"]

    with network.full(node):
        for _ in range(3):
            channel.basic_publish("", "work", bytes(15 << 20), PERSISTENT)
        eventually(has_alarm, True)
    eventually(has_alarm, False)


def a_stream_is_deleted_from_a_disk_that_is_full(cluster: Cluster, leader: Node, node: Node) -> None:
    channel = channel_at(leader)
    channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
    for _ in range(100):
        channel.basic_publish("", "s", bytes(1 << 20))
    time.sleep(2)
    with network.full(node):
        channel.queue_delete("s")
        eventually(lambda: shutil.disk_usage(node.data).free > 50 << 20, True)


def fill_two_queues(leader: Node):
    """`large` with `work` in between. The last file of the write-ahead log is mostly full then, so a start has much to flush."""
    channel = channel_at(leader)
    channel.queue_declare("large", durable=True)
    for _ in range(275):
        channel.basic_publish("", "work", bytes(1 << 15), PERSISTENT)
        channel.basic_publish("", "large", bytes(7 << 15), PERSISTENT)
    time.sleep(2)
    return channel


def a_queue_that_shares_its_files_is_deleted_from_a_disk_that_is_full(_cluster: Cluster, leader: Node, node: Node) -> None:
    channel = fill_two_queues(leader)
    with network.full(node):
        channel.queue_delete("large")
        eventually(lambda: shutil.disk_usage(node.data).free > 30 << 20, True)


def all_start_on_disks_that_are_full(cluster: Cluster, leader: Node, _node: Node) -> None:
    fill_two_queues(leader)
    with contextlib.ExitStack() as disks:
        for node in cluster.running():
            node.freeze()
        for node in cluster.running():
            node.end()
            disks.enter_context(network.full(node))
        for name in cluster.nodes:
            cluster.start(name)
        eventually(lambda: ctl(leader, "delete_queue", "large").returncode, 0, seconds=30)
        for node in cluster.running():
            eventually(lambda node=node: shutil.disk_usage(node.data).free > 10 << 20, True)
    eventually(lambda: get(cluster.leader(), "queues/%2F/work")["messages"], 275)


def many_consumers_come_back_over_a_long_way(cluster: Cluster, leader: Node, _node: Node) -> None:
    """That takes longer than their queues, which end with their last consumer, wait for one that does not come."""
    node, heir = (node for node in cluster.running() if node is not leader)
    channel = channel_at(node)
    for number in range(50):
        channel.queue_declare(f"own{number}", auto_delete=True)
        channel.basic_consume(f"own{number}", print)
    with network.delayed(node, 0.2):
        time.sleep(1)
        leader.end()
        channel.basic_publish("", "own49", b"", mandatory=True)
    assert cluster.leader() is heir and len(get(heir, "queues")) == 51


def strangers_hold_connections_open(_cluster: Cluster, leader: Node, _node: Node) -> None:
    """The oldest make room for the latest, which may be a node."""
    strangers = [socket.create_connection((leader.host, leader.port)) for _ in range(300)]
    assert strangers[0].recv(1) == b""
    assert not is_readable(strangers[100], 0.2)


FAULTS = [
    a_node_that_stands_still_is_replaced_and_goes_on,
    a_node_is_replaced_that_only_the_leader_misses,
    a_client_that_says_nothing_is_behind_resets,
    one_link_falls_silent_with_bytes_under_way,
    a_publisher_is_gone_long_before_the_leader_has_all,
    only_the_leader_sees_a_link_fail,
    the_link_of_a_reader_fails,
    a_queue_waits_for_a_client_that_is_back,
    a_client_does_not_hear_that_it_is_closed,
    a_get_is_done_and_its_answer_is_lost,
    a_purge_is_done_and_its_answer_is_lost,
    a_consumer_does_not_hear_that_it_has_ended,
    an_exclusive_consumer_does_not_hear_that_it_has_ended,
    a_single_active_consumer_does_not_hear_that_it_has_ended,
    the_cancel_of_a_last_consumer_is_lost,
    a_reader_does_not_hear_that_its_stream_is_deleted,
    a_stream_client_hears_nothing_of_what_it_has_written,
    a_stream_client_does_not_hear_that_its_stream_is_another,
    messages_that_are_all_replicated_are_there_once,
    a_message_that_is_not_persistent_is_overtaken_in_the_log,
    a_message_dies_at_once_and_its_confirm_is_lost,
    a_client_ends_while_the_leader_cannot_be_told,
    the_owner_of_a_queue_is_late_for_the_next_leader,
    a_commit_is_late_for_the_next_leader,
    a_consumer_without_acknowledgements_is_closed_while_it_is_away,
    a_third_node_reaches_two_that_are_cut_from_each_other,
    large_packets_are_lost_between_two_that_follow,
    a_firewall_lets_no_new_connection_to_the_leader_through,
    the_leader_takes_no_new_connections,
    the_leader_gets_no_new_connections_and_a_node_starts_again,
    the_leader_gets_no_new_connections_and_gives_way,
    the_large_packets_of_a_node_are_lost,
    a_node_is_elected_by_one_that_stops_and_is_heard_by_no_other,
    the_only_node_that_reaches_a_majority_is_drained,
    a_node_hears_nobody_and_the_lead_stays,
    only_the_way_to_the_leader_is_cut,
    a_machine_is_gone_and_comes_back,
    a_node_that_follows_is_cut_off,
    a_client_comes_while_its_node_gets_no_trunk,
    a_publisher_prefers_a_node_that_is_cut_off,
    readers_are_cut_off_and_come_back_to_the_same_leader,
    readers_are_behind_resets_and_come_back_to_the_same_leader,
    a_firewall_resets_connections_for_a_moment,
    a_consumer_gets_what_has_waited_while_it_was_behind_resets,
    a_firewall_resets_connections_for_long,
    a_consumer_behind_resets_is_sent_nothing_more,
    the_leader_ends_while_a_firewall_resets_connections,
    the_disk_hangs_where_a_node_leads,
    many_consumers_come_back_over_a_long_way,
    a_message_takes_seconds_to_cross,
    a_message_finds_no_room_where_a_node_leads,
    a_node_that_follows_has_no_room_and_no_limit,
    a_stream_is_deleted_from_a_disk_that_is_full,
    a_queue_that_shares_its_files_is_deleted_from_a_disk_that_is_full,
    all_start_on_disks_that_are_full,
    strangers_hold_connections_open,
]
OPTIONS = {
    messages_that_are_all_replicated_are_there_once: ["--set", "cluster.replicate_transient=all"],
}
# These are about a way to a leader that stays one.
UNBRIDGED = [
    only_the_way_to_the_leader_is_cut,
    a_node_is_replaced_that_only_the_leader_misses,
    one_link_falls_silent_with_bytes_under_way,
    the_link_of_a_reader_fails,
    a_queue_waits_for_a_client_that_is_back,
    a_client_does_not_hear_that_it_is_closed,
    a_get_is_done_and_its_answer_is_lost,
    a_purge_is_done_and_its_answer_is_lost,
    a_consumer_does_not_hear_that_it_has_ended,
    an_exclusive_consumer_does_not_hear_that_it_has_ended,
    a_single_active_consumer_does_not_hear_that_it_has_ended,
    a_reader_does_not_hear_that_its_stream_is_deleted,
    a_stream_client_hears_nothing_of_what_it_has_written,
    a_stream_client_does_not_hear_that_its_stream_is_another,
    messages_that_are_all_replicated_are_there_once,
    a_message_that_is_not_persistent_is_overtaken_in_the_log,
    a_message_dies_at_once_and_its_confirm_is_lost,
    a_client_comes_while_its_node_gets_no_trunk,
]
NAMES = {the_only_node_that_reaches_a_majority_is_drained: "abcde"}


def try_fault(fault) -> None:
    """In a process of its own."""
    options = OPTIONS.get(fault, []) + (["--set", "cluster.bridge_after=0s"] if fault in UNBRIDGED else [])
    with network.remote_cluster(NAMES.get(fault, "abc"), *options) as cluster:
        cluster.wait_for_voters(len(cluster.nodes))
        leader = cluster.leader()
        try:
            fault(cluster, leader, next(node for node in cluster.running() if node is not leader))
        except pytest.fail.Exception as failure:
            # A pool passes on no other kind.
            raise AssertionError(str(failure)) from None


@pytest.fixture(scope="module")
def outcomes(request):
    """Side by side: they mostly wait."""
    chosen = [item.callspec.params["fault"] for item in request.session.items if item.module is request.module]
    with multiprocessing.get_context("spawn").Pool(4) as pool:
        yield {fault: pool.apply_async(try_fault, [fault]) for fault in chosen}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_others_go_on(outcomes, fault):
    if fault in (only_the_leader_sees_a_link_fail, the_link_of_a_reader_fails, a_queue_waits_for_a_client_that_is_back) and not network.can_tear():
        pytest.skip("this kernel ends no connections on request")
    outcomes[fault].get(timeout=90)
