"""The disks of nodes that follow: kept small, checked on request, and mended."""

import contextlib
import shutil
import signal
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

import pytest
from pika import BasicProperties

from nodes import BINARY, Cluster, Node, get
from test_cluster import patiently
from test_operation import ctl, eventually, one_that
from traffic import PERSISTENT, connect


def body(number: int) -> bytes:
    return b"<%08d>" % number * 20_000


def filled(cluster: Cluster) -> Node:
    """A following node with 40 MB in the queue `many`, and a little of `few` in each file of that."""
    for node in cluster.nodes.values():
        node.environment["WARREN_STORAGE__WAL_FILE_SIZE"] = "1MiB"
        cluster.start(node.name)
    cluster.wait_for_voters(3)
    with connect(cluster.leader().amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for queue in ("few", "many"):
            channel.queue_declare(queue, durable=True)
        for number in range(200):
            channel.basic_publish("", "few", b"stays", PERSISTENT)
            channel.basic_publish("", "many", body(number), PERSISTENT)
    follower = one_that(cluster, "follows")
    eventually(lambda: megabytes(follower) > 30, True)
    return follower


def megabytes(node: Node) -> int:
    said = subprocess.run(["du", "-sm", node.data / "segments"], capture_output=True).stdout
    return int(said.split()[0]) if said else 0


def verify(node: Node) -> subprocess.CompletedProcess:
    return subprocess.run([BINARY, "log", "verify", "--data-dir", node.data], capture_output=True, text=True, timeout=60)


def metric(node: Node, name: str) -> str | None:
    try:
        with urllib.request.urlopen(f"http://{node.host}:{node.metrics}/metrics", timeout=5) as answer:
            return answer.read().decode().split(f"\nrabbitmq_{name} ")[1].split()[0]
    except OSError:
        return None


def test_a_few_old_messages_keep_no_disk_full():
    with Cluster(begins=False) as cluster:
        follower = filled(cluster)
        with connect(follower.amqp) as connection:
            connection.channel().queue_purge("many")
        eventually(lambda: megabytes(follower) < 15, True)


def file_with(node: Node, number: int) -> Path:
    """The segment that has a message."""

    def found() -> Path | None:
        with contextlib.suppress(FileNotFoundError):
            return next((path for path in node.data.glob("segments/*") if body(number)[:100] in path.read_bytes()), None)

    eventually(lambda: found() is None, False)
    return found()


def spoil(path: Path, part: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(file.read().index(part))
        file.write(b"rot")


def rot(node: Node, number: int) -> Path:
    path = file_with(node, number)
    spoil(path, body(number)[:100])
    return path


def restart_all(cluster: Cluster) -> None:
    """Then nothing is in memory."""
    for node in cluster.running():
        node.end(signal.SIGTERM)
    for name in cluster.nodes:
        cluster.start(name)
    cluster.wait_for_voters(3)


def take_all(node: Node) -> None:
    with patiently(node) as connection:
        messages = connection.channel().consume("many", auto_ack=True, inactivity_timeout=20)
        assert all(next(messages)[2] == body(number) for number in range(200))


def test_a_running_node_is_verified_and_mended():
    with with_small_files() as cluster:
        follower = filled(cluster)
        for node in cluster.running():
            done = verify(node)
            assert (done.returncode, done.stdout[-5:]) == (0, ": ok\n"), done
        segment = rot(follower, 50)
        done = verify(follower)
        assert done.returncode == 1 and segment.name in done.stderr and "nothing is lost" in done.stderr, done
        eventually(lambda: ": written anew, with" in cluster.says(follower.name), True)
        counted = [metric(follower, f"log_{name}_total") for name in ("scrub_damage", "repaired_entries", "repairs")]
        assert counted == ["1", "1", "0"]
        titles = lambda: [it["title"] for it in get(follower, "attention")["items"] if it["kind"] == "disk_damage"]
        eventually(titles, [f"Damage was found on the disk of rabbit@{follower.name}"], 30)
        again = verify(follower)
        assert again.returncode == 0 and "has replaced 1 damaged entries" in again.stderr, again
        eventually(titles, [], 30)
        follower.end(signal.SIGTERM)
        assert verify(follower).returncode == 0


def test_damage_that_a_consumer_meets_is_counted_although_nothing_is_left_to_repair():
    with with_small_files() as cluster:
        filled(cluster)
        restart_all(cluster)
        leader = cluster.leader()
        assert metric(leader, "log_damaged_files_total") == "0"
        rot(leader, 150)
        take_all(leader)
        assert metric(leader, "log_damaged_files_total") == "1"
        kinds = lambda: "disk_damage" in [it["kind"] for it in get(leader, "attention")["items"]]
        eventually(kinds, True, 30)
        eventually(lambda: ": written anew, with" in cluster.says(leader.name), True)
        done = verify(leader)
        assert done.returncode == 0 and "look at that disk" in done.stderr, done
        eventually(kinds, False, 30)


def in_the_wal(nodes: list[Node], together: bool = False) -> list[bytes]:
    """The messages of `q`, which all these nodes have in their WAL alone."""
    bodies = [b"the message %03d" % number for number in range(100)]
    with connect(nodes[0].amqp) as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        channel.tx_select()
        for one in bodies:
            channel.basic_publish("", "q", one, PERSISTENT)
            if not together or one == bodies[-1]:
                channel.tx_commit()
    eventually(lambda: all(wal_with(node, bodies[-1]) for node in nodes), True)
    return bodies


def wal_with(node: Node, part: bytes) -> Path | None:
    return next((path for path in node.data.glob("wal/*") if part in path.read_bytes()), None)


def all_of(node: Node) -> list[bytes]:
    with patiently(node) as connection:
        channel = connection.channel()
        return list(iter(lambda: channel.basic_get("q", auto_ack=True)[2], None))


def test_damage_in_the_wal_of_idle_nodes_is_found_and_mended_before_a_start_needs_it():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        nodes = [cluster.leader(), one_that(cluster, "follows")]
        bodies = in_the_wal(cluster.running())
        for node, one in zip(nodes, (bodies[10], bodies[20]), strict=True):
            spoil(wal_with(node, one), one)
        for node in nodes:
            done = verify(node)
            assert done.returncode == 1 and "damage: wal/" in done.stderr and "not all" not in done.stderr, done
            eventually(lambda: [metric(node, f"log_{name}_total") for name in ("repaired_entries", "repairs")], ["1", "0"])
            assert verify(node).returncode == 0 and len(list(node.data.glob("damaged/*.wal"))) == 1
        for node in cluster.running():
            node.end()
        # Without the only one that was never damaged.
        for node in nodes:
            cluster.start(node.name)
        assert all_of(cluster.leader()) == bodies


def test_a_damaged_wal_is_left_as_it_is_while_a_node_is_away():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        other, away = (node for node in cluster.running() if node is not leader)
        bodies = in_the_wal(cluster.running())
        away.end()
        for node in (leader, other):
            spoil(wal_with(node, bodies[10]), bodies[10])
        assert "not all of that is written anew yet" in verify(other).stderr
        cluster.start(away.name)
        eventually(lambda: metric(other, "log_repaired_entries_total"), "1", seconds=45)


def test_a_damaged_node_keeps_its_data_while_all_others_wait_for_what_it_has():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        other, away = (node for node in cluster.running() if node is not leader)
        bodies = in_the_wal(cluster.running())
        away.end(signal.SIGTERM)
        for node, one in (leader, bodies[10]), (other, bodies[10]), (away, bodies[20]):
            spoil(wal_with(node, one), one)
        assert "not all of that is written anew yet" in verify(leader).stderr
        cluster.start(away.name)
        eventually(lambda: metric(away, "log_repairs_total"), "1", seconds=45)
        eventually(lambda: [verify(node).returncode for node in cluster.running()], [0] * 3, seconds=45)
        restart_all(cluster)
        assert all_of(cluster.leader()) == bodies


@pytest.mark.parametrize("damaged", [(12, 15), (12, 12)])
def test_a_node_that_is_behind_waits_until_the_wal_of_the_others_is_mended(damaged):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        other, away = (node for node in cluster.running() if node is not leader)
        away.end()
        bodies = in_the_wal(cluster.running())
        for node, number in zip((leader, other), damaged, strict=True):
            spoil(wal_with(node, bodies[number]), bodies[number])
        cluster.start(away.name)
        eventually(lambda: ctl(leader, "check_if_node_is_quorum_critical").returncode, 0, seconds=45)
        eventually(lambda: [verify(node).returncode for node in cluster.running()], [0] * 3, seconds=45)
        assert [metric(node, "log_repairs_total") for node in cluster.running()] == ["0"] * 3
        restart_all(cluster)
        assert all_of(cluster.leader()) == [one for one in bodies if damaged != (12, 12) or one != bodies[12]]


def is_well(cluster: Cluster) -> bool:
    return all(verify(node).returncode == 0 for node in cluster.running()) and all(
        node["running"] and node["entries_behind"] == 0 for node in get(cluster.leader(), "nodes")
    )


@pytest.mark.parametrize("is_damaged", [False, True])
def test_no_repair_waits_for_a_former_leader_whose_last_proposal_is_in_doubt(is_damaged):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        former = cluster.leader()
        others = [node for node in cluster.running() if node is not former]
        channel = connect(former.amqp).channel()
        channel.queue_declare("q", durable=True)
        channel.queue_declare("before all else", durable=True)
        for node in others:
            node.freeze()
        channel.basic_publish("", "q", b"never committed", PERSISTENT)
        eventually(lambda: bool(wal_with(former, b"never committed")), True)
        for node in cluster.running():
            node.end()
        for node in others:
            cluster.start(node.name)
        cluster.leader()
        bodies = in_the_wal(others)
        # It has the index of the one that was never committed.
        for node in others:
            spoil(wal_with(node, bodies[0]), bodies[0])
        if is_damaged:
            spoil(wal_with(former, b"before all else"), b"before all else")
            assert "not all of that is written anew yet" in verify(cluster.leader()).stderr
        cluster.start(former.name)
        eventually(lambda: [metric(node, "log_lost_entries_total") for node in others], ["1", "1"], seconds=45)
        eventually(lambda: is_well(cluster), True, seconds=45)
        restart_all(cluster)
        assert all_of(cluster.leader()) == bodies[1:]


def test_a_damaged_learner_does_not_wait_for_the_repair_of_the_only_voter():
    with Cluster("ab") as cluster:
        voter = cluster.leader()
        (learner,) = (node for node in cluster.running() if node is not voter)
        bodies = in_the_wal([voter, learner])
        assert all_of(voter) == bodies
        learner.end(signal.SIGTERM)
        for node in voter, learner:
            spoil(wal_with(node, bodies[10]), bodies[10])
        assert verify(voter).returncode == 1
        cluster.start(learner.name)
        eventually(lambda: metric(learner, "log_repairs_total"), "1", seconds=30)


@pytest.mark.parametrize("harm", ["the one in use is gone", "a prepared one is gone", "a prepared one has no header"])
def test_verify_names_wal_files_that_a_start_would_miss(harm):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        path = wal_with(node, in_the_wal(cluster.running())[-1])
        assert verify(node).returncode == 0
        if "prepared" in harm:
            path = path.with_name(f"{int(path.stem) + 1:020}.wal")
        if "gone" in harm:
            path.unlink()
        else:
            with path.open("r+b") as file:
                file.write(bytes(64))
        done = verify(node)
        assert done.returncode == 1 and f"damage: wal/{path.name}" in done.stderr, done


@pytest.mark.parametrize("damaged", [(50, 53, 56), (50, 50, 50)])
def test_no_node_gives_up_its_data_when_the_wal_of_each_is_damaged(damaged):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        nodes = sorted(cluster.running(), key=lambda node: node is cluster.leader())
        bodies = in_the_wal(nodes, together=True)
        for node, number in zip(nodes, damaged, strict=True):
            spoil(wal_with(node, bodies[number]), bodies[number])
        for node in nodes:
            assert "not all" not in verify(node).stderr
        assert [metric(node, "log_repairs_total") for node in nodes] == ["0"] * 3
        is_lost = len(set(damaged)) == 1
        assert [("what none of them has is lost" in cluster.says(node.name)) for node in nodes] == [is_lost] * 3
        assert [metric(node, "log_lost_entries_total") for node in nodes] == [str(int(is_lost))] * 3
        losses = lambda: sum(it["kind"] == "messages_lost" for it in get(nodes[0], "attention")["items"])
        eventually(losses, 3 * is_lost, 30)
        assert [("has given up 1 damaged entries" in verify(node).stderr) for node in nodes] == [is_lost] * 3
        restart_all(cluster)
        assert all_of(cluster.leader()) == [one for one in bodies if not is_lost or one != bodies[50]]


def test_a_broker_alone_says_what_is_damaged_in_its_wal():
    with Cluster("a", begins=False) as cluster:
        (node := cluster.nodes["a"]).start(None)
        eventually(lambda: scrub(node).get("rounds"), 0)
        bodies = in_the_wal([node])
        spoil(wal_with(node, bodies[10]), bodies[10])
        assert "damage: wal/" in verify(node).stderr
        assert verify(node).returncode == 0
        node.end()
        node.start(None)
        assert all_of(node) == bodies[:10] + bodies[11:]


def scrub(node: Node) -> dict:
    try:
        return get(node, "warren/scrub")
    except OSError:
        return {"bytes": 0}


def checks_slowly(cluster: Cluster) -> Node:
    """A broker alone that has checked the first 3 MiB of some 18, one in a second."""
    node = cluster.nodes["a"]
    node.environment = {"WARREN_STORAGE__WAL_FILE_SIZE": "1MiB"}
    node.start(None)
    eventually(lambda: scrub(node).get("rounds"), 0)
    with connect(node.amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("many", durable=True)
        for number in range(100):
            channel.basic_publish("", "many", body(number), PERSISTENT)
    eventually(lambda: megabytes(node) > 15, True)
    node.end(signal.SIGTERM)
    node.environment |= {"WARREN_STORAGE__SCRUB_RATE": "1MiB", "WARREN_STORAGE__SCRUB_INTERVAL": "1s"}
    node.start(None)
    eventually(lambda: scrub(node)["bytes"] > 3 << 20, True)
    return node


def test_what_a_slow_round_has_behind_it_is_verified_too():
    with Cluster("a", begins=False) as cluster:
        node = checks_slowly(cluster)
        segment = rot(node, 1)
        done = verify(node)
        assert done.returncode == 1 and segment.name in done.stderr, done


def test_a_slow_round_goes_on_after_a_restart_and_leaves_nothing_out():
    with Cluster("a", begins=False) as cluster:
        node = checks_slowly(cluster)
        eventually(lambda: scrub(node)["bytes"] > 9 << 20, True, seconds=30)
        node.end()
        # One behind the round, and one ahead of it. Their files may have been merged.
        rot(node, 1)
        rot(node, 65)
        node.environment["WARREN_STORAGE__SCRUB_RATE"] = "1GiB"
        node.environment["WARREN_STORAGE__SCRUB_INTERVAL"] = "7d"
        node.start(None)
        eventually(lambda: scrub(node).get("rounds"), 1)
        (damage,) = scrub(node)["damage"]
        assert "the entries 66 to 66 " in damage


def test_nothing_is_lost_when_every_disk_has_rotten_somewhere_else():
    with with_small_files() as cluster:
        filled(cluster)
        restart_all(cluster)
        for place, node in enumerate(cluster.running(), 1):
            rot(node, place * 40)
            file_with(node, place * 40 + 20).unlink()
        for node in cluster.running():
            verify(node)
        for node in cluster.running():
            eventually(lambda: cluster.says(node.name).count(": written anew, with"), 2)
            assert verify(node).returncode == 0 and metric(node, "log_repairs_total") == "0"
        take_all(cluster.leader())


def test_a_leader_delivers_what_is_damaged_on_its_disk_from_the_one_other_node_that_is_there():
    with with_small_files() as cluster:
        filled(cluster)
        restart_all(cluster)
        leader = cluster.leader()
        one_that(cluster, "follows").end()
        for number in range(100, 150, 5):
            rot(leader, number)
        take_all(leader)
        assert "other nodes have given" in cluster.says(leader.name) and cluster.leader() is leader
        assert metric(leader, "log_repairs_total") == "0"
        assert f"of log {get(leader, 'queues/%2F/many')['log_id']} cannot be read" in cluster.says(leader.name)


def only_voter(cluster: Cluster) -> Node:
    leader = cluster.leader()
    told = [ctl(leader, "shrink", f"rabbit@{node.name}") for node in cluster.running() if node is not leader]
    assert [it.returncode for it in told] == [0, 0], told
    return leader


def test_the_only_voter_is_repaired_from_nodes_that_do_not_count_and_waits_long_for_none():
    with with_small_files() as cluster:
        filled(cluster)
        restart_all(cluster)
        leader = only_voter(cluster)
        away, there = (node for node in cluster.running() if node is not leader)
        away.end()
        for node, number in ((leader, 100), (leader, 120), (there, 120)):
            rot(node, number)
        with connect(leader.amqp) as connection:
            messages = connection.channel().consume("many", auto_ack=True, inactivity_timeout=20)
            assert all(next(messages)[2] == body(number) for number in range(200) if number != 120)


@pytest.mark.parametrize("started", [3, 1])
def test_the_only_voter_gives_the_others_time_to_start_before_it_gives_up_a_message(started):
    with with_small_files() as cluster:
        filled(cluster)
        restart_all(cluster)
        leader = only_voter(cluster)
        nodes = sorted(cluster.running(), key=lambda node: node is not leader)
        for node in nodes:
            node.end(signal.SIGTERM)
        rot(leader, 0)
        cluster.start(leader.name)
        threading.Timer(3, lambda: [cluster.start(node.name) for node in nodes[1:started]]).start()
        try:
            with patiently(leader) as connection:
                messages = connection.channel().consume("many", auto_ack=True, inactivity_timeout=30)
                assert next(messages)[2] == body(0 if started > 1 else 1)
        finally:
            eventually(lambda: len(cluster.running()), started)


def test_the_only_voter_gets_from_the_other_node_what_is_damaged_in_its_write_ahead_log():
    with with_small_files() as cluster:
        for name in cluster.nodes:
            cluster.start(name)
        cluster.wait_for_voters(3)
        leader = only_voter(cluster)
        with connect(leader.amqp) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("many", durable=True)
            for number in range(40):
                channel.basic_publish("", "many", body(number), PERSISTENT)
                if number == 1:
                    eventually(lambda: [node["entries_behind"] for node in get(leader, "nodes")], [0, 0, 0])
                    time.sleep(1)
                    spoil(next(it for it in (leader.data / "wal").iterdir() if body(0) in it.read_bytes()), body(0)[:100])
        leader.end(signal.SIGTERM)
        cluster.start(leader.name)
        with patiently(leader) as connection:
            messages = connection.channel().consume("many", auto_ack=True, inactivity_timeout=20)
            assert all(next(messages)[2] == body(number) for number in range(40))
        assert "nothing is lost" in cluster.says(leader.name)


def test_the_only_voter_gives_up_nothing_for_a_scrub():
    with with_small_files() as cluster:
        filled(cluster)
        restart_all(cluster)
        leader = only_voter(cluster)
        for node in cluster.running():
            node.end(signal.SIGTERM)
        rot(leader, 0)
        cluster.start(leader.name)
        patiently(leader).close()
        assert verify(leader).returncode != 0
        time.sleep(2)
        leader.end(signal.SIGTERM)
        for name in cluster.nodes:
            cluster.start(name)
        with patiently(leader) as connection:
            assert next(connection.channel().consume("many", inactivity_timeout=20))[2] == body(0)


def test_a_node_that_misses_all_of_a_queue_at_its_start_gets_it_anew():
    with with_small_files() as cluster:
        follower = filled(cluster)
        with connect(follower.amqp) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("idle", durable=True)
            for number in range(200, 240):
                channel.basic_publish("", "idle" if number == 210 else "many", body(number), PERSISTENT)
            channel.queue_purge("many")
        restart_all(cluster)
        follower.end(signal.SIGTERM)
        file_with(follower, 210).with_suffix(".seg").unlink()
        assert "the file is missing" in (told := verify(follower)).stdout + told.stderr
        cluster.start(follower.name)
        eventually(lambda: metric(follower, "log_repairs_total"), "1")


def test_the_way_out_is_told_when_the_only_voter_has_lost_its_data():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        (leader := only_voter(cluster)).end(signal.SIGTERM)
        other = cluster.running()[0]
        shutil.rmtree(leader.data / "wal")
        cluster.start(leader.name)
        eventually(lambda: "force_boot has a node go on" in (told := ctl(other, "cluster_status")).stdout + told.stderr, True)


@pytest.mark.parametrize("arguments", [{"x-queue-type": "quorum"}, {"x-max-priority": 3}])
@pytest.mark.parametrize("damaged", ["b", "abc"])
def test_a_damaged_message_costs_no_node_its_data_and_no_other_message(arguments, damaged):
    """A start reads messages whose priorities differ."""
    with with_small_files() as cluster:
        for name in cluster.nodes:
            cluster.start(name)
        cluster.wait_for_voters(3)
        with connect(cluster.leader().amqp) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("q", durable=True, arguments=arguments)
            for number in range(60):
                channel.basic_publish("", "q", body(number)[:1000], BasicProperties(delivery_mode=2, priority=number % 3))
        restart_all(cluster)
        for node in cluster.running():
            node.end(signal.SIGTERM)
        for name in damaged:
            rot(cluster.nodes[name], 31)
        restart_all(cluster)
        left = [body(number)[:1000] for number in range(60) if number != 31 or damaged == "b"]
        with patiently(cluster.leader()) as connection:
            messages = connection.channel().consume("q", auto_ack=True, inactivity_timeout=20)
            assert sorted(next(messages)[2] for _ in left) == left
        eventually(lambda: get(cluster.leader(), "queues/%2F/q")["messages"], 0)
        for node in cluster.running():
            eventually(lambda: verify(node).returncode, 0)
            assert metric(node, "log_repairs_total") == "0"


def test_an_empty_node_gets_what_is_left_when_both_others_lack_a_file():
    """If one of them gave up its data as well, no majority would be left."""
    with with_small_files() as cluster:
        follower, leader = filled(cluster), cluster.leader()
        follower.end()
        shutil.rmtree(follower.data)
        for node in cluster.running():
            file_with(node, 50).unlink()
        cluster.start(follower.name)
        eventually(lambda: megabytes(follower) > 30, True)
        cluster.wait_for_voters(3)
        eventually(lambda: "what none of them has is lost" in cluster.says(leader.name), True)
        assert cluster.leader() is leader
        assert [metric(node, "log_repairs_total") for node in cluster.running()] == ["0"] * 3


def test_a_leader_that_lacks_a_file_fills_an_empty_node_with_what_the_third_has():
    with with_small_files() as cluster:
        follower, leader = filled(cluster), cluster.leader()
        follower.end()
        shutil.rmtree(follower.data)
        file_with(leader, 50).unlink()
        cluster.start(follower.name)
        eventually(lambda: megabytes(follower) > 30, True)
        cluster.wait_for_voters(3)
        leader.end()
        take_all(follower)


def write_stream(node: Node) -> list:
    """Writes 60 messages to the stream `s`; the files of its own that the node has then."""
    with patiently(node) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        for _ in range(60):
            channel.basic_publish("", "s", b"x" * 100_000)
    eventually(lambda: len(list(node.data.glob("streams/*/*.seg"))) > 1, True)
    return list(node.data.glob("streams/*/1-*"))


def count_stream(node: Node) -> int:
    with patiently(node) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=100)
        messages = channel.consume("s", arguments={"x-stream-offset": "first"}, inactivity_timeout=20)
        return next(count for count, (_, said, _) in enumerate(messages, 1) if said.headers["x-stream-offset"] == 59)


def with_small_files(names: str = "abc") -> Cluster:
    cluster = Cluster(names, begins=False)
    for node in cluster.nodes.values():
        node.environment = {"WARREN_STORAGE__WAL_FILE_SIZE": "1MiB", "WARREN_STORAGE__SEGMENT_SIZE": "1MiB"}
    return cluster


@contextlib.contextmanager
def with_a_stream_in_files():
    with with_small_files() as cluster:
        for name in cluster.nodes:
            cluster.start(name)
        cluster.wait_for_voters(3)
        write_stream(cluster.leader())
        restart_all(cluster)
        yield cluster


def spoil_the_first_of_the_stream(node: Node) -> None:
    eventually(lambda: any(node.data.glob("streams/*/1-*")), True)
    spoil(max(node.data.glob("streams/*/1-*"), key=lambda path: path.stat().st_size), b"x" * 100)


def test_what_no_node_has_of_a_stream_is_counted_as_lost():
    with with_a_stream_in_files() as cluster:
        for node in cluster.running():
            spoil_the_first_of_the_stream(node)
        for node in cluster.running():
            eventually(lambda: verify(node).returncode, 0, seconds=45)
        counted = [[metric(node, f"log_{name}_total") for name in ("lost_entries", "repairs")] for node in cluster.running()]
        assert counted == [["1", "0"]] * 3
        assert count_stream(cluster.leader()) == 59


def test_a_file_of_a_stream_is_written_anew_from_the_others():
    with with_a_stream_in_files() as cluster:
        for node in cluster.running():
            spoil_the_first_of_the_stream(node)
            assert count_stream(node) == 60
            eventually(lambda: verify(node).returncode, 0)
            assert metric(node, "log_repaired_entries_total") != "0" and metric(node, "log_repairs_total") == "0"


def test_a_broker_that_has_lost_a_message_alone_grows_to_three_and_back():
    with with_small_files() as cluster:
        first = cluster.nodes["a"]
        first.start(None)
        with max(write_stream(first), key=lambda path: path.stat().st_size).open("r+b") as file:
            file.seek(50_000)
            file.write(b"y")
        first.end()
        for name in cluster.nodes:
            cluster.start(name)
        cluster.wait_for_voters(3)
        first.end()
        assert ctl(cluster.leader(), "forget_cluster_node", "rabbit@a").returncode == 0
        last, other = cluster.leader(), one_that(cluster, "follows")
        assert "drain it first" in ctl(last, "forget_cluster_node", f"rabbit@{last.name}").stderr
        assert ctl(last, "forget_cluster_node", f"rabbit@{other.name}").returncode == 0
        other.end()
        last.end()
        cluster.start(last.name)
        assert count_stream(cluster.leader()) == 59


def test_the_last_node_goes_on_with_what_is_left_when_told_to():
    with with_small_files() as cluster:
        for name in cluster.nodes:
            cluster.start(name)
        cluster.wait_for_voters(3)
        last = cluster.leader()
        lost = write_stream(last)
        for node in cluster.running():
            node.end()
        for path in lost:
            path.unlink()
        assert ctl(last, "force_boot").returncode == 0
        for _ in range(2):
            cluster.start(last.name)
            assert count_stream(cluster.leader()) == 60 - int(lost[0].name.split("-")[1])
            last.end()
        assert "force_boot gives that up" in cluster.says(last.name)


def test_nodes_with_a_damaged_wal_are_named_and_one_goes_on_with_all_that_followed():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        a, b, c = cluster.nodes.values()
        bodies = in_the_wal([a, b, c])
        for node in (a, b, c):
            node.freeze()
        for node in (a, b, c):
            node.end()
        for node, one in ((b, bodies[10]), (c, bodies[20])):
            for path in node.data.glob("wal/*"):
                path.write_bytes(path.read_bytes().replace(one, one.upper()))
        for name in cluster.nodes:
            cluster.start(name)
        said = lambda: (told := ctl(a, "cluster_status")).stdout + told.stderr
        eventually(lambda: "rabbit@b (damaged), rabbit@c (damaged)" in (text := said()) and "force_boot has one" in text, True)
        assert "this node is damaged" in verify(b).stderr
        # Each of its requests would wait three seconds for a leader.
        eventually(lambda: ctl(a, "ping", "--timeout", "2").returncode, 0)
        for node in (a, b, c):
            node.end()
        assert ctl(b, "force_boot").returncode == 0
        cluster.start("b")
        assert all_of(cluster.leader()) == bodies[:10] + bodies[11:]


@pytest.mark.parametrize("names", ["", "a", "abc"])
def test_messages_are_kept_and_named_whose_queue_was_the_last_definition_and_is_lost(names):
    with Cluster(names or "a", begins=bool(names)) as cluster:
        node = cluster.nodes["a"]
        start = lambda: node.start(names and cluster.peers)
        if not names:
            start()
        with patiently(node) as connection:
            (channel := connection.channel()).confirm_delivery()
            for queue in ("first", "precious"):
                channel.queue_declare(queue, durable=True)
            for number in range(20):
                channel.basic_publish("", "precious", b"the message %03d" % number, PERSISTENT)
        eventually(lambda: bool(wal_with(node, b"message 019")), True)
        for other in cluster.running():
            other.end()
        spoil(wal_with(node, b"precious"), b"precious")
        if len(names) > 1:
            assert ctl(node, "force_boot").returncode == 0
        for starts in (1, 2):
            start()
            with patiently(node) as connection:
                # It ends with the node, and is not lost.
                (channel := connection.channel()).confirm_delivery()
                channel.queue_declare("passing")
                channel.basic_publish("", "passing", b"passing", PERSISTENT)
            eventually(lambda: cluster.says("a").count("has messages, and no queue is known for it"), starts)
            node.end(signal.SIGTERM)
        assert len(list(node.data.glob("damaged/log-*"))) == 1


def test_a_node_goes_on_alone_that_has_lost_who_the_others_are():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = cluster.leader()
        bodies = in_the_wal([node])
        for other in cluster.running():
            other.end()
        path = wal_with(node, bodies[0])
        path.write_bytes(path.read_bytes().replace(b"=127.0.0.1:", b"=127.0.0.2:"))
        assert ctl(node, "force_boot").returncode == 0
        cluster.start(node.name)
        assert all_of(cluster.leader()) == bodies


def test_a_node_whose_last_wal_file_is_zeros_after_a_crash_does_not_vote_without_it():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        zeroed = cluster.leader()
        behind, whole = (node for node in cluster.running() if node is not zeroed)
        behind.end()
        bodies = in_the_wal([zeroed, whole])
        # Until both have noted how far they are.
        time.sleep(3)
        for node in (whole, zeroed):
            node.end()
        with wal_with(zeroed, bodies[0]).open("r+b") as file:
            start = file.read().index(bodies[0]) // 4096 * 4096
            file.write(bytes(file.tell() - file.seek(start)))
        assert "what followed is lost" in (done := verify(zeroed)).stdout + done.stderr and done.returncode == 1
        for node in (zeroed, behind):
            cluster.start(node.name)
        eventually(lambda: "(damaged)" in (told := ctl(behind, "cluster_status")).stdout + told.stderr, True)
        cluster.start(whole.name)
        assert all_of(cluster.leader()) == bodies


def test_a_node_without_its_wal_counts_only_when_it_has_everything_anew():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = one_that(cluster, "follows")
        # A start puts all it had into segments.
        node.end()
        cluster.start(node.name)
        eventually(lambda: metric(node, "log_repairs_total") is None, False)
        cluster.wait_for_voters(3)
        node.end()
        shutil.rmtree(node.data / "wal")
        cluster.start(node.name)
        eventually(lambda: metric(node, "log_repairs_total") in (None, "0"), False)
        cluster.wait_for_voters(3)


def test_a_node_that_went_on_with_what_was_left_is_one_like_the_others_afterwards():
    with with_small_files() as cluster:
        last = filled(cluster)
        file_with(last, 50)
        for node in cluster.running():
            node.end()
            if node is not last:
                shutil.rmtree(node.data)
        file_with(last, 50).unlink()
        assert ctl(last, "force_boot").returncode == 0
        cluster.start(last.name)
        cluster.leader()
        assert "force_boot gives that up" in cluster.says(last.name)
        for name in cluster.nodes.keys() - {last.name}:
            cluster.start(name)
        cluster.wait_for_voters(3)
        said = len(cluster.says(last.name))
        restart_all(cluster)
        assert "something is lost here" not in cluster.says(last.name)[said:]


@pytest.mark.parametrize("damaged", ["a copy", "all segments", "all copies"])
def test_a_cluster_of_one_loses_no_message_with_damaged_definitions(damaged):
    with Cluster("a", begins=False) as cluster:
        (node,) = cluster.nodes.values()
        node.environment["WARREN_STORAGE__WAL_FILE_SIZE"] = "1MiB"
        cluster.start("a")
        with connect(cluster.leader().amqp) as connection:
            (channel := connection.channel()).confirm_delivery()
            channel.queue_declare("precious", durable=True)
            for _ in range(550):
                channel.exchange_declare("passing", durable=True)
                channel.exchange_delete("passing")
            channel.queue_bind("precious", "amq.fanout")
            for number in range(100):
                channel.basic_publish("amq.fanout", "", body(number), PERSISTENT)
        node.end(signal.SIGTERM)
        files = sorted(path for path in node.data.glob("segments/*") if b"precious" in path.read_bytes())
        for path in files[-1:] if damaged == "a copy" else files:
            path.write_bytes(b"Precious".join(path.read_bytes().rsplit(b"precious", 1 if damaged == "a copy" else -1)))
        if damaged == "all copies":
            shutil.rmtree(node.data / "definitions", ignore_errors=True)
        for _ in range(2):
            cluster.start("a")
            eventually(lambda: ctl(node, "check_running").returncode, 0)
            if damaged == "all copies":
                assert len(list(node.data.glob("damaged/log-*"))) == 1
                assert "guest" not in ctl(node, "list_users").stdout
            else:
                eventually(lambda: get(node, "queues/%2F/precious")["messages"], 100)
                assert len(get(node, "queues/%2F/precious/bindings")) == 2
            node.end(signal.SIGTERM)


def test_a_cluster_of_one_waits_for_nobody_and_says_all_that_it_has_lost():
    with Cluster("a") as cluster:
        channel = connect((node := cluster.leader()).amqp).channel()
        eventually(lambda: any(node.data.glob("definitions/*.snapshot")), True)
        channel.queue_declare("q", durable=True)
        channel.tx_select()
        for bodies in ([b"before"], [b"beside", b"<damaged>", b"beside"], [b"after"], [b"last"]):
            for one in bodies:
                channel.basic_publish("", "q", one, PERSISTENT)
            channel.tx_commit()
        node.end()
        (wal,) = (path for path in node.data.glob("wal/*") if b"<damaged>" in path.read_bytes())
        wal.write_bytes(wal.read_bytes().replace(b"<damaged>", b"<DAMAGED>").replace(b"a=127.0.0.1", b"A=127.0.0.1"))
        cluster.start("a")
        channel = connect(cluster.leader().amqp).channel()
        assert [channel.basic_get("q")[2] for _ in range(4)] == [b"before", b"after", b"last", None]
        assert "more records are lost here with the proposals" in cluster.says("a")
        assert "it is lost who belongs to the cluster" in cluster.says("a")


@contextlib.contextmanager
def about_to_grow():
    """The node `a` as a cluster of one with small files, which has the user `former`."""
    with Cluster(begins=False) as cluster:
        node = cluster.nodes["a"]
        node.environment["WARREN_STORAGE__WAL_FILE_SIZE"] = "1MiB"
        node.start(f"a=127.0.0.1:{node.port}")
        eventually(lambda: ctl(node, "add_user", "former", "secret").returncode, 0)
        yield cluster, node


def leave_the_wal(node: Node) -> None:
    with connect(node.amqp) as connection:
        (channel := connection.channel()).confirm_delivery()
        channel.queue_declare("many", durable=True)
        for number in range(50):
            channel.basic_publish("", "many", body(number), PERSISTENT)


def test_nodes_that_join_get_the_definitions_that_the_first_has_in_memory_alone():
    with about_to_grow() as (cluster, first):
        for words in (["delete_user", "former"], ["add_user", "next", "secret"], ["set_user_tags", "next", "behind-it"]):
            assert ctl(first, *words).returncode == 0
        leave_the_wal(first)
        # A merge that is under way would write what it has read before the damage.
        files = []
        while files != (files := sorted(first.data.glob("segments/0*"))) or any(path.suffix == ".tmp" for path in files):
            time.sleep(2)
        (path,) = (path for path in files if b"behind-it" in path.read_bytes())
        with path.open("r+b") as file:
            file.seek(file.read().rindex(b"former"))
            file.write(b"F")
        for name in "bc":
            cluster.start(name)
        cluster.wait_for_voters(3, seconds=60)
        # Once that is committed, so is it that the others vote.
        assert ctl(first, "add_user", "later", "secret").returncode == 0
        first.end()
        assert [user["name"] for user in get(cluster.leader(), "users")] == ["guest", "later", "next"]


def test_files_of_definitions_are_up_to_date_while_one_node_votes_and_gone_when_more_do():
    with about_to_grow() as (cluster, first):
        files = lambda: sorted(first.data.glob("definitions/*.snapshot"))  # noqa: E731
        cluster.start("b")
        eventually(lambda: cluster.parts(), {"a": "leader", "b": "learner"})
        assert ctl(first, "add_user", "later", "secret").returncode == 0
        leave_the_wal(first)
        eventually(lambda: any(b"later" in path.read_bytes() for path in files()[-1:]), True)
        cluster.start("c")
        eventually(files, [])
