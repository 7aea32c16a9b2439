"""The operator for lookups with `as_of`. Each record is joined with the row that was valid at its `as_of` time.

Row versions are stored with times in microseconds. An integer `as_of` time is in milliseconds, and stands for the end
of that millisecond.

A table row is counted as `late` if it arrives after a lookup that should have found it. The result of that lookup is
not corrected. A stream record is dropped as `expired` if the row version that it needs may already have been pruned.

The store has these keys, in addition to those of `TableLookupOperator`:

    Key         Value
    "u" + key   the highest `as_of` time of the key's lookups; it is pruned together with old row versions
    "U"         the latest lookup time that has expired
"""

from __future__ import annotations

from collections import deque
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.batch import STREAM_TIME, TIME, evaluated, numbered_batch
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.row_versions import MICROS_PER_MS
from moldau.streams.dsl.table_lookups import ExactLookupNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.execution.error_handling import EXPIRED, LATE, reported_row
from moldau.streams.execution.operator import GROUP_KEY, InputProgress, OperatorContext
from moldau.streams.execution.source_offsets import Offsets, has_reached
from moldau.streams.operators.joins.pairs import outcomes
from moldau.streams.operators.joins.table_lookup import TableLookupOperator
from moldau.streams.state.keyed_store import key_time, time_key
from moldau.streams.state.row_timelines import BEGINNING, FOREVER, RowTimelines
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

_USED = b"u"
_FORGOTTEN = b"U"
_LAST_MS = FOREVER // MICROS_PER_MS - 1


class ExactLookup(TableLookupOperator):
    """Joins each stream record with the table row that was valid at the record's `as_of` time."""

    _ticks_per_ms = MICROS_PER_MS

    def __init__(self, node: ExactLookupNode, context: OperatorContext) -> None:
        """Set up a join of each stream record with the table row that was valid at the record's `as_of` time."""
        super().__init__(node, context)
        self._store = context.store
        self._grace_ms = node.grace_ms
        self._left = context.plan.inputs[LEFT].step.value
        self._as_of = to_polars(node.as_of, self._left.schema)
        self._fields = dict.fromkeys(fields_of(node.as_of))
        self._forgotten = self._store.get(_FORGOTTEN) or time_key(UNKNOWN)
        # When the stream's time advances, the new time is queued here with the current end offsets of the table's
        # topics. Once the table has been read to these offsets, that time is moved to `_reached`.
        self._reported: deque[tuple[Offsets, TimeProgress]] = deque()
        self._reached = TimeProgress()

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Join the pending records with the table, expire old state, and return the output's time progress."""
        if self._grace_ms and (ends := self._context.source_ends):
            self._reported.append((dict(ends), progress.inputs[LEFT]))
            offsets = self._context.input_offsets.of_input(RIGHT)
            while self._reported and has_reached(offsets, self._reported[0][0], self._table.table_topics):
                _, self._reached = self._reported.popleft()
        time = super().advance(progress, now_ms)
        if expired := self._store.expire(max(time.closing - self._node.history_ms, UNKNOWN)):
            self._forgotten = max(self._forgotten, *(used for _, used in expired))
            self._store.put(_FORGOTTEN, self._forgotten)
        return time

    def _has_passed(self, table: TimeProgress, offsets: Offsets, frame: pl.DataFrame) -> npt.NDArray[np.bool_]:
        """Return a mask of the records that are ready to be joined.

        If a grace period is set, a record is not ready until its grace period has passed.
        """
        has_passed = super()._has_passed(table, offsets, frame)
        if self._grace_ms:
            times = np.minimum(frame[TIME].to_numpy(), frame[STREAM_TIME].to_numpy())
            has_passed &= times + self._grace_ms < self._reached.closing
        return has_passed

    def _assign(self, timelines: RowTimelines, frame: pl.DataFrame) -> None:
        """Store row versions. Count a version as late if an earlier lookup should already have seen it."""
        super()._assign(timelines, frame)
        versions = frame.unique([GROUP_KEY, TIME], maintain_order=True)
        used = self._store.get_many([_USED + key for key in versions[GROUP_KEY]])
        is_late = [time <= key_time(last or self._forgotten) for time, last in zip(versions[TIME], used, strict=True)]
        if any(is_late):
            self._context.drop(LATE, versions.filter(pl.Series(is_late)))

    def _join(self, frame: pl.DataFrame) -> None:
        """Look up each record's row at its `as_of` time, and emit the results. Drop records that are too old."""
        values = self._context.values(LEFT, frame)
        times = outcomes(lambda part: self._microseconds(frame[part], values[part]), frame.height)
        keys = frame[GROUP_KEY].to_list()
        expired = []
        kept: dict[int, int] = {}
        for index, (key, time) in enumerate(zip(keys, times, strict=True)):
            if isinstance(time, BaseException):
                self._context.fail(LEFT, reported_row(frame, index), time)  # type: ignore[arg-type]
            elif key is None or time is None or time < BEGINNING:
                keys[index] = None
                kept[index] = BEGINNING
            elif time < self._rows.pruned_until and not self._outlasts_pruning(key, time):
                expired.append(index)
            else:
                kept[index] = time
        if expired:
            self._context.drop(EXPIRED, frame[expired])
        if kept:
            keys = [keys[index] for index in kept]
            kept_times = list(kept.values())
            self._note_lookups(keys, kept_times)
            self._emit(frame[list(kept)], self._look_up(keys, kept_times))

    def _microseconds(self, frame: pl.DataFrame, values: list[Any]) -> list[int | None]:
        """Return each record's `as_of` time in microseconds. An integer means the end of that millisecond."""
        batch = numbered_batch(frame, self._left, values)
        times = evaluated(batch.with_fields(self._fields), [self._as_of]).to_series()
        if times.dtype.is_integer():
            return ((times.clip(-1, _LAST_MS) + 1) * MICROS_PER_MS - 1).to_list()
        return times.dt.epoch("us").to_list()

    def _outlasts_pruning(self, key: bytes, time: int) -> bool:
        """Return whether a key's row at `time` is still known despite pruning.

        This is the case if the row did not change between `time` and the end of the pruned period.
        """
        oldest_time, _ = next(self._rows.versions(key), (FOREVER, None))
        then, later = self._look_up([key, key], [time, self._rows.pruned_until])
        return oldest_time <= time and then == later

    def _note_lookups(self, keys: list[bytes | None], times: list[int]) -> None:
        """Store the latest lookup time of each key, so that late table rows can be detected."""
        latest: dict[bytes, int] = {}
        for key, time in zip(keys, times, strict=True):
            if key is not None:
                latest[_USED + key] = max(time, latest.get(_USED + key, time))
        for (entry, time), last in zip(latest.items(), self._store.get_many(latest), strict=True):
            if time > key_time(last or self._forgotten):
                self._store.put(entry, time_key(time), time // MICROS_PER_MS)
