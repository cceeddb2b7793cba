"""What comes through networks, machines and disks that fail while clients work."""

import contextlib
import functools
import multiprocessing
import os
import random
import time
import traceback

import pika
import pytest

import links
import members
import network
import routes
from clients import AUTOMATIC, Clients
from nodes import Cluster, Node, fetch
from oracle import Oracle
from report import Outcome, Report
from stream_clients import STREAM, Streams
from traffic import QUEUES as BY_HAND

QUEUES = BY_HAND | AUTOMATIC
NEMESIS_SECONDS = int(os.environ.get("NEMESIS_SECONDS", "120"))
SEED = int(os.environ.get("SEED", random.randrange(1_000_000)))
SIZES = [int(size) for size in os.environ.get("NEMESIS_NODES", "3,5").split(",")]
AGAIN = 30
"""Seconds until all clients are served again, once nothing fails any more."""
UNANSWERED = 60
"""Seconds for which a member that does not answer may hold up its group."""
LONG_FREEZE = 30
"""Seconds: longer than the others keep what the clients of a silent node hold."""
LONG_RUN = 300
"""Seconds in which each kind of fault has to occur: more than twice as many as that takes."""

pytestmark = [
    pytest.mark.skipif(bool(reason := network.why_not()), reason=str(reason)),
    # Without the time in which the first run on a machine builds the clients.
    pytest.mark.timeout(NEMESIS_SECONDS + 300, func_only=True),
]


@pytest.fixture(scope="module")
def libraries():
    fetch("network")
    return {"pika": links.Pika} | {name: functools.partial(links.Program, fetch(name)) for name in ("lapin", "amqp091-go")}


def test_nothing_is_lost_or_doubled(libraries):
    """The clusters run side by side: they mostly wait, and have neither networks nor disks in common."""
    report = Report(f"SEED={SEED} NEMESIS_SECONDS={NEMESIS_SECONDS}")
    print(report.head)
    with multiprocessing.get_context("spawn").Pool(len(SIZES)) as pool:
        outcomes = pool.starmap(try_cluster, [(size, libraries, SEED) for size in SIZES])
    report.outcomes = dict(zip(SIZES, outcomes, strict=True))
    print(f"\n{report}")
    failures = [f"{size} nodes, {report.head}\n{each.failure}" for size, each in report.outcomes.items() if each.failure]
    if failures:
        pytest.fail("\n".join(failures), pytrace=False)


def try_cluster(size: int, libraries: dict, seed: int) -> Outcome:
    """In a process of its own."""
    outcome = Outcome()
    try:
        again = survive(size, libraries, seed, outcome)
        outcome.verdict = (
            "nothing was lost, out of order, doubled without `redelivered`, or back after its acknowledgement was known; "
            f"{again:.1f} s after the last fault all clients were served. "
            f"{outcome.lost_on_the_way} messages went with connections with automatic acknowledgement that broke off; "
            f"{outcome.doubled_letters} dead letters arrived twice."
        )
    except Exception:
        outcome.failure = traceback.format_exc()
    return outcome


def survive(size: int, libraries: dict, seed: int, outcome: Outcome) -> float:
    """Seconds from the last fault until all clients were served."""
    names = "abcdef"[:size]
    oracle = Oracle(QUEUES, outcome.counts)
    # An even number has a spare, and faults of seconds are to have it step in.
    options = ["--set", "cluster.replace_voter_after=1s", "--set", f"queues.shards={max(1, 6 - size)}"]
    with network.remote_cluster(names, *options) as cluster:
        declare(cluster)
        with Clients(cluster, libraries, oracle, seed) as clients:
            streams, routed = Streams(cluster, clients), routes.Routes(clients)
            clients.wait_until_served(AGAIN)
            nemesis = Nemesis(cluster, clients, random.Random(f"{seed} {names}"), outcome)
            nemesis.torment(freezes_first=size == (3, 5)[seed % 2])
            streams.are_staying = True
            again = clients.wait_until_served(AGAIN)
            members.wait_until_whole(cluster)
            streams.wait_for_group(UNANSWERED + AGAIN)
            streams.finish()
            # The longer the run, the more there is to read again.
            clients.finish(60 + NEMESIS_SECONDS / 30)
        outcome.faults["replaced"] = sum(cluster.says(name).count("for cluster.replace_voter_after") for name in names)
        outcome.lost_on_the_way = oracle.lost_on_the_way()
        streams.check()
        assert not oracle.violations, "\n".join(oracle.violations[:20])
        missing, left = list(oracle.missing.values()), count(cluster)
        assert not missing, f"{len(missing)} confirmed messages are lost, {left} left: {', '.join(map(str, missing[:5]))}"
        assert not any(left.values()), f"something came back: {left}"
        with connection(cluster) as channel:
            outcome.doubled_letters = routed.check(channel, AGAIN)
    if NEMESIS_SECONDS >= LONG_RUN:
        never = [name for name in nemesis.small | nemesis.large if not outcome.faults[name]]
        assert not never, f"never occurred: {', '.join(never)}"
    return again


class Nemesis:
    def __init__(self, cluster: Cluster, clients: Clients, dice: random.Random, outcome: Outcome):
        self.cluster, self.clients, self.dice, self.outcome = cluster, clients, dice, outcome
        self.small = {
            "partitioned": network.partitioned,
            "pair cut": lambda node, other: network.split([node], [other]),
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
        """Two of these may occur at a time."""
        if len(cluster.nodes) > 3:
            self.small["split"] = lambda *two: network.split([*two], [node for node in cluster.nodes.values() if node not in two])
        self.large = {
            "all without power": self._cut_all_power,
            "restarted in turn": self._restart_in_turn,
            "emptied": self._empty,
            "forgotten": self._forget,
            "shrunk": self._shrink,
            "frozen for long": self._freeze_for_long,
        }
        if len(cluster.nodes) % 2 == 0:
            self.large["lost in turn"] = self._lose_in_turn
        self.deck: list[str] = []
        """The faults that occur before any does so again, the next one last."""

    def torment(self, freezes_first: bool) -> None:
        """Until the time is over or something went wrong. The long freeze is a quarter of a short run: one cluster has it."""
        self._shuffle()
        self.deck.sort(key=lambda name: (name == "frozen for long") == freezes_first)
        end = time.monotonic() + NEMESIS_SECONDS
        while time.monotonic() < end and not self.clients.oracle.violations:
            time.sleep(self.dice.choice([0, self.dice.uniform(0, 3)]))
            nodes = list(self.cluster.nodes.values())
            self.dice.shuffle(nodes)
            if self.dice.random() < 0.5:
                leader = self.cluster.leader(members.PATIENCE)
                nodes.sort(key=lambda node: node is not leader)
            if not self.deck:
                self._shuffle()
            if self.deck[-1] in self.large:
                self.large[self.deck.pop()](nodes)
            else:
                self._hit_some(nodes)
            self._say("all is well")

    def _shuffle(self) -> None:
        self.deck = [*self.small, *self.large]
        self.dice.shuffle(self.deck)

    def _hit_some(self, nodes: list[Node]) -> None:
        """One or two things fail at a time, on different nodes."""
        with contextlib.ExitStack() as stack:
            for node in nodes[: self.dice.choice([1, 2])]:
                if not self.deck or self.deck[-1] in self.large:
                    break
                name = self.deck.pop()
                hit = [node, nodes[-1]] if name in ("pair cut", "split") else [node]
                self._note(name, *hit)
                stack.enter_context(self.small[name](*hit))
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

    def _shrink(self, nodes: list[Node]) -> None:
        self._note("shrunk", nodes[0])
        with members.shrunk(self.cluster, nodes[0]), network.without_power(self.cluster, self.dice.choice(nodes)):
            self._linger()

    def _lose_in_turn(self, nodes: list[Node]) -> None:
        members.wait_until_whole(self.cluster)
        self._note("lost in turn", *nodes[:2])
        with self.small[self.dice.choice(["partitioned", "frozen", "without power"])](nodes[0]):
            members.wait_until_only(nodes[1:])
            # A confirm from now on is behind that change.
            self.clients.wait_until_served(AGAIN)
            with network.without_power(self.cluster, nodes[1]):
                time.sleep(1)
                self.clients.wait_until_served(AGAIN)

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
        self._say(f"{', '.join(node.name for node in nodes)}: {fault}")
        self.outcome.faults[fault] += 1

    def _say(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S', time.gmtime())} {len(self.cluster.nodes)} nodes, {text}\n", end="", flush=True)


def declare(cluster: Cluster) -> None:
    with connection(cluster) as channel:
        for queue, kind in QUEUES.items():
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
        channel.queue_declare(STREAM, durable=True, arguments={"x-queue-type": "stream"})
        routes.declare(channel)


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
