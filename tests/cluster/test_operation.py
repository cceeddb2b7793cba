"""What operators, probes and load balancers ask of each node, and what is changed on one of them.

RabbitMQ answers for the node that is asked, and changes that one."""

import json
import pathlib
import re
import signal
import socket
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable

import pika
import pytest
from pika.exceptions import AMQPError

from nodes import BINARY, Cluster, Node, free_ports, get
from traffic import connect

sys.path.append(str(pathlib.Path(__file__).parents[1] / "clients/python"))
from certificates import Authority  # noqa: E402

SECONDS = 20
UNAVAILABLE = 69
"""The exit code of a check that fails."""


def check(node: Node, name: str) -> int:
    """The status with which a health check is answered; 0 while nobody listens."""
    try:
        get(node, f"health/checks/{name}")
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return 0
    return 200


def ctl(node: Node, *words: str, binary=BINARY) -> subprocess.CompletedProcess:
    return subprocess.run([binary, "ctl", "--data-dir", node.data, *words], capture_output=True, text=True, timeout=60)


def eventually(found: Callable[[], object], expected: object, seconds: float = SECONDS) -> None:
    end = time.monotonic() + seconds
    while (last := found()) != expected:
        assert time.monotonic() < end, f"{last}, not {expected}"
        time.sleep(0.1)


def one_that(cluster: Cluster, part: str) -> Node:
    """The node that `leads`, or one that `follows`."""
    leader = cluster.leader()
    return next(node for node in cluster.running() if (node is leader) == (part == "leads"))


def facts(cluster: Cluster, name: str) -> dict[str, object]:
    """What each node says of itself, by way of the one that leads."""
    return {node["name"].removeprefix("rabbit@"): node.get(name) for node in get(cluster.leader(), "nodes")}


@pytest.fixture(scope="module")
def cluster():
    """Three nodes, for tests that leave them as they were."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        yield cluster


@pytest.fixture
def follower(cluster) -> Node:
    return one_that(cluster, "follows")


CHECKS = [
    "alarms",
    "local-alarms",
    "is-in-service",
    "ready-to-serve-clients",
    "below-node-connection-limit",
    "node-is-quorum-critical",
    "reached-target-cluster-size",
    "virtual-hosts",
    "metadata-store/initialized",
    "protocol-listener/amqp",
    "quorum-queues-without-elected-leaders/all-vhosts/",
]
COMMANDS = [
    "ping",
    "check_running",
    "check_alarms",
    "check_local_alarms",
    "check_port_connectivity",
    "check_virtual_hosts",
    "check_if_node_is_quorum_critical",
    "check_if_metadata_store_is_initialized",
    "check_if_metadata_store_is_initialized_with_data",
    "await_online_quorum_plus_one",
]


def test_all_is_well(cluster):
    for node in cluster.running():
        assert {name: check(node, name) for name in CHECKS} == dict.fromkeys(CHECKS, 200), node.name
        assert {name: ctl(node, name).returncode for name in COMMANDS} == dict.fromkeys(COMMANDS, 0), node.name


def test_a_node_that_waits_for_the_others_to_begin_has_no_definitions():
    with Cluster(begins=False) as cluster:
        cluster.start("a")
        eventually(lambda: ctl(cluster.nodes["a"], "ping").returncode, 0)
        for name in "check_if_metadata_store_is_initialized", "check_if_metadata_store_is_initialized_with_data":
            assert ctl(cluster.nodes["a"], name).returncode == UNAVAILABLE, name


def test_a_node_that_is_away_makes_the_others_critical():
    """So the next one is not stopped too early. Clients are served all the same."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        for part in ("leads", "follows"):
            victim = one_that(cluster, part)
            victim.end()
            cluster.leader()
            served = ["is-in-service", "ready-to-serve-clients", "alarms", "virtual-hosts"]
            for node in cluster.running():
                assert {name: check(node, name) for name in served} == dict.fromkeys(served, 200)
                eventually(lambda: check(node, "node-is-quorum-critical"), 503)
                assert ctl(node, "check_if_node_is_quorum_critical").returncode == UNAVAILABLE
                assert ctl(node, "await_online_quorum_plus_one", "--timeout", "1").returncode != 0
            asked = cluster.running()[0]
            command = [BINARY, "ctl", "--data-dir", asked.data, "await_online_quorum_plus_one", "--timeout", "30"]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL) as waits:
                time.sleep(0.5)
                assert waits.poll() is None
                cluster.start(victim.name)
                assert waits.wait(30) == 0
            for node in cluster.running():
                eventually(lambda: check(node, "node-is-quorum-critical"), 200)


ALARMS = {
    "memory": ("memory.high_watermark=1MiB", "mem_alarm"),
    "disk": ("storage.disk_free_limit=1000TiB", "disk_free_alarm"),
}


@pytest.fixture(scope="module", params=ALARMS)
def alarmed(request):
    """A cluster, and a node of it that follows and has an alarm."""
    setting, fact = ALARMS[request.param]
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        node.end()
        node.options = ["--set", setting]
        cluster.start(node.name)
        eventually(lambda: facts(cluster, fact)[node.name], True)
        yield cluster, node


def test_every_node_tells_of_an_alarm_in_the_cluster(alarmed):
    cluster, node = alarmed
    for each in cluster.running():
        assert check(each, "alarms") == 503
        told = ctl(each, "check_alarms")
        assert told.returncode == UNAVAILABLE and f"alarm on node rabbit@{node.name}" in told.stdout + told.stderr, told


def test_programs_are_told_of_an_alarm_as_by_rabbitmq(alarmed):
    cluster, node = alarmed
    other = next(each for each in cluster.running() if each is not node)
    resource, kind = ("memory", "Memory") if facts(cluster, "mem_alarm")[node.name] else ("disk", "Free disk space")
    alarm = {"node": f"rabbit@{node.name}", "type": "resource_limit", "resource": resource}
    assert [json.loads(ctl(*asked, "--json").stdout)["alarms"] for asked in ((other, "cluster_status"), (node, "status"))] == [[alarm]] * 2
    lines = [f"{kind} alarm on node rabbit@{node.name}"]
    for asked, local, elsewhere in ((node, lines, []), (other, [], lines)):
        listed, checked = json.loads(ctl(asked, "alarms", "--json").stdout), json.loads(ctl(asked, "check_alarms", "--json").stderr)
        assert [(it["result"], it["local"], it["global"]) for it in (listed, checked)] == [(result, local, elsewhere) for result in ("ok", "error")]
    assert lines[0] in ctl(node, "check_local_alarms").stderr
    with pytest.raises(urllib.error.HTTPError) as failed:
        get(other, "health/checks/alarms")
    assert json.load(failed.value)["alarms"] == [{"node": alarm["node"], "resource": resource.replace("disk", "disk space")}]


def test_attention_is_drawn_to_the_node_that_has_the_alarm(alarmed):
    cluster, node = alarmed
    expected = ("memory_alarm", "critical") if facts(cluster, "mem_alarm")[node.name] else ("node_disk", "warning")
    found = lambda: [(it["kind"], it["severity"], it["target"]["name"]) for it in get(node, "attention")["items"]]  # noqa: E731
    eventually(found, [(*expected, f"rabbit@{node.name}")])


def test_the_alarm_of_another_node_is_not_local(alarmed):
    cluster, node = alarmed
    others = [each for each in cluster.running() if each is not node]
    assert [check(each, "local-alarms") for each in others] == [200, 200]
    assert [ctl(each, "check_local_alarms").returncode for each in others] == [0, 0]


def test_a_following_node_tells_of_its_own_alarm(alarmed):
    _, node = alarmed
    assert (check(node, "local-alarms"), ctl(node, "check_local_alarms").returncode) == (503, UNAVAILABLE)


def test_the_status_tells_of_a_node_that_takes_no_clients(cluster, follower):
    closed = lambda: [line for line in ctl(cluster.leader(), "cluster_status").stdout.splitlines() if "no clients" in line]  # noqa: E731
    assert ctl(follower, "stop_app").returncode == 0
    eventually(closed, [f"rabbit@{follower.name}: voter, takes no clients (stop_app)"])
    # With the next one stopped as well, one node would be left to clients.
    said = ctl(cluster.leader(), "check_if_node_is_quorum_critical")
    assert said.returncode == UNAVAILABLE and f"rabbit@{follower.name} is stopped (stop_app)" in said.stderr
    assert ctl(follower, "start_app").returncode == 0
    eventually(closed, [])


def test_logins_are_told_for_a_node_that_follows(follower):
    connect(follower.amqp).close()
    assert "amqp091" in [row["protocol"] for row in get(follower, f"auth/attempts/rabbit@{follower.name}")]


def test_limits_are_changed_on_the_node_that_leads(cluster):
    leader = cluster.leader()
    assert ctl(leader, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
    eventually(lambda: facts(cluster, "mem_alarm"), {name: name == leader.name for name in cluster.nodes})
    assert check(leader, "local-alarms") == 503
    assert ctl(leader, "set_vm_memory_high_watermark", "0.6").returncode == 0
    eventually(lambda: facts(cluster, "mem_alarm"), dict.fromkeys(cluster.nodes, False))


def test_limits_stay_when_the_disk_alarm_makes_another_node_lead(cluster):
    short = cluster.leader()
    assert ctl(short, "set_vm_memory_high_watermark", "absolute", "5GiB").returncode == 0
    assert ctl(short, "set_disk_free_limit", "1000TB").returncode == 0
    eventually(lambda: cluster.leader() is short, False)
    eventually(lambda: check(short, "is-in-service"), 200)
    assert ctl(short, "set_log_level", "info").returncode == 0
    assert facts(cluster, "disk_free_alarm")[short.name]
    assert facts(cluster, "mem_limit")[short.name] == 5 << 30
    assert check(short, "local-alarms") == 503
    assert ctl(short, "set_disk_free_limit", "50MB").returncode == 0
    eventually(lambda: facts(cluster, "disk_free_alarm"), dict.fromkeys(cluster.nodes, False))


def test_the_lead_stays_when_disks_have_room_again_one_after_the_other():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        followers = [node for node in cluster.running() if node is not leader]
        for nodes, limit, short in ((followers, "1000TB", 2), ([leader], "1000TB", 3), (followers, "50MB", 1)):
            assert all(ctl(node, "set_disk_free_limit", limit).returncode == 0 for node in nodes)
            eventually(lambda: sum(facts(cluster, "disk_free_alarm").values()), short)
            time.sleep(1)
        assert "is to lead" not in cluster.says(leader.name)
        # Unless it stays so.
        eventually(lambda: cluster.leader() is leader, False)


def test_limits_stay_when_a_configuration_is_read_again_that_has_not_changed():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        assert ctl(node, "set_vm_memory_high_watermark", "absolute", "5GiB").returncode == 0
        for reloads in (1, 2):
            node.signal(signal.SIGHUP)
            eventually(lambda: cluster.says(node.name).count("read again: nothing has changed"), reloads)
            assert facts(cluster, "mem_limit")[node.name] == 5 << 30
            if reloads == 1:
                with connect(node.amqp) as connection:
                    connection.channel().queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
                assert ctl(node, "transfer_leadership", "q", f"rabbit@{node.name}", "--all-queues").returncode == 0
                eventually(cluster.leader, node)


def test_the_alarm_of_the_node_that_leads_is_its_own(cluster, follower):
    leader = cluster.leader()
    assert ctl(leader, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
    try:
        eventually(lambda: check(leader, "local-alarms"), 503)
        assert check(follower, "local-alarms") == 200
    finally:
        ctl(leader, "set_vm_memory_high_watermark", "0.6")
        eventually(lambda: check(leader, "local-alarms"), 200)


@pytest.mark.parametrize(
    ("command", "fact", "value"),
    [
        (["set_vm_memory_high_watermark", "absolute", "3GiB"], "mem_limit", 3 << 30),
        (["set_disk_free_limit", "60000000"], "disk_free_limit", 60_000_000),
    ],
)
def test_limits_are_changed_on_a_following_node(cluster, follower, command, fact, value):
    changed = ctl(follower, *command)
    assert changed.returncode == 0, changed.stderr
    eventually(lambda: facts(cluster, fact)[follower.name], value)


@pytest.mark.parametrize(
    ("count", "command", "short", "usual", "reason"),
    [
        (1, ["set_vm_memory_high_watermark", "absolute"], "1", "3GiB", "low on memory"),
        (2, ["set_disk_free_limit"], "1000TB", "50MB", "low on disk"),
    ],
)
def test_alarms_of_following_nodes_block_publishers(cluster, count, command, short, usual, reason):
    leader = cluster.leader()
    alarmed = [node for node in cluster.running() if node is not leader][:count]
    connection, told = connect(leader.amqp), []
    connection.add_on_connection_blocked_callback(lambda _, frame: told.append(frame.method.reason))
    connection.add_on_connection_unblocked_callback(lambda *_: told.append("over"))
    channel = connection.channel()

    def publish():
        channel.basic_publish("", "nowhere", b"")
        connection.process_data_events(0)
        return told

    for limit, expected in (short, [reason]), (usual, [reason, "over"]):
        assert [ctl(node, *command, limit).returncode for node in alarmed] == [0] * count
        eventually(publish, expected)
    connection.close()


def test_the_memory_of_a_stopped_node_blocks_nobody(cluster, follower):
    def blocks() -> list[str]:
        kinds = [it["kind"] for it in get(leader, "attention")["items"] if it["kind"] == "memory_alarm"]
        with urllib.request.urlopen(f"http://{leader.host}:{leader.metrics}/metrics", timeout=5) as answer:
            return kinds + [answer.read().decode().split('alarm_in_effect{cause="other_node_memory"} ')[1][0]]

    leader = cluster.leader()
    assert ctl(follower, "set_vm_memory_high_watermark", "absolute", "1000").returncode == 0
    eventually(blocks, ["memory_alarm", "1"], 30)
    assert re.search(r"\tmemory_alarm\t.*\t\d{4}-\d\d-\d\dT[\d:.]+\+00:00$", ctl(leader, "attention").stdout, re.MULTILINE)
    for verb, expected in ("stop_app", ["0"]), ("start_app", ["memory_alarm", "1"]):
        assert ctl(follower, verb).returncode == 0
        eventually(blocks, expected, 30)
        assert check(leader, "alarms") == (200 if verb == "stop_app" else 503)


def test_the_next_node_that_leads_heeds_alarms_from_its_first_moment():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        alarmed, heir = (node for node in cluster.running() if node is not leader)
        channel = connect(alarmed.amqp).channel()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        assert ctl(alarmed, "set_vm_memory_high_watermark", "absolute", "1").returncode == 0
        eventually(lambda: "the alarms of another node have changed" in cluster.says(heir.name), True)
        eventually(lambda: "an alarm of the cluster has changed" in cluster.says(leader.name), True)
        channel.queue_declare("q", passive=True)
        for _ in range(100):
            channel.basic_publish("", "q", b"", pika.BasicProperties(delivery_mode=2))
        count = lambda: connect(heir.amqp).channel().queue_declare("q", passive=True).method.message_count  # noqa: E731
        eventually(count, 1)
        moved = ctl(leader, "transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues")
        assert moved.returncode == 0, moved.stderr
        eventually(lambda: "an alarm of the cluster has changed" in cluster.says(heir.name), True)
        assert count() == 1
        assert ctl(alarmed, "set_vm_memory_high_watermark", "0.6").returncode == 0
        eventually(count, 100)


def test_a_node_has_its_own_listeners(cluster, follower):
    assert check(follower, f"port-listener/{follower.amqp}") == 200
    assert ctl(follower, "check_port_listener", str(follower.amqp)).returncode == 0


@pytest.mark.parametrize("command", ["ping", "status", "environment", "check_running", "memory_breakdown"])
def test_commands_tell_of_the_node_that_is_asked(follower, command):
    assert f"rabbit@{follower.name}" in ctl(follower, command).stdout


@pytest.fixture
def client(follower) -> pika.BlockingConnection:
    return connect(follower.amqp)


@pytest.fixture
def drained(cluster):
    """The node that led is under maintenance."""
    leader = cluster.leader()
    assert ctl(leader, "drain").returncode == 0
    assert cluster.leader() is not leader
    eventually(lambda: check(leader, "is-in-service"), 503)
    with pytest.raises(AMQPError):
        connect(leader.amqp)
    yield leader
    assert ctl(leader, "revive").returncode == 0
    eventually(lambda: check(leader, "is-in-service"), 200)


def test_the_others_are_in_service_while_one_is_drained(follower, drained):
    """Load balancers ask this: they would send nobody to any node."""
    connect(follower.amqp).close()
    assert [check(follower, name) for name in ("is-in-service", "ready-to-serve-clients")] == [200, 200]


def test_attention_is_drawn_to_a_node_that_is_drained(follower, drained):
    def found():
        items = get(follower, "attention")["items"]
        return [(it["severity"], it["target"]["name"]) for it in items if it["kind"] == "node_closed"]

    eventually(found, [("notice", f"rabbit@{drained.name}")])


def test_clients_of_others_stay_while_one_is_drained(client, drained):
    try:
        client.channel().close()
    except AMQPError as error:
        raise AssertionError("the connection was closed") from error


def test_all_connections_of_a_node_are_not_those_of_others(cluster, client):
    leader = cluster.leader()
    own = connect(leader.amqp)
    assert ctl(leader, "close_all_connections", "--global", "why").returncode == 0
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        own.sleep(SECONDS)
    client.channel().close()


def test_a_following_node_is_drained(follower):
    """Before it is stopped for an update."""
    assert ctl(follower, "drain").returncode == 0
    try:
        with pytest.raises(AMQPError):
            connect(follower.amqp)
    finally:
        ctl(follower, "revive")


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_a_node_is_revived_although_another_has_taken_the_usual_port_of_streams(part):
    """Nodes that share a machine have it in common, and the one that is drained lets go of it."""
    with Cluster(begins=False) as cluster:
        hosts = {name: f"127.0.55.{number}" for number, name in enumerate(cluster.nodes, 1)}
        for name, node in cluster.nodes.items():
            node.options = ["--set", f"stream.bind={hosts[name]}"]
            cluster.start(name)
        cluster.wait_for_voters(3)
        node = one_that(cluster, part)
        assert ctl(node, "drain").returncode == 0
        eventually(lambda: check(node, "port-listener/5552"), 503)
        with socket.create_server((hosts[node.name], 5552)):
            revived = ctl(node, "revive")
            assert revived.returncode == 0, revived.stderr
            connect(node.amqp).close()
            assert check(node, "port-listener/5552") == 503
        eventually(lambda: check(node, "port-listener/5552"), 200)


def test_a_node_does_not_start_without_a_port_of_streams_that_was_asked_for():
    """It would follow, and end when it is to lead."""
    with Cluster(begins=False) as cluster, socket.create_server(("127.0.0.1", 0)) as other:
        node = cluster.nodes["a"]
        node.options = ["--set", f"stream.port={other.getsockname()[1]}"]
        cluster.start("a")
        assert node.process.wait(SECONDS) == 1
        assert "stream.port: cannot listen" in cluster.says("a")


def test_the_size_of_a_cluster_is_that_of_its_members():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        victim = one_that(cluster, "follows")
        victim.end()
        eventually(lambda: facts(cluster, "running")[victim.name], False)
        found = check(cluster.leader(), "reached-target-cluster-size")
    assert found == 200


def test_a_node_without_a_majority_is_alive():
    """A probe that asks this way would end the nodes that are left, again and again."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        [last, *others] = cluster.running()
        for node in others:
            node.end()
        eventually(lambda: check(last, "is-in-service"), 503)
        found = ctl(last, "ping")
        assert found.returncode == 0, found.stderr
        stopped = ctl(last, "--quiet", "stop")
        assert (stopped.returncode, last.process.wait(SECONDS)) == (0, 0), stopped.stderr


def test_the_only_voter_is_critical_and_its_learner_is_not():
    with Cluster("ab") as cluster:
        eventually(lambda: sorted(cluster.parts().values()), ["leader", "learner"])
        assert [check(one_that(cluster, part), "node-is-quorum-critical") for part in ("leads", "follows")] == [503, 200]


def test_a_node_that_was_taken_out_while_it_was_frozen_is_told():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), one_that(cluster, "follows")
        node.freeze()
        eventually(lambda: ctl(leader, "forget_cluster_node", f"rabbit@{node.name}").returncode, 0)
        node.signal(signal.SIGCONT)
        eventually(lambda: f"{node.name} was taken out of the cluster" in cluster.says(node.name), True)
        assert "was taken out of the cluster" in ctl(node, "--quiet", "cluster_status").stderr


@pytest.fixture(scope="module")
def configured():
    """Nodes with configuration files, who signs their certificates, and their ports with TLS."""
    with Cluster(begins=False) as cluster:
        authority = Authority(cluster.folder)
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for (name, node), stream in zip(cluster.nodes.items(), free_ports(3), strict=True):
            certificate, key = authority.server(name)
            file = cluster.folder / f"{name}.toml"
            file.write_text(
                f'[amqp]\ntls_port = {ports[name]}\n[management]\ntls_port = -1\n[memory]\nhigh_watermark = "3GiB"\n'
                f'[tls]\ncertificate_file = "{certificate}"\nkey_file = "{key}"\nreload_interval = "1s"\n'
                f"[stream]\nport = {stream}\ntls_port = -1\n[prometheus]\ntls_port = 0\n"
            )
            node.options = ["--config", str(file)]
            cluster.start(name)
        cluster.wait_for_voters(3)
        yield cluster, authority, ports


def test_each_node_says_where_it_listens(configured):
    """Whoever starts it reads that line."""
    cluster, *_ = configured
    for name in cluster.nodes:
        ready = next(line for line in cluster.says(name).splitlines() if line.startswith("ready "))
        assert " stream=127.0.0.1:" in ready, ready


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_metrics_are_served_with_tls_where_the_node_said_first(configured, part):
    cluster, authority, _ = configured
    port = cluster.says(one_that(cluster, part).name).split(" prometheus-tls=127.0.0.1:")[1].split()[0]
    context = ssl.create_default_context(cafile=authority.file)
    context.check_hostname = False
    with urllib.request.urlopen(f"https://127.0.0.1:{port}/metrics", timeout=5, context=context) as answer:
        assert b"rabbitmq_cluster_node_running" in answer.read()


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_a_changed_configuration_is_read(configured, part):
    cluster, *_ = configured
    node = one_that(cluster, part)
    file = cluster.folder / f"{node.name}.toml"
    file.write_text(file.read_text().replace("3GiB", "4GiB"))
    node.signal(signal.SIGHUP)
    eventually(lambda: facts(cluster, "mem_limit")[node.name], 4 << 30, seconds=10)


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_new_certificates_are_shown(configured, part):
    """They are replaced before they expire, and no broker is stopped for that."""
    cluster, authority, ports = configured
    node = one_that(cluster, part)
    certificate, _ = authority.server(node.name)
    expected = ssl.PEM_cert_to_DER_cert(certificate.read_text())
    node.signal(signal.SIGHUP)

    def shown() -> bytes:
        return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", ports[node.name]), timeout=5))

    eventually(shown, expected, seconds=10)


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_a_reload_fails_for_a_key_that_cannot_be_used(configured, part):
    cluster, authority, _ = configured
    node = one_that(cluster, part)
    (cluster.folder / f"{node.name}.key").write_text("none")
    done = ctl(node, "reload")
    authority.server(node.name)
    assert done.returncode == 65 and "the certificates in use stay" in done.stderr and f"{node.name}.key" in done.stderr, done
    assert ctl(node, "reload").returncode == 0


def test_a_node_tells_when_its_own_certificates_expire(configured):
    cluster, authority, _ = configured
    node = one_that(cluster, "follows")
    node.end()
    authority.server(node.name, days=3)
    cluster.start(node.name)
    cluster.wait_for_voters(3)
    assert [check(node, f"certificate-expiration/1/{unit}") for unit in ("days", "weeks")] == [200, 503]


def test_an_operator_chooses_the_node_that_leads():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        heir, other = [node for node in cluster.running() if node is not leader]
        own, elsewhere = connect(leader.amqp), connect(other.amqp)
        channel = elsewhere.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        channel.basic_publish("", "q", b"before")
        transfer = ("transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues")
        assert ctl(heir, "drain").returncode == 0
        assert "cannot lead, it takes no clients" in ctl(leader, *transfer).stderr
        assert ctl(heir, "revive").returncode == 0
        heir.freeze()
        assert "cannot lead" in ctl(leader, *transfer).stderr
        own.channel().close()
        heir.signal(signal.SIGCONT)
        cluster.wait_for_voters(3)
        assert (done := ctl(leader, *transfer)).returncode == 0, done
        assert cluster.leader() is heir
        own.channel().queue_declare("q", passive=True)
        channel.basic_publish("", "q", b"after")
        assert [channel.basic_get("q", auto_ack=True)[2] for _ in range(2)] == [b"before", b"after"]


def test_clients_from_before_a_node_led_are_told_of_its_end():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        connection = connect(node.amqp)
        channel = connection.channel()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        assert ctl(node, "transfer_leadership", "q", f"rabbit@{node.name}", "--all-queues").returncode == 0
        channel.queue_declare("q", passive=True)
        cluster.wait_for_voters(3)
        node.signal(signal.SIGTERM)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
            connection.sleep(5)


def test_limits_that_a_node_reads_again_hold_for_its_next_clients(configured):
    cluster, *_ = configured
    node = one_that(cluster, "follows")
    file = cluster.folder / f"{node.name}.toml"
    file.write_text(file.read_text().replace("[amqp]\n", "[amqp]\nchannel_max = 77\n"))
    node.signal(signal.SIGHUP)

    def offered() -> int:
        with connect(node.amqp) as connection:
            return connection._impl.params.channel_max

    eventually(offered, 77)
