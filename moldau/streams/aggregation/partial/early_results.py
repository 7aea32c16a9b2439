"""The timestamp of an early result is capped at the clock, because brokers reject times far in the future.

The results of `emit=timedelta(...)` are not stored. So they are never retracted, cannot be grouped or joined, and may
be repeated after a restart.

`emit="record"` is slower than `"update"`. It limits a single key to a few hundred records per second in sliding
windows, and in sessions with `count_distinct`, `quantile`, `collect` or your own functions.

Implementation:

Remembers which groups the next early results of a table are for.
"""

from __future__ import annotations

import polars as pl

_KEYS_MAX = 1 << 20  # beyond this, all groups are emitted instead of remembered


class ChangedGroups:
    """`keys`: the columns of group and pane."""

    def __init__(self, keys: list[str]) -> None:
        self._keys = keys
        self._changed: list[pl.DataFrame] = []
        self._count = 0
        self.has_all = False

    def add(self, changed: pl.DataFrame) -> None:
        if self.has_all:
            return
        self._changed.append(changed.select(self._keys))
        self._count += changed.height
        if self._count > 2 * _KEYS_MAX:
            distinct = pl.concat(self._changed).unique()
            self.has_all = distinct.height > _KEYS_MAX
            self._changed, self._count = ([], 0) if self.has_all else ([distinct], distinct.height)

    def take(self) -> list[pl.DataFrame] | None:
        """The keys that have changed; None for all."""
        changed = None if self.has_all else self._changed
        self._changed, self._count, self.has_all = [], 0, False
        return changed
