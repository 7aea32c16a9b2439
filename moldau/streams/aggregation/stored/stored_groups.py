"""Stores and updates the groups of one partition of an aggregation, under these keys:

    Key                                           Value
    "g" + group                                   a msgpack array [group values, row count, highest FINAL_AT, the
                                                  states]
    "m" + group + tally + element                 the element's count, in decimal digits
    "f" + time + size + group + tally + element   how many occurrences become final when the watermark passes `time`

`group` is the `time_key` of the window's start (0 without windows), followed by the `key_prefix` of the group's key.
`size` is the length of `group` (u32). `tally` is the aggregate's position in the `ColumnLayout` (u16).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice, repeat
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec
import numpy as np
import polars as pl

from moldau.streams.aggregation.elements import GROUP, GroupedRows
from moldau.streams.aggregation.multisets import Multiset, add_counts
from moldau.streams.aggregation.summaries import ResultFailed
from moldau.streams.aggregation.tallies import (
    FINAL_AT,
    NEVER,
    CollectTally,
    CountTally,
    MultisetTally,
    RankingTally,
    RowTally,
    SumTally,
    TimedCounts,
    create_tally,
)
from moldau.streams.columnar.batch import ColumnBatch, signs
from moldau.streams.columnar.column_reader import ColumnReader
from moldau.streams.columnar.frames import frame_of, listed_values, select_columns, set_columns, take_rows
from moldau.streams.columnar.grouping import Groups, few_groups, find_groups
from moldau.streams.columnar.keys import canonical_column
from moldau.streams.columnar.serde import stored_row
from moldau.streams.dsl.column_layout import UNEDITED, CellOrder, ColumnLayout
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.execution.operator import GROUP_KEY
from moldau.streams.state.keyed_store import KeyedStore, key_prefix, key_time, prefix_end, prefixed_key, time_key
from moldau.streams.state.size_limit import SizeLimit
from moldau.streams.state.time_progress import UNKNOWN

WINDOW = "\0window"  # the column with the start of a row's window
_GROUP = b"g"
_MEMBER = b"m"
_FINAL = b"f"
_STATES = 3  # In a group's stored row, the states of the aggregates start at this index.

OnFailure = Callable[[bytes, Exception], None]  # called with the group id when computing a result fails

_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.decode


class GroupChange(msgspec.Struct, gc=False):
    """Summarizes the rows that a batch has for one group.

    `number` is the group's number in the batch. `rows` is the number of inserts minus retractions. `final_at` is the
    watermark after which none of the rows can be retracted.
    """

    group: bytes
    number: int
    rows: int
    final_at: int


class PreparedBatch(NamedTuple):
    """The changes of a batch, ready to be written to the store.

    `old` holds each group's stored row, and `new` holds its updated row. `changes` holds each aggregate's changes by
    group number.

    Some aggregates write to the store when they are updated. Their states in `new` therefore stay unchanged until
    `apply` runs.
    """

    groups: Sequence[GroupChange]
    old: list[list[Any] | None]
    new: list[list[Any]]
    changes: list[Mapping[int, Any]]


def group_id(window: int, key: bytes) -> bytes:
    return time_key(window) + key_prefix(key)


class StoredGroups:
    """Reads and updates the aggregate states of the groups in a keyed store."""

    def __init__(
        self, node: StoredAggregationNode, store: KeyedStore, limit: SizeLimit, layout: ColumnLayout = UNEDITED
    ) -> None:
        """Prepare to read and update each group's aggregate states in a keyed store."""
        what = node.aggregation
        self._name = node.name
        self._limit = limit
        self._store = store
        self._row = node.row.type
        self._reduces = what.reduces
        self._becomes_final = node.becomes_final
        self._takes_retractions = node.takes_retractions
        self._keeps_empty = node.is_total
        self._window = None if what.group.window is None else what.group.fixed_window
        self._kinds = list(what.group.kinds.values())
        self._inexact = [(at, kind) for at, kind in enumerate(self._kinds) if not kind.is_exact]
        by = {f"\0by_{at}": expr for at, expr in enumerate(what.group.by.values())}
        self._by = ColumnReader(by, what.of.schema)
        self._by_fields = [name for expr in by.values() for name in fields_of(expr)]
        self._unused = Multiset(store, b"")  # passed to the aggregates that do not access their entries
        self._decode_cells = msgspec.msgpack.Decoder(stored_row(self._kinds)).decode
        self._tallies = [
            create_tally(aggregate, what.of, takes_retractions=node.takes_retractions, has_time=node.has_event_time)
            for aggregate in what.aggregates.values()
        ]
        order = CellOrder(layout, list(what.aggregates), [None] * len(self._tallies), _STATES)
        self._numbered = [
            (_STATES + at, order.positions[at].to_bytes(2), tally) for at, tally in enumerate(self._tallies)
        ]
        self._decode: Callable[[bytes], Any] = _decode
        self._encode: Callable[[Any], bytes] = _encode
        if layout.is_edited:
            self._decode = lambda data: order.from_stored(_decode(data))
            self._encode = lambda row: _encode(order.to_stored(row))
        # A column that was removed from the program may still have store entries. They are deleted with their group.
        self._has_entries = layout.is_edited or any(isinstance(tally, MultisetTally) for tally in self._tallies)
        # Counts and sums read neither the rows' values nor the columns GROUP, SIGN and FINAL_AT.
        self.has_only_sums = all(isinstance(tally, CountTally | SumTally) for tally in self._tallies)
        self._collects = any(isinstance(tally, CollectTally) for tally in self._tallies)

    def grouped(self, batch: ColumnBatch, by: Sequence[str]) -> tuple[list[GroupChange], GroupedRows]:
        """Divide a batch into groups of rows that are equal in the columns `by`, which include GROUP_KEY.

        Return a summary of each group's change, and the rows with their group numbers.
        """
        frame = batch.frame
        columns = list(map(frame.get_column, by))
        groups = few_groups(columns) or find_groups(frame_of(columns))
        count = len(groups.firsts)
        firsts = {name: listed_values(column, groups.firsts) for name, column in zip(by, columns, strict=True)}
        windows = map(time_key, firsts[WINDOW]) if WINDOW in by else repeat(time_key(0))
        ids = map(bytes.__add__, windows, map(key_prefix, firsts[GROUP_KEY]))
        row_signs = signs(frame)
        counts = groups.sums(row_signs).tolist()
        changes = list(map(GroupChange, ids, range(count), counts, self._final_times(frame, groups)))
        if not self.has_only_sums:
            frame = set_columns(frame, [pl.Series(GROUP, groups.numbers.astype(np.uint32))])
        return changes, GroupedRows(frame, batch, groups, row_signs)

    def _final_times(self, frame: pl.DataFrame, groups: Groups) -> Iterable[int]:
        """Return the highest FINAL_AT of each group."""
        if not self._becomes_final:
            return repeat(NEVER if self._takes_retractions else UNKNOWN)
        finals = np.full(len(groups.firsts), UNKNOWN)
        times = frame[FINAL_AT]
        if times.null_count() < frame.height:
            times = times.fill_null(UNKNOWN) if times.null_count() else times
            np.maximum.at(finals, groups.numbers, times.to_numpy())
        return map(int, finals.tolist())

    def cells(self, rows: GroupedRows) -> list[Sequence[Any]]:
        """Return the values that each group is grouped by."""
        assert rows.groups is not None
        firsts = take_rows(select_columns(rows.frame, dict.fromkeys([GROUP_KEY, *self._by_fields])), rows.groups.firsts)
        columns = self._by(firsts) or [firsts[GROUP_KEY].cast(pl.String)]
        return list(zip(*(canonical_column(column).to_list() for column in columns), strict=True))

    def changes(self, rows: GroupedRows) -> list[Mapping[int, Any]]:
        """Return each aggregate's changes by group number. Raise if a value is too large for the changelog."""
        changes = [tally.changes(rows) for tally in self._tallies]
        for tally, by_group in zip(self._tallies, changes, strict=True):
            if isinstance(tally, MultisetTally):
                values = tally.stored_values(by_group.values())
                self._limit.check(max(map(len, values), default=0), self._name)
        return changes

    def prepare_changes(
        self,
        groups: Sequence[GroupChange],
        changes: list[Mapping[int, Any]],
        cells: Callable[[], Sequence[Sequence[Any]]],
    ) -> PreparedBatch:
        """Compute the new rows of the groups without changing the store. `cells` is needed only for new groups.

        All errors from bad records are raised here or in the method `changes`. The later call of `apply` therefore
        cannot fail halfway through a batch.
        """
        stored = self._store.get_many([delta.group for delta in groups], _GROUP)
        old = [None if data is None else self._decode(data) for data in stored]
        new_cells = cells() if None in stored else ()
        empty = [None] * len(self._tallies)
        new: list[list[Any]] = [
            [_encode(new_cells[delta.number]), delta.rows, delta.final_at, *empty]
            if row is None
            else [row[0], row[1] + delta.rows, max(row[2], delta.final_at), *row[_STATES:]]
            for delta, row in zip(groups, old, strict=True)
        ]
        for (place, _, tally), by_group in zip(self._numbered, changes, strict=True):
            if isinstance(tally, RowTally):
                for delta, row in zip(groups, new, strict=True):
                    if row[1] > 0 and (change := by_group.get(delta.number)) is not None:
                        row[place] = tally.updated(row[place], change)
        if self._reduces:
            self._limit.check(max((len(row[_STATES] or b"") for row in new), default=0), self._name)
        return PreparedBatch(groups, old, new, changes)

    def apply(self, batch: PreparedBatch, expires_ms: int | None) -> None:
        """Write a prepared batch to the store. Delete the groups that become empty, except for a global aggregate."""
        for (place, number, tally), by_group in zip(self._numbered, batch.changes, strict=True):
            if isinstance(tally, MultisetTally):
                places = [at for at, delta in enumerate(batch.groups) if delta.number in by_group]
                places.sort(key=lambda at: batch.groups[at].group)  # The store indexes sorted keys faster.
                groups = [batch.groups[at].group for at in places]
                changes = [by_group[batch.groups[at].number] for at in places]
                multisets = [Multiset(self._store, _MEMBER + group + number) for group in groups]
                states = tally.updated([batch.new[at][place] for at in places], changes, multisets)
                for at, state in zip(places, states, strict=True):
                    batch.new[at][place] = state
                if self._becomes_final and isinstance(tally, RankingTally):
                    self._schedule(groups, number, changes)
        written: dict[bytes, bytes | None] = {}
        for delta, old, row in zip(batch.groups, batch.old, batch.new, strict=True):
            if row[1] <= 0:
                self._delete_entries(delta.group)
            if row[1] <= 0 and self._keeps_empty:
                row[1], row[_STATES:] = 0, [None] * len(self._tallies)
            if row[1] <= 0 and not self._keeps_empty:
                written[delta.group] = None
            elif expires_ms is not None:
                self._store.put(_GROUP + delta.group, self._encode(row), expires_ms)
            elif row != old:
                written[delta.group] = self._encode(row)
        self._store.put_many(written, list(written.values()), _GROUP)

    def _schedule(self, groups: Sequence[bytes], number: bytes, changes: Sequence[TimedCounts]) -> None:
        """Record the watermark after which each added value can no longer be retracted, for `finalize`."""
        scheduled = {
            _FINAL + time_key(time) + len(group).to_bytes(4) + group + number: counts
            for group, change in zip(groups, changes, strict=True)
            for time, counts in change.items()
            if time is not None and time != NEVER
        }
        add_counts([Multiset(self._store, prefix) for prefix in scheduled], list(scheduled.values()))

    def can_finalize(self, watermark: int) -> bool:
        return any(self._store.range(_FINAL, _FINAL + time_key(watermark)))

    def finalize(self, watermark: int, expires_ms: int | None, most: int | None = None) -> int:
        """Discard stored values that ranking aggregates such as `max` no longer need.

        For example, `max` keeps smaller values in case the largest value is retracted. Once the watermark shows that
        values can no longer be retracted, only the best of them is kept. No result changes. Return the number of values
        handled.
        """
        due: dict[tuple[bytes, bytes], dict[bytes, int]] = {}
        entries = list(islice(self._store.range(_FINAL, _FINAL + time_key(watermark)), most))
        for key, count in entries:
            self._store.delete(key)
            end = 13 + int.from_bytes(key[9:13])
            counts = due.setdefault((key[13:end], key[end : end + 2]), {})
            counts[key[end + 2 :]] = counts.get(key[end + 2 :], 0) - int(count)
        current = {number: (place, tally) for place, number, tally in self._numbered}
        for (group, number), counts in due.items():
            if number in current and (stored := self._store.get(_GROUP + group)) is not None:
                row = self._decode(stored)
                place, tally = current[number]
                assert isinstance(tally, RankingTally)
                row[place] = tally.finalized(row[place], counts, Multiset(self._store, _MEMBER + group + number))
                self._store.put(_GROUP + group, self._encode(row), expires_ms)
        return len(entries)

    def result(self, group: bytes, row: list[Any] | None, failed: OnFailure | None = None) -> Any:
        """Return the result of a group's stored row, or None if the group is missing or was deleted.

        Some aggregates also read the group's values from the store, so `row` must match the store's current state.
        """
        if row is None or (row[1] <= 0 and not self._keeps_empty):
            return None
        values = []
        for at, number, tally in self._numbered:
            entries = Multiset(self._store, _MEMBER + group + number) if self._collects else self._unused
            try:
                values.append(tally.result(row[at], entries))
            except ResultFailed as error:
                if failed is not None:
                    failed(group, error)
                values.append(None)
        if self._reduces:
            return values[0]
        cells = self._decode_cells(row[0])
        for at, kind in self._inexact:
            cells = (*cells[:at], *kind.from_cells([cells[at]]), *cells[at + 1 :])
        if self._window is None:
            return self._row(*cells, *values)
        start = key_time(group)
        return self._row(*cells, start, self._window.end(start), *values)

    def results_of(self, groups: Sequence[bytes], rows: Sequence[Any], failed: OnFailure | None = None) -> list[Any]:
        """Do the same as `result` for several groups. Counts and sums are computed one aggregate at a time."""
        is_simple = self.has_only_sums and self._window is None and not self._inexact
        if not is_simple or len(rows) < 2 or None in rows or min(map(itemgetter(1), rows)) <= 0:
            return [self.result(group, row, failed) for group, row in zip(groups, rows, strict=True)]
        stored = list(zip(*rows, strict=True))
        cells = zip(*map(self._decode_cells, stored[0]), strict=True)
        values = [map(tally.result, stored[at], repeat(self._unused)) for at, _, tally in self._numbered]
        return list(map(self._row, *cells, *values))

    def get(self, group: bytes, failed: OnFailure | None = None) -> Any:
        stored = self._store.get(_GROUP + group)
        return None if stored is None else self.result(group, self._decode(stored), failed)

    def results(
        self, window: int, start: bytes = b"", stop: bytes | None = None, failed: OnFailure | None = None
    ) -> Iterator[tuple[bytes, Any]]:
        """Yield the id and result of each group in a window with `start <= key < stop`, in key order."""
        after = time_key(window + 1) if stop is None else group_id(window, stop)
        for key, stored in self._store.range(_GROUP + group_id(window, start), _GROUP + after):
            yield key[1:], self.result(key[1:], self._decode(stored), failed)

    def count_values(self, window: int, most: int) -> int:
        """Return the number of values that the aggregates of a window store, up to `most`."""
        prefix = _MEMBER + time_key(window)
        return sum(1 for _ in islice(self._store.range(prefix, prefix_end(prefix)), most)) if self._has_entries else 0

    def expire(self, now_ms: int, watermark: int, renewed_ms: int) -> list[tuple[bytes, Any]]:
        """Delete the groups whose time to live has passed, and return their last results.

        A group is kept if one of its input rows may still be retracted. Its expiry time is then moved to `renewed_ms`.
        """
        expired = []
        for key, stored in self._store.expire(now_ms):
            group = key[1:]
            row = self._decode(stored)
            if row[2] != UNKNOWN and row[2] >= watermark:
                self._store.put(key, stored, renewed_ms)
            else:
                expired.append((group, self.result(group, row)))
                self._delete_entries(group)
        return expired

    def _delete_entries(self, group: bytes) -> None:
        if self._has_entries:
            self._store.delete_range(_MEMBER + group, prefix_end(_MEMBER + group))


def window_prefixes(window: bytes) -> list[bytes]:
    """Return the prefixes of a window's store keys. `window` is the `time_key` of its start."""
    return [_GROUP + window, _MEMBER + window]


def key_of_entry(entry: bytes) -> bytes:
    """Return the record key of the group to which a "g" or "m" entry belongs."""
    return prefixed_key(entry[9:])


def key_of_group(group: bytes) -> bytes:
    """Extract the record key from a group id."""
    return group[8:-2].replace(b"\0\xff", b"\0")
