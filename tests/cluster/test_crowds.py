"""Crowds at one door of a node that has few files or threads: they take nothing that the others, or the log, need."""

import contextlib
import os
import resource
import shutil
import signal
import socket
import struct
import time

import pika
import pytest

from nodes import BINARY, Cluster, Node, get, send
from test_commands import QUORUM
from test_joining import does, wait_until_it_serves
from test_operation import ctl, eventually, one_that
from test_standing_in import channel_at
from test_streams import resident_mib
from traffic import PERSISTENT, connect

SILENT = "has not said in time which node it is of"


@contextlib.contextmanager
def with_files(limit: int):
    with Cluster(begins=False) as cluster:
        for node in cluster.nodes.values():
            node.within = ["prlimit", f"--nofile={limit}"]
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        yield cluster


@contextlib.contextmanager
def silent(port: int, count: int, addresses: tuple[str, ...] = ("127.0.1.1", "127.0.1.2", "127.0.1.3", "127.0.1.4")):
    """So many connections, by default from addresses that no node has."""
    with contextlib.ExitStack() as all_of_them:
        sources = ((addresses[number % len(addresses)], 0) for number in range(count))
        yield [all_of_them.enter_context(socket.create_connection(("127.0.0.1", port), 20, source)) for source in sources]


def has(node: Node, what: str) -> int:
    return len(os.listdir(f"/proc/{node.process.pid}/{what}"))


@contextlib.contextmanager
def with_few_files(node: Node, more: int):
    """For a while it may open so many more than it has."""
    usual = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (max(3, has(node, "fd") + more), usual[1]))
    yield
    resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, usual)


@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_nodes_that_are_elected_and_can_open_no_file_let_another_one_lead(names):
    with Cluster(names) as cluster, contextlib.ExitStack() as limits:
        cluster.wait_for_voters(len(names))
        leader = cluster.leader()
        *short, other = (node for node in cluster.running() if node is not leader)
        (channel := connect(other.amqp).channel()).confirm_delivery()
        channel.queue_declare("q", durable=True, arguments=QUORUM)
        channel.basic_publish("", "q", b"before", PERSISTENT)
        # So it is chosen last, by a leader that has not heard of their limits yet.
        does(other, "suspend_listeners")
        eventually(lambda: [node["name"] for node in get(leader, "nodes") if node["closed_by"]], [f"rabbit@{other.name}"])
        for node in short:
            limits.enter_context(with_few_files(node, -1000))
        leader.end(signal.SIGTERM)
        channel.basic_publish("", "q", b"after", PERSISTENT)
        assert [channel.basic_get("q")[2] for _ in range(2)] == [b"before", b"after"]
        assert not any("the disk is full" in cluster.says(node.name) for node in short)
        eventually(lambda: str(get(other, "attention")).count("Few more files can be opened"), len(short))
        assert "can open no more files" in ctl(other, "transfer_leadership", "q", f"rabbit@{short[0].name}", "--all-queues").stderr


def test_a_node_that_can_open_no_file_still_knows_its_memory():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, follower = cluster.leader(), one_that(cluster, "follows")
        memory = lambda: [get(leader, f"nodes/rabbit@{follower.name}")[key] for key in ("mem_total", "mem_limit")]
        before = memory()
        with with_few_files(follower, -1000):
            # It looks every ten seconds.
            time.sleep(12)
            assert memory() == before != [0, 0]


def test_tools_reach_a_leader_again_whose_limit_of_files_was_low_for_a_while():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, follower = cluster.leader(), one_that(cluster, "follows")
        with with_few_files(leader, 8):
            ctl(follower, "list_users")
        assert "guest" in does(follower, "list_users")


def test_a_crowd_at_the_api_of_one_node_keeps_nobody_from_another_or_from_a_socket():
    with with_files(1024) as cluster:
        leader = cluster.leader()
        crowded, other = (node for node in cluster.running() if node is not leader)
        with silent(crowded.http, 150):
            eventually(lambda: "found no place" in cluster.says(leader.name), True)
            assert get(other, "whoami")["name"] == "guest"
            assert all("guest" in does(node, "list_users") for node in cluster.running())


def test_strangers_at_the_port_of_nodes_leave_the_log_its_files():
    with with_files(256) as cluster:
        leader = cluster.leader()
        with silent(leader.port, 256):
            eventually(lambda: has(leader, "fd") >= 128 or SILENT in cluster.says(leader.name), True)
            assert has(leader, "fd") < 128 and SILENT in cluster.says(leader.name)
            channel = channel_at(one_that(cluster, "follows"))
            channel.queue_declare("q", durable=True)
            channel.basic_publish("", "q", b"", PERSISTENT)


def test_strangers_at_the_address_of_the_nodes_do_not_hold_up_a_failover():
    with with_files(1024) as cluster:
        leader = cluster.leader()
        one, other = (node for node in cluster.running() if node is not leader)
        holders = {node.name: channel_at(node) for node in (one, other)}
        for name, channel in holders.items():
            channel.queue_declare(name, durable=True)
            channel.basic_publish("", name, b"", PERSISTENT)
            assert channel.basic_get(name)[0].delivery_tag == 1
        with silent(one.port, 400, (one.host,)), silent(other.port, 400, (other.host,)):
            leader.end()
            for name, channel in holders.items():
                channel.basic_ack(1)
                assert channel.basic_get(name)[0] is None
        assert all("the oldest are closed" in cluster.says(name) for name in holders)


def test_clients_of_other_nodes_take_no_files_where_a_node_leads():
    """Nor where the next one does: there would not be enough for them."""
    with with_files(256) as cluster:
        leader = cluster.leader()
        channels = [channel_at(node) for node in cluster.running() if node is not leader for _ in range(90)]
        for number, channel in enumerate(channels):
            channel.queue_declare(f"q{number}", exclusive=True)
        assert has(leader, "fd") < 64
        leader.end()
        for number, channel in enumerate(channels):
            channel.queue_declare(f"q{number}", passive=True)


@pytest.mark.skipif(os.geteuid() != 0, reason="it takes a user without other processes")
def test_clients_that_wait_for_the_definitions_do_not_take_all_threads():
    def start(threads: int) -> None:
        processor = min(os.sched_getaffinity(0))
        node.within = ["taskset", "-c", processor, "setpriv", f"--reuid={30_000 + node.port}", "prlimit", f"--nproc={threads}"]
        node.start(None)

    with Cluster("a", begins=False) as cluster, contextlib.chdir(cluster.folder):
        node = cluster.nodes["a"]
        cluster.folder.chmod(0o777)
        node.binary, node.environment = shutil.copy(BINARY, cluster.folder), {"HOME": str(cluster.folder)}
        start(threads=64)
        wait_until_it_serves(node)
        queues = [{"name": f"q{number}", "vhost": "/", "durable": True} for number in range(20_000)]
        assert send(node, "POST", "definitions", {"queues": queues})[0] < 300
        channels = [connect(node.amqp).channel() for _ in range(100)]
        for length in range(1, 4):
            for number, channel in enumerate(channels):
                methods = (pika.spec.Queue.Declare(queue=f"{length}.{number}.{each}", nowait=True) for each in range(20))
                channel.connection._impl._transport._sock.sendall(b"".join(pika.frame.Method(1, it).marshal() for it in methods))
            assert send(node, "PUT", "policies/%2F/p", {"pattern": ".", "definition": {"max-length": length}})[0] < 300
            assert has(node, "task") <= 48
        node.end()
        start(threads=9)
        assert node.process.wait(30) == 1 and "may have 9 threads and needs 33" in cluster.says("a")


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_those_who_do_not_wait_for_the_refusal_of_their_login_leave_nothing_behind(part):
    start_ok = pika.spec.Connection.StartOk({"connection_name": "n" * 7000}, "PLAIN", "\0guest\0wrong", "en_US")
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), one_that(cluster, part)
        before = {it: resident_mib(it) for it in (leader, node)}
        for _ in range(600):
            with silent(node.amqp, 10, ("127.0.1.1",)) as crowd:
                for one in crowd:
                    one.sendall(b"AMQP\0\0\x09\x01" + pika.frame.Method(0, start_ok).marshal())
                    one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                for one in crowd:
                    with contextlib.suppress(ConnectionResetError):
                        one.recv(1000)
        assert all(resident_mib(it) < had + 40 for it, had in before.items()), [resident_mib(it) for it in before]
        assert sum(row["auth_attempts_failed"] for row in get(leader, f"auth/attempts/rabbit@{leader.name}")) > 1000
        connect(node.amqp).close()
