"""Clients of a node that reaches no majority: who only reads goes on, who wants more waits and is turned away."""

import pathlib
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker, ConnectionClosedByBroker

from nodes import Cluster, Node, free_ports, get
from test_commands import QUORUM
from test_minority import done, leave_alone
from test_operation import eventually, one_that
from traffic import PERSISTENT, connect

sys.path.append(str(pathlib.Path(__file__).parents[1] / "streams/python"))
import wire  # noqa: E402

STREAM = {"x-queue-type": "stream"}
BEGINS = "this node reaches no majority"
NOBODY = "CONNECTION_FORCED - no node of the cluster leads"
UNREACHED = f"320 {NOBODY} that this one reaches"
NOT_PUBLISHED = f"320 {NOBODY}, and it takes one to publish"


def channel_at(node: Node):
    channel = connect(node.amqp).channel()
    channel.confirm_delivery()
    return channel


def write(channel, offsets: range, stream: str = "s") -> None:
    channel.queue_declare(stream, durable=True, arguments=STREAM)
    for offset in offsets:
        channel.basic_publish("", stream, offset.to_bytes(4) * 5000)


class Reader:
    """It acknowledges when it is told to."""

    def __init__(self, channel, begin: int | str = "first", prefetch: int = 10, stream: str = "s"):
        self.channel, self.offsets, self.is_cancelled = channel, [], False
        channel.basic_qos(prefetch_count=prefetch)
        channel.add_on_cancel_callback(lambda _: setattr(self, "is_cancelled", True))
        channel.basic_consume(stream, self._take, arguments={"x-stream-offset": begin})

    def _take(self, _channel, _method, properties, body: bytes) -> None:
        self.offsets.append(offset := properties.headers["x-stream-offset"])
        assert body == offset.to_bytes(4) * 5000

    def heard(self, seconds: float = 0.02) -> list[int]:
        self.channel.connection.sleep(seconds)
        return self.offsets

    def read_until(self, end: int) -> list[int]:
        until, acknowledged = time.monotonic() + 30, 0
        while self.heard()[-1:] != [end - 1]:
            assert time.monotonic() < until, self.offsets[-3:]
            if acknowledged < len(self.offsets):
                self.channel.basic_ack(0, multiple=True)
                acknowledged = len(self.offsets)
        return self.offsets


@pytest.fixture
def cluster():
    """Its files are small, and each node has a port for the stream protocol."""
    with Cluster(begins=False) as cluster:
        for node, port in zip(cluster.nodes.values(), free_ports(3), strict=True):
            node.streams, node.options = port, ["--stream-port", port]
            node.environment = {"WARREN_STORAGE__WAL_FILE_SIZE": "1MiB", "WARREN_STORAGE__SEGMENT_SIZE": "1MiB"}
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        yield cluster


def wait_until_none_is_behind(node: Node) -> None:
    # Followers tell how far they are once a second.
    time.sleep(1.2)
    eventually(lambda: {other["entries_behind"] for other in get(node, "nodes")}, {0})


def be_alone(cluster: Cluster, node: Node) -> list[Node]:
    wait_until_none_is_behind(node)
    others = leave_alone(cluster, node)
    eventually(lambda: BEGINS in cluster.says(node.name), True)
    return others


def bring_back(cluster: Cluster, others: list[Node]) -> None:
    for other in others:
        cluster.start(other.name)
    cluster.wait_for_voters(3)


def chunks_until(client: wire.Client, end: int) -> list[int]:
    offsets = []
    while offsets[-1:] != [end - 1]:
        offsets += client.delivered().offsets
        client.send(wire.CREDIT, b"\x01\x00\x01")
    return offsets


@pytest.mark.parametrize("part", ["follows", "leads"])
def test_streams_are_read_without_a_majority_and_readers_go_on_afterwards(cluster, part):
    node = one_that(cluster, part)
    idle = channel_at(node)
    write(idle, range(200))
    # What the stand-in announces of its clients is no message of that stream.
    idle.queue_declare("events", durable=True, arguments=STREAM)
    idle.queue_bind("events", "amq.rabbitmq.event", "connection.created")
    old, old_chunks = Reader(channel_at(node)), wire.Client(node.streams)
    old_chunks.subscribe(credit=1)
    eventually(old.heard, list(range(10)))
    eventually(lambda: idle.queue_declare("events", passive=True).method.message_count, 2)
    others = be_alone(cluster, node)

    assert old.heard(0.5) == list(range(10)), "what it holds still counts"
    assert old.read_until(200) == chunks_until(old_chunks, 200) == list(range(200))
    assert Reader(channel_at(node), 150).read_until(200) == list(range(150, 200))
    holding, ahead = Reader(channel_at(node), 190, prefetch=4), wire.Client(node.streams)
    ahead.subscribe(begin=wire.at(203))
    assert ahead.ask(wire.STATISTICS, wire.texts("s"))
    assert idle.queue_declare("events", passive=True).method.message_count == 2

    bring_back(cluster, others)
    # Once it is answered it is with a leader, whose stream is not so long: there it reads what comes next.
    assert ahead.ask(wire.STATISTICS, wire.texts("s"))
    write(idle, range(200, 210))
    assert holding.heard(0.5) == list(range(190, 194))
    assert holding.read_until(210) == list(range(190, 210)) and old.read_until(210) == list(range(210))
    assert chunks_until(old_chunks, 210) == chunks_until(ahead, 210) == list(range(200, 210))
    assert "ERROR" not in cluster.says(node.name)


def outcome(action, *arguments) -> str:
    try:
        return f"done: {action(*arguments)}"
    except (ChannelClosedByBroker, ConnectionClosedByBroker) as closed:
        return f"{closed.reply_code} {closed.reply_text}"
    except ConnectionError:
        return "closed"


def test_what_is_there_is_declared_at_once_and_what_needs_a_leader_is_turned_away(cluster):
    node = one_that(cluster, "follows")
    channel, consumer = channel_at(node), channel_at(node)
    write(channel, range(2))
    channel.exchange_declare("x", durable=True)
    channel.queue_declare("short", durable=True, arguments={"x-expires": 600_000})
    for queue in ("q", "empty"):
        channel.queue_declare(queue, durable=True, arguments=QUORUM)
    channel.queue_bind("q", "x")
    channel.basic_publish("x", "q", b"", PERSISTENT)
    consumer.basic_consume("empty", print)
    exported = get(node, "definitions")
    others = be_alone(cluster, node)

    began = time.monotonic()
    assert channel.queue_declare("q", durable=True, arguments=QUORUM).method.message_count == 1
    assert channel.queue_declare("s", passive=True).method.message_count == 2
    channel.exchange_declare("x", durable=True)
    channel.queue_bind("q", "x")
    assert outcome(lambda: channel_at(node).queue_declare("none", passive=True)).startswith("404")
    assert outcome(lambda: channel_at(node).queue_declare("q", durable=True)).startswith("406")
    assert wire.code_of(wire.Client(node.streams).create, "s") == 5
    with pytest.raises(wire.Refused):
        wire.Client(node.streams, wire.plain("guest", "wrong"))
    assert time.monotonic() - began < 9

    where = f"in vhost '/' on node 'rabbit@{node.name}' because the metadata store operation timed out"
    refusals = {
        f"Could not declare quorum queue 'new' {where}": lambda it: it.queue_declare("new", durable=True, arguments=QUORUM),
        f"Could not declare queue 'own' {where}": lambda it: it.queue_declare("own", exclusive=True),
        f"Could not declare queue 'short' {where}": lambda it: it.queue_declare("short", passive=True),
        "failed to declare exchange 'y' in vhost '/' because the operation timed out": lambda it: it.exchange_declare("y"),
        "failed to delete exchange 'x' in vhost '/' due to a timeout": lambda it: it.exchange_delete("x"),
        "Could not add binding due to timeout": lambda it: it.queue_bind("s", "x"),
        "Could not remove binding due to timeout": lambda it: it.queue_unbind("q", "x"),
        "The operation to delete the queue from the metadata store timed out": lambda it: it.queue_delete("q"),
        "failed to purge queue 'q' in vhost '/' due to a timeout": lambda it: it.queue_purge("q"),
        "Cannot get a message from queue 'queue 'q' in vhost '/'': noproc": lambda it: it.basic_get("q"),
        "failed consuming from quorum queue 'q' in vhost '/': noproc": lambda it: it.basic_consume("q", print),
        "no node of the cluster leads, and this one knows no queue 'none' in vhost '/'": lambda it: Reader(it, stream="none"),
        "no node of the cluster leads, and it takes one to read a stream from `next`, as consumers do that name no offset": (
            lambda it: Reader(it, "next")
        ),
    }
    of_streams = [
        lambda it: it.create("new"),
        lambda it: it.declare_publisher("s"),
        lambda it: it.stored_offset("s", "app"),
        lambda it: (it.store_offset("s", "app", 1), it.read()),
        lambda it: it.subscribe(single_active_consumer="true", name="app"),
    ]
    # These do not answer the close, and are still there when a node leads again.
    deaf = [connect(node.amqp).channel() for _ in range(2)]
    deaf[0]._impl.exchange_delete("x")
    deaf[0].connection.process_data_events(0)
    deaf[1].basic_publish("", "s", b"")
    with ThreadPoolExecutor(30) as pool:
        refused = pool.map(outcome, refusals.values(), (channel_at(node) for _ in refusals))
        closed = pool.map(outcome, of_streams, (wire.Client(node.streams) for _ in of_streams))
        published = pool.submit(outcome, channel_at(node).basic_publish, "", "s", b"")
        assert (outcome(consumer.connection.sleep, 20), published.result()) == (UNREACHED, NOT_PUBLISHED)
        assert list(refused) == [f"541 INTERNAL_ERROR - {text}" for text in refusals]
        assert list(closed) == ["closed"] * len(of_streams)

    # If a node leads in time, all is done there: also what cannot be asked twice.
    with ThreadPoolExecutor(3) as pool:
        waiting = [channel_at(node) for _ in range(3)]
        purged = pool.submit(waiting[0].queue_purge, "q")
        declared = pool.submit(waiting[1].queue_declare, "", exclusive=True)
        published = pool.submit(write, waiting[2], range(2, 3))
        time.sleep(0.5)
        bring_back(cluster, others)
        assert (purged.result().method.message_count, published.result()) == (1, None)
        waiting[1].queue_declare(declared.result().method.queue, passive=True)
    assert channel.queue_declare("s", passive=True).method.message_count == 3
    assert get(node, "definitions") == exported


def test_who_comes_back_for_the_same_thing_gets_no_further_than_its_login(cluster):
    node = one_that(cluster, "follows")
    write(channel_at(node), range(1))
    be_alone(cluster, node)
    reader = Reader(channel_at(node))
    for _ in range(2):
        assert outcome(channel_at(node).basic_publish, "", "s", b"") == NOT_PUBLISHED
    with pytest.raises(AMQPConnectionError, match="try another node"):
        connect(node.amqp)
    assert reader.read_until(1) == [0]
    assert cluster.says(node.name).count("it is kept out") == 1 and "try another node" not in cluster.says(node.name)


def test_a_node_that_starts_alone_is_read_unless_it_is_told_not_to(cluster):
    node = one_that(cluster, "follows")
    write(channel_at(node), range(100))
    done(node, "add_user", "former", "former")
    done(node, "set_permissions", "former", ".*", ".*", ".*")
    wire.Client(node.streams, wire.plain("former"))
    done(node, "delete_user", "former")
    be_alone(cluster, node)
    node.end()
    configuration = cluster.folder / "broker.toml"
    configuration.write_text("")
    node.options += ["--config", configuration]
    cluster.start(node.name)
    eventually(lambda: cluster.says(node.name).count(BEGINS), 2)

    reader = Reader(channel_at(node))
    assert reader.read_until(100) == list(range(100))
    with pytest.raises(wire.Refused):
        wire.Client(node.streams, wire.plain("former"))

    configuration.write_text("cluster.read_in_minority = false")
    node.signal(signal.SIGHUP)
    eventually(lambda: "configuration read again: changed" in cluster.says(node.name), True)
    began = time.monotonic()
    with pytest.raises(AMQPConnectionError):
        connect(node.amqp)
    assert time.monotonic() - began < 5 and outcome(reader.heard, 20) == UNREACHED


def test_what_a_node_has_missed_does_no_harm_when_it_is_back(cluster):
    node, leader = one_that(cluster, "follows"), cluster.leader()
    done(leader, "add_user", "app", "leaked")
    done(leader, "set_permissions", "app", ".*", ".*", ".*")
    done(leader, "set_policy", "brief", "^s$", '{"max-age": "10s"}')
    channel = channel_at(leader)
    channel.queue_declare("s", durable=True, arguments=STREAM | {"x-stream-max-segment-size-bytes": 50_000})
    written = time.monotonic()
    for offset in range(20):
        channel.basic_publish("", "s", offset.to_bytes(4) * 5000)
    # That the last write is committed a node forgets with its process.
    channel.queue_declare("last", durable=True)
    wait_until_none_is_behind(node)
    node.end()
    done(leader, "clear_policy", "brief")
    done(leader, "change_password", "app", "secret")
    others = cluster.running()
    for other in others:
        other.end()
    cluster.start(node.name)
    eventually(lambda: BEGINS in cluster.says(node.name), True)
    time.sleep(max(0, written + 12 - time.monotonic()))

    thief = pika.BlockingConnection(pika.ConnectionParameters(port=node.amqp, credentials=pika.PlainCredentials("app", "leaked")))
    assert Reader(channel_at(node)).read_until(20) == list(range(20))
    bring_back(cluster, others)
    assert outcome(thief.sleep, 15) == "320 CONNECTION_FORCED - the user may not log in any more"


def test_large_messages_wait_while_a_minority_is_short_of_memory_and_publishers_do_not(cluster):
    node = one_that(cluster, "follows")
    channel = channel_at(node)
    channel.queue_declare("s", durable=True, arguments=STREAM)
    for body in (b"small", bytes(2_000_000)):
        channel.basic_publish("", "s", body)
    be_alone(cluster, node)
    done(node, "set_vm_memory_high_watermark", "absolute", "1MB")
    eventually(lambda: "memory alarm is set" in cluster.says(node.name), True)
    channel.basic_qos(prefetch_count=10)
    bodies = (body for *_, body in channel.consume("s", arguments={"x-stream-offset": 0}, inactivity_timeout=2))
    eventually(lambda: next(bodies), b"small")
    assert next(bodies) is None
    assert outcome(channel_at(node).basic_publish, "", "s", b"") == NOT_PUBLISHED
    done(node, "set_vm_memory_high_watermark", "0.6")
    eventually(lambda: len(next(bodies) or b""), 2_000_000)


def test_readers_are_not_left_waiting_where_a_stream_is_damaged(cluster):
    node = one_that(cluster, "follows")
    write(channel_at(node), range(300))
    be_alone(cluster, node)
    for path in [*node.data.glob("segments/*"), *node.data.glob("streams/*/*")]:
        if (at := path.read_bytes().find((30).to_bytes(4) * 100)) >= 0:
            with path.open("r+b") as file:
                file.seek(at)
                file.write(b"rot")
    reader = Reader(channel_at(node))
    assert outcome(reader.read_until, 300) == UNREACHED
    assert reader.offsets == list(range(len(reader.offsets))) and "cannot be read from this disk" in cluster.says(node.name)
