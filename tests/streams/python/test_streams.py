"""The stream client for Python, and pika beside it: both kinds of clients read what the other writes."""

import asyncio
import contextlib
import itertools
import os
import pathlib
import signal
import warnings

import pika
from brokers import trust
from rstream import (
    AMQPMessage,
    Consumer,
    ConsumerOffsetSpecification,
    FilterConfiguration,
    OffsetSpecification,
    OffsetType,
    Producer,
    RawMessage,
    RouteType,
    SuperStreamConsumer,
    SuperStreamCreationOption,
    SuperStreamProducer,
    amqp_decoder,
)
from rstream.exceptions import OffsetNotFound
from rstream.recovery import BackOffRecoveryStrategy

PORT = int(os.environ["TEST_STREAM_PORT"])
LOGIN = {"host": "localhost", "port": PORT, "username": "guest", "password": "guest"}


def run(scenario):
    asyncio.run(asyncio.wait_for(scenario(), 90))


async def until(condition):
    for _ in range(3000):
        if condition():
            return
        await asyncio.sleep(0.01)
    raise AssertionError("not in time")


def amqp():
    warnings.simplefilter("ignore", DeprecationWarning)
    url = f"amqp://guest:guest@127.0.0.1:{os.environ['TEST_AMQP_PORT']}/"
    return pika.BlockingConnection(pika.URLParameters(url))


async def publish(producer, stream, numbers, name=None, size=0):
    """One batch of numbers that are their own ids; waits until all are confirmed."""
    confirms = asyncio.Queue()
    batch = [RawMessage((b"%d" % number).ljust(size), publishing_id=number) for number in numbers]
    await producer.send_batch(stream, batch, publisher_name=name, on_publish_confirm=confirms.put)
    for _ in batch:
        assert (await confirms.get()).is_confirmed


async def follow(consumer, stream, **options):
    """A list that grows by offsets and their numbers, from the first one."""
    read = []
    await consumer.subscribe(stream, lambda body, context: read.append((context.offset, int(body))), **options)
    return read


async def expect(read, numbers):
    await until(lambda: len(read) >= len(numbers))
    assert read == [(number, number) for number in numbers]


def test_messages_and_offsets():
    async def scenario():
        confirmed, read = [], []
        async with Producer(**LOGIN) as producer:
            await producer.create_stream("python", exists_ok=True)

            async def confirm(status):
                confirmed.append(status.is_confirmed)

            for number in range(1000):
                await producer.send("python", AMQPMessage(body=b"%d" % number), on_publish_confirm=confirm)
            await until(lambda: len(confirmed) == 1000)
            assert all(confirmed)

        async def receive(message, context):
            read.append((context.offset, message.body))

        consumer = Consumer(**LOGIN)
        await consumer.start()
        first = ConsumerOffsetSpecification(OffsetType.OFFSET, 990)
        await consumer.subscribe("python", receive, decoder=amqp_decoder, offset_specification=first)
        running = asyncio.create_task(consumer.run())
        await until(lambda: len(read) >= 10)
        assert read == [(number, b"%d" % number) for number in range(990, 1000)]
        await consumer.store_offset("python", "app", 995)
        assert await consumer.query_offset("python", "app") == 995
        await consumer.close()
        await running

    run(scenario)


def test_amqp_clients_read_what_stream_clients_write():
    async def write():
        async with Producer(**LOGIN) as producer:
            await producer.create_stream("mixed", exists_ok=True)
            for number in range(10):
                message = AMQPMessage(body=b"hello", application_properties={"number": number})
                await producer.send_wait("mixed", message)

    run(write)
    connection = amqp()
    channel = connection.channel()
    channel.basic_qos(prefetch_count=100)
    numbers = []
    for method, properties, body in channel.consume("mixed", arguments={"x-stream-offset": "first"}, inactivity_timeout=10):
        assert (method.routing_key, body) == ("mixed", b"hello")
        assert properties.headers["x-stream-offset"] == properties.headers["number"]
        numbers.append(properties.headers["number"])
        channel.basic_ack(method.delivery_tag)
        if len(numbers) == 10:
            break
    assert numbers == list(range(10))
    connection.close()


def test_stream_clients_read_what_amqp_clients_write():
    connection = amqp()
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare("from-amqp", durable=True, arguments={"x-queue-type": "stream"})
    properties = pika.BasicProperties(message_id="id", headers={"answer": 42, "x-list": [1, "a"]}, delivery_mode=2)
    channel.basic_publish("", "from-amqp", b"hello", properties)
    connection.close()

    async def read():
        messages = []

        async def receive(message, context):
            messages.append(message)

        consumer = Consumer(**LOGIN)
        await consumer.start()
        first = ConsumerOffsetSpecification(OffsetType.FIRST, None)
        await consumer.subscribe("from-amqp", receive, decoder=amqp_decoder, offset_specification=first)
        running = asyncio.create_task(consumer.run())
        await until(lambda: messages)
        message = messages[0]
        assert message.body == b"hello"
        assert {str(key): value for key, value in message.application_properties.items()} in ({"answer": 42}, {"b'answer'": 42})
        await consumer.close()
        await running

    run(read)


def test_amqp_clients_go_on_behind_the_last_offset():
    connection = amqp()
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare("from-pika", durable=True, arguments={"x-queue-type": "stream"})
    for number in range(10):
        channel.basic_publish("", "from-pika", b"%d" % number)
    channel.basic_qos(prefetch_count=100)

    def read(begin, count):
        taken, begin = [], {"x-stream-offset": begin}
        for method, properties, body in channel.consume("from-pika", arguments=begin, inactivity_timeout=10):
            assert method, "no message"
            taken.append((properties.headers["x-stream-offset"], body))
            channel.basic_ack(method.delivery_tag)
            if len(taken) == count:
                break
        channel.cancel()
        return taken

    some = read("first", 4)
    rest = read(some[-1][0] + 1, 6)
    assert some + rest == [(number, b"%d" % number) for number in range(10)]
    connection.close()


def test_a_producer_that_repeats_itself_is_heard_once():
    async def scenario():
        for numbers in (range(100), range(50, 150)):
            async with Producer(**LOGIN) as producer:
                await producer.create_stream("python-again", exists_ok=True)
                await publish(producer, "python-again", numbers, name="app")
        async with Consumer(**LOGIN) as consumer:
            await expect(await follow(consumer, "python-again"), range(150))

    run(scenario)


def test_values_filter_messages():
    async def region(message):
        return ["eu", "us", "asia", "us"][message.publishing_id // 100]

    async def scenario():
        async with Producer(**LOGIN, filter_value_extractor=region) as producer, Consumer(**LOGIN) as consumer:
            await producer.create_stream("python-filtered")
            # One after the other, so that no batch has two regions: the client is to drop nothing itself.
            for first in range(0, 400, 100):
                await publish(producer, "python-filtered", range(first, first + 100))
            read = await follow(consumer, "python-filtered", filter_input=FilterConfiguration(["us"]))
            await expect(read, [*range(100, 200), *range(300, 400)])

    run(scenario)


def test_partitions_are_read_together():
    login = {**LOGIN, "super_stream": "python-super"}
    read = {f"python-super-{number}": [] for number in range(3)}

    async def key_of(body):
        return body.decode()

    async def scenario():
        new = SuperStreamCreationOption(n_partitions=3)
        # Not by binding keys: the client asks for the route of the first key, and takes it for all.
        by_hash = {"routing": RouteType.Hash, "routing_extractor": key_of}
        async with SuperStreamProducer(**login, **by_hash, super_stream_creation_option=new) as producer:
            for number in range(90):
                await producer.send(b"%d" % number)
            async with SuperStreamConsumer(**login) as consumer:
                await consumer.subscribe(lambda body, context: read[context.stream].append(int(body)))
                await until(lambda: sum(map(len, read.values())) >= 90)

    run(scenario)
    assert all(numbers and numbers == sorted(numbers) for numbers in read.values())
    assert sorted(itertools.chain(*read.values())) == list(range(90))


def test_the_next_consumer_of_a_group_goes_on_behind_the_stored_offset():
    stream = "python-group"

    async def stored(consumer):
        with contextlib.suppress(OffsetNotFound):
            return await consumer.query_offset(stream, "app")
        return -1

    async def scenario():
        async with Producer(**LOGIN) as producer, Consumer(**LOGIN) as second, Consumer(**LOGIN) as asking:

            async def behind(_is_active, _context):
                return OffsetSpecification(OffsetType.OFFSET, await stored(asking) + 1)

            member = {"properties": {"single-active-consumer": "true", "name": "app"}, "consumer_update_listener": behind}
            await producer.create_stream(stream)
            async with Consumer(**LOGIN) as first:
                by_first, by_second = await follow(first, stream, **member), await follow(second, stream, **member)
                await publish(producer, stream, range(20))
                await expect(by_first, range(20))
                await first.store_offset(stream, "app", 9)
                while await stored(asking) != 9:
                    await asyncio.sleep(0.01)
                assert not by_second
            await expect(by_second, range(10, 20))

    run(scenario)


def test_a_connection_has_tls():
    login = {**LOGIN, "port": int(os.environ["TEST_STREAM_TLS_PORT"]), "ssl_context": trust()}

    async def scenario():
        async with Producer(**login) as producer, Consumer(**login) as consumer:
            await producer.create_stream("python-tls")
            await publish(producer, "python-tls", range(100))
            await expect(await follow(consumer, "python-tls"), range(100))

    run(scenario)


def test_both_sides_go_on_after_a_kill():
    stream, login = "python-restart", {**LOGIN, "recovery_strategy": BackOffRecoveryStrategy(jitter=1)}

    async def scenario():
        async with Producer(**login) as producer, Consumer(**login) as consumer:
            await producer.create_stream(stream)
            read = await follow(consumer, stream)
            await publish(producer, stream, range(100), name="app")
            await expect(read, range(100))
            os.kill(int(pathlib.Path(os.environ["TEST_PID_FILE"]).read_text()), signal.SIGKILL)
            while len(read) < 150:
                await asyncio.sleep(0.5)
                # The client has many ways to say that the broker is not back yet.
                with contextlib.suppress(Exception):
                    await asyncio.wait_for(publish(producer, stream, range(50, 150), name="app"), 10)
            await expect(read, range(150))

    run(scenario)


def test_old_messages_go_while_both_ends_are_read():
    """Ten times what is kept is written. One reader keeps up, others begin at the oldest message, one is left behind."""
    stream, size, batch, segment, kept, count = "python-retained", 1000, 100, 500, 2000, 20_000
    limits = {"x-max-length-bytes": kept * size, "x-stream-max-segment-size-bytes": segment * size}

    def assert_in_place(read):
        assert all(offset == number for offset, number in read)
        assert all(one < other for one, other in itertools.pairwise(read))

    async def oldest():
        async with Consumer(**LOGIN) as consumer:
            read = await follow(consumer, stream, initial_credit=1)
            await until(lambda: len(read) > segment)
        assert_in_place(read)
        return read[0][0]

    async def write(producer, newest, numbers):
        for first in numbers[::batch]:
            # However slow the machine is, this reader never falls behind what is kept.
            await until(lambda: first - len(newest) < kept // 2)
            await publish(producer, stream, range(first, first + batch), size=size)

    async def scenario():
        async with Producer(**LOGIN) as producer, Consumer(**LOGIN) as consumer:
            newest, beginnings = await follow(consumer, stream), []
            for first in range(0, count, 2 * kept):
                _, beginning = await asyncio.gather(write(producer, newest, range(first, first + 2 * kept)), oldest())
                beginnings.append(beginning)
            await expect(newest, range(count))
        while (beginning := await oldest()) < count - kept - 3 * segment:
            await asyncio.sleep(0.1)
        assert beginnings == sorted(beginnings) and 0 < beginnings[-1] <= beginning <= count - kept + segment

    late = []

    def take(channel, method, properties, body):
        late.append((properties.headers["x-stream-offset"], int(body)))
        channel.basic_ack(method.delivery_tag)
        if int(body) == count - 1:
            channel.stop_consuming()

    with amqp() as connection:
        channel = connection.channel()
        channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream", **limits})
        channel.basic_qos(prefetch_count=batch)
        channel.basic_consume(stream, take, arguments={"x-stream-offset": "first"})
        run(scenario)
        connection.call_later(30, channel.stop_consuming)
        channel.start_consuming()
        channel.queue_delete(stream)
    assert_in_place(late)
    assert late[0] == (0, 0) and len(late) < count // 2
    assert [offset for offset, _ in late[segment - kept :]] == list(range(count - kept + segment, count))
