"""Which nodes count: by an operator's word, and when one stays away."""

import base64
import contextlib
import http.client
import json
import shutil
import signal
import time
import urllib.error
import urllib.request

import pytest

from nodes import Cluster, Node, get
from test_operation import UNAVAILABLE, ctl, eventually, facts, one_that
from traffic import PERSISTENT, Publisher, check, connect

QUORUM = {"x-queue-type": "quorum"}


def name(node: Node) -> str:
    return f"rabbit@{node.name}"


def part(cluster: Cluster, node: Node) -> str:
    return facts(cluster, "cluster_part")[node.name]


def having(cluster: Cluster, wanted: str) -> list[Node]:
    return [cluster.nodes[name] for name, part in cluster.parts().items() if part == wanted]


def changes(node: Node, *words: str) -> list[tuple]:
    told = ctl(node, "--quiet", *words, "--formatter", "json")
    assert told.returncode == 0, told
    return [(row["name"], row["size"], row["result"]) for row in json.loads(told.stdout)]


def with_spare(patience: str) -> Cluster:
    cluster = Cluster("abcd", begins=False)
    for node in cluster.nodes.values():
        node.environment["WARREN_CLUSTER__REPLACE_VOTER_AFTER"] = patience
        cluster.start(node.name)
    return cluster


def wait_for_spare(cluster: Cluster) -> Node:
    eventually(lambda: sorted(cluster.parts().values()), ["leader", "learner", "voter", "voter"])
    return having(cluster, "learner")[0]


@pytest.mark.parametrize("who", ["leads", "follows"])
def test_a_node_stops_counting_and_counts_again_while_its_clients_stay(who):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, who)
        channel = connect(node.amqp).channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True, arguments=QUORUM)
        channel.basic_publish("", "q", b"held", PERSISTENT)
        held, _, _ = channel.basic_get("q")

        assert changes(node, "shrink", name(node)) == [("q", 2, "ok")]
        assert part(cluster, node) == "non_voter" and name(node) not in get(node, "queues/%2F/q")["members"]
        assert {it["Node Name"]: it["Membership"] for it in get(node, "queues/quorum/%2F/q/status")}[name(node)] == "non_voter"
        assert changes(node, "shrink", name(node)) == [] and ctl(node, "delete_member", "q", name(node)).returncode == 0
        critical = [ctl(it, "check_if_node_is_quorum_critical").returncode != 0 for it in cluster.running()]
        assert critical == [it is not node for it in cluster.running()]
        channel.basic_ack(held.delivery_tag)
        channel.basic_publish("", "q", b"later", PERSISTENT)

        assert changes(node, "grow", name(node), "even") == [("q", 3, "ok")]
        cluster.wait_for_voters(3)
        cluster.leader().end()
        assert [channel.basic_get("q", auto_ack=True)[2] for _ in range(2)] == [b"later", None]


def test_a_non_voter_stays_one_with_an_empty_disk_and_under_another_leader():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node, other = having(cluster, "voter")
        channel = connect(other.amqp).channel()
        channel.queue_declare("q", durable=True, arguments=QUORUM)
        node.end()
        assert changes(other, "shrink", node.name) == [("q", 2, "ok")]
        shutil.rmtree(node.data)
        cluster.start(node.name)
        assert ctl(other, "transfer_leadership", "q", name(other), "--all-queues").returncode == 0
        eventually(lambda: (facts(cluster, "running")[node.name], facts(cluster, "entries_behind")[node.name]), (True, 0))
        assert part(cluster, node) == "non_voter"
        assert ctl(other, "add_member", "q", name(node)).returncode == 0
        cluster.wait_for_voters(3)


def test_no_node_stops_counting_that_the_others_need():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, (needed, away) = cluster.leader(), having(cluster, "voter")
        away.freeze()
        eventually(lambda: get(leader, f"nodes/{name(away)}")["running"], False)
        for node in (needed, leader):
            told = ctl(leader, "shrink", name(node))
            assert told.returncode == UNAVAILABLE and f"could not go on without {name(node)}" in told.stderr, told
        for node in (away, needed):
            told = ctl(leader, "shrink", name(node))
            assert told.returncode == 0 and "fewer than three nodes count" in told.stderr, told
        assert "last_node" in ctl(leader, "shrink", name(leader)).stderr
        assert "stays a non-voter" in ctl(leader, "grow", name(needed), "even").stderr
        assert "on one disk for sure" in ctl(leader, "grow", name(needed), "all").stderr
        assert ctl(leader, "shrink", name(needed)).returncode == 0
        away.signal(signal.SIGCONT)
        eventually(lambda: len(having(cluster, "non_voter")), 2)
        changes(leader, "grow_to_count", "3", "all")
        cluster.wait_for_voters(3)


def test_four_nodes_survive_two_losses_one_after_the_other():
    with with_spare("2s") as cluster:
        spare, publisher = wait_for_spare(cluster), Publisher(cluster)
        publisher.start()
        publisher.wait_for_confirm(time.monotonic())
        (first := cluster.leader()).end()
        eventually(lambda: (part(cluster, spare), part(cluster, first)), ("voter", "learner"))
        publisher.wait_for_confirm(time.monotonic())
        (second := cluster.leader()).end()
        publisher.wait_for_confirm(time.monotonic() + 0.5)
        # The first is the spare now.
        cluster.start(first.name)
        eventually(lambda: (part(cluster, first), part(cluster, second)), ("voter", "learner"))
        publisher.stop()
        check(publisher, first.amqp)


def test_so_do_four_that_are_left_of_five():
    with Cluster("abcde", begins=False) as cluster:
        for node in cluster.nodes.values():
            node.environment["WARREN_CLUSTER__REPLACE_VOTER_AFTER"] = "2s"
            cluster.start(node.name)
        cluster.wait_for_voters(5)
        gone, first = having(cluster, "voter")[:2]
        gone.end()
        eventually(lambda: ctl(first, "forget_cluster_node", name(gone)).returncode, 0)
        (publisher := Publisher(cluster)).start()
        first.end()
        eventually(lambda: part(cluster, first), "learner")
        cluster.leader().end()
        publisher.wait_for_confirm(time.monotonic() + 0.5)
        publisher.stop()
        check(publisher, cluster.leader().amqp)


@pytest.mark.parametrize("patience", ["0s", "1s"], ids=["switched off", "a non-voter is no spare"])
def test_a_voter_is_not_replaced(patience):
    with with_spare(patience) as cluster:
        spare, lost = wait_for_spare(cluster), having(cluster, "voter")[0]
        if patience != "0s":
            changes(spare, "shrink", name(spare))
        lost.end()
        time.sleep(6)
        assert part(cluster, lost) == "voter"
        changes(spare, "grow", name(spare), "all")
        changes(spare, "shrink", name(lost))
        eventually(lambda: part(cluster, spare), "voter")


def run_short(cluster: Cluster, node: Node) -> None:
    assert ctl(node, "set_disk_free_limit", "100TB").returncode == 0
    eventually(lambda: facts(cluster, "disk_free_alarm")[node.name], True)


def test_a_spare_without_space_does_not_take_the_place_of_a_voter_with_a_new_disk():
    with with_spare("0s") as cluster:
        spare, node = wait_for_spare(cluster), having(cluster, "voter")[0]
        run_short(cluster, spare)
        node.end()
        # The log hears of the alarm with the next beat.
        time.sleep(1)
        shutil.rmtree(node.data)
        said = len(cluster.says(cluster.leader().name))
        cluster.start(node.name)
        eventually(lambda: "a node is a learner" in (new := cluster.says(cluster.leader().name)[said:]) or "a node is a voter" in new, True)
        assert wait_for_spare(cluster) is spare


def test_a_voter_that_stays_without_space_is_replaced():
    with with_spare("1s") as cluster:
        spare, node = wait_for_spare(cluster), having(cluster, "voter")[0]
        run_short(cluster, node)
        eventually(lambda: (part(cluster, spare), part(cluster, node)), ("voter", "learner"))


def test_a_spare_that_is_away_is_not_counted_on():
    with with_spare("0s") as cluster:
        wait_for_spare(cluster).end()
        eventually(lambda: len(cluster.parts()), 3)
        assert "fewer than three nodes count" in ctl(cluster.leader(), "shrink", name(having(cluster, "voter")[0])).stderr


def test_the_tools_say_who_does_not_count():
    with with_spare("0s") as cluster:
        spare, leader, away = wait_for_spare(cluster), cluster.leader(), having(cluster, "voter")[0]
        connect(leader.amqp).channel().queue_declare("q", durable=True, arguments=QUORUM)
        eventually(lambda: ctl(spare, "check_if_new_quorum_queue_replicas_have_finished_initial_sync").returncode, 0)
        away.end()
        eventually(lambda: len(cluster.parts()), 3)
        assert f"count and are away: {name(away)}" in ctl(leader, "shrink", name(spare)).stderr
        assert "is a non-voter" in ctl(leader, "transfer_leadership", "q", name(spare), "--all-queues").stderr
        assert "is a learner" in ctl(leader, "add_member", "q", name(spare), "--membership", "voter").stderr
        assert f"{name(away)} is away" in ctl(leader, "grow", name(away), "all").stderr
        assert "can count, not 7" in ctl(leader, "grow_to_count", "7", "all").stderr


def test_members_can_be_kept_from_the_network(monkeypatch):
    monkeypatch.setenv("WARREN_MANAGEMENT__DISABLE_REPLICA_OPERATIONS", "true")
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        with pytest.raises(urllib.error.HTTPError, match="403"):
            ask(node, f"queues/quorum/replicas/on/{name(node)}/shrink", "DELETE")
        changes(node, "shrink", name(node))
        assert part(cluster, node) == "non_voter"


def ask(node: Node, path: str, method: str = "POST") -> None:
    headers = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}
    urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{node.http}/api/{path}", b"{}", headers, method=method), timeout=20).close()


def test_a_node_that_is_drained_before_it_takes_over_does_not():
    # The lead passes a quarter of a second after it is asked for: on a busy machine that may be before the drain.
    for _ in range(6):
        with Cluster() as cluster:
            cluster.wait_for_voters(3)
            leader, chosen = cluster.leader(), having(cluster, "voter")[0]
            ask(leader, f"nodes/{name(chosen)}/lead")
            with contextlib.suppress(OSError, http.client.HTTPException):
                ask(leader, f"warren/maintenance?node={name(chosen)}")
            eventually(lambda: "has not taken over" in cluster.says(leader.name) or "this node leads" in cluster.says(chosen.name), True)
            if "this node leads" not in cluster.says(chosen.name):
                return
    pytest.fail("it has taken over each time")
