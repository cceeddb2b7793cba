"""Nodes whose data do not go together keep apart, keep what they have, and say so."""

import json
import shutil

import pytest

from nodes import Cluster, Node, get, scrape
from test_joining import does, join, keep_a_message, queues, start_by_itself, wait_until_it_serves
from test_operation import ctl, eventually


def end_all(cluster: Cluster) -> None:
    """At once: none is elected meanwhile."""
    for node in cluster.running():
        node.freeze()
    for node in cluster.running():
        node.end()


def apart(node: Node) -> list[str]:
    return [other["name"] for other in get(node, "nodes") if other.get("has_other_data")]


@pytest.mark.parametrize("later", [1, 20])
def test_a_node_does_not_follow_others_that_have_gone_on_from_backups(later):
    """Their log is shorter than its own by then, or longer."""
    with Cluster() as cluster:
        a, b, c = cluster.nodes.values()
        cluster.wait_for_voters(3)
        keep_a_message(a, "common")
        end_all(cluster)
        for node in (a, b):
            shutil.copytree(node.data, f"{node.data}.backup", ignore=shutil.ignore_patterns("warren.sock"))
        for name in "ac":
            cluster.start(name)
        cluster.leader()
        for _ in range(5):
            keep_a_message(c, "given up")
        end_all(cluster)
        for node in (a, b):
            shutil.rmtree(node.data)
            shutil.move(f"{node.data}.backup", node.data)
            cluster.start(node.name)
        cluster.leader()
        for _ in range(later):
            keep_a_message(a, "later")

        cluster.start("c")
        eventually(lambda: all("have diverged" in cluster.says(name) for name in "abc"), True)
        eventually(lambda: apart(a), ["rabbit@c"])
        assert "rabbit@c runs with other data" in does(a, "cluster_status")
        eventually(lambda: "node_other_data" in str(get(a, "attention")), True)
        assert (queues(a), queues(c)) == (["common", "later"], ["common", "given up"])

        # Damage does not make it give up the rest for what the others have.
        c.end()
        (c.data / "repair").touch()
        told = len(cluster.says("c"))
        cluster.start("c")
        eventually(lambda: "refuses it: the logs of c" in cluster.says("c")[told:], True)

        c.end()
        shutil.rmtree(c.data)
        cluster.start("c")
        cluster.wait_for_voters(3)
        assert not apart(a)


def test_a_node_that_has_lost_its_disk_and_begun_a_second_cluster_says_so():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        for node in (a, b, c):
            start_by_itself(node)
            wait_until_it_serves(node)
        for node in (b, c):
            join(node, a)
        cluster.wait_for_voters(3)
        end_all(cluster)
        shutil.rmtree(c.data)
        start_by_itself(c)
        wait_until_it_serves(c)
        for node in (a, b):
            start_by_itself(node)
        eventually(lambda: get(c, "nodes/rabbit@c")["partitions"], ["rabbit@a", "rabbit@b"])
        eventually(lambda: "node_other_data" in str(get(c, "attention")), True)
        eventually(lambda: [scrape(it)["rabbitmq_cluster_peers_with_other_data_count"] for it in (a, b, c)], [1, 1, 2])

        # The way out is open.
        for words in (["stop_app"], ["reset"], ["start_app"]):
            does(c, *words)
        join(c, a)
        cluster.wait_for_voters(3)
        assert get(c, "nodes/rabbit@c")["partitions"] == []


def test_an_empty_node_that_knows_two_clusters_joins_one():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        for node in (a, b):
            start_by_itself(node)
        for node in (a, b):
            wait_until_it_serves(node)
            keep_a_message(node, node.name)
        cluster.start("c")
        eventually(lambda: "data of another cluster" in cluster.says("c"), True)
        wait_until_it_serves(c)
        (chosen,) = queues(c)
        hears_c = lambda node: any(it["name"] == "rabbit@c" and it["running"] for it in get(node, "nodes"))  # noqa: E731
        eventually(lambda: [node.name for node in (a, b) if hears_c(node)], [chosen])


def test_a_node_that_goes_on_alone_does_not_say_that_it_lacks_nothing_and_both_sides_tell_of_the_partition():
    with Cluster() as cluster:
        a, b, c = cluster.nodes.values()
        cluster.wait_for_voters(3)
        keep_a_message(a, "common")
        eventually(lambda: {node["entries_behind"] for node in get(a, "nodes")}, {0})
        c.end()
        keep_a_message(cluster.leader(), "later")
        end_all(cluster)
        cluster.start("c")
        eventually(lambda: ctl(c, "cluster_status").returncode, 0)
        assert [node["entries_behind"] for node in get(c, "nodes")] == [None] * 3
        assert not [series for series in scrape(c) if "entries_behind" in series]

        c.end()
        does(c, "force_boot")
        cluster.start("c")
        wait_until_it_serves(c)
        for name in "ab":
            cluster.start(name)
        partitions = lambda node: json.loads(ctl(node, "cluster_status", "--formatter", "json").stdout or "{}").get("partitions")  # noqa: E731
        eventually(lambda: partitions(a), {"rabbit@a": ["rabbit@c"], "rabbit@b": ["rabbit@c"]})
        eventually(lambda: partitions(c), {"rabbit@c": ["rabbit@a", "rabbit@b"]})
        assert "rabbit@b runs with other data" in does(c, "cluster_status")


def test_the_node_that_is_left_with_data_says_that_waiting_will_not_help():
    with Cluster() as cluster:
        a, b, c = cluster.nodes.values()
        cluster.wait_for_voters(3)
        end_all(cluster)
        for node in (a, b):
            shutil.rmtree(node.data)
        for name in "cab":
            cluster.start(name)
        says = lambda: ctl(c, "cluster_status").stderr  # noqa: E731
        eventually(lambda: "without any data" in says(), True)
        eventually(lambda: all(word in says().partition("without any data")[2] for word in ("rabbit@a", "rabbit@b", "force_boot")), True)
