"""Tracks which groups of a windowed table have changed since it last emitted early results."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import polars as pl

from moldau.streams.columnar.frames import QUERY_ROWS
from moldau.streams.state.row_tuples import Key, Row, from_tuples

_KEYS_MAX = 1 << 20  # With more changed keys than this, tracking stops and all groups are emitted.


class ChangedGroups:
    """Collects the keys of changed rows.

    `keys` names the group columns, and the column for the pane (a time slice of a window).
    """

    def __init__(self, keys: list[str], schema: Mapping[str, Any]) -> None:
        self._schema = schema
        self._tuples: dict[Key, None] = {}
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

    def add_tuples(self, changed: Iterable[Row]) -> None:
        """Remember the keys of a few changed rows."""
        self._tuples.update((row[: len(self._keys)], None) for row in changed)
        if len(self._tuples) > QUERY_ROWS:
            self._convert_tuples()

    def _convert_tuples(self) -> None:
        if self._tuples:
            self.add(from_tuples(self._tuples, self._schema))
            self._tuples = {}

    def take_tuples(self) -> list[Key]:
        """Return and forget the changed keys if all of them are held as tuples. Otherwise return an empty list."""
        if self._changed or self.has_all:
            return []
        keys = list(self._tuples)
        self._tuples = {}
        return keys

    def take(self) -> list[pl.DataFrame] | None:
        """Return and forget the changed keys. None means that all groups count as changed."""
        self._convert_tuples()
        changed = None if self.has_all else self._changed
        self._changed = []
        self._count = 0
        self.has_all = False
        return changed
