"""Finds the removed rows in a change data capture topic.

A row can be removed by a delete, a truncate or a new snapshot.

`latest()` needs this because such rows may have no tombstone.

The module also warns of incomplete rows, such as a row whose last update omitted a large value. To get complete rows,
the user must declare the table with CREATE TABLE.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import compress
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from moldau.serialization.changes.events import ChangeEvent, ChangeEventReader, RowHeaders, is_omitted
from moldau.serialization.changes.payloads import UNREADABLE, json_payload
from moldau.serialization.changes.snapshot_marks import (
    RENAMES_HEADER,
    SNAPSHOT_HEADER,
    SnapshotMark,
    SnapshotState,
    find_mark,
)
from moldau.serialization.changes.wrappers import is_envelope
from moldau.serialization.schemas import exact_json
from moldau.sql.filters import Mask
from moldau.sql.topics.table import TopicBatch

# A quick test for values that may be change events. A flattened event may be recognizable only by Debezium's
# placeholder for an unavailable value. So the pattern also matches that placeholder, in plain or encoded form.
_MAY_BE_CHANGE = r'^[^{]|"(op|__op|__deleted)"|__debezium_unavailable|X19kZWJleml1bV91|5f5f646562657a69|95, ?95, ?100'
_FINISHED = (SnapshotState.LAST, SnapshotState.READ, SnapshotState.TRUNCATED)


class CapturedDeletes:
    """Decides which rows in a change data capture topic no longer exist in the source table.

    Pass the whole topic to the `note_*` methods before calling `are_gone`.
    """

    def __init__(self) -> None:
        self._events = ChangeEventReader(json_payload, {}, has_all_columns=False, is_table=False)
        self._no_headers = RowHeaders(())
        self._truncates: dict[str, tuple[int, int]] = {}  # the sort key of the last truncate, by table
        self._snapshot_ms = 0  # the id of the last finished snapshot; an id is the snapshot's start time
        self._follows_snapshots = True
        # The header that lists column renames. Each such header repeats all earlier renames, so the longest is kept.
        self._renames = b""

    def note_truncates(self, keyless: TopicBatch) -> int:
        """Remember the truncate events among these records, and return their number."""
        truncates = [event for _, event in self._changes(_candidates(keyless)) if event.is_truncate]
        for event in truncates:
            self._truncates[event.table] = max(event.order or (0, 0), self._truncates.get(event.table, (0, 0)))
        return len(truncates)

    def note_snapshots(self, batch: TopicBatch) -> None:
        """Remember the latest finished snapshot, and whether older rows may be treated as deleted."""
        for mark in filter(None, _marks(batch)):
            self._follows_snapshots &= not mark.routed and mark.state != SnapshotState.KEPT
            if mark.state in _FINISHED:
                self._snapshot_ms = max(self._snapshot_ms, mark.id)

    def note_renames(self, batch: TopicBatch) -> None:
        """Remember the most complete list of column renames in the records' headers."""
        if batch.may_have_header(RENAMES_HEADER):
            self._renames = max(self._renames, *_renames(batch), key=len)

    def are_gone(self, batch: TopicBatch) -> Mask:
        """Return a mask of the records whose rows no longer exist. Warn if remaining rows are incomplete."""
        are_gone = self._are_missing_from_snapshot(batch)
        values = _candidates(batch)
        for index, event in self._changes(values):
            is_truncated = event.order is not None and event.order < self._truncates.get(event.table, (0, 0))
            are_gone[index] |= event.row is None or is_truncated
        if any(_has_omitted(value) for index, value in values.items() if not are_gone[index]):
            _warn(batch, "have a placeholder instead of a large value, because their last update omitted it")
        if self._renames and set(compress(_renames(batch), ~are_gone)) - {self._renames}:
            _warn(batch, "were written before a column was renamed or dropped, and have the old columns")
        return are_gone

    def _are_missing_from_snapshot(self, batch: TopicBatch) -> Mask:
        """Return a mask of the rows that count as deleted because the table's last snapshot did not contain them."""
        if self._snapshot_ms:
            times = zip(_marks(batch), batch.records.timestamps.tolist(), strict=True)
            are_older = np.array([(mark.id if mark else time) < self._snapshot_ms for mark, time in times])
            if self._follows_snapshots:
                return are_older
            if are_older.any():
                batch.reader.run.warn(
                    f"{batch.reader.log.name}: rows from before the last snapshot are kept, "
                    "because a connector's transform reroutes records or drops delete events"
                )
        return np.zeros(len(batch), np.bool_)

    def _changes(self, values: dict[int, Any]) -> Iterator[tuple[int, ChangeEvent]]:
        """Yield each change event with its index."""
        for index, value in values.items():
            if is_envelope(value) or (type(value) is dict and ("__deleted" in value or "__op" in value)):
                with suppress(*UNREADABLE):
                    yield index, self._events.event(exact_json.dumps(value), self._no_headers, 0)


def _candidates(batch: TopicBatch) -> dict[int, Any]:
    """Return the decoded values that may be change events, by index."""
    values = batch.records.values
    decode = batch.reader.decoder.value
    matches = pc.match_substring_regex(pa.array(values, pa.large_binary()), _MAY_BE_CHANGE)
    return {index: decode(values[index], batch.headers[index]) for index in pc.indices_nonzero(matches).to_pylist()}


def _has_omitted(value: Any) -> bool:
    """Return whether a change event has a placeholder instead of a column's value."""
    row = value.get("after") if is_envelope(value) else value
    return type(row) is dict and any(map(is_omitted, row.values()))


def _renames(batch: TopicBatch) -> list[bytes]:
    return [dict(headers).get(RENAMES_HEADER) or b"" for headers in batch.headers]


def _warn(batch: TopicBatch, problem: str) -> None:
    topic = batch.reader.log.name
    batch.reader.run.warn(
        f"latest('{topic}'): some rows {problem}; for complete rows, declare the table in moldau sql: "
        f"CREATE TABLE t (COLUMNS, PRIMARY KEY (...)) WITH (topic = '{topic}', changes = 'debezium')"
    )


def _marks(batch: TopicBatch) -> list[SnapshotMark | None]:
    """Return each record's parsed snapshot header, or None. Ignore headers that were copied from other topics."""
    if not batch.may_have_header(SNAPSHOT_HEADER):
        return [None] * len(batch)
    return [mark if mark and mark.topic == batch.reader.log.name else None for mark in map(find_mark, batch.headers)]
