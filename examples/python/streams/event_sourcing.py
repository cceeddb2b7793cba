#!/usr/bin/env python3
"""Event sourcing: balances of accounts are what came of all movements. A snapshot saves reading them all each time.

    event_sourcing.py move alice 50      moves 50 to alice's account
    event_sourcing.py show               reads the snapshot and what came after it, shows the balances, writes a new snapshot
"""

import argparse
import json
import os
from pathlib import Path

import pika
from waiting import confirmed_publisher, read

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
actions = parser.add_subparsers(dest="action", required=True)
move = actions.add_parser("move")
move.add_argument("account")
move.add_argument("amount", type=int)
show = actions.add_parser("show")
show.add_argument("--snapshot", type=Path, default=Path("balances.json"))
arguments = parser.parse_args()
url = os.environ.get("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/")


def rebuild(channel, snapshot):
    """The balances, the offset that follows, and how many movements had to be read."""
    state = json.loads(snapshot.read_text()) if snapshot.exists() else {"next": 0, "balances": {}}
    balances, first = state["balances"], state["next"]
    count = 0
    for offset, body in read(channel, "movements", first):
        movement = json.loads(body)
        balances[movement["account"]] = balances.get(movement["account"], 0) + movement["amount"]
        state["next"] = offset + 1
        count += 1
    return state, count


with pika.Connection(pika.URLParameters(url)) as connection:
    channel = connection.channel()
    channel.queue_declare("movements", durable=True, arguments={"x-queue-type": "stream"})
    if arguments.action == "move":
        publish = confirmed_publisher(channel, "movements")
        movement = {"account": arguments.account, "amount": arguments.amount}
        publish(json.dumps(movement).encode())
        print(f"Moved {arguments.amount} to {arguments.account}")
    else:
        state, count = rebuild(channel, arguments.snapshot)
        print(f"Read {count} movements: {state['balances']}")
        # Offset and balances in one file that is there as a whole or not at all: nothing counts twice.
        new = arguments.snapshot.with_suffix(".new")
        new.write_text(json.dumps(state))
        new.replace(arguments.snapshot)
