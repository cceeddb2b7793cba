#!/usr/bin/env python3
"""Work queue, a worker: does one task after the other. Start as many workers as you like."""

import argparse
import os
import sys
import time
from queue import SimpleQueue

import pika

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--count", type=int, help="stop after so many tasks (default: never)")
count = parser.parse_args().count
url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")
finished = 0
# Messages are handled in a thread of pika. This one waits for the end: None, or why no more will come.
end = SimpleQueue()


def work(channel, method, properties, body):
    global finished
    print(f"Received {body.decode()!r}", flush=True)
    time.sleep(body.count(b"."))
    print(f"Done with {body.decode()!r}", flush=True)
    finished += 1
    if finished == count:
        # Before the acknowledgement, upon which the broker would send the next task.
        channel.basic_cancel(method.consumer_tag)
    # Without this acknowledgement the broker gives the task to another worker.
    channel.basic_ack(method.delivery_tag)
    if finished == count:
        end.put(None)


with pika.Connection(pika.URLParameters(url), on_close_callback=lambda _, why: end.put(why)) as connection:
    channel = connection.channel()
    channel.queue_declare("task_queue", durable=True)
    # One task at a time: a busy worker gets no further one while others are idle.
    channel.basic_qos(prefetch_count=1)
    channel.add_on_cancel_callback(lambda _: end.put("The broker has cancelled the consumer"))
    print("Waiting for tasks. To exit press CTRL+C", flush=True)
    channel.basic_consume("task_queue", work)
    try:
        sys.exit(end.get())
    except KeyboardInterrupt:
        pass
