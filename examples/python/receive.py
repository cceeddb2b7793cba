#!/usr/bin/env python3
"""Hello world, the receiver: prints what comes out of the queue `hello`."""

import argparse
import os
import sys
from queue import SimpleQueue

import pika

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--count", type=int, help="stop after so many messages (default: never)")
count = parser.parse_args().count
url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")
received = 0
# Messages are handled in a thread of pika. This one waits for the end: None, or why no more will come.
end = SimpleQueue()


def on_message(channel, method, properties, body):
    global received
    received += 1
    print(f"Received {body.decode()!r}", flush=True)
    if received == count:
        end.put(None)


with pika.Connection(pika.URLParameters(url), on_close_callback=lambda _, why: end.put(why)) as connection:
    channel = connection.channel()
    # Both sides declare the queue, so it does not matter which one starts first.
    channel.queue_declare("hello", durable=True)
    channel.add_on_cancel_callback(lambda _: end.put("The broker has cancelled the consumer"))
    print("Waiting for messages. To exit press CTRL+C", flush=True)
    channel.basic_consume("hello", on_message, auto_ack=True)
    try:
        sys.exit(end.get())
    except KeyboardInterrupt:
        pass
