"""What the programs here share: pika tells of confirms and messages in a thread of its own, and they wait for them."""

from queue import Empty, SimpleQueue

from pika import spec


def confirmed_publisher(channel, stream):
    """A function that publishes a body, and returns when it is on the disk."""
    confirms = SimpleQueue()
    channel.confirm_delivery(confirms.put)

    def publish(body):
        channel.basic_publish("", stream, body)
        if isinstance(confirms.get(timeout=30).method, spec.Basic.Nack):
            raise RuntimeError(f"the broker has refused {body!r}")

    return publish


def read(channel, stream, start, patience=1):
    """Offset and body of each message from `start` on, until none has come for `patience` seconds."""
    deliveries = SimpleQueue()
    # Readers of a stream say how much may be under way, and acknowledge; nothing is removed by that.
    channel.basic_qos(prefetch_count=100)
    channel.basic_consume(stream, lambda _, *delivery: deliveries.put(delivery), arguments={"x-stream-offset": start})
    while True:
        try:
            method, properties, body = deliveries.get(timeout=patience)
        except Empty:
            return
        channel.basic_ack(method.delivery_tag)
        yield properties.headers["x-stream-offset"], body
