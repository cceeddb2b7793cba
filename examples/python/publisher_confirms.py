#!/usr/bin/env python3
"""Publisher confirms: three ways to know that the broker has taken over the messages.

publisher_confirms.py [NUMBER OF MESSAGES]"""

import os
import sys
import time
from queue import SimpleQueue

import pika
from pika import spec

url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")
parameters = pika.URLParameters(url)
message_count = int(sys.argv[1]) if len(sys.argv) > 1 else 1000


def publish(window):
    """Keeps at most `window` messages unconfirmed. Gives the time until the last confirm, in seconds."""
    with pika.Connection(parameters) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        confirms, outstanding = SimpleQueue(), {}
        channel.confirm_delivery(confirms.put)
        started = time.monotonic()
        # The broker counts the messages of a channel; it confirms by that number.
        for number in range(1, message_count + 1):
            outstanding[number] = str(number)
            channel.basic_publish("", queue, outstanding[number])
            while len(outstanding) >= window:
                settle(outstanding, confirms.get(timeout=30).method)
        while outstanding:
            settle(outstanding, confirms.get(timeout=30).method)
        return time.monotonic() - started


def settle(outstanding, confirm):
    """Takes out the messages that a confirm is about."""
    numbers = [confirm.delivery_tag]
    if confirm.multiple:
        numbers = [number for number in outstanding if number <= confirm.delivery_tag]
    for number in numbers:
        body = outstanding.pop(number)
        if isinstance(confirm, spec.Basic.Nack):
            print(f"Message {body} was refused; a real program publishes it again")


for name, window in (("one by one", 1), ("in windows of 100", 100), ("all at once", message_count)):
    print(f"Published and confirmed {message_count} messages {name} in {publish(window):.3f} s")
