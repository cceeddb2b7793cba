"""A stream is written and read while its broker is killed again and again: what was confirmed stays, in its order, and an offset always has
the same message."""

import os
import random
import time

import pytest
from streaming import Kept

KILLS = int(os.environ.get("KILLS", "100")) // 5
SEED = int(os.environ.get("SEED") or random.SystemRandom().randrange(1 << 32))


@pytest.fixture
def flags():
    """The stream has files of its own soon."""
    return ["--set", "storage.segment_size=1MiB"]


@pytest.mark.timeout(600)
def test_offsets_keep_their_messages(broker, capsys):
    dice = random.Random(SEED)
    with capsys.disabled():
        print(f"\ntest_streams: SEED={SEED} KILLS={KILLS}")
    kept = Kept(broker.url, "abc")
    for _ in range(KILLS):
        clients = [kept.writer(broker.url, name, dice) for name in "abc"]
        clients += [kept.reader(broker.url, dice) for _ in range(2)]
        time.sleep(dice.uniform(0.05, 1.5))
        broker.kill()
        kept.end(clients)
        broker.start()
    messages, confirmed = kept.check(broker.url)
    with capsys.disabled():
        print(f"test_streams: {messages} messages, {confirmed} of them confirmed")
    assert "panicked" not in broker.log(), broker.log_end()
    assert confirmed, "the test did not test anything"
