"""Rows that a query found beyond a batch, where each query goes through the whole table.

Where a column has no index, the table is read and sorted for each query, however few rows it asks for. So there the
next query asks for several times as many, up to what may be kept in memory. Pure logic.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

_TIMES_MORE = 4
_BYTES = 32 << 20  # kept, about
_VALUE_BYTES = 64  # of a value beside its text
_SAMPLE = 100

Rows = Sequence[Sequence[Any]]


class Ahead:
    """Rows read ahead. `batch`: how many rows are taken at once.

    `together`: rows that end with so many equal values are taken together.
    """

    def __init__(self, batch: int, *, together: int = 0) -> None:
        self.limit = batch  # of the next query
        self._batch = batch
        self._together = together
        self._rows: Rows = ()
        self._taken = 0

    def __len__(self) -> int:
        return len(self._rows) - self._taken

    def put(self, rows: Rows) -> None:
        """What a query found."""
        self._rows, self._taken = rows, 0

    def ask_for_more(self) -> None:
        """Let the next query have a higher limit, if rows as large as these allow it."""
        sample = self._rows[:_SAMPLE]
        texts = (value for row in sample for value in row if isinstance(value, str | bytes))
        size = sum(map(len, texts)) + sum(map(len, sample)) * _VALUE_BYTES
        self.limit = max(self._batch, min(_TIMES_MORE * self.limit, _BYTES * len(sample) // size))

    def take(self, most: int) -> Rows:
        """The next rows."""
        rows, first = self._rows, self._taken
        end = min(first + most, len(rows))
        if self._together and end < len(rows):
            tail = slice(-self._together, None)
            while end > first and rows[end - 1][tail] == rows[end][tail]:
                end -= 1
            if end == first:  # more rows have one value than are asked for
                while end < len(rows) and rows[end][tail] == rows[first][tail]:
                    end += 1
        self._taken = end
        if end == len(rows):
            self.clear()
        return rows[first:end]

    def clear(self) -> None:
        """Forget them: they are to be read again."""
        self._rows, self._taken = (), 0
