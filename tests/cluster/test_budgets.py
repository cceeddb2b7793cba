"""Limits and credit hold for each node, and when another one comes to lead."""

import contextlib
import pathlib
import signal
import time

import pika
import pytest

from nodes import Cluster
from test_operation import check, ctl, eventually
from test_standing_in import channel_at
from traffic import PERSISTENT, connect

QUORUM = {"x-queue-type": "quorum"}


def lead(cluster: Cluster, name: str) -> None:
    def ask() -> str:
        ctl(cluster.nodes[name], "transfer_leadership", "any", f"rabbit@{name}", "--all-queues")
        return cluster.leader().name

    eventually(ask, name)


@contextlib.contextmanager
def led_by_a(configured: str = "abc", **environment: str):
    with Cluster(begins=False) as cluster:
        for name, node in cluster.nodes.items():
            node.environment = environment if name in configured else {}
            cluster.start(name)
        cluster.wait_for_voters(3)
        with connect(cluster.leader().amqp) as connection:
            connection.channel().queue_declare("any", durable=True, arguments=QUORUM)
        lead(cluster, "a")
        yield cluster


def fill(channel, queue: str, count: int, size: int = 1) -> None:
    for _ in range(count):
        channel.basic_publish("", queue, bytes(size), PERSISTENT)


def receives(channel, got: list, count: int) -> None:
    eventually(lambda: channel.connection.sleep(0.05) or len(got) >= count, True)
    channel.connection.sleep(0.5)
    assert len(got) == count


@pytest.mark.parametrize("change", ["lead", "restart", "lead before the limit"])
def test_delayed_messages_weigh_what_they_did(change: str):
    delayed = {**QUORUM, "x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000}
    with led_by_a() as cluster:
        channel = channel_at(cluster.nodes["c"])
        channel.queue_declare("q", durable=True, arguments=delayed)
        limit = cluster.nodes["c"], "set_policy", "limit", "^q$", '{"max-length-bytes": 100200}'
        assert change == "lead before the limit" or ctl(*limit).returncode == 0
        fill(channel, "q", 20, 10)
        for _ in range(20):
            channel.basic_nack(channel.basic_get("q")[0].delivery_tag)
        fill(channel, "q", 10, 10_000)
        if change.startswith("lead"):
            lead(cluster, "b")
            eventually(lambda: ctl(*limit).returncode, 0)
        else:
            for node in cluster.running():
                node.end(signal.SIGKILL)
            for name in cluster.nodes:
                cluster.start(name)
            channel = channel_at(cluster.leader())

        def take_all() -> int:
            return sum(1 for _ in iter(lambda: channel.basic_get("q", auto_ack=True)[0], None))

        assert take_all() == 10
        # Nor do they weigh less.
        fill(channel, "q", 10, 10_001)
        assert take_all() == 9


@pytest.mark.parametrize(("arguments", "dropped_first"), [({"x-max-priority": 5}, 5), (QUORUM, 0)])
def test_no_later_message_is_dropped_for_one_that_has_to_be_read(arguments: dict, dropped_first: int):
    with led_by_a() as cluster:
        channel = connect(cluster.nodes["c"].amqp).channel()
        channel.queue_declare("q", durable=True, arguments={**arguments, "x-max-length-bytes": 10_000})
        channel.tx_select()

        def commit(*messages: tuple[int, int]) -> None:
            for size, priority in messages:
                channel.basic_publish("", "q", bytes(size), pika.BasicProperties(delivery_mode=2, priority=priority))
            channel.tx_commit()

        commit((9000, 2))
        lead(cluster, "b")
        commit((2000, 2), *[(1, dropped_first)] * 50)
        eventually(lambda: channel.queue_declare("q", passive=True).method.message_count, 51)
        assert sorted(len(channel.basic_get("q")[2]) for _ in range(51)) == [1] * 50 + [2000]


def test_none_is_dropped_that_a_consumer_waits_for():
    with led_by_a() as cluster:
        channel, got = connect(cluster.nodes["c"].amqp).channel(), []
        channel.queue_declare("q", durable=True, arguments={"x-max-length": 5})
        channel.basic_consume("q", lambda *delivery: got.append(delivery))
        # More than is read at once.
        fill(channel, "q", 4, 150_000)
        receives(channel, got, 4)
        lead(cluster, "b")
        channel.queue_declare("q", passive=True)
        # In one write.
        channel._impl.basic_nack(4, multiple=True)
        fill(channel._impl, "q", 50)
        receives(channel, got, 58)


def test_dead_letters_wait_until_the_consumers_are_back():
    def dying_to(queue: str) -> dict:
        return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}

    with led_by_a() as cluster:
        channel, got = connect(cluster.nodes["c"].amqp).channel(), {}
        for queue, arguments in ("missed", {}), ("work", {"x-message-ttl": 0, **dying_to("missed")}), ("wait", dying_to("work")):
            channel.queue_declare(queue, durable=True, arguments=arguments)
        for queue in "work", "missed":
            channel.basic_consume(queue, lambda _, delivery, __, body: got.update({body: delivery.routing_key}))

        def misses_none(name: str) -> bool:
            got.clear()
            for number in range(500):
                channel._impl.basic_publish("", "wait", str(number), pika.BasicProperties(delivery_mode=2, expiration=str(4 * number)))
            channel.queue_declare("wait", passive=True)
            lead(cluster, name)
            receives(channel, got, 500)
            return "missed" not in got.values()

        # Nobody waits for a client whose node gets no processor for half a second.
        assert misses_none("b") or misses_none("a")


def test_a_kept_dead_letter_does_not_die_again_with_the_next_leader():
    with led_by_a() as cluster:
        channel = channel_at(node := cluster.nodes["c"])
        target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "later", "x-overflow": "reject-publish"}
        channel.queue_declare("q", durable=True, arguments={**QUORUM, **target})
        assert ctl(node, "set_policy", "kept", "^q$", '{"dead-letter-strategy": "at-least-once"}').returncode == 0
        fill(channel, "q", 3)
        for _ in range(3):
            channel.basic_reject(channel.basic_get("q")[0].delivery_tag, requeue=False)
        channel.queue_declare("q", passive=True)
        assert ctl(node, "clear_policy", "kept").returncode == 0
        lead(cluster, "b")
        channel.queue_declare("q", passive=True)
        channel.connection.sleep(0.3)
        eventually(lambda: channel.queue_declare("later", durable=True).method.message_count, 3)


def test_a_kept_dead_letter_arrives_in_a_queue_that_is_declared_while_it_is_tried_again():
    kept = {**QUORUM, "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish", "x-dead-letter-exchange": ""}
    with led_by_a(WARREN_QUEUES__SHARDS="1") as cluster:
        channel, targets = channel_at(cluster.nodes["a"]), [f"t{number}" for number in range(150)]
        for number, target in enumerate(targets):
            channel.queue_declare(f"to-{target}", durable=True, arguments={**kept, "x-message-ttl": 0, "x-dead-letter-routing-key": target})
            fill(channel, f"to-{target}", 1)
            time.sleep(number % 20 / 4000)
            channel.queue_declare(target, durable=True)
        eventually(lambda: sum(channel.queue_declare(target, passive=True).method.message_count for target in targets), len(targets))


def test_a_kept_dead_letter_does_not_go_with_a_full_queue_that_is_deleted():
    kept = {**QUORUM, "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish", "x-dead-letter-exchange": ""}
    with led_by_a(WARREN_QUEUES__SHARDS="2") as cluster:
        channel, targets = channel_at(cluster.nodes["a"]), [f"t{number}" for number in range(30)]
        for target in targets:
            channel.queue_declare(target, durable=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
            channel.queue_declare(f"to-{target}", durable=True, arguments={**kept, "x-dead-letter-routing-key": target})
            fill(channel, f"to-{target}", 1)
            # In one write.
            channel._impl.basic_reject(channel.basic_get(f"to-{target}")[0].delivery_tag, requeue=False)
            channel.queue_delete(target)
            channel.queue_declare(target, durable=True)
        eventually(lambda: sum(channel.queue_declare(target, passive=True).method.message_count for target in targets), len(targets))


def test_the_prefetch_of_a_channel_counts_what_all_its_consumers_hold():
    with led_by_a() as cluster:
        channel, got = channel_at(cluster.nodes["c"]), []
        channel.basic_qos(prefetch_count=10, global_qos=True)
        for queue in "xy":
            channel.queue_declare(queue, durable=True)
            channel.basic_consume(queue, lambda *delivery: got.append(delivery))
        for queue in "yx":
            fill(channel, queue, 30)
        receives(channel, got, 10)
        lead(cluster, "b")
        channel.queue_declare("x", passive=True)
        receives(channel, got, 10)
        cluster.nodes["b"].end()
        channel.basic_ack(4, multiple=True)
        receives(channel, got, 14)


def test_the_prefetch_of_a_channel_counts_what_it_has_got_and_what_cancelled_consumers_hold():
    with led_by_a() as cluster:
        channel, got = channel_at(cluster.nodes["c"]), []
        channel.basic_qos(prefetch_count=5, global_qos=True)
        channel.queue_declare("x", durable=True)
        fill(channel, "x", 30)
        tag = channel.basic_consume("x", lambda *delivery: got.append(delivery))
        receives(channel, got, 5)
        channel.basic_cancel(tag)
        assert channel.basic_get("x")[0].delivery_tag == 6
        channel.basic_consume("x", lambda *delivery: got.append(delivery))
        lead(cluster, "b")
        channel.queue_declare("x", passive=True)
        receives(channel, got, 5)
        channel.basic_ack(6, multiple=True)
        receives(channel, got, 10)


def test_a_reader_keeps_the_prefetch_that_it_had_of_its_channel():
    with led_by_a() as cluster:
        channel, got = channel_at(cluster.nodes["c"]), []
        channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        channel.basic_qos(prefetch_count=3, global_qos=True)
        channel.basic_consume("s", lambda *delivery: got.append(delivery))
        channel.basic_qos(prefetch_count=0, global_qos=True)
        lead(cluster, "b")
        fill(channel, "s", 5)
        receives(channel, got, 3)


def test_a_leader_with_little_credit_delivers_through_nodes_with_more():
    with led_by_a("a", WARREN_MEMORY__CONNECTION_DELIVERY_CREDIT="8KiB") as cluster:
        channel, got = channel_at(cluster.nodes["c"]), []
        channel.queue_declare("q", durable=True)
        channel.basic_consume("q", lambda *delivery: got.append(delivery), auto_ack=True)
        fill(channel, "q", 100, 1000)
        receives(channel, got, 100)


def test_each_node_has_its_own_connections_and_channels():
    with led_by_a(WARREN_LIMITS__CONNECTIONS="2", WARREN_LIMITS__CHANNELS_PER_NODE="2") as cluster:
        channels = [channel_at(cluster.nodes[name]) for name in "abbcc"]
        eventually(lambda: [check(node, "below-node-connection-limit") for node in cluster.running()], [200, 503, 503])
        with pytest.raises(pika.exceptions.AMQPConnectionError, match=r"node connection limit \(2\)"):
            connect(cluster.nodes["b"].amqp)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="channels opened on node 'rabbit@c'"):
            channels[-1].connection.channel().queue_declare("any", passive=True)


def test_a_transaction_is_refused_before_it_blocks_everybody():
    with led_by_a(WARREN_MEMORY__HIGH_WATERMARK="200MiB") as cluster:
        parameters = pika.ConnectionParameters(port=cluster.nodes["a"].amqp, blocked_connection_timeout=10)
        channel = pika.BlockingConnection(parameters).channel()
        channel.tx_select()
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="506.*all transactions together"):
            for _ in range(50):
                fill(channel, "any", 440, 4000)
                channel.queue_declare("any", passive=True)


def test_a_large_transaction_stays_open_although_small_ones_come_back_before_it():
    def begin(node: str, count: int):
        channel = connect(cluster.nodes[node].amqp).channel()
        channel.tx_select()
        fill(channel, "any", count, 100_000)
        channel.queue_declare("any", passive=True)
        return channel

    with led_by_a(WARREN_MEMORY__HIGH_WATERMARK="400MiB") as cluster:
        large = begin("b", 200)
        _small = [begin("bc"[number % 2], 9) for number in range(110)]
        cluster.nodes["a"].end()
        large.tx_commit()
        assert large.queue_declare("any", passive=True).method.message_count == 200
        # The next one is new.
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="506.*all transactions together"):
            fill(large, "any", 200, 100_000)
            large.tx_commit()


@pytest.mark.parametrize("commits, each", [(1, 10_000), (1000, 1)])
def test_what_is_held_is_read_once_however_many_priorities_it_has(commits: int, each: int):
    """Transactions, as it depends on the machine how many writes other publishes come to, and each takes a block."""

    def read_bytes() -> int:
        return int(pathlib.Path(f"/proc/{cluster.nodes['b'].process.pid}/io").read_text().split()[1])

    with led_by_a() as cluster:
        channel, got = connect(cluster.nodes["c"].amqp).channel(), []
        channel.queue_declare("q", durable=True, arguments={"x-max-priority": 250})
        publisher = connect(cluster.nodes["a"].amqp).channel()
        publisher.tx_select()
        for number in range(commits * each):
            publisher.basic_publish("", "q", b"", pika.BasicProperties(delivery_mode=2, priority=number % 250))
            if (number + 1) % each == 0:
                publisher.tx_commit()
        channel.basic_consume("q", lambda *delivery: got.append(delivery))
        receives(channel, got, commits * each)
        before = read_bytes()
        lead(cluster, "b")
        assert channel.queue_declare("q", passive=True).method.message_count == 0
        # They take one megabyte, or a few in their blocks.
        assert read_bytes() - before < 20 << 20
