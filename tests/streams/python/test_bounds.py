"""What a client of the stream protocol can make a broker hold, and what holds it up."""

import concurrent.futures
import pathlib
import re
import socket
import struct
import threading
import time

import pytest
import wire
from brokers import Broker, eventually, started

MIB = 1 << 20
UNSUBSCRIBE, PRECONDITION_FAILED = 0x0C, 0x11
EMPTY = b"\0\x53\x75\xa0\0"
# A header that is an array of 16,368 numbers, of which none takes a byte.
MANY_VALUES = b"\0\x53\x74\xc1\x0e\x02\xa1\x01a\xf0\0\0\0\x05\0\0\x3f\xf0\x44" + EMPTY


def peak(broker) -> int:
    """Bytes that were resident at most."""
    status = pathlib.Path(f"/proc/{broker.node.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024


def single(message: bytes) -> bytes:
    return struct.pack(">i", len(message)) + message


def batch(message: bytes, count: int) -> bytes:
    return struct.pack(">BHII", 0x80, count, *[count * len(single(message))] * 2) + single(message) * count


def send(client, entry: bytes) -> None:
    client.send(wire.PUBLISH, struct.pack(">BiQ", 1, 1, 1) + entry)


def write(broker, stream: str, *entries: bytes) -> None:
    """A chunk of each entry."""
    with broker.client() as client:
        client.create(stream)
        client.declare_publisher(stream)
        for entry in entries:
            send(client, entry)
            assert client.read()[0] == wire.CONFIRM


def offsets(connection, stream: str, first: int, count: int) -> list[int]:
    """Reads one message at a time, and goes on holding the last."""
    channel, got = connection.channel(), []
    channel.basic_qos(prefetch_count=1)
    for method, properties, _ in channel.consume(stream, arguments={"x-stream-offset": first}, inactivity_timeout=20):
        got.append(properties.headers["x-stream-offset"])
        if len(got) == count:
            return got
        channel.basic_ack(method.delivery_tag)


@pytest.mark.parametrize(("message", "count"), [(MANY_VALUES, 3000), (b"", 65_000)], ids=["many values", "empty"])
def test_a_reader_of_amqp_makes_no_more_messages_of_a_chunk_than_it_takes(message, count):
    with started() as broker:
        write(broker, "s", *[batch(message, count)] * 8)
        before = peak(broker)
        with broker.amqp() as connection:
            for first in range(count - 2, 7 * count, count):
                assert offsets(connection, "s", first, 4) == list(range(first, first + 4))
        assert peak(broker) - before < 32 * MIB


def test_an_alarm_holds_up_a_publish_that_takes_several_reads():
    with started() as broker, broker.client() as client:
        client.create("s")
        client.declare_publisher("s")
        broker.ctl("set_vm_memory_high_watermark", "absolute", "1MB")
        eventually(lambda: broker.get("nodes")[0]["mem_alarm"], True)
        client.store_offset("s", "others go on", 1)
        assert client.stored_offset("s", "others go on") == 1
        frame = struct.pack(">HHBiQ", wire.PUBLISH, 1, 1, 1, 1) + single(bytes(2000))
        for part in (struct.pack(">I", len(frame)) + frame[:1000], frame[1000:]):
            client.socket.sendall(part)
            time.sleep(0.1)
        client.socket.settimeout(0.5)
        with pytest.raises(TimeoutError):
            client.read()
        client.socket.settimeout(20)
        broker.ctl("set_vm_memory_high_watermark", "0.6")
        assert client.read()[0] == wire.CONFIRM


def test_an_alarm_holds_up_large_chunks():
    with started() as broker, broker.client() as client, broker.amqp() as connection:
        client.create("s")
        channel = connection.channel()
        channel.confirm_delivery()
        for size in (10, 2 * MIB):
            channel.basic_publish("", "s", bytes(size))
        broker.ctl("set_vm_memory_high_watermark", "absolute", "1MB")
        eventually(lambda: broker.get("nodes")[0]["mem_alarm"], True)
        client.subscribe("s")
        assert len(client.read()[1]) < MIB
        client.socket.settimeout(1)
        with pytest.raises(TimeoutError):
            client.read()
        client.socket.settimeout(20)
        broker.ctl("set_vm_memory_high_watermark", "0.6")
        assert len(client.read()[1]) > 2 * MIB


def test_streams_whose_readers_stand_still_share_what_they_keep_for_them():
    streams = [f"s{number}" for number in range(100)]
    with started("queues.shards=1") as broker:
        for stream in streams:
            write(broker, stream, single(bytes(1_000_000)) + b"".join(struct.pack(">Q", 2) + single(b"") for _ in "ab"))
        broker = broker.restarted()
        with broker.amqp() as connection:
            for stream in streams:
                assert offsets(connection, stream, 1, 1) == [1]
            memory = lambda: sum(queue["memory"] for queue in broker.get("queues?columns=memory"))  # noqa: E731
            eventually(lambda: 56 * MIB < memory() < 68 * MIB, True)


def test_who_has_not_logged_in_is_remembered_once_however_often_it_says_who_it_is():
    frame = struct.pack(">HHIi", wire.PEER_PROPERTIES, 1, 7, 2000) + wire.texts("", "") * 2000
    with started() as broker, socket.create_connection(("127.0.0.1", broker.ports["stream"]), timeout=20) as peer:
        before, answers = peak(broker), peer.makefile("rb")
        for _ in range(1000):
            peer.sendall(struct.pack(">I", len(frame)) + frame)
            answers.read(struct.unpack(">I", answers.read(4))[0])
        assert peak(broker) - before < 32 * MIB


def test_of_those_that_make_a_super_stream_at_once_one_does(broker, name):
    clients, together = [broker.client() for _ in range(4)], threading.Barrier(4)

    def create(client, partitions: list[str]) -> int:
        listed = struct.pack(">i", len(partitions)) + wire.texts(*partitions)
        together.wait()
        return wire.code_of(client.ask, wire.CREATE_SUPER, wire.texts(partitions[0]) + 2 * listed + wire.table({}))

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        for attempt in range(20):
            partitions = [f"{name}-{attempt}-{number}" for number in range(3)]
            assert sorted(pool.map(create, clients, [partitions] * 4)) == [1, 5, 5, 5]
            assert clients[0].ask(wire.PARTITIONS, wire.texts(partitions[0]))[4:] == wire.texts(*partitions)
    broker.add_user(name, read="^other$", write="^other$")
    with broker.client(login=wire.plain(name)) as stranger:
        assert wire.code_of(stranger.ask, wire.PARTITIONS, wire.texts(partitions[0])) == 16


def test_the_keys_of_a_super_stream_are_no_longer_than_other_routing_keys(broker, name):
    with broker.client() as client:
        for length, code in ((256, 17), (255, 1)):
            lists = b"".join(struct.pack(">i", 1) + wire.texts(only) for only in (name, "k" * length))
            assert wire.code_of(client.ask, wire.CREATE_SUPER, wire.texts(name) + lists + wire.table({})) == code


def test_a_stream_has_only_so_many_arguments(broker, name):
    with broker.client() as client:
        for count, code in ((1025, 17), (1024, 1)):
            arguments = struct.pack(">i", count) + count * wire.texts("max-age", "1h")
            assert wire.code_of(client.ask, wire.CREATE, wire.texts(name) + arguments) == code


@pytest.mark.parametrize("properties", [{f"filter.{n}": "v" for n in range(500)}, {str(n): "" for n in range(1000)}], ids=["filters", "others"])
def test_readers_of_all_connections_have_one_limit(properties):
    def subscribe(client, number: int, pairs: dict) -> int:
        return wire.code_of(client.ask, wire.SUBSCRIBE, bytes([number]) + wire.texts("s") + wire.NEXT + bytes(2) + wire.table(pairs))

    with started("memory.consumers_limit=16MiB") as broker, broker.client() as first, broker.client() as second:
        first.create("s")
        before = peak(broker)
        assert {subscribe(first, number, properties) for number in range(256)} == {1, PRECONDITION_FAILED}
        assert peak(broker) - before < 24 * MIB
        assert (subscribe(second, 0, properties), subscribe(second, 0, {})) == (PRECONDITION_FAILED, 1)
        for number in (0, 1):
            first.ask(UNSUBSCRIBE, bytes([number]))
        assert subscribe(second, 1, properties) == 1


def test_the_names_of_all_streams_have_one_limit_also_after_a_start():
    def stores(client, stream: str, name: str, offset: int = 1) -> bool:
        client.store_offset(stream, name, offset)
        return wire.code_of(client.stored_offset, stream, name) == 1 and client.stored_offset(stream, name) == offset

    with started("memory.consumers_limit=1MiB") as broker:
        with broker.client() as client:
            client.create("hoard")
            client.create("other")
            for number in range(3000):
                client.store_offset("hoard", f"{number:0255}", 1)
            assert stores(client, "hoard", "0" * 255, 2)
        broker.node.end()
        broker.node.log.write_text("")
        broker.node.start(None)
        with Broker(broker.node).client() as client:
            assert stores(client, "hoard", "0" * 255, 3) and not stores(client, "hoard", "new")
            assert wire.code_of(client.declare_publisher, "hoard", "new") == PRECONDITION_FAILED
            declared = [wire.code_of(client.ask, wire.DECLARE_PUBLISHER, bytes([n]) + wire.texts(str(n), "other")) for n in range(5)]
            assert declared == [1] * 4 + [PRECONDITION_FAILED]
            assert [stores(client, "other", f"consumer-number-{number}") for number in range(9)] == [True] * 8 + [False]
            client.ask(wire.DELETE, wire.texts("hoard"))
            assert stores(client, "other", "new")
        assert "raise memory.consumers_limit" in broker.node.log.read_text()


@pytest.mark.parametrize(("count", "answer"), [(10_000, wire.METADATA | wire.RESPONSE), (10_001, wire.CLOSE)])
def test_metadata_are_of_only_so_many_streams(count, answer):
    with started() as broker, broker.client() as client:
        client.send(wire.METADATA, struct.pack(">Ii", 7, count) + wire.texts("s") * count)
        assert client.read()[0] == answer


def test_a_late_answer_for_a_subscription_that_has_ended_is_not_that_of_the_next(broker, name):
    write(broker, name, single(EMPTY), single(EMPTY))
    with broker.client() as client:
        client.subscribe(name, single_active_consumer="true", name="g")
        _, unanswered = client.read()
        client.ask(UNSUBSCRIBE, b"\x01")
        client.subscribe(name, single_active_consumer="true", name="g")
        client.send(wire.CONSUMER_UPDATE | wire.RESPONSE, unanswered[:4] + struct.pack(">H", 1) + wire.LAST)
        client.take_turn(wire.FIRST)
        assert client.delivered().offsets == [0]


def test_the_answer_of_who_steps_down_moves_nothing(broker, name):
    group, keep = {"single_active_consumer": "true", "name": "g", "super_stream": name}, bytes(2)
    second, two = f"{name}-1", struct.pack(">i", 2)
    with broker.client() as client:
        parts = two + wire.texts(f"{name}-0", second) + two + wire.texts("0", "1")
        client.ask(wire.CREATE_SUPER, wire.texts(name) + parts + wire.table({}))
        client.declare_publisher(second)
        client.subscribe(second, **group)
        client.take_turn(keep)
        with broker.client() as other:
            other.subscribe(second, **group)
            key, update = client.read()
            client.publish(range(1))
            client.send(key | wire.RESPONSE, update[:4] + struct.pack(">H", 1) + wire.NEXT)
            other.read()
        client.take_turn(keep)
        assert client.delivered().offsets == [0]
