"""Nodes that are alone, slow, or wrong about the time."""

import json
import re
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from pika.exceptions import ConnectionClosedByBroker

from nodes import Cluster, Node, fetch, get, send
from test_commands import LED, QUORUM
from test_joining import join, start_by_itself, wait_until_it_serves
from test_operation import UNAVAILABLE, check, ctl, eventually, facts, one_that
from test_streams import resident_mib
from test_trust import is_let_in
from traffic import PERSISTENT, connect

from identity import RESOURCE_SERVER, Issuer  # isort: skip

MIB = 1 << 20


def set_clock(node: Node, offset: str) -> None:
    """Has the system's clock of a node be so far off: from its next start on, or within a second if it was started so."""
    (clock := node.data.with_suffix(".clock")).write_text(offset)
    node.environment = {"LD_PRELOAD": fetch("faketime"), "FAKETIME_TIMESTAMP_FILE": str(clock)}
    node.environment |= {"FAKETIME_CACHE_DURATION": "1", "DONT_FAKE_MONOTONIC": "1"}


def put_queue(node: Node, name: str) -> tuple[int, str]:
    return send(node, "PUT", f"queues/%2F/{name}", {"durable": True})


@pytest.mark.parametrize("part", ["follows", "leads"])
def test_a_minority_declares_nothing_and_says_why(part):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        last = one_that(cluster, part)
        others = [node for node in cluster.running() if node is not last]
        channel = connect(last.amqp).channel()
        channel.queue_declare("before", durable=True, arguments=QUORUM)
        # Or the last one might lead with the help of the second.
        for node in others:
            node.freeze()
        for node in others:
            node.end()
        # Each of them waits for a node that leads.
        with ThreadPoolExecutor(3) as pool:
            declared = pool.submit(channel.queue_declare, "by-client", durable=True)
            eventually(lambda: check(last, "is-in-service"), 503)
            put, checked = pool.submit(put_queue, last, "by-api"), pool.submit(ctl, last, *LED)
        with pytest.raises(ConnectionClosedByBroker, match="541.*Could not declare queue 'by-client'.*timed out"):
            declared.result()
        why = "no node leads: clients wait until most of the voters are there, with their data; "
        why += f"voters: rabbit@a, rabbit@b, rabbit@c; there: rabbit@{last.name};"
        assert put.result()[0] == 503 and why in put.result()[1], put.result()
        assert checked.result().returncode == UNAVAILABLE and why in checked.result().stderr, checked.result()

        for node in others:
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        # What the node that led had written before it knew of the others' end may count now.
        found = {queue["name"] for queue in get(last, "queues")} - ({"by-client"} if part == "leads" else set())
        assert found == {"before"}
        assert put_queue(last, "by-api")[0] == 201


@pytest.mark.parametrize("runs", [0, 0.005], ids=["frozen", "slow"])
def test_a_follower_that_does_not_keep_up_holds_up_nobody_and_fills_no_memory(runs):
    """It runs for so many seconds after every 8 MiB, and never while a confirm is waited for."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, slow = cluster.leader(), one_that(cluster, "follows")
        channels = [connect(node.amqp).channel() for node in cluster.running() if node is not slow]
        for channel in channels:
            channel.confirm_delivery()
            channel.queue_declare("q", durable=True, arguments=QUORUM)
        body, waits, memory = bytes(MIB // 2), [], [resident_mib(leader)]
        for _ in range(32):
            slow.freeze()
            began = time.monotonic()
            for channel in channels:
                channel.basic_publish("", "q", b"", PERSISTENT, mandatory=True)
            waits.append(time.monotonic() - began)
            for channel in channels * 8:
                channel.basic_publish("", "q", body, PERSISTENT, mandatory=True)
            memory.append(resident_mib(leader))
            # So what the leader keeps is not for the queue.
            assert channels[0].queue_purge("q").method.message_count == 18
            if runs:
                slow.signal(signal.SIGCONT)
                time.sleep(runs)
        print(f"two confirms: median {statistics.median(waits):.3f} s, longest {max(waits):.3f} s; MiB: {memory}")
        assert statistics.median(waits) < 0.5
        assert max(memory) - memory[0] < 128, "half of all that was published"
        slow.signal(signal.SIGCONT)
        # Of a node that is away, what it lacks is as of its last word.
        eventually(lambda: check(leader, "node-is-quorum-critical"), 200, seconds=60)
        eventually(lambda: facts(cluster, "entries_behind")[slow.name], 0, seconds=60)
        # It has all that counts: with the other follower gone, it is needed.
        next(node for node in cluster.running() if node not in (slow, cluster.leader())).end()
        cluster.wait_for_voters(2)
        assert put_queue(slow, "after")[0] == 201


def test_a_wrong_clock_is_told_on_both_sides():
    def told(name: str) -> dict[str, int]:
        """Hours that others are ahead."""
        found = re.findall(r'the clock of another node differs.* node="(\w)" seconds_ahead=(-?\d+)', cluster.says(name))
        # A greeting that waits for a busy machine looks like some seconds.
        return {other: hours for other, seconds in found if (hours := round(int(seconds) / 3600))}

    with Cluster(begins=False) as cluster:
        set_clock(cluster.nodes["c"], "+1h")
        for name in cluster.nodes:
            cluster.start(name)
        eventually(lambda: [told(name) for name in "abc"], [{"c": 1}, {"c": 1}, {"a": -1, "b": -1}])
        cluster.wait_for_voters(3)


def test_a_clock_that_is_set_needs_attention():
    def titles() -> list[str]:
        return sorted(re.findall(r"The time of (.*?) its system", str(get(leader, "attention"))))

    with Cluster(begins=False) as cluster:
        for name, node in cluster.nodes.items():
            set_clock(node, "+0")
            cluster.start(name)
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        other = next(node for node in cluster.running() if node is not leader)
        set_clock(leader, "+2h")
        set_clock(other, "+1h")
        eventually(titles, sorted([f"rabbit@{other.name} is 3600 s behind", f"rabbit@{leader.name} is 7200 s behind"]))
        eventually(lambda: {name for name in "abc" if "clock was set" in cluster.says(name)}, {leader.name, other.name})


def test_a_node_that_was_started_with_a_wrong_clock_expires_nothing_by_it():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        for node in b, c:
            set_clock(node, "+1h")
        for node in a, b, c:
            start_by_itself(node)
            wait_until_it_serves(node)
        # One by one: had all begun together, the first might have taken the time of the other two before it served.
        for node in b, c:
            join(node, a)
        cluster.wait_for_voters(3)
        (channel := connect(a.amqp).channel()).confirm_delivery()
        channel.queue_declare("q", durable=True, arguments=QUORUM | {"x-message-ttl": 1_800_000})
        channel.basic_publish("", "q", b"young", PERSISTENT)
        for node in b, c:
            set_clock(node, "+0")
        eventually(lambda: ["the time of this node is wrong" in cluster.says(name) for name in "bc"], [True, True])
        eventually(lambda: "clock_set" in str(get(a, "attention")), False)
        assert "does not lead any more" not in cluster.says("a")
        eventually(lambda: ctl(a, "transfer_leadership", "q", "rabbit@b", "--all-queues").returncode, 0)
        assert cluster.leader() is b and channel.basic_get("q")[2] == b"young"
        assert cluster.says("b").count("the time of this node is wrong") == 1
        assert 0 < get(b, "nodes/rabbit@b")["uptime"] < 600_000


@pytest.mark.parametrize("offset", ["+365d", "-365d"])
def test_a_node_whose_clock_stays_wrong_takes_the_time_of_the_others(offset):
    def kinds(node: Node) -> set[str]:
        return set(re.findall(r"clock_\w+", str(get(node, "attention"))))

    (issuer := Issuer()).add("first")
    with Cluster(begins=False) as cluster:
        (keys := cluster.folder / "keys.json").write_text(json.dumps(issuer.jwks()))
        settings = "auth.backends=internal,oauth2", f"oauth2.resource_server_id={RESOURCE_SERVER}", f"oauth2.jwks_file={keys}"
        for name, node in cluster.nodes.items():
            node.options = [f"--set={setting}" for setting in settings]
            cluster.start(name)
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        wrong, witness = (node for node in cluster.running() if node is not leader)
        (channel := connect(leader.amqp).channel()).confirm_delivery()
        channel.queue_declare("q", durable=True, arguments=QUORUM | {"x-message-ttl": 1_800_000})
        channel.basic_publish("", "q", b"before", PERSISTENT)
        transfer = lambda node: ctl(leader, "transfer_leadership", "q", f"rabbit@{node.name}", "--all-queues")  # noqa: E731
        wrong.end()
        set_clock(wrong, offset)
        # It lacks something, so it does not come to lead. One node against another says nothing.
        channel.queue_declare("lacked", durable=True)
        witness.end()
        cluster.start(wrong.name)
        eventually(lambda: cluster.leader() and kinds(leader), {"clock_skew"})
        assert "has a time that differs" in transfer(wrong).stderr
        cluster.start(witness.name)
        eventually(lambda: kinds(leader), {"clock_set"})
        eventually(lambda: transfer(wrong).returncode, 0)
        eventually(cluster.leader, wrong)
        channel.basic_publish("", "q", b"after", PERSISTENT)
        tokens = issuer.token("read:*/*"), issuer.token("read:*/*", seconds=-600)
        assert [is_let_in(witness, token) for token in tokens] == [True, False]
        eventually(lambda: transfer(leader).returncode, 0)
        eventually(cluster.leader, leader)
        assert [channel.basic_get("q")[2] for _ in range(2)] == [b"before", b"after"]
        assert cluster.says(wrong.name).count("it begins anew with theirs") == 1


@pytest.mark.parametrize("witness", ["third voter", "system's clock"])
def test_a_node_that_is_ahead_and_elected_after_a_power_cut_expires_nothing(witness):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        wrong = cluster.leader()
        early, late = (node for node in cluster.running() if node is not wrong)
        (channel := connect(wrong.amqp).channel()).confirm_delivery()
        channel.queue_declare("q", durable=True, arguments=QUORUM | {"x-message-ttl": 1_800_000})
        # It lacks the message, so the other one is elected.
        early.end()
        channel.basic_publish("", "q", b"young", PERSISTENT)
        for node in wrong, late:
            node.end()
        set_clock(wrong, "+1h")
        for node in wrong, early:
            cluster.start(node.name)
        eventually(lambda: "it waits before it lets clients in" in cluster.says(wrong.name), True)
        assert "set the clock that is wrong" in ctl(early, "cluster_status").stderr
        if witness == "third voter":
            # What it says of the time counts all the same.
            late.environment = {"WARREN_STORAGE__DISK_FREE_LIMIT": "1000TiB"}
            cluster.start(late.name)
        else:
            set_clock(wrong, "+0")
        eventually(lambda: "it begins anew" in cluster.says(wrong.name), True)
        assert connect(cluster.leader().amqp).channel().basic_get("q")[2] == b"young"


@pytest.mark.timeout(180)
@pytest.mark.parametrize("is_set", [True, False])
def test_a_voter_that_is_behind_keeps_a_leader_waiting_until_it_knows_it_or_for_a_minute(is_set):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        right = cluster.leader()
        behind, away = (node for node in cluster.running() if node is not right)
        behind.end()
        connect(right.amqp).channel().queue_declare("lacked", durable=True)
        for node in right, away:
            node.end()
        set_clock(behind, "-1h")
        for node in right, behind:
            cluster.start(node.name)
        eventually(lambda: "it waits before it lets clients in" in cluster.says(right.name), True)
        if is_set:
            set_clock(behind, "+0")
        assert cluster.leader(seconds=30 if is_set else 90) is right
        assert ("nobody has said whose time is right" in cluster.says(right.name)) is not is_set


def test_a_voter_that_has_taken_the_time_speaks_for_that_and_not_for_its_clock():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        right = cluster.leader()
        corrected, wrong = (node for node in cluster.running() if node is not right)
        for node in corrected, wrong:
            node.end()
            set_clock(node, "+1h")
            cluster.start(node.name)
            eventually(lambda: "it begins anew with theirs" in cluster.says(corrected.name), True)
            eventually(lambda: ctl(right, "await_online_nodes", "3").returncode, 0)
            cluster.wait_for_voters(3)
        # It lacks something, so the other one is elected.
        corrected.freeze()
        (channel := connect(right.amqp).channel()).confirm_delivery()
        channel.queue_declare("q", durable=True, arguments=QUORUM | {"x-message-ttl": 1_800_000})
        for _ in range(32):
            channel.basic_publish("", "q", bytes(MIB), PERSISTENT)
        right.end()
        corrected.signal(signal.SIGCONT)
        eventually(lambda: "it waits before it lets clients in" in cluster.says(wrong.name), True)


def test_disks_are_checked_no_faster_than_allowed():
    def most_read(name: str) -> int:
        """MiB in one round."""
        return max(map(int, re.findall(r"was read and checked mib=(\d+)", cluster.says(name))), default=0)

    with Cluster(begins=False) as cluster:
        for node in cluster.nodes.values():
            settings = {"SCRUB_RATE": "1MiB", "SCRUB_INTERVAL": "1s", "WAL_FILE_SIZE": "1MiB"}
            node.environment = {f"WARREN_STORAGE__{key}": value for key, value in settings.items()}
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        with connect(cluster.leader().amqp) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("q", durable=True)
            began = time.monotonic()
            for _ in range(24):
                channel.basic_publish("", "q", bytes(MIB // 4), PERSISTENT, mandatory=True)
        waiting = set(cluster.nodes)
        while waiting:
            assert time.monotonic() < began + 60, waiting
            for name in sorted(waiting):
                if (read := most_read(name)) >= 4:
                    assert time.monotonic() - began >= read, name
                    waiting.remove(name)
            time.sleep(0.05)
