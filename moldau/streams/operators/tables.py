"""The operators of tables: the latest value of each key, and joins by key and by foreign key.

If a key changes several times in one commit, only the last change is applied. Nothing is emitted for a row that stays
the same. Values are stored as `ValueSerde` writes them.

    TableJoin           key                             msgpack [left value, right value]
    MatchFinder         "r" + key                       the right value
                        "l" + key_prefix(key) + left    empty: the left row `left` refers to the right row `key`
    ForeignKeyJoin      key                             a `ForeignKeyRow`, in msgpack
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.summaries import stored_values
from moldau.streams.columnar.batch import CHANGE, KEY, evaluated, numbered_batch
from moldau.streams.columnar.keys import group_keys
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.tables import ForeignKeyJoinNode, Match, MatchNode, TableJoinNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.changes import RowChanges
from moldau.streams.operators.joins.pairs import outcomes
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.table_queries import StoredTable
from moldau.streams.state.formats.metadata_format import plain_value
from moldau.streams.state.keyed_store import key_prefix, prefix_end

_RIGHT, _REFERRER = b"r", b"l"

Pair = tuple[bytes | None, bytes | None]


class ForeignKeyRow(msgspec.Struct, array_like=True):
    """The state of one left row in a foreign key join.

    `matches` maps foreign keys to right rows. After the foreign key changes, it may briefly hold both the old and the
    new key. `result` is the (left, right) pair that was emitted last.
    """

    left: bytes | None = None
    foreign_key: bytes | None = None
    matches: dict[bytes, bytes | None] = {}
    result: Pair = (None, None)


_encode = msgspec.msgpack.encode
_decode_pair = msgspec.msgpack.Decoder(Pair).decode
_decode_row = msgspec.msgpack.Decoder(ForeignKeyRow).decode


def _is_insert(frame: pl.DataFrame) -> Iterator[bool]:
    return iter((frame[CHANGE] > 0).to_list()) if CHANGE in frame.columns else repeat(True, frame.height)


def _latest(frame: pl.DataFrame) -> dict[bytes, bytes | None]:
    """Return the last value of each key in `frame`, which is None after a retraction."""
    rows = zip(frame[GROUP_KEY].to_list(), frame[VALUE].to_list(), _is_insert(frame), strict=True)
    return {key: value if is_insert else None for key, value, is_insert in rows}


class _StoredValues:
    def __init__(self, name: str, value: ValueType) -> None:
        self._name = name
        self._serde = ValueSerde(value)

    def decode(self, values: Sequence[bytes | None]) -> list[Any]:
        with stored_values(self._name):
            rows = iter(self._serde.decode([plain_value(value) for value in values if value is not None]))
        return [None if value is None else next(rows) for value in values]


class _KeyedTable(StoredTable):
    """The base class of tables with one store entry per key. `_row` returns None if an entry has no row."""

    def __init__(self, context: OperatorContext) -> None:
        """Set up a table operator that stores one entry per key and emits the changes of its rows."""
        super().__init__(context)
        self._store = context.store
        self._results = RowChanges(context)

    def rows(self, window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        return ((key, row) for key, row in super().rows(window, start, stop) if row is not None)


class _Join(_KeyedTable):
    """The base class of table joins. It turns pairs of stored values into results and emits their changes."""

    def __init__(self, node: TableJoinNode, context: OperatorContext) -> None:
        """Set up a join of two tables, with a decoder for each side's stored rows."""
        super().__init__(context)
        self._node = node
        self._sides = [_StoredValues(node.name, side) for side in node.sides]
        self._no_left, self._no_right = node.optional

    def _shown(self, pair: Pair) -> Pair:
        """Return a (left, right) pair unchanged if the join type includes it, and otherwise (None, None)."""
        is_result = (pair[0] is not None or self._no_left) and (pair[1] is not None or self._no_right)
        return pair if is_result else (None, None)

    def _combined(self, pairs: Sequence[Pair]) -> list[Any]:
        """Decode and combine each pair of values.

        The pair (None, None) gives None. Two values cannot be combined if they have a field with the same name but
        different values. For such a pair, the list holds a TypeError.
        """
        results = []
        for left, right in zip(
            *(side.decode([pair[at] for pair in pairs]) for at, side in enumerate(self._sides)), strict=True
        ):
            try:
                results.append(None if left is None and right is None else self._node.combine(left, right))
            except TypeError as error:
                results.append(error)
        return results

    def _result(self, pair: Pair) -> Any:
        """Return the joined row for a pair of stored values, or None if there is no valid result."""
        (result,) = self._combined([pair])
        return None if isinstance(result, TypeError) else result

    def _emit(self, changes: Sequence[tuple[bytes, Pair, Pair]], now_ms: int) -> TimeProgress:
        """Emit the joined rows that changed, given each key's old and new pair of values."""
        changes = [change for change in changes if change[1] != change[2]]
        olds, news = (
            self._combined([change[1] for change in changes]),
            self._combined([change[2] for change in changes]),
        )
        for (key, _, pair), old, new in zip(changes, olds, news, strict=True):
            if isinstance(new, TypeError):
                self._context.fail(0, {GROUP_KEY: key, VALUE: pair[0]}, new)
            self._results.add(key, now_ms, *(None if isinstance(row, TypeError) else row for row in (old, new)))
        self._results.flush()
        return TimeProgress(idle=True)


class TableJoin(_Join):
    def __init__(self, node: TableJoinNode, context: OperatorContext) -> None:
        super().__init__(node, context)
        self._new: tuple[dict[bytes, bytes | None], ...] = ({}, {})

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._new[sender.input].update(_latest(frame))

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered changes of both tables, and emit the joined rows that changed."""
        (lefts, rights), self._new = self._new, ({}, {})
        keys, changes = list(lefts | rights), []
        for key, stored in zip(keys, self._store.get_many(keys), strict=True):
            old = (None, None) if stored is None else _decode_pair(stored)
            if (new := (lefts.get(key, old[0]), rights.get(key, old[1]))) != old:
                self._store.put_or_delete(key, None if new == (None, None) else _encode(new))
                changes.append((key, self._shown(old), self._shown(new)))
        return self._emit(changes, now_ms)

    def _row(self, stored: bytes) -> Any:
        return self._result(self._shown(_decode_pair(stored)))


class MatchFinder:
    """The first half of a foreign key join: it sends each right row to the left keys that refer to it.

    The emitted record is called a match. It is emitted when a left row starts to refer to a right row, and whenever
    that right row changes. It is deleted when the reference ends. A new match replaces the earlier match for the same
    left key and foreign key, so no UPDATE_BEFORE is needed.
    """

    def __init__(self, _node: MatchNode, context: OperatorContext) -> None:
        self._store = context.store
        self._results = RowChanges(context)
        self._referrers: dict[tuple[bytes, bytes], bool] = {}
        self._rights: dict[bytes, bytes | None] = {}

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer the input of a foreign key join: changed right rows, or the left rows' references to them."""
        if sender.input:
            self._rights.update(_latest(frame))
            return
        frame = frame.drop_nulls(GROUP_KEY)
        keys = zip(frame[GROUP_KEY].to_list(), frame[KEY].to_list(), strict=True)
        self._referrers.update(zip(keys, _is_insert(frame), strict=True))

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered changes of both tables, and emit the right row for each affected left row."""
        referrers, rights, self._referrers, self._rights = self._referrers, self._rights, {}, {}
        store = self._store
        for key, value in rights.items():
            if store.get(_RIGHT + key) == value:
                continue
            store.put_or_delete(_RIGHT + key, value)
            prefix, match = _REFERRER + key_prefix(key), Match(key, value)
            for entry, _ in store.range(prefix, prefix_end(prefix)):
                self._results.add(entry[len(prefix) :], now_ms, None, match)
        for (key, left), refers in referrers.items():
            entry = _REFERRER + key_prefix(key) + left
            if refers and store.get(entry) is None:
                store.put(entry, b"")
                self._results.add(left, now_ms, None, Match(key, store.get(_RIGHT + key)))
            elif not refers and store.get(entry) is not None:
                store.delete(entry)
                self._results.add(left, now_ms, Match(key, None), None)
        self._results.flush()
        return TimeProgress(idle=True)


class ForeignKeyJoin(_Join):
    """The second half of a foreign key join: it combines each left row with the right row that it refers to.

    `MatchFinder` sends the right rows, which are called matches and may arrive in any order. After its foreign key
    changes, a left row keeps its previous result until the new match arrives.
    """

    def __init__(self, node: ForeignKeyJoinNode, context: OperatorContext) -> None:
        """Set up a foreign-key join. Each left row is combined with the referenced right row."""
        super().__init__(node, context)
        self._on = [to_polars(expr, node.sides[0].schema).alias(str(at)) for at, expr in enumerate(node.on)]
        self._fields = list(dict.fromkeys(name for expr in node.on for name in fields_of(expr)))
        self._lefts: dict[bytes, Pair] = {}  # Buffers the value and the foreign key of each changed left row.
        self._matches: dict[bytes, list[tuple[Match, bool]]] = defaultdict(list)

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer the input of a foreign key join: changed left rows, or the right rows that they refer to."""
        keys, inserts = frame[GROUP_KEY].to_list(), _is_insert(frame)
        if sender.input:
            for key, match, is_insert in zip(keys, self._context.values(1, frame), inserts, strict=True):
                self._matches[key].append((match, is_insert))
            return
        values, rows = frame[VALUE].to_list(), self._context.values(0, frame)
        foreign_keys = outcomes(lambda part: self._foreign_keys(frame[part], rows[part]), frame.height)
        for key, value, outcome, is_insert in zip(keys, values, foreign_keys, inserts, strict=True):
            # Treat a foreign key that cannot be computed as null. The step before `MatchFinder` has already reported
            # the error.
            foreign_key = None if isinstance(outcome, BaseException) else outcome
            self._lefts[key] = (value, foreign_key) if is_insert else (None, None)

    def _foreign_keys(self, frame: pl.DataFrame, rows: list[Any]) -> list[bytes | None]:
        fields = numbered_batch(frame, self._node.sides[0], rows).with_fields(self._fields)
        return group_keys(evaluated(fields, self._on)).to_list()

    def advance(self, _progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered left rows and their matching right rows, and emit the joined rows that changed."""
        lefts, matches, self._lefts, self._matches = self._lefts, self._matches, {}, defaultdict(list)
        keys, changes = list({**lefts, **matches}), []
        for key, stored in zip(keys, self._store.get_many(keys), strict=True):
            row = ForeignKeyRow() if stored is None else _decode_row(stored)
            old = row.result
            row.left, row.foreign_key = lefts.get(key, (row.left, row.foreign_key))
            for match, is_insert in matches.get(key, ()):
                if is_insert:
                    row.matches[match.foreign_key] = match.row
                else:
                    row.matches.pop(match.foreign_key, None)
            if row.foreign_key is None:
                row.result = self._shown((row.left, None))
            elif row.foreign_key in row.matches:
                row.result = self._shown((row.left, row.matches[row.foreign_key]))
            self._store.put_or_delete(key, _encode(row) if row.left is not None or row.matches else None)
            changes.append((key, old, row.result))
        return self._emit(changes, now_ms)

    def _row(self, stored: bytes) -> Any:
        return self._result(_decode_row(stored).result)
