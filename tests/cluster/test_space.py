"""Disks that publishers fill as fast as they can: consumers empty them again, and nobody has to help."""

import contextlib
import os
import subprocess
import time

import pytest

import network
from nodes import BINARY, Cluster, Node, get
from test_operation import eventually, one_that
from traffic import PERSISTENT, connect

pytestmark = pytest.mark.skipif(bool(reason := network.why_not()), reason=str(reason))


def resize(node: Node, mib: int) -> None:
    network.run(f"mount -o remount,size={mib}m {node.data.parent}")


@contextlib.contextmanager
def on_small_disks(names: str, *options: str):
    with contextlib.chdir(os.curdir), network.namespaces(), Cluster(names, begins=False) as cluster:
        network.run("ip link set lo up")
        with contextlib.ExitStack() as mounts:
            for node in cluster.nodes.values():
                node.data.mkdir()
                network.run(f"mount -t tmpfs -o size=250m tmpfs {node.data}")
                mounts.callback(network.run, f"umount --lazy {node.data}")
                node.data /= "data"
                node.options = list(options)
                node.start(cluster.peers if len(names) > 1 else None)
            for name in names:
                eventually(lambda name=name: "ready " in cluster.says(name), True)
            if len(names) > 1:
                cluster.wait_for_voters(len(names))
            yield cluster


def perf(node: Node, options: str) -> list:
    usual = "--keep --size 16KiB --persistent --queue-argument x-queue-type=quorum"
    return [BINARY, "perf", "--uri", f"amqp://guest:guest@127.0.0.1:{node.amqp}/", *f"{usual} {options}".split()]


def messages(node: Node) -> int:
    return sum(queue.get("messages", 0) for queue in get(node, "queues"))


@contextlib.contextmanager
def running(command: list):
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def flood(node: Node, publishers: int) -> None:
    """Until publishers have been blocked for two seconds."""

    def stands_still() -> bool:
        before = messages(node)
        time.sleep(2)
        return messages(node) == before > 5000

    with running(perf(node, f"--publishers {publishers} --consumers 0 --confirms 1000 --duration 100")) as publishing:
        eventually(stands_still, True, seconds=60)
        assert publishing.poll() is None, "the publishers have lost their connections"


def consume_all(node: Node) -> None:
    with running(perf(node, "--publishers 0 --ack-every 1 --prefetch 20 --duration 100")):
        eventually(lambda: messages(node), 0, seconds=60)
        eventually(lambda: any(other["disk_free_alarm"] for other in get(node, "nodes")), False, seconds=60)


@pytest.mark.parametrize("names", ["a", "abc"])
@pytest.mark.parametrize(("limit", "publishers"), [("50MiB", 20), ("0B", 1)])
def test_consumers_empty_disks_that_are_alike(names, limit, publishers):
    with on_small_disks(names, "--set", f"storage.disk_free_limit={limit}") as cluster:
        node = cluster.leader() if len(names) > 1 else cluster.nodes[names]
        flood(node, publishers)
        consume_all(node)
        assert "is to lead" not in cluster.says(node.name)


def test_the_disks_of_those_that_follow_block_publishers_in_time():
    with on_small_disks("abc") as cluster:
        resize(leader := cluster.leader(), 1000)
        flood(leader, 4)
        assert not any("no room for what" in cluster.says(name) for name in cluster.nodes)
        consume_all(leader)


def test_the_node_with_the_smallest_disk_is_back_when_the_backlog_is_gone():
    with on_small_disks("abc") as cluster:
        leader, small = cluster.leader(), one_that(cluster, "follows")
        for node in set(cluster.running()) - {small}:
            resize(node, 450)
        channel = connect(leader.amqp).channel()
        channel.confirm_delivery()
        channel.queue_declare("stays", durable=True)
        channel.basic_publish("", "stays", b"kept", PERSISTENT)
        flood(leader, 1)
        assert "no room for what" in cluster.says(small.name)
        connect(leader.amqp).channel().queue_delete("perf-0")
        eventually(lambda: "gets everything anew" in cluster.says(small.name), True, seconds=40)
        eventually(lambda: get(leader, f"nodes/rabbit@{small.name}").get("disk_free_alarm"), False)
        cluster.wait_for_voters(3)
        leader.end()
        cluster.leader()
        assert connect(small.amqp).channel().basic_get("stays")[2] == b"kept"
