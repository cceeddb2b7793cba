"""Nodes that are joined and parted by RabbitMQ's commands, and pods that find each other as those of its operator do."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from pika.exceptions import ConnectionClosedByBroker

from nodes import BINARY, Cluster, Node, free_ports, get, scrape, send
from test_forming import can_mount
from test_operation import UNAVAILABLE, ctl, eventually, one_that
from traffic import PERSISTENT, Publisher, check, connect


def start_by_itself(node: Node, secret: str = "test") -> None:
    node.options = ["--cluster-listen", f"127.0.0.1:{node.port}"]
    node.start(None, secret)


def does(node: Node, *words: str) -> str:
    done = ctl(node, *words)
    assert done.returncode == 0, done
    return done.stdout


def refuses(node: Node, *words: str) -> str:
    done = ctl(node, *words)
    assert done.returncode != 0, done
    return done.stderr


def wait_until_it_serves(node: Node) -> None:
    eventually(lambda: ctl(node, "check_virtual_hosts").returncode, 0)


def join(node: Node, other: Node) -> str:
    return does(node, "join_cluster", f"127.0.0.1:{other.port}")


def names(node: Node) -> list[str]:
    return sorted(other["name"].removeprefix("rabbit@") for other in get(node, "nodes"))


def queues(node: Node) -> list[str]:
    return sorted(queue["name"] for queue in get(node, "queues"))


def keep_a_message(node: Node, queue: str) -> None:
    with connect(node.amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(queue, durable=True)
        channel.basic_publish("", queue, b"kept", PERSISTENT)


@pytest.fixture
def apart():
    """Three nodes that listen for others, and know of none."""
    with Cluster(begins=False) as cluster:
        for node in cluster.nodes.values():
            start_by_itself(node)
        for node in cluster.nodes.values():
            wait_until_it_serves(node)
        yield cluster


def test_one_node_grows_to_three_and_shrinks_again_while_its_clients_work(apart):
    a, b, c = apart.nodes.values()
    publisher = Publisher(apart)
    publisher.ports = [a.amqp]
    publisher.start()
    publisher.wait_for_confirm(time.monotonic())
    with connect(a.amqp) as steady:
        # As RabbitMQ's guide has it, and as it may be done since 4.1.
        does(b, "stop_app")
        does(b, "reset")
        join(b, a)
        does(b, "start_app")
        join(c, b)
        apart.wait_for_voters(3)
        assert "already a member" in join(c, a) and "already a member" in does(c, "join_cluster", "rabbit@b")
        for node in (b, c):
            assert queues(node) == ["jobs", "orders"]
            connect(node.amqp).close()

        assert "stop_app first" in refuses(c, "reset")
        does(c, "stop_app")
        does(c, "reset")
        does(b, "force_reset")
        does(c, "start_app")
        for node in (b, c):
            assert (names(node), queues(node)) == ([node.name], [])
            connect(node.amqp).close()
        eventually(lambda: names(a), ["a"])
        steady.channel().close()
    publisher.stopping = True
    publisher.join()
    check(publisher, a.amqp)
    assert "ERROR" not in "".join(map(apart.says, "abc"))


def test_a_reset_is_answered_although_a_client_does_not_answer_its_close(apart):
    a, b, _ = apart.nodes.values()
    join(b, a)
    _deaf = connect(b.amqp)
    does(b, "force_reset")
    assert names(b) == ["b"]


def test_the_node_that_leads_leaves_and_joins_again(apart):
    a, b, c = apart.nodes.values()
    keep_a_message(a, "orders")
    join(b, a)
    join(c, a)
    apart.wait_for_voters(3)
    c.end()
    eventually(apart.parts, {"a": "leader", "b": "voter"})
    assert "could not go on without rabbit@b, since these are away: rabbit@c" in refuses(b, "force_reset")
    start_by_itself(c)
    apart.wait_for_voters(3)

    does(b, "drain")
    does(a, "stop_app")
    assert "start_app starts it" in refuses(a, "revive")
    does(a, "reset")
    assert (names(a), queues(a)) == (["a"], [])
    eventually(lambda: names(b), ["b", "c"])
    assert "belongs to a cluster with b, c: reset it first" in refuses(b, "join_cluster", f"127.0.0.1:{a.port}")
    join(a, c)
    does(a, "start_app")
    apart.wait_for_voters(3)
    with connect(a.amqp) as connection:
        assert connection.channel().basic_get("orders")[2] == b"kept"


def test_no_node_leaves_unless_the_others_show_that_they_can_write(apart):
    a, b, c = apart.nodes.values()
    join(b, a)
    join(c, a)
    apart.wait_for_voters(3)
    does(c, "set_disk_free_limit", "100000GB")
    assert "could not go on without rabbit@b, since rabbit@c is low on disk" in refuses(b, "force_reset")
    does(c, "set_disk_free_limit", "1MB")
    # Nobody has missed it yet.
    c.freeze()
    assert "could not go on without rabbit@b" in refuses(b, "force_reset")
    keep_a_message(a, "orders")
    assert names(a) == ["a", "b", "c"]


def join_later(node: Node, other: Node) -> None:
    """Leaves the node as it is for a moment of any join: it has given up its data, and has not spoken to anybody since."""
    (obstacle := node.data / "nodes").mkdir()
    assert ctl(node, "join_cluster", f"127.0.0.1:{other.port}", "--timeout", "3").returncode != 0
    assert node.process.wait(30) != 0 and (node.data / "join").exists()
    obstacle.rmdir()


def test_a_node_is_not_taken_in_by_one_that_has_left_since_it_was_told_to_join(apart):
    a, b, c = apart.nodes.values()
    join(c, a)
    keep_a_message(a, "orders")
    join_later(b, a)
    does(c, "force_reset")
    eventually(lambda: ctl(c, "check_virtual_hosts").returncode == 0 and names(c), ["c"])
    a.freeze()
    start_by_itself(b)
    eventually(lambda: "b waits to be taken into another cluster than that of c" in apart.says("c") or names(c), True)
    a.signal(signal.SIGCONT)
    wait_until_it_serves(b)
    eventually(lambda: (names(b), queues(b), names(c)), (["a", "b"], ["orders"], ["c"]))


def test_a_damaged_node_is_not_filled_by_one_that_has_left_while_it_was_away():
    with Cluster("abcd", begins=False) as cluster:
        a, b, c, d = cluster.nodes.values()
        for node in (a, b, c, d):
            start_by_itself(node)
        for node in (a, b, c, d):
            wait_until_it_serves(node)
        join(b, a)
        join(c, a)
        eventually(lambda: sorted(it["cluster_part"] for it in get(a, "nodes")), ["leader", "voter", "voter"])
        join(d, a)
        keep_a_message(d, "orders")
        eventually(lambda: (d.data / "destination").read_text().startswith("="), True)
        d.end()
        does(c, "force_reset")
        eventually(lambda: ctl(c, "check_virtual_hosts").returncode == 0 and names(c), ["c"])
        for file in (d.data / "wal").iterdir():
            file.unlink()
        a.end()
        b.end()
        # Nobody needs it whose log is whole.
        (a.data / "destination").write_bytes(b"\xff")
        start_by_itself(d)
        eventually(lambda: "d waits to be taken into another cluster than that of c" in cluster.says("c") or names(c), True)
        for node in (a, b):
            start_by_itself(node)
        eventually(lambda: ctl(d, "check_virtual_hosts").returncode, 0, 40)
        eventually(lambda: (names(d), queues(d), names(c)), (["a", "b", "d"], ["orders"], ["c"]))


def test_a_node_follows_the_one_that_it_was_told_to_join(apart):
    a, b, c = apart.nodes.values()
    keep_a_message(a, "orders")
    join_later(c, b)
    join(b, a)
    start_by_itself(c)
    apart.wait_for_voters(3)
    assert queues(c) == ["orders"]


def test_nodes_that_join_without_disk_space_block_no_publishers(apart):
    a, b, c = apart.nodes.values()
    for node in (b, c):
        node.end()
        node.environment["WARREN_STORAGE__DISK_FREE_LIMIT"] = "100000GiB"
        start_by_itself(node)
        wait_until_it_serves(node)
        join(node, a)
    for is_restarted in (False, True):
        if is_restarted:
            a.end()
            start_by_itself(a)
            wait_until_it_serves(a)
        eventually(lambda: [(it["running"], it["entries_behind"]) for it in get(a, "nodes")], [(True, 0)] * 3)
        time.sleep(2)
        assert apart.parts() == {"a": "leader", "b": "learner", "c": "learner"}
        keep_a_message(b, "orders")
    # With one that has space, most have.
    does(c, "set_disk_free_limit", "1MB")
    apart.wait_for_voters(3)
    keep_a_message(b, "orders")


def test_one_of_two_voters_is_not_forgotten_while_a_third_node_is_to_count():
    with Cluster("abcd") as cluster:
        eventually(lambda: sorted(cluster.parts().values()), ["leader", "learner", "voter", "voter"])
        leader, learner, gone, stays = (cluster.nodes[name] for name, _ in sorted(cluster.parts().items(), key=lambda it: it[1]))
        learner.end()
        gone.end()
        eventually(lambda: len(cluster.parts()), 2)
        does(leader, "forget_cluster_node", f"rabbit@{gone.name}")
        assert "is one of two nodes that count" in refuses(leader, "forget_cluster_node", f"rabbit@{stays.name}")


def test_a_node_that_joins_takes_no_message_over_http(apart):
    a, _, c = apart.nodes.values()
    assert send(c, "PUT", "queues/%2F/orders", {"durable": True})[0] == 201
    message = {"properties": {"delivery_mode": 2}, "routing_key": "orders", "payload": "", "payload_encoding": "string"}
    with ThreadPoolExecutor(1) as pool:
        joined = pool.submit(join, c, a)
        while "gives up its data" not in apart.says("c") and not joined.done():
            time.sleep(0.005)
        with contextlib.suppress(OSError):
            assert "true" not in str(send(c, "POST", "exchanges/%2F/amq.default/publish", message)).lower()
        joined.result()


def test_a_node_that_cannot_join_keeps_what_it_has(apart):
    a, b, c = apart.nodes.values()
    keep_a_message(b, "orders")
    c.end(signal.SIGTERM)
    assert "cannot be joined" in refuses(a, "join_cluster", f"127.0.0.1:{c.port}")
    start_by_itself(c, secret="another")
    wait_until_it_serves(c)
    assert "is this node itself" in refuses(a, "join_cluster", "rabbit@a")
    assert "its cluster.secret is not that of this node" in refuses(a, "join_cluster", f"127.0.0.1:{c.port}")
    done = ctl(b, "join_cluster", f"127.0.0.1:{a.port}")
    assert done.returncode == UNAVAILABLE and "the queue 'orders' has messages" in done.stderr, done
    with connect(b.amqp) as connection:
        assert connection.channel().basic_get("orders")[2] == b"kept"
    assert [names(node) for node in (a, b, c)] == [["a"], ["b"], ["c"]]


def test_a_node_that_the_others_cannot_reach_does_not_join(apart):
    a, _, c = apart.nodes.values()
    c.end()
    c.name, c.data, c.options = "nowhere.invalid", apart.folder / "other", ["--cluster-listen", f"0.0.0.0:{c.port}"]
    c.start(None)
    eventually(lambda: "node=\"nowhere.invalid\" version" in apart.says("c"), True)
    wait_until_it_serves(c)
    assert f"cannot be reached at nowhere.invalid:{c.port}" in refuses(c, "join_cluster", f"127.0.0.1:{a.port}")


def test_a_node_that_was_forgotten_is_reset_and_joins_again(apart):
    a, b, c = apart.nodes.values()
    keep_a_message(a, "orders")
    join(b, a)
    join(c, a)
    apart.wait_for_voters(3)
    c.end()
    eventually(lambda: ctl(a, "forget_cluster_node", "rabbit@c").returncode, 0)
    start_by_itself(c)
    eventually(lambda: "c was taken out of the cluster" in apart.says("c"), True)
    # So a client with a list of nodes goes on to the next one.
    with socket.create_connection(("127.0.0.1", c.amqp), timeout=5) as client:
        assert client.recv(1) == b""
    does(c, "--quiet", "stop_app")
    does(c, "--quiet", "reset")
    assert (names(c), queues(c)) == (["c"], [])
    join(c, a)
    does(c, "start_app")
    apart.wait_for_voters(3)
    assert queues(c) == ["orders"]


def test_the_others_learn_where_the_node_that_leads_has_moved_to(apart):
    def move(*nodes: Node) -> None:
        for node in apart.running():
            node.end()
        for node in nodes:
            (node.port,) = free_ports(1)

    a, b, c = apart.nodes.values()
    join(b, a)
    join(c, a)
    apart.wait_for_voters(3)
    # Of the two that run next it has more of the log, and so it leads.
    b.end()
    keep_a_message(a, "orders")
    move(a)
    for node in a, b:
        start_by_itself(node)
    assert apart.leader() is a
    start_by_itself(c)
    apart.wait_for_voters(3)
    time.sleep(1)
    move(b, c)
    for node in a, b, c:
        start_by_itself(node)
    apart.wait_for_voters(3)


def test_a_node_says_where_others_look_for_it_in_vain():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        node.end()
        stale, (node.port,) = node.port, free_ports(1)
        cluster.start(node.name)
        eventually(lambda: f"(others look for this node at 127.0.0.1:{stale})" in cluster.says(node.name), True)


def test_of_two_nodes_that_join_each_other_one_keeps_its_data(apart):
    a, b, c = apart.nodes.values()
    c.end()
    with ThreadPoolExecutor() as both:
        done = list(both.map(lambda node, other: ctl(node, "join_cluster", f"127.0.0.1:{other.port}"), (a, b), (b, a)))
    assert sum("gives up its data" in apart.says(name) for name in "ab") <= 1, done
    for node in (a, b):
        wait_until_it_serves(node)
        connect(node.amqp).close()


def test_a_node_with_the_name_of_a_member_does_not_join(apart):
    a, b, c = apart.nodes.values()
    join(b, a)
    c.end()
    c.name, c.data = "b", apart.folder / "twin"
    start_by_itself(c)
    wait_until_it_serves(c)
    assert "another process with the name b is there" in refuses(c, "join_cluster", f"127.0.0.1:{a.port}")


def test_a_node_that_has_given_up_its_data_waits_for_the_others(apart):
    """It is killed when it has noted that, and they are away when it is back. A cluster of its own would be a second broker."""
    a, b, c = apart.nodes.values()
    c.end()
    keep_a_message(a, "orders")
    does(b, "add_vhost", "former")
    a.end()
    b.end()
    (b.data / "join").write_text(f"a=127.0.0.1:{a.port}\n")
    start_by_itself(b)
    eventually((b.data / "join").exists, False)
    b.end()
    start_by_itself(b)
    eventually(lambda: "waits to be taken in by a" in apart.says("b"), True)
    start_by_itself(a)
    eventually(apart.parts, {"a": "leader", "b": "learner"})
    assert queues(b) == ["orders"] and "former" not in does(b, "list_vhosts")


def test_a_node_that_was_reset_before_it_was_given_peers_joins_them(apart):
    a, b, c = apart.nodes.values()
    join(b, a)
    keep_a_message(a, "kept")
    c.end(signal.SIGTERM)
    c.options = []
    c.start(",".join(f"{node.name}=127.0.0.1:{node.port}" for node in (a, c)))
    wait_until_it_serves(c)
    assert queues(c) == [] and "name one of them" in refuses(c, "join_cluster", f"127.0.0.1:{b.port}")
    does(c, "join_cluster", "rabbit@a")
    apart.wait_for_voters(3)
    assert queues(c) == ["kept"]


def test_a_node_whose_configuration_names_others_is_not_reset():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        for node in (one_that(cluster, "follows"), leader):
            assert "would join again at once" in refuses(node, "force_reset")
        assert cluster.leader() is leader
        cluster.wait_for_voters(3)


OPERATORS_CONF = """
queue_master_locator = min-masters
disk_free_limit.absolute = 2GB
cluster_partition_handling = pause_minority
cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s
cluster_formation.k8s.host = kubernetes.default
cluster_formation.k8s.address_type = hostname
cluster_formation.target_cluster_size_hint = 3
cluster_name = shop
total_memory_available_override_value = 1717986919
"""
STARTUP_PROBE = ["eval", "rabbit_nodes:reached_target_cluster_size()."]


@pytest.mark.skipif(not can_mount(), reason="only root can give a process names of its own")
def test_pods_of_rabbitmqs_operator_are_one_cluster():
    """With the files and variables that it gives them. They share this machine's network, so each listens at its own address."""
    pods = [f"shop-server-{ordinal}.shop-nodes.default" for ordinal in range(3)]
    with Cluster(pods, begins=False) as cluster:
        (port,), folder = free_ports(1), cluster.folder
        (folder / "hosts").write_text("".join(f"127.0.0.{number} {pod}\n" for number, pod in enumerate(pods, 2)))
        (folder / "rabbitmq.conf").write_text(OPERATORS_CONF)
        (folder / "enabled_plugins").write_text("[rabbitmq_peer_discovery_k8s,rabbitmq_prometheus,rabbitmq_management].")
        (folder / ".erlang.cookie").write_text(os.urandom(16).hex())
        for number, node in enumerate(cluster.nodes.values(), 2):
            # Neither a name nor a secret but those of RabbitMQ's.
            hide = f'mount --bind {folder}/hosts /etc/hosts && unset WARREN_CLUSTER__SECRET && exec "$0" "$@"'
            node.within, node.is_named = ["unshare", "--mount", "bash", "-c", hide], False
            node.options = ["--cluster-listen", f"127.0.0.{number}:{port}"]
            node.environment = {
                "HOME": str(folder),
                "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
                "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
                "RABBITMQ_USE_LONGNAME": "true",
                "RABBITMQ_NODENAME": f"rabbit@{node.name}",
                "RABBITMQ_DIST_PORT": str(port),
            }
        first, *others = cluster.nodes.values()
        for node in others:
            node.start(None)
        eventually(lambda: "another node is there" in cluster.says(others[0].name), True)
        assert does(others[0], *STARTUP_PROBE) == "false\n"
        first.start(None)
        cluster.wait_for_voters(3)
        for node in cluster.running():
            assert does(node, *STARTUP_PROBE) == "true\n"
        # What it does to pods after it has made them, and before it ends one.
        does(first, "enable_feature_flag", "all")
        does(first, "rebalance", "all")
        for verb in ("await_online_quorum_plus_one", "await_online_synchronized_mirror", "drain"):
            does(first, verb, "-t", "604800")
        assert get(others[0], "cluster-name")["name"] == "shop"


def test_a_node_that_is_forgotten_while_it_runs_knows_that():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leaving = one_that(cluster, "follows")
        does(leaving, "stop_app")
        done = ctl(cluster.leader(), "forget_cluster_node", f"rabbit@{leaving.name}")
        assert done.returncode == 0 and "fewer than three nodes count" in done.stderr, done
        eventually(lambda: f"rabbit@{leaving.name}: outside" in ctl(leaving, "cluster_status").stdout, True)
        assert "was taken out of the cluster" in refuses(leaving, "start_app")


@pytest.mark.parametrize("who", ["leads", "follows"])
def test_a_node_is_forgotten_after_its_stop_app_as_rabbitmq_has_it(apart, who):
    a, b, c = apart.nodes.values()
    join(b, a)
    join(c, a)
    apart.wait_for_voters(3)
    keep_a_message(a, "orders")
    leaving = a if who == "leads" else c
    assert "is running" in refuses(b, "forget_cluster_node", f"rabbit@{leaving.name}")
    does(leaving, "stop_app")
    does(b, "forget_cluster_node", f"rabbit@{leaving.name}")
    # It waits three seconds to hear of that.
    eventually(lambda: ctl(leaving, "reset").returncode, 0)
    does(leaving, "start_app")
    assert (names(leaving), queues(leaving), queues(b)) == ([leaving.name], [], ["orders"])
    eventually(lambda: names(b), sorted(set("abc") - {leaving.name}))


@pytest.mark.parametrize(("verb", "undo", "text"), [("drain", "revive", "maintenance"), ("stop_app", "start_app", "shutdown")])
def test_a_node_without_a_leader_goes_out_of_service(verb, undo, text):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        last = one_that(cluster, "follows")
        idle = connect(last.amqp)
        for node in cluster.running():
            if node is not last:
                node.end()
        does(last, verb)
        with pytest.raises(ConnectionClosedByBroker, match=f"320.*{text}"):
            idle.sleep(5)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((last.host, last.amqp))
        for name, node in cluster.nodes.items():
            if node is not last:
                cluster.start(name)
        eventually(lambda: get(cluster.leader(), f"nodes/rabbit@{last.name}").get("closed_by"), [verb])
        does(last, undo)
        keep_a_message(last, "q")


def left_behind(a: Node, others: list[Node], start) -> Node:
    """One of the others, which is back after `a` has gone on without them."""
    keep_a_message(a, "q")
    for node in (*others, a):
        node.end()
    does(a, "force_boot")
    start(a)
    wait_until_it_serves(a)
    start(others[0])
    eventually(lambda: "other data" in ctl(others[0], "cluster_status").stdout, True)
    return others[0]


def test_a_node_that_was_left_behind_is_reset_and_joins_by_rabbitmqs_commands(apart):
    a, *others = apart.nodes.values()
    for node in others:
        join(node, a)
    apart.wait_for_voters(3)
    node = left_behind(a, others, start_by_itself)
    does(node, "stop_app")
    assert "force_reset has this node give up its data" in refuses(node, "reset")
    does(node, "force_reset")
    join(node, a)
    does(node, "start_app")
    assert (names(node), queues(node)) == (["a", "b"], ["q"])


def test_a_node_whose_configuration_names_the_others_joins_them_after_force_reset():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        a = cluster.leader()
        node = left_behind(a, [it for it in cluster.running() if it is not a], lambda it: cluster.start(it.name))
        assert (done := ctl(node, "force_reset")).returncode == 0 and not done.stderr, done
        assert "already a member" in join(node, a)
        assert queues(node) == ["q"]


def by_name(here: Node, node: Node, *words: str) -> subprocess.CompletedProcess:
    """Runs the tool on the machine of the first, for the second."""
    command, environment = [BINARY, "ctl", "-n", f"rabbit@{node.name}", *words], {"WARREN_NODE__DATA_DIR": here.data}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)


def test_the_name_of_the_host_does_not_stand_for_its_node_if_a_member_is_called_so():
    with Cluster([socket.gethostname().split(".")[0], "moved", "third"]) as cluster:
        cluster.wait_for_voters(3)
        namesake, here, _ = cluster.nodes.values()
        for verb in "stop_app", "force_reset":
            assert "the node here is rabbit@moved" in by_name(here, namesake, verb).stderr
            assert "of rabbit@moved, not of" in refuses(here, "-n", f"rabbit@{namesake.name}", verb)
        connect(here.amqp).close()
        assert by_name(namesake, namesake, "ping").returncode == 0


def test_a_node_that_would_join_a_cluster_without_a_leader_keeps_its_data(apart):
    a, b, c = apart.nodes.values()
    join(b, a)
    # Before its admission is on its disk it belongs to no cluster, and says that.
    eventually(lambda: get(a, "nodes/rabbit@b")["entries_behind"], 0)
    a.end()
    does(c, "add_user", "kept", "secret")
    eventually(lambda: "no node leads" in ctl(b, "cluster_status").stderr, True)
    assert "no node leads in the cluster of" in refuses(c, "join_cluster", f"127.0.0.1:{b.port}", "--timeout", "10")
    assert "kept" in does(c, "list_users")


def test_a_node_that_was_forgotten_is_not_online():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), one_that(cluster, "follows")
        does(node, "stop_app")
        does(leader, "forget_cluster_node", f"rabbit@{node.name}")
        assert "Not enough nodes" in refuses(leader, "await_online_nodes", "3", "--timeout", "1")
        assert by_name(leader, node, "shutdown", "--timeout", "20").returncode != 75
        node.end(signal.SIGKILL)
        cluster.start(node.name)
        eventually(lambda: ctl(node, "ping").returncode, 0)
        eventually(lambda: scrape(node)["rabbitmq_node_in_service"], 0)


def test_the_tools_reach_another_node_through_that_of_their_machine():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        here, other = (node for node in cluster.running() if node is not leader)
        named = lambda node, *words: by_name(here, node, *words)
        assert named(here, "check_port_connectivity").returncode == 0
        for node in (other, leader):
            assert f"OS PID: {node.process.pid}\n" in named(node, "status").stdout
        assert named(other, "drain").returncode == 0
        status = lambda: json.loads(does(here, "cluster_status", "--json"))
        drained = lambda: [name for name, state in status()["maintenance_status"].items() if state == "marked for maintenance"]
        eventually(drained, [f"rabbit@{other.name}"])
        assert status()["cluster_part"][f"rabbit@{leader.name}"] == "leader"
        assert named(other, "force_boot").returncode != 0 and not (here.data / "force_boot").exists()
        assert named(leader, "shutdown").returncode == 0
        assert leader.process.wait(5) == 0 and here.process.poll() is None and other.process.poll() is None
        members = json.loads(does(here, "metadata_store_status", "--json"))
        assert sorted(member["Raft State"] for member in members) == ["follower", "leader", "nodedown"]
        by_state = {member["Raft State"]: (member["Term"], member["Last Log Index"]) for member in members}
        assert by_state["leader"] >= by_state["nodedown"] > (0, 0)
        assert named(leader, "stop_app").returncode == UNAVAILABLE
        connect(here.amqp).close()
        # No node leads without it.
        assert "no longer heard" in named(other, "shutdown", "--timeout", "20").stdout
        assert other.process.wait(20) == 0
        assert "no longer running" in named(here, "shutdown").stdout and here.process.poll() == 0


@pytest.mark.skipif(not can_mount(), reason="only root can give a process names of its own")
def test_the_tools_refuse_another_node_at_the_usual_port_of_the_host_that_is_named():
    with Cluster("a", begins=False) as cluster:
        node, hosts = cluster.nodes["a"], cluster.folder / "hosts"
        node.host, node.http, node.options = "127.0.0.77", 15672, ["--set", "management.bind=127.0.0.77"]
        node.start(None)
        wait_until_it_serves(node)
        hosts.write_text(f"{node.host} a a.example c\n")
        within = ["unshare", "--mount", "sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$0" "$@"']
        stop = lambda host: subprocess.run([*within, BINARY, "ctl", "-n", f"rabbit@{host}", "stop_app"], capture_output=True, text=True)
        assert "is the address of rabbit@a, not of rabbit@c" in stop("c").stderr
        connect(node.amqp).close()
        assert [stop(host).returncode for host in ("a", "a.example", node.host)] == [0] * 3
