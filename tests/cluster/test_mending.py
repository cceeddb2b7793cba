"""Whoever meets damage first while a node runs, the node keeps its data: a new leader, a reader, the end of a file, a scrub."""

import signal
import time

import pytest

from nodes import Cluster, get, send
from test_budgets import lead, led_by_a
from test_disks import (
    all_of, body, count_stream, in_the_wal, is_well, metric, spoil, spoil_the_first_of_the_stream, verify, wal_with, with_small_files,
    write_stream)  # fmt: skip
from test_operation import ctl, eventually
from test_standing_in import channel_at
from traffic import PERSISTENT, connect


def is_mended_in_place(cluster: Cluster) -> None:
    eventually(lambda: [verify(node).returncode for node in cluster.running()], [0] * len(cluster.running()), seconds=45)
    assert not [name for name in cluster.nodes if "begins anew" in cluster.says(name) or "anew from" in cluster.says(name)]


@pytest.mark.parametrize("together", [False, True])
def test_a_new_leader_gets_what_is_damaged_in_its_wal_from_the_one_node_that_is_left(together):
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        bodies = in_the_wal([a, b, c], together)
        # So that all know the last of them to be committed.
        channel_at(a).queue_declare("later", durable=True)
        for node, one in (b, bodies[10]), (c, bodies[20]):
            spoil(wal_with(node, one), one)
        a.end()
        assert all_of(cluster.leader()) == bodies
        is_mended_in_place(cluster)


def test_a_new_leader_loses_only_what_is_damaged_in_the_wal_of_all():
    with led_by_a() as cluster:
        bodies = in_the_wal(cluster.running(), together=True)
        for node in cluster.running():
            spoil(wal_with(node, bodies[10]), bodies[10])
        lead(cluster, "b")
        assert all_of(cluster.leader()) == bodies[:10] + bodies[11:]
        assert metric(cluster.leader(), "log_lost_entries_total") == "1"
        eventually(lambda: "what none of them has is lost" in cluster.says("b"), True)
        is_mended_in_place(cluster)
        assert "nothing is lost" not in cluster.says("b")


def test_readers_of_a_stream_meet_damage_in_the_wal_of_the_nodes_that_follow():
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        bodies = [b"the message %03d" % number for number in range(60)]
        channel = channel_at(a)
        channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        for one in bodies:
            channel.basic_publish("", "s", one)
        # The next one has none of it in memory.
        lead(cluster, "b")
        for node, one in (a, bodies[10]), (c, bodies[20]):
            eventually(lambda: bool(wal_with(node, bodies[-1])), True)
            spoil(wal_with(node, one), one)
        for node in a, c:
            assert count_stream(node) == 60
            eventually(lambda: metric(node, "log_repaired_entries_total"), "1")
        is_mended_in_place(cluster)


def test_damaged_wal_files_end_while_the_node_with_the_good_copy_is_away():
    with with_small_files("abcde") as cluster:
        for name in cluster.nodes:
            cluster.start(name)
        cluster.wait_for_voters(5)
        leader = cluster.leader()
        bodies = in_the_wal(cluster.running())
        away = next(node for node in cluster.running() if node is not leader)
        away.end(signal.SIGTERM)
        for node in cluster.running():
            spoil(wal_with(node, bodies[10]), bodies[10])
        channel = connect(leader.amqp).channel()
        channel.queue_declare("more", durable=True)
        for number in range(6):
            channel.basic_publish("", "more", body(number), PERSISTENT)
        eventually(lambda: "no other node has given that yet" in cluster.says(leader.name), True)
        # Longer than a leader waits before it lets another one lead.
        time.sleep(4)
        cluster.start(away.name)
        is_mended_in_place(cluster)
        assert cluster.leader() is leader and all_of(leader) == bodies


def test_a_scrub_of_the_only_voter_calls_nothing_of_a_stream_lost_while_the_other_node_is_away():
    with with_small_files("ab") as cluster:
        for name in cluster.nodes:
            cluster.start(name)
        eventually(lambda: sorted(cluster.parts().values()), ["leader", "learner"])
        voter = cluster.leader()
        (other,) = (node for node in cluster.running() if node is not voter)
        write_stream(voter)
        eventually(lambda: any(other.data.glob("streams/*/1-*")), True)
        other.end(signal.SIGTERM)
        spoil_the_first_of_the_stream(voter)
        done = verify(voter)
        assert done.returncode == 1 and "cannot be read" in done.stderr and "none of them has" not in done.stderr, done
        cluster.start(other.name)
        eventually(lambda: [metric(voter, f"log_{name}_entries_total") for name in ("repaired", "lost")], ["1", "0"], seconds=45)


def test_a_former_leader_is_repaired_although_a_write_of_its_own_was_taken_back():
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        bodies = in_the_wal([a, b, c])
        channel = connect(a.amqp).channel()
        for node in b, c:
            node.freeze()
        channel.basic_publish("", "q", b"taken back", PERSISTENT)
        eventually(lambda: bool(wal_with(a, b"taken back")), True)
        # Its process stays: a start would flush the file.
        a.freeze()
        frozen, a.process = a.process, None
        try:
            for node in b, c:
                node.end()
            for name in "bc":
                cluster.start(name)
            cluster.leader()
        finally:
            a.process = frozen
        a.signal(signal.SIGCONT)
        eventually(lambda: is_well(cluster), True)
        spoil(wal_with(a, bodies[10]), bodies[10])
        done = verify(a)
        assert done.returncode == 1 and "not all" not in done.stderr, done
        assert "records cannot be read" in done.stderr and "lost" not in done.stderr, done
        is_mended_in_place(cluster)
        lead(cluster, "a")
        # Its client's node may have sent that one again.
        assert all_of(a) in (bodies, [*bodies, b"taken back"])


@pytest.mark.parametrize(("queues", "size"), [(70, 1_000_000), (1100, 100)])
def test_the_nodes_that_are_left_give_each_other_messages_of_many_queues(queues, size):
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        channel = connect(a.amqp).channel()
        for name in ["q", *map(str, range(queues - 1))]:
            channel.queue_declare(name, durable=True)
            channel.queue_bind(name, "amq.fanout")
        channel.confirm_delivery()
        bodies = [(b"the message %d" % number).ljust(size) for number in range(2)]
        for one in bodies:
            channel.basic_publish("amq.fanout", "", one, PERSISTENT)
        channel.queue_declare("later", durable=True)
        for node, one in zip((b, c), bodies, strict=True):
            eventually(lambda: bool(wal_with(node, bodies[-1])), True)
            spoil(wal_with(node, one), one)
        a.end()
        assert all_of(cluster.leader()) == bodies
        is_mended_in_place(cluster)


def test_the_lead_is_not_given_to_a_node_that_waits_for_a_repair():
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        bodies = in_the_wal([a, b, c])
        c.end()
        for node in a, b:
            spoil(wal_with(node, bodies[10]), bodies[10])
        assert "not all of that is written anew yet" in verify(b).stderr
        status, text = send(a, "POST", "nodes/rabbit@b/lead")
        assert status >= 400 and "waits for the repair of a damaged file" in text, (status, text)
        assert "under maintenance, but no other one" in ctl(a, "drain").stderr
        assert cluster.leader() is a
        cluster.start("c")
        eventually(lambda: cluster.leader() is a, False, seconds=45)
        assert all_of(cluster.leader()) == bodies


def test_force_boot_is_for_the_node_that_has_the_same_log_without_damage():
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        bodies = in_the_wal([a, b, c])
        channel_at(a).queue_declare("later", durable=True)
        eventually(lambda: {node["entries_behind"] for node in get(a, "nodes")}, {0})
        time.sleep(2)
        b.end()
        c.end()
        spoil(wal_with(c, bodies[10]), bodies[10])
        assert ctl(c, "force_boot").returncode == 0
        cluster.start("c")
        eventually(lambda: "force_boot is cancelled: a is there and has " in cluster.says("c"), True)
        eventually(lambda: "force_boot has one go on that is not damaged" in ctl(a, "cluster_status").stderr, True)
        a.end()
        assert ctl(a, "force_boot").returncode == 0
        cluster.start("a")
        eventually(lambda: "goes on alone" in cluster.says("a"), True)
        c.end()
        assert all_of(cluster.leader()) == bodies


def test_a_node_that_is_elected_and_cannot_begin_says_what_it_waits_for():
    with led_by_a() as cluster:
        a, b, c = cluster.nodes.values()
        c.end()
        bodies = in_the_wal([a, b])
        b.end()
        spoil(wal_with(a, bodies[10]), bodies[10])
        time.sleep(2)
        cluster.start("c")
        for node in a, c:
            words = ["rabbit@a is elected", "rabbit@c lacks", "rabbit@a has a damaged file"]
            eventually(lambda: [it for it in words if it in ctl(node, "cluster_status").stderr], words, seconds=30)
        cluster.start("b")
        assert all_of(cluster.leader()) == bodies
