"""Who comes to a node that lives in the moment when the lead changes."""

import http.client
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import Cluster, get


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
