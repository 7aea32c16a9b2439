"""Decides when a sync round may run on the event loop instead of a thread.

Syncing on a thread needs two thread wake-ups. With only one producer, these make up a fifth of the latency. So the loop
itself syncs while a single client sends one request at a time and the disk is fast. A second client waits for at most
one inline sync, because later rounds use the thread again.
"""

from __future__ import annotations

from typing import Protocol

ROUNDS = 32  # consecutive fast single-request rounds before syncing inline
QUICK_MS = 10


class RequestCounter(Protocol):
    requests: int


class InlineSyncPolicy:
    """The policy for the durable sync rounds of one log directory."""

    __slots__ = ("_before", "_counted", "_rounds", "other_nodes")

    def __init__(self, counted: RequestCounter) -> None:
        self._counted = counted
        self._before = 0  # the request count at the end of the last round
        self._rounds = 0
        self.other_nodes = True  # in a cluster, never block the loop: other nodes need votes and heartbeats

    @property
    def allows_inline(self) -> bool:
        """Whether the next round may run inline."""
        return self._rounds >= ROUNDS and self._counted.requests - self._before <= 1 and not self.other_nodes

    def ended(self, took_ms: int) -> None:
        """Record a finished sync round, and count the consecutive fast rounds that served at most one request."""
        requests = self._counted.requests
        self._rounds = self._rounds + 1 if requests - self._before <= 1 and took_ms <= QUICK_MS else 0
        self._before = requests
