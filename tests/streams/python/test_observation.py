"""What the API, the metrics and `warren ctl` say of clients of the stream protocol while they are there."""

import contextlib
import struct
import types
import urllib.request

import pytest
import wire
from brokers import eventually, started


def name_of(client):
    return f"127.0.0.1:{client.socket.getsockname()[1]} -> 127.0.0.1:{client.port}"


def pick(items, *keys):
    return sorted(tuple(item[key] for key in keys) for item in items)


def metrics(broker, path="metrics"):
    with urllib.request.urlopen(f"http://127.0.0.1:{broker.node.metrics}/{path}", timeout=20) as answer:
        lines = [line.rpartition(" ") for line in answer.read().decode().splitlines() if not line.startswith("#")]
    return {name: float(value) for name, _, value in lines if name}


@pytest.fixture(scope="module")
def scene():
    """A broker whose numbers are known. The stream "s" has three chunks of five messages, each a segment; a reader has had credit
    for one of them. The stream "g" is empty, and has a group of two. An AMQP connection is there to be left out."""
    with started() as broker, broker.amqp(), contextlib.ExitStack() as clients:
        writer, reader, active, waiting = (clients.enter_context(broker.client()) for _ in range(4))
        writer.ask(wire.CREATE, wire.texts("s") + wire.table({"stream-max-segment-size-bytes": "10"}))
        assert wire.code_of(writer.declare_publisher, "none") == 2
        writer.declare_publisher("s", "shop")
        for first in (100, 105, 110):
            writer.publish(range(first, first + 5))
        reader.subscribe("s", credit=1, name="app")
        assert reader.delivered().offsets == list(range(5))
        reader.store_offset("s", "app", 3)
        assert reader.stored_offset("s", "app") == 3
        writer.create("g")
        for member in (active, waiting):
            member.subscribe("g", single_active_consumer="true", name="billing")
        key, update = active.read()
        assert key == wire.CONSUMER_UPDATE
        active.send(key | wire.RESPONSE, update[:4] + struct.pack(">H", 1) + wire.FIRST)
        # The broker has taken that when it answers what comes behind it.
        active.ask(wire.RESOLVE, wire.texts("g") + wire.FIRST)
        names = {"writer": writer, "reader": reader, "active": active, "waiting": waiting}
        yield types.SimpleNamespace(broker=broker, **{part: name_of(client) for part, client in names.items()})


def test_connections_are_listed(scene):
    names = sorted([scene.writer, scene.reader, scene.active, scene.waiting])
    shown = scene.broker.get("stream/connections")
    assert pick(shown, "name", "protocol", "user", "vhost", "state") == [(name, "stream", "guest", "/", "running") for name in names]
    rows = scene.broker.rows("list_stream_connections", "conn_name", "auth_mechanism", "frame_max")
    assert pick(rows, "conn_name", "auth_mechanism", "frame_max") == [(name, "PLAIN", 1 << 20) for name in names]
    rows = scene.broker.rows("list_stream_connections", "pid", "connection_state", "subscriptions")
    assert pick(rows, "pid", "connection_state", "subscriptions") == [(name, "running", int(name != scene.writer)) for name in names]


def test_publishers_are_listed(scene):
    [shown] = scene.broker.get("stream/publishers")
    assert (shown["connection_details"]["name"], shown["queue"]) == (scene.writer, {"name": "s", "vhost": "/"})
    assert pick([shown], "publisher_id", "reference", "published", "confirmed", "errored") == [(1, "shop", 15, 15, 0)]
    assert [len(scene.broker.get(f"stream/publishers/%2F/{stream}")) for stream in "sg"] == [1, 0]
    rows = scene.broker.rows("list_stream_publishers")
    assert pick(rows, "stream", "reference", "messages_published", "messages_confirmed") == [("s", "shop", 15, 15)]


def test_consumers_are_listed_with_how_far_behind_they_are(scene):
    def shown():
        return {it["connection_details"]["name"]: it for it in scene.broker.get("stream/consumers")}

    eventually(lambda: pick([shown()[scene.reader]], "consumed", "offset", "offset_lag", "credits"), [(5, 4, 10, 0)])
    assert shown()[scene.reader]["properties"] == {"name": "app"}
    assert {name: (it["queue"]["name"], it["active"], it["activity_status"]) for name, it in shown().items()} == {
        scene.reader: ("s", True, "up"),
        scene.active: ("g", True, "single_active"),
        scene.waiting: ("g", False, "waiting"),
    }
    rows = scene.broker.rows("list_stream_consumers")
    assert pick(rows, "stream", "messages_consumed", "offset_lag", "credits") == [("g", 0, 0, 10), ("g", 0, 0, 10), ("s", 5, 10, 0)]


def test_groups_and_their_members_are_listed(scene):
    rows = scene.broker.rows("list_stream_consumer_groups")
    assert rows == [{"stream": "g", "reference": "billing", "partition_index": -1, "consumers": 2}]
    members = ["list_stream_group_consumers", "--stream", "g", "--reference", "billing"]
    states = sorted([(scene.active, "active (connected)"), (scene.waiting, "waiting (connected)")])
    assert pick(scene.broker.rows(*members), "connection_name", "state") == states


def test_what_is_kept_under_names_is_listed(scene):
    assert scene.broker.get("stream/%2F/s/tracking") == {"offsets": {"app": 3}, "writers": {"shop": 114}}
    assert scene.broker.get("stream/%2F/s/tracking?type=offset") == {"offsets": {"app": 3}}
    assert scene.broker.get("stream/%2F/s/tracking?type=writer") == {"writers": {"shop": 114}}
    rows = scene.broker.rows("stream_status", "--tracking", "s")
    assert pick(rows, "type", "reference", "value") == [("offset", "app", 3), ("sequence", "shop", 114)]


def test_metrics_count_the_stream_protocol(scene):
    expected = {
        "rabbitmq_stream_consumer_max_offset_lag": 10,
        'rabbitmq_global_publishers{protocol="stream"}': 1,
        'rabbitmq_global_consumers{protocol="stream"}': 3,
        'rabbitmq_global_messages_received_total{protocol="stream"}': 15,
        'rabbitmq_global_messages_confirmed_total{protocol="stream"}': 15,
        'rabbitmq_global_messages_delivered_total{protocol="stream",queue_type="rabbit_stream_queue"}': 5,
        'rabbitmq_global_stream_error_stream_does_not_exist_total{protocol="stream"}': 1,
        'rabbitmq_global_messages_received_total{protocol="amqp091"}': 0,
    }
    eventually(lambda: {name: value for name, value in metrics(scene.broker).items() if name in expected}, expected)


def test_metrics_have_the_segments_and_the_lag_of_each_stream(scene):
    expected = {
        'rabbitmq_stream_segments{vhost="/",queue="s"}': 3,
        'rabbitmq_stream_consumer_max_offset_lag{vhost="/",queue="s"}': 10,
        'rabbitmq_stream_consumer_max_offset_lag{vhost="/",queue="g"}': 0,
    }
    eventually(lambda: {name: metrics(scene.broker, "metrics/per-object").get(name) for name in expected}, expected)


def test_an_operator_sets_one_offset_back(broker, name):
    with broker.client() as client:
        client.create(name)
        for reference in ("app", "other"):
            client.store_offset(name, reference, 7)
            assert client.stored_offset(name, reference) == 7
        broker.ctl("reset_offset", "--stream", name, "--reference", "app")
        assert [client.stored_offset(name, reference) for reference in ("app", "other")] == [0, 7]
