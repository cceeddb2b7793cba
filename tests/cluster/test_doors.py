"""Who comes to a node that lives in the moment when the lead changes, or when it goes out of service."""

import contextlib
import http.client
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

from nodes import Cluster, get
from test_operation import ctl, eventually, one_that


def test_nobody_is_refused_by_a_node_that_begins_to_lead():
    is_over = threading.Event()

    def knock(port):
        while not is_over.wait(0.002):
            socket.create_connection(("127.0.0.1", port), timeout=20).close()

    with Cluster() as cluster, ThreadPoolExecutor(4) as pool:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        others = [node for node in cluster.running() if node is not leader]
        knocking = [pool.submit(knock, port) for node in others for port in (node.amqp, node.metrics)]
        try:
            leader.end()
            cluster.leader()
        finally:
            is_over.set()
        assert [each.exception() for each in knocking] == [None] * 4


def test_requests_do_not_wait_for_a_leader_that_is_frozen():
    with Cluster() as cluster, ThreadPoolExecutor(2) as pool:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        others = [node for node in cluster.running() if node is not leader]
        kept = [http.client.HTTPConnection(node.host, node.http, timeout=15) for node in others]
        for connection in kept:
            connection.request("GET", "/")
            connection.getresponse().read()
        leader.freeze()
        time.sleep(1)
        assert list(pool.map(lambda node: get(node, "connections"), others)) == [[]] * 2
        assert [connection.sock.recv(1) for connection in kept] == [b""] * 2


def test_a_minority_ends_what_it_has_passed_on_and_its_tools_wait_for_the_others():
    with Cluster() as cluster, ThreadPoolExecutor(1) as pool:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        others = [other for other in cluster.running() if other is not node]
        kept = http.client.HTTPConnection(node.host, node.http, timeout=20)
        kept.request("GET", "/")
        kept.getresponse().read()
        for other in others:
            other.freeze()
        assert kept.sock.recv(1) == b""
        waiting = pool.submit(ctl, node, "await_online_nodes", "3")
        assert ctl(node, "await_startup").returncode == 0
        assert "no node leads" in ctl(node, "await_online_nodes", "3", "-t", "4").stderr
        assert not waiting.done()
        for other in others:
            other.signal(signal.SIGCONT)
        assert waiting.result().returncode == 0, waiting.result()


@pytest.mark.parametrize("names", ["a", "abc"])
def test_who_is_in_the_door_when_a_node_goes_out_of_service_does_not_stay(names):
    login = pika.frame.Method(0, pika.spec.Connection.StartOk({}, "PLAIN", "\0guest\0guest")).marshal()
    opening = [pika.spec.Connection.TuneOk(10, 131072, 0), pika.spec.Connection.Open()]
    with Cluster(names, begins=False) as cluster:
        for node in cluster.nodes.values():
            # Until its header has come, no broker knows of a client.
            node.options = ["--set", "amqp.proxy_protocol=true", "--set", "amqp.handshake_timeout=60s"]
            node.start(cluster.peers if len(names) > 1 else None)
        for close, reopen in ("drain", "revive"), ("stop_app", "start_app"):
            eventually(lambda: ctl(node, "check_running").returncode, 0)
            with socket.create_connection((node.host, node.amqp), timeout=15) as late:
                assert ctl(node, close).returncode == 0
                with contextlib.suppress(ConnectionError):
                    late.sendall(b"PROXY TCP4 127.0.0.1 127.0.0.1 1 2\r\nAMQP\0\0\x09\x01" + login)
                    late.sendall(b"".join(pika.frame.Method(0, method).marshal() for method in opening))
                    while (said := late.recv(4096)) and b"CONNECTION_FORCED" not in said:
                        pass
            assert ctl(node, reopen).returncode == 0
