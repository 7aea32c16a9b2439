"""Notices a transaction that has outlasted every timeout (KIP-664), and so probably hangs."""

from __future__ import annotations

PADDING_MS = 5 * 60_000  # Kafka's: the coordinator needs some time to abort


class TransactionWatch:
    """Follows a partition's oldest open transaction.

    Its age counts from the first call that saw it, because its records can have any timestamp.
    """

    __slots__ = ("_first_offset", "_since_ms")

    def __init__(self) -> None:
        self._first_offset: int | None = None
        self._since_ms = 0

    def is_late(self, first_offset: int | None, timeout_max_ms: int, now_ms: int) -> bool:
        """Return whether the oldest open transaction has outlasted the maximum timeout by a safe margin.

        `first_offset` is where that transaction begins, or None if none is open. Call this regularly, with monotonic
        time.
        """
        if first_offset != self._first_offset:
            self._first_offset, self._since_ms = first_offset, now_ms
        return first_offset is not None and now_ms - self._since_ms > timeout_max_ms + PADDING_MS
