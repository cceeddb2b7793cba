"""What nodes go by to know each other and their clients, and how that is withdrawn."""

import json
import subprocess

import pika
import pytest
from pika.adapters.utils.connection_workflow import AMQPConnectorStackTimeout
from pika.exceptions import AMQPConnectionError

from nodes import BINARY, Cluster, Node
from test_operation import Authority, ctl, eventually, one_that
from traffic import PERSISTENT, connect

from identity import RESOURCE_SERVER, Issuer, Service  # isort: skip


def test_a_node_is_shut_out_with_its_authority():
    with Cluster(begins=False) as cluster:
        old, new = Authority(cluster.folder, "old"), Authority(cluster.folder, "new")
        for name, node in cluster.nodes.items():
            (trusted := cluster.folder / f"{name}.trusted").write_text(old.file.read_text() + new.file.read_text())
            files = zip(("CERTIFICATE", "KEY", "CA"), (*old.server(name), trusted), strict=True)
            node.environment = {f"WARREN_CLUSTER__{kind}_FILE": str(file) for kind, file in files}
            node.start(cluster.peers, secret="")
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        kept, stolen = (node for node in cluster.running() if node is not leader)
        connect(stolen.amqp).close()
        (channel := connect(kept.amqp).channel()).confirm_delivery()
        channel.queue_declare("q", durable=True)
        for node in leader, kept:
            new.server(node.name)
            (cluster.folder / f"{node.name}.trusted").write_text(new.file.read_text())

        def forget() -> int:
            channel.basic_publish("", "q", b"goes on", PERSISTENT)
            return ctl(leader, "forget_cluster_node", f"rabbit@{stolen.name}").returncode

        eventually(forget, 0, seconds=40)
        channel.basic_publish("", "q", b"not for thieves", PERSISTENT)
        with pytest.raises((AMQPConnectionError, AMQPConnectorStackTimeout)):
            pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", stolen.amqp, socket_timeout=2, stack_timeout=2))
        assert not any(b"not for thieves" in file.read_bytes() for file in (stolen.data / "wal").iterdir())
        assert any(b"not for thieves" in file.read_bytes() for file in (leader.data / "wal").iterdir())


def test_a_check_tells_of_a_certificate_that_the_others_would_refuse(tmp_path):
    ours, theirs = Authority(tmp_path, "ours"), Authority(tmp_path, "theirs")
    for authority in ours, theirs:
        certificate, key = authority.server("a")
        (file := tmp_path / "broker.toml").write_text(
            f'[cluster]\nlisten = ["127.0.0.1:25672"]\ncertificate_file = "{certificate}"\nkey_file = "{key}"\nca_file = "{ours.file}"\n'
        )
        told = subprocess.run([BINARY, "config", "check", file], capture_output=True, text=True, check=True).stderr
        assert ("warning: cluster.certificate_file does not do for cluster.ca_file" in told) == (authority is theirs), told


def test_the_secret_may_be_in_a_file():
    with Cluster("ab", begins=False) as cluster:
        (file := cluster.folder / "secret").write_text("test\n")
        cluster.start("a")
        cluster.nodes["b"].options = ["--set", f"cluster.secret_file={file}"]
        cluster.nodes["b"].start(cluster.peers, secret="")
        eventually(lambda: "another node is there" in cluster.says("a"), True)


def is_let_in(node: Node, token: str) -> bool:
    try:
        pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.amqp, credentials=pika.PlainCredentials("", token))).close()
    except AMQPConnectionError:
        return False
    return True


def test_a_withdrawn_key_opens_nothing_at_the_next_leader():
    (issuer := Issuer()).add("first")
    service = Service(lambda *_: json.dumps(issuer.jwks()))
    with Cluster(begins=False) as cluster:
        settings = "auth.backends=internal,oauth2", f"oauth2.resource_server_id={RESOURCE_SERVER}", f"oauth2.jwks_uri={service.url}/keys"
        for name, node in cluster.nodes.items():
            node.options = [f"--set={setting}" for setting in settings]
            cluster.start(name)
        cluster.wait_for_voters(3)
        follower, withdrawn = one_that(cluster, "follows"), issuer.token("read:*/*")
        assert is_let_in(follower, withdrawn)
        asked = service.asked("/keys")
        issuer.keys.clear()
        issuer.add("second")
        current = issuer.token("read:*/*", kid="second")
        eventually(lambda: is_let_in(follower, current), True)
        eventually(lambda: service.asked("/keys") >= asked + 3, True)
        service.close()
        cluster.leader().end()
        assert is_let_in(follower, current) and not is_let_in(follower, withdrawn)
