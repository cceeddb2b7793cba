"""Disks that publishers fill as fast as they can: consumers empty them again, and nobody has to help."""

import contextlib
import http.client
import json
import os
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

import members
import network
from nodes import BINARY, Cluster, Node, get
from test_disks import megabytes, metric
from test_large_messages import publish_large, send_method
from test_operation import ctl, eventually, one_that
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
                members.wait_until_whole(cluster)
            yield cluster


def perf(node: Node, options: str) -> list:
    usual = "--keep --persistent --queue-argument x-queue-type=quorum"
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


def flood(node: Node, publishers: int, size: str = "16KiB") -> None:
    """Until publishers have been blocked for two seconds. While what they write goes into a file that has its space already, each report of
    a follower lets in the last few bytes again."""
    trickle = 32 if size.endswith("KiB") else 0

    def stands_still() -> bool:
        before = messages(node)
        time.sleep(2)
        return 5 < before <= messages(node) <= before + trickle

    with running(perf(node, f"--publishers {publishers} --size {size} --consumers 0 --confirms 1000 --duration 100")) as publishing:
        eventually(stands_still, True, seconds=60)
        assert publishing.poll() is None, "the publishers have lost their connections"


def wait_until_stuck(cluster: Cluster, node: Node) -> None:
    """A node that has no room may get some more out of its WAL. If it hears of a deletion with that, it is back without getting anything anew."""

    def told() -> list[str]:
        return [line for line in cluster.says(node.name).splitlines() if "what other nodes send" in line]

    def is_stuck() -> bool:
        before = told()
        time.sleep(3)
        return bool(before) and "no room" in before[-1] and told() == before

    eventually(is_stuck, True, seconds=30)


def consume_all(node: Node) -> None:
    with running(perf(node, "--publishers 0 --ack-every 1 --prefetch 20 --duration 100")):
        eventually(lambda: messages(node), 0, seconds=60)
        eventually(lambda: any(other["disk_free_alarm"] for other in get(node, "nodes")), False, seconds=60)


@pytest.mark.parametrize(
    ("names", "limit", "publishers", "size"),
    [("a", "50MiB", 200, "64KiB"), ("a", "0B", 20, "8MiB"), ("abc", "50MiB", 20, "16KiB"), ("abc", "0B", 1, "16KiB")],
)
def test_consumers_empty_disks_that_are_alike(names, limit, publishers, size):
    with on_small_disks(names, "--set", f"storage.disk_free_limit={limit}") as cluster:
        node = cluster.leader() if len(names) > 1 else cluster.nodes[names]
        flood(node, publishers, size)
        consume_all(node)
        assert "is to lead" not in cluster.says(node.name)


def test_the_disks_of_those_that_follow_block_publishers_in_time():
    with on_small_disks("abc") as cluster:
        resize(leader := cluster.leader(), 1000)
        flood(follower := one_that(cluster, "follows"), 12, "4MiB")
        assert not any("no room for what" in cluster.says(name) for name in cluster.nodes)
        consume_all(follower)


def test_the_node_with_the_smallest_disk_is_back_when_the_backlog_is_gone():
    with on_small_disks("abc") as cluster:
        leader, small = cluster.leader(), one_that(cluster, "follows")
        for node in set(cluster.running()) - {small}:
            resize(node, 450)
        channel = connect(leader.amqp).channel()
        channel.confirm_delivery()
        channel.queue_declare("stays", durable=True)
        channel.basic_publish("", "stays", b"kept", PERSISTENT)
        fanout = "--name fan --exchange fanout --queues 10 --size 64KiB --consumers 0 --confirms 10 --messages 480"
        subprocess.run(perf(leader, fanout), check=True, capture_output=True)
        flood(leader, 1)
        wait_until_stuck(cluster, small)
        # Ten copies of what is left would not fit.
        connect(leader.amqp).channel().queue_delete("perf-0")
        eventually(lambda: "gets everything anew" in cluster.says(small.name), True, seconds=40)
        eventually(lambda: get(leader, f"nodes/rabbit@{small.name}").get("disk_free_alarm"), False)
        cluster.wait_for_voters(3)
        leader.end()
        cluster.leader()
        assert connect(small.amqp).channel().basic_get("stays")[2] == b"kept"
        eventually(lambda: messages(small), 4801)


def test_a_full_node_that_is_needed_makes_room_without_giving_up_its_data():
    with on_small_disks("abc", "--set", "storage.disk_free_limit=1MB") as cluster:
        leader = cluster.leader()
        lost, small = (node for node in cluster.running() if node is not leader)
        for node in leader, lost:
            resize(node, 600)
        subprocess.run(perf(leader, "--size 64KiB --consumers 0 --confirms 10 --messages 5000"), check=True, capture_output=True)
        eventually(lambda: "no room for what" in cluster.says(small.name), True, seconds=30)
        channel = connect(leader.amqp).channel()
        channel.queue_purge("perf-0")
        lost.end()
        eventually(lambda: "begins anew, to hear first" in cluster.says(small.name), True, seconds=40)
        eventually(lambda: get(leader, f"nodes/rabbit@{small.name}").get("disk_free_alarm"), False, seconds=40)
        channel.confirm_delivery()
        channel.basic_publish("", "perf-0", b"", PERSISTENT)


def test_a_full_node_that_has_not_heard_of_its_replacement_is_back_as_well():
    with on_small_disks("abcd") as cluster:
        leader = cluster.leader()
        small, lost = (cluster.nodes[name] for name, part in cluster.parts().items() if part == "voter")
        for node in set(cluster.running()) - {small}:
            resize(node, 450)
        resize(small, 150)
        subprocess.run(perf(leader, "--size 64KiB --consumers 0 --confirms 10 --messages 3200"), check=True, capture_output=True)
        wait_until_stuck(cluster, small)
        assert ctl(leader, "shrink", f"rabbit@{small.name}").returncode == 0
        members.wait_until_only([node for node in cluster.running() if node is not small])
        connect(leader.amqp).channel().queue_delete("perf-0")
        lost.end()
        eventually(lambda: "gets everything anew" in cluster.says(small.name), True, seconds=40)
        eventually(lambda: get(leader, f"nodes/rabbit@{small.name}").get("disk_free_alarm"), False)


def test_a_damaged_node_keeps_what_only_the_leader_has_besides():
    with on_small_disks("abc") as cluster:
        leader = cluster.leader()
        small, damaged = (node for node in cluster.running() if node is not leader)
        resize(small, 80)
        subprocess.run(perf(leader, "--size 64KiB --consumers 0 --confirms 10 --messages 1500"), check=True, capture_output=True)
        eventually(lambda: "no room for what" in cluster.says(small.name), True)
        damaged.end()
        shutil.rmtree(damaged.data / "wal")
        cluster.start(damaged.name)
        eventually(lambda: metric(damaged, "log_repairs_total") is None, False)
        time.sleep(3)
        assert metric(damaged, "log_repairs_total") == "0" and megabytes(damaged) > 50
        resize(small, 250)
        eventually(lambda: metric(damaged, "log_repairs_total"), "1", seconds=40)
        cluster.wait_for_voters(3, seconds=40)
        eventually(lambda: messages(damaged), 1500)


def test_a_node_that_had_no_room_for_being_filled_begins_again():
    with on_small_disks("abc") as cluster:
        leader, small = cluster.leader(), one_that(cluster, "follows")
        small.end()
        shutil.rmtree(small.data)
        for node in cluster.running():
            resize(node, 450)
        flood(leader, 1)
        cluster.start(small.name)
        eventually(lambda: "no room for what" in cluster.says(small.name), True, seconds=30)
        # Until it has used up its reserve as well.
        time.sleep(8)
        connect(leader.amqp).channel().queue_delete("perf-0")
        cluster.wait_for_voters(3, seconds=40)


def test_a_node_that_comes_back_needs_no_room_for_old_and_new_messages_at_once():
    with on_small_disks("abc", "--set", "storage.disk_free_limit=1MB") as cluster:
        leader, away = cluster.leader(), one_that(cluster, "follows")
        fill = perf(leader, "--size 64KiB --consumers 0 --confirms 10 --messages 2000 --queue-argument x-max-length=2000")
        subprocess.run(fill, check=True, capture_output=True, timeout=60)
        members.wait_until_whole(cluster)
        away.end()
        subprocess.run(fill, check=True, capture_output=True, timeout=60)
        cluster.start(away.name)
        members.wait_until_whole(cluster)
        eventually(lambda: get(leader, f"nodes/rabbit@{away.name}")["entries_behind"], 0, seconds=60)
        assert "no room for what" not in cluster.says(away.name)
        eventually(lambda: 80 << 20 < get(leader, f"nodes/rabbit@{away.name}")["log_live_bytes"] < 140 << 20, True)


def test_first_messages_wait_for_space_and_acknowledgements_overtake_them():
    """An alarm blocks a connection once it has published."""
    with on_small_disks("a") as cluster:
        node = cluster.nodes["a"]
        flood(node, 1, "1MiB")
        holder, leaver = connect(node.amqp).channel(), connect(node.amqp).channel()
        holder.queue_declare("late", durable=True)
        while (method := holder.basic_get("perf-0")[0]).message_count:
            pass
        others = [connect(node.amqp).channel() for _ in range(12)]
        for channel in others:
            channel.basic_publish("", "late", bytes(8 << 20), PERSISTENT)
        eventually(lambda: "more is published than the disks can take" in cluster.says("a"), True)
        for channel in (holder.connection.channel(), leaver):
            channel.basic_publish("", "late", bytes(15 << 20), PERSISTENT)
        leaver.connection._impl._send_connection_close(200, "")
        with pytest.raises(pika.exceptions.StreamLostError):
            leaver.connection.sleep(10)
        holder.basic_qos(prefetch_count=1)
        holder.basic_ack(method.delivery_tag, multiple=True)
        eventually(lambda: get(node, "queues/%2F/late")["messages"], 13, seconds=30)


def test_large_messages_that_wait_for_space_keep_no_acknowledgement_from_the_leader():
    """It has little memory, and reads them in turns."""

    def held() -> str:
        return ctl(leader, "list_queues", "--silent", "messages_unacknowledged").stdout.strip()

    with on_small_disks("abc") as cluster, ThreadPoolExecutor(41) as pool:
        leader, node = cluster.leader(), one_that(cluster, "follows")
        worker, *crowd = [connect(node.amqp).channel() for _ in range(41)]
        worker.queue_declare("q", durable=True)
        worker.basic_publish("", "q", b"", PERSISTENT)
        eventually(lambda: worker.basic_get("q")[2], b"")
        eventually(held, "1")
        have_begun, crowd_ends, worker_ends = threading.Barrier(42), threading.Event(), threading.Event()

        def publish(channel, ends: threading.Event) -> None:
            publish_large(channel, "q", lambda: (have_begun.wait(60), ends.wait(60)))

        sent, worked = pool.map(publish, crowd, [crowd_ends] * len(crowd)), pool.submit(publish, worker, worker_ends)
        have_begun.wait(60)
        assert ctl(leader, "set_vm_memory_high_watermark", "absolute", "1MiB").returncode == 0
        crowd_ends.set()
        list(sent)
        eventually(lambda: get(leader, f"nodes/rabbit@{leader.name}")["disk_free_alarm"], True, 60)
        worker_ends.set()
        worked.result()
        send_method(worker, pika.spec.Basic.Ack(delivery_tag=1))
        eventually(held, "0", 40)


def test_a_transaction_that_is_larger_than_the_disk_is_refused_as_a_whole():
    with on_small_disks("a") as cluster:
        channel = connect(cluster.nodes["a"].amqp).channel()
        channel.queue_declare("q", durable=True)
        channel.tx_select()
        for _ in range(240):
            channel.basic_publish("", "q", bytes(1 << 20), PERSISTENT)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="506.*low on disk"):
            channel.tx_commit()
        assert connect(cluster.nodes["a"].amqp).channel().basic_get("q")[0] is None


def test_the_health_check_fails_while_a_publish_waits_for_disks_that_are_above_their_limits():
    with on_small_disks("abc", "--set", "storage.disk_free_limit=1MiB") as cluster:
        leader = cluster.leader()
        for node in set(cluster.running()) - {leader}:
            resize(node, 60)
            eventually(lambda node=node: get(leader, f"nodes/rabbit@{node.name}")["disk_free"] < 30 << 20, True)
        # Until the node that leads has looked again.
        time.sleep(1)
        with running(perf(leader, "--size 15MiB --consumers 0 --confirms 1 --duration 100")):
            eventually(lambda: "more is published than the disks can take" in cluster.says(leader.name), True)
            assert ctl(leader, "check_alarms").returncode != 0
            alarms = lambda: [it["title"] for it in get(leader, "attention")["items"] if it["kind"] == "disk_alarm"]  # noqa: E731
            eventually(alarms, ["Disk space is short on other nodes"])


def test_publishes_over_http_do_not_count_on_the_same_space():
    with on_small_disks("a") as cluster:
        channel = connect((node := cluster.nodes["a"]).amqp).channel()
        for name in (f"s{number}" for number in range(30)):
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "stream"})
            channel.queue_bind(name, "amq.fanout")
        body = json.dumps({"properties": {}, "routing_key": "", "payload": "x" * (1 << 20), "payload_encoding": "string"})

        def publish(_) -> int:
            connection = http.client.HTTPConnection(node.host, node.http, timeout=30)
            connection.request("POST", "/api/exchanges/%2F/amq.fanout/publish", body, {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="})
            return connection.getresponse().status

        with ThreadPoolExecutor(16) as pool:
            assert set(pool.map(publish, range(16))) == {200, 400}
        assert "no space left" not in cluster.says("a")
