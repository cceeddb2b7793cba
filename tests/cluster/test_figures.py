"""What Prometheus and the API are told of each node is true of that one, whichever leads, and whether any does."""

import contextlib
import json
import re
import subprocess
import time
import urllib.error
import urllib.request

import pika
import pytest

from nodes import BINARY, Node, get, scrape
from test_charts import cluster  # noqa: F401
from test_minority import done, leave_alone
from test_operation import check, ctl, eventually, one_that
from traffic import PERSISTENT, connect


def identity(node: Node, path: str = "") -> dict[str, str]:
    (series,) = (series for series in scrape(node, path) if series.startswith("rabbitmq_identity_info"))
    return dict(re.findall(r'rabbitmq_(\w+)="(.*?)"', series))


def publisher(node: Node, count: int):
    channel = connect(node.amqp).channel()
    channel.confirm_delivery()
    channel.queue_declare("q", durable=True)
    for _ in range(count):
        channel.basic_publish("", "q", bytes(1000), PERSISTENT)
    return channel


def test_each_node_tells_of_its_own_clients_and_its_own_disk(cluster):
    leader, node = cluster.leader(), one_that(cluster, "follows")
    publisher(node, 0).connection.close()
    _channels = [publisher(node, 20), publisher(node, 0), publisher(leader, 0)]
    names = [f"rabbitmq_{name}" for name in ("connections", "channels", "connections_opened_total", "channels_closed_total")]
    eventually(lambda: [scrape(node)[name] for name in names], [2, 2, 3, 1])
    assert [scrape(leader)[name] for name in names] == [1, 1, 1, 0]
    eventually(lambda: scrape(node)["rabbitmq_io_write_bytes_total"] > 20_000, True)
    own = scrape(node)
    assert own["rabbitmq_log_commit_seconds_count"] > 0 and own["rabbitmq_io_sync_time_seconds_total"] > 0
    assert "rabbitmq_queue_messages" not in own, "sums over all nodes have each queue once"

    for endpoint in ("per-object", "detailed", "memory-breakdown"):
        assert identity(node, f"/{endpoint}")["endpoint"] == endpoint
    assert "rabbitmq_detailed_process_open_fds" in scrape(node, "/detailed?family=node_coarse_metrics")
    assert not {"rabbitmq_process_open_fds", "rabbitmq_detailed_process_open_fds"} & set(scrape(node, "/detailed"))
    with pytest.raises(urllib.error.HTTPError, match="404"):
        scrape(node, "/none")

    path = f"nodes/rabbit@{node.name}?memory=true&node_stats_age=60&node_stats_incr=1"
    eventually(lambda: get(leader, path)["io_write_bytes_details"]["samples"][0]["sample"] > 20_000, True)
    eventually(lambda: [get(leader, path)[name] for name in ("sockets_used", "connection_created")], [2, 3])
    assert get(leader, path)["memory"]["connection_other"] > 0
    status = ctl(node, "status").stdout
    assert "Connection count: 2" in status and f"port: {node.port}, protocol: clustering" in status
    assert str(node.port) in ctl(node, "check_port_connectivity").stdout.splitlines()[-1]

    refused = ctl(node, "-n", leader.name, "set_vm_memory_high_watermark", "0")
    assert f"of rabbit@{node.name}, not of rabbit@{leader.name}" in refused.stderr and refused.returncode != 0
    assert ctl(node, "-n", node.name, "ping").returncode == 0


def test_clients_that_stay_are_not_counted_again_by_the_next_node_that_leads(cluster):
    leader, node = cluster.leader(), one_that(cluster, "follows")
    channel = publisher(node, 50)
    (before,) = get(node, "connections")
    leader.end()
    cluster.leader()
    # Its answer comes from the next one, which hears of nothing that was counted before.
    channel.queue_declare("q", durable=True)
    channel.basic_publish("", "q", b"", PERSISTENT)
    eventually(lambda: get(node, "overview")["message_stats"].get("confirm", 0) > 0, True)
    overview, (after,) = get(node, "overview"), get(node, "connections")
    assert [overview["message_stats"][name] for name in ("publish", "confirm")] == [1, 1]
    assert [overview["churn_rates"][f"{name}_created"] for name in ("connection", "channel")] == [0, 0]
    assert after["connected_at"] == before["connected_at"] and after["recv_oct"] < 1000
    channel.connection.channel()
    eventually(lambda: get(node, "overview")["churn_rates"]["channel_created"], 1)


def test_a_node_belongs_to_the_same_cluster_while_none_leads(cluster):
    node = one_that(cluster, "follows")
    done(node, "set_cluster_name", "prod")
    eventually(lambda: identity(node)["cluster"], "prod")
    known = identity(node)
    time.sleep(1.2)
    leave_alone(cluster, node)
    assert identity(node) == known and scrape(node)["rabbitmq_unreachable_cluster_peers_count"] == 2
    node.end()
    cluster.start(node.name)
    eventually(lambda: cluster.says(node.name).count("\nready "), 2)
    assert identity(node) == known


def test_each_node_tells_whom_it_reaches_and_how_much_crosses(cluster):
    def links() -> dict[tuple[str, str], dict]:
        nodes = get(leader, "nodes?columns=name,cluster_links.name,cluster_links.peer_port,cluster_links.stats")
        short = lambda it: it["name"].removeprefix("rabbit@")  # noqa: E731
        return {(short(node), short(link)): link for node in nodes for link in node.get("cluster_links", [])}

    def megabytes(link: tuple[str, str], way: str) -> int:
        return links()[link]["stats"][f"{way}_bytes"] // 1_000_000

    leader = cluster.leader()
    near, far = (node for node in cluster.running() if node is not leader)
    eventually(lambda: len(links()), 6)
    assert all(link["peer_port"] == cluster.nodes[to].port for (_, to), link in links().items())
    publisher(leader, 0).basic_publish("", "q", bytes(5_000_000), PERSISTENT)
    eventually(lambda: [megabytes((leader.name, near.name), "send"), megabytes((near.name, leader.name), "recv")], [5, 5])
    assert [megabytes((leader.name, near.name), "recv"), megabytes((near.name, far.name), "send")] == [0, 0]
    # Beats and reports.
    eventually(lambda: 0 < links()[near.name, far.name]["stats"]["send_bytes_details"]["rate"] < 10_000, True)
    far.freeze()
    eventually(lambda: set(links()), {(leader.name, near.name), (near.name, leader.name)})


def test_a_check_says_which_node_does_not_count_and_names_its_own_without_a_leader(cluster):
    leader = cluster.leader()
    asked, full = (node for node in cluster.running() if node is not leader)
    done(full, "set_disk_free_limit", "100TB")
    said = f'running: 3, not_counted: ["rabbit@{full.name} is low on disk"]'
    eventually(lambda: said in ctl(asked, "check_if_node_is_quorum_critical").stderr, True)
    connect(leader.amqp).channel().queue_declare("critical", durable=True, arguments={"x-queue-type": "quorum"})
    queues = json.loads(ctl(asked, "check_if_node_is_quorum_critical", "--json").stderr)["queues"]
    queue = {"name": "critical", "virtual_host": "/", "readable_name": "queue 'critical' in vhost '/'", "type": "rabbit_quorum_queue"}
    assert queue in queues and queues[-1]["name"] == "rabbitmq_metadata"
    assert json.loads(ctl(asked, "await_online_quorum_plus_one", "--json", "-t", "1").stderr)["result"] == "error"
    options = urllib.request.Request(f"http://{asked.host}:{asked.metrics}/metrics", method="OPTIONS")
    assert urllib.request.urlopen(options, timeout=10).status == 200
    leave_alone(cluster, asked)
    assert f"rabbit@{asked.name}" in ctl(asked, "check_running").stdout


def test_the_ports_of_the_api_count_each_message_once(cluster):
    publisher(cluster.leader(), 5)
    eventually(lambda: sum(scrape(node, port=node.http).get("rabbitmq_queue_messages", 0) for node in cluster.running()), 5)


def test_the_next_leader_shows_no_queue_without_its_consumers_or_its_age(cluster):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    channel = publisher(follower, 5)
    channel.queue_declare("used", durable=True)
    for _ in range(500):
        channel.basic_consume("used", print)
    leader.end()
    counts = []
    while len(counts) < 20:
        with contextlib.suppress(OSError):
            counts.append(get(follower, "queues/%2F/used").get("consumers"))
    assert 0 not in counts
    eventually(lambda: scrape(cluster.leader()).get("rabbitmq_queue_oldest_message_age_seconds", 0) > 1, True)


def test_nobody_counts_on_a_leader_that_is_being_drained(cluster):
    leader, follower = cluster.leader(), one_that(cluster, "follows")
    eventually(lambda: check(follower, "node-is-quorum-critical"), 200)
    # It does not answer when it is closed, and the lead stays meanwhile.
    silent = connect(leader.amqp)
    with subprocess.Popen([BINARY, "ctl", "--data-dir", leader.data, "drain"]):
        eventually(lambda: check(leader, "is-in-service"), 503)
        assert check(follower, "node-is-quorum-critical") != 200 and silent.is_open


def test_a_minority_calls_no_queue_empty(cluster):
    publisher(last := cluster.leader(), 0)
    leave_alone(cluster, last)
    assert "messages" not in get(last, "queues/%2F/q")


def test_any_node_is_asked_how_another_one_is(cluster):
    leader = cluster.leader()
    asked, other = (node for node in cluster.running() if node is not leader)

    def answers() -> list[int]:
        found = []
        for name in (leader.name, asked.name, other.name, "stranger"):
            try:
                found.append(get(asked, f"healthchecks/node/rabbit@{name}") == {"status": "ok"} and 200)
            except urllib.error.HTTPError as error:
                found.append(error.code)
        return found

    eventually(answers, [200, 200, 200, 404])
    other.end()
    eventually(answers, [200, 200, 503, 404])


def test_a_vhost_keeps_what_its_former_clients_queues_and_exchanges_have_counted(cluster):
    node = one_that(cluster, "follows")
    channel = publisher(node, 0)
    channel.exchange_declare("own", "fanout", auto_delete=True)
    channel.queue_declare("own", exclusive=True)
    channel.queue_bind("own", "own")
    for _ in range(5):
        channel.basic_publish("own", "", bytes(10_000))
        channel.basic_ack(channel.basic_get("own")[0].delivery_tag)

    def counted() -> list:
        vhost = get(node, "vhosts/%2F")
        numbers = [vhost.get("message_stats", {}).get(name) for name in ("publish", "confirm", "get", "ack")]
        return [*numbers, vhost.get("recv_oct", 0) > 50_000]

    eventually(counted, [5, 5, 5, 5, True])
    channel.connection.close()
    eventually(lambda: (get(node, "connections"), len(get(node, "queues"))), ([], 1))
    assert counted() == [5, 5, 5, 5, True]


def test_the_head_of_a_queue_is_as_old_as_what_a_consumer_sits_on(cluster):
    channel = publisher(node := cluster.leader(), 0)
    for timestamp in (1000, 1001, 1002):
        channel.basic_publish("", "q", b"", pika.BasicProperties(timestamp=timestamp))
    for tag, expected in zip([channel.basic_get("q")[0].delivery_tag for _ in range(2)], (1000, 1001)):
        eventually(lambda: get(node, "queues/%2F/q")["head_message_timestamp"], expected)
        channel.basic_ack(tag)
    eventually(lambda: get(node, "queues/%2F/q")["head_message_timestamp"], 1002)


def test_listeners_hear_of_the_exclusive_queues_that_end_with_a_leader(cluster):
    leader, listener = cluster.leader(), publisher(one_that(cluster, "follows"), 0)
    for key in ("connection.created", "queue.deleted"):
        listener.queue_bind("q", "amq.rabbitmq.event", key)
    events = listener.consume("q", auto_ack=True, inactivity_timeout=20)
    owner = pika.BlockingConnection(pika.ConnectionParameters(port=leader.amqp, client_properties={"connection_name": "owner"}))
    owner.channel().queue_declare("own", exclusive=True)
    created = next(events)[1].headers
    leader.end()
    method, deleted, _ = next(events)
    assert method and (method.routing_key, deleted.headers["name"]) == ("queue.deleted", "own")
    assert deleted.headers["timestamp_in_ms"] >= created["timestamp_in_ms"]
    assert (created["node"], created["user_provided_name"]) == (f"rabbit@{leader.name}", "owner")
