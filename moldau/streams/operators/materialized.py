"""The operator that turns results and their retractions into a table.

    "r" + key       the values that have this key, oldest first, as a msgpack array; the last one is the row
    "n" + digest    without keys: the number of rows with this content, in msgpack

A key can briefly have several values. The retraction of the old value may come from another partition, and so arrive
after the new value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Any

import polars as pl
from msgspec.msgpack import decode, encode

from moldau.streams.columnar.batch import CHANGE, TIME
from moldau.streams.dsl.materialized import MaterializedNode
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.changes import RowChanges
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.table_queries import StoredTable

_ROW, _COUNT = b"r", b"n"
_DIGEST_DIGITS = 32

_Change = tuple[bytes, bool, int]  # a value, whether it is inserted, and its time


def content_digest(content: bytes) -> bytes:
    return sha256(content).hexdigest()[:_DIGEST_DIGITS].encode()


def numbered_key(digest: bytes, number: int) -> bytes:
    """Return a generated key for one of several identical rows. `digest` is their hash, and `number` counts from 1."""
    return b"%s-%d" % (digest, number)


class MaterializedRows(StoredTable):
    """Applies results and retractions to a stored table, and emits the changes of its rows."""

    def __init__(self, node: MaterializedNode, context: OperatorContext) -> None:
        """Set up the operator that applies results and their retractions to a stored table."""
        super().__init__(context, _ROW)
        self._is_keyed = node.is_keyed
        self._results = RowChanges(context)
        self._changes: dict[bytes, list[_Change]] = {}

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer inserts and retractions by key, to apply them to the table at the next commit."""
        is_insert = pl.col(CHANGE) > 0 if CHANGE in frame.columns else pl.lit(value=True)
        for row in frame.select(GROUP_KEY, VALUE, is_insert, TIME).iter_rows():
            self._changes.setdefault(row[0], []).append(row[1:])

    def advance(self, progress: InputProgress, _now_ms: int) -> TimeProgress:
        """Apply the buffered inserts and retractions to the store, and emit the rows that changed."""
        by_key, self._changes = self._changes if self._is_keyed else dict(self._numbered()), {}
        store, changed = self._context.store, []
        for (key, changes), stored in zip(by_key.items(), store.get_many(_ROW + key for key in by_key), strict=True):
            before = [] if stored is None else decode(stored)
            if (after := _applied(before, changes)) != before:
                store.put_or_delete(_ROW + key, encode(after) if after else None)
            if after[-1:] != before[-1:]:
                changed.append((key, changes[-1][2], before[-1:], after[-1:]))
        rows = iter(self._decoded([value for _, _, old, new in changed for value in old + new]))
        for key, time, old, new in changed:
            self._results.add(key, time, next(rows) if old else None, next(rows) if new else None)
        self._results.flush()
        return progress.combined

    def _numbered(self) -> Iterator[tuple[bytes, list[_Change]]]:
        """Yield generated keys and changes for rows that have no key.

        Equal rows are numbered. A retraction removes the row with the highest number.
        """
        store = self._context.store
        for content, changes in self._changes.items():
            if not (added := sum(1 if is_insert else -1 for _, is_insert, _ in changes)):
                continue
            digest, (value, _, time) = content_digest(content), changes[-1]
            before = decode(store.get(_COUNT + digest) or encode(0))
            after = before + added
            store.put_or_delete(_COUNT + digest, encode(after) if after else None)
            for number in range(max(0, min(before, after)), max(before, after)):
                yield numbered_key(digest, number + 1), [(value, added > 0, time)]

    def _decoded(self, values: Sequence[bytes]) -> list[Any]:
        return self._context.values(0, pl.Series(VALUE, values, pl.Binary).to_frame()) if values else []

    def _row(self, stored: bytes) -> Any:
        return self._decoded(decode(stored)[-1:])[0]


def _applied(before: Sequence[bytes], changes: Sequence[_Change]) -> list[bytes]:
    """Return a key's values after applying inserts and retractions.

    If a retraction matches no stored value, the oldest value is removed. Such a mismatch can come from a
    non-deterministic function in an earlier step.
    """
    values = list(before)
    for value, is_insert, _ in changes:
        if is_insert:
            values.append(value)
        elif values:
            del values[values.index(value) if value in values else 0]
    return values
