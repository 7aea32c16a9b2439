"""Joins the row versions of two tables, by key or by foreign key. Its `RowTimelines` use these keys:

"r" + key                           a right row
"l" + key_prefix(key) + left key    a left row, for the times at which it refers to that key
"n" + left key                      a left row, for the times at which its foreign key is null
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import KEY
from moldau.streams.dsl.row_versions import JoinVersionsNode
from moldau.streams.execution.operator import GROUP_KEY, OperatorContext
from moldau.streams.operators.versions.spans import INPUT, VersionsOperator, decoded, spans_of
from moldau.streams.state.keyed_store import key_prefix
from moldau.streams.state.row_timelines import Span, spans_between

_RIGHT = b"r"
_LEFT = b"l"
_NULL = b"n"

RankedPair = tuple[int, bytes | None, bytes | None]


class JoinVersions(VersionsOperator):
    def __init__(self, node: JoinVersionsNode, context: OperatorContext) -> None:
        """Set up the operator that joins the row versions of two tables."""
        super().__init__(node, context)
        self._join = node.join
        self._no_left, self._no_right = node.join.optional

    def _take(self, frame: pl.DataFrame) -> None:
        """Group the incoming versions by row. Apply the right rows first, and then the left rows."""
        rights: dict[bytes, list[Span]] = defaultdict(list)
        lefts: dict[tuple[bytes | None, bytes], list[Span]] = defaultdict(list)
        for (input, key, own_key), span in zip(frame[INPUT, GROUP_KEY, KEY].iter_rows(), spans_of(frame), strict=True):
            (rights[key] if input else lefts[key, own_key]).append(span)
        for key, spans in rights.items():
            self._update_right(key, spans)
        for (key, left_key), spans in lefts.items():
            self._update_left(key, left_key, spans)

    def _update_right(self, key: bytes, spans: list[Span]) -> None:
        """Store new versions of a right row, and emit the changed results of the left rows that refer to it."""
        if not (changes := self._rows.assign(_RIGHT + key, spans)):
            return
        prefix = _LEFT + key_prefix(key)
        owner = self._owner(key)
        for entry in self._rows.history.keys_with(prefix) if self._join.on else [prefix + key]:
            lefts = self._rows.versions_from(entry, changes[0].start)
            for change in changes:
                for start, end, left in spans_between(lefts, change.start, change.end):
                    old = self._pair(left, change.old)
                    new = self._pair(left, change.new)
                    self._results.add(entry[len(prefix) :], start, end, old, new, owner)

    def _update_left(self, key: bytes | None, left_key: bytes, spans: list[Span]) -> None:
        """Store new versions of a left row, and emit its changed results for each version of the right row."""
        if not (changes := self._rows.assign((_NULL if key is None else _LEFT + key_prefix(key)) + left_key, spans)):
            return
        rights = [] if key is None else self._rows.versions_from(_RIGHT + key, changes[0].start)
        for change in changes:
            for start, end, right in spans_between(rights, change.start, change.end):
                old = self._pair(change.old, right)
                new = self._pair(change.new, right)
                self._results.add(left_key, start, end, old, new, self._owner(key))

    def _owner(self, key: bytes | None) -> bytes:
        """Return a tag that tells apart a left row's results for different foreign keys.

        When a foreign key changes, the new result may arrive before the deletion of the old one.
        """
        if not self._join.on:
            return b""
        return _NULL + b"%d" % self._context.partition if key is None else _RIGHT + key

    def _pair(self, left: bytes | None, right: bytes | None) -> RankedPair | None:
        """Return a joined row as (rank, left, right), or None if the join has no result for these values.

        The rank is the first byte of the left value, or of the right value if there is no left one.
        """
        if (left is None and not self._no_left) or (right is None and not self._no_right):
            return None
        return (ranked[0], left, right) if (ranked := left or right) else None

    def _decode(self, values: list[RankedPair]) -> list[Any]:
        lefts = decoded(self._context, 0, [left for _, left, _ in values])
        return list(map(self._combined, lefts, decoded(self._context, 1, [right for _, _, right in values])))

    def _combined(self, left: Any, right: Any) -> Any:
        try:
            return self._join.combine(left, right)
        except TypeError:  # Skip a pair with conflicting fields. The main join operator reports this error.
            return None
