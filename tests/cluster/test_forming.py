"""How nodes find each other and know each other."""

import contextlib
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import time

import pika
import pytest

from nodes import Cluster, Node, fetch, free_ports, get
from test_operation import Authority, check, ctl, eventually, one_that
from traffic import PERSISTENT, connect


def can_mount() -> bool:
    return os.geteuid() == 0 and subprocess.run(["unshare", "--mount", "true"]).returncode == 0


@pytest.mark.skipif(not can_mount(), reason="only root can give a process names of its own")
def test_nodes_are_found_by_one_name():
    with Cluster(begins=False) as cluster:
        (port,), hosts = free_ports(1), cluster.folder / "hosts"
        hosts.touch()
        for number, node in enumerate(cluster.nodes.values(), 2):
            node.within = ["unshare", "--mount", "sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$0" "$@"']
            node.options = ["--cluster-listen", f"127.0.0.{number}:{port}", "--set", "cluster.dns=nodes.test"]
            node.environment = {"RESOLV_MULTI": "on"}
        hosts.write_text("127.0.0.3 nodes.test\n127.0.0.4 nodes.test\n")
        cluster.peers = None
        for name in "cba":
            cluster.start(name)
        eventually(lambda: "has no address of this node yet" in cluster.says("a"), True)
        eventually(lambda: "another node is there" in cluster.says("b"), True)
        with hosts.open("a") as file:
            file.write("127.0.0.2 nodes.test\n")
        cluster.wait_for_voters(3)
        assert ["the cluster begins" in cluster.says(name) for name in "abc"] == [True, False, False]
        assert "already a member" in ctl(cluster.nodes["b"], "join_cluster", "rabbit@a").stdout

        # It comes back elsewhere.
        cluster.nodes["c"].end()
        cluster.nodes["c"].options[1] = f"127.0.0.9:{port}"
        hosts.write_text(hosts.read_text().replace(".4 ", ".9 "))
        cluster.start("c")
        cluster.wait_for_voters(3)


@pytest.mark.skipif(not can_mount() or not os.path.exists("/proc/sys/net/ipv6"), reason="it takes root, and IPv6")
def test_all_addresses_are_those_of_ipv4_too_whatever_the_system_says():
    with Cluster("a", begins=False) as cluster:
        (node,) = cluster.nodes.values()
        fetch("network")
        node.within = ["unshare", "--net", "sh", "-c", 'ip link set lo up && echo 1 >/proc/sys/net/ipv6/bindv6only && exec "$0" "$@"']
        node.options = ["--cluster-listen", f"[::]:{node.port}"]
        node.start(None)
        eventually(lambda: "\nready " in cluster.says("a"), True)
        subprocess.run(["nsenter", "--net", f"--target={node.process.pid}", "bash", "-c", f": </dev/tcp/127.0.0.1/{node.port}"], check=True)


def test_nodes_know_each_other_by_certificates():
    with Cluster(begins=False) as cluster:
        ours, theirs = Authority(cluster.folder, "ours"), Authority(cluster.folder, "theirs")
        for name, node in cluster.nodes.items():
            certificate, key = (theirs if name == "c" else ours).server(name)
            files = {"CERTIFICATE": certificate, "KEY": key, "CA": ours.file}
            node.environment = {f"WARREN_CLUSTER__{kind}_FILE": str(file) for kind, file in files.items()}
            node.start(cluster.peers, secret="")
        for name in "abc":
            eventually(lambda: "does not do for the cluster.ca_file" in cluster.says(name), True)
        assert "another node is there" not in cluster.says("c")
        ours.server("c")
        cluster.wait_for_voters(3)
        connect(one_that(cluster, "follows").amqp).close()
        for node in cluster.running():
            assert [check(node, f"certificate-expiration/{years}/years") for years in (0, 100)] == [200, 503]

        # A renewal from the wrong authority would keep new clients of all others from the one that leads.
        theirs.server(leader := cluster.leader().name)
        eventually(lambda: "certificate_file does not do for cluster.ca_file" in cluster.says(leader), True)
        connect(one_that(cluster, "follows").amqp).close()
        for told in True, False:
            eventually(lambda: f"cannot be used on rabbit@{leader}" in str(get(cluster.leader(), "attention")), told)
            ours.server(leader)


def test_a_cluster_has_not_reached_its_size_with_fewer_nodes():
    with Cluster(begins=False) as cluster:
        for name, node in cluster.nodes.items():
            node.options = ["--set", "cluster.size=5"]
            cluster.start(name)
        cluster.wait_for_voters(3)
        told = ctl(cluster.leader(), "has_reached_target_cluster_size")
        assert told.returncode != 0 and "is to have 5 nodes (cluster.size), and has 3" in told.stderr


def test_nodes_say_which_keys_would_change_with_the_leader():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        assert not any("configured otherwise" in cluster.says(name) for name in "abc")
        node = one_that(cluster, "follows")
        node.end()
        keys = "defaults.loopback_only=nobody", "auth.password_min_length=12", "oauth2.verify_aud=false", "queues.expire=head", "amqp.heartbeat=7s", "storage.sync=os"
        node.options = [word for key in keys for word in ("--set", key)]
        cluster.start(node.name)
        differing = "auth.password_min_length", "defaults.loopback_only", "oauth2.verify_aud", "queues.expire", "storage.sync"
        told = lambda name: cluster.says(name).count(f'keys="{" ".join(differing)}"')
        expected = [2 if name == node.name else 1 for name in "abc"]
        eventually(lambda: [told(name) for name in "abc"], expected)
        time.sleep(2)
        assert [told(name) for name in "abc"] == expected
        items = lambda: [item for item in get(node, "attention")["items"] if item["kind"] == "node_other_configuration"]
        eventually(lambda: [item["target"]["name"] for item in items()], [f"rabbit@{node.name}"])
        assert ", ".join(differing) in items()[0]["why"]
        assert cluster.says(node.name).count("UNSAFE") == 1, "it counts for a majority although it does not lead"
        node.end()
        node.options = []
        cluster.start(node.name)
        cluster.wait_for_voters(3)
        eventually(items, [])


def test_nodes_say_which_of_them_a_new_signing_key_has_missed(tmp_path):
    """Where each has its files is its own affair."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        for name, keys in (("a", ["old", "new"]), ("b", ["old", "new"]), ("c", ["old"])):
            file = Authority(tmp_path, name).file
            cluster.nodes[name].end()
            cluster.nodes[name].options = ["--set", "oauth2.signing_keys=" + ",".join(f"{key}={file}" for key in keys)]
            cluster.start(name)
            cluster.wait_for_voters(3)
        items = lambda: [item for item in get(cluster.leader(), "attention")["items"] if item["kind"] == "node_other_configuration"]
        expected = ["rabbit@a", "rabbit@b"] if cluster.leader().name == "c" else ["rabbit@c"]
        eventually(lambda: sorted(item["target"]["name"] for item in items()), expected)
        assert "oauth2.signing_keys" in items()[0]["why"]


def test_an_anonymous_client_does_not_become_another_user():
    class Anonymous(pika.PlainCredentials):
        def response_for(self, start):
            return "ANONYMOUS", b""

    with Cluster(begins=False) as cluster:
        for name, node in cluster.nodes.items():
            node.options = ["--set", "amqp.mechanisms=PLAIN,ANONYMOUS"]
            cluster.start(name)
        cluster.wait_for_voters(3)
        heir, node = cluster.leader(), one_that(cluster, "follows")
        for words in ("add_user", "low", "secret"), ("set_permissions", "low", ".*", ".*", ""):
            assert ctl(heir, *words).returncode == 0
        connect(heir.amqp).channel().queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        node.end()
        node.options += ["--set", "defaults.user=low"]
        cluster.start(node.name)
        hand_to = lambda one: ctl(cluster.leader(), "transfer_leadership", "q", f"rabbit@{one.name}", "--all-queues").returncode
        eventually(lambda: hand_to(node), 0)
        channel = pika.BlockingConnection(pika.ConnectionParameters(port=node.amqp, credentials=Anonymous("", ""))).channel()
        eventually(lambda: hand_to(heir), 0)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
            channel.basic_get("q")


@pytest.mark.parametrize(("backends", "stays"), [("oauth2", False), ("oauth2,internal", True)])
def test_a_password_counts_only_as_long_as_the_leader_takes_own_users(backends, stays):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        (keys := cluster.folder / "keys.json").write_text(json.dumps({"keys": [{"kty": "oct", "kid": "a", "k": "A" * 43}]}))
        leader, heir = cluster.leader(), one_that(cluster, "follows")
        heir.end()
        heir.options = [f"--set={key}" for key in (f"auth.backends={backends}", "oauth2.resource_server_id=warren", f"oauth2.jwks_file={keys}")]
        cluster.start(heir.name)
        eventually(lambda: check(heir, "is-in-service"), 200)
        (channel := connect(heir.amqp).channel()).queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        eventually(lambda: ctl(leader, "transfer_leadership", "q", f"rabbit@{heir.name}", "--all-queues").returncode, 0)
        with contextlib.nullcontext() if stays else pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320"):
            channel.basic_get("q")


def test_the_secret_is_changed_from_node_to_node():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        for secret, accepted in ("test", "new"), ("new", "test"), ("new", ""):
            for node in cluster.nodes.values():
                node.end(signal.SIGTERM)
                node.environment = {"WARREN_CLUSTER__ACCEPTED_SECRET": accepted}
                node.start(cluster.peers, secret)
                cluster.wait_for_voters(3)
        assert not any("secret is not that of this node" in cluster.says(name) for name in "abc")
        node.end()
        node.environment = {"WARREN_CLUSTER__ACCEPTED_SECRET": "new"}
        node.start(cluster.peers, "test")
        eventually(lambda: "secret is not that of this node" in cluster.says("a"), True)


@pytest.mark.skipif(not can_mount(), reason="only root can give a process names of its own")
def test_a_node_whose_name_cannot_be_looked_up_is_tried_where_it_was():
    with Cluster(begins=False) as cluster:
        hosts, sources, c = cluster.folder / "hosts", cluster.folder / "nsswitch.conf", cluster.nodes["c"]
        hosts.write_text("127.0.0.1 c.test\n")
        sources.write_text("hosts: files\n")
        cluster.peers = cluster.peers.replace("c=127.0.0.1", "c=c.test")
        mounts = f"mount --bind {hosts} /etc/hosts && mount --bind {sources} /etc/nsswitch.conf"
        for node in cluster.nodes.values():
            node.within = ["unshare", "--mount", "sh", "-c", f'{mounts} && exec "$0" "$@"']
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        hosts.write_text("")
        c.end()
        eventually(lambda: ["another node has ended" in cluster.says(name) for name in "ab"], [True, True])
        cluster.start("c")
        cluster.wait_for_voters(3)


def test_versions_that_do_not_overlap_are_told_on_both_sides():
    """Between the two is somebody who has `a` greet as a much later release would."""

    def hear(link: ssl.SSLSocket) -> dict:
        with link.makefile("rb") as file:
            return json.loads(file.read(int.from_bytes(file.read(4), "little")))

    def say(link: ssl.SSLSocket, what: dict) -> None:
        text = json.dumps(what).encode()
        link.sendall(len(text).to_bytes(4, "little") + text)

    with Cluster("ab", begins=False) as cluster:
        authority, (a, b), (hidden,) = Authority(cluster.folder, "ours"), cluster.nodes.values(), free_ports(1)
        pair = authority.server("node")
        server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context(cafile=authority.file)
        client.check_hostname = False
        for context in server, client:
            context.load_cert_chain(*pair)
        with socket.create_server(("127.0.0.1", b.port)) as between:
            b.port = hidden
            for node in b, a:
                files = zip(("CERTIFICATE", "KEY", "CA"), (*pair, authority.file), strict=True)
                node.environment = {f"WARREN_CLUSTER__{kind}_FILE": str(file) for kind, file in files}
                node.start(cluster.peers, secret="")
            while not all("a is of a much later release: it speaks versions 100 to 101" in cluster.says(name) for name in "ab"):
                with (
                    contextlib.suppress(OSError, ValueError),
                    server.wrap_socket(between.accept()[0], server_side=True) as of_a,
                    client.wrap_socket(socket.create_connection(("127.0.0.1", hidden))) as of_b,
                ):
                    say(of_b, hear(of_a) | {"oldest": 100, "newest": 101})
                    say(of_a, hear(of_b))


def test_force_boot_is_void_when_the_others_are_back():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        last = one_that(cluster, "follows")
        others = [node for node in cluster.running() if node is not last]
        assert ctl(last, "-n", f"rabbit@{others[0].name}", "shutdown").returncode == 65, "it is not that node"
        for node in reversed(others):
            node.end()
        eventually(lambda: f"there: rabbit@{last.name}; this node has the log" in ctl(last, "-q", "cluster_status").stderr, True)
        assert ctl(last, "force_boot").returncode == 0
        for node in others:
            cluster.start(node.name)
        cluster.wait_for_voters(3)
        last.end()
        cluster.start(last.name)
        cluster.wait_for_voters(3)
        assert "goes on alone" not in cluster.says(last.name)


def test_force_boot_is_void_beside_a_node_that_has_more():
    with Cluster("abcde") as cluster:
        cluster.wait_for_voters(5)
        leader = cluster.leader()
        stale, later, *others = (node for node in cluster.running() if node is not leader)
        stale.end()
        # Without it the others are no majority: so it has what is confirmed.
        others.pop().end()
        assert ctl(leader, "add_vhost", "late").returncode == 0
        for node in (*others, leader):
            node.end()
        assert ctl(stale, "force_boot").returncode == 0
        cluster.start(stale.name)
        eventually(lambda: f"force_boot is cancelled: {later.name} is there and has a later log" in cluster.says(stale.name), True)
        assert "goes on alone" not in cluster.says(stale.name)


def test_a_broker_that_was_alone_is_a_node_like_others():
    """Damage of that time is no reason to give up its data, and it gets them back when its disk is lost."""
    with Cluster(begins=False) as cluster:
        first = cluster.nodes["a"]
        first.start(None)
        eventually(lambda: ctl(first, "add_vhost", "old").returncode, 0)
        with connect(first.amqp) as connection:
            channel = connection.channel()
            channel.queue_declare("q", durable=True)
            channel.basic_publish("", "q", b"", PERSISTENT)
        first.end(signal.SIGTERM)
        (first.data / "damaged").mkdir(exist_ok=True)
        for name in "abc":
            cluster.start(name)
        for loses_disk in (False, True):
            cluster.wait_for_voters(3)
            first.end(signal.SIGTERM)
            if loses_disk:
                shutil.rmtree(first.data)
            cluster.start("a")
        cluster.wait_for_voters(3)
        assert "something is lost here" not in cluster.says("a")
        assert "old" in ctl(first, "list_vhosts").stdout


@pytest.mark.parametrize("is_at_once", [False, True])
def test_of_nodes_that_are_all_told_to_go_on_alone_one_does(is_at_once):
    with Cluster("abcde") as cluster:
        cluster.wait_for_voters(5)
        for node in cluster.running():
            node.end()
        for name in "ab":
            assert ctl(cluster.nodes[name], "force_boot").returncode == 0
        cluster.start("a")
        if not is_at_once:
            cluster.leader()
        cluster.start("b")

        def said() -> list[int]:
            return sorted((word in cluster.says("a")) + (word in cluster.says("b")) for word in ("goes on alone", "is cancelled"))

        eventually(said, [1, 1])


def test_an_order_to_go_on_alone_does_not_outlast_the_time_without_a_leader():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        orders = [node.data / "force_boot" for node in cluster.running()]
        for order in orders:
            order.touch()
        eventually(lambda: any(order.exists() for order in orders), False)


@pytest.mark.skipif(not can_mount(), reason="only root can give a process names of its own")
def test_no_cluster_begins_while_an_address_of_the_name_does_not_answer():
    with Cluster("a", begins=False) as cluster:
        (port,), hosts, node = free_ports(1), cluster.folder / "hosts", cluster.nodes["a"]
        hosts.write_text("127.0.0.2 nodes.test\n127.0.0.3 nodes.test\n")
        node.within = ["unshare", "--mount", "sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$0" "$@"']
        node.options = ["--cluster-listen", f"127.0.0.2:{port}", "--set", "cluster.dns=nodes.test", "--set", "cluster.size=1"]
        node.environment = {"RESOLV_MULTI": "on"}
        node.start(None)
        eventually(lambda: "every address of cluster.dns" in cluster.says("a"), True)
        # Of the other family it is not known that anybody listens there.
        hosts.write_text("127.0.0.2 nodes.test\n::1 nodes.test\n")
        cluster.leader()


def test_a_copy_of_a_node_does_not_keep_the_real_one_out():
    with Cluster() as cluster, Cluster("b", begins=False) as elsewhere:
        cluster.wait_for_voters(3)
        (a, b, c), copy = cluster.nodes.values(), elsewhere.nodes["b"]
        b.freeze()
        shutil.copytree(b.data, copy.data, ignore=shutil.ignore_patterns("*.sock"))
        c.end()
        # It takes itself for the one at the address of the real one.
        copy.start(cluster.peers)
        said = len(cluster.says("c"))
        cluster.start("c")
        eventually(lambda: 'another node is there node="b"' in cluster.says("c")[said:], True)
        b.signal(signal.SIGCONT)
        eventually(lambda: "one is a copy" in cluster.says("c"), True, seconds=30)


def start_on_host(node: Node, host: str, peers: str) -> None:
    """Without a name of its own."""
    node.within = ["unshare", "--uts", "sh", "-c", f'echo {host} >/proc/sys/kernel/hostname && exec "$0" "$@"']
    node.is_named = False
    node.start(peers)


@pytest.mark.skipif(not can_mount(), reason="only root can give a process a host name of its own")
def test_a_node_stays_the_same_when_its_host_is_renamed():
    with Cluster(begins=False) as cluster:
        for name, node in cluster.nodes.items():
            start_on_host(node, name, cluster.peers)
        cluster.wait_for_voters(3)
        connect(cluster.leader().amqp).channel().queue_declare("kept", durable=True)
        for name, node in cluster.nodes.items():
            eventually((node.data / "name").exists, True)
            node.end()
            start_on_host(node, f"not-{name}", cluster.peers)
            cluster.wait_for_voters(3)
        assert sorted(cluster.parts()) == ["a", "b", "c"]
        connect(cluster.leader().amqp).channel().queue_declare("kept", passive=True)


def test_a_node_does_not_start_with_the_data_of_another():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        a, b, _ = nodes = cluster.running()
        for node in nodes:
            eventually((node.data / "name").exists, True)
        for node in nodes:
            node.end()
        b.data = a.data
        cluster.start("b")
        assert b.process.wait(10) == 1 and "has the data of the node a, and node.name is b" in cluster.says("b")
        assert ctl(b, "force_boot").returncode == 0
        cluster.start("b")
        assert cluster.leader() is b
        eventually(lambda: (b.data / "name").exists() and (b.data / "name").read_text()[:2], "b ")

        b.end()
        (b.data / "name").write_text("c" + (b.data / "name").read_text()[1:])
        cluster.start("b")
        assert cluster.leader() is b and "name: it is damaged" in cluster.says("b")
        eventually(lambda: (b.data / "name").read_text()[:2], "b ")


def test_a_copy_of_another_node_does_not_vote_when_its_force_boot_is_void():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        original, copy = (node for node in cluster.running() if node is not leader)
        eventually((original.data / "name").exists, True)
        original.end(signal.SIGTERM)
        stale = shutil.copytree(original.data, cluster.folder / "stale", ignore=shutil.ignore_patterns("*.sock"))
        cluster.start(original.name)
        cluster.wait_for_voters(3)
        copy.end()
        copy.data = stale
        assert ctl(copy, "force_boot").returncode == 0
        cluster.start(copy.name)
        assert copy.process.wait(20) == 1
        said = cluster.says(copy.name).partition("force_boot is cancelled")[2]
        assert f"has the data of the node {original.name}" in said and "another node leads" not in said
        assert (stale / "name").read_text()[0] == original.name


def test_a_node_at_the_address_of_one_that_is_away_is_not_taken_for_it():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        away, moved = (node for node in cluster.running() if node is not leader)
        away.end()
        moved.end()
        moved.port = away.port
        moved.log.write_text("")
        moved.start(f"{leader.name}=127.0.0.1:{leader.port},{moved.name}=127.0.0.1:{moved.port}")
        cluster.wait_for_voters(2)
        eventually(lambda: f"is a node with another name: {moved.name}" in cluster.says(leader.name), True)
        time.sleep(1.5)
        assert cluster.says(moved.name).count("another node is there") <= 3


def test_a_member_with_another_secret_is_not_taken_for_one_that_is_down():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, member = cluster.leader(), one_that(cluster, "follows")
        member.end(signal.SIGTERM)
        member.start(cluster.peers, secret="another")
        away = lambda: [it["why"] for it in get(leader, "attention")["items"] if it["kind"] == "node_away"]
        eventually(lambda: "cluster.secret" in "".join(away()), True, 30)
        assert f"Node rabbit@{member.name} cannot be spoken with: " in ctl(leader, "cluster_status").stdout


def test_a_node_that_waits_says_that_the_others_have_another_secret():
    with Cluster(begins=False) as cluster:
        a, b, _ = cluster.nodes.values()
        a.start(cluster.peers)
        b.start(cluster.peers, secret="another")
        said = lambda done: done.stdout + done.stderr
        eventually(lambda: "its cluster.secret is not that of this node" in said(ctl(a, "cluster_status")), True)
