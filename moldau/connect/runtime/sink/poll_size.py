"""Chooses how many records a sink task reads at once.

A transaction takes several round trips, during which the database stores nothing, so a fast SQL sink gains from larger
batches. A slow one does not, and could exceed `max.poll.interval.ms` with them. Large records are slow too.
"""

from __future__ import annotations

_USUAL_RECORDS, _MOST_RECORDS = 5000, 20_000
_FAST_RECORD_S = 20e-6
_FAST_BATCHES = 3  # in a row: the time that the target needs for one batch shows only in the next


class PollSize:
    """`configured` is `max.poll.records`, which fixes the size."""

    def __init__(self, configured: int | None) -> None:
        self._configured = None if configured is None else max(configured, 1)
        self._fast_batches = 0

    @property
    def records(self) -> int:
        return self._configured or (_MOST_RECORDS if self._fast_batches >= _FAST_BATCHES else _USUAL_RECORDS)

    def note_batch(self, rows: int, seconds: float) -> None:
        """`rows` is 0 unless the sink got its records as `RowRecords`."""
        is_fast = rows >= _USUAL_RECORDS and seconds < rows * _FAST_RECORD_S
        self._fast_batches = self._fast_batches + 1 if is_fast else 0
