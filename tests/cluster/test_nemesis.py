"""What comes through networks, machines and disks that fail while clients work."""

import contextlib
import functools
import itertools
import os
import random
import time

import pika
import pytest

import links
import members
import network
from clients import Clients
from nodes import Cluster, Node, fetch
from oracle import Oracle
from report import Report
from traffic import QUEUES

NEMESIS_SECONDS = int(os.environ.get("NEMESIS_SECONDS", "60"))
SEED = int(os.environ.get("SEED", random.randrange(1_000_000)))
AGAIN = 30
"""Seconds until all clients are served again, once nothing fails any more."""
LONG_FREEZE = 30
"""Seconds: longer than the others keep what the clients of a silent node hold."""

pytestmark = [
    pytest.mark.skipif(bool(reason := network.why_not()), reason=str(reason)),
    # Without the time in which the first run on a machine builds the clients.
    pytest.mark.timeout(NEMESIS_SECONDS + 300, func_only=True),
]


@pytest.fixture(scope="module")
def libraries():
    fetch("network")
    return {"pika": links.Pika} | {name: functools.partial(links.Program, fetch(name)) for name in ("lapin", "amqp091-go")}


@pytest.fixture(scope="module")
def report():
    yield (report := Report())
    print(f"\n\nSEED={SEED} NEMESIS_SECONDS={NEMESIS_SECONDS}\n\n{report}")


@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_nothing_is_lost_or_doubled(names, libraries, report):
    print(f"SEED={SEED} NEMESIS_SECONDS={NEMESIS_SECONDS}")
    report.verdicts[len(names)] = "FAILED"
    oracle = Oracle(QUEUES, report.counts)
    with network.remote_cluster(names) as cluster:
        declare(cluster)
        with Clients(cluster, libraries, oracle, SEED) as clients:
            clients.wait_until_served(AGAIN)
            Nemesis(cluster, clients, random.Random(f"{SEED} {names}"), report).torment()
            again = clients.wait_until_served(AGAIN)
            members.wait_until_whole(cluster)
            clients.finish(60)
        assert not oracle.violations, "\n".join(oracle.violations[:20])
        missing, left = list(oracle.missing.values()), count(cluster)
        assert not missing, f"{len(missing)} confirmed messages are lost, {left} left: {', '.join(map(str, missing[:5]))}"
        assert not any(left.values()), f"something came back: {left}"
    report.verdicts[len(names)] = (
        "nothing was lost, out of order, doubled without `redelivered`, or back after its acknowledgement was known; "
        f"{again:.1f} s after the last fault all clients were served."
    )


class Nemesis:
    def __init__(self, cluster: Cluster, clients: Clients, dice: random.Random, report: Report):
        self.cluster, self.clients, self.dice, self.report = cluster, clients, dice, report
        self.faults = {
            "partitioned": network.partitioned,
            "deaf": network.deaf,
            "mute": network.mute,
            "lossy": network.lossy,
            "flapping": functools.partial(network.flapping, dice=random.Random(dice.random())),
            "delayed": network.delayed,
            "frozen": network.frozen,
            "killed": functools.partial(network.killed, cluster),
            "without power": functools.partial(network.without_power, cluster),
            "full": network.full,
            "full and started again": functools.partial(network.full_at_start, cluster),
        }

    def torment(self) -> None:
        """Until the time is over or something went wrong. The large faults take turns, so that short runs have most."""
        large = [self._cut_all_power, self._restart_in_turn, self._empty, self._forget]
        if NEMESIS_SECONDS >= 4 * LONG_FREEZE:
            large.append(self._freeze_for_long)
        self.dice.shuffle(large)
        rounds = itertools.cycle(each for fault in large for each in (fault, self._hit_some, self._hit_some))
        end = time.monotonic() + NEMESIS_SECONDS
        while time.monotonic() < end and not self.clients.oracle.violations:
            time.sleep(self.dice.choice([0, self.dice.uniform(0, 3)]))
            nodes = list(self.cluster.nodes.values())
            self.dice.shuffle(nodes)
            if self.dice.random() < 0.5:
                leader = self.cluster.leader(members.PATIENCE)
                nodes.sort(key=lambda node: node is not leader)
            next(rounds)(nodes)
            say("all is well")

    def _hit_some(self, nodes: list[Node]) -> None:
        """One or two things fail at a time, on different nodes."""
        with contextlib.ExitStack() as stack:
            for node in nodes[: self.dice.choice([1, 1, 2])]:
                name = self.dice.choice(list(self.faults))
                self._note(name, node)
                stack.enter_context(self.faults[name](node))
                time.sleep(self.dice.uniform(0, 1))
            self._linger()

    def _cut_all_power(self, nodes: list[Node]) -> None:
        self._note("all without power", *nodes)
        with network.without_power(self.cluster, *nodes):
            self._linger()

    def _restart_in_turn(self, nodes: list[Node]) -> None:
        self._note("restarted in turn", *nodes)
        members.restart_in_turn(self.cluster, *nodes)

    def _empty(self, nodes: list[Node]) -> None:
        self._note("emptied", nodes[0])
        with members.emptied(self.cluster, nodes[0]):
            self._linger()

    def _forget(self, nodes: list[Node]) -> None:
        self._note("forgotten", nodes[0])
        with members.forgotten(self.cluster, nodes[0]):
            self._linger()

    def _freeze_for_long(self, nodes: list[Node]) -> None:
        members.wait_until_whole(self.cluster)
        self._note("frozen for long", nodes[0])
        with network.frozen(nodes[0]):
            # What was under way is no sign that the others go on.
            time.sleep(1)
            time.sleep(max(0, LONG_FREEZE - 1 - self.clients.wait_until_served(AGAIN)))

    def _linger(self) -> None:
        time.sleep(self.dice.uniform(0.2, 5))

    def _note(self, fault: str, *nodes: Node) -> None:
        say(f"{', '.join(node.name for node in nodes)}: {fault}")
        self.report.faults[fault] += 1


def declare(cluster: Cluster) -> None:
    with connection(cluster) as channel:
        for queue, kind in QUEUES.items():
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})


def count(cluster: Cluster) -> dict[str, int]:
    """Messages by queue."""
    with connection(cluster) as channel:
        return {queue: channel.queue_declare(queue, passive=True).method.message_count for queue in QUEUES}


@contextlib.contextmanager
def connection(cluster: Cluster):
    leader = cluster.leader()
    opened = pika.BlockingConnection(pika.ConnectionParameters(leader.host, leader.amqp))
    yield opened.channel()
    opened.close()


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S", time.gmtime()), text, flush=True)
