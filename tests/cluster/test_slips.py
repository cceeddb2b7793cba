"""What an operator may do by mistake makes no second broker, and no confirm that means nothing."""

import shutil
import signal
import subprocess
import time

import pika
import pytest

from nodes import BINARY, Cluster, Node, free_ports, get
from readiness import is_readable
from test_budgets import fill
from test_joining import does, keep_a_message, names, queues, refuses, start_by_itself, wait_until_it_serves
from test_operation import check, ctl, eventually
from test_standing_in import channel_at


def start_alone(node: Node) -> None:
    node.start(None)
    wait_until_it_serves(node)


@pytest.fixture
def alone():
    with Cluster("a", begins=False) as cluster:
        start_alone(node := cluster.nodes["a"])
        keep_a_message(node, "q")
        yield node


def assert_ends(node: Node, text: str) -> None:
    assert node.process.wait(20) != 0
    node.process = None
    assert text in node.log.read_text()


def test_brokers_that_were_alone_do_not_each_begin_a_cluster():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        for node in (a, b):
            start_alone(node)
        keep_a_message(b, "q")
        for node in (a, b):
            node.end(signal.SIGTERM)
            cluster.start(node.name)
            assert_ends(node, "a broker that was alone")
        # As they advise.
        shutil.rmtree(a.data)
        b.start(f"b=127.0.0.1:{b.port}")
        wait_until_it_serves(b)
        b.end(signal.SIGTERM)
        for name in "abc":
            cluster.start(name)
        cluster.wait_for_voters(3)
        assert queues(c) == ["q"]


def test_the_first_of_the_peers_brings_its_messages():
    with Cluster(begins=False) as cluster:
        start_alone(first := cluster.nodes["a"])
        keep_a_message(first, "q")
        first.end(signal.SIGTERM)
        for name in "abc":
            cluster.start(name)
        cluster.wait_for_voters(3)
        assert channel_at(cluster.nodes["c"]).basic_get("q")[0]


def test_to_remove_the_lock_lets_no_second_broker_in(alone: Node):
    (alone.data / "lock").unlink()
    second = subprocess.run(alone.process.args, capture_output=True, text=True, timeout=20)
    assert "another broker" in second.stderr
    fill(channel_at(alone), "q", 1)


@pytest.mark.parametrize("slip", ["rm -r a/*", "rm -r a", "rm a/wal/*", "cp -a a b; mv a old; mv b a"])
def test_nothing_is_confirmed_into_a_directory_that_is_gone(alone: Node, slip: str):
    channel = channel_at(alone)
    subprocess.run(slip, shell=True, cwd=alone.data.parent)
    with pytest.raises(pika.exceptions.AMQPError):
        fill(channel, "q", 1)
    assert alone.process.wait(20) != 0
    alone.process = None


def test_a_backup_that_is_copied_over_the_data_is_refused(alone: Node):
    def run(command: str) -> None:
        subprocess.run(command, shell=True, cwd=alone.data.parent, check=True)

    alone.end(signal.SIGTERM)
    run("cp -a a backup")
    start_alone(alone)
    channel_at(alone).queue_purge("q")
    alone.end()
    run("cp -a backup/. a")
    verified = subprocess.run([BINARY, "log", "verify", "--data-dir", alone.data], capture_output=True, text=True)
    assert verified.returncode != 0 and "copied into another" in verified.stderr
    alone.start(None)
    assert_ends(alone, "copied into another")
    run("mv a mixed; cp -a backup a")
    start_alone(alone)
    assert channel_at(alone).basic_get("q")[0]


def test_the_disk_alarm_outlives_a_failure_to_measure():
    with Cluster("a", begins=False) as cluster:
        node = cluster.nodes["a"]
        node.environment["WARREN_STORAGE__DISK_FREE_LIMIT"] = "1000000GiB"
        (real := cluster.folder / "real").mkdir()
        node.data.symlink_to(real)
        start_alone(node)
        time.sleep(1)
        (loop := cluster.folder / "loop").symlink_to(node.data)
        loop.rename(node.data)
        eventually(lambda: "cannot be measured" in cluster.says("a"), True)
        assert check(node, "local-alarms") == 503


@pytest.mark.parametrize("note", ["reset", "join", "force_boot.confirmed"])
def test_an_order_that_cannot_be_looked_for_is_not_passed_over(note: str):
    with Cluster("a", begins=False) as cluster:
        (node := cluster.nodes["a"]).data.mkdir()
        (node.data / note).symlink_to(note)
        cluster.start("a")
        assert_ends(node, "symbolic links")


def test_tools_notice_that_there_is_no_log(alone: Node):
    alone.end(signal.SIGTERM)
    for name in ("wal", "segments"):
        shutil.rmtree(alone.data / name)
    assert subprocess.run([BINARY, "log", "verify", "--data-dir", alone.data], capture_output=True).returncode != 0
    assert "has no data of a node" in refuses(alone, "force_boot")


def test_no_node_goes_on_alone_beside_a_leader():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = cluster.nodes["c"]
        node.end()
        cluster.leader()
        does(node, "force_boot")
        node.start(cluster.peers, secret="wrong")
        eventually(lambda: cluster.says("c").count("force_boot is cancelled"), 1)
        node.end()
        # What is left by a process that is killed when it has found nobody.
        (node.data / "force_boot.confirmed").touch()
        cluster.start("c")
        eventually(lambda: cluster.says("c").count("force_boot is cancelled"), 2)
        cluster.wait_for_voters(3)


def test_a_join_outlives_its_command():
    with Cluster("ab", begins=False) as cluster:
        a, b = cluster.nodes.values()
        for step in (start_by_itself, wait_until_it_serves):
            step(a), step(b)
        # It does not answer when it is closed, and the join waits for that.
        silent = channel_at(b)
        with subprocess.Popen([BINARY, "ctl", "--data-dir", b.data, "join_cluster", f"127.0.0.1:{a.port}"]) as command:
            assert is_readable(silent.connection._impl._transport._sock, 20)
            command.kill()
        eventually(lambda: names(a), ["a", "b"])
        eventually(lambda: ctl(b, "check_running").returncode, 0)


def test_a_cluster_that_is_beginning_names_the_node_that_listens_elsewhere():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        named, (c.port,) = c.port, free_ports(1)
        for name in cluster.nodes:
            cluster.start(name)
        eventually(lambda: f"c is not reached at 127.0.0.1:{named}" in cluster.says("a"), True)
        assert "force_boot" not in cluster.says("a") + ctl(a, "cluster_status").stderr + ctl(b, "cluster_status").stderr


def test_a_reload_tells_where_a_value_is_from_although_another_needs_a_restart(tmp_path):
    with Cluster("a", begins=False) as cluster:
        (node,), file = cluster.nodes.values(), tmp_path / "broker.toml"
        file.touch()
        node.options = ["--config", str(file)]
        start_alone(node)
        file.write_text("limits.vhosts = 7\nqueues.shards = 3\n")
        assert "needs a restart: queues.shards" in ctl(node, "reload").stdout
        assert get(node, "warren/environment")["limits.vhosts"]["origin"] == f"{file}:1"
