"""Reads a topic as a table with history: each record becomes a version of its key's row, valid for a time span.

The versions are the same as a direct lookup in the topic would see. A `RowHistory` stores them.
"""

from __future__ import annotations

from typing import Any

import polars as pl

from moldau.streams.columnar.batch import CHANGE, TIME, ChangeKind
from moldau.streams.columnar.computed_field import ComputedField
from moldau.streams.columnar.frames import cells
from moldau.streams.dsl.row_versions import MICROS_PER_MS, Backdating, TopicVersionsNode
from moldau.streams.dsl.values.timestamps import TimestampSource, event_microseconds, event_times
from moldau.streams.execution.operator import GROUP_KEY, VALUE, OperatorContext
from moldau.streams.execution.step_kind import Traits
from moldau.streams.operators.versions.spans import ACTUAL, BACKDATED, VersionsOperator, decoded
from moldau.streams.state.replaced_rows import Version
from moldau.streams.state.row_timelines import BEGINNING, FOREVER, RowTimelines, differences

# These optional columns mark a row that already existed before its record was written. If it is the first row of its
# key, it is valid from the beginning of time.
SNAPSHOT = "\0snapshot"  # The row comes from a database snapshot.
STORED = "\0stored"  # The row was in the table before this operator was added. Ignored if its key has a history.

_LAST_TIME = 1 << 61


class TopicVersions(VersionsOperator):
    @staticmethod
    def traits(node: TopicVersionsNode) -> Traits:
        return Traits(is_relayed=node.is_relayed)

    def __init__(self, node: TopicVersionsNode, context: OperatorContext) -> None:
        """Set up the operator that reads a topic as a table with history: each record is a version of a row."""
        super().__init__(node, context)
        self._rows = RowTimelines(context.store, is_backdated=node.backdating is not Backdating.NONE)
        self._history = self._rows.history
        self._backdating = node.backdating
        self._timestamp = node.timestamp
        self._times = None if node.timestamp is None else event_times(node.timestamp, context.plan.step.value)
        put = self._history.put if node.is_relayed else self._history.put_as_newest
        self._put = put if node.timestamp is None else self._history.put_in_log_order

    def _take(self, frame: pl.DataFrame) -> None:
        """Determine the time of each record, and add it as a version of its key's row."""
        if CHANGE in frame.columns:
            frame = frame.filter(pl.col(CHANGE) != ChangeKind.UPDATE_BEFORE)
            frame = frame.with_columns(pl.when(pl.col(CHANGE) > 0).then(pl.col(VALUE)))
        values = [None if value is None else ACTUAL + value for value in frame[VALUE].to_list()]
        times = frame[TIME].to_list()
        has_own_times = self._options.is_exact or self._times is not None
        if self._options.is_exact:
            times = self._exact_times(decoded(self._context, 0, values), times)
        elif has_own_times:
            times = list(map(self._row_time, decoded(self._context, 0, values), times))
        by_key: dict[bytes, list[Version]] = {}
        origins = zip(cells(frame, STORED, False), cells(frame, SNAPSHOT, False), strict=True)
        for key, time, value, (is_stored, is_snapshot) in zip(frame[GROUP_KEY], times, values, origins, strict=True):
            if time is None:
                continue
            if (is_stored or is_snapshot) and key not in by_key and self._history.latest_time(key) is None:
                by_key[key] = [(time if has_own_times else BEGINNING, value)]
            elif not is_stored:
                by_key.setdefault(key, []).append((time, value))
        for key, versions in by_key.items():
            self._update(key, versions)

    def _row_time(self, row: Any, timestamp: int) -> int:
        """Return a row's own event time in ms, or the record's `timestamp` if the row has no valid time."""
        assert self._times is not None
        try:
            (time,) = (None,) if row is None else self._times([row])
        except ValueError:
            return timestamp
        return time if type(time) is int and 0 <= time <= _LAST_TIME else timestamp

    def _exact_times(self, rows: list[Any], timestamps: list[int]) -> list[int | None]:
        """Return the event time of each row in microseconds. A computed time is evaluated for all rows at once."""
        pairs = zip(rows, timestamps, strict=True)
        if not isinstance(self._timestamp, ComputedField):
            return [self._exact_time(self._timestamp, *pair) for pair in pairs]
        times = iter(self._timestamp.of_rows([row for row in rows if row is not None]))
        return [self._exact_time(lambda _: next(times), *pair) for pair in pairs]

    def _exact_time(self, source: TimestampSource | None, row: Any, timestamp: int) -> int | None:
        """Return a row's event time in microseconds, or None if its time field is null or cannot be read."""
        time: int | None = timestamp * MICROS_PER_MS
        if row is not None and source is not None:
            time = event_microseconds(source, self._context.plan.step.value, row)
        return None if time is None else min(max(time, BEGINNING), _LAST_TIME)

    def _update(self, key: bytes, versions: list[Version]) -> None:
        """Add versions to a key's history, and emit the time spans in which its row has changed."""
        before = min(time for time, _ in versions) - 1
        old = self._timeline(key, before)
        for time, value in versions:
            self._put(key, time, value)
        time, value = versions[0]
        if not old and len(versions) == 1 and value is not None and self._backdating is Backdating.PLAIN:
            self._results.add(key, BEGINNING, FOREVER, None, value)  # This is a fast path for a new key.
            return
        for change in differences(old, self._timeline(key, before)):
            self._results.add(key, *change)

    def _timeline(self, key: bytes, time: int) -> list[Version]:
        """Return the part of a key's history that new versions after `time` can change.

        With backdating, a key's oldest row also applies to all earlier times. The result may then start with an extra
        version that covers these times.
        """
        versions = self._history.versions_from(key, time)
        if self._backdating is Backdating.NONE or not versions:
            return versions
        first_time, oldest = versions[0]
        if first_time <= time and oldest is not None:
            return versions
        if oldest is None:
            first_time = next(self._history.versions(key))[0]
            oldest = next((value for _, value in self._history.versions(key) if value is not None), None)
            versions = [(first_time, None), *versions[1:]]
        if oldest is not None and self._backdating is Backdating.MARKED:
            oldest = BACKDATED + oldest[1:]
        return [(BEGINNING, oldest), *(versions[1:] if versions[0][1] == oldest else versions)]
