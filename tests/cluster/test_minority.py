"""What can be seen and done at a node while none leads."""

import base64
import http.client
import json
import socket
import time

import pytest

from nodes import Cluster, Node, get
from test_commands import QUORUM, listed, status
from test_operation import UNAVAILABLE, check, ctl, eventually, one_that
from traffic import PERSISTENT, connect

WHY = "no node leads: clients wait until most of the voters are there"
READS = ("GET", "HEAD", "OPTIONS")


def ask(node: Node, method: str, path: str, login: str = "guest:guest") -> tuple[int, str | None, str]:
    """The status, why no node leads, and the body."""
    asker = http.client.HTTPConnection(node.host, node.http, timeout=30)
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}", "Content-Type": "application/json"}
    asker.request(method, path, None if method == "GET" else "{}", headers)
    answer = asker.getresponse()
    return answer.status, answer.headers["x-warren-no-leader"], answer.read().decode()


def done(node: Node, *words: str) -> None:
    told = ctl(node, *words)
    assert told.returncode == 0, told


def leave_alone(cluster: Cluster, last: Node) -> list[Node]:
    """Ends the others when this one has everything."""
    # What it has said of itself may be a second old.
    uptime = lambda: get(last, f"nodes/rabbit@{last.name}").get("uptime")  # noqa: E731
    before = uptime()
    eventually(lambda: uptime() != before, True)
    eventually(lambda: {node["entries_behind"] for node in get(last, "nodes")}, {0})
    others = [node for node in cluster.running() if node is not last]
    for node in others:
        node.freeze()
    for node in others:
        node.end()
    eventually(lambda: check(last, "is-in-service"), 503)
    return others


def fill(node: Node) -> None:
    connection = connect(node.amqp)
    channel = connection.channel()
    channel.confirm_delivery()
    channel.exchange_declare("shop", "topic", durable=True)
    for queue, arguments, count in [("orders", QUORUM, 7), ("mails", {}, 3), ("past", {"x-queue-type": "stream"}, 2)]:
        channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.queue_bind(queue, "shop", f"{queue}.#")
        for _ in range(count):
            channel.basic_publish("shop", queue, b"x", PERSISTENT)
    for _ in range(2):
        channel.basic_ack(channel.basic_get("orders")[0].delivery_tag)
    connection.close()


@pytest.mark.parametrize("part", ["follows", "leads"])
def test_a_node_that_is_alone_shows_what_it_has_up_to_the_last_change(part):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        last = one_that(cluster, part)
        fill(last)
        done(last, "set_policy", "short", "^mails$", '{"max-length": 10}')
        done(last, "add_user", "former", "secret")
        done(last, "set_user_tags", "former", "administrator")
        assert ask(last, "GET", "/api/whoami", "former:secret")[:2] == (200, None)
        done(last, "delete_user", "former")
        exported = get(last, "definitions")
        assert [get(node, "definitions") for node in cluster.running()] == [exported] * 3
        # Followers tell how far they are once a second.
        time.sleep(1.2)
        others = leave_alone(cluster, last)

        assert get(last, "definitions") == exported
        assert ask(last, "GET", "/api/whoami", "former:secret")[0] == 401
        assert listed(last, "queues", "name", "state") == [(name, "minority") for name in ("mails", "orders", "past")]
        queues = {queue["name"]: queue for queue in get(last, "queues?enable_queue_totals=true")}
        assert {name: queue.get("messages") for name, queue in queues.items()} == {"orders": 5, "mails": 3, "past": None}
        assert not {"messages_ready", "consumers"} & set(queues["orders"]), "nobody knows that"
        assert (queues["orders"]["leader"], queues["orders"]["online"]) == (None, [f"rabbit@{last.name}"])
        assert queues["mails"]["policy"] == "short"
        assert status(last) == ([f"rabbit@{name}" for name in "abc"], [f"rabbit@{last.name}: voter"])
        for words in ("list_users", "export_definitions -", "report"):
            told = ctl(last, *words.split())
            assert told.returncode == 0 and "guest" in told.stdout, told
            assert told.stderr.count("may be out of date") == 1 and WHY in told.stderr, told

        for node in others:
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        assert ask(last, "GET", "/api/queues")[:2] == (200, None)
        eventually(lambda: get(last, "queues/%2F/orders")["messages"], 5)


def test_it_changes_nothing_but_itself_and_that_only_from_its_machine():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        last = one_that(cluster, "follows")
        fill(last)
        leave_alone(cluster, last)
        asked = []
        for path, methods in get(last, "openapi.json")["paths"].items():
            path = path.replace("{vhost}", "%2F").replace("{queue}", "orders").replace("{exchange}", "shop")
            asked += [(method.upper(), path.replace("{", "").replace("}", "")) for method in methods if method != "parameters"]
        began, before = time.monotonic(), get(last, "definitions")
        answers = {request: ask(last, *request) for request in asked}
        assert time.monotonic() - began < len(asked) / 4, "it does not wait for a leader each time"
        assert len(answers) > 200 and all(WHY in why for _, why, _ in answers.values())
        assert {request: body for request, (code, _, body) in answers.items() if code == 404 or code == 500} == {}
        changes = {path for (method, path), (code, _, _) in answers.items() if method not in READS and code != 503}
        assert all("login" in path or path.startswith("/api/auth/") for path in changes), changes
        assert get(last, "definitions") == before
        for path, code in [("/", 200), ("/api/health/checks/local-alarms", 200), ("/api/connections", 503), ("/api/queues/%2F/none", 503)]:
            assert ask(last, "GET", path)[0] == code, path
        assert ask(last, "GET", "/api/users", "guest:wrong")[0] == 401

        done(last, "set_log_level", "debug")
        done(last, "status")
        assert listed(last, "unresponsive_queues", "name") == [("mails",), ("orders",), ("past",)]
        # Some of them would find that there is nothing to do.
        refused = ["add_user new secret", "purge_queue orders", "reset", "add_vhost /"]
        refused += ["authenticate_user guest guest", "restart_stream past", "check_alarms"]
        for words in [*refused, "restart_vhost", "force_checkpoint", "await_online_nodes 1 -t 3", "check_running"]:
            told = ctl(last, *words.split())
            assert told.returncode == UNAVAILABLE and WHY in told.stderr, told
        done(last, "stop")
        assert last.process.wait(20) == 0


def test_nobody_keeps_a_connection_to_what_it_knew():
    with Cluster(begins=False) as cluster:
        cluster.start("a")
        node = cluster.nodes["a"]
        eventually(lambda: check(node, "is-in-service"), 503)
        with socket.create_connection((node.host, node.http), timeout=8) as client, client.makefile("rb") as answer:
            client.sendall(b"GET /unknown HTTP/1.1\r\nhost: a\r\n\r\n")
            assert b"connection: close" in answer.read()


def test_a_node_without_data_lets_nobody_in_and_shows_no_empty_broker():
    with Cluster(begins=False) as cluster:
        cluster.start("a")
        node = cluster.nodes["a"]
        eventually(lambda: check(node, "is-in-service"), 503)
        code, why, body = ask(node, "GET", "/api/nodes")
        assert (code, json.loads(body)["reason"]) == (503, why) and "has not begun" in why
        told = ctl(node, "export_definitions", "-")
        assert told.returncode == UNAVAILABLE and "has not begun" in told.stderr, told
        assert status(node)[1] == ["rabbit@a: outside"]


def test_a_change_that_is_under_way_when_the_majority_goes_is_said_to_be_uncertain():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        for node in cluster.running():
            if node is not leader:
                node.freeze()
        told = ctl(leader, "declare_exchange", "late")
        # On a slow machine the node has stepped back before it is asked.
        assert told.returncode == UNAVAILABLE and ("may have been done or not" in told.stderr or WHY in told.stderr), told


def timed(node: Node, *words: str) -> tuple[int, float]:
    began = time.monotonic()
    return ctl(node, *words).returncode, time.monotonic() - began


def test_a_node_whose_cluster_has_not_begun_answers_without_waiting_for_it():
    with Cluster(begins=False) as cluster:
        cluster.start("a")
        node = cluster.nodes["a"]
        eventually(lambda: (told := timed(node, "status"))[0] == 0 and told[1] < 3, True)


def test_ports_are_checked_whether_or_not_a_node_leads():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = cluster.nodes["c"]
        leave_alone(cluster, node)
        done(node, "check_port_listener", str(node.amqp))
        done(node, "check_protocol_listener", "amqp")
        done(node, "check_port_connectivity")
        assert "No listener for port 1 " in ctl(node, "check_port_listener", "1").stderr


def test_a_tool_gives_up_on_a_frozen_node_when_its_time_is_over():
    with Cluster() as cluster:
        cluster.nodes["a"].freeze()
        code, seconds = timed(cluster.nodes["a"], "ping", "--timeout", "8")
        assert code == 75 and seconds < 16
