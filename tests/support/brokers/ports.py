"""TCP ports on the loopback address: free ones, and one that refuses connections."""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager

# Below Linux's ephemeral range (32768 and up): no outgoing connection takes a port between the check and its use.
FIRST, LAST = 20_000, 32_000

_given: set[int] = set()


def _ours() -> range:
    """Return the ports of this process. Jobs of `tools/run_tests.py` run side by side, each in a slot of its own."""
    number, count = map(int, os.environ.get("TEST_SLOT", "1/1").split("/"))
    size = (LAST - FIRST) // count
    return range(FIRST + (number - 1) * size, FIRST + number * size)


def free_port() -> int:
    """A port nobody listens on now and that this process has not been given before."""
    generator = random.SystemRandom()
    for _ in range(1_000):
        port = generator.choice(_ours())
        if port in _given:
            continue
        if not _is_free(port):
            continue
        _given.add(port)
        return port
    raise RuntimeError("no free port found")


def free_ports(count: int) -> int:
    """The first of so many free ports in a row."""
    for _ in range(100):
        first = free_port()
        behind = range(first + 1, first + count)
        if behind.stop <= _ours().stop and all(port not in _given and _is_free(port) for port in behind):
            _given.update(behind)
            return first
    raise RuntimeError(f"no {count} free ports in a row found")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


@contextmanager
def refusing_port() -> Iterator[int]:
    """A port that refuses connections: it is held, so that nobody else can listen there meanwhile."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]
