"""Messages that are not persistent outlive the node that leads, at least those that were confirmed: their clients stay, and nothing would tell them of a gap."""

import base64
import contextlib
import json
import random
import signal
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from nodes import Cluster, Node, scrape
from test_clients_stay import followers
from test_joining import does
from test_operation import ctl, eventually
from traffic import PERSISTENT, connect

PUBLISHERS = 12


def ask(node: Node, method: str, path: str, body: dict) -> bytes:
    headers = {"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://127.0.0.1:{node.http}/api/{path}", json.dumps(body).encode(), headers, method=method)
    with urllib.request.urlopen(request, timeout=10) as answer:
        return answer.read()


def take_all(channel, queue: str) -> list[bytes]:
    return list(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


@contextlib.contextmanager
def replicating(*values: str):
    """A cluster whose nodes have these values of cluster.replicate_transient."""
    with Cluster(begins=False) as cluster:
        for node, value in zip(cluster.nodes.values(), values, strict=True):
            node.options = ["--set", f"cluster.replicate_transient={value}"]
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        yield cluster


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_what_is_ready_held_or_dead_is_still_there(number):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), followers(cluster)[0]
        channel = connect(node.amqp).channel()
        channel.confirm_delivery()
        ask(node, "PUT", "queues/%2F/letters", {"durable": False})
        channel.queue_declare("durable letters", durable=True)
        for queue in ("letters", "durable letters"):
            channel.queue_bind(queue, "amq.fanout")
        channel.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
        channel.connection.channel().basic_publish("", "letters", b"not confirmed")
        eventually(lambda: channel.queue_declare("letters", passive=True).method.message_count, 1)
        for body in (b"acknowledged", b"rejected", b"held", b"given back", b"persistent", b"ready"):
            channel.basic_publish("", "work", body, PERSISTENT if body == b"persistent" else None)
        acknowledged, rejected, held, given_back = (channel.basic_get("work")[0].delivery_tag for _ in range(4))
        channel.basic_ack(acknowledged)
        channel.basic_reject(rejected, requeue=False)
        (transaction := channel.connection.channel()).tx_select()
        transaction.basic_publish("", "work", b"committed")
        transaction.tx_commit()
        for queue, count in ("letters", 2), ("durable letters", 1):
            eventually(lambda: channel.queue_declare(queue, passive=True).method.message_count, count)
        leader.end(number)
        channel.basic_ack(held)
        channel.basic_reject(given_back)
        assert take_all(channel, "work") == [b"given back", b"persistent", b"ready", b"committed"]
        # The rejection itself may not have been in the log yet.
        assert take_all(channel, "letters")[:2] == [b"not confirmed", b"rejected"]
        assert channel.basic_get("durable letters")[1].delivery_mode is None


def test_what_goes_straight_to_a_consumer_comes_once_when_the_leader_is_stopped():
    """Its confirm waits for the log, as another queue keeps it."""
    with replicating("none", "none", "none") as cluster, ThreadPoolExecutor(PUBLISHERS) as beside:
        a, b, node = cluster.nodes.values()
        channel, got, is_over = connect(node.amqp).channel(), [], threading.Event()
        for queue, kind in ("straight", "classic"), ("kept", "quorum"):
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
            channel.queue_bind(queue, "amq.fanout")
        channel.basic_consume("straight", lambda *delivery: got.append(delivery[3]), auto_ack=True)

        def publish(name: int) -> list[bytes]:
            (own := connect(node.amqp).channel()).confirm_delivery()
            sent = []
            while not is_over.wait(random.uniform(0, 0.03)):
                sent.append(f"{name} {len(sent)}".encode())
                own.basic_publish("amq.fanout", "", sent[-1])
            return sent

        publishers = [beside.submit(publish, name) for name in range(PUBLISHERS)]
        try:
            for leader in a, b, a:
                if cluster.leader() is not leader:
                    does(leader, "transfer_leadership", "kept", f"rabbit@{leader.name}", "--all-queues")
                channel.connection.sleep(0.5)
                leader.end(signal.SIGTERM)
                cluster.start(leader.name)
                cluster.wait_for_voters(3)
        finally:
            is_over.set()
        sent = [body for publisher in publishers for body in publisher.result()]
        eventually(lambda: channel.connection.sleep(0.1) or len(set(got)), len(sent))
        assert sorted(got) == sorted(sent)


def test_the_node_that_leads_says_which_are_replicated():
    """Each takes over those that are there, and ends them for good."""
    with replicating("all", "none", "confirmed") as cluster:
        a, b, c = cluster.nodes.values()
        with connect(c.amqp) as connection:
            connection.channel().queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
            connection.channel().queue_declare("work", durable=True)
        assert cluster.leader() is a
        for leader, heir in (a, b), (b, c), (c, a):
            # With an end of its own: otherwise its node would say again what it has settled.
            with connect(c.amqp) as connection:
                plain, confirming = connection.channel(), connection.channel()
                confirming.confirm_delivery()
                if leader is a:
                    plain.basic_publish("", "work", b"taken")
                elif leader is b:
                    assert plain.basic_get("work", auto_ack=True)[2] == b"taken"
                plain.basic_publish("", "work", f"{leader.name} plain".encode())
                confirming.basic_publish("", "work", f"{leader.name} confirmed".encode())
            does(heir, "transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues")
        assert take_all(connect(c.amqp).channel(), "work") == [b"a plain", b"a confirmed", b"c confirmed"]


def test_what_a_deep_queue_has_put_on_the_disk_is_delivered_once_whoever_leads():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, (restarted, node) = cluster.leader(), followers(cluster)
        with connect(node.amqp) as connection:
            (channel := connection.channel()).queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
            channel.queue_declare("deep", durable=True)
            for number in range(300):
                channel.basic_publish("", "deep", str(number).encode().ljust(100_000))
        restarted.end(signal.SIGTERM)
        cluster.start(restarted.name)
        cluster.wait_for_voters(3)
        rounds = []
        for heir in restarted, node, leader:
            eventually(lambda: ctl(heir, "transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues").returncode, 0)
            with connect(node.amqp) as connection:
                rounds.append([int(body) for body in take_all(connection.channel(), "deep")])
        assert rounds[1:] == [[], []]
        assert rounds[0] and rounds[0] == list(range(rounds[0][0], 300))


def test_what_the_broker_passes_on_by_itself_stays_as_safe_as_it_was():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = followers(cluster)[0]
        channel = connect(node.amqp).channel()
        for queue in ("letters", "replayed", "moved"):
            channel.queue_declare(queue, durable=True)
        quorum = {"x-queue-type": "quorum", "x-overflow": "reject-publish", "x-dead-letter-strategy": "at-least-once"}
        for queue in ("dying", "parked"):
            channel.queue_declare(queue, durable=True, arguments=quorum | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "letters"})
            channel.basic_publish("", queue, b"m")
            eventually(lambda: channel.queue_declare(queue, passive=True).method.message_count, 1)
        channel.basic_reject(channel.basic_get("dying")[0].delivery_tag, requeue=False)
        ask(node, "POST", "queues/%2F/parked/redrive", {"to": {"queue": "moved"}})
        channel.confirm_delivery()
        channel.exchange_declare("history", "x-recent-history", durable=True)
        channel.basic_publish("history", "", b"m")
        channel.queue_bind("replayed", "history")

        def counts() -> list[int]:
            return [channel.queue_declare(queue, passive=True).method.message_count for queue in ("letters", "replayed", "moved")]

        eventually(counts, [1, 1, 1])
        does(node, "transfer_leadership", "dying", f"rabbit@{node.name}", "--all-queues")
        assert counts() == [1, 1, 1]


def test_a_message_for_queues_that_promote_it_and_others_is_not_written_for_each():
    with Cluster("a", begins=False) as cluster:
        (node,) = cluster.nodes.values()
        node.options = ["--set", "queues.shards=1", "--set", "storage.memory_budget=1MiB"]
        cluster.start("a")
        channel = connect(cluster.leader().amqp).channel()
        for number in range(100):
            channel.queue_declare(f"q{number}", durable=number % 2 == 0, exclusive=number % 2 == 1)
            channel.queue_bind(f"q{number}", "amq.fanout")
        for _ in range(3):
            channel.basic_publish("amq.fanout", "", bytes(1 << 19))
        # It is answered behind them.
        channel.queue_declare("last", durable=True)
        assert scrape(node)["rabbitmq_io_write_bytes_total"] < 20 << 20
        assert [len(take_all(channel, queue)) for queue in ("q98", "q99")] == [3, 3]
