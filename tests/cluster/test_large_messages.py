"""Many clients send or get large messages at once. Credit lets each of them have a whole one."""

import contextlib
import os
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

from nodes import get
from readiness import is_readable
from test_operation import check, ctl, eventually
from test_relaying import begin_message, cluster_with_one_that, peak_mib, send
from traffic import PERSISTENT, connect

WATERMARK_MIB = 128
PIECE, PIECES = 100_000, 80


@pytest.fixture
def nodes(monkeypatch, part):
    """A cluster, and the node of it that has the clients."""
    monkeypatch.setenv("WARREN_MEMORY__HIGH_WATERMARK", f"{WATERMARK_MIB}MiB")
    monkeypatch.setenv("WARREN_MEMORY__SEND_TIMEOUT", "8s")
    with cluster_with_one_that(part) as both:
        yield both


def send_method(channel, method) -> None:
    send(channel, 1, struct.pack(">I", method.INDEX) + b"".join(method.encode()))


def publish_large(channel, queue: str, before_the_end=lambda: None) -> None:
    # The broker has equal bodies once.
    piece = os.urandom(PIECE)
    send_method(channel, pika.spec.Basic.Publish(routing_key=queue))
    send(channel, 2, struct.pack(">HHQ", 60, 0, PIECES * PIECE) + b"".join(PERSISTENT.encode()))
    for _ in range(PIECES - 1):
        send(channel, 3, piece)
    before_the_end()
    send(channel, 3, piece)


@pytest.mark.parametrize(("part", "kind"), [("is alone", "classic"), ("is alone", "stream"), ("follows", "quorum")])
def test_a_crowd_with_large_messages_takes_the_memory_of_few(nodes, kind):
    def wait_for_the_others() -> None:
        with contextlib.suppress(threading.BrokenBarrierError):
            together.wait(2)

    def receive(channel) -> None:
        (wire := channel.connection._impl._transport._sock).settimeout(60)
        left = PIECES * PIECE
        while left > 0:
            left -= len(wire.recv(1 << 20) or pytest.fail("it is closed"))

    def assert_peaks() -> None:
        peaks = {it.name: peak_mib(it) for it in cluster.nodes.values() if it.process}
        # All of them are 610 MiB. What has come in part takes the watermark, and what has left it may stay resident for a moment.
        assert max(peaks.values()) < 450, peaks

    cluster, node = nodes
    (watching := connect(node.amqp).channel()).queue_declare("q", durable=True, arguments={"x-queue-type": kind})
    channels = [connect(node.amqp).channel() for _ in range(80)]
    for channel in channels:
        channel.basic_qos(prefetch_count=1)
        channel.connection._impl._transport._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    together = threading.Barrier(len(channels))
    with ThreadPoolExecutor(len(channels)) as pool:
        list(pool.map(lambda channel: publish_large(channel, "q", wait_for_the_others), channels))
        eventually(lambda: watching.queue_declare("q", passive=True).method.message_count, len(channels), 60)
        assert_peaks()
        for offset, channel in enumerate(channels):
            arguments = {"x-stream-offset": offset} if kind == "stream" else {}
            send_method(channel, pika.spec.Basic.Consume(queue="q", consumer_tag="c", arguments=arguments))
        time.sleep(2)
        list(pool.map(receive, channels))
        assert_peaks()


def test_what_the_other_nodes_have_taken_comes_to_the_leader_in_turns():
    with cluster_with_one_that("leads") as (cluster, leader):
        assert ctl(leader, "set_vm_memory_high_watermark", "absolute", f"{WATERMARK_MIB}MiB").returncode == 0
        (watching := connect(leader.amqp).channel()).queue_declare("q", durable=True)
        channels = [connect(node.amqp).channel() for node in cluster.running() if node is not leader for _ in range(40)]
        together = threading.Barrier(len(channels))
        with ThreadPoolExecutor(len(channels)) as pool:
            list(pool.map(lambda channel: publish_large(channel, "q", lambda: together.wait(30)), channels))
        eventually(lambda: watching.queue_declare("q", passive=True).method.message_count, len(channels), 60)
        # All of them are 610 MiB.
        assert peak_mib(leader) < 3 * WATERMARK_MIB


@pytest.mark.parametrize("part", ["follows"])
def test_publishers_that_go_without_a_word_have_their_turns_like_others(nodes):
    def publish(channel) -> None:
        publish_large(channel, "q")
        channel.connection._impl._transport._sock.shutdown(socket.SHUT_WR)

    cluster, node = nodes
    (watching := connect(node.amqp).channel()).queue_declare("q", durable=True)
    channels = [connect(node.amqp).channel() for _ in range(100)]
    with ThreadPoolExecutor(len(channels)) as pool:
        list(pool.map(publish, channels))
    eventually(lambda: watching.queue_declare("q", passive=True).method.message_count, len(channels), 60)
    peaks = {it.name: peak_mib(it) for it in cluster.running()}
    # All of them are 760 MiB.
    assert max(peaks.values()) < 450, peaks


@pytest.mark.parametrize("part", ["is alone", "follows"])
def test_clients_that_sit_on_the_room_for_large_messages_make_way(nodes):
    def trickle() -> None:
        while not is_over.wait(0.2):
            for channel in slow:
                with contextlib.suppress(OSError):
                    send(channel, 3, b".")

    cluster, node = nodes
    good, told, *slow = [connect(node.amqp).channel() for _ in range(5)]
    good.confirm_delivery()
    is_over, blocked = threading.Event(), []
    told.connection.add_on_connection_blocked_callback(lambda _, frame: blocked.append(frame.method.reason))
    for channel in slow:
        begin_message(channel, 160 * PIECE, 75)
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        stack.callback(is_over.set)
        pool.submit(trickle)
        time.sleep(1)
        # Nobody waits for them while there is memory.
        good.basic_publish("", "nowhere", bytes(15_000_000))
        assert "too slow" not in cluster.says(node.name)
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1MiB").returncode == 0
        eventually(lambda: check(node, "alarms"), 503)
        time.sleep(2)
        # It waits for its turn, and has not published anything yet.
        begin_message(told, 2 * PIECE, 1)
        told.connection._impl._transport._sock.setblocking(False)
        eventually(lambda: told.connection.process_data_events(0.1) or len(blocked), 1)
        eventually(lambda: "too slow with a large message" in cluster.says(node.name), True)
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", f"{WATERMARK_MIB}MiB").returncode == 0
        good.basic_publish("", "nowhere", bytes(15_000_000))


@pytest.mark.parametrize("part", ["follows"])
def test_workers_that_do_not_read_while_they_publish_go_on(nodes):
    def work(channel) -> None:
        wire, unread = channel.connection._impl._transport._sock, bytearray()
        while not is_over.is_set():
            wire.settimeout(0.2)
            with contextlib.suppress(TimeoutError):
                unread += wire.recv(1 << 20) or pytest.fail("it is closed")
            # It has one message, and the next is on its way.
            if len(unread) >= PIECES * PIECE:
                del unread[: PIECES * PIECE]
                publish_large(channel, "results")
                send_method(channel, pika.spec.Basic.Ack(delivery_tag=0, multiple=True))

    cluster, node = nodes
    (watching := connect(node.amqp).channel()).confirm_delivery()
    for name in ["work", "results"]:
        watching.queue_declare(name, durable=True)
    for _ in range(24):
        watching.basic_publish("", "work", os.urandom(PIECE) * PIECES, PERSISTENT)
    is_over, workers = threading.Event(), [connect(node.amqp).channel() for _ in range(4)]
    for channel in workers:
        channel.basic_qos(prefetch_count=2)
        for buffer in [socket.SO_RCVBUF, socket.SO_SNDBUF]:
            channel.connection._impl._transport._sock.setsockopt(socket.SOL_SOCKET, buffer, 131072)
        send_method(channel, pika.spec.Basic.Consume(queue="work", consumer_tag="c"))
    with ThreadPoolExecutor(len(workers)) as pool, contextlib.ExitStack() as stack:
        stack.callback(is_over.set)
        working = pool.map(work, workers)
        eventually(lambda: watching.queue_declare("results", passive=True).method.message_count, 24, 30)
    list(working)


@pytest.mark.parametrize("part", ["is alone"])
def test_a_stream_keeps_nothing_in_memory_that_waits_for_the_end_of_an_alarm(nodes):
    def memory() -> int:
        return int(ctl(node, "list_queues", "--silent", "memory").stdout)

    _, node = nodes
    (channel := connect(node.amqp).channel()).confirm_delivery()
    channel.queue_declare("q", durable=True, arguments={"x-queue-type": "stream"})
    for _ in range(4):
        channel.basic_publish("", "q", os.urandom(PIECE) * PIECES)
    # So that all of it has to be read.
    node.end()
    node.start(None)
    eventually(lambda: check(node, "alarms"), 200)
    channel = connect(node.amqp).channel()
    assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1MiB").returncode == 0
    eventually(lambda: check(node, "alarms"), 503)
    channel.basic_qos(prefetch_count=10)
    received = []
    channel.basic_consume("q", lambda *delivery: received.append(len(delivery[3])), arguments={"x-stream-offset": 0})
    channel.connection.sleep(2)
    eventually(lambda: memory() < PIECES * PIECE, True, 10)
    assert received == []
    assert ctl(node, "set_vm_memory_high_watermark", "absolute", f"{WATERMARK_MIB}MiB").returncode == 0
    eventually(lambda: channel.connection.process_data_events(0.1) or received, [PIECES * PIECE] * 4)


@pytest.mark.parametrize("part", ["follows"])
def test_a_client_that_is_closed_keeps_no_room_from_others(nodes):
    _, node = nodes
    other, deaf = connect(node.amqp).channel(), connect(node.amqp).channel()
    for queue, size in (("unread", 15_000_000), ("wanted", 5_000_000)):
        other.queue_declare(queue, durable=True)
        other.basic_publish("", queue, bytes(size))
    eventually(lambda: other.queue_declare("wanted", passive=True).method.message_count, 1)
    raw = deaf.connection._impl._transport._sock
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    send_method(deaf, pika.spec.Basic.Get(queue="unread"))
    assert is_readable(raw, 20)
    (name,) = (it["name"] for it in get(node, "connections") if it["peer_port"] == raw.getsockname()[1])
    # A busy machine may take longer than the API waits, once.
    assert any(ctl(node, "close_connection", name, "it does not read").stderr == "" for _ in range(3))
    began = time.monotonic()
    assert len(other.basic_get("wanted")[2]) == 5_000_000
    assert time.monotonic() - began < 15
