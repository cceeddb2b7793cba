#!/usr/bin/env python3
"""A saga: a trip is a flight, a hotel and a car, each booked by a service of its own. When one cannot be had, what is booked already is
given back. What happened is written to a stream, and whoever decides what comes next reads it again after a crash.

    saga.py lisbon                       books everything
    saga.py lisbon --without hotel       there is no room: the flight is given back
"""

import argparse
import json
import os
import uuid

import pika
from waiting import confirmed_publisher, read

STEPS = ["flight", "hotel", "car"]

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("place")
parser.add_argument("--without", choices=STEPS, help="what cannot be had")
arguments = parser.parse_args()
url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")
trip = uuid.uuid4().hex[:8]


def next_command(events):
    """What follows from all that happened; nothing when the trip is over."""
    booked = [event["step"] for event in events if event["happened"] == "booked"]
    returned = [event["step"] for event in events if event["happened"] == "returned"]
    if any(event["happened"] == "refused" for event in events):
        # Back, the last one first.
        left = [step for step in reversed(booked) if step not in returned]
        return ("return", left[0]) if left else None
    missing = [step for step in STEPS if step not in booked]
    return ("book", missing[0]) if missing else None


with pika.Connection(pika.URLParameters(url)) as connection:
    channel = connection.channel()
    publish = confirmed_publisher(channel, "trips")
    channel.queue_declare("trips", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "30D"})

    def record(happened, step=None):
        event = {"trip": trip, "happened": happened, "step": step}
        publish(json.dumps(event).encode())

    def serve(command, step):
        """The service that books: elsewhere, in a real trip, with a queue of its own."""
        refused = command == "book" and step == arguments.without
        record("refused" if refused else {"book": "booked", "return": "returned"}[command], step)

    def decide(events):
        command = next_command(events)
        if command:
            serve(*command)
        return command

    record("begun")
    events = []
    for _, body in read(channel, "trips", "first", patience=30):
        event = json.loads(body)
        if event["trip"] != trip:
            continue
        events.append(event)
        print(event["happened"], event["step"] or arguments.place)
        if not decide(events):
            break
    else:
        raise TimeoutError("what was recorded has not come back")
    print("Not to be had, and everything given back" if arguments.without else "Have a good trip")
