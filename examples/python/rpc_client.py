#!/usr/bin/env python3
"""Remote procedure calls, the client: asks for a Fibonacci number.

rpc_client.py [NUMBER]"""

import os
import sys
import uuid
from queue import SimpleQueue

import pika

# Direct reply-to: answers come back on this channel without a queue for them.
REPLY_TO = "amq.rabbitmq.reply-to"

url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")
number = int(sys.argv[1]) if len(sys.argv) > 1 else 30
correlation_id = str(uuid.uuid4())
# From a thread of pika: the answer, or why the connection was closed.
outcome = SimpleQueue()


def on_answer(channel, method, properties, body):
    if properties.correlation_id == correlation_id:
        outcome.put(int(body))


with pika.Connection(pika.URLParameters(url), on_close_callback=lambda _, why: outcome.put(why)) as connection:
    channel = connection.channel()
    # Declared here too: a call made before the server starts waits in the queue.
    channel.queue_declare("rpc_queue", durable=True)
    channel.basic_consume(REPLY_TO, on_answer, auto_ack=True)
    print(f"Requesting fibonacci({number})", flush=True)
    channel.basic_publish(
        exchange="",
        routing_key="rpc_queue",
        body=str(number),
        properties=pika.BasicProperties(reply_to=REPLY_TO, correlation_id=correlation_id),
    )
    answer = outcome.get()
    if isinstance(answer, Exception):
        raise answer
    print(f"Got {answer}")
