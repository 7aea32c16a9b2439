"""The usage of `max.producer.ids` is the larger of two numbers:

- The tenant's transactional ids, plus the ids that were recently issued to its idempotent producers. Each start of an
  idempotent producer takes a new id.
- The distinct ids in the tenant's recent batches, on the broker that saw the most. This includes ids that a client
  invents. A broker that has seen as many ids as the limit rejects batches with further ids.

"Recent" means the last 15 to 30 minutes, or since the broker started. A transactional id expires after
`transactional.id.expiration.ms` (7 days) without use, and cannot be deleted earlier.

A stream program takes one transactional id for each process. It reuses them after a restart only if it keeps its
`state.dir` and its host name. An event store takes new ids, by default up to 16, in each process that commits
transactions across partitions. Allow for a week of restarts.

Implementation:
The producer ids that a tenant has recently been given, or has written with, on one broker. Pure.
"""

from __future__ import annotations

TRACKED_MAX = 100_000  # for a tenant without a limit, whose ids are only counted


class RecentProducerIds:
    """Two generations, so that an id is forgotten one to two windows after its last use, at no cost per batch."""

    __slots__ = ("_due_ms", "_earlier", "_issued", "_window_ms", "current")

    def __init__(self, window_ms: int, now_ms: int) -> None:
        self._window_ms = window_ms
        self._due_ms = now_ms + window_ms
        self.current: set[int] = set()  # written with in this window
        self._earlier: set[int] = set()  # in the previous one only
        self._issued = [0, 0]  # in the previous window, and in this one

    @property
    def issued(self) -> int:
        return sum(self._issued)

    @property
    def writing(self) -> int:
        return len(self.current) + len(self._earlier)

    def issue(self) -> None:
        self._issued[1] += 1

    def admit(self, producer_id: int, limit: int | None) -> bool:
        """Whether a batch may carry this id, which is not in `current`."""
        if producer_id in self._earlier:
            self._earlier.remove(producer_id)
        elif self.writing >= (TRACKED_MAX if limit is None else limit):
            return limit is None
        self.current.add(producer_id)
        return True

    def expire(self, now_ms: int) -> None:
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + self._window_ms
            self._earlier, self.current = self.current, set()
            self._issued = [self._issued[1], 0]
