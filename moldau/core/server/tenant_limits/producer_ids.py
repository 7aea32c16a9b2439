"""Tracks a tenant's recent producer ids on one broker: the ids issued to it, and the ids in its batches.

Both are counted, because a client can invent ids that were never issued.
"""

from __future__ import annotations

TRACKED_MAX = 100_000  # If a tenant has no limit on producer ids, at most this many of its ids are remembered.


class RecentProducerIds:
    """Counts a tenant's producer ids in the current and the previous time window.

    An id is forgotten one to two windows after its last use. This avoids recording a timestamp for every batch.
    """

    __slots__ = ("_due_ms", "_earlier", "_issued", "_window_ms", "current")

    def __init__(self, window_ms: int, now_ms: int) -> None:
        self._window_ms = window_ms
        self._due_ms = now_ms + window_ms
        self.current: set[int] = set()  # the ids that wrote in this window
        self._earlier: set[int] = set()  # the ids that wrote only in the previous window
        self._issued = [0, 0]  # how many ids were issued in the previous window and in this one

    @property
    def issued(self) -> int:
        return sum(self._issued)

    @property
    def writing(self) -> int:
        return len(self.current) + len(self._earlier)

    def issue(self) -> None:
        self._issued[1] += 1

    def admit(self, producer_id: int, limit: int | None) -> bool:
        """Record a producer id that is new in this window, and return whether the limit allows it."""
        if producer_id in self._earlier:
            self._earlier.remove(producer_id)
        elif self.writing >= (TRACKED_MAX if limit is None else limit):
            return limit is None
        self.current.add(producer_id)
        return True

    def expire(self, now_ms: int) -> None:
        """Start a new window when it is due, and forget the ids that were unused for a whole window."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + self._window_ms
            self._earlier = self.current
            self.current = set()
            self._issued = [self._issued[1], 0]
