"""The service that knows the users does not answer while another node begins to lead."""

import contextlib
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pika
import pytest

from nodes import Cluster, Node
from test_minority import done
from test_operation import eventually
from test_standing_in import channel_at, outcome


@contextlib.contextmanager
def cluster_with_service():
    """With until when the service fails, by path."""
    down: dict[str, float] = {}

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["content-length"]))
            self.send_response(503 if time.monotonic() < down.get(self.path[1:], 0) else 200)
            self.end_headers()
            self.wfile.write(b"allow")

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as service, Cluster(begins=False) as cluster:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{service.server_port}"
        paths = [f"--set=auth_http.{path}_path={url}/{path}" for path in ("user", "vhost", "resource", "topic")]
        try:
            for name, node in cluster.nodes.items():
                node.options = ["--set=auth.backends=internal,http", "--set=auth.cache_ttl=0s", *paths]
                cluster.start(name)
            cluster.wait_for_voters(3)
            yield cluster, down
        finally:
            service.shutdown()


def log_in(node: Node):
    channel = pika.BlockingConnection(pika.URLParameters(f"amqp://ann:secret@127.0.0.1:{node.amqp}")).channel()
    channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
    return channel


def move_the_lead(cluster: Cluster) -> None:
    leader = cluster.leader()
    heir = next(node for node in cluster.running() if node is not leader)
    done(heir, "transfer_leadership", "q", heir.name, "--all-queues")


@pytest.mark.parametrize("path", ["user", "vhost", "resource"])
def test_a_client_outlasts_a_short_one(path: str):
    with cluster_with_service() as (cluster, down):
        channel, got = log_in(cluster.nodes["a"]), []
        channel.basic_consume("q", lambda *delivery: got.append(delivery[-1]))
        down[path] = time.monotonic() + 3
        move_the_lead(cluster)
        channel_at(cluster.leader()).basic_publish("", "q", b"later")
        eventually(lambda: channel.connection.sleep(0.1) or got, [b"later"])


@pytest.mark.parametrize("path", ["user", "vhost", "resource"])
def test_a_client_is_told_of_a_long_one_and_no_other_waits_for_it(path: str):
    with cluster_with_service() as (cluster, down):
        channels, own = [log_in(node) for node in cluster.running()], channel_at(cluster.nodes["a"])
        for channel in channels:
            channel.basic_consume("q", print)
        down[path] = float("inf")
        move_the_lead(cluster)
        own.basic_publish("", "q", b"")
        assert [outcome(channel.connection.sleep, 0.1) for channel in channels] == ["done: None"] * 3
        text = "320 CONNECTION_FORCED - another node leads, and the service that knows this user does not answer"
        assert [outcome(channel.connection.sleep, 30) for channel in channels] == [text] * 3
