"""In a cluster each client is relayed, also by the node that leads. It is to be served and shown as one of a lone broker is."""

import contextlib
import itertools
import json
import pathlib
import re
import signal
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

from nodes import Cluster, get
from test_operation import check, ctl, eventually, one_that
from test_streams import served  # noqa: F401
from test_uncommitted import ask_api
from traffic import PERSISTENT, connect

PARTS = pytest.mark.parametrize("part", ["leads", "follows"])


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        yield cluster


@contextlib.contextmanager
def cluster_with_one_that(part: str):
    """A cluster, and a node of it that "leads", "follows" or "is alone"."""
    with Cluster(begins=part != "is alone") as cluster:
        if part == "is alone":
            (node := cluster.nodes["a"]).start(None)
            eventually(lambda: check(node, "alarms"), 200)
        else:
            cluster.wait_for_voters(3)
            node = one_that(cluster, part)
        yield cluster, node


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
        times = [time.monotonic()]
        for number in range(200):
            if number == 20:
                node.signal(signal.SIGTERM)
            channel.connection._impl._transport._sock.sendall(publish * 5)
            times.append(time.monotonic())
            time.sleep(0.0005)
        # A busy machine may make a pause all the same, and after 20 ms of silence the node rightly listens no more.
        in_time = next((number for number in range(20, 200) if times[number + 1] - times[number] > 0.015), 200)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*shutdown"):
            channel.connection.sleep(10)
        node.end(signal.SIGTERM)
        other = connect(cluster.leader().amqp).channel()
        eventually(lambda: 5 * in_time <= other.queue_declare("q", passive=True).method.message_count <= 1000, True)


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


@PARTS
def test_a_message_is_in_the_memory_of_a_node_once_however_many_do_not_read_it(monkeypatch, part):
    monkeypatch.setenv("WARREN_MEMORY__HIGH_WATERMARK", "150MiB")
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, part)
        reading, *deaf = [connect(node.amqp).channel() for _ in range(150)]
        for channel in deaf:
            # The system is to take little of it in their place.
            channel.connection._impl._transport._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        for channel in (*deaf, reading):
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, "amq.fanout")
            if channel is not reading:
                channel.basic_consume(queue, print, auto_ack=True)
        before, bodies = peak_mib(node), [bytes([number]) * 900_000 for number in range(8)]
        reading.confirm_delivery()
        deliveries = reading.consume(queue, auto_ack=True, inactivity_timeout=20)
        for body in bodies:
            reading.basic_publish("amq.fanout", "", body)
            assert next(deliveries)[2] == body
        time.sleep(1)
        assert peak_mib(node) < before + 100


@pytest.mark.parametrize("part", ["leads", "follows", "follows one that is short", "is alone"])
def test_clients_that_do_not_read_are_closed_when_they_keep_a_memory_alarm_going(monkeypatch, part):
    monkeypatch.setenv("WARREN_MEMORY__SEND_TIMEOUT", "3s")
    with cluster_with_one_that(part.removesuffix(" one that is short")) as (cluster, node):
        good, slow, *deaf = [connect(node.amqp).channel() for _ in range(10)]
        for channel in (slow, *deaf):
            channel.connection._impl._transport._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
            channel.basic_publish("", "nowhere", bytes(15_000_000), mandatory=True)

        def closed() -> int:
            """Meanwhile one reads, more slowly than makes the system ask for more."""
            with contextlib.suppress(BlockingIOError):
                assert slow.connection._impl._transport._sock.recv(16_000)
            return cluster.says(node.name).count("the client has read nothing in 3s of a memory alarm")

        # With this one operators block publishers.
        short = cluster.leader() if part == "follows one that is short" else node
        assert ctl(short, "set_vm_memory_high_watermark", "0").returncode == 0
        eventually(lambda: check(node, "alarms"), 503)
        time.sleep(6 if part == "is alone" else 0)
        assert closed() == 0
        assert ctl(short, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
        eventually(closed, len(deaf), 40)
        for _ in range(20):
            time.sleep(0.1)
            assert closed() == len(deaf)
        # Less than they had.
        assert ctl(short, "set_vm_memory_high_watermark", "absolute", "110MiB").returncode == 0
        good.confirm_delivery()
        good.basic_publish("", "nowhere", b"")
        eventually(lambda: check(node, "alarms"), 200)


def send(channel, kind: int, payload: bytes) -> None:
    (wire := channel.connection._impl._transport._sock).setblocking(True)
    wire.sendall(struct.pack(">BHI", kind, channel.channel_number, len(payload)) + payload + b"\xce")


def begin_message(channel, size: int, pieces: int) -> None:
    send(channel, 1, struct.pack(">HHHBBB", 60, 40, 0, 0, 0, 0))
    send(channel, 2, struct.pack(">HHQH", 60, 0, size, 0))
    for _ in range(pieces):
        send(channel, 3, b"x" * 100_000)


def test_a_client_whose_message_is_stranded_behind_its_blocked_publishes_is_closed(monkeypatch):
    def flood(channel) -> None:
        with contextlib.suppress(OSError):
            for _ in range(40):
                begin_message(channel, 100_000, 1)

    monkeypatch.setenv("WARREN_MEMORY__SEND_TIMEOUT", "3s")
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        mixing, plain = connect(node.amqp), connect(node.amqp).channel()
        stranded, flooding = mixing.channel(), mixing.channel()
        begin_message(stranded, 2_000_000, 15)
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
        eventually(lambda: check(node, "alarms"), 503)
        for channel in (plain, flooding):
            threading.Thread(target=flood, args=[channel], daemon=True).start()
        eventually(lambda: cluster.says(node.name).count("and no more of it"), 1, 20)
        time.sleep(2)
        [held] = re.findall(r"(\d+) bytes of a message have come", cluster.says(node.name))
        assert int(held) >= 1_500_000


@pytest.mark.parametrize("part", ["is alone", "follows"])
def test_clients_that_stop_within_a_message_are_closed_when_they_keep_a_memory_alarm_going(monkeypatch, part):
    def closed() -> int:
        """Meanwhile one goes on with its message, and one of those that do not is alive."""
        send(slow, 3, b".")
        with contextlib.suppress(OSError):
            stuck[0].connection._impl._transport._sock.send(bytes([next(heartbeats)]))
        return cluster.says(node.name).count("and no more of it in 3s of a memory alarm")

    heartbeats = itertools.cycle(pika.frame.Heartbeat().marshal())
    monkeypatch.setenv("WARREN_MEMORY__SEND_TIMEOUT", "3s")
    with cluster_with_one_that(part) as (cluster, node):
        good, slow, *stuck = [connect(node.amqp).channel() for _ in range(10)]
        for channel in (slow, *stuck):
            begin_message(channel, 16_000_000, 150)
        time.sleep(5 if part == "is alone" else 0)
        assert closed() == 0
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", "110MiB").returncode == 0
        eventually(lambda: closed() > 0, True, 40)
        eventually(lambda: closed() > 0 and check(node, "alarms"), 200, 40)
        good.confirm_delivery()
        good.basic_publish("", "nowhere", b"")
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
        eventually(closed, len(stuck), 40)
        for _ in range(40):
            time.sleep(0.1)
            assert closed() == len(stuck)


def test_channels_give_back_the_room_for_publishes_that_are_confirmed():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        connection = connect(node.amqp)
        before = get(node, f"nodes/rabbit@{node.name}")["mem_used"]
        for _ in range(20):
            (channel := connection.channel()).tx_select()
            method, header = pika.spec.Basic.Publish(routing_key="nowhere"), pika.spec.BasicProperties()
            frames = pika.frame.Method(channel.channel_number, method), pika.frame.Header(channel.channel_number, 0, header)
            (wire := connection._impl._transport._sock).setblocking(True)
            wire.sendall(b"".join(frame.marshal() for frame in frames) * 70_000)
            wire.setblocking(False)
            channel.tx_commit()
        # Without an alarm the allocator keeps up to 130 MiB of what is free.
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
        eventually(lambda: get(node, f"nodes/rabbit@{node.name}")["mem_used"] - before < 50 << 20, True, 30)


def peak_mib(node) -> int:
    return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{node.process.pid}/status").read_text())[1]) // 1024


@PARTS
def test_a_crowd_with_tiny_messages_takes_little_room_and_gives_it_back(part):
    with Cluster(begins=False) as cluster:
        for node in cluster.nodes.values():
            node.options = ["--set", "memory.high_watermark=200MiB"]
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        node = one_that(cluster, part)
        channels = [connect(node.amqp).channel() for _ in range(200)]
        used = lambda: get(node, f"nodes/rabbit@{node.name}")["mem_used"] >> 20  # noqa: E731
        before = used()
        method, header = pika.spec.Basic.Publish(routing_key="nowhere"), pika.spec.BasicProperties()
        burst = (pika.frame.Method(1, method).marshal() + pika.frame.Header(1, 0, header).marshal()) * 5_000

        def publish(channel) -> None:
            (wire := channel.connection._impl._transport._sock).settimeout(60)
            wire.sendall(burst)
            wire.setblocking(False)
            channel.queue_declare("", exclusive=True)

        with ThreadPoolExecutor(len(channels)) as pool:
            list(pool.map(publish, channels))
        assert peak_mib(node) < 200
        eventually(lambda: used() - before < 20, True, 30)


@pytest.mark.parametrize("part", ["is alone", "follows"])
def test_a_crowd_that_is_blocked_keeps_too_little_to_keep_the_alarm_going(monkeypatch, part):
    def marshal(channel: int, *methods) -> bytes:
        return b"".join(pika.frame.Method(channel, method).marshal() for method in methods)

    monkeypatch.setenv("WARREN_MEMORY__HIGH_WATERMARK", "150MiB")
    with cluster_with_one_that(part) as (cluster, node), contextlib.ExitStack() as stack:
        connect(node.amqp).channel().queue_declare("q", durable=True)
        login = pika.spec.Connection.StartOk({}, "PLAIN", "\0guest\0guest")
        opening = b"AMQP\0\0\x09\x01" + marshal(0, login, pika.spec.Connection.TuneOk(1, 131072, 0), pika.spec.Connection.Open("/"))
        crowd = []
        for _ in range(900):
            crowd.append(wire := stack.enter_context(socket.create_connection((node.host, node.amqp), 30)))
            wire.sendall(opening + marshal(1, pika.spec.Channel.Open()))
            heard = b""
            while marshal(1, pika.spec.Channel.OpenOk()) not in heard:
                heard += wire.recv(4096) or pytest.fail("it is closed")
        burst = (marshal(1, pika.spec.Basic.Publish(routing_key="q")) + pika.frame.Header(1, 0, PERSISTENT).marshal()) * 10_000
        # All of it is there at once. What does not fit into a socket is left out.
        node.freeze()
        for wire in crowd:
            wire.setblocking(False)
            wire.send(burst)
        node.signal(signal.SIGCONT)
        time.sleep(2)
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
        eventually(lambda: get(node, f"nodes/rabbit@{node.name}")["mem_used"] < 150 << 20, True, 40)


def test_local_random_picks_no_exclusive_queue_of_another_node():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        channels = [connect(node.amqp).channel() for node in cluster.running() if node is not leader]
        for number, channel in enumerate(channels):
            channel.confirm_delivery()
            channel.exchange_declare("near", "x-local-random")
            channel.queue_declare(f"q{number}", exclusive=True)
            channel.queue_bind(f"q{number}", "near")
        (elsewhere := connect(leader.amqp).channel()).confirm_delivery()
        with pytest.raises(pika.exceptions.UnroutableError):
            elsewhere.basic_publish("near", "", b"", mandatory=True)
        for is_first in (True, False):
            for number, channel in enumerate(channels):
                for _ in range(20):
                    channel.basic_publish("near", "", b"")
                assert channel.queue_purge(f"q{number}").method.message_count == 20
            if is_first:
                leader.end()


def test_tracing_goes_on_with_another_leader_and_who_stays_is_not_new_to_it():
    def watched() -> list[tuple[str, str | None]]:
        """Up to a mark: routing keys, with the nodes that traces name."""
        channel.basic_publish("amq.fanout", "", b"")
        found = []
        while not found or found[-1][0] != "publish.amq.fanout":
            method, properties, _ = next(watching)
            found.append((method.routing_key, properties.headers.get("node")))
        return found

    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        channel, *_others = [connect(node.amqp).channel() for _ in range(8)]
        channel.confirm_delivery()
        channel.queue_declare("watch", durable=True)
        watching = channel.consume("watch", auto_ack=True, inactivity_timeout=20)
        channel.queue_bind("watch", "amq.rabbitmq.trace", "publish.amq.fanout")
        assert ctl(node, "trace_on").returncode == 0
        assert watched() == [("publish.amq.fanout", f"rabbit@{node.name}")]
        channel.queue_bind("watch", "amq.rabbitmq.event", "*.created")
        watched()
        cluster.leader().end()
        assert watched() == [("publish.amq.fanout", f"rabbit@{node.name}")]
        connect(node.amqp).channel().basic_consume("watch", print, arguments={"x-priority": -1})
        assert [next(watching)[0].routing_key for _ in range(3)] == [f"{it}.created" for it in ("connection", "channel", "consumer")]
        # As on a lone node, a restart ends it.
        for other in cluster.running():
            other.freeze()
        for other in cluster.running():
            other.end()
        for name in cluster.nodes:
            cluster.start(name)
        assert get(cluster.leader(), "vhosts/%2F")["tracing"] is False


def test_queues_are_local_to_one_node(cluster):
    node = one_that(cluster, "follows")
    declared = json.dumps({"durable": True, "node": f"rabbit@{node.name}"})
    ask_api(node, "PUT", "queues/%2F/somewhere", declared)
    listing = [node for node in cluster.running() if "somewhere" in ctl(node, "list_queues", "--local", "name").stdout]
    assert listing == [cluster.leader()]


def test_offsets_that_are_ignored_are_no_entry_of_the_log_each(served):
    cluster, client_of = served
    leader, client = cluster.leader(), client_of(one_that(cluster, "follows"))
    before = peak_mib(leader)
    for offset in range(200_000):
        client.send(0x0A, struct.pack(">h3sh1sQ", 3, b"app", 1, b"s", offset))
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    assert peak_mib(leader) - before < 20


def test_clients_that_have_stored_many_offsets_keep_no_room_for_them(served):
    cluster, client_of = served
    node = one_that(cluster, "follows")
    clients = [client_of(node) for _ in range(30)]
    clients[0].ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    used = lambda: get(node, f"nodes/rabbit@{node.name}")["mem_used"] >> 20  # noqa: E731
    before, frame = used(), struct.pack(">IHHh1sh1sQ", 18, 0x0A, 1, 1, b"r", 1, b"s", 0)
    for client in clients:
        client.socket.sendall(frame * 40_000)
        client.places()
    eventually(lambda: used() - before < 25, True, 30)
