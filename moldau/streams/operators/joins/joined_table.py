"""The operators that store the result of a join of two tables, under the key of its rows.

If a key changes several times in one commit, only the last change is applied. Nothing is emitted for a row that stays
the same. An entry is one of these msgpack arrays:

    [left, right]                                     a join by key
    [left, right, foreign key]                        a join by foreign key
    [left, foreign key, matches, [left, right]]       the same, while the match for the foreign key may be on its way

`matches` maps foreign keys to right rows. The pair at the end is the result that was emitted last.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

import msgspec
import polars as pl

from moldau.streams.columnar.batch import ChangeKind, ColumnBatch, numbered_batch
from moldau.streams.columnar.column_reader import ColumnReader
from moldau.streams.columnar.frames import frame_of
from moldau.streams.columnar.keys import group_keys
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.tables import ForeignKeyJoinNode, Match, TableJoinNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.joins.pairs import outcomes
from moldau.streams.operators.joins.stored_values import BATCH_ROWS, JoinOutput, change_frame, latest_values, signs
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.table_queries import StoredTable

_encode, _decode = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder().decode
_INSERT, _UPDATE_BEFORE, _DELETE = map(int, (ChangeKind.INSERT, ChangeKind.UPDATE_BEFORE, ChangeKind.DELETE))
_WAITING = 4  # the length of an entry that waits for a match

Row = bytes | None
Update = tuple[bytes, Row, Row, Row, Row]  # a key, its old left and right rows, and its new left and right rows


class TableJoin(StoredTable):
    """Stores the left and the right row of each key, and emits the changes of the joined rows."""

    def __init__(self, node: TableJoinNode, context: OperatorContext) -> None:
        super().__init__(context)
        self._store = context.store
        self._optional = node.optional
        self._output = JoinOutput(context, node.sides, node.combine)
        self._new: tuple[dict[bytes, Row], ...] = ({}, {})

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._new[sender.input].update(latest_values(frame))

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered changes of both sides, and emit the joined rows that changed."""
        updates = self._apply()
        for start in range(0, len(updates), BATCH_ROWS):
            if changes := self._changes(updates[start : start + BATCH_ROWS]):
                self._output.emit(change_frame(changes[::4], changes[1::4], now_ms), changes[2::4], changes[3::4])
        return TimeProgress(idle=True)

    def _apply(self) -> list[Update]:
        """Store the buffered changes, and return the old and new rows of their keys."""
        (lefts, rights), self._new = self._new, ({}, {})
        keys, updates, entries = list(lefts | rights), [], []
        for key, stored in zip(keys, self._store.get_many(keys), strict=True):
            left, right = _decode(stored) if stored else (None, None)
            new = lefts.get(key, left), rights.get(key, right)
            entries.append(None if new == (None, None) else _encode(new))
            updates.append((key, left, right, *new))
        self._store.put_many(keys, entries)
        return updates

    def _changes(self, updates: Iterable[Update]) -> list[Any]:
        """Return the records to emit as one flat list. Each has a key, a `ChangeKind`, a left row and a right row."""
        no_left, no_right = self._optional
        is_result = ((True, no_right), (no_left, False))  # by whether the left and the right row are missing
        changes: list[Any] = []
        for key, old_left, old_right, left, right in updates:
            if left != old_left or right != old_right:
                has_new = is_result[left is None][right is None]
                if is_result[old_left is None][old_right is None]:
                    changes += key, _UPDATE_BEFORE if has_new else _DELETE, old_left, old_right
                if has_new:
                    changes += key, _INSERT, left, right
        return changes

    def rows(self, window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        return ((key, row) for key, row in super().rows(window, start, stop) if row is not None)

    def _row(self, stored: bytes) -> Any:
        entry = _decode(stored)
        left, right = entry[-1] if len(entry) == _WAITING else entry[:2]
        (row,) = self._output.combined([left], [right]) if self._changes([(b"", None, None, left, right)]) else [None]
        return None if isinstance(row, TypeError) else row


class ForeignKeyJoin(TableJoin):
    """The second half of a join by foreign key: it stores each left row with the right row that it refers to.

    `MatchFinder` sends the right rows, which are called matches and may arrive in any order. After its foreign key
    changes, a left row keeps its previous result until the new match arrives.
    """

    def __init__(self, node: ForeignKeyJoinNode, context: OperatorContext) -> None:
        super().__init__(node, context)
        self._left = node.sides[LEFT]
        self._on = ColumnReader({f"\0by_{at}": expr for at, expr in enumerate(node.on)}, self._left.schema)
        self._fields = list(dict.fromkeys(name for expr in node.on for name in fields_of(expr)))
        self._foreign_keys: dict[bytes, Row] = {}
        self._matches: dict[bytes, list[tuple[Match, int]]] = {}

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer changed left rows with their foreign keys, or the right rows that they refer to."""
        if sender.input == RIGHT:
            matches = zip(self._context.values(RIGHT, frame), signs(frame), strict=True)
            for key, match in zip(frame[GROUP_KEY].to_list(), matches, strict=True):
                self._matches.setdefault(key, []).append(match)
            return
        super().add(sender, frame)
        batch = numbered_batch(frame, self._left, self._output.sides[LEFT].lazy(frame[VALUE].to_list()))
        keys = outcomes(lambda part: self._keys_of(batch.having(batch.frame[part])), frame.height)
        # A foreign key that cannot be computed is null. The step before `MatchFinder` has already reported the error.
        valid = [key if isinstance(key, bytes) else None for key in keys]
        self._foreign_keys.update(zip(frame[GROUP_KEY].to_list(), valid, strict=True))

    def _keys_of(self, batch: ColumnBatch) -> list[Row]:
        return group_keys(frame_of(self._on(batch.with_fields(self._fields)))).to_list()

    def _apply(self) -> list[Update]:
        lefts, foreign_keys, arrived = self._new[LEFT], self._foreign_keys, self._matches
        self._new, self._foreign_keys, self._matches = ({}, {}), {}, {}
        keys, updates, entries = dict.fromkeys(chain(lefts, arrived)), [], list[Row]()
        for key, stored in zip(keys, self._store.get_many(keys), strict=True):
            entry: Any = _decode(stored) if stored else (None, None, None)
            if len(entry) == _WAITING:
                left, foreign_key, matches, (old_left, old_right) = entry
            else:
                old_left, old_right, foreign_key = entry
                left, matches = old_left, {} if foreign_key is None else {foreign_key: old_right}
            if key in lefts:
                left = lefts[key]
                foreign_key = None if left is None else foreign_keys[key]
            for match, sign in arrived.get(key, ()):
                if sign > 0:
                    matches[match.foreign_key] = match.row
                else:
                    matches.pop(match.foreign_key, None)
            if foreign_key is not None and foreign_key not in matches:
                entries.append(_encode((left, foreign_key, matches, (old_left, old_right))))
                continue
            right = matches.get(foreign_key)
            updates.append((key, old_left, old_right, left, right))
            if len(matches) > (foreign_key is not None):
                entries.append(_encode((left, foreign_key, matches, (left, right))))
            else:
                entries.append(None if left is None else _encode((left, right, foreign_key)))
        self._store.put_many(keys, entries)
        return updates
