"""Applications and tools that people have, at work while a node dies now and then: mostly the one that leads."""

import importlib
import itertools
import json
import math
import os
import pathlib
import re
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable

import pytest
from kombu.exceptions import OperationalError

from nodes import Cluster, Node, fetch
from traffic import connect

DEATHS = int(os.environ.get("DEATHS", "3"))
AWAY = 2
"""Seconds for which a node stays away."""
PATIENCE = 60
"""Seconds after which an application does not go on any more."""
HERE = pathlib.Path(__file__).parent

# The first run on a machine fetches the programs.
pytestmark = pytest.mark.timeout(600 + 30 * DEATHS)


def wait_until(holds: Callable[[], bool], what: str, seconds: float = PATIENCE) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        time.sleep(0.05)


def urls(cluster: Cluster) -> list[str]:
    return [f"amqp://guest:guest@127.0.0.1:{node.amqp}" for node in cluster.nodes.values()]


def kill_now_and_then(cluster: Cluster, done: Callable[[], float], more: int) -> None:
    """Kills the node that leads, then another one, and so on. After each death so much more has to be done."""
    before = 0
    for number in range(DEATHS):
        wait_until(lambda: done() >= before + more, f"{more} more than {before} are done before death {number + 1}")
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        others = [node for node in cluster.running() if node is not leader]
        victim = others[0] if number % 2 else leader
        victim.end()
        before = done()
        time.sleep(AWAY)
        cluster.start(victim.name)
    wait_until(lambda: done() >= before + more, f"{more} more than {before} are done after the last death")


class PerfTest(threading.Thread):
    """Runs RabbitMQ PerfTest, which says of each message what becomes of it, naming it by the time of its making."""

    def __init__(self, cluster: Cluster, *options: str):
        super().__init__(daemon=True)
        command = ["java", "-cp", fetch("perf-test"), "com.rabbitmq.perf.PerfTest", "--uris", ",".join(urls(cluster))]
        self.process = subprocess.Popen([*command, "--verbose", *options], stdout=subprocess.PIPE, text=True)
        self.published: set[int] = set()
        self.confirmed: set[int] = set()
        self.received: set[int] = set()
        self.said: list[str] = []
        """All that is not about one message."""

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_) -> None:
        self.process.kill()
        self.process.wait()
        self.join()

    def run(self) -> None:
        kinds = {
            "message published": self.published,
            "message confirmed, type = ack": self.confirmed,
            "received message": self.received,
        }
        says = re.compile(rf"({'|'.join(kinds)}), timestamp = (\d+)")
        for line in self.process.stdout:
            if found := says.search(line):
                kinds[found[1]].add(int(found[2]))
            elif "delivery tag" not in line and "publishing ID" not in line:
                self.said.append(line)

    def done(self) -> float:
        """Messages that went all the way; there is no end to them once it has ended well."""
        return math.inf if self.process.poll() == 0 else min(len(self.confirmed), len(self.received))


def test_perf_test_goes_on():
    """Three publishers and three consumers, each connected to a node that it draws by lot."""
    messages = 600 * DEATHS
    options = ["--quorum-queue", "--queue", "perf", "--producers", "3", "--consumers", "3", "--qos", "50"]
    options += ["--confirm", "50", "--connection-recovery-interval", "1", "--rate", "100", "--pmessages", str(messages)]
    with Cluster() as cluster, PerfTest(cluster, *options) as perf:
        kill_now_and_then(cluster, perf.done, 300)
        assert perf.process.wait(PATIENCE + messages / 100) == 0, perf.said
        perf.join()
        summary = "".join(perf.said[-5:])
        assert "test stopped (Producer reached message limit [3])" in summary, summary
        assert "sending rate avg" in summary and "receiving rate avg" in summary, summary
        # It ends with its publishers, and may leave something behind. What was not confirmed it does not repeat.
        left = {struct.unpack(">iq", body[:12])[1] for body in drain(cluster.leader(), "perf")}
        lost = perf.confirmed - perf.received - left
        assert not lost, f"{len(lost)} of {len(perf.confirmed)} confirmed messages are lost"
        assert perf.received | left <= perf.published
        counts = {"published": perf.published, "confirmed": perf.confirmed, "received": perf.received, "left": left}
        print(", ".join(f"{len(messages)} {kind}" for kind, messages in counts.items()))


def drain(node: Node, queue: str) -> list[bytes]:
    connection = connect(node.amqp)
    channel = connection.channel()
    found = []
    for method, _, body in channel.consume(queue, inactivity_timeout=2):
        if method is None:
            break
        found.append(body)
        channel.basic_ack(method.delivery_tag)
    connection.close()
    return found


class Tasks(threading.Thread):
    """A Celery worker, and a thread that sends it numbers as tasks. Where it connects next is for Celery to choose."""

    def __init__(self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch):
        super().__init__(daemon=True)
        self.file = cluster.folder / "done"
        self.file.touch()
        monkeypatch.setenv("CELERY_BROKERS", " ".join(urls(cluster)))
        monkeypatch.setenv("CELERY_DONE", str(self.file))
        self.task = importlib.import_module("celery_app").write
        command = [sys.executable, "-m", "celery", "--app", "celery_app", "worker", "--pool", "threads"]
        with (cluster.folder / "worker.log").open("w") as log:
            self.worker = subprocess.Popen(command, cwd=HERE, stdout=log, stderr=log)
        self.taken: set[int] = set()
        self.refused = 0
        self.is_stopping = False

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_) -> None:
        self.is_stopping = True
        self.join()
        self.worker.kill()
        self.worker.wait()

    def run(self) -> None:
        for number in itertools.count():
            if self.is_stopping:
                return
            try:
                self.task.delay(number)
                self.taken.add(number)
            except OperationalError:
                self.refused += 1
            time.sleep(0.005)

    def done(self) -> set[int]:
        return {int(line) for line in self.file.read_text().splitlines()}

    def count(self) -> float:
        return min(len(self.taken), len(self.done()))


def test_celery_runs_every_task_that_it_took(monkeypatch):
    with Cluster() as cluster, Tasks(cluster, monkeypatch) as tasks:
        kill_now_and_then(cluster, tasks.count, 100)
        tasks.is_stopping = True
        tasks.join(PATIENCE)
        wait_until(lambda: tasks.taken <= tasks.done(), "all tasks that were taken have run")
        print(f"{len(tasks.taken)} tasks taken, {tasks.refused} refused, {len(tasks.done())} done")


# The commands of both versions of rabbitmqadmin.
COMMANDS = {
    1: {
        "declare": "declare queue name={0} durable=true queue_type=quorum",
        "list": "list queues name",
        "publish": "publish exchange=amq.default routing_key={0} payload=of-{0}",
        "get": "get queue={0} ackmode=ack_requeue_true",
        "export": "export {0}",
    },
    2: {
        "declare": "declare queue --name {0} --durable true --type quorum",
        "list": "list queues",
        "publish": "publish message --exchange amq.default --routing-key {0} --payload of-{0}",
        "get": "get messages --queue {0} --count 1 --ack-mode ack_requeue_true",
        "export": "definitions export --file {0}",
    },
}


class Script:
    """A user's script around rabbitmqadmin: a command that fails is repeated."""

    def __init__(self, version: int):
        self.commands = COMMANDS[version]
        self.program = [sys.executable, fetch("rabbitmqadmin")]
        if version == 2:
            tools = pathlib.Path(os.environ.get("TOOLS_DIR", HERE.parents[1] / "target/tools"))
            self.program = [tools / "bin/rabbitmqadmin"]
            if not self.program[0].exists():
                pytest.skip("tests/management/tools/run --prepare builds it, which takes minutes")
        self.failures = 0

    def do(self, node: Node, command: str, name: object = "") -> str:
        place = ["--host", "127.0.0.1", "--port", str(node.http), "--username", "guest", "--password", "guest"]
        words = self.commands[command].format(name).split()
        end = time.monotonic() + PATIENCE
        while True:
            done = subprocess.run([*self.program, *place, *words], capture_output=True, text=True, timeout=PATIENCE)
            if done.returncode == 0:
                return done.stdout
            assert time.monotonic() < end, f"{words}: {done.stdout}{done.stderr}"
            self.failures += 1
            time.sleep(0.2)


@pytest.mark.parametrize("version", [1, 2])
def test_rabbitmqadmin_through_any_node(version):
    script = Script(version)
    with Cluster() as cluster:
        declared = []
        for number in range(DEATHS):
            cluster.wait_for_voters(3)
            leader = cluster.leader()
            others = [node for node in cluster.running() if node is not leader]
            victim = others.pop() if number % 2 else leader
            victim.end()
            for node in cluster.running():
                queue = f"q{number}-{node.name}"
                script.do(node, "declare", queue)
                script.do(node, "publish", queue)
                declared.append(queue)
            for node in cluster.running():
                listed = script.do(node, "list")
                assert [queue for queue in declared if queue not in listed] == [], listed
                assert f"of-{declared[-1]}" in script.do(node, "get", declared[-1])
                assert f"of-{declared[0]}" in script.do(node, "get", declared[0])
            cluster.start(victim.name)
        cluster.leader()
        exports = {}
        for name, node in cluster.nodes.items():
            file = cluster.folder / f"{name}.json"
            script.do(node, "export", file)
            exports[name] = json.loads(file.read_text())
        queues = {queue["name"]: queue["type"] for queue in exports["a"]["queues"]}
        assert queues == dict.fromkeys(declared, "quorum")
        assert exports["a"] == exports["b"] == exports["c"]
        print(f"{script.failures} commands were repeated")
