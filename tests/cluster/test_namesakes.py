"""What is deleted and made again under its name while a node is out of reach is not what the clients of that node had."""

import json
import signal

import pika
import pytest

from nodes import Cluster, Node
from test_minority import done
from test_operation import ctl, eventually, one_that
from test_standing_in import channel_at, outcome


def add_user(node: Node, name: str, password: str) -> None:
    done(node, "add_user", name, password)
    done(node, "set_permissions", name, ".*", ".*", ".*")


def go_on_without(cluster: Cluster, node: Node) -> Node:
    """Freezes a node that follows, and has a broker lead that has never heard of its clients. A node that runs."""
    leader = cluster.leader()
    other = next(it for it in cluster.running() if it not in (node, leader))
    node.freeze()
    leader.end()
    cluster.start(leader.name)
    eventually(lambda: ctl(other, "add_vhost", "probe").returncode, 0, 60)
    return other


def test_a_consumer_does_not_go_on_in_another_queue_of_that_name():
    kinds = {"kept": "quorum", "queue": "quorum", "stream": "stream"}
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node, heard = one_that(cluster, "follows"), {name: [] for name in kinds}
        channel = channel_at(node)
        channel.basic_qos(prefetch_count=10)
        channel.add_on_cancel_callback(lambda frame: heard[frame.method.consumer_tag].append("cancelled"))
        for name, kind in kinds.items():
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
            channel.basic_consume(name, lambda _, method, __, body: heard[method.consumer_tag].append(body), consumer_tag=name)
        other = channel_at(go_on_without(cluster, node))
        for name, kind in kinds.items():
            if name != "kept":
                other.queue_delete(name)
                other.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
            other.basic_publish("", name, b"new")
        node.signal(signal.SIGCONT)
        eventually(lambda: channel.connection.sleep(0.1) or heard, {"kept": [b"new"], "queue": ["cancelled"], "stream": ["cancelled"]})


@pytest.mark.parametrize("backends", ["internal", "internal,oauth2"])
def test_a_connection_outlasts_the_password_of_its_user_but_not_the_user(backends):
    with Cluster(begins=False) as cluster:
        (keys := cluster.folder / "keys.json").write_text(json.dumps({"keys": [{"kty": "oct", "kid": "a", "k": "A" * 43}]}))
        (file := cluster.folder / "broker.toml").write_text(
            f'[auth]\nbackends = {json.dumps(backends.split(","))}\n[oauth2]\nresource_server_id = "warren"\njwks_file = "{keys}"\n'
        )
        for name, node in cluster.nodes.items():
            node.options = ["--config", file]
            cluster.start(name)
        cluster.wait_for_voters(3)
        node, leader, clients = one_that(cluster, "follows"), cluster.leader(), {}
        for user in ("changed", "replaced"):
            add_user(leader, user, "old")
            clients[user] = pika.BlockingConnection(pika.URLParameters(f"amqp://{user}:old@127.0.0.1:{node.amqp}"))
        done(leader, "change_password", "changed", "new")
        other = go_on_without(cluster, node)
        done(other, "delete_user", "replaced")
        add_user(other, "replaced", "new")
        node.signal(signal.SIGCONT)
        assert outcome(clients["replaced"].sleep, 20) == "320 CONNECTION_FORCED - the user may not log in any more"
        clients["changed"].channel().queue_declare("q", durable=True)
