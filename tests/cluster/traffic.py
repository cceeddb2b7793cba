"""A publisher that goes on whatever happens, and what it knows afterwards."""

import itertools
import threading
import time

import pika
from pika.exceptions import AMQPError

from nodes import Cluster

QUEUES = {"orders": "quorum", "jobs": "classic"}
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def connect(port: int) -> pika.BlockingConnection:
    parameters = pika.ConnectionParameters("127.0.0.1", port, socket_timeout=10, blocked_connection_timeout=30)
    return pika.BlockingConnection(parameters)


class Publisher(threading.Thread):
    """Publishes numbers to all queues, through one node after the other; each number once."""

    def __init__(self, cluster: Cluster):
        super().__init__(daemon=True)
        self.ports = [node.amqp for node in cluster.nodes.values()]
        self.confirmed: dict[str, set[int]] = {queue: set() for queue in QUEUES}
        self.confirmed_at = 0.0
        self.stopping = False
        self.numbers = itertools.count()

    def run(self) -> None:
        for port in itertools.cycle(self.ports):
            if self.stopping:
                return
            try:
                self.publish(connect(port))
            except (AMQPError, OSError):
                time.sleep(0.01)

    def publish(self, connection: pika.BlockingConnection) -> None:
        channel = connection.channel()
        channel.confirm_delivery()
        for queue, kind in QUEUES.items():
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
        while not self.stopping:
            for queue in QUEUES:
                number = next(self.numbers)
                channel.basic_publish("", queue, str(number).encode(), PERSISTENT, mandatory=True)
                self.confirmed[queue].add(number)
                self.confirmed_at = time.monotonic()
        connection.close()

    def wait_for_confirm(self, since: float, seconds: float = 30) -> float:
        """Seconds from then to the next confirm."""
        while self.confirmed_at <= since:
            assert time.monotonic() < since + seconds, "nothing is confirmed any more"
            time.sleep(0.002)
        return self.confirmed_at - since

    def stop(self) -> None:
        self.stopping = True
        self.join(60)
        assert not self.is_alive()


def drain(port: int) -> dict[str, list[int]]:
    """All that is in the queues."""
    connection = connect(port)
    channel = connection.channel()
    found: dict[str, list[int]] = {queue: [] for queue in QUEUES}
    heard_at = 0.0

    def take(_, method, __, body: bytes) -> None:
        nonlocal heard_at
        found[method.consumer_tag].append(int(body))
        channel.basic_ack(method.delivery_tag)
        heard_at = time.monotonic()

    for queue in QUEUES:
        channel.basic_consume(queue, take, consumer_tag=queue)
    heard_at = time.monotonic()
    while time.monotonic() < heard_at + 2:
        connection.process_data_events(0.1)
    connection.close()
    return found


def check(publisher: Publisher, port: int) -> None:
    """Nothing that was confirmed is missing, nothing is there twice, and all is in its order."""
    found = drain(port)
    for queue, confirmed in publisher.confirmed.items():
        missing = confirmed - set(found[queue])
        assert not missing, f"{len(missing)} of {len(confirmed)} confirmed messages of {queue} are lost: {sorted(missing)[:5]}"
        assert found[queue] == sorted(set(found[queue])), f"{queue} has something twice, or in another order"
