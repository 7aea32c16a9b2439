"""The operator that turns results and their retractions into a table.

    Key            Value
    "r" + key      the values that have this key, oldest first, as a msgpack array; the last one is the row
    "n" + digest   without keys: the number of rows with this content, in msgpack

A key can briefly have several values. The retraction of the old value may come from another partition, and so arrive
after the new value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Any

import polars as pl
from msgspec.msgpack import decode, encode

from moldau.streams.columnar.batch import CHANGE, TIME, ChangeKind
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import cells
from moldau.streams.dsl.materialized import MaterializedNode
from moldau.streams.execution.changes import RowChanges
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext
from moldau.streams.execution.step_kind import Combination, Traces, Traits, table_traits
from moldau.streams.execution.table_queries import StoredTable
from moldau.streams.state.time_progress import TimeProgress

_ROW = b"r"
_COUNT = b"n"
_DIGEST_DIGITS = 32

_Change = tuple[bytes, int, int]  # a value, its `ChangeKind`, and its time


def content_digest(content: bytes) -> bytes:
    return sha256(content).hexdigest()[:_DIGEST_DIGITS].encode()


def _digest_of(key: bytes) -> bytes:
    """Return the digest with which a `numbered_key` starts."""
    return key.partition(b"-")[0]


def numbered_key(digest: bytes, number: int) -> bytes:
    """Return a generated key for one of several identical rows. `digest` is their hash, and `number` counts from 1."""
    return b"%s-%d" % (digest, number)


class MaterializedRows(StoredTable):
    """Applies results and retractions to a stored table, and emits the changes of its rows."""

    @staticmethod
    def traits(node: MaterializedNode) -> Traits:
        if node.is_keyed:
            return table_traits(Combination(lambda key: key[1:]), traces=Traces.BY_KEY)
        combination = Combination(lambda key: _digest_of(key[1:]))
        return table_traits(combination, traces=Traces.BY_KEY, input_key=content_digest, result_key=_digest_of)

    def __init__(self, node: MaterializedNode, context: OperatorContext) -> None:
        """Set up the operator that applies results and their retractions to a stored table."""
        super().__init__(context, _ROW)
        self._is_keyed = node.is_keyed
        self._rows = EncodedRows(node.name, context.plan.inputs[0].step.value)
        self._results = RowChanges(context)
        self._changes: dict[bytes, list[_Change]] = {}

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer inserts and retractions by key, to apply them to the table at the next commit."""
        changes = zip(frame[VALUE].to_list(), cells(frame, CHANGE, 1), frame[TIME].to_list(), strict=True)
        for key, change in zip(frame[GROUP_KEY].to_list(), changes, strict=True):
            self._changes.setdefault(key, []).append(change)

    def advance(self, progress: InputProgress, _now_ms: int) -> TimeProgress:
        """Apply the buffered inserts and retractions to the store, and emit the rows that changed."""
        by_key = self._changes if self._is_keyed else dict(self._numbered())
        self._changes = {}
        store = self._context.store
        written = {}
        changed = []
        for (key, changes), stored in zip(by_key.items(), store.get_many(by_key, _ROW), strict=True):
            before = [] if stored is None else decode(stored)
            if (after := _applied(before, changes)) != before:
                written[key] = encode(after) if after else None
                old = before[-1] if before else None
                new = after[-1] if after else None
                if old != new:
                    changed.append((key, changes[-1][2], old, new, None))
        store.put_many(written, list(written.values()), _ROW)
        self._results.emit_encoded(changed, self._rows)
        return progress.combined

    def _numbered(self) -> Iterator[tuple[bytes, list[_Change]]]:
        """Yield generated keys and changes for rows that have no key.

        Equal rows are numbered. A retraction removes the row with the highest number.
        """
        store = self._context.store
        for content, changes in self._changes.items():
            if not (added := sum(1 if kind > 0 else -1 for _, kind, _ in changes)):
                continue
            digest = content_digest(content)
            value, _, time = changes[-1]
            before = decode(store.get(_COUNT + digest) or encode(0))
            after = before + added
            store.put_or_delete(_COUNT + digest, encode(after) if after else None)
            for number in range(max(0, min(before, after)), max(before, after)):
                yield (
                    numbered_key(digest, number + 1),
                    [(value, ChangeKind.INSERT if added > 0 else ChangeKind.DELETE, time)],
                )

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        return self._rows.decode([decode(entry)[-1] for entry in stored])


def _applied(before: Sequence[bytes], changes: Sequence[_Change]) -> list[bytes]:
    """Return a key's values after applying inserts and retractions.

    If a retraction matches no stored value, the oldest value is removed. Such a mismatch can come from a
    non-deterministic function in an earlier step.
    """
    values = list(before)
    for value, kind, _ in changes:
        if kind > 0:
            values.append(value)
        elif values:
            del values[values.index(value) if value in values else 0]
    return values
