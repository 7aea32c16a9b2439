"""Tracks which groups of a windowed table have changed since it last emitted early results."""

from __future__ import annotations

import polars as pl

_KEYS_MAX = 1 << 20  # With more changed keys than this, tracking stops and all groups are emitted.


class ChangedGroups:
    """Collects the keys of changed rows.

    `keys` names the group columns, and the column for the pane (a time slice of a window).
    """

    def __init__(self, keys: list[str]) -> None:
        self._keys = keys
        self._changed: list[pl.DataFrame] = []
        self._count = 0
        self.has_all = False

    def add(self, changed: pl.DataFrame) -> None:
        """Remember the keys of changed rows. If there are too many, treat all groups as changed."""
        if self.has_all:
            return
        self._changed.append(changed.select(self._keys))
        self._count += changed.height
        if self._count > 2 * _KEYS_MAX:
            distinct = pl.concat(self._changed).unique()
            self.has_all = distinct.height > _KEYS_MAX
            self._changed, self._count = ([], 0) if self.has_all else ([distinct], distinct.height)

    def take(self) -> list[pl.DataFrame] | None:
        """Return and forget the changed keys. None means that all groups count as changed."""
        changed = None if self.has_all else self._changed
        self._changed, self._count, self.has_all = [], 0, False
        return changed
