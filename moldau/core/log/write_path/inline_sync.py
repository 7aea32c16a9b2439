"""Decides when log files may be synced on the event loop ("inline") instead of on a thread.

A *round* is one pass that syncs a directory's logs. Running it on a thread needs two thread wake-ups, which make up a
fifth of a single producer's latency. The loop therefore syncs inline while the disk is fast and a single client sends
one request at a time. As soon as a second client appears, syncs move back to the thread. That client thus waits for at
most one inline sync.
"""

from __future__ import annotations

from typing import Protocol

# Syncs move onto the event loop after this many suitable syncs in a row. A sync is suitable if it is fast and serves at
# most one request.
ROUNDS = 32
QUICK_MS = 10


class RequestCounter(Protocol):
    requests: int


class InlineSyncPolicy:
    """Decides whether one log directory is synced on the event loop or on a thread."""

    __slots__ = ("_before", "_counted", "_rounds", "other_nodes")

    def __init__(self, counted: RequestCounter) -> None:
        self._counted = counted
        self._before = 0  # the request count at the end of the last sync
        self._rounds = 0
        self.other_nodes = True  # in a cluster, never block the loop: other nodes need votes and heartbeats

    @property
    def allows_inline(self) -> bool:
        """Whether the next sync may run on the event loop."""
        return self._rounds >= ROUNDS and self._counted.requests - self._before <= 1 and not self.other_nodes

    def ended(self, took_ms: int) -> None:
        """Record a finished sync. Count how many syncs in a row were fast and served at most one request."""
        requests = self._counted.requests
        self._rounds = self._rounds + 1 if requests - self._before <= 1 and took_ms <= QUICK_MS else 0
        self._before = requests
