"""Waiting for input without taking it."""

import select


def is_readable(source, seconds: float) -> bool:
    """Whether a socket or a pipe has input, or has ended, within that time.

    Not by select(), which refuses descriptors from 1024 on: which one a test gets depends on what has run before it."""
    waiting = select.poll()
    waiting.register(source, select.POLLIN)
    return bool(waiting.poll(max(0, seconds) * 1000))
