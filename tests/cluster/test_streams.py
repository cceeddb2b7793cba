"""A stream that is written and read through all nodes, while the node that leads is killed, frozen or stopped."""

import os
import pathlib
import random
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time

import pytest

from nodes import BINARY, Cluster, free_ports, get
from test_operation import ctl, eventually, one_that
from traffic import connect

sys.path.append(str(pathlib.Path(__file__).parents[1] / "crash"))
from streaming import Kept, Reader  # noqa: E402

SEED = int(os.environ.get("SEED") or random.SystemRandom().randrange(1 << 32))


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
            node.environment = {"WARREN_STORAGE__WAL_FILE_SIZE": "1MiB", "WARREN_STORAGE__SEGMENT_SIZE": "1MiB"}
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


class StreamClient:
    """Speaks as much of the stream protocol as it takes to write a message and to ask for it."""

    def __init__(self, port: int):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=10)
        self.ask(0x11, struct.pack(">i", 0))
        self.ask(0x12)
        login = b"\0guest\0guest"
        self.ask(0x13, struct.pack(">h5si", 5, b"PLAIN", len(login)) + login)
        assert self.read()[0] == 0x14, "the broker says what frames may be like"
        self.send(0x8014, struct.pack(">II", 1 << 20, 0))
        self.ask(0x15, struct.pack(">h1s", 1, b"/"))

    def send(self, key: int, body: bytes) -> None:
        self.socket.sendall(struct.pack(">IHH", len(body) + 4, key, 1) + body)

    def read(self) -> tuple[int, bytes]:
        frame = self._take(struct.unpack(">I", self._take(4))[0])
        return struct.unpack(">H", frame[:2])[0], frame[4:]

    def _take(self, count: int) -> bytes:
        taken = b""
        while len(taken) < count:
            taken += self.socket.recv(count - len(taken)) or self._ended()
        return taken

    def _ended(self) -> bytes:
        raise ConnectionError("the broker has closed the connection")

    def ask(self, key: int, body: bytes = b"") -> bytes:
        """The answer to a command, which must have succeeded."""
        self.send(key, struct.pack(">I", 7) + body)
        answered, answer = self.read()
        assert (answered, answer[:6]) == (key | 0x8000, struct.pack(">IH", 7, 1)), (hex(answered), answer)
        return answer[6:]


def test_any_node_takes_stream_clients():
    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, port in ports.items():
            cluster.nodes[name].options = ["--stream-port", str(port)]
            cluster.start(name)
        leader = cluster.leader()
        [name, _] = [name for name, node in cluster.nodes.items() if node is not leader]
        client = StreamClient(ports[name])
        client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
        client.ask(0x01, struct.pack(">Bh3sh1s", 1, 3, b"one", 1, b"s"))
        client.send(0x02, struct.pack(">BiQi5s", 1, 1, 4711, 5, b"hello"))
        assert client.read() == (0x03, struct.pack(">BiQ", 1, 1, 4711)), "it is confirmed"
        assert [each["node"] for each in get(leader, "connections")] == [f"rabbit@{name}"]
        leader.end()
        # The connection ends with the node that led; the same node takes the next one.
        end = time.monotonic() + 20
        while True:
            try:
                again = StreamClient(ports[name])
                break
            except (ConnectionError, TimeoutError):
                assert time.monotonic() < end, "nobody takes it any more"
                time.sleep(0.1)
        assert again.ask(0x05, struct.pack(">h3sh1s", 3, b"one", 1, b"s")) == struct.pack(">Q", 4711)
        # It is a client of that node, whichever one leads.
        subprocess.run([BINARY, "ctl", "--data-dir", cluster.nodes[name].data, "stop_app"], check=True, capture_output=True)
        with pytest.raises(ConnectionError):
            while True:
                again.read()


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
def served():
    """A cluster, and a way to connect a stream client to a node of it."""
    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, port in ports.items():
            cluster.nodes[name].options = ["--stream-port", str(port)]
            cluster.start(name)
        cluster.wait_for_voters(3)
        yield cluster, lambda node: StreamClient(ports[node.name])


def test_the_node_that_is_asked_is_leader_and_replica(served):
    """Clients that insist on reading from a replica find one."""
    cluster, client_of = served
    client = client_of(one_that(cluster, "follows"))
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    client.send(0x0F, struct.pack(">Iih1s", 7, 1, 1, b"s"))
    assert client.read()[1].endswith(struct.pack(">h1sHHiH", 1, b"s", 1, 0, 1, 0))


def test_an_offset_that_was_told_outlives_the_node_that_leads(served):
    cluster, client_of = served
    named = struct.pack(">h3sh1s", 3, b"app", 1, b"s")
    client = client_of(leader := cluster.leader())
    client.ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
    client.send(0x0A, named + struct.pack(">Q", 42))
    assert client.ask(0x0B, named) == struct.pack(">Q", 42)
    leader.end()
    assert client_of(cluster.leader()).ask(0x0B, named) == struct.pack(">Q", 42)


def test_a_client_that_comes_back_at_once_finds_the_next_leader(served):
    """It is told nothing when the leader stops: the Java client would take a Close for an end that it wanted."""
    cluster, client_of = served
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    client = client_of(follower)
    leader.signal(signal.SIGTERM)
    with pytest.raises(ConnectionError):
        client.read()
    client_of(follower).ask(0x0D, struct.pack(">h1si", 1, b"s", 0))
