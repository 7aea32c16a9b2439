"""Aggregates the versions of a table's rows in timestamp order.

A row version is added to its group at the start of its time span, and retracted at the end. Before an out-of-order
change is applied, the later changes of its group are undone and queued again. The store has the keys of `StoredGroups`,
the results in `RowTimelines`, and these keys:

    Key                                      Value
    "P" + time + order                       a msgpack array [group key, row key, value]: a pending change
    "A" + key_prefix(group) + time + order   the same, once it is applied
    "O" + time + order                       the group key of an applied change; this index gives the pruning order
    "N"                                      a msgpack array [the number of the next change, the count of applied ones,
                                             floor]

`order` is one byte (0 to add a row, 1 to retract it) followed by the change's number (u64). Additions sort first, so
that no count is ever negative. `floor` is the time of the last pruned change. Pruned changes cannot be undone, so a
change that arrives with an earlier time is applied at `floor` instead.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.summaries import stored_values
from moldau.streams.columnar.batch import CHANGE, KEY, STREAM_TIME, TIME
from moldau.streams.columnar.frames import cells
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.row_metadata import metadata_read
from moldau.streams.dsl.row_versions import GroupVersionsNode
from moldau.streams.execution.operator import GROUP_KEY, VALUE, OperatorContext
from moldau.streams.execution.source_offsets import Offsets, has_reached
from moldau.streams.operators.row_versions import SINCE, VersionAggregator
from moldau.streams.operators.versions.spans import ACTUAL, PRUNED_AT_ONCE, UNTIL, VersionsOperator
from moldau.streams.state.formats.metadata_format import metadata_columns, plain_value, with_metadata
from moldau.streams.state.keyed_store import key_prefix, key_time, prefix_end, time_key
from moldau.streams.state.row_timelines import BEGINNING, FOREVER, Span
from moldau.streams.state.time_progress import TimeProgress

_PENDING = b"P"
_APPLIED = b"A"
_ORDER = b"O"
_NUMBERS = b"N"
_PLACE_BYTES = 17  # the size of `time + order` at the end of a store key
_SCHEMA = {GROUP_KEY: pl.Binary, KEY: pl.Binary, VALUE: pl.Binary, TIME: pl.Int64, CHANGE: pl.Int8}

_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.decode

# A change consists of the `time + order` part of its store key, and its decoded value.
Change = tuple[bytes, list[bytes]]


class GroupVersions(VersionsOperator):
    def __init__(self, node: GroupVersionsNode, context: OperatorContext) -> None:
        """Set up the operator that aggregates the versions of a table's rows in timestamp order."""
        super().__init__(node, context)
        self._store = context.store
        self._aggregator = VersionAggregator(node.stored, context, retracts=False)
        self._metadata_parts = metadata_read(context.plan.inputs[0].step)
        self._serde = ValueSerde(node.stored.row)
        self._saved = tuple(_decode(self._store.get(_NUMBERS) or _encode((0, 0, BEGINNING))))
        self._number, self._applied, self._floor = self._saved
        self._awaited: Offsets = {}
        self._reported: tuple[TimeProgress, Offsets] = (TimeProgress(), {})

    def _decode(self, values: list[bytes]) -> list[Any]:
        return self._serde.decode([value[1:] for value in values])

    def _take(self, frame: pl.DataFrame) -> None:
        """Store each row version as a pending addition at its start and a pending retraction at its end."""
        counts: Counter[tuple[int, tuple[bytes, ...]]] = Counter()
        rows = with_metadata(frame, VALUE, self._metadata_parts)[GROUP_KEY, KEY, VALUE].iter_rows()
        ends = cells(frame, UNTIL, FOREVER)
        changes = cells(frame, CHANGE, 1)
        for row, start, end, change in zip(rows, frame[TIME], ends, changes, strict=True):
            counts[max(start, self._floor), row] += 1 if change > 0 else -1
            if end < FOREVER:
                counts[max(end, self._floor), row] -= 1 if change > 0 else -1
        for (time, row), count in counts.items():
            for _ in range(abs(count)):
                self._store.put(_PENDING + time_key(time) + bytes([count < 0]) + self._number.to_bytes(8), _encode(row))
                self._number += 1

    def _finish(self, time: TimeProgress) -> TimeProgress:
        """Apply the pending changes once the input has caught up, and return the time progress of the output."""
        context = self._context
        # Wait until the input has reached its end offsets. A replay reads partitions at different speeds, so changes
        # that are applied sooner would often have to be undone.
        self._awaited = self._awaited or dict(context.source_ends)
        topics = context.plan.inputs[0].table_topics
        if not len(self._queue) and has_reached(context.output_offsets, self._awaited, topics):
            with stored_values(self._options.name):
                is_done = context.in_pieces(partial(self._apply, FOREVER if time.idle or time.ended else time.closing))
            if is_done:
                self._awaited = {}
                self._reported = (time, context.output_offsets)
            else:
                self._reported = (time.held_back(self._pending_time()), {})
        self._prune()
        time, context.output_offsets = self._reported
        return time

    def _pending_time(self) -> int:
        """Return the time of the earliest pending change, or FOREVER if there is none."""
        return next((key_time(entry[1:]) for entry, _ in self._store.range(_PENDING, prefix_end(_PENDING))), FOREVER)

    def _apply(self, before: int, most: int) -> int:
        """Aggregate a batch of pending changes, and return the number handled.

        Only changes earlier than the time `before` are taken. `most` limits the batch size.

        A group's changes must be applied in time order. A pending change may be older than changes that were already
        applied. This call then only undoes the newer changes. A later call applies all of the changes in order.
        """
        entries = islice(self._store.range(_PENDING, _PENDING + time_key(before)), most)
        changes = [(entry[1:], _decode(row)) for entry, row in entries]
        if not changes:
            return 0
        if undone := self._undo({row[0]: key_time(place) for place, row in reversed(changes)}, most):
            return undone
        results: dict[bytes, list[Span]] = defaultdict(list)
        for key, time, _, new in self._aggregator.apply(self._frame(changes).with_columns(pl.col(TIME).alias(SINCE))):
            results[key].append(Span(time, FOREVER, None if new is None else ACTUAL + self._serde.encode(new)))
        for place, row in changes:
            self._store.delete(_PENDING + place)
            self._store.put(_APPLIED + key_prefix(row[0]) + place, _encode(row))
            self._store.put(_ORDER + place, row[0])
        self._applied += len(changes)
        for key, spans in results.items():
            for change in self._rows.assign(key, spans):
                self._results.add(key, *change)
        self._results.flush()
        return len(changes)

    def _undo(self, times: dict[bytes, int], most: int) -> int:
        """Undo a batch of applied changes, latest first, and make them pending again. Return their number.

        `times` gives, for each group, the time after which its changes are undone. `most` limits the batch size.
        """
        changes: list[Change] = []
        for group, time in times.items():
            prefix = _APPLIED + key_prefix(group)
            later = self._store.range(prefix + time_key(time + 1), prefix_end(prefix), reverse=True)
            changes += [(entry[-_PLACE_BYTES:], _decode(row)) for entry, row in islice(later, most - len(changes))]
        if changes:
            self._aggregator.apply(self._frame(changes).with_columns(-pl.col(CHANGE), pl.lit(BEGINNING).alias(SINCE)))
        for place, row in changes:
            self._forget(place, row[0])
            self._store.put(_PENDING + place, _encode(row))
        return len(changes)

    def _prune(self) -> None:
        """Delete applied changes that exceed the history's age or row limit. They can then no longer be undone."""
        most = max(self._applied - self._saved[1], 0) + PRUNED_AT_ONCE
        # Prune only up to the first pending change. Later changes may have to be undone when that change is applied.
        prunable = self._store.range(_ORDER, _ORDER + time_key(self._pending_time()))
        for entry, group in islice(prunable, most):
            if key_time(entry[1:]) >= self._horizon.time and self._applied <= self._options.history_rows:
                break
            self._forget(entry[1:], group)
            self._floor = max(self._floor, key_time(entry[1:]))
            self._warning.check(self._floor, self._horizon.time)
        if self._saved != (numbers := (self._number, self._applied, self._floor)):
            self._saved = numbers
            self._store.put(_NUMBERS, _encode(numbers))

    def _forget(self, place: bytes, group: bytes) -> None:
        """Delete the store entries of an applied change."""
        self._store.delete(_APPLIED + key_prefix(group) + place)
        self._store.delete(_ORDER + place)
        self._applied -= 1

    def _frame(self, changes: Sequence[Change]) -> pl.DataFrame:
        """Convert stored changes into an input frame for the aggregator."""
        rows = [(*row[:2], plain_value(row[2]), key_time(place), -1 if place[8] else 1) for place, row in changes]
        metadata = metadata_columns([row[2] for _, row in changes]) if self._metadata_parts else []
        return pl.DataFrame(rows, _SCHEMA, orient="row").with_columns(pl.col(TIME).alias(STREAM_TIME), *metadata)
