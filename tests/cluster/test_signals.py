"""A node that is told to stop does, and one that is told to read its configuration lives on: also while it changes its part."""

import os
import signal
import socket
import subprocess
import time

import pika
import pytest

import network
from nodes import Cluster, Node, fetch, get
from test_joining import join, start_by_itself, wait_until_it_serves
from test_operation import ctl, eventually
from traffic import PERSISTENT, connect


def depose(cluster: Cluster) -> Node:
    """Returns the node that led, as soon as it does not any more."""
    for name in cluster.nodes:
        cluster.start(name)
    cluster.wait_for_voters(3)
    leader = cluster.leader()
    for node in cluster.running():
        if node is not leader:
            node.freeze()
    await_line(leader, "does not lead any more")
    return leader


def renew(cluster: Cluster) -> Node:
    """Returns a node that is reset, while it waits for a client to hear that its process begins anew."""
    node, other, _ = cluster.nodes.values()
    for each in (node, other):
        start_by_itself(each)
        wait_until_it_serves(each)
    join(node, other)
    node.deaf = connect(node.amqp)
    node.resetting = subprocess.Popen([node.binary, "ctl", "--data-dir", node.data, "--timeout", "5", "force_reset"])
    await_line(node, "the process of this node begins anew", times=2)
    return node


def await_line(node: Node, text: str, times: int = 1) -> None:
    end = time.monotonic() + 20
    while node.log.read_text().count(text) < times:
        assert time.monotonic() < end, node.log.read_text()[-2000:]
        time.sleep(0.002)


@pytest.mark.parametrize(("change", "number"), [(renew, signal.SIGTERM), (renew, signal.SIGINT), (depose, signal.SIGTERM)])
def test_a_node_that_is_about_to_begin_anew_or_to_follow_stops(change, number):
    with Cluster(begins=False) as cluster:
        node = change(cluster)
        node.signal(number)
        assert node.process.wait(10) == 0


def test_ctl_does_not_take_a_node_that_begins_anew_for_gone():
    """Nobody listens on its socket for a moment."""
    with Cluster(begins=False) as cluster:
        node = renew(cluster)
        asked = []
        for _ in range(40):
            asked.append(subprocess.Popen([node.binary, "ctl", "--data-dir", node.data, "ping"], stderr=subprocess.PIPE))
            time.sleep(0.01)
        assert not [said for each in asked if b"Connection refused" in (said := each.communicate(timeout=60)[1])]
        assert ctl(node, "stop").returncode == 0
        assert node.process.wait(10) == 0


def test_ctl_waits_once_for_a_process_that_only_has_the_number_of_the_broker(tmp_path_factory):
    """As after a restart of the machine. The verb makes two requests."""
    node = Node(tmp_path_factory.mktemp("left"), "a", 0)
    node.data.mkdir()
    (node.data / "lock").write_text(f"{os.getpid()}\n")
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(node.data / "warren.sock"))
    began = time.monotonic()
    assert "Is it running? The process that has had this data directory last seems to be there" in ctl(node, "ping").stderr
    assert time.monotonic() - began < 19


def test_no_moment_of_beginning_anew_is_one_to_die_of_a_hangup():
    with Cluster(begins=False) as cluster:
        node = renew(cluster)
        starts, end = cluster.says(node.name).count("\nready "), time.monotonic() + 20
        while cluster.says(node.name).count("\nready ") == starts:
            node.signal(signal.SIGHUP)
            assert node.process.poll() is None and time.monotonic() < end
            time.sleep(0.001)
        with pytest.raises(subprocess.TimeoutExpired):
            node.process.wait(0.3)


def test_a_drain_does_not_wait_for_an_heir_that_stands_still():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        eventually(lambda: [node["entries_behind"] for node in get(leader, "nodes")], [0, 0, 0])
        # Of equals the first is chosen.
        heir, other = (node for node in cluster.running() if node is not leader)
        with network.frozen(heir):
            begun = time.monotonic()
            assert ctl(leader, "drain").returncode == 0
            eventually(lambda: "this node leads" in cluster.says(other.name), True)
            # After one that is there and does not take over, the next attempt is eight seconds later.
            assert time.monotonic() - begun < 8


def test_all_nodes_stop_one_after_the_other():
    """Each hands the lead to the next one, and the last one loses it while it takes it."""
    with Cluster() as cluster:
        for _ in range(8):
            cluster.wait_for_voters(3)
            for node in cluster.running():
                process = node.process
                node.end(signal.SIGTERM)
                assert process.returncode == 0, cluster.says(node.name)[-2000:]
            for name in cluster.nodes:
                cluster.start(name)


@pytest.mark.skipif(bool(reason := network.why_not()), reason=str(reason))
def test_a_leader_stops_whose_followers_are_there_and_cannot_write(monkeypatch):
    fetch("network")
    monkeypatch.setenv("WARREN_STORAGE__WAL_FILE_SIZE", "1MiB")
    monkeypatch.setenv("WARREN_SHUTDOWN__TIMEOUT", "1s")
    assert any(stops_with_full_followers() for _ in range(4))


def processor_seconds(pid: int) -> float:
    with open(f"/proc/{pid}/stat") as file:
        return sum(map(int, file.read().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def stops_with_full_followers() -> bool:
    """False if the leader has heard of their disks before the message came: then it sends them nothing."""
    with network.remote_cluster("abc") as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        followers = [node for node in cluster.running() if node is not leader]
        channel = pika.BlockingConnection(pika.ConnectionParameters(leader.host, leader.amqp)).channel()
        channel.queue_declare("q", durable=True)
        with network.full(followers[0]), network.full(followers[1]):
            # Sooner than the alarm of the disks, and more than the files take that are there already.
            channel.basic_publish("", "q", bytes(12 << 20), PERSISTENT)
            are_full = lambda: all("no space" in cluster.says(node.name) for node in followers)  # noqa: E731
            is_held_back = lambda: "more is published than the disks can take" in cluster.says(leader.name)  # noqa: E731
            eventually(lambda: are_full() or is_held_back(), True)
            if not are_full():
                return False
            declare = [leader.binary, "ctl", "--data-dir", leader.data, "--timeout", "1", "add_vhost", "late"]
            before = processor_seconds(leader.process.pid)
            assert subprocess.run(declare, capture_output=True, timeout=30).returncode != 0
            assert processor_seconds(leader.process.pid) - before < 0.5, "it is busy while it waits for them"
            leader.signal(signal.SIGTERM)
            assert leader.process.wait(40) == 0
        assert "the last of this node's work was not on" in cluster.says(leader.name)
        assert [cluster.says(node.name).count("no room for what other nodes send") for node in followers] == [1, 1]
        return True
