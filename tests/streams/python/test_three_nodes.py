"""The stream client for Python with a cluster."""

import subprocess

from brokers import AUTHORITY, BINARY, CERTIFICATE, KEY, Cluster, free_ports, trust
from rstream import Consumer, Producer
from rstream.recovery import BackOffRecoveryStrategy
from test_streams import LOGIN, expect, follow, publish, run
from wire import Client, sasl


def test_an_application_goes_on_at_its_node_when_the_one_that_leads_is_killed():
    async def application(login, leader):
        async with Producer(**login) as producer, Consumer(**login) as consumer:
            await producer.create_stream("s")
            await publish(producer, "s", range(100), name="app")
            await expect(read := await follow(consumer, "s"), range(100))
            await consumer.store_offset("s", "app", 79)
            leader.end()
            # Half of them are there already.
            await publish(producer, "s", range(50, 150), name="app")
            await expect(read, range(150))
            assert await consumer.query_offset("s", "app") == 79

    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, port in ports.items():
            cluster.nodes[name].options = ["--stream-port", str(port)]
            cluster.start(name)
        cluster.wait_for_voters(3)
        follower = next(node for node in cluster.running() if node is not cluster.leader())
        # Nobody connects again.
        login = {**LOGIN, "port": ports[follower.name], "recovery_strategy": BackOffRecoveryStrategy(False)}
        run(lambda: application(login, cluster.leader()))


def test_a_certificate_is_a_login_at_a_node_that_follows():
    settings = [f"tls.certificate_file={CERTIFICATE}", f"tls.key_file={KEY}", f"tls.ca_file={AUTHORITY}", "tls.verify=peer"]
    settings += ["tls.login_from=common_name", 'amqp.mechanisms=["PLAIN", "EXTERNAL"]', "stream.port=-1"]
    settings += [f"{listener}.tls_port=-1" for listener in ("amqp", "management", "prometheus")]
    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, port in ports.items():
            cluster.nodes[name].options = [word for it in (*settings, f"stream.tls_port={port}") for word in ("--set", it)]
            cluster.start(name)
        cluster.wait_for_voters(3)
        leader, tls = cluster.leader(), trust()
        for words in ("add_user localhost secret", "set_permissions localhost .* .* .*"):
            subprocess.run([BINARY, "ctl", "--data-dir", leader.data, *words.split()], check=True)
        tls.load_cert_chain(CERTIFICATE, KEY)
        with Client(next(port for name, port in ports.items() if name != leader.name), sasl("EXTERNAL"), tls=tls) as client:
            leader.end()
            client.create("s")
