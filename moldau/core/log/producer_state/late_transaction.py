"""Detects a transaction that has been open for longer than the maximum timeout, and so probably hangs (KIP-664)."""

from __future__ import annotations

PADDING_MS = 5 * 60_000  # added to the timeout as in Kafka, because the coordinator needs time to abort


class TransactionWatch:
    """Tracks the age of a partition's oldest open transaction.

    The age counts from the first call of `is_late` that saw the transaction. Record timestamps cannot be used, because
    producers may set them to any value.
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
            self._first_offset = first_offset
            self._since_ms = now_ms
        return first_offset is not None and now_ms - self._since_ms > timeout_max_ms + PADDING_MS
