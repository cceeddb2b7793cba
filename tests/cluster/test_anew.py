"""That a node comes to lead, leads no more, or begins anew is no start: it neither does again what a start does, nor needs the files for that."""

import json
import signal
import socket
import ssl
import time

import pytest

from nodes import Cluster, free_ports, get
from test_joining import does, join, refuses, wait_until_it_serves
from test_operation import Authority, ctl, eventually, one_that
from traffic import connect

GUEST = {"name": "guest", "password": "guest", "tags": ["administrator"]}
ALL = {"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}


def definitions(*policies: str) -> str:
    made = [{"vhost": "/", "name": name, "pattern": name, "definition": {"max-length": 1}} for name in policies]
    return json.dumps({"vhosts": [{"name": "/"}], "users": [GUEST], "permissions": [ALL], "policies": made})


def policies(cluster: Cluster) -> list[str]:
    return sorted(policy["name"] for policy in get(cluster.leader(), "policies"))


def begin(cluster: Cluster, *options) -> None:
    for node in cluster.nodes.values():
        node.options = list(options)
        cluster.start(node.name)
    cluster.wait_for_voters(3)


def pass_the_lead_round(cluster: Cluster) -> None:
    """Until each node has led, and the first one does again."""
    first = cluster.leader()
    connect(first.amqp).channel().queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
    for node in [*set(cluster.running()) - {first}, first]:
        does(node, "transfer_leadership", "q", f"rabbit@{node.name}", "--all-queues")
        cluster.wait_for_voters(3)
        assert cluster.leader() is node


def test_definitions_are_imported_when_a_node_is_started_and_not_when_it_comes_to_lead():
    with Cluster(begins=False) as cluster:
        (file := cluster.folder / "definitions.json").write_text(definitions("first"))
        begin(cluster, "--set", f"definitions.load={file}")
        said = lambda text: sum(cluster.says(name).count(text) for name in cluster.nodes)  # noqa: E731
        eventually(lambda: said("has the definitions of definitions.load"), 2)
        assert (policies(cluster), said("import of definitions: policies")) == (["first"], 1)

        does(cluster.leader(), "clear_policy", "first")
        file.write_text(definitions("second"))
        (follower := one_that(cluster, "follows")).end(signal.SIGTERM)
        cluster.start(follower.name)
        eventually(lambda: policies(cluster), ["second"])
        cluster.wait_for_voters(3)

        does(cluster.leader(), "clear_policy", "second")
        pass_the_lead_round(cluster)
        assert policies(cluster) == []
        file.unlink()
        cluster.leader().end()
        assert policies(cluster) == []


def test_a_node_goes_on_with_the_configuration_that_is_in_force_whatever_its_files_say():
    with Cluster(begins=False) as cluster:
        (file := cluster.folder / "broker.toml").write_text("[amqp]\nchannel_max = 11\n")
        begin(cluster, "--config", file)
        first, (port,) = cluster.leader(), free_ports(1)
        file.write_text(f'[amqp]\nchannel_max = 22\nlisten = ["127.0.0.1:{port}"]\n')
        assert "amqp.listen" in does(first, "reload")
        file.write_text("[amqp]\nchanel_max = 33\n")
        uptime, since = get(first, f"nodes/rabbit@{first.name}")["uptime"], time.monotonic()

        pass_the_lead_round(cluster)
        for node in cluster.running():
            assert connect(node.amqp)._impl.params.channel_max == (22 if node is first else 11)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        passed = (time.monotonic() - since) * 1000
        assert get(first, f"nodes/rabbit@{first.name}")["uptime"] >= uptime + passed - 10
        assert "chanel_max" in refuses(first, "reload")


def test_a_process_that_begins_anew_has_the_configuration_and_the_limits_that_were_in_force():
    with Cluster("ab", begins=False) as cluster:
        (file := cluster.folder / "broker.toml").write_text("[amqp]\nchannel_max = 11\n")
        (node, other), (port,) = cluster.nodes.values(), free_ports(1)
        for each in (node, other):
            each.options = ["--config", file, "--cluster-listen", f"127.0.0.1:{each.port}"]
            each.start(None)
        for each in (node, other):
            wait_until_it_serves(each)
        file.write_text(f'[amqp]\nchannel_max = 22\nlisten = ["127.0.0.1:{port}"]\n')
        assert "amqp.listen" in does(node, "reload")
        does(node, "set_vm_memory_high_watermark", "absolute", "5GiB")
        file.write_text("[amqp]\nchanel_max = 33\n")
        uptime = get(node, f"nodes/rabbit@{node.name}")["uptime"]

        join(node, other)
        assert "the process of this node begins anew" in cluster.says(node.name)
        assert connect(node.amqp)._impl.params.channel_max == 22
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        eventually(lambda: get(node, f"nodes/rabbit@{node.name}").get("mem_limit"), 5 << 30)
        assert get(node, f"nodes/rabbit@{node.name}")["uptime"] > uptime
        assert "chanel_max" in refuses(node, "reload")


def test_a_node_comes_to_lead_although_a_file_of_its_backends_is_gone():
    with Cluster(begins=False) as cluster:
        file = Authority(cluster.folder).file
        begin(cluster, "--set", f"oauth2.cacertfile={file}")
        file.unlink()
        cluster.leader().end()
        connect(cluster.leader().amqp).close()


def test_a_renewal_that_has_failed_on_all_nodes_ends_none_when_the_lead_passes_or_one_begins_anew():
    with Cluster(begins=False) as cluster:
        authority = Authority(cluster.folder)
        trusting = ssl.create_default_context(cafile=authority.file)
        certificate, key = authority.server("first", "localhost", "first")
        (password := cluster.folder / "password").write_text("guest\n")
        (key_set := cluster.folder / "keys.json").write_text(json.dumps({"keys": [{"kty": "oct", "kid": "a", "k": "A" * 43}]}))
        (signing := cluster.folder / "signing.pem").write_bytes(certificate.read_bytes())
        pair = f'certificate_file = "{certificate}"\nkey_file = "{key}"\n'
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, node in cluster.nodes.items():
            (file := cluster.folder / f"{name}.toml").write_text(
                f"[amqp]\ntls_port = {ports[name]}\n[management]\ntls_port = -1\n[stream]\ntls_port = -1\n[prometheus]\ntls_port = -1\n"
                f'[tls]\n{pair}reload_interval = "1s"\n[cluster]\n{pair}ca_file = "{authority.file}"\n'
                f'[defaults]\npassword_file = "{password}"\n[auth]\nbackends = ["internal", "oauth2"]\n'
                f'[oauth2]\nresource_server_id = "warren"\ncacertfile = "{authority.file}"\njwks_file = "{key_set}"\n'
                f'signing_keys = {{ b = "{signing}" }}\n'
            )
            node.options = ["--config", file, "--cluster-listen", f"127.0.0.1:{node.port}"]
            node.start(None, secret="")
            wait_until_it_serves(node)
        first, *others = cluster.nodes.values()
        for node in others:
            join(node, first)
        cluster.wait_for_voters(3)

        def shown() -> set[str]:
            def by(port: int) -> str:
                with trusting.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="localhost") as tls:
                    return tls.getpeercert()["subjectAltName"][1][1]

            return set(map(by, ports.values()))

        def renew(name: str) -> None:
            for new, old in zip(authority.server(name, "localhost", name), (certificate, key), strict=True):
                new.replace(old)
            eventually(shown, {name})

        renew("second")
        # The certificate of the next one has come, and its key has not.
        authority.server("third")[0].replace(certificate)
        for file in (authority.file, password, signing):
            file.unlink()
        key_set.write_text("{")
        pass_the_lead_round(cluster)
        for node, other in zip([*others, first], [first, first, others[0]], strict=True):
            # Twice: a process hands on what it was handed.
            does(node, "force_reset")
            join(node, other)
            cluster.wait_for_voters(3)
        pass_the_lead_round(cluster)
        assert shown() == {"second"}
        assert all("would not start again" in cluster.says(name) for name in cluster.nodes)
        renew("fourth")


def test_a_file_of_which_something_was_refused_does_not_count_as_imported():
    with Cluster("a", begins=False) as cluster:
        wanted = [{"name": f"q{number}", "vhost": "/", "durable": True} for number in range(3)]
        (file := cluster.folder / "definitions.json").write_text(json.dumps({"vhosts": [{"name": "/"}], "queues": wanted}))
        node = cluster.nodes["a"]
        for limit, skipped in (1, 0), (3, 0), (3, 1):
            keys = f"definitions.load={file}", "definitions.skip_if_unchanged=true", f"limits.queues={limit}"
            node.options = [word for key in keys for word in ("--set", key)]
            node.start(None)
            eventually(lambda: ctl(node, "check_virtual_hosts").returncode, 0)
            assert (len(does(node, "-s", "list_queues", "name").split()), cluster.says("a").count("have not changed since")) == (limit, skipped)
            node.end(signal.SIGTERM)


def test_a_full_vhost_does_not_keep_a_broker_with_definitions_from_starting():
    with Cluster("a", begins=False) as cluster:
        wanted = [{"name": name, "vhost": "/", "durable": True} for name in "qr"]
        (file := cluster.folder / "definitions.json").write_text(json.dumps({"vhosts": [{"name": "/"}], "queues": wanted}))
        node = cluster.nodes["a"]
        node.options = ["--set", f"definitions.load={file}"]
        for expected, orders in [
            ("qr", [("delete_queue", "r"), ("set_vhost_limits", '{"max-queues": 1}')]),
            ("q", [("clear_vhost_limits",)]),
            ("qr", []),
        ]:
            node.start(None)
            eventually(lambda: ctl(node, "check_virtual_hosts").returncode, 0)
            assert "".join(sorted(does(node, "-s", "list_queues", "name").split())) == expected
            for words in orders:
                does(node, *words)
            node.end(signal.SIGTERM)


def test_a_folder_of_definitions_that_was_empty_at_the_start_is_not_needed_for_leading():
    with Cluster(begins=False) as cluster:
        begin(cluster)
        (folder := cluster.folder / "definitions").mkdir()
        (follower := one_that(cluster, "follows")).end(signal.SIGTERM)
        follower.options = ["--set", f"definitions.load={folder}"]
        cluster.start(follower.name)
        cluster.wait_for_voters(3)
        (folder / "next.json").write_text("{")
        pass_the_lead_round(cluster)
