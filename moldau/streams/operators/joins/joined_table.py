"""The operator that stores the result of a join of two tables, under the key of its rows.

If a key changes several times in one commit, only the last change is applied. Nothing is emitted for a row that stays
the same. An entry is one of these lists, as `columnar.binary.pack` writes them:

    [left, foreign key, right]                                  the usual form: one match, or no foreign key
    [left, foreign key, shown left, shown right, matches...]    while a match is missing, or an outdated one remains

A match is a foreign key followed by its right row. The shown rows are the result that was emitted last. In a join by
key, the foreign key is empty, and the right table's row counts as its match.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, repeat
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec
import numpy as np
import polars as pl

from moldau.streams.columnar.batch import ChangeKind, numbered_batch, signs
from moldau.streams.columnar.binary import (
    Flags,
    are_null,
    binary,
    last_indexes,
    numbered,
    pack,
    spans_of,
    taken,
    unpack_any,
)
from moldau.streams.columnar.column_reader import ColumnReader
from moldau.streams.columnar.frames import constant_column, frame_of, stacked, take_rows
from moldau.streams.columnar.keys import group_keys
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.tables import ForeignKeyJoinNode, Match, TableJoinNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.execution.error_handling import RECORD_ERRORS
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext
from moldau.streams.execution.step_kind import Combination, Traces, Traits, ValueForm, table_traits
from moldau.streams.execution.table_queries import StoredTable
from moldau.streams.operators.joins.joined_entry import USUAL_LENGTH, JoinedEntry, Shown
from moldau.streams.operators.joins.old_state import joined_entry
from moldau.streams.operators.joins.pairs import outcomes
from moldau.streams.operators.joins.stored_values import BATCH_ROWS, JoinOutput, change_frame
from moldau.streams.state.time_progress import TimeProgress

FEW_ROWS = 192  # Fewer changes than this are faster one by one.
_FOREIGN_KEY = "foreign key"
_SIDE = "side"
_IS_NEW = "is new"
_INSERT = int(ChangeKind.INSERT)  # NumPy is slow with enums.
_UPDATE_BEFORE = int(ChangeKind.UPDATE_BEFORE)
_DELETE = int(ChangeKind.DELETE)


class _Entries(NamedTuple):
    """The decoded store entries of a join of two tables.

    `items` holds all encoded rows and foreign keys. The two matrices refer to them by index, with -1 for null.

    `rows` has one column per entry: the left row, its foreign key, and the left and right rows that were last emitted.
    `matches` has one column per result of a foreign-key lookup: the entry's number, the foreign key and the right row.
    """

    items: pl.Series
    rows: Numbers
    matches: Numbers


class _Input(NamedTuple):
    """Changed left rows, or changed matches."""

    keys: pl.Series
    rows: pl.Series
    foreign_keys: pl.Series
    side: int
    is_new: Flags

    def to_frame(self) -> pl.DataFrame:
        columns = [self.keys, self.rows.alias(VALUE), self.foreign_keys.alias(_FOREIGN_KEY)]
        sides = constant_column(_SIDE, self.side, pl.Int64, len(self.keys))
        return frame_of([*columns, sides, pl.Series(_IS_NEW, self.is_new)])

    def to_tuples(self) -> Iterator[tuple[Any, ...]]:
        columns = self.keys.to_list(), self.rows.to_list(), self.foreign_keys.to_list()
        return zip(*columns, repeat(self.side), self.is_new.tolist(), strict=False)


def _entries(stored: ValueSpans) -> _Entries:
    lists = unpack_any(stored, joined_entry)
    starts = lists.lengths.cumsum() - lists.lengths
    owners = lists.owners
    is_usual = lists.lengths == USUAL_LENGTH
    item = np.concatenate([np.where(are_null(lists.items), -1, np.arange(len(owners))), [-1]])
    rows = np.where(lists.lengths, starts + np.where(is_usual, [[0], [1], [0], [2]], [[0], [1], [2], [3]]), -1)
    place = np.arange(len(owners)) - starts[owners]
    (at,) = (
        np.where(is_usual[owners], place == 1, (place > USUAL_LENGTH) & (place % 2 == 0)) & (item[:-1] >= 0)
    ).nonzero()
    return _Entries(lists.items, item[rows], np.array([owners[at], at, item[at + 1]]))


class JoinedTable(StoredTable):
    """Stores each left row with its right row, and emits the changes of the joined rows.

    In a join by foreign key, `MatchFinder` sends the right rows, which may arrive in any order. After its foreign key
    changes, a left row keeps its previous result until the new match arrives.
    """

    @staticmethod
    def traits(node: TableJoinNode) -> Traits:
        return table_traits(
            Combination(bytes),
            has_event_time=False,
            is_packed=True,
            value_form=ValueForm.ANY_JSON,
            joins_record_keys=not isinstance(node, ForeignKeyJoinNode),
            traces=Traces.BY_KEY,
        )

    def __init__(self, node: TableJoinNode, context: OperatorContext) -> None:
        super().__init__(context)
        self._node = node
        self._output = JoinOutput(context, node.combine, node.sides)
        self._on = ColumnReader({f"\0by_{at}": expr for at, expr in enumerate(node.on)}, node.sides[LEFT].schema)
        self._fields = list(dict.fromkeys(name for expr in node.on for name in fields_of(expr)))
        self._new: list[_Input] = []

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer changed left rows or matches, with their foreign keys."""
        if sender.input == LEFT and frame.height >= FEW_ROWS:  # Do not parse the old rows of updates.
            frame = take_rows(frame, last_indexes(frame[GROUP_KEY]))
        rows = frame[VALUE]
        size = frame.height
        if not self._node.on:
            keys = constant_column(name="", value=b"", dtype=pl.Binary, count=size)
        elif sender.input == LEFT:
            keys = self._foreign_keys(frame)
        else:
            items = unpack_any(
                spans_of(rows), lambda text: msgspec.structs.astuple(msgspec.json.decode(text, type=Match))
            ).items
            keys, rows = (taken(items, np.arange(at, 2 * size, 2)) for at in (0, 1))
        self._new.append(_Input(frame[GROUP_KEY], rows, keys, sender.input, signs(frame) > 0))

    def _foreign_keys(self, frame: pl.DataFrame) -> pl.Series:
        """Return each left row's foreign key, or null if computing it fails. An earlier step reports such failures."""
        batch = numbered_batch(frame, self._node.sides[LEFT], self._output.sides[LEFT].lazy(frame[VALUE]))

        def keys(part: slice) -> pl.Series:
            return group_keys(frame_of(self._on(batch.having(batch.frame[part]).with_fields(self._fields))))

        with suppress(*RECORD_ERRORS):
            return group_keys(frame_of(self._on(batch.with_fields(self._fields))))
        # Decode only to raise StateMismatch if a row has the wrong type, because that must stop the program.
        self._output.sides[LEFT].decode(frame[VALUE].to_list())
        results = outcomes(lambda part: keys(part).to_list(), frame.height)
        return binary([key if isinstance(key, bytes) else None for key in results])

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered changes of both sides, and emit the joined rows that changed."""
        new = self._new
        self._new = []
        if new and sum(len(part.is_new) for part in new) < FEW_ROWS:
            self._apply_singly(list(chain.from_iterable(part.to_tuples() for part in new)), now_ms)
        elif new:
            self._apply(stacked([part.to_frame() for part in new]), now_ms)
        return TimeProgress(idle=True)

    def _apply(self, frame: pl.DataFrame, now_ms: int) -> None:
        frame = frame_of([column.rechunk() for column in frame])
        firsts, numbers = numbered(frame[GROUP_KEY])
        for start in range(0, len(firsts), BATCH_ROWS):
            (at,) = ((numbers >= start) & (numbers < start + BATCH_ROWS)).nonzero()
            keys = taken(frame[GROUP_KEY], firsts[start : start + BATCH_ROWS])
            old = _entries(self._context.store.get_column(keys))
            entries, is_usual = self._changed(old, take_rows(frame, at), numbers[at] - start)
            self._save(keys, entries, is_usual)
            self._emit(keys, entries.items, old.rows[2:], entries.rows[2:], now_ms)

    def _apply_singly(self, changes: list[tuple[Any, ...]], now_ms: int) -> None:
        """Do the same as `_apply`, but faster for few rows."""
        keys = list(dict.fromkeys(map(itemgetter(0), changes)))
        entries = dict(zip(keys, map(JoinedEntry, self._context.store.get_many(keys)), strict=True))
        olds = [entry.shown for entry in entries.values()]
        for key, row, foreign_key, side, is_new in changes:
            entry = entries[key]
            if side == LEFT:
                entry.left = row if is_new else None
                entry.foreign_key = None if entry.left is None else foreign_key
            elif is_new:
                entry.matches[foreign_key] = row
            else:
                entry.matches.pop(foreign_key, None)
        self._context.store.put_many(keys, [entry.finish(is_by_key=not self._node.on) for entry in entries.values()])
        self._emit_singly(keys, olds, [entry.shown for entry in entries.values()], now_ms)

    def _emit_singly(self, keys: list[bytes], olds: list[Shown], news: list[Shown], now_ms: int) -> None:
        """Do the same as `_emit` for lists of rows."""
        records = []
        for key, old, new in zip(keys, olds, news, strict=True):
            if old == new:
                continue
            has_new = None not in new or self._is_result(new)
            if None not in old or self._is_result(old):
                records.append((key, _UPDATE_BEFORE if has_new else _DELETE, *old))
            if has_new:
                records.append((key, _INSERT, *new))
        if records:
            changed, kinds, lefts, rights = zip(*records, strict=True)
            self._output.emit(change_frame(binary(changed), np.array(kinds), now_ms), lefts, rights)

    def _is_result(self, shown: Shown) -> bool:
        left, right = shown
        if left is None:
            return right is not None and self._node.optional[LEFT]
        return right is not None or self._node.optional[RIGHT]

    def _changed(self, old: _Entries, changes: pl.DataFrame, owners: Numbers) -> tuple[_Entries, Flags]:
        """Apply changes to the join's stored entries. `owners` has the index of the entry for each change.

        Return the new entries, and a mask of those that can be stored in the short form [left, foreign key, right].
        """
        items = pl.concat([old.items, changes[VALUE], changes[_FOREIGN_KEY]], rechunk=True)
        rows = old.rows.copy()
        is_new = changes[_IS_NEW].to_numpy()
        is_left = changes[_SIDE].to_numpy() == LEFT
        values = np.arange(len(old.items), len(old.items) + len(owners))
        keys = np.where(are_null(changes[_FOREIGN_KEY]), -1, values + len(owners))
        values[~is_new | are_null(changes[VALUE])] = -1
        at = is_left.nonzero()[0][last_indexes(owners[is_left])]
        rows[:2, owners[at]] = values[at], np.where(values[at] < 0, -1, keys[at])
        if not self._node.on:
            rows[1] = keys[0]
        matches = np.concatenate([old.matches, np.array([owners, keys, values])[:, ~is_left]], axis=1)
        at = last_indexes(matches[0], taken(items, matches[1]))
        matches = matches[:, at[np.concatenate([np.ones(old.matches.shape[1], np.bool_), is_new[~is_left]])[at]]]
        is_current = _are_equal(items, matches[1], rows[1, matches[0]])
        is_known = (rows[1] < 0) | (not self._node.on)
        rights = np.full(rows.shape[1], -1)
        is_known[matches[0, is_current]], rights[matches[0, is_current]] = True, matches[2, is_current]
        rows[2:] = np.where(is_known, [rows[0], rights], rows[2:])
        is_usual = is_known & (np.bincount(matches[0, ~is_current], minlength=len(rights)) == 0)
        return _Entries(items, rows, matches), is_usual

    def _save(self, keys: pl.Series, entries: _Entries, is_usual: Flags) -> None:
        """Store the entries, and delete those that have no row."""
        items, rows, matches = entries
        exists = ~is_usual | (rows[2:] >= 0).any(axis=0)
        matches = matches[:, ~is_usual[matches[0]]]
        is_stored = np.array([exists, exists, ~is_usual, exists]).T
        owners = np.concatenate([is_stored.nonzero()[0], matches[0].repeat(2)])
        at = np.concatenate([rows.T[is_stored], matches[1:].T.ravel()])[owners.argsort(kind="stable")]
        self._context.store.put_column(keys, pack(np.bincount(owners, minlength=len(keys)), taken(items, at)))

    def _emit(self, keys: pl.Series, items: pl.Series, old: Numbers, new: Numbers, now_ms: int) -> None:
        """Emit the old and the new result of each key whose shown rows have changed."""
        is_same = _are_equal(items, old.ravel(), new.ravel()).reshape(2, -1).all(axis=0)
        has_new = self._are_results(new)
        at, is_new = (np.array([self._are_results(old), has_new]) & ~is_same).T.nonzero()
        if len(at):
            removals = np.where(has_new[at], ChangeKind.UPDATE_BEFORE, ChangeKind.DELETE)
            frame = change_frame(taken(keys, at), np.where(is_new, ChangeKind.INSERT, removals), now_ms)
            self._output.emit(frame, *(taken(items, side) for side in np.where(is_new, new[:, at], old[:, at])))

    def _are_results(self, shown: Numbers) -> Flags:
        """Return for each pair of a left and a right row whether this kind of join includes it."""
        has_left, has_right = shown >= 0
        no_left, no_right = self._node.optional
        return np.asarray(np.where(has_left, has_right | no_right, has_right & no_left))

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        items, rows, _ = _entries(spans_of(binary(stored)))
        values = self._output.combined(taken(items, rows[2]), taken(items, rows[3]))
        pairs = zip(values, self._are_results(rows[2:]), strict=True)
        return [value if is_result and not isinstance(value, TypeError) else None for value, is_result in pairs]


def _are_equal(items: pl.Series, ours: Numbers, theirs: Numbers) -> Flags:
    """Compare the items at two arrays of indexes, where -1 stands for null."""
    is_equal: Flags = ours == theirs
    (at,) = (~is_equal & (ours >= 0) & (theirs >= 0)).nonzero()
    if len(at):
        is_equal[at] = (taken(items, ours[at]) == taken(items, theirs[at])).to_numpy()
    return is_equal
