#!/usr/bin/env python3
"""Publish/subscribe, a subscriber: prints every log line sent while it runs."""

import argparse
import os
import sys
from queue import SimpleQueue

import pika

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--count", type=int, help="stop after so many lines (default: never)")
count = parser.parse_args().count
url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")
received = 0
# Messages are handled in a thread of pika. This one waits for the end: None, or why no more will come.
end = SimpleQueue()


def on_line(channel, method, properties, body):
    global received
    received += 1
    print(body.decode(), flush=True)
    if received == count:
        end.put(None)


with pika.Connection(pika.URLParameters(url), on_close_callback=lambda _, why: end.put(why)) as connection:
    channel = connection.channel()
    channel.exchange_declare("logs", exchange_type="fanout")
    # A queue for this subscriber alone: the broker invents its name and removes it with the connection.
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, "logs")
    channel.add_on_cancel_callback(lambda _: end.put("The broker has cancelled the consumer"))
    print("Waiting for logs. To exit press CTRL+C", flush=True)
    channel.basic_consume(queue, on_line, auto_ack=True)
    try:
        sys.exit(end.get())
    except KeyboardInterrupt:
        pass
