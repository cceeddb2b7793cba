"""What the files of tests share."""

import time
import uuid

import pytest
from brokers import AUTHORITY, started


@pytest.fixture(scope="session")
def broker():
    """Clients may log in with a certificate."""
    certificates = ["tls.verify=peer", f"tls.ca_file={AUTHORITY}", "tls.login_from=common_name"]
    with started(*certificates, 'amqp.mechanisms=["PLAIN", "AMQPLAIN", "EXTERNAL"]') as broker:
        yield broker


@pytest.fixture
def name():
    return f"s{uuid.uuid4().hex[:8]}"


@pytest.fixture(scope="session")
def dated(broker):
    """The times of the chunks of the stream "dated": offsets 0 to 2 and, in a later second, 3 to 5 and 6 to 8."""
    with broker.client() as client:
        client.create("dated")
        client.declare_publisher("dated")
        for first, pause in ((0, 0), (3, 1.1), (6, 0.01)):
            time.sleep(pause)
            client.publish(range(first, first + 3))
        client.subscribe("dated")
        return [client.delivered().time for _ in range(3)]
