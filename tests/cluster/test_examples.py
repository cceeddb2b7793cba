"""The examples for containers: what they set, ask and run is tried on nodes of this machine."""

import http.client
import os
import pathlib
import re
import signal
import subprocess
import tomllib

import pytest
import yaml

from nodes import BINARY, Cluster, Node
from test_operation import ctl, eventually, facts, one_that
from traffic import PERSISTENT, connect

TOP = pathlib.Path(__file__).parents[2]
IMAGE = (TOP / "packaging/docker/Dockerfile").read_text()
SERVICES = yaml.safe_load((TOP / "examples/cluster/compose.yaml").read_text())["services"]
MANIFEST = yaml.safe_load_all((TOP / "examples/cluster/kubernetes.yaml").read_text())
[SET] = [each["spec"] for each in MANIFEST if each["kind"] == "StatefulSet"]
POD = SET["template"]["spec"]
[CONTAINER] = POD["containers"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
PRE_STOP = CONTAINER["lifecycle"]["preStop"]["exec"]["command"]
HAND_OVER = 30
"""Seconds that `drain` waits for another node to lead."""


def pods() -> dict[str, dict[str, str]]:
    """The environment of each."""

    def value(variable: dict, pod: str) -> str:
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                return pod
            case {"valueFrom": {"secretKeyRef": _}}:
                return "a secret"
        return variable["value"]

    names = [f"warren-{number}" for number in range(SET["replicas"])]
    return {name: {variable["name"]: value(variable, name) for variable in CONTAINER["env"]} for name in names}


def configuration(environment: dict[str, str]) -> dict:
    shown = subprocess.run([BINARY, "config", "show"], env=environment, capture_output=True, text=True)
    assert shown.returncode == 0, shown.stderr
    return tomllib.loads(shown.stdout)


def start(cluster: Cluster, environments: dict[str, dict[str, str]]) -> None:
    """With these variables, but for the addresses."""
    addresses = {name: f"{node.host}:{node.port}" for name, node in cluster.nodes.items()}
    cluster.peers = None
    for name, node in cluster.nodes.items():
        peers = ",".join(f"{peer}={addresses[peer]}" for peer in configuration(environments[name])["cluster"]["peers"])
        node.environment = environments[name] | {"WARREN_CLUSTER__PEERS": peers, "WARREN_CLUSTER__LISTEN": addresses[name]}
        cluster.start(name)
    cluster.wait_for_voters(3)


def probes(node: Node) -> tuple[int, int]:
    """The statuses for readiness and for liveness, 0 for none. The kubelet does not log in."""

    def ask(path: str, port: str) -> int:
        asker = http.client.HTTPConnection(node.host, {15672: node.http, 15692: node.metrics}[PORTS[port]], timeout=10)
        try:
            asker.request("GET", path)
            return asker.getresponse().status
        except (OSError, http.client.HTTPException):
            return 0
        finally:
            asker.close()

    return ask(**CONTAINER["readinessProbe"]["httpGet"]), ask(**CONTAINER["livenessProbe"]["httpGet"])


@pytest.fixture
def pre_stop(tmp_path):
    """Starts it for a node, with no more than the image has: its names for the binary, and where the data are."""
    for name in re.search(r"for name in (.*); do", IMAGE)[1].split():
        (tmp_path / name).symlink_to(BINARY)
    variable = re.search(r"^ENV .*?(\w+)=/var/lib/rabbitmq/warren", IMAGE, re.MULTILINE)[1]
    started = []

    def begin(node: Node) -> subprocess.Popen:
        environment = node.environment | {"PATH": str(tmp_path), variable: str(node.data)}
        started.append(subprocess.Popen(PRE_STOP, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True))
        return started[-1]

    yield begin
    for process in started:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


def test_the_services_of_compose_are_one_broker():
    addresses = {name: f"{service['hostname']}:25672" for name, service in SERVICES.items()}
    for name, service in SERVICES.items():
        set_up = configuration(service["environment"])
        assert (set_up["node"]["name"], set_up["cluster"]["peers"]) == (name, addresses)
        assert set_up["cluster"]["listen"] == ["0.0.0.0:25672"]
        published = [int(port.split(":")[1]) for port in service["ports"]]
        assert published == [set_up[section]["port"] for section in ("amqp", "management", "prometheus")]
    with Cluster(list(SERVICES), begins=False) as cluster:
        start(cluster, {name: service["environment"] for name, service in SERVICES.items()})


def test_the_manifest_fits_the_configuration_that_it_makes():
    addresses = {name: f"{name}.{SET['serviceName']}:{PORTS['cluster']}" for name in pods()}
    for name, environment in pods().items():
        set_up = configuration(environment)
        assert (set_up["node"]["name"], set_up["cluster"]["peers"]) == (name, addresses)
        assert set_up["cluster"]["listen"] == [f"0.0.0.0:{PORTS['cluster']}"]
        listened = [set_up[section]["port"] for section in ("amqp", "management", "prometheus")]
        assert [PORTS[port] for port in ("amqp", "management", "metrics")] == listened
        waited = sum(map(int, re.findall(r"--timeout (\d+)", PRE_STOP[-1])))
        assert waited + HAND_OVER + int(set_up["shutdown"]["timeout"].removesuffix("s")) < POD["terminationGracePeriodSeconds"]


def test_pods_are_probed_and_stopped(pre_stop):
    with Cluster(list(pods()), begins=False) as cluster:
        start(cluster, pods())
        for node in cluster.running():
            eventually(lambda: probes(node), (200, 200))
        leader = cluster.leader()
        away, stays = [node for node in cluster.running() if node is not leader]
        connect(stays.amqp).channel().queue_declare("q", durable=True)

        # The others would be no majority.
        away.end()
        eventually(lambda: facts(cluster, "running")[away.name], False)
        # It votes all the same, and answers every check with an error.
        assert ctl(stays, "stop_app").returncode == 0
        hook = pre_stop(stays)
        assert "Will wait for a quorum + 1" in hook.stdout.readline()
        os.killpg(hook.pid, signal.SIGKILL)
        assert ctl(stays, "start_app").returncode == 0
        (channel := connect(stays.amqp).channel()).confirm_delivery()
        hook = pre_stop(leader)
        assert "Will wait for a quorum + 1" in hook.stdout.readline()
        with pytest.raises(subprocess.TimeoutExpired):
            hook.wait(1)
        eventually(lambda: probes(leader), (200, 200))
        cluster.start(away.name)
        assert hook.wait(60) == 0
        assert cluster.leader() is not leader
        eventually(lambda: probes(leader), (503, 200))
        process = leader.process
        leader.end(signal.SIGTERM)
        assert process.returncode == 0
        channel.basic_publish("", "q", b"", PERSISTENT, mandatory=True)

        cluster.start(leader.name)
        eventually(lambda: probes(leader), (200, 200))
        follower = one_that(cluster, "follows")
        assert pre_stop(follower).wait(60) == 0
        eventually(lambda: probes(follower), (503, 200))
        eventually(lambda: ctl(cluster.leader(), "check_if_node_is_quorum_critical").returncode, 69)
        follower.end(signal.SIGTERM)

        # Without a majority it gets no clients, and is not ended.
        one_that(cluster, "follows").end()
        eventually(lambda: probes(cluster.running()[0]), (503, 200), seconds=60)
        assert pre_stop(cluster.running()[0]).wait(60) == 0, "there is nothing to wait for"
