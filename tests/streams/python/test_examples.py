"""The programs in examples/python/streams. replay.py is part of the tour in README.md."""

import contextlib
import pathlib
import re
import subprocess
import sys

import pytest
from brokers import eventually

EXAMPLES = pathlib.Path(__file__).resolve().parents[3] / "examples/python/streams"


@pytest.fixture(autouse=True)
def environment(broker, monkeypatch, tmp_path):
    monkeypatch.setenv("AMQP_URL", f"amqp://guest:guest@127.0.0.1:{broker.ports['amqp']}/")
    monkeypatch.setenv("STREAM_PORT", str(broker.ports["stream"]))
    monkeypatch.chdir(tmp_path)


def lines_of(script, *arguments):
    done = subprocess.run([sys.executable, EXAMPLES / script, *arguments], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


def test_balances_come_of_a_snapshot_and_the_movements_behind_it():
    counts = []

    def show():
        [line] = lines_of("event_sourcing.py", "show")
        count, balances = re.fullmatch(r"Read (\d+) movements: (.*)", line).groups()
        counts.append(int(count))
        return sum(counts), balances

    assert lines_of("event_sourcing.py", "move", "alice", "50") == ["Moved 50 to alice"]
    lines_of("event_sourcing.py", "move", "bob", "20")
    # It takes a second of silence for the end: on a slow machine the next run reads the rest.
    eventually(show, (2, "{'alice': 50, 'bob': 20}"))
    lines_of("event_sourcing.py", "move", "alice", "-15")
    eventually(show, (3, "{'alice': 35, 'bob': 20}"))


def test_a_saga_books_everything_or_gives_it_back():
    assert lines_of("saga.py", "lisbon") == ["begun lisbon", "booked flight", "booked hotel", "booked car", "Have a good trip"]
    assert lines_of("saga.py", "rome", "--without", "car") == [
        "begun rome",
        "booked flight",
        "booked hotel",
        "refused car",
        "returned hotel",
        "returned flight",
        "Not to be had, and everything given back",
    ]


def test_workers_share_the_partitions_and_one_goes_on_for_the_other(broker, tmp_path):
    partitions = [f"orders-{number}" for number in range(3)]

    @contextlib.contextmanager
    def worker(name):
        with (tmp_path / name).open("w") as output:
            process = subprocess.Popen([sys.executable, EXAMPLES / "consumer_group.py", "work"], stdout=output)
        try:
            yield
        finally:
            process.kill()
            process.wait()

    def work_of(name):
        """Partitions, offsets, orders."""
        found = re.findall(r"(orders-\d), (\d+): order (\d+)\n", (tmp_path / name).read_text())
        return [(partition, int(offset), int(order)) for partition, offset, order in found]

    def states():
        members = (["list_stream_group_consumers", "--stream", stream, "--reference", "billing"] for stream in partitions)
        return [sorted(row["state"].split()[0] for row in broker.rows(*words)) for words in members]

    def members():
        return sum(it["queue"]["name"] in partitions for it in broker.get("stream/consumers"))

    def done():
        offsets = (broker.get(f"stream/%2F/{stream}/tracking")["offsets"] for stream in partitions)
        return sum(stored.get("billing", -1) + 1 for stored in offsets)

    with worker("stays"):
        eventually(members, 3)
        with worker("goes"):
            eventually(members, 6)
            eventually(states, [["active", "waiting"]] * 3)
            assert lines_of("consumer_group.py", "publish", "30") == ["Published 30 orders"]
            eventually(done, 30)
            shares = [{partition for partition, *_ in work_of(name)} for name in ("stays", "goes")]
            assert shares == [{"orders-0", "orders-2"}, {"orders-1"}]
        lines_of("consumer_group.py", "publish", "30")
        eventually(done, 60)
    work = work_of("stays") + work_of("goes")
    assert sorted(order for *_, order in work) == sorted([*range(30)] * 2)
    assert len({(partition, offset) for partition, offset, _ in work}) == 60
