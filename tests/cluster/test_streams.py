"""A stream that is written and read through all nodes, while the node that leads is killed, frozen or stopped."""

import concurrent.futures
import os
import pathlib
import random
import re
import shutil
import signal
import struct
import sys
import time
import urllib.request

import pytest

from nodes import Cluster, free_ports, get
from readiness import is_readable
from test_operation import ctl, eventually, one_that
from traffic import connect

sys.path.append(str(pathlib.Path(__file__).parents[1] / "crash"))
sys.path.append(str(pathlib.Path(__file__).parents[1] / "streams/python"))
from streaming import Kept, Reader  # noqa: E402
from wire import CONSUMER_UPDATE, FIRST, NEXT, PARTITIONS, STATISTICS, Client, texts  # noqa: E402

SEED = int(os.environ.get("SEED") or random.SystemRandom().randrange(1 << 32))
SMALL_FILES = {"WARREN_STORAGE__WAL_FILE_SIZE": "1MiB", "WARREN_STORAGE__SEGMENT_SIZE": "1MiB"}


def url(node):
    return f"amqp://guest:guest@127.0.0.1:{node.amqp}/"


def test_a_stream_outlives_the_nodes_that_lead(capsys):
    dice = random.Random(SEED)
    with Cluster() as cluster:
        kept = Kept(url(cluster.leader()), "abc")
        for end in (signal.SIGKILL, signal.SIGTERM, signal.SIGKILL, signal.SIGKILL):
            cluster.wait_for_voters(3)
            leader = cluster.leader()
            writers = {name: kept.writer(url(node), name, dice) for name, node in cluster.nodes.items()}
            readers = {name: Reader(url(node), max(kept.stands, default=0)) for name, node in cluster.nodes.items()}
            time.sleep(dice.uniform(0.2, 1.5))
            leader.end(end)
            others = [name for name, node in cluster.nodes.items() if node is not leader]
            at_the_end = {name: (len(writers[name].confirmed), len(readers[name].found)) for name in others}
            time.sleep(2.5)
            # Clients of the nodes that are left have the connections they had, and go on.
            for name, (confirmed, found) in at_the_end.items():
                assert len(writers[name].confirmed) > confirmed, f"SEED={SEED}: {name} writes nothing any more"
                assert len(readers[name].found) > found, f"SEED={SEED}: {name} reads nothing any more"
            clients = [*writers.values(), *readers.values()]
            for client in clients:
                client.is_stopping = True
            kept.end(clients)
            cluster.start(leader.name)
        messages, confirmed = kept.check(url(cluster.leader()))
        with capsys.disabled():
            print(f"\ntest_streams: SEED={SEED}, {messages} messages, {confirmed} of them confirmed")


def test_nodes_catch_up_with_a_long_stream_that_loses_its_beginning():
    def body(offset):
        return offset.to_bytes(4) * 25_000

    def write(offsets):
        with connect(cluster.leader().amqp) as connection:
            channel = connection.channel()
            limits = {"x-max-length-bytes": 20_000_000, "x-stream-max-segment-size-bytes": 2_000_000}
            channel.queue_declare("long", durable=True, arguments={"x-queue-type": "stream", **limits})
            channel.confirm_delivery()
            for offset in offsets:
                channel.basic_publish("", "long", body(offset))

    def read():
        with connect(cluster.leader().amqp) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=500)
            for _, properties, found in channel.consume("long", arguments={"x-stream-offset": "first"}, inactivity_timeout=20):
                offset = properties.headers["x-stream-offset"]
                assert found == body(offset)
                yield offset
                if offset == 449:
                    return

    with Cluster(begins=False) as cluster:
        for node in cluster.nodes.values():
            node.environment = SMALL_FILES
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        write(range(150))
        away = next(node for node in cluster.running() if node is not cluster.leader())
        away.end()
        write(range(150, 450))
        cluster.start(away.name)
        # Each node that leads loses its disk, and is filled from the files of the next.
        for _ in range(3):
            cluster.wait_for_voters(3)
            while any(node["entries_behind"] for node in get(cluster.leader(), "nodes")):
                time.sleep(0.1)
            leader = cluster.leader()
            assert list((leader.data / "streams").glob("*/*.seg"))
            leader.end(signal.SIGTERM)
            shutil.rmtree(leader.data)
            offsets = list(read())
            assert 200 < offsets[0] < 330 and offsets == list(range(offsets[0], 450))
            cluster.start(leader.name)
        assert not any("ERROR" in line and "lost" in line for name in cluster.nodes for line in cluster.says(name).splitlines())


class StreamClient(Client):
    """Writes and reads the stream "s"."""

    def write(self, offsets: range) -> None:
        """Publishes to the stream "s", five messages at a time; those from 100 to 109 have the filter value "rare"."""
        self.ask(0x01, struct.pack(">Bhh1s", 1, 0, 1, b"s"))
        for first in offsets[::5]:
            value = b"rare" if 100 <= first < 110 else b"many"
            some = (struct.pack(">Qh4si", offset, 4, value, 20_000) + offset.to_bytes(4) * 5000 for offset in range(first, first + 5))
            self.send(0x02, struct.pack(">Bi", 1, 5) + b"".join(some), version=2)
            assert self.read()[0] == 0x03

    def chunk(self) -> list[int]:
        """The offsets of the next chunk, which has to be what `write` has written."""
        offsets, _, entries = self.delivered()
        assert entries == b"".join(struct.pack(">i", 20_000) + offset.to_bytes(4) * 5000 for offset in offsets)
        return offsets

    def offsets(self, count: int) -> list[int]:
        found = []
        while len(found) < count:
            found += self.chunk()
            self.send(0x09, struct.pack(">BH", 1, 1))
        return found

    def places(self) -> tuple[int, set[int]]:
        """The ports of the leader and of the replicas of the stream "s"."""
        self.send(0x0F, struct.pack(">Iih1s", 7, 1, 1, b"s"))
        answer, ports, at = self.read()[1], {}, 8
        for _ in range(int.from_bytes(answer[4:8])):
            number, length = struct.unpack_from(">Hh", answer, at)
            ports[number], at = int.from_bytes(answer[at + 4 + length :][:4]), at + 8 + length
        leader, count = struct.unpack_from(">Hi", answer, at + 9)
        return ports[leader], {ports[number] for number in struct.unpack_from(f">{count}H", answer, at + 15)}


def test_any_node_takes_stream_clients(served):
    cluster, client_of = served
    leader, node = cluster.leader(), one_that(cluster, "follows")
    client = client_of(node)
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    client.ask(0x01, struct.pack(">Bh3sh1s", 1, 3, b"one", 1, b"s"))
    client.send(0x02, struct.pack(">BiQi5s", 1, 1, 4711, 5, b"hello"))
    assert client.read() == (0x03, struct.pack(">BiQ", 1, 1, 4711)), "it is confirmed"
    assert [each["node"] for each in get(leader, "connections")] == [f"rabbit@{node.name}"]
    leader.end()
    cluster.leader()
    assert client.ask(0x05, struct.pack(">h3sh1s", 3, b"one", 1, b"s")) == struct.pack(">Q", 4711)
    # It is a client of that node, whichever one leads.
    assert ctl(node, "stop_app").returncode == 0
    with pytest.raises(ConnectionError):
        while True:
            client.read()


def test_large_messages_of_a_stream_wait_while_a_node_is_short_of_memory():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        with connect(node.amqp) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
            for body in (b"small", bytes(2_000_000)):
                channel.basic_publish("", "s", body)
            assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1MB").returncode == 0
            eventually(lambda: "an alarm of the cluster has changed" in cluster.says(cluster.leader().name), True)
            eventually(lambda: "the alarms of this node have changed" in cluster.says(node.name), True)
            channel.basic_qos(prefetch_count=10)
            bodies = (body for *_, body in channel.consume("s", arguments={"x-stream-offset": 0}, inactivity_timeout=2))
            assert [next(bodies), next(bodies)] == [b"small", None]
            assert ctl(node, "set_vm_memory_high_watermark", "0.6").returncode == 0
            eventually(lambda: len(next(bodies) or b""), 2_000_000)


@pytest.fixture
def served(request):
    """A cluster, with what a test wants in its environment, and a way to connect a stream client to a node of it."""
    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, port in ports.items():
            cluster.nodes[name].options = ["--stream-port", str(port)]
            cluster.nodes[name].environment = getattr(request, "param", {})
            cluster.start(name)
        cluster.wait_for_voters(3)
        yield cluster, lambda node: StreamClient(ports[node.name])


def test_the_node_that_is_asked_is_leader_and_replica(served):
    """Clients that insist on reading from a replica find one."""
    cluster, client_of = served
    client = client_of(one_that(cluster, "follows"))
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    assert client.places() == (client.port, {client.port})


@pytest.mark.parametrize("served", [{"WARREN_STREAM__ADVERTISED_HOST": "localhost"}], indirect=True)
def test_nodes_with_addresses_are_named_as_what_they_are(served):
    cluster, client_of = served
    leader = cluster.leader()
    [one, other] = [node for node in cluster.running() if node is not leader]
    client, ports = client_of(one), {node: client_of(node).port for node in cluster.running()}
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    eventually(client.places, (ports[leader], {ports[one], ports[other]}))
    assert ctl(other, "drain").returncode == 0
    eventually(client.places, (ports[leader], {ports[one]}))


def read_from_replicas(cluster) -> int:
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.leader().metrics}/metrics", timeout=5) as answer:
        [line] = [line for line in answer if line.startswith(b"rabbitmq_stream_replica_messages_delivered_total")]
    return int(line.split()[-1])


@pytest.fixture
def written(served):
    """The same, with 1,000 messages of 20 kB in the stream "s"."""
    cluster, client_of = served
    client = client_of(cluster.leader())
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    client.write(range(1000))
    return served


@pytest.mark.parametrize("served", [SMALL_FILES], indirect=True)
def test_readers_that_are_behind_read_the_disk_of_their_own_node(written):
    cluster, client_of = written
    node = one_that(cluster, "follows")
    reader = client_of(node)
    reader.subscribe(credit=2)
    assert reader.chunk() + reader.chunk() == list(range(10))
    reader.ask(0x1C, struct.pack(">h1s", 1, b"s"))  # No third chunk comes before the answer.
    shown = lambda: [(it["consumed"], it["offset"], it["credits"]) for it in get(node, "stream/consumers")]  # noqa: E731
    eventually(shown, [(10, 9, 0)])
    reader.send(0x09, struct.pack(">BH", 1, 10))
    assert reader.offsets(990) == list(range(10, 1000))
    # The last megabytes come from the memory of the node that leads, as does what is written from now on.
    assert 500 < (from_replica := read_from_replicas(cluster)) < 1000
    client_of(node).write(range(1000, 1005))
    assert reader.chunk() == list(range(1000, 1005))
    choosy = client_of(node)
    choosy.subscribe(credit=10, **{"filter.0": "rare"})
    assert choosy.offsets(10) == list(range(100, 110))
    eventually(lambda: read_from_replicas(cluster), from_replica + 10)


@pytest.mark.parametrize("served", [SMALL_FILES], indirect=True)
def test_a_consumer_reads_the_disk_of_its_own_node_while_the_lead_changes(written):
    cluster, _ = written
    with connect(one_that(cluster, "follows").amqp) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=7)
        deliveries = channel.consume("s", arguments={"x-stream-offset": 3}, inactivity_timeout=20)
        for offset, (method, properties, body) in zip(range(3, 1000), deliveries):
            assert (properties.headers["x-stream-offset"], body) == (offset, offset.to_bytes(4) * 5000)
            if offset == 300:
                assert 298 <= read_from_replicas(cluster) + 7 and read_from_replicas(cluster) <= 298 + 6
                cluster.leader().end()
            channel.basic_ack(method.delivery_tag)
    assert read_from_replicas(cluster) > 200


@pytest.mark.parametrize("served", [SMALL_FILES], indirect=True)
def test_a_node_that_is_short_of_memory_leaves_reading_to_the_one_that_leads(written):
    cluster, client_of = written
    node = one_that(cluster, "follows")
    assert ctl(node, "set_vm_memory_high_watermark", "absolute", "1MB").returncode == 0
    eventually(lambda: "the alarms of this node have changed" in cluster.says(node.name), True)
    reader = client_of(node)
    reader.subscribe(credit=10)
    assert (reader.offsets(1000), read_from_replicas(cluster)) == (list(range(1000)), 0)


@pytest.mark.parametrize("served", [SMALL_FILES], indirect=True)
def test_a_reader_gets_nothing_that_is_damaged_in_its_replica(written):
    cluster, client_of = written
    node = one_that(cluster, "follows")
    # The oldest file with messages: the last megabytes come from the memory of the node that leads, and nobody reads them here.
    large = lambda: [path for path in (node.data / "streams").glob("*/*") if path.stat().st_size > 900_000]  # noqa: E731
    eventually(lambda: len(large()) > 2, True)
    with min(large()).open("r+b") as file:
        file.seek(300_000)
        file.write(b"rot")
    reader = client_of(node)
    reader.subscribe(credit=10)
    assert reader.offsets(1000) == list(range(1000))
    eventually(lambda: ": written anew, with" in cluster.says(node.name), True)


def test_an_operator_has_a_group_go_on_without_a_member_that_does_not_answer(served):
    cluster, client_of = served
    silent, other = client_of(node := one_that(cluster, "follows")), client_of(node)
    silent.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    for client in (silent, other):
        client.subscribe(credit=1, single_active_consumer="true", name="app")
    with concurrent.futures.ThreadPoolExecutor() as beside:
        done = beside.submit(ctl, node, "activate_stream_consumer", "--stream", "s", "--reference", "app")
        key, update = other.read()
        assert (key, update[4:]) == (0x1A, b"\x01\x01"), "it is told to begin"
        other.send(0x801A, update[:4] + struct.pack(">HH", 1, 1))
    port = lambda client: client.socket.getsockname()[1]  # noqa: E731
    assert re.search(f":{port(silent)} .* does not answer.*\n.*:{port(other)} .* is active", done.result().stdout)


def test_an_offset_that_was_told_outlives_the_node_that_leads(served):
    cluster, client_of = served
    named = struct.pack(">h3sh1s", 3, b"app", 1, b"s")
    client = client_of(leader := cluster.leader())
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    client.send(0x0A, named + struct.pack(">Q", 42))
    assert client.ask(0x0B, named) == struct.pack(">Q", 42)
    leader.end()
    assert client_of(cluster.leader()).ask(0x0B, named) == struct.pack(">Q", 42)


def test_an_offset_that_was_ignored_does_not_count_with_the_next_leader(served):
    cluster, client_of = served
    named = struct.pack(">h3sh1s", 3, b"app", 1, b"s")
    leader, client = cluster.leader(), client_of(one_that(cluster, "follows"))
    # Its node asks at once whether the log has the first, and of the others not within a second.
    client.send(0x0A, named + struct.pack(">Q", 1))
    time.sleep(0.1)
    client.send(0x0A, named + struct.pack(">Q", 1000))
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    client.send(0x0A, named + struct.pack(">Q", 7))
    assert client.ask(0x0B, named) == struct.pack(">Q", 7)
    leader.end()
    assert client.ask(0x0B, named) == struct.pack(">Q", 7)


def test_a_client_of_the_leader_that_comes_back_at_once_finds_the_next_one(served):
    """It is told nothing when its node stops: the Java client would take a Close for an end that it wanted."""
    cluster, client_of = served
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    client, staying = client_of(leader), client_of(follower)
    leader.signal(signal.SIGTERM)
    with pytest.raises(ConnectionError):
        client.read()
    client_of(follower).create("s")
    staying.declare_publisher("s")


@pytest.mark.parametrize("served", [SMALL_FILES], indirect=True)
def test_readers_keep_their_places_their_credit_and_their_turns_when_another_node_leads(written):
    cluster, client_of = written
    leader, node = cluster.leader(), one_that(cluster, "follows")
    behind, waiting, active, heir = (client_of(node) for _ in range(4))
    behind.subscribe(credit=2)
    assert behind.chunk() + behind.chunk() == list(range(10))
    for first, second, group in ((active, waiting, "stays"), (client_of(leader), heir, "goes")):
        first.subscribe(single_active_consumer="true", name=group)
        first.take_turn(NEXT)
        second.subscribe(single_active_consumer="true", name=group)
    leader.end()
    heir.take_turn(FIRST)
    assert heir.chunk() == list(range(5))
    client_of(node).write(range(1000, 1005))
    assert active.chunk() == list(range(1000, 1005))
    for idle in (behind, waiting):
        idle.ask(STATISTICS, texts("s"))  # Nothing comes before the answer.
    behind.send(0x09, struct.pack(">BH", 1, 10))
    assert behind.offsets(995) == list(range(10, 1005))
    active.socket.close()
    waiting.take_turn(NEXT)


def resident_mib(node) -> int:
    return int(re.search(r"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{node.process.pid}/status").read_text())[1]) // 1024


@pytest.mark.parametrize("served", [{"WARREN_MEMORY__HIGH_WATERMARK": "400MiB"}], indirect=True)
def test_readers_that_do_not_read_large_messages_hold_up_no_publisher(served):
    cluster, _ = served
    node = one_that(cluster, "follows")
    with connect(cluster.leader().amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        for _ in range(2):
            channel.basic_publish("", "s", bytes(15_000_000))
        deaf = [connect(node.amqp).channel() for _ in range(40)]
        for reader in deaf:
            reader.basic_qos(prefetch_count=2)
            reader.basic_consume("s", lambda *_: None, arguments={"x-stream-offset": "first"})
        for _ in range(30):
            assert resident_mib(node) < 400
            time.sleep(0.1)
        channel.basic_publish("", "s", b"last")
        assert "the alarms of this node have changed" not in cluster.says(node.name)
    # The room that they leave is for others.
    for reader in deaf:
        reader.connection._impl._transport._sock.close()
    with connect(node.amqp) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=3)
        bodies = (body for *_, body in channel.consume("s", arguments={"x-stream-offset": 0}, inactivity_timeout=20))
        assert [len(next(bodies)) for _ in range(3)] == [15_000_000, 15_000_000, 4]


@pytest.mark.parametrize("served", [{"WARREN_MEMORY__HIGH_WATERMARK": "200MiB"}], indirect=True)
def test_a_consumer_that_does_not_read_a_large_message_makes_room_for_one_that_does(served):
    cluster, _ = served
    node = one_that(cluster, "follows")
    deaf = connect(node.amqp).channel()
    deaf.confirm_delivery()
    deaf.queue_declare("q", durable=True)
    for _ in range(2):
        deaf.basic_publish("", "q", bytes(14_000_000))
    deaf.basic_qos(prefetch_count=1)
    deaf.basic_consume("q", lambda *_: None)
    assert is_readable(deaf.connection._impl._transport._sock, 20)
    with connect(node.amqp) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        *_, body = next(channel.consume("q", inactivity_timeout=60))
        assert len(body) == 14_000_000
    eventually(lambda: "the client does not read a large message" in cluster.says(node.name), True)


def test_a_member_that_does_not_answer_is_dropped_without_a_word_and_orders_may_be_texts():
    with Cluster("a", begins=False) as cluster:
        node, (port,) = cluster.nodes["a"], free_ports(1)
        node.options = ["--stream-port", str(port)]
        cluster.start("a")
        channel = connect(cluster.leader().amqp).channel()
        channel.exchange_declare("super", durable=True)
        with StreamClient(port) as client:
            for order, name in enumerate("sam"):
                client.create(name)
                channel.queue_bind(name, "super", name, {"x-stream-partition-order": str(order)})
            assert client.ask(PARTITIONS, texts("super"))[4:] == texts(*"sam")
            client.subscribe("s", name="group", **{"single-active-consumer": "true"})
            assert client.read()[0] == CONSUMER_UPDATE
            time.sleep(2.5)
            ctl(node, "activate_stream_consumer", "--stream", "s", "--reference", "group")
            # After a `Close` the Java client never connects again.
            assert client.socket.recv(1) == b""
