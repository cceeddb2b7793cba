"""The commands with which scripts look at a cluster and wait for it, asked of each node."""

import json
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from pika.exceptions import AMQPError, ConnectionClosedByBroker

from nodes import BINARY, Cluster, Node, get, scrape, send
from test_operation import UNAVAILABLE, check, cluster, ctl, eventually, one_that  # noqa: F401
from traffic import PERSISTENT, connect

SYNCED = "check_if_new_quorum_queue_replicas_have_finished_initial_sync"
LED = ("check_for_quorum_queues_without_an_elected_leader", ".*")
QUORUM = {"x-queue-type": "quorum"}


def status(node: Node) -> tuple[list[str], list[str]] | str:
    """The nodes that belong to the cluster, and those that run with their parts; or why that is not told."""
    told = ctl(node, "cluster_status")
    if told.returncode != 0:
        return told.stderr
    parts = told.stdout.split("\n\n")
    return tuple(sorted(parts[parts.index(head) + 1].splitlines()) for head in ("Disk Nodes", "Running Nodes"))


def listed(node: Node, what: str, *columns: str) -> list[tuple] | str:
    told = ctl(node, "--quiet", f"list_{what}", *columns, "--formatter", "json")
    if told.returncode != 0:
        return told.stderr
    return sorted(tuple(row[column] for column in columns) for row in json.loads(told.stdout))


def test_each_node_lists_the_clients_of_all(cluster):
    connections = []
    expected = {"connections": [], "channels": [], "consumers": [], "queues": []}
    for number, node in enumerate(cluster.running(), 1):
        connections.append(connect(node.amqp))
        channel, queue = connections[-1].channel(), f"of-{node.name}"
        channel.confirm_delivery()
        channel.queue_declare(queue, exclusive=True)
        for _ in range(number + 3):
            channel.basic_publish("", queue, b"")
        channel.basic_qos(prefetch_count=number)
        channel.basic_consume(queue, lambda *_: None, consumer_tag=node.name)
        port = connections[-1]._impl._transport._sock.getsockname()[1]
        name = f"127.0.0.1:{port} -> 127.0.0.1:{node.amqp} (1)"
        expected["connections"].append((f"rabbit@{node.name}", node.amqp, port))
        expected["channels"].append((name, 1, number))
        expected["consumers"].append((queue, name, node.name, number))
        expected["queues"].append((queue, 1, 3, number))
    columns = {
        "connections": ["node", "port", "peer_port"],
        "channels": ["name", "consumer_count", "messages_unacknowledged"],
        "consumers": ["queue_name", "channel_pid", "consumer_tag", "prefetch_count"],
        "queues": ["name", "consumers", "messages_ready", "messages_unacknowledged"],
    }
    for node in cluster.running():
        for what, rows in expected.items():
            eventually(lambda: listed(node, what, *columns[what]), sorted(rows))
    for connection in connections:
        connection.close()
    for node in cluster.running():
        eventually(lambda: [listed(node, what, *columns[what]) for what in columns], [[]] * 4)


@pytest.mark.parametrize("part", ["follows", "leads"])
def test_the_app_of_one_node_is_stopped_and_started(cluster, part):
    node = one_that(cluster, part)
    others = [each for each in cluster.running() if each is not node]
    own = connect(node.amqp)
    channels = [connect(each.amqp).channel() for each in others]
    for channel in channels:
        channel.confirm_delivery()
        channel.queue_declare(part, durable=True, arguments=QUORUM)
    try:
        # The command waits until the client has answered.
        with ThreadPoolExecutor(1) as pool:
            stopped = pool.submit(ctl, node, "stop_app")
            with pytest.raises(ConnectionClosedByBroker, match="320.*shutdown"):
                own.sleep(20)
        assert stopped.result().returncode == 0, stopped.result()
        eventually(lambda: check(node, "is-in-service"), 503)
        with pytest.raises(AMQPError):
            connect(node.amqp)
        eventually(lambda: [ctl(node, command).returncode for command in ("ping", "check_running")], [0, UNAVAILABLE])
        told = lambda: json.loads(ctl(others[0], "cluster_status", "--formatter", "json").stdout)  # noqa: E731
        eventually(lambda: told()["running_nodes"], [f"rabbit@{other.name}" for other in others])
        assert told()["closed_by"][f"rabbit@{node.name}"] == ["stop_app"]
        assert ctl(others[0], "await_online_nodes", "3", "--timeout", "1").returncode != 0
        assert [scrape(each)["rabbitmq_node_in_service"] for each in (node, *others)] == [0, 1, 1]
        for other, channel in zip(others, channels, strict=True):
            channel.basic_publish("", part, other.name.encode(), PERSISTENT, mandatory=True)
            eventually(lambda: check(other, "ready-to-serve-clients"), 200)
            connect(other.amqp).close()
    finally:
        done = ctl(node, "start_app")
    assert done.returncode == 0, done
    with connect(node.amqp) as connection:
        channel = connection.channel()
        assert [channel.basic_get(part, auto_ack=True)[2] for _ in others] == [other.name.encode() for other in others]
        channel.queue_delete(part)
    for channel in channels:
        channel.connection.close()
    cluster.wait_for_voters(3)


def test_each_node_tells_who_is_there_and_waits_for_who_is_not():
    def is_told() -> None:
        leader = cluster.leader()
        running = [f"rabbit@{node.name}: {'leader' if node is leader else 'voter'}" for node in cluster.running()]
        for node in cluster.running():
            eventually(lambda: status(node), (["rabbit@a", "rabbit@b", "rabbit@c"], running))
            assert (done := ctl(node, "await_online_nodes", str(len(running)), "--timeout", "20")).returncode == 0, done
            assert (done := ctl(node, *LED)).returncode == 0, done

    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        with connect(cluster.leader().amqp) as connection:
            connection.channel().queue_declare("q", durable=True, arguments=QUORUM)
        is_told()
        away = cluster.leader()
        away.end()
        is_told()
        asked = one_that(cluster, "follows")
        with subprocess.Popen([BINARY, "ctl", "--data-dir", asked.data, "await_online_nodes", "3", "--timeout", "60"]) as waits:
            assert "Not enough nodes joined" in (done := ctl(asked, "await_online_nodes", "3", "--timeout", "2")).stderr, done
            assert done.returncode != 0 and waits.poll() is None
            cluster.start(away.name)
            assert waits.wait(60) == 0
        is_told()


def test_a_node_has_not_finished_its_first_sync_until_it_counts():
    """The second node is a learner until there is a third, whether there are quorum queues or not."""
    with Cluster(begins=False) as cluster:
        first, second, third = cluster.nodes.values()
        first.start(cluster.peers.split(",")[0])
        cluster.leader()
        second.start(cluster.peers.rpartition(",")[0])
        eventually(lambda: status(second), (["rabbit@a", "rabbit@b"], ["rabbit@a: leader", "rabbit@b: learner"]))
        told = ctl(second, SYNCED)
        assert told.returncode == UNAVAILABLE and "rabbit@b has promotable replicas" in told.stderr, told
        assert ctl(first, SYNCED).returncode == 0
        cluster.start(third.name)
        cluster.wait_for_voters(3)
        assert [ctl(node, SYNCED).returncode for node in cluster.running()] == [0] * 3


def test_what_is_said_of_one_node_is_true_of_that_one():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        asked, away = (node for node in cluster.running() if node is not leader)
        for verb in ("listeners", "status"):
            told = ctl(asked, verb).stdout
            assert [f"port: {node.amqp}," in told for node in (leader, asked, away)] == [False, True, False], told
        told = subprocess.run(
            [BINARY, "ctl", "--uri", f"http://127.0.0.1:{asked.http}", "-n", f"rabbit@{away.name}", "shutdown"], capture_output=True, text=True
        )
        assert f"is the address of rabbit@{asked.name}, not of rabbit@{away.name}" in told.stderr, told

        away.end()
        with connect(leader.amqp) as connection:
            channel = connection.channel()
            for number in range(20):
                channel.queue_declare(f"q{number}", durable=True)
        eventually(lambda: get(asked, f"nodes/rabbit@{away.name}")["entries_behind"] >= 20, True)
        states = {f"rabbit@{node.name}": "nodedown" if node is away else "running" for node in (leader, asked, away)}
        assert get(asked, "vhosts/%2F")["cluster_state"] == states
        assert [send(asked, "POST", f"warren/maintenance?node=rabbit@{name}")[0] for name in (away.name, "typo")] == [503, 404]


def test_the_last_node_that_is_drained_says_that_it_goes_on_leading():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        told = [ctl(node, "drain") for node in sorted(cluster.running(), key=lambda node: node is leader)]
        assert [(it.returncode, "goes on leading" in it.stderr) for it in told] == [(0, False), (0, False), (0, True)]
        eventually(lambda: [it["severity"] for it in get(leader, "attention")["items"] if it["kind"] == "node_closed"], ["critical"] * 3)


@pytest.mark.parametrize("close", ["stop_app", "suspend_listeners"])
def test_drain_warns_when_it_leaves_clients_no_node(close: str):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        first, second = (node for node in cluster.running() if node is not leader)
        assert "takes clients" not in ctl(first, "drain").stderr
        assert ctl(second, close).returncode == 0
        eventually(lambda: get(leader, f"nodes/rabbit@{second.name}")["closed_by"], [close])
        told = ctl(leader, "drain")
        assert told.returncode == 0 and "no node of the cluster takes clients" in told.stderr


def test_a_client_that_does_not_answer_keeps_no_drained_node_in_the_lead():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        _silent = connect(leader.amqp)
        since = time.monotonic()
        assert ctl(leader, "drain").returncode == 0
        assert cluster.leader() is not leader and time.monotonic() - since < 20


@pytest.mark.parametrize("path", ["connections/username/guest", "vhosts/%2F"])
def test_an_order_that_waits_for_a_leader_reaches_the_clients_that_come_back_to_it(path: str):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        # Not the one that leads next: its own clients are back first.
        follower = [node for node in cluster.running() if node is not leader][-1]
        connections = [connect(follower.amqp) for _ in range(30)]
        leader.freeze()
        time.sleep(0.5)
        eventually(lambda: send(follower, "DELETE", path)[0], 204)
        for connection in connections:
            with pytest.raises(ConnectionClosedByBroker):
                connection.sleep(5)


def test_a_connection_counts_as_closed_when_its_node_has_heard_so():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        follower, frozen = (node for node in cluster.running() if node is not leader)
        connections = [connect(frozen.amqp)]
        frozen.freeze()
        assert send(leader, "DELETE", "connections/username/guest")[0] == 202
        frozen.signal(signal.SIGCONT)
        with pytest.raises(ConnectionClosedByBroker):
            connections.pop().sleep(20)
        connections += [connect(follower.amqp) for _ in range(40)]
        eventually(lambda: send(leader, "DELETE", "connections/username/guest")[0], 204)
        leader.end()
        for connection in connections:
            with pytest.raises(ConnectionClosedByBroker):
                connection.sleep(5)


def test_the_lead_is_moved_by_the_name_of_a_stream():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        follower = one_that(cluster, "follows")
        connect(follower.amqp).channel().queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        assert ctl(follower, "transfer_leadership", "s", f"rabbit@{follower.name}", "--all-queues").returncode == 0
        assert cluster.leader() is follower
