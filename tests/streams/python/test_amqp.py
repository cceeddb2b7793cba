"""Streams as clients of AMQP 0-9-1 see them."""

import datetime
import decimal
import json
import time

import pika
import pytest
from brokers import eventually, started, trust

# Each message of `fill` is a segment.
SMALL_SEGMENTS = {"x-stream-max-segment-size-bytes": 1000}


def channel_of(connection):
    channel = connection.channel()
    channel.confirm_delivery()
    channel.basic_qos(prefetch_count=100)
    return channel


@pytest.fixture
def channel(broker):
    with broker.amqp() as connection:
        yield channel_of(connection)


def declare(channel, stream, arguments=None):
    return channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream", **(arguments or {})}).method


def fill(channel, stream, arguments=None):
    """Ten messages of 1,000 bytes."""
    declare(channel, stream, {**SMALL_SEGMENTS, **(arguments or {})})
    for _ in range(10):
        channel.basic_publish("", stream, bytes(1000))


def read(channel, stream, count, begin="first", arguments=None):
    """Headers and bodies."""
    found, arguments = [], {"x-stream-offset": begin, **(arguments or {})}
    for method, properties, body in channel.consume(stream, arguments=arguments, inactivity_timeout=20):
        assert method, f"no more than {found}"
        found.append((properties.headers, body))
        if len(found) == count:
            break
    channel.cancel()
    return found


def offsets(*arguments, **options):
    return [headers["x-stream-offset"] for headers, _ in read(*arguments, **options)]


def oldest(channel, stream):
    return offsets(channel, stream, 1)[0]


def test_a_stream_takes_dead_letters(channel, name):
    declare(channel, name)
    queue = f"{name}-work"
    channel.queue_declare(queue, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name})
    channel.basic_publish("", queue, b"rejected")
    channel.basic_reject(channel.basic_get(queue)[0].delivery_tag, requeue=False)
    assert offsets(channel, name, 1) == [0]
    channel.basic_publish("", queue, b"expired", pika.BasicProperties(expiration="1"))
    letters = read(channel, name, 2)
    assert [body for _, body in letters] == [b"rejected", b"expired"]
    for headers, body in letters:
        [death] = headers["x-death"]
        assert (death["queue"], death["reason"], death["count"], death["routing-keys"]) == (queue, body.decode(), 1, [queue])
        assert (headers["x-first-death-queue"], headers["x-last-death-reason"]) == (queue, body.decode())


@pytest.mark.parametrize(("policy", "first"), [({"max-length-bytes": 3900}, 7), ({"max-age": "1s"}, 9)])
def test_a_policy_shortens_a_stream_that_nobody_writes(broker, channel, name, policy, first):
    fill(channel, name)
    assert oldest(channel, name) == 0
    broker.ctl("set_policy", "--apply-to", "streams", name, f"^{name}$", json.dumps(policy))
    eventually(lambda: oldest(channel, name), first)


def test_a_limit_holds_with_messages_that_are_much_larger_than_a_segment(channel, name):
    """It is looked at when a segment begins: three of them fit."""
    fill(channel, name, {"x-stream-max-segment-size-bytes": 100, "x-max-length-bytes": 3900})
    eventually(lambda: oldest(channel, name), 7)


def test_segments_are_the_same_after_a_start():
    """Many share a file, and together they are more than a start reads."""
    with started() as broker:
        with broker.amqp() as connection:
            declare(channel := channel_of(connection), "s", {"x-stream-max-segment-size-bytes": 100_000})
            for _ in range(400):
                channel.basic_publish("", "s", bytes(50_000))
        broker = broker.restarted()
        eventually(lambda: broker.get("queues/%2F/s")["segments"], 200)
        broker.ctl("set_policy", "--apply-to", "streams", "short", "s", '{"max-length-bytes": 350000}')
        with broker.amqp() as connection:
            eventually(lambda: oldest(channel_of(connection), "s"), 394)
        broker = broker.restarted()
        eventually(lambda: broker.get("queues/%2F/s")["segments"], 3)


def test_a_start_finds_a_stream_as_long_as_it_was():
    """A few bytes more would cost a stream that is just below its limit a segment."""
    with started() as broker:
        for count, size in ((45, 66_000), (7, 100), (30, 100)):
            with broker.amqp() as connection:
                before = declare(channel := channel_of(connection), "s").message_count
                for _ in range(count):
                    channel.basic_publish("", "s", bytes(size))
            eventually(lambda: broker.get("queues/%2F/s")["messages"], before + count)
            length = broker.get("queues/%2F/s")["message_bytes"]
            broker = broker.restarted()
            eventually(lambda: broker.get("queues/%2F/s")["message_bytes"], length)


def test_messages_go_by_their_age_but_for_the_newest_segment(channel, name):
    fill(channel, f"{name}-young", {"x-max-age": "1h"})
    fill(channel, name, {"x-max-age": "1s"})
    eventually(lambda: oldest(channel, name), 9)
    eventually(lambda: channel.queue_declare(name, passive=True).method.message_count, 1)
    assert oldest(channel, f"{name}-young") == 0


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ({"x-stream-filter": "rome"}, [1, 4]),
        ({"x-stream-filter": ["lisbon", "rome"]}, [0, 1, 4]),
        ({"x-stream-filter": "rome", "x-stream-match-unfiltered": True}, [1, 2, 4]),
        ({"x-stream-filter": "rome", "x-stream-match-unfiltered": False}, [1, 4]),
        ({"x-stream-match-unfiltered": True}, [0, 1, 2, 3, 4]),
        ({"x-stream-filter": []}, [0, 1, 2, 3, 4]),
    ],
)
def test_readers_get_the_values_that_they_name(channel, name, arguments, expected):
    declare(channel, name)
    # Each waits for its confirm, and so is a batch.
    for value in ("lisbon", "rome", None, "oslo", "rome"):
        channel.basic_publish("", name, b"", pika.BasicProperties(headers=value and {"x-stream-filter-value": value}))
    assert offsets(channel, name, len(expected), arguments=arguments) == expected


def test_decimals_and_tables_come_back_as_they_were(channel, name):
    headers = {"price": decimal.Decimal("-12.34"), "address": {"city": "Rome", "floor": {"rent": decimal.Decimal("0.5")}}}
    declare(channel, name)
    channel.basic_publish("", name, b"hello", pika.BasicProperties(headers=headers))
    assert read(channel, name, 1) == [({**headers, "x-stream-offset": 0}, b"hello")]


def test_a_name_has_255_bytes(broker, channel, name):
    name = name.ljust(255, "/")
    fill(channel, name)
    assert offsets(channel, name, 10) == list(range(10))
    with broker.client() as client:
        client.subscribe(name)
        assert client.delivered().offsets == [0]
    assert channel.queue_delete(name).method.message_count == 10


def test_an_offset_that_is_stored_is_no_message(broker, channel, name):
    fill(channel, name)
    with broker.client() as client:
        client.store_offset(name, "app", 4)
        assert client.stored_offset(name, "app") == 4
    channel.basic_publish("", name, b"behind it")
    assert offsets(channel, name, 11) == list(range(11))
    assert channel.queue_declare(name, passive=True).method.message_count == 11


def test_last_is_the_last_batch(channel, dated):
    assert offsets(channel, "dated", 3, begin="last") == [6, 7, 8]


def test_a_timestamp_passes_over_what_was_written_before(channel, dated):
    second = datetime.datetime.fromtimestamp(dated[1] // 1000, datetime.UTC)
    assert offsets(channel, "dated", 6, begin=second) == list(range(3, 9))


def test_an_interval_reaches_back_so_far(channel, name):
    fill(channel, name)
    time.sleep(1.1)
    assert offsets(channel, name, 1, begin="1m") == [0]
    found = []
    channel.basic_consume(name, lambda *delivery: found.append(delivery[-1]), arguments={"x-stream-offset": "1s"})
    channel.basic_publish("", name, b"new")
    eventually(lambda: channel.connection.process_data_events() or found[:1], [b"new"])


def test_a_stream_is_deleted_if_unused_or_empty_only_when_it_is(broker, channel, name):
    def refusal(stream, **condition):
        with pytest.raises(pika.exceptions.ChannelClosedByBroker) as closed:
            channel.connection.channel().queue_delete(stream, **condition)
        return closed.value.reply_code, closed.value.reply_text.rpartition("' ")[2]

    fill(channel, name)
    assert refusal(name, if_empty=True) == (406, "not empty")
    tag = channel.basic_consume(name, lambda *_: None)
    assert refusal(name, if_unused=True) == (406, "in use")
    channel.basic_cancel(tag)
    with broker.client() as client:
        client.subscribe(name, credit=0)
        assert refusal(name, if_unused=True) == (406, "in use")
    eventually(lambda: channel.queue_declare(name, passive=True).method.consumer_count, 0)
    assert channel.queue_delete(name, if_unused=True).method.message_count == 10
    assert declare(channel, name).message_count == 0
    channel.queue_delete(name, if_empty=True)
    assert name not in [queue["name"] for queue in broker.get("queues")]


@pytest.mark.parametrize(
    ("option", "keys"), [(["--partitions", "3"], ["0", "1", "2"]), (["--binding-keys", "europe,asia"], ["europe", "asia"])]
)
def test_the_exchange_of_a_super_stream_routes_to_its_partitions(broker, channel, name, option, keys):
    broker.ctl("add_super_stream", name, *option)
    bindings = broker.get(f"exchanges/%2F/{name}/bindings/source")
    assert {it["arguments"]["x-stream-partition-order"]: it["routing_key"] for it in bindings} == dict(enumerate(keys))
    for key in keys * 2:
        channel.basic_publish(name, key, key.encode(), mandatory=True)
    for key in keys:
        assert [body for _, body in read(channel, f"{name}-{key}", 2)] == [key.encode()] * 2
    with pytest.raises(pika.exceptions.UnroutableError):
        channel.basic_publish(name, "elsewhere", b"", mandatory=True)


def test_a_stream_is_written_and_read_with_tls(broker, name):
    tls = pika.SSLOptions(trust(), "localhost")
    # The last one takes many records of TLS.
    bodies = [b"", b"small", bytes(range(256)) * 2000]
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", broker.ports["amqps"], ssl_options=tls)) as connection:
        channel = channel_of(connection)
        declare(channel, name)
        for body in bodies:
            channel.basic_publish("", name, body)
        assert [body for _, body in read(channel, name, 3)] == bodies
