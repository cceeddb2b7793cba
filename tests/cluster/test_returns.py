"""Messages that come back by no fault of theirs are not dropped for it; those that fail are counted once, whoever leads."""

import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

from nodes import Cluster, scrape
from test_budgets import QUORUM, fill, lead, led_by_a, receives
from test_joining import does
from test_operation import eventually
from test_replays import count
from test_slips import start_alone
from test_standing_in import channel_at
from traffic import connect

MANY = 10_000
JITTER = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 3000, "x-delayed-retry-jitter": True}
WRITTEN = "rabbitmq_io_write_bytes_total"


def consumer(node, queue: str = "q"):
    channel, got = channel_at(node), []
    channel.basic_consume(queue, lambda *delivery: got.append(delivery))
    return channel, got


def held_at(node):
    """A message that is gone with its first failure, and the channel that has it."""
    channel = channel_at(node)
    channel.queue_declare("q", durable=True, arguments={**QUORUM, "x-delivery-limit": 0})
    fill(channel, "q", 1)
    assert channel.basic_get("q")[0]
    return channel


def test_stops_and_operators_fail_no_delivery():
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        held = [held_at(b)]
        does(a, "close_all_connections", "why")
        eventually(lambda: count(channel_at(c), "q"), 1)
        for number, node in enumerate((b, a), 2):
            held.append(held_at(node))
            node.end(signal.SIGTERM)
            cluster.start(node.name)
            cluster.wait_for_voters(3)
            eventually(lambda: count(channel_at(c), "q"), number)


def test_the_stop_of_a_broker_that_is_alone_fails_no_delivery():
    with Cluster("a", begins=False) as cluster:
        start_alone(node := cluster.nodes["a"])
        _held = held_at(node)
        node.end(signal.SIGTERM)
        start_alone(node)
        assert count(channel_at(node), "q") == 1


@pytest.mark.parametrize("rules", [{}, JITTER], ids=["ready", "delayed"])
def test_many_that_come_back_at_once_are_a_small_write_and_keep_their_counts(rules: dict):
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        publisher = connect(a.amqp).channel()
        publisher.queue_declare("q", durable=True, arguments=QUORUM | rules)
        fill(publisher, "q", MANY)
        channel, got = consumer(b)
        receives(channel, got, MANY)
        before = scrape(a)[WRITTEN]
        channel.connection.close()
        assert count(publisher, "q") == MANY or rules
        assert 0 < scrape(a)[WRITTEN] - before < 20 * MANY
        a.end()
        channel, got = consumer(c)
        receives(channel, got, MANY)
        assert {properties.headers["x-delivery-count"] for _, _, properties, _ in got} == {1}


@pytest.mark.parametrize("rules", [{}, {"x-message-ttl": 600_000}], ids=["lasting", "expiring"])
def test_delayed_messages_on_the_disk_are_ready_at_their_time(rules: dict):
    rules |= {"x-delayed-retry-type": "all", "x-delayed-retry-min": 6000, "x-max-length": 1000}
    with led_by_a() as cluster:
        a, b, _ = cluster.nodes.values()
        publisher = channel_at(b)
        publisher.queue_declare("q", durable=True, arguments=QUORUM | rules)
        fill(publisher, "q", 1000, 4000)
        channel, got = consumer(b)
        receives(channel, got, 1000)
        channel.connection.close()
        a.end()
        eventually(lambda: count(publisher, "q"), 1000)
        fill(publisher, "q", 600)
        getter = channel_at(b)
        assert [len(getter.basic_get("q", auto_ack=True)[2]) for _ in range(1000)] == [4000] * 400 + [1] * 600


@pytest.mark.parametrize("is_heard", [False, True])
def test_a_failure_in_the_last_moment_of_a_leader_counts_once(is_heard: bool):
    rules = {
        "first": {},
        "third": {},
        "transaction": {},
        "delayed": {"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000},
        "limited": {"x-delivery-limit": 0},
    }
    with led_by_a() as cluster:
        channel = channel_at(cluster.nodes["c"])
        transaction = connect(cluster.nodes["c"].amqp).channel()
        transaction.tx_select()
        for name, arguments in rules.items():
            channel.queue_declare(name, durable=True, arguments={**QUORUM, **arguments})
            fill(channel, name, 1)
        for _ in range(2):
            channel.basic_reject(channel.basic_get("third")[0].delivery_tag)
        transaction.basic_reject(transaction.basic_get("transaction")[0].delivery_tag)
        held = [channel.basic_get(name)[0].delivery_tag for name in rules if name != "transaction"]
        if not is_heard:
            cluster.nodes["a"].freeze()
        for tag in held:
            channel.basic_reject(tag)
        transaction.tx_commit()
        if is_heard:
            # Behind the rejections in the log, and its node does not know that.
            fill(channel, "any", 1)
        cluster.nodes["a"].end()
        found = {name: channel.basic_get(name)[1] for name in rules}
        counts = {name: it and (it.headers["x-acquired-count"], it.headers.get("x-delivery-count")) for name, it in found.items()}
        assert counts == {"first": (1, 1), "third": (3, 3), "transaction": (1, 1), "delayed": None, "limited": None}


def test_a_recover_in_the_last_moment_of_a_leader_delivers_once():
    def recover(node, queue: str) -> None:
        channel_at(node).queue_declare(queue, durable=True, arguments=QUORUM)
        channel, got = consumer(node, queue)
        fill(channel, queue, 1)
        for deliveries in itertools.count(1):
            until = time.monotonic() + 20
            while len(got) < deliveries and time.monotonic() < until:
                channel.connection.process_data_events(0.1)
            channel.connection.sleep(0.01)
            assert len(got) == deliveries
            if moves.done():
                break
            channel.basic_recover(requeue=True)
        channel.basic_ack(got[-1][1].delivery_tag)
        assert count(channel, queue) == 0

    with led_by_a() as cluster, ThreadPoolExecutor(7) as pool:
        moves = pool.submit(lambda: [time.sleep(0.3) or lead(cluster, name) for name in "bca" * 3])
        list(pool.map(recover, [*cluster.running()] * 2, "123456"))
        moves.result()


def test_a_rejection_that_came_too_late_counts_for_no_later_leader():
    with led_by_a() as cluster:
        channel = channel_at(cluster.nodes["c"])
        channel.queue_declare("q", durable=True, arguments={**QUORUM, "x-delivery-limit": 0, "x-consumer-timeout": 1000})
        fill(channel, "q", 1)
        slow, got = consumer(cluster.nodes["c"])
        receives(slow, got, 1)
        eventually(lambda: slow.connection.sleep(0.1) or slow.consumer_tags, [])
        cluster.nodes["a"].freeze()
        slow.basic_reject(got[0][1].delivery_tag)
        assert count(slow, "q") == 1


def test_consumers_take_what_comes_back_before_a_limit_does():
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        channel_at(c).queue_declare("q", durable=True, arguments={**QUORUM, "x-max-length": 3})
        first, got = consumer(b)
        fill(first, "q", 10)
        receives(first, got, 10)
        first.basic_nack(multiple=True)
        receives(first, got, 20)
        second = consumer(a)
        first.close()
        receives(*second, 10)
        third = consumer(c)
        a.end()
        receives(*third, 10)


@pytest.mark.parametrize("loss", ["its connection", "its node", "the leader"])
def test_they_do_however_much_it_is(loss: str):
    """It is far more than their credit, and after a change of the leader it has to be read first."""
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        channel_at(c).queue_declare("q", durable=True, arguments={**QUORUM, "x-max-length": 3})
        home = a if loss == "the leader" else b
        first, got = consumer(home)
        for sent in range(100):
            fill(first, "q", 1, 300_000)
            while len(got) <= sent:
                first.connection.process_data_events(1)
        second = consumer(c)
        first.connection.close() if loss == "its connection" else home.end()
        receives(*second, 100)


def test_nobody_claims_what_was_taken_from_it_long_ago():
    with led_by_a() as cluster:
        late, ended = channel_at(cluster.nodes["c"]), []
        fill(late, "any", 1)
        late.add_on_cancel_callback(ended.append)
        # More than a connection tells apart.
        for number in range(1030):
            late.basic_consume("any", lambda *_: None, arguments={"x-consumer-timeout": 1})
            while len(ended) <= number:
                late.connection.process_data_events(1)
        channel, got = consumer(cluster.nodes["c"], "any")
        receives(channel, got, 1)
        lead(cluster, "b")
        assert count(channel, "any") == 0


@pytest.fixture(scope="module")
def node():
    with Cluster("a", begins=False) as cluster:
        start_alone(cluster.nodes["a"])
        yield cluster.nodes["a"]


REFUSING = {**QUORUM, "x-overflow": "reject-publish"}


def dying_into(queue: str) -> dict:
    return {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def test_a_full_quorum_queue_takes_what_comes_back_from_a_wait(node):
    channel = channel_at(node)
    channel.queue_declare("work", durable=True, arguments={**REFUSING, "x-max-length": 2})
    channel.queue_declare("wait", durable=True, arguments=dying_into("work"))
    fill(channel, "wait", 8)
    eventually(lambda: count(channel, "work"), 8)
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "work", b"", pika.BasicProperties(headers={"BCC": ["other"]}))


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_a_letter_that_never_fits_holds_up_no_other(node, kind: str):
    channel, surely = channel_at(node), {**REFUSING, "x-dead-letter-strategy": "at-least-once"}
    channel.queue_declare(kind, durable=True, arguments={**REFUSING, "x-queue-type": kind, "x-max-length-bytes": 1000})
    channel.queue_declare(f"to {kind}", durable=True, arguments=surely | dying_into(kind))
    for size in (1001, 1, 1):
        fill(channel, f"to {kind}", 1, size)
    receives(*consumer(node, kind), 3)


def test_a_quorum_queue_without_room_passes_messages_to_its_consumer(node):
    channel_at(node).queue_declare("none", durable=True, arguments={**REFUSING, "x-max-length": 0})
    channel, got = consumer(node, "none")
    channel.basic_publish("", "none", b"", pika.BasicProperties(headers={"x-delivery-count": 7}))
    receives(channel, got, 1)
    channel.basic_nack(1)
    receives(channel, got, 2)
    assert got[1][2].headers == {"x-delivery-count": 7, "x-acquired-count": 1}


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_what_a_dead_leader_gives_back_to_a_full_queue_is_dropped_without_a_client(kind: str):
    with led_by_a() as cluster:
        a, b, _ = cluster.nodes.values()
        channel = channel_at(a)
        channel.queue_declare("dead", durable=True)
        arguments = {"x-queue-type": kind, "x-max-length": 10, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare("q", durable=True, arguments=arguments)
        for _ in range(40):
            fill(channel, "q", 1)
            assert channel.basic_get("q")[0]
        fill(channel, "q", 10)
        a.end()
        cluster.leader()
        eventually(lambda: count(channel_at(b), "dead"), 40)
