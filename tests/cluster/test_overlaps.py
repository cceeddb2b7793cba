"""What operators do while something else that they have done is not over."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from nodes import Cluster, get, send
from test_joining import does, refuses, start_by_itself, wait_until_it_serves
from test_operation import check, eventually, one_that
from test_slow_disks import FOR_EVER, cluster, slow  # noqa: F401
from traffic import connect


def closed_by(node) -> list[str]:
    return sorted(get(node, f"nodes/rabbit@{node.name}")["closed_by"])


def test_nobody_counts_on_a_node_that_is_stopping(cluster: Cluster):
    leader = cluster.leader()
    stopping, other = (node for node in cluster.running() if node is not leader)
    eventually(lambda: check(other, "node-is-quorum-critical"), 200)
    # Its last write makes the moment last.
    with slow(stopping, FOR_EVER):
        stopping.signal(signal.SIGTERM)
        eventually(lambda: check(other, "node-is-quorum-critical"), 503, seconds=10)
        assert f"rabbit@{stopping.name} is stopping" in refuses(other, "check_if_node_is_quorum_critical")
        assert "it is stopping" in send(leader, "POST", f"nodes/rabbit@{stopping.name}/lead")[1]
        assert f"rabbit@{stopping.name} is stopping" in refuses(leader, "shrink", other.name)
    assert stopping.process.wait(30) == 0
    eventually(lambda: send(leader, "POST", f"vhosts/%2F/start/rabbit@{stopping.name}")[0], 503)
    cluster.start(stopping.name)
    eventually(lambda: check(other, "node-is-quorum-critical"), 200)


def test_a_node_that_is_stopping_is_not_elected():
    with Cluster("abcde") as cluster:
        cluster.wait_for_voters(5)
        # Whose turn is the first.
        (leader := cluster.leader()).end()
        stopping = cluster.leader()
        cluster.start(leader.name)
        cluster.wait_for_voters(5)
        eventually(lambda: send(stopping, "POST", f"nodes/rabbit@{leader.name}/lead")[0] < 300, True)
        eventually(cluster.leader, leader)
        _unanswering, before = connect(stopping.amqp), cluster.says(stopping.name)
        stopping.signal(signal.SIGTERM)
        eventually(lambda: "SIGTERM" in cluster.says(stopping.name).removeprefix(before), True)
        others = {node.name: cluster.says(node.name) for node in cluster.running() if node not in (leader, stopping)}
        leader.end()
        stopping.end(signal.SIGTERM)
        cluster.leader()
        assert not any(f'leader="{stopping.name}"' in cluster.says(name).removeprefix(said) for name, said in others.items())


def test_orders_that_come_at_once_all_hold(cluster: Cluster):
    node, paths = one_that(cluster, "follows"), ("app/stopped", "listeners/suspended", "maintenance")
    with ThreadPoolExecutor(len(paths)) as pool:
        for _ in range(10):
            assert set(pool.map(lambda path: send(node, "POST", f"warren/{path}")[0], paths)) == {204}
            eventually(lambda: closed_by(node), ["drain", "stop_app", "suspend_listeners"], seconds=10)
            does(node, "start_app")


@pytest.mark.parametrize(("path", "verb"), [("listeners/suspended", "suspend_listeners"), ("app/stopped", "stop_app")])
def test_a_node_that_is_closed_while_it_joins_stays_so(path, verb):
    with Cluster("ab", begins=False) as cluster, ThreadPoolExecutor(1) as pool:
        a, b = cluster.nodes.values()
        for node in a, b:
            start_by_itself(node)
        for node in a, b:
            wait_until_it_serves(node)
        _unanswering = connect(b.amqp)
        joining = pool.submit(does, b, "join_cluster", f"127.0.0.1:{a.port}")
        eventually(lambda: closed_by(b), ["stop_app"])
        assert send(b, "POST", f"warren/{path}")[0] == 204
        joining.result()
        eventually(lambda: len(get(b, "nodes")), 2)
        eventually(lambda: closed_by(b), [verb])


def test_a_command_that_names_another_node_is_not_carried_out(cluster: Cluster):
    a, b, c = cluster.nodes.values()
    assert "rabbit@b, not cx" in refuses(b, "-n", "cx", "stop_app")
    assert "not 'max-conections'" in refuses(b, "clear_user_limits", "guest", "max-conections")
    assert "not 'nonvoter'" in refuses(b, "grow", "c", "all", "--membership", "nonvoter")
    a.end()
    c.end()
    assert "of rabbit@b, not of rabbit@c" in refuses(b, "-n", "c", "shutdown")
    for name in "b", "rabbit@b":
        assert "rabbit@c, not" in refuses(c, "-n", name, "force_boot")
    does(c, "-n", "c", "force_boot")
