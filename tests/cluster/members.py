"""What operators do to the members of a cluster, as docs/cluster.md tells them: one thing at a time, when all are there."""

import contextlib
import http.client
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

from nodes import Cluster, Node, get

PATIENCE = 60


def restart_in_turn(cluster: Cluster, *nodes: Node) -> None:
    for node in nodes:
        with _away(cluster, node, signal.SIGTERM):
            pass


@contextlib.contextmanager
def emptied(cluster: Cluster, node: Node) -> Iterator[None]:
    """It is killed, and comes back with nothing on its disk."""
    with _away(cluster, node, signal.SIGKILL):
        shutil.rmtree(node.data)
        yield


@contextlib.contextmanager
def forgotten(cluster: Cluster, node: Node) -> Iterator[None]:
    """It is taken out of the cluster, and joins as a new one."""
    name = f"rabbit@{node.name}"

    def forget() -> bool:
        _order(cluster, "forget_cluster_node", name)
        return name not in [member["name"] for member in get(cluster.leader(PATIENCE), "nodes")]

    with emptied(cluster, node):
        _wait_until(forget, f"{node.name} is forgotten")
        yield


@contextlib.contextmanager
def shrunk(cluster: Cluster, node: Node) -> Iterator[None]:
    """It runs, and does not count."""
    wait_until_whole(cluster)
    _wait_until(lambda: _order(cluster, "shrink", f"rabbit@{node.name}"), f"{node.name} is a non-voter")
    yield
    _wait_until(lambda: _order(cluster, "grow", f"rabbit@{node.name}", "all"), f"{node.name} may vote")
    wait_until_whole(cluster)


def wait_until_whole(cluster: Cluster) -> None:
    def is_whole() -> bool:
        parts = [member["cluster_part"] for member in get(cluster.leader(PATIENCE), "nodes") if member["running"]]
        spares = 1 - len(cluster.nodes) % 2
        return sorted(parts) == ["leader"] + ["learner"] * spares + ["voter"] * (len(cluster.nodes) - spares - 1)

    _wait_until(is_whole, "all nodes are there, and count but for a spare")


def wait_until_only(voters: list[Node]) -> None:
    def are_those() -> bool:
        members = get(voters[0], "nodes")
        return {it["name"] for it in members if it["cluster_part"] in ("leader", "voter")} == {f"rabbit@{it.name}" for it in voters}

    _wait_until(are_those, f"the voters are {', '.join(node.name for node in voters)}")


@contextlib.contextmanager
def _away(cluster: Cluster, node: Node, number: int) -> Iterator[None]:
    wait_until_whole(cluster)
    process = node.process
    node.end(number)
    assert number == signal.SIGKILL or process.returncode == 0, f"{node.name} has stopped with {process.returncode}"
    # Or what the others remember of it would be taken for its return.
    _wait_until(lambda: node.name not in cluster.parts(), f"{node.name} is missed")
    yield
    cluster.start(node.name)
    wait_until_whole(cluster)


def _order(cluster: Cluster, *words: str) -> bool:
    leader = cluster.leader(PATIENCE)
    command = [*leader.within, leader.binary, "ctl", "--quiet", "--data-dir", leader.data, *words]
    return subprocess.run(command, stdout=subprocess.DEVNULL, timeout=PATIENCE).returncode == 0


def _wait_until(holds: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + PATIENCE
    while True:
        # Requests end with the node that leads.
        with contextlib.suppress(OSError, http.client.HTTPException):
            if holds():
                return
        assert time.monotonic() < end, f"not within {PATIENCE} s: {what}"
        time.sleep(0.2)
