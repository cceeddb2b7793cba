"""A node that leads has changed definitions, no other one hears of that, and it does not know yet."""

import base64
import http.client
import struct
import time
from concurrent.futures import ThreadPoolExecutor

from pika.exceptions import AMQPConnectionError

from test_streams import served  # noqa: F401
from traffic import PERSISTENT, connect
from wire import texts

PUBLISH, CREATE, DELETE = 0x02, 0x0D, 0x0E


def ask_api(node, method: str, path: str, body: str | None = None) -> bytes:
    connection = http.client.HTTPConnection(node.host, node.http, timeout=10)
    connection.request(method, f"/api/{path}", body, {"Authorization": b"Basic " + base64.b64encode(b"guest:guest")})
    answer = connection.getresponse()
    assert answer.status < 500
    return answer.read()


def test_nothing_is_promised_that_rests_on_them(served):  # noqa: F811
    cluster, client_of = served
    leader = cluster.leader()
    own, transaction, *channels = (connect(leader.amqp).channel() for _ in range(13))
    streams = [client_of(leader) for _ in range(5)]
    for queue in ("unbound", "deleted", "limited"):
        own.queue_declare(queue, durable=True)
    own.queue_bind("unbound", "amq.direct")
    own.exchange_declare("old", durable=True)
    producer = streams.pop()
    producer.create("old")
    producer.declare_publisher("old")
    transaction.tx_select()
    for channel in channels:
        channel.confirm_delivery()

    def ask_stream(key: int, fields: bytes) -> None:
        client = streams.pop()
        client.send(key, bytes(4) + fields)
        assert client.read()[0] == key | 0x8000

    repeated = {
        "queue.delete": lambda: channels.pop().queue_delete("deleted"),
        "exchange.delete": lambda: channels.pop().exchange_delete("old"),
        "stream exists": lambda: ask_stream(CREATE, texts("new") + bytes(4)),
        "no stream": lambda: ask_stream(DELETE, texts("old")),
    }
    changes = [
        *repeated.values(),
        lambda: own.queue_unbind("unbound", "amq.direct"),
        lambda: channels.pop().exchange_declare("new", durable=True),
        lambda: channels.pop().queue_declare("made", durable=True),
        lambda: ask_api(leader, "PUT", "policies/%2F/p", '{"pattern": "limited", "definition": {"message-ttl": 0}}'),
    ]
    promises = repeated | {
        "confirm without binding": lambda: channels.pop().basic_publish("amq.direct", "unbound", b"", PERSISTENT),
        "confirm without queue": lambda: channels.pop().basic_publish("", "deleted", b"", PERSISTENT),
        "confirm by policy": lambda: channels.pop().basic_publish("", "limited", b"", PERSISTENT),
        "tx.commit": lambda: transaction.basic_publish("", "deleted", b"", PERSISTENT) or transaction.tx_commit(),
        "exchange exists": lambda: channels.pop().exchange_declare("new", passive=True),
        "consume": lambda: channels.pop().basic_consume("made", print),
        "no publisher": lambda: producer.send(PUBLISH, struct.pack(">BiQi1s", 1, 1, 1, 1, b"x")) or producer.read(),
        "listing": lambda: ask_api(leader, "GET", "policies"),
        "404": lambda: ask_api(leader, "DELETE", "queues/%2F/deleted"),
    }
    for node in set(cluster.running()) - {leader}:
        node.freeze()
    with ThreadPoolExecutor(20) as beside:
        for change in changes:
            beside.submit(change)
        time.sleep(0.25)
        answers = {name: beside.submit(promise) for name, promise in promises.items()}
        time.sleep(0.5)
        leader.end()

    def is_early(name: str, answer) -> bool:
        """One that has overtaken its change is told what is committed."""
        if (error := answer.exception()) is None:
            return (name, answer.result()) != ("listing", b"[]")
        is_committed = name in ("exchange exists", "consume") and getattr(error, "reply_code", None) == 404
        return not is_committed and not isinstance(error, (OSError, AMQPConnectionError))

    early = [name for name, answer in answers.items() if is_early(name, answer)]
    assert not early, ", ".join(early)
