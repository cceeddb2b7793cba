"""That a node comes to lead, or leads no more, is no start: it neither does again what a start does, nor needs the files for that."""

import json
import signal
import socket
import time

import pytest

from nodes import Cluster, free_ports, get
from test_joining import does, refuses
from test_operation import Authority, eventually, one_that
from traffic import connect

GUEST = {"name": "guest", "password": "guest", "tags": ["administrator"]}
ALL = {"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}


def definitions(*policies: str) -> str:
    made = [{"vhost": "/", "name": name, "pattern": name, "definition": {"max-length": 1}} for name in policies]
    return json.dumps({"vhosts": [{"name": "/"}], "users": [GUEST], "permissions": [ALL], "policies": made})


def policies(cluster: Cluster) -> list[str]:
    return sorted(policy["name"] for policy in get(cluster.leader(), "policies"))


def begin(cluster: Cluster, *options) -> None:
    for node in cluster.nodes.values():
        node.options = list(options)
        cluster.start(node.name)
    cluster.wait_for_voters(3)


def pass_the_lead_round(cluster: Cluster) -> None:
    """Until each node has led, and the first one does again."""
    first = cluster.leader()
    connect(first.amqp).channel().queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
    for node in [*set(cluster.running()) - {first}, first]:
        does(node, "transfer_leadership", "q", f"rabbit@{node.name}", "--all-queues")
        cluster.wait_for_voters(3)
        assert cluster.leader() is node


def test_definitions_are_imported_when_a_node_is_started_and_not_when_it_comes_to_lead():
    with Cluster(begins=False) as cluster:
        (file := cluster.folder / "definitions.json").write_text(definitions("first"))
        begin(cluster, "--set", f"definitions.load={file}")
        said = lambda text: sum(cluster.says(name).count(text) for name in cluster.nodes)  # noqa: E731
        eventually(lambda: said("has the definitions of definitions.load"), 2)
        assert (policies(cluster), said("import of definitions: policies")) == (["first"], 1)

        does(cluster.leader(), "clear_policy", "first")
        file.write_text(definitions("second"))
        (follower := one_that(cluster, "follows")).end(signal.SIGTERM)
        cluster.start(follower.name)
        eventually(lambda: policies(cluster), ["second"])
        cluster.wait_for_voters(3)

        does(cluster.leader(), "clear_policy", "second")
        pass_the_lead_round(cluster)
        assert policies(cluster) == []
        file.unlink()
        cluster.leader().end()
        assert policies(cluster) == []


def test_a_node_goes_on_with_the_configuration_that_is_in_force_whatever_its_files_say():
    with Cluster(begins=False) as cluster:
        (file := cluster.folder / "broker.toml").write_text("[amqp]\nchannel_max = 11\n")
        begin(cluster, "--config", file)
        first, (port,) = cluster.leader(), free_ports(1)
        file.write_text(f'[amqp]\nchannel_max = 22\nlisten = ["127.0.0.1:{port}"]\n')
        assert "amqp.listen" in does(first, "reload")
        file.write_text("[amqp]\nchanel_max = 33\n")
        uptime, since = get(first, f"nodes/rabbit@{first.name}")["uptime"], time.monotonic()

        pass_the_lead_round(cluster)
        for node in cluster.running():
            assert connect(node.amqp)._impl.params.channel_max == (22 if node is first else 11)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        passed = (time.monotonic() - since) * 1000
        assert get(first, f"nodes/rabbit@{first.name}")["uptime"] >= uptime + passed - 10
        assert "chanel_max" in refuses(first, "reload")


def test_a_node_comes_to_lead_although_a_file_of_its_backends_is_gone():
    with Cluster(begins=False) as cluster:
        file = Authority(cluster.folder).file
        begin(cluster, "--set", f"oauth2.cacertfile={file}")
        file.unlink()
        cluster.leader().end()
        connect(cluster.leader().amqp).close()
