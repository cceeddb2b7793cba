#!/usr/bin/env python3
"""Reading again: measurements are kept for a week, and whoever wants them reads them, from wherever they like.

    replay.py write 5                    writes five
    replay.py read first                 reads all there are
    replay.py read 3                     reads from offset 3 on
    replay.py read 10m                   reads what came in the last ten minutes
"""

import argparse
import os

import pika
from waiting import confirmed_publisher, read

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("action", choices=["write", "read"])
parser.add_argument("what", help="how many to write; where to begin to read: first, last, next, an offset, an age")
arguments = parser.parse_args()
url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")

with pika.Connection(pika.URLParameters(url)) as connection:
    channel = connection.channel()
    channel.queue_declare("measurements", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "7D"})
    if arguments.action == "write":
        publish = confirmed_publisher(channel, "measurements")
        for number in range(int(arguments.what)):
            publish(f"{20 + number} degrees".encode())
        print(f"Wrote {arguments.what} measurements")
    else:
        start = int(arguments.what) if arguments.what.isdigit() else arguments.what
        for offset, body in read(channel, "measurements", start):
            print(f"{offset}: {body.decode()}")
