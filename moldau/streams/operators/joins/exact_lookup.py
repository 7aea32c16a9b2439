"""The operator for lookups with `as_of`. Each record is joined with the row that was valid at its `as_of` time.

Row versions are stored with times in microseconds. An integer `as_of` time is in milliseconds, and stands for the end
of that millisecond.

A table row is counted as `late` if it arrives after a lookup that should have found it. The result of that lookup is
not corrected. A stream record is dropped as `expired` if the row version that it needs may already have been pruned.

The store has these keys, in addition to those of `lookup_partition`:

    Key         Value
    "u" + key   the highest `as_of` time of the key's lookups; it is pruned together with old row versions
    "U"         the latest lookup time that has expired
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from itertools import compress, islice
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import TIME, evaluated, numbered_batch
from moldau.streams.columnar.binary import Flags
from moldau.streams.columnar.owners import Span, with_tasks
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.row_versions import MICROS_PER_MS
from moldau.streams.dsl.table_lookups import ExactLookupNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.execution.error_handling import EXPIRED, LATE, reported_row
from moldau.streams.execution.operator import GROUP_KEY, InputProgress, OperatorContext, StepContext
from moldau.streams.execution.source_offsets import Offsets
from moldau.streams.execution.step_kind import Traits
from moldau.streams.operators.joins.lookup_partition import LookupPartition
from moldau.streams.operators.joins.pairs import outcomes
from moldau.streams.operators.joins.table_lookup import Lookup
from moldau.streams.state.keyed_store import key_time, time_key
from moldau.streams.state.row_timelines import BEGINNING, FOREVER
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

_USED = b"u"
_FORGOTTEN = b"U"
_LAST_MS = FOREVER // MICROS_PER_MS - 1


class ExactRows(LookupPartition):
    """The row versions of one partition of the table, and the times at which they were looked up."""

    ticks_per_ms = MICROS_PER_MS

    def __init__(self, node: ExactLookupNode, context: OperatorContext) -> None:
        super().__init__(node, context)
        self._store = context.store
        self._grace_ms = node.grace_ms
        self._forgotten = self._store.get(_FORGOTTEN) or time_key(UNKNOWN)
        # When the stream's time advances, the new time is queued here with the current end offsets of the table's
        # topics. Once the table has been read to these offsets, that time is moved to `_reached`.
        self._reported: deque[tuple[Offsets, TimeProgress]] = deque()
        self._reached = TimeProgress()

    def catch_up(self, progress: InputProgress) -> None:
        super().catch_up(progress)
        if self._grace_ms and (ends := self._context.source_ends):
            self._reported.append((ends, progress.inputs[LEFT]))
            while self._reported and self._has_read(self._reported[0][0], self._table.table_topics):
                _, self._reached = self._reported.popleft()

    def has_passed(self, table: TimeProgress, times: Numbers) -> Flags:
        """Return a mask of the records that are ready to be joined.

        If a grace period is set, a record is not ready until its grace period has passed.
        """
        has_passed = super().has_passed(table, times)
        if self._grace_ms:
            has_passed &= times + self._grace_ms < self._reached.closing
        return has_passed

    def save(self, stream: TimeProgress, added: int) -> TimeProgress:
        """Store the waiting records, delete old versions and lookup times, and return the output's time progress."""
        time = super().save(stream, added)
        if expired := self._store.expire(max(time.closing - self._node.history_ms, UNKNOWN)):
            self._forgotten = max(self._forgotten, *(used for _, used in expired))
            self._store.put(_FORGOTTEN, self._forgotten)
        return time

    def are_late(self, versions: Collection[tuple[bytes, int]]) -> list[bool]:
        """Return for each key and start time whether an earlier lookup should have seen that version."""
        used = self._store.get_many([_USED + key for key, _ in versions])
        return [time <= key_time(last or self._forgotten) for (_, time), last in zip(versions, used, strict=True)]

    def is_expired(self, key: bytes, time: int) -> bool:
        """Return whether the version that a lookup needs may have been pruned."""
        return time < self._rows.pruned_until and not self._outlasts_pruning(key, time)

    def _outlasts_pruning(self, key: bytes, time: int) -> bool:
        """Return whether a key's row at `time` is still known despite pruning.

        This is the case if the row did not change between `time` and the end of the pruned period.
        """
        oldest_time, _ = next(self._rows.versions(key), (FOREVER, None))
        then, later = self.look_up([key, key], [time, self._rows.pruned_until])
        return oldest_time <= time and then == later

    def note_lookups(self, keys: list[bytes | None], times: list[int]) -> None:
        """Store the latest lookup time of each key, so that late table rows can be detected."""
        latest: dict[bytes, int] = {}
        for key, time in zip(keys, times, strict=True):
            if key is not None:
                latest[_USED + key] = max(time, latest.get(_USED + key, time))
        for (entry, time), last in zip(latest.items(), self._store.get_many(latest), strict=True):
            if time > key_time(last or self._forgotten):
                self._store.put(entry, time_key(time), time // MICROS_PER_MS)


class ExactLookup(Lookup[ExactRows]):
    """Joins each stream record with the table row that was valid at the record's `as_of` time."""

    def __init__(self, node: ExactLookupNode, context: StepContext) -> None:
        super().__init__(node, context)
        self._open = partial(ExactRows, node)
        self._left = context.plan.inputs[LEFT].step.value
        self._as_of = to_polars(node.as_of, self._left.schema)
        self._fields = dict.fromkeys(fields_of(node.as_of))

    @staticmethod
    def traits(node: ExactLookupNode) -> Traits:
        return Traits(grace_ms=node.grace_ms, sender_inputs=(RIGHT,))

    def open(self, context: OperatorContext) -> ExactRows:
        return self._open(context)

    def _assign(self, states: Mapping[int, ExactRows], frame: pl.DataFrame, spans: Sequence[Span]) -> None:
        """Store row versions. Count a version as late if an earlier lookup should already have seen it."""
        super()._assign(states, frame, spans)
        versions = list(zip(frame[GROUP_KEY].to_list(), frame[TIME].to_list(), strict=True))
        late: list[int] = []
        for partition, start, stop in spans:
            firsts = {versions[index]: index for index in reversed(range(start, stop))}
            late += compress(firsts.values(), states[partition].are_late(firsts))
        if late:
            self._context.drop(LATE, with_tasks(frame, spans)[sorted(late)])

    def _join(self, states: Mapping[int, ExactRows], frame: pl.DataFrame, spans: Sequence[Span]) -> None:
        """Look up each record's row at its `as_of` time, and emit the results. Drop records that are too old."""
        frame = with_tasks(frame, spans)
        values = self._context.values(LEFT, frame)
        times = outcomes(lambda part: self._microseconds(frame[part], values[part]), frame.height)
        records = enumerate(zip(frame[GROUP_KEY].to_list(), times, strict=True))
        expired = []
        kept: list[int] = []
        partners: list[bytes | None] = []
        for partition, start, stop in spans:
            state = states[partition]
            lookups: dict[int, tuple[bytes | None, int]] = {}
            for index, (key, time) in islice(records, stop - start):
                if isinstance(time, BaseException):
                    self._context.fail(LEFT, reported_row(frame, index), time)  # type: ignore[arg-type]
                elif key is None or time is None or time < BEGINNING:
                    lookups[index] = None, BEGINNING
                elif state.is_expired(key, time):
                    expired.append(index)
                else:
                    lookups[index] = key, time
            if lookups:
                keys, kept_times = map(list, zip(*lookups.values(), strict=True))
                state.note_lookups(keys, kept_times)
                kept += lookups
                partners += state.look_up(keys, kept_times)
        if expired:
            self._context.drop(EXPIRED, frame[expired])
        if kept:
            self._emit(frame if len(kept) == frame.height else frame[kept], partners)

    def _microseconds(self, frame: pl.DataFrame, values: list[Any]) -> list[int | None]:
        """Return each record's `as_of` time in microseconds. An integer means the end of that millisecond."""
        batch = numbered_batch(frame, self._left, values)
        times = evaluated(batch.with_fields(self._fields), [self._as_of]).to_series()
        if times.dtype.is_integer():
            return ((times.clip(-1, _LAST_MS) + 1) * MICROS_PER_MS - 1).to_list()
        return times.dt.epoch("us").to_list()
