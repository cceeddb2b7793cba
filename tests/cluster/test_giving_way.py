"""A node that is well has another one lead: for the traffic there, or as its own certificate ends or is refused."""

import pathlib
import signal
import subprocess
import tempfile
import time

import pytest

from nodes import BINARY, Cluster, Node, get
from test_cluster import patiently
from test_operation import Authority, check, ctl, eventually, one_that
from traffic import connect

BALANCED = "most of the traffic for cluster.balance_after"


def test_the_lead_goes_where_the_traffic_is_and_stays_there():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        (file := cluster.folder / "broker.toml").touch()
        for node in cluster.nodes.values():
            node.options = ["--config", str(file), "--set", "cluster.replicate_transient=all"]
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        channels = {node: connect(node.amqp).channel() for node in (b, c)}
        for node, channel in channels.items():
            channel.confirm_delivery()
            channel.queue_declare(node.name, durable=True, arguments={"x-max-length": 1})

        def work(seconds: float, until=lambda: False) -> None:
            """The clients of `c` have three times the traffic of those of `b`, which have enough against none."""
            end = time.monotonic() + seconds
            while time.monotonic() < end and not until():
                for node, size in (b, 100_000), (c, 300_000):
                    channels[node].basic_publish("", node.name, bytes(size))
                time.sleep(0.05)

        assert cluster.leader() is a
        file.write_text('cluster.balance_after = "10s"')
        began = time.monotonic()
        for node in cluster.running():
            node.signal(signal.SIGHUP)
        work(68, until=lambda: BALANCED in cluster.says("a"))
        assert time.monotonic() - began > 8
        eventually(lambda: cluster.leader().name, "c")
        work(17)
        assert [cluster.says(name).count(BALANCED) for name in "abc"] == [1, 0, 0]


def test_balancing_is_said_to_be_off_where_it_would_lose_messages(tmp_path):
    (file := tmp_path / "broker.toml").write_text(
        '[cluster]\nlisten = ["127.0.0.1:0"]\nsecret = "s"\nbalance_after = "5m"\n'
    )
    done = subprocess.run([BINARY, "config", "check", file], capture_output=True, text=True)
    assert 'cluster.balance_after has no effect unless cluster.replicate_transient is "all"' in done.stdout + done.stderr, done


def start_with_certificates(cluster: Cluster) -> Authority:
    authority = Authority(cluster.folder)
    for name, node in cluster.nodes.items():
        certificate, key = authority.server(name)
        files = {"CERTIFICATE": certificate, "KEY": key, "CA": cluster.folder / f"{name}-ca.pem"}
        files["CA"].write_text(authority.file.read_text())
        node.environment = {f"WARREN_CLUSTER__{kind}_FILE": str(file) for kind, file in files.items()}
        node.start(cluster.peers, secret="")
    cluster.wait_for_voters(len(cluster.nodes))
    return authority


def test_a_node_whose_certificate_ends_does_not_lead():
    """No node that starts would get through to it, nor would HTTP."""
    with Cluster(begins=False) as cluster:
        authority = start_with_certificates(cluster)
        leader = cluster.leader()
        channel = connect(leader.amqp).channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        authority.server(leader.name, days=55 / 86_400)
        eventually(lambda: cluster.leader() is leader, False)
        assert "cluster.certificate_file ends within a minute" in cluster.says(leader.name)
        channel.basic_publish("", "q", b"its clients have gone on")
        transfer = ("transfer_leadership", "q", f"rabbit@{leader.name}", "--all-queues")
        assert "cannot lead, it has a cluster.certificate_file that ends" in ctl(cluster.leader(), *transfer).stderr
        authority.server(leader.name)
        eventually(lambda: ctl(cluster.leader(), *transfer).returncode, 0)


def test_a_voter_that_was_away_when_the_certificate_of_the_leader_ended_comes_back():
    with Cluster(begins=False) as cluster:
        authority = start_with_certificates(cluster)
        leader, away = cluster.leader(), one_that(cluster, "follows")
        away.end(signal.SIGTERM)
        authority.server(leader.name, days=15 / 86_400)
        time.sleep(16)
        away.start(cluster.peers, secret="")
        eventually(lambda: ctl(away, "check_running").returncode, 0)
        connect(away.amqp).channel().queue_declare("q", durable=True)
        time.sleep(5)
        assert 1 <= cluster.says(away.name).count("certificate expired") <= 3


def renew_too_early(cluster: Cluster, authority: Authority, *nodes: Node) -> None:
    """From an authority that these nodes trust, and the others do not yet."""
    with tempfile.TemporaryDirectory(dir=cluster.folder) as folder:
        later = Authority(pathlib.Path(folder), "later")
        for node in nodes:
            (cluster.folder / f"{node.name}-ca.pem").write_text(authority.file.read_text() + later.file.read_text())
            for file in later.server(node.name):
                file.replace(cluster.folder / file.name)


def test_a_leader_whose_certificate_the_others_refuse_gives_way():
    with Cluster(begins=False) as cluster:
        authority = start_with_certificates(cluster)
        leader, other = cluster.leader(), one_that(cluster, "follows")
        renew_too_early(cluster, authority, leader)
        eventually(lambda: "takes no new connections: the certificate" in cluster.says(other.name), True)
        eventually(lambda: ctl(other, "check_virtual_hosts").returncode, 0, seconds=30)
        connect(other.amqp).channel().queue_declare("q", durable=True)
        eventually(lambda: "does not do for the cluster.ca_file" in ctl(leader, "cluster_status").stderr, True, seconds=30)
        authority.server(leader.name)
        eventually(lambda: ctl(leader, "check_virtual_hosts").returncode, 0)


@pytest.mark.parametrize("away", [0, 2], ids=["all run", "two start"])
def test_a_leader_that_most_voters_refuse_gives_way_although_one_does_not(away: int):
    with Cluster("abcde", begins=False) as cluster:
        authority = start_with_certificates(cluster)
        leader = cluster.leader()
        ally, *others = (node for node in cluster.running() if node is not leader)
        for node in others[:away]:
            node.end()
        renew_too_early(cluster, authority, leader, ally)
        eventually(lambda: cluster.says(others[-1].name).count("takes no new connections: the certificate") >= 2, True)
        for node in others[:away]:
            node.start(cluster.peers, secret="")
        for node in others:
            eventually(lambda: ctl(node, "check_virtual_hosts").returncode, 0, seconds=60)
            connect(node.amqp).channel().queue_declare(node.name, durable=True)
        assert "most voters get no new connection to this node" in cluster.says(leader.name)


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_a_node_whose_certificate_the_others_refuse_does_not_keep_them_from_serving(end: int):
    with Cluster(begins=False) as cluster:
        authority = start_with_certificates(cluster)
        leader = cluster.leader()
        refused, other = (node for node in cluster.running() if node is not leader)
        renew_too_early(cluster, authority, refused)
        eventually(lambda: "cut off" in ctl(leader, "check_if_node_is_quorum_critical").stderr, True)
        eventually(lambda: "partial_partition" in get(leader, "attention")["kinds"], True)
        leader.end(end)
        leader.start(cluster.peers, secret="")
        for node in leader, other:
            eventually(lambda: ctl(node, "check_virtual_hosts").returncode, 0, seconds=45)
            connect(node.amqp).channel().queue_declare(node.name, durable=True)


@pytest.mark.parametrize("is_leader_drained", [False, True], ids=["in service", "drained"])
def test_a_refused_leader_gives_way_through_a_drained_node_if_it_reaches_no_other(is_leader_drained: bool):
    with Cluster(begins=False) as cluster:
        authority = start_with_certificates(cluster)
        leader = cluster.leader()
        drained, other = (node for node in cluster.running() if node is not leader)
        assert ctl(drained, "drain").returncode == 0
        other.end()
        if is_leader_drained:
            assert "goes on leading" in ctl(leader, "drain").stderr
        renew_too_early(cluster, authority, leader)
        eventually(lambda: "takes no new connections: the certificate" in cluster.says(drained.name), True)
        other.start(cluster.peers, secret="")
        eventually(lambda: ctl(other, "check_virtual_hosts").returncode, 0, seconds=45)
        eventually(lambda: "this node is under maintenance: another node is to lead" in cluster.says(drained.name), True)
        with patiently(other) as connection:
            connection.channel().queue_declare("q", durable=True)


def test_all_certificates_of_a_file_have_to_last():
    with Cluster(begins=False) as cluster:
        authority, node = start_with_certificates(cluster), cluster.leader()
        assert check(node, "certificate-expiration/1/weeks") == 200
        with (cluster.folder / f"{node.name}.pem").open("a") as chain:
            chain.write(authority.issue("intermediate", "intermediate", days=3)[0].read_text())
        eventually(lambda: check(node, "certificate-expiration/1/weeks"), 503)
        assert "certificate ends in" in cluster.says(node.name) and "CN=intermediate" in cluster.says(node.name)


def test_both_sides_say_that_one_has_a_secret_and_the_other_a_certificate():
    with Cluster(begins=False) as cluster:
        start_with_certificates(cluster)
        node, other = one_that(cluster, "follows"), cluster.leader()
        node.end()
        node.environment = {}
        assert ctl(node, "force_boot").returncode == 0
        cluster.start(node.name)
        eventually(lambda: "force_boot is cancelled" in cluster.says(node.name), True)
        for one, has, lacks in (node, "secret", "certificate_file"), (other, "certificate_file", "secret"):
            for how in "cannot be spoken with", "was refused":
                text = f"{how}: it is no node of a cluster, or one that has a cluster.{lacks} in place of a cluster.{has}"
                eventually(lambda: text in cluster.says(one.name), True)
