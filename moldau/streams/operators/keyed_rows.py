"""Defines the operators that store re-keyed rows, for a table or for an output topic.

Their stores use the format of `key_claims`. For window results, `time_key(timestamp)` is appended to the stored key. If
the output topic is chosen per record, the topic and TOPIC_END are prepended.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.columnar.batch import CHANGE, HEADERS, ROW_KEY, STREAM_TIME, TIME, ChangeKind
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import cells
from moldau.streams.dsl.consistency import emits_each_record
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.sinks import TOPIC_END, OutputKeysNode
from moldau.streams.execution.changes import RowChanges
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext
from moldau.streams.execution.step_kind import Combination, Traits, table_traits
from moldau.streams.execution.table_queries import StoredTable
from moldau.streams.state.formats.metadata_format import plain_value, with_metadata
from moldau.streams.state.key_claims import VISIBLE, claimed_key, update_claims, visible_value
from moldau.streams.state.keyed_store import time_key
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

logger = logging.getLogger("moldau.streams")

DUPLICATE_KEY = "duplicate-key"


@dataclass(slots=True)
class _KeyUpdate:
    """The changes that one commit makes to a key.

    After re-keying, several rows can have the same key. `claims` maps each such row's original key to its new value, or
    to None if the row no longer has this key.
    """

    key: bytes
    time: int = UNKNOWN
    stream_time: int = UNKNOWN
    headers: bytes | None = None
    claims: dict[bytes, bytes | None] = field(default_factory=dict)
    last_inserted: bytes | None = None  # the original key of the last inserted row; None if it was retracted again
    has_repeats: bool = False  # whether one input row produced this key more than once
    has_outdated: bool = False  # whether a value was inserted and then retracted


class _ClaimedKeys(StoredTable):
    """The base class of operators that track which rows have each key. It buffers updates and serves queries."""

    def __init__(self, context: OperatorContext) -> None:
        super().__init__(context, VISIBLE)
        self._rows = EncodedRows(context.plan.what.name, context.plan.inputs[0].step.value)
        self._updates: dict[bytes, _KeyUpdate] = {}  # by the stored key

    def _collect(self, stored_keys: Sequence[bytes], frame: pl.DataFrame) -> None:
        """Add the inserts and retractions in `frame` to the pending update of each key."""
        columns = [frame[name].to_list() for name in (GROUP_KEY, VALUE, TIME, STREAM_TIME)]
        columns += cells(frame, ROW_KEY, b""), cells(frame, CHANGE, 1), cells(frame, HEADERS, None)
        for stored_key, key, value, time, stream_time, row_key, change, headers in zip(
            stored_keys, *columns, strict=True
        ):
            update = self._updates.get(stored_key) or self._updates.setdefault(stored_key, _KeyUpdate(key))
            update.time, update.stream_time = max(update.time, time), max(update.stream_time, stream_time)
            update.headers = headers
            if change > 0:
                update.has_repeats |= update.claims.get(row_key) is not None
                update.claims[row_key] = value
                update.last_inserted = row_key
            else:
                update.has_outdated |= update.claims.get(row_key) is not None
                update.claims[row_key] = None
                if update.last_inserted == row_key:
                    update.last_inserted = None

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        return self._rows.decode([plain_value(visible_value(entry)) for entry in stored])


class KeyedRows(_ClaimedKeys):
    """Builds a table from re-keyed rows.

    If rows share a key, that is reported but is no error. It can be temporary: a key's new row may arrive before its
    old row is removed.
    """

    @staticmethod
    def traits(node: KeyedRowsNode) -> Traits:
        return Traits() if node.is_windowed else table_traits(Combination(claimed_key))

    def __init__(self, node: KeyedRowsNode, context: OperatorContext) -> None:
        """Set up the operator that builds a table from re-keyed rows."""
        super().__init__(context)
        self._node = node
        self._results = RowChanges(context, ChangeKind.RETRACT if node.is_windowed else ChangeKind.DELETE)
        self._warnings = LogLimiter(logger)

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer row changes by key. In a windowed table, the row's timestamp is part of the key."""
        keys = frame[GROUP_KEY].to_list()
        if self._node.is_windowed:
            keys = [key + time_key(time) for key, time in zip(keys, frame[TIME], strict=True)]
        self._collect(keys, with_metadata(frame, VALUE, self._results.metadata_parts))

    def advance(self, progress: InputProgress, _now_ms: int) -> TimeProgress:
        """Apply the pending updates, emit the changed rows, and report keys that several rows share."""
        updates = self._updates
        self._updates = {}
        store = self._context.store
        changed = []
        shared = []
        for stored_key, update in updates.items():
            final_at = update.stream_time + 1 if self._node.is_windowed else None
            change = update_claims(store, stored_key, update.claims, final_at)
            if change.old != change.new:
                changed.append((update.key, update.time, change.old, change.new, update.headers))
            if update.has_repeats or (change.is_shared and any(row is not None for row in update.claims.values())):
                shared.append(update.key)
        self._results.emit_encoded(changed, self._rows)
        if shared:
            self._report(shared)
        if self._node.is_windowed:
            store.expire(progress.combined.shown)
        return progress.combined

    def _report(self, keys: Sequence[bytes]) -> None:
        """Count the keys that several rows share, and log a warning."""
        self._context.drop(DUPLICATE_KEY, pl.DataFrame({GROUP_KEY: keys}))
        self._warnings.warn(
            "several rows of table %s have the key %.200r, and joins and queries see only one of them. "
            "Choose a unique key, or combine the rows with group_by. Further cases are counted as %s",
            self._node.name,
            keys[0],
            DUPLICATE_KEY,
        )


class OutputKeys(_ClaimedKeys):
    """Keeps an output topic correct when several rows can have the same key.

    Each row's newest value in a commit is passed on. When a row is deleted or gets another key, its old key must be
    updated in the topic. If another row still has the old key, that row is written. Otherwise a tombstone is written.
    """

    @staticmethod
    def traits(node: OutputKeysNode) -> Traits:
        return Traits() if node.is_routed else table_traits(Combination(claimed_key))

    def __init__(self, node: OutputKeysNode, context: OperatorContext) -> None:
        """Set up the operator that keeps an output topic correct when several rows can have the same key."""
        super().__init__(context)
        self._is_routed = node.is_routed
        self._results = RowChanges(context)
        self._writes_outdated = emits_each_record(context.plan.step)
        self._changes: list[pl.DataFrame] = []

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer the new values for the output topic, and track which rows have each output key."""
        self._changes.append(frame)
        if not self._writes_outdated:
            self._context.retract_held(frame)
        frame = frame.drop_nulls(GROUP_KEY) if frame[GROUP_KEY].null_count() else frame
        keys = frame[GROUP_KEY].to_list()
        if self._is_routed:
            keys = [self._topic_prefix(value) + key for key, value in zip(keys, frame[VALUE], strict=True)]
        self._collect(keys, frame)

    def advance(self, progress: InputProgress, _now_ms: int) -> TimeProgress:
        """Emit the new values. For each key that has lost its row, emit a remaining row or a tombstone."""
        changes = self._changes
        self._changes = []
        updates = self._updates
        self._updates = {}
        if not self._writes_outdated and any(update.has_outdated for update in updates.values()):
            changes = self._without_outdated(changes)
        for frame in changes:
            inserts = frame.filter(pl.col(CHANGE) > 0) if CHANGE in frame else frame
            self._context.emit(inserts, inserts[VALUE].to_list())
        for stored_key, update in updates.items():
            remaining = update_claims(self._context.store, stored_key, update.claims).new
            if update.last_inserted is None:
                deleted = self._topic_prefix(stored_key) if remaining is None else None
                self._results.add(update.key, update.time, deleted, remaining, update.headers)
        self._results.flush()
        return progress.combined

    def rows(self, window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        return ((key.removeprefix(self._topic_prefix(key)), row) for key, row in super().rows(window, start, stop))

    def _without_outdated(self, changes: Sequence[pl.DataFrame]) -> list[pl.DataFrame]:
        """Return the changes without the values that a later one of them retracts."""
        retracted = set()
        current = []
        for frame in reversed(changes):
            topics = map(self._topic_prefix, frame[VALUE])
            row_ids = zip(topics, frame[GROUP_KEY], cells(frame, ROW_KEY, b""), strict=False)
            are_current = []
            for row_id, change in reversed(list(zip(row_ids, cells(frame, CHANGE, 1), strict=False))):
                if change < 0 and row_id[1] is not None:  # a record without a key replaces nothing
                    retracted.add(row_id)
                are_current.append(row_id not in retracted)
            current.append(frame.filter(pl.Series(are_current[::-1], dtype=pl.Boolean)))
        return current[::-1]

    def _topic_prefix(self, data: bytes) -> bytes:
        """Return the topic name and separator at the start of `data`. The result is empty for a fixed output topic."""
        return data[: data.index(TOPIC_END) + 1] if self._is_routed else b""
