"""What three nodes survive."""

import contextlib
import http.client
import json
import os
import pathlib
import shutil
import signal
import statistics
import subprocess
import time
import urllib.request

import pika
import pytest
from pika.exceptions import AMQPError

from nodes import BINARY, Cluster, Node, get
from test_operation import ctl, eventually
from traffic import PERSISTENT, Publisher, check, connect

KILLS = int(os.environ.get("KILLS", "10"))


def begin(cluster: Cluster) -> Publisher:
    publisher = Publisher(cluster)
    publisher.start()
    publisher.wait_for_confirm(time.monotonic())
    return publisher


def test_the_node_that_leads_is_killed_again_and_again():
    with Cluster() as cluster:
        publisher = begin(cluster)
        pauses = []
        for _ in range(KILLS):
            leader = cluster.leader()
            time.sleep(0.5)
            leader.end()
            killed = time.monotonic()
            pauses.append(publisher.wait_for_confirm(killed))
            cluster.start(leader.name)
        publisher.stop()
        print(f"from the kill to the next confirm: median {statistics.median(pauses):.2f} s, longest {max(pauses):.2f} s")
        check(publisher, cluster.leader().amqp)


def test_all_are_killed_at_once():
    with Cluster() as cluster:
        publisher = begin(cluster)
        for _ in range(3):
            time.sleep(0.5)
            for node in cluster.running():
                node.signal(signal.SIGKILL)
            for node in cluster.running():
                node.end()
            killed = time.monotonic()
            for name in cluster.nodes:
                cluster.start(name)
            publisher.wait_for_confirm(killed)
        publisher.stop()
        check(publisher, cluster.leader().amqp)


def test_a_frozen_leader_does_no_harm():
    with Cluster() as cluster:
        publisher = begin(cluster)
        frozen = cluster.leader()
        frozen.signal(signal.SIGSTOP)
        since = time.monotonic()
        # Clients that were connected through it notice by their heartbeats: others go on.
        other = next(node for node in cluster.running() if node is not frozen)
        connection = patiently(other)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", "orders", b"-1", pika.BasicProperties(delivery_mode=2), mandatory=True)
        assert time.monotonic() - since < 10
        assert int(channel.basic_get("orders", auto_ack=False)[2]) >= 0
        connection.close()
        frozen.signal(signal.SIGCONT)
        publisher.wait_for_confirm(time.monotonic())
        publisher.stop()
        leader = cluster.leader()
        assert leader is not frozen, "it has followed since"
        connection = connect(leader.amqp)
        drop(connection, "orders", b"-1")
        check(publisher, leader.amqp)


def test_the_api_of_a_frozen_leader_says_nothing_old():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        frozen = cluster.leader()
        with connect(frozen.amqp) as connection:
            connection.channel().queue_declare("q", durable=True)
        askers = [http.client.HTTPConnection(frozen.host, frozen.http, timeout=10) for _ in range(8)]

        def ask(asker):
            asker.request("GET", "/api/queues/%2F/q", headers={"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="})

        for asker in askers:
            ask(asker)
            assert json.load(asker.getresponse())["name"] == "q"
        frozen.freeze()
        with patiently(next(node for node in cluster.running() if node is not frozen)) as connection:
            connection.channel().queue_delete("q")
        for asker in askers:
            ask(asker)
        frozen.signal(signal.SIGCONT)
        for asker in askers:
            with contextlib.suppress(ConnectionError):
                assert asker.getresponse().status != 200


def test_a_node_that_stops_hands_over_and_follows_when_it_is_back():
    with Cluster() as cluster:
        publisher = begin(cluster)
        for _ in range(3):
            leader = cluster.leader()
            leader.end(signal.SIGTERM)
            publisher.wait_for_confirm(time.monotonic())
            assert "another node leads from now on" in cluster.says(leader.name)
            cluster.start(leader.name)
        publisher.stop()
        check(publisher, cluster.leader().amqp)


def test_a_node_that_stops_without_a_majority_does_not_say_that_another_one_leads():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        for node in cluster.running():
            if node is not leader:
                node.freeze()
        leader.end(signal.SIGTERM)
        assert "another node leads from now on" not in cluster.says(leader.name)


def test_a_node_with_an_empty_disk_gets_everything_again():
    with Cluster() as cluster:
        publisher = begin(cluster)
        lost = next(node for node in cluster.running() if node is not cluster.leader())
        lost.end()
        shutil.rmtree(lost.data)
        publisher.wait_for_confirm(time.monotonic())
        leader = cluster.leader().name
        said = len(cluster.says(leader))
        cluster.start(lost.name)
        time.sleep(3)
        voter = f'a node is a voter: it counts for majorities node="{lost.name}"'
        eventually(lambda: voter in cluster.says(leader)[said:], True)
        # With another one gone, it is needed.
        gone = next(node for node in cluster.running() if node not in (lost, cluster.leader()))
        gone.end()
        publisher.wait_for_confirm(time.monotonic())
        publisher.stop()
        check(publisher, cluster.leader().amqp)


def test_without_a_majority_nothing_is_confirmed():
    with Cluster() as cluster:
        publisher = begin(cluster)
        leader = cluster.leader()
        others = [node for node in cluster.running() if node is not leader]
        for node in others:
            node.end()
        time.sleep(2)
        since = time.monotonic()
        time.sleep(3)
        assert publisher.confirmed_at < since
        cluster.start(others[0].name)
        publisher.wait_for_confirm(time.monotonic())
        publisher.stop()
        cluster.start(others[1].name)
        check(publisher, cluster.leader().amqp)


def test_a_node_with_another_secret_is_refused():
    with Cluster() as cluster:
        leader = cluster.leader()
        other = next(node for node in cluster.running() if node is not leader)
        other.end()
        other.start(cluster.peers, secret="guess")
        end = time.monotonic() + 10
        for node in (other, leader):
            while "its cluster.secret is not that of this node" not in cluster.says(node.name):
                assert time.monotonic() < end, cluster.says(node.name)
                time.sleep(0.1)
        assert get(leader, "overview")["node"] == f"rabbit@{leader.name}"


def test_what_is_done_to_a_node_is_not_done_to_the_one_that_leads():
    with Cluster() as cluster:
        leader = cluster.leader()
        other = next(node for node in cluster.running() if node is not leader)
        done = subprocess.run([BINARY, "ctl", "--data-dir", other.data, "stop"], capture_output=True, text=True, timeout=30)
        assert done.returncode == 0, done
        assert other.process.wait(10) == 0
        other.process = None
        assert cluster.leader() is leader


def test_every_node_has_a_member_of_a_quorum_queue():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        others = sorted(f"rabbit@{node.name}" for node in cluster.running() if node is not leader)
        connection = patiently(leader)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        channel.basic_publish("", "q", b"")
        connection.close()

        def members() -> list[dict]:
            return get(leader, "queues/quorum/%2F/q/status")

        until = time.monotonic() + 10
        while any(member["Last Log Index"] != 1 for member in members()) and time.monotonic() < until:
            time.sleep(0.1)
        found = [(member["Node Name"], member["Raft State"], member["Last Log Index"]) for member in members()]
        assert found == [(f"rabbit@{leader.name}", "leader", 1), *((name, "follower", 1) for name in others)]

        def queues(*words: str) -> subprocess.CompletedProcess:
            command = [BINARY, "ctl", "--data-dir", leader.data, *words]
            return subprocess.run(command, capture_output=True, text=True, timeout=30)

        assert queues("add_member", "q", others[0]).returncode == 0
        for named in (others[0], others[0].removeprefix("rabbit@")):
            refused = queues("delete_member", "q", named)
            assert refused.returncode != 0 and f"shrink takes {others[0]} out of all" in refused.stderr, refused
            refused = queues("transfer_leadership", "q", named)
            assert refused.returncode != 0 and f"rabbit@{leader.name} leads all queues" in refused.stderr, refused
        next(node for node in cluster.running() if node is not leader).end()
        while "noconnection" not in [member["Raft State"] for member in members()]:
            assert time.monotonic() < until + 10
            time.sleep(0.1)
        assert [node["being_drained"] for node in get(leader, "nodes") if not node["running"]] == [False]


def test_a_broker_that_was_alone_grows_to_three():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        a.start(None)
        connection = patiently(a)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("old", "topic", durable=True)
        channel.queue_declare("old", durable=True)
        channel.queue_bind("old", "old", "#")
        for number in range(1000):
            channel.basic_publish("old", "key", str(number).encode() * (1 + number % 7 * 100), PERSISTENT, mandatory=True)
        for _ in range(100):
            channel.basic_ack(channel.basic_get("old")[0].delivery_tag)
        connection.close()
        a.end(signal.SIGTERM)

        own = f"a=127.0.0.1:{a.port}"
        a.start(own)
        publisher = begin(cluster)
        b.start(f"{own},b=127.0.0.1:{b.port}")
        c.start(f"{own},c=127.0.0.1:{c.port}")
        cluster.wait_for_voters(3)
        eventually(lambda: [cluster.says(name).count("cluster.peers names no other node") for name in "abc"], [1, 0, 0])
        a.end()
        publisher.wait_for_confirm(time.monotonic())
        publisher.stop()
        leader = cluster.leader()
        connection = connect(leader.amqp)
        channel = connection.channel()
        assert channel.queue_declare("old", passive=True).method.message_count == 900
        channel.basic_publish("old", "key", b"last")
        first, last = None, None
        while (got := channel.basic_get("old", auto_ack=True))[0] is not None:
            first, last = first or got[2], got[2]
        assert (first, last) == (b"100" * 201, b"last")
        connection.close()
        check(publisher, leader.amqp)


def test_a_broker_without_traffic_grows_to_three():
    with Cluster(begins=False) as cluster:
        a, b, c = cluster.nodes.values()
        a.start(None)
        patiently(a).close()
        a.end(signal.SIGTERM)
        own = f"a=127.0.0.1:{a.port}"
        a.start(own)
        patiently(a).close()
        b.start(f"{own},b=127.0.0.1:{b.port}")
        c.start(f"{own},c=127.0.0.1:{c.port}")
        parts, end = {}, time.monotonic() + 10
        while sorted(parts.values()) != ["leader", "voter", "voter"] and time.monotonic() < end:
            time.sleep(0.1)
            parts = cluster.parts()
    assert sorted(parts.values()) == ["leader", "voter", "voter"]


def test_what_is_damaged_on_one_disk_comes_from_the_others():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        connection = patiently(cluster.leader())
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("old", durable=True)
        for number in range(2000):
            channel.basic_publish("", "old", str(number).encode().ljust(5000, b"."), PERSISTENT, mandatory=True)
        connection.close()
        # What is in memory needs no disk.
        for name in cluster.nodes:
            cluster.nodes[name].end()
        for name in cluster.nodes:
            cluster.start(name)
        leader = cluster.leader()
        damaged = 0
        for segment in (leader.data / "segments").iterdir():
            content = segment.read_bytes()
            with segment.open("r+b") as file:
                for place in range(len(content) // 4, len(content), len(content) // 4 + 1):
                    file.seek(place)
                    file.write(bytes([content[place] ^ 1]))
                    damaged += 1
        assert damaged > 0

        found: list[int] = []
        end = time.monotonic() + 60
        while len(found) < 2000:
            assert time.monotonic() < end, len(found)
            try:
                connection = patiently(next(node for node in cluster.running() if node is not leader))
                channel = connection.channel()
                for method, _, body in channel.consume("old", inactivity_timeout=2):
                    if method is None:
                        break
                    channel.basic_ack(method.delivery_tag)
                    found.append(int(body.rstrip(b".")))
                connection.close()
            except (AMQPError, OSError):
                pass
        # The last acknowledgements before the change may have been lost, and nothing else.
        assert set(found) == set(range(2000))
        said = cluster.says(leader.name)
        assert "other nodes have given what is needed" in said and "gets everything anew" not in said
        cluster.wait_for_voters(3)


def test_what_nobody_reads_is_checked_nevertheless():
    with Cluster(begins=False) as cluster:
        for node in cluster.nodes.values():
            node.environment = {"WARREN_STORAGE__SCRUB_INTERVAL": "3s", "WARREN_STORAGE__WAL_FILE_SIZE": "1MiB"}
            node.start(cluster.peers)
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        connection = patiently(leader)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("old", durable=True)
        for number in range(2000):
            channel.basic_publish("", "old", str(number).encode().ljust(5000, b"."), PERSISTENT, mandatory=True)
        connection.close()
        follower = next(node for node in cluster.running() if node is not leader)
        end = time.monotonic() + 30
        while "damaged=0" not in cluster.says(follower.name):
            assert time.monotonic() < end
            time.sleep(0.1)
        segment = max((follower.data / "segments").iterdir(), key=lambda path: path.stat().st_size)
        place = segment.stat().st_size // 2
        with segment.open("r+b") as file:
            file.seek(place)
            old = file.read(1)
            file.seek(place)
            file.write(bytes([old[0] ^ 1]))
        while ": written anew, with" not in cluster.says(follower.name):
            assert time.monotonic() < end, cluster.says(follower.name)
            time.sleep(0.1)
        cluster.wait_for_voters(3)


def test_a_node_does_not_go_on_alone_when_the_others_are_there_at_its_start():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node = cluster.leader()
        node.end()
        subprocess.run([BINARY, "ctl", "--data-dir", node.data, "force_boot"], check=True, capture_output=True, timeout=30)
        leader = cluster.leader()
        cluster.start(node.name)
        cluster.wait_for_voters(3)
        assert cluster.leader() is leader and "force_boot is cancelled" in cluster.says(node.name)


def test_the_last_node_goes_on_alone_when_told_to():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        connection = patiently(leader)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        for number in range(100):
            channel.basic_publish("", "q", str(number).encode(), PERSISTENT, mandatory=True)
        connection.close()
        last = next(node for node in cluster.running() if node is not leader)
        force = [BINARY, "ctl", "--data-dir", last.data, "force_boot"]
        refused = subprocess.run(force, capture_output=True, text=True, timeout=30)
        assert refused.returncode != 0 and "nothing to force" in refused.stderr, refused
        # Without the third node it is needed for a write, and then has all before that, too.
        others = [node for node in cluster.running() if node is not last]
        next(node for node in others if node is not leader).end()
        subprocess.run([BINARY, "ctl", "--data-dir", leader.data, "add_vhost", "mark"], check=True, capture_output=True, timeout=30)
        leader.end()
        last.end()
        subprocess.run(force, check=True, capture_output=True, timeout=30)
        cluster.start(last.name)
        assert cluster.leader() is last
        connection = patiently(last)
        channel = connection.channel()
        for number in range(100):
            assert channel.basic_get("q", auto_ack=True)[2] == str(number).encode()
        connection.close()
        # One of the old ones is refused, and joins as a new one.
        back, other = others
        cluster.start(back.name)
        end = time.monotonic() + 20
        while "has the data of another cluster" not in cluster.says(last.name) + cluster.says(back.name):
            assert time.monotonic() < end, cluster.says(back.name)
            time.sleep(0.1)
        # With the other one it is a second broker, whose log still names the first.
        cluster.start(other.name)
        eventually(lambda: "is of another cluster by now" in ctl(back, "join_cluster", f"rabbit@{last.name}").stderr, True)
        back.end()
        other.end()
        for node in (back, other):
            shutil.rmtree(node.data)
            cluster.start(node.name)
        cluster.wait_for_voters(3, seconds=40)


def test_a_node_is_taken_out_and_joins_again():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        other = next(node for node in cluster.running() if node is not leader)

        def forget() -> subprocess.CompletedProcess:
            command = [BINARY, "ctl", "--data-dir", leader.data, "forget_cluster_node", f"rabbit@{other.name}"]
            return subprocess.run(command, capture_output=True, text=True, timeout=30)

        refused = forget()
        assert refused.returncode != 0 and "is running: stop it first" in refused.stderr, refused
        (third,) = (node for node in cluster.running() if node not in (leader, other))
        third.end()
        eventually(lambda: f"could not go on without rabbit@{other.name}" in forget().stderr, True)
        cluster.start(third.name)
        cluster.wait_for_voters(3)
        other.end()
        end = time.monotonic() + 10
        while (forgotten := forget()).returncode != 0:
            assert time.monotonic() < end, forgotten
            time.sleep(0.1)
        assert other.name not in {node["name"].removeprefix("rabbit@") for node in get(leader, "nodes")}
        with urllib.request.urlopen(f"http://{leader.host}:{leader.metrics}/metrics", timeout=5) as metrics:
            assert f'node="rabbit@{other.name}"' not in metrics.read().decode()
        cluster.start(other.name)
        eventually(lambda: "was taken out of the cluster" in cluster.says(other.name), True)
        assert f"rabbit@{other.name}: outside" in ctl(other, "cluster_status").stdout
        other.end()
        shutil.rmtree(other.data)
        cluster.start(other.name)
        cluster.wait_for_voters(3)


def test_two_brokers_with_data_do_not_become_one():
    with Cluster("ab", begins=False) as cluster:
        for node in cluster.nodes.values():
            node.start(f"{node.name}=127.0.0.1:{node.port}")
            patiently(node).close()
            node.end(signal.SIGTERM)
        for name in cluster.nodes:
            cluster.start(name)
        end = time.monotonic() + 20
        while not all("has the data of another cluster" in cluster.says(name) for name in cluster.nodes):
            assert time.monotonic() < end, cluster.says("a")
            time.sleep(0.1)


def test_data_of_a_cluster_need_its_peers():
    with Cluster("a") as cluster:
        node = cluster.leader()
        node.end(signal.SIGTERM)
        ports = ["--amqp-port", "0", "--management-port", "0", "--prometheus-port", "0"]
        alone = subprocess.run([BINARY, "serve", "--data-dir", node.data, *ports], capture_output=True, text=True, timeout=30)
        assert alone.returncode == 1 and "cluster.peers has to say with whom" in alone.stderr, alone


def test_the_example_runs(tmp_path):
    example = pathlib.Path(__file__).parents[2] / "examples/cluster/run"
    environment = {**os.environ, "WARREN_BIN": str(BINARY)}
    with (tmp_path / "output").open("w") as output:
        process = subprocess.Popen([example, tmp_path / "data"], env=environment, stdout=output, stderr=output)
    try:
        with patiently(5672) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("q", durable=True)
            for port in 5673, 5674:
                channel.basic_publish("", "q", b"for %d" % port, PERSISTENT)
        status = [BINARY, "ctl", "--data-dir", tmp_path / "data/a", "cluster_status", "--json"]
        running = lambda: sorted(json.loads(subprocess.run(status, capture_output=True).stdout or "{}").get("running_nodes", []))
        eventually(running, ["rabbit@a", "rabbit@b", "rabbit@c"])
        for port in 5673, 5674:
            with patiently(port) as connection:
                assert connection.channel().basic_get("q", auto_ack=True)[2] == b"for %d" % port
    finally:
        process.terminate()
        process.wait(30)


def patiently(node: Node | int) -> pika.BlockingConnection:
    end = time.monotonic() + 20
    while True:
        try:
            return connect(node if isinstance(node, int) else node.amqp)
        except (AMQPError, OSError):
            if time.monotonic() > end:
                raise
            time.sleep(0.05)


def drop(connection: pika.BlockingConnection, queue: str, unwanted: bytes) -> None:
    """Takes one message out, and leaves all others where they were."""
    channel = connection.channel()
    while (got := channel.basic_get(queue))[0] is not None:
        if got[2] == unwanted:
            channel.basic_ack(got[0].delivery_tag)
            break
    connection.close()


if __name__ == "__main__":
    pytest.main([__file__])
