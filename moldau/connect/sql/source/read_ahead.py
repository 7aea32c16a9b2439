"""Buffers rows for a source that polls a table by an unindexed column.

Such a query scans and sorts the whole table, however few rows it requests. After a query that reaches its limit, the
next query therefore requests several times as many rows, up to a memory limit.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

_TIMES_MORE = 4
_BYTES = 32 << 20  # approximate buffer limit
_VALUE_BYTES = 64  # overhead per value
_SAMPLE = 100

Rows = Sequence[Sequence[Any]]


class ReadAheadBuffer:
    """Holds the rows of a query and hands them out in batches. `batch` is the smallest query limit.

    Rows that are equal in their last `together` columns always stay in the same batch.
    """

    def __init__(self, batch: int, *, together: int = 0) -> None:
        self.limit = batch  # the LIMIT for the next query
        self._batch = batch
        self._together = together
        self._rows: Rows = ()
        self._taken = 0

    def __len__(self) -> int:
        return len(self._rows) - self._taken

    def put(self, rows: Rows) -> None:
        """Buffer a query's result."""
        self._rows = rows
        self._taken = 0

    def raise_limit(self) -> None:
        """Raise the next query's limit, as far as memory allows for rows of the current size."""
        sample = self._rows[:_SAMPLE]
        texts = (value for row in sample for value in row if isinstance(value, str | bytes))
        size = sum(map(len, texts)) + sum(map(len, sample)) * _VALUE_BYTES
        self.limit = max(self._batch, min(_TIMES_MORE * self.limit, _BYTES * len(sample) // size))

    def take(self, most: int) -> Rows:
        """Remove and return the next rows. The argument `most` limits their number.

        The limit is exceeded only to avoid splitting rows that must stay together.
        """
        rows = self._rows
        first = self._taken
        end = min(first + most, len(rows))
        if self._together and end < len(rows):
            tail = slice(-self._together, None)
            while end > first and rows[end - 1][tail] == rows[end][tail]:
                end -= 1
            if end == first:  # the rows with this one value exceed the limit
                while end < len(rows) and rows[end][tail] == rows[first][tail]:
                    end += 1
        self._taken = end
        if end == len(rows):
            self.clear()
        return rows[first:end]

    def clear(self) -> None:
        """Drop the buffered rows, which will be read again."""
        self._rows = ()
        self._taken = 0
