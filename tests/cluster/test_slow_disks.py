"""Disks that take seconds for a sync, or for ever."""

import contextlib
import os
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from pika.exceptions import ConnectionClosedByBroker

from nodes import BINARY, Cluster, Node, fetch, scrape
from test_cluster import patiently
from test_disks import body, with_small_files
from test_operation import check, ctl, eventually, one_that
from traffic import PERSISTENT, connect

FOR_EVER = 120
WAIT = "rabbitmq_cluster_commit_wait_seconds"


@pytest.fixture
def cluster():
    with with_small_files() as cluster:
        for name, node in cluster.nodes.items():
            node.environment |= {"LD_PRELOAD": fetch("slow-disk"), "SLOW_DISK": str(node.data.with_suffix(".slow"))}
            cluster.start(name)
        cluster.wait_for_voters(3)
        yield cluster


@contextlib.contextmanager
def slow(node: Node, seconds: float, paths: str = "/"):
    (order := node.data.with_suffix(".slow")).write_text(f"{int(seconds * 1000)} {paths}")
    try:
        yield
    finally:
        order.unlink()


def test_one_is_elected_although_that_takes_a_slow_disk(cluster: Cluster):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    with slow(follower, 1.5):
        leader.end()
        cluster.leader(60)


def test_a_leader_that_stops_does_not_wait_for_its_charts(cluster: Cluster):
    leader = cluster.leader()
    with slow(leader, FOR_EVER, "history"), pytest.raises(ConnectionClosedByBroker, match="320"):
        connection = connect(leader.amqp)
        leader.signal(signal.SIGTERM)
        connection.sleep(20)


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_a_configuration_that_takes_long_to_read_holds_up_nobody(part):
    with Cluster(begins=False) as cluster:
        for name, node in cluster.nodes.items():
            node.data.with_suffix(".toml").touch()
            node.options = ["--config", node.data.with_suffix(".toml")]
            cluster.start(name)
        cluster.wait_for_voters(3)
        node, leader = one_that(cluster, part), cluster.leader()
        (channel := connect(node.amqp).channel()).confirm_delivery()
        channel.queue_declare("q", durable=True)
        (file := node.data.with_suffix(".toml")).unlink()
        os.mkfifo(file)
        node.signal(signal.SIGHUP)
        with open(file, "w") as pipe:
            time.sleep(3)
            assert not any("nothing is heard" in cluster.says(name) for name in "abc")
            # No majority is without it.
            next(other for other in cluster.running() if other not in (node, leader)).end()
            channel.basic_publish("", "q", b"meanwhile", PERSISTENT)
            pipe.write("[limits]\nvhosts = 7\n")
        eventually(lambda: 'key="limits.vhosts"' in cluster.says(node.name), True)


def test_nobody_counts_on_a_node_that_follows_while_its_disk_hangs(cluster: Cluster):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    with slow(follower, FOR_EVER), connect(follower.amqp) as connection:
        connection.channel().queue_declare("before", durable=True)
        eventually(lambda: check(leader, "node-is-quorum-critical"), 503, seconds=40)
        assert f"rabbit@{follower.name} is waiting for its disk" in ctl(leader, "check_if_node_is_quorum_critical").stderr
        connection.channel().queue_declare("meanwhile", durable=True)
    eventually(lambda: check(leader, "node-is-quorum-critical"), 200)


def test_a_leader_says_for_whom_its_confirms_wait(cluster: Cluster):
    leader = cluster.leader()
    gone, needed = [node for node in cluster.running() if node is not leader]
    with connect(leader.amqp) as connection:
        channel = connection.channel()
        channel.queue_declare("waits", durable=True)
        gone.end()
        assert scrape(leader)[WAIT] < 3
        with slow(needed, FOR_EVER):
            channel.basic_publish("", "waits", b"", PERSISTENT)
            eventually(lambda: scrape(leader)[WAIT] > 5, True, seconds=30)
            assert scrape(needed)[WAIT] == 0
        eventually(lambda: scrape(leader)[WAIT], 0)
    [told] = [line for line in cluster.says(leader.name).splitlines() if "nothing is confirmed" in line]
    assert f"rabbit@{gone.name} is away" in told
    eventually(lambda: "messages are confirmed again" in cluster.says(leader.name), True)


@contextlib.contextmanager
def publishing(node: Node):
    """A client that waits for each confirm, and gets them all."""
    is_over = threading.Event()

    def publish() -> None:
        sent = 0
        while not is_over.wait(0.05):
            channel.basic_publish("", "steady", b"", PERSISTENT)
            sent += 1
        assert channel.queue_declare("steady", passive=True).method.message_count == sent

    with connect(node.amqp) as connection, ThreadPoolExecutor() as pool:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("steady", durable=True)
        publisher = pool.submit(publish)
        try:
            yield
        finally:
            is_over.set()
        publisher.result()


def test_a_leader_says_that_its_confirms_wait_for_its_own_disk(cluster: Cluster):
    leader = cluster.leader()
    with publishing(one_that(cluster, "follows")), slow(leader, FOR_EVER):
        eventually(lambda: scrape(leader)[WAIT] > 5, True, seconds=14)
    assert "has been waiting for its own disk" in cluster.says(leader.name)


def test_a_leader_whose_disk_takes_seconds_gives_way(cluster: Cluster):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    with publishing(follower), slow(leader, 4):
        eventually(lambda: cluster.leader(60) is leader, False, seconds=90)
    assert "syncs take seconds here" in cluster.says(leader.name)


def test_a_leader_stays_while_another_disk_is_as_slow(cluster: Cluster):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    with publishing(follower), slow(leader, 2), slow(follower, 2):
        eventually(lambda: all("the disk is slow" in cluster.says(node.name) for node in (leader, follower)), True, seconds=60)
        time.sleep(3)
    assert cluster.leader() is leader and "another node is to lead" not in cluster.says(leader.name)


def test_a_leader_stays_while_the_other_disks_are_hardly_better(cluster: Cluster):
    leader = cluster.leader()
    one, other = (node for node in cluster.running() if node is not leader)
    with publishing(one), slow(leader, 1.5), slow(one, 0.8), slow(other, 0.8):
        eventually(lambda: "the disk is slow" in cluster.says(leader.name), True, seconds=60)
        time.sleep(2)
    assert "another node is to lead" not in cluster.says(leader.name)


def test_another_node_leads_when_a_flush_hangs(cluster: Cluster):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    with connect(follower.amqp) as connection, slow(leader, FOR_EVER, "/segments/"):
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("many", durable=True)
        for number in range(60):
            channel.basic_publish("", "many", body(number), PERSISTENT)
    cluster.wait_for_voters(3, seconds=40)
    with patiently(leader) as connection:
        assert connection.channel().queue_declare("many", passive=True).method.message_count == 60


def test_the_log_is_written_less_often_on_disks_with_a_quota():
    with Cluster(begins=False) as cluster:
        for name, node in cluster.nodes.items():
            node.environment = {"LD_PRELOAD": fetch("slow-disk"), "SYNC_QUOTA": "40"}
            cluster.start(name)
        cluster.wait_for_voters(3)
        leader, runs = cluster.leader(), []

        def is_delayed() -> bool:
            load = "--persistent --confirms 1000 --rate 2000 --messages 4000 --consumers 0 --keep --name q".split()
            command = [BINARY, "perf", "--uri", f"amqp://guest:guest@{leader.host}:{leader.amqp}", *load]
            runs.append(subprocess.run(command, check=True, capture_output=True, timeout=60))
            return "seem to be throttled" in cluster.says(leader.name)

        eventually(is_delayed, True, seconds=100)
        leader.end()
        with connect(cluster.leader().amqp) as connection:
            assert connection.channel().queue_declare("q-0", passive=True).method.message_count == 4000 * len(runs)


@pytest.mark.parametrize("disk", ["kept", "lost"])
def test_a_node_is_not_ready_before_it_has_caught_up(cluster: Cluster, disk: str):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    follower.end()
    if disk == "lost":
        shutil.rmtree(follower.data)
    with connect(leader.amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("many", durable=True)
        for number in range(200):
            channel.basic_publish("", "many", body(number), PERSISTENT)
    with slow(follower, 0.5, "/segments/"):
        cluster.start(follower.name)
        eventually(lambda: check(follower, "ready-to-serve-clients"), 200, seconds=60)
        # Longer than it takes one that lacks nothing.
        time.sleep(3)
        assert [check(node, "ready-to-serve-clients?caught_up=true") for node in (leader, follower)] == [200, 503]
        assert scrape(follower)[f'rabbitmq_cluster_node_entries_behind{{node="rabbit@{follower.name}"}}'] > 0
        assert ctl(follower, "check_if_new_quorum_queue_replicas_have_finished_initial_sync").returncode != 0
    eventually(lambda: check(follower, "ready-to-serve-clients?caught_up=true"), 200, seconds=60)


def test_a_node_that_is_being_filled_is_not_said_to_be_forgotten(cluster: Cluster):
    """Whoever leads would take it in again, as it has nothing."""
    leader, node = cluster.leader(), one_that(cluster, "follows")
    channel = connect(leader.amqp).channel()
    channel.queue_declare("q", durable=True)
    for _ in range(600):
        channel.basic_publish("", "q", bytes(100_000), PERSISTENT)
    channel.close()
    node.end()
    shutil.rmtree(node.data)
    forget = ("forget_cluster_node", f"rabbit@{node.name}")
    with slow(node, 0.8, "/wal/"):
        cluster.start(node.name)
        eventually(lambda: cluster.parts().get(node.name), "learner")
        eventually(lambda: ctl(node, "stop_app").returncode, 0)
        told = ctl(leader, *forget)
        assert told.returncode != 0 and "is still being filled" in told.stderr, told
    cluster.wait_for_voters(3)
    assert ctl(cluster.leader(), *forget).returncode == 0
