"""The stream client for Python with a cluster."""

from brokers import Cluster, free_ports
from rstream import Consumer, ConsumerOffsetSpecification, OffsetType, Producer
from rstream.recovery import BackOffRecoveryStrategy
from test_streams import LOGIN, expect, follow, publish, run, until


def test_an_application_goes_on_at_its_node_when_the_one_that_leads_is_killed():
    async def before(login, leader):
        ended = []
        async with Producer(**login) as producer, Consumer(**login, on_close_handler=ended.append) as consumer:
            await producer.create_stream("s")
            await publish(producer, "s", range(100), name="app")
            await expect(await follow(consumer, "s"), range(100))
            await consumer.store_offset("s", "app", 79)
            assert await consumer.query_offset("s", "app") == 79
            leader.end()
            await until(lambda: ended)

    async def after(login):
        async with Producer(**login) as producer, Consumer(**login) as consumer:
            behind = ConsumerOffsetSpecification(OffsetType.OFFSET, await consumer.query_offset("s", "app") + 1)
            read = await follow(consumer, "s", offset_specification=behind)
            # Half of them are there already.
            await publish(producer, "s", range(50, 150), name="app")
            await expect(read, range(80, 150))

    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, port in ports.items():
            cluster.nodes[name].options = ["--stream-port", str(port)]
            cluster.start(name)
        cluster.wait_for_voters(3)
        follower = next(node for node in cluster.running() if node is not cluster.leader())
        # It is the application that connects again.
        login = {**LOGIN, "port": ports[follower.name], "recovery_strategy": BackOffRecoveryStrategy(False)}
        run(lambda: before(login, cluster.leader()))
        cluster.leader()
        run(lambda: after(login))
