"""Updates all partitions of a table in one run, which saves the fixed cost of polars calls for small batches.

The old rows are gathered from the partitions' stores as tuples. The `Aggregator` merges and finishes them in one frame,
whose column OWNER keeps the partitions apart. The new rows are then scattered to the stores and changelogs.

A partition merges its rows by itself if they need more than that: if they revise a closed window, meet an expired row,
or fail to merge.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from operator import itemgetter

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.internal_formats import ChangelogFormat
from moldau.streams.aggregation.partial.layered_frame import LayeredFrame
from moldau.streams.aggregation.partial.partial_aggregates import OWNER, UPDATED, WINDOW, Aggregator
from moldau.streams.aggregation.partial.result_headers import EARLY
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.aggregation.partial.table_rows import marked
from moldau.streams.aggregation.partial.window_assignment import clock_pane, pane_windows
from moldau.streams.columnar.batch import ChangeKind
from moldau.streams.columnar.frames import (
    constant_column,
    drop_columns,
    select_columns,
    set_columns,
    stacked,
    take_rows,
)
from moldau.streams.columnar.owners import Owners, split_rows
from moldau.streams.dsl.plan import TablePlan
from moldau.streams.dsl.topology import needs_old_values
from moldau.streams.dsl.windows import Hopping
from moldau.streams.execution.error_handling import RECORD_ERRORS, ErrorPolicy
from moldau.streams.state.row_tuples import Key, Row, fits_tuples, from_tuples, to_tuples
from moldau.streams.state.time_progress import TimeProgress

COMBINED_ROWS = 128  # Up to this many rows per partition, one run for all partitions is faster.

_Place = tuple[int, Key]  # a partition, and a group followed by its pane


class CombinedPartitions:
    """Merges partial aggregates into several partitions at once, and passes their results to `results`.

    In this class, a row ends with the number of its partition.
    """

    def __init__(
        self,
        plan: TablePlan,
        aggregator: Aggregator,
        tables: Mapping[int, TablePartition],
        results: Callable[[Owners, pl.DataFrame, bytes | None], None],
        policy: ErrorPolicy,
    ) -> None:
        self._aggregator = aggregator
        self._tables = tables
        self._results = results
        self._policy = policy
        self._group = plan.what.group
        self._has_overlap = isinstance(self._group.window, Hopping)
        self._emits_old_values = any(map(needs_old_values, plan.step.next))
        self._format = ChangelogFormat(aggregator)
        self._schema = aggregator.schema | {OWNER: pl.Int64}
        self._key_size = len(aggregator.keys)
        self._result_order = itemgetter(-1, len(aggregator.group), *range(len(aggregator.group)))
        self._fits_tuples = fits_tuples(aggregator.schema, aggregator.keys)
        self._early_places: list[_Place] = []
        self._early_starts: dict[int, set[int]] = {}

    def takes(self, rows: int, partitions: int) -> bool:
        """Return whether this many rows for this many partitions should be processed in one run."""
        return self._fits_tuples and rows <= COMBINED_ROWS * partitions

    def merge(
        self, parts: pl.DataFrame, owners: Owners, progress: Mapping[int, TimeProgress], now_ms: int
    ) -> list[tuple[int, pl.DataFrame]]:
        """Merge, log and emit partial aggregates. Return those that their partitions must merge by themselves."""
        numbers = [owners] * parts.height if isinstance(owners, int) else owners.tolist()
        if not self.takes(parts.height, len(set(numbers))):
            return split_rows(parts, owners)
        new = list(zip(*map(pl.Series.to_list, self._stamped(parts, now_ms).get_columns()), numbers, strict=True))
        places = list(dict.fromkeys([(row[-1], row[: self._key_size]) for row in new]))
        old = self._stored(places)
        separate = self._separate(places, old, progress, now_ms)
        if separate:
            places = [place for place in places if place[0] not in separate]
            old = [row for row in old if row[-1] not in separate]
            new = [row for row in new if row[-1] not in separate]
        if not new or not self._update(places, old, new, now_ms):
            return split_rows(parts, owners)
        return [piece for piece in split_rows(parts, owners) if piece[0] in separate] if separate else []

    def _stamped(self, parts: pl.DataFrame, now_ms: int) -> pl.DataFrame:
        """Return the state columns of partial aggregates, with the values that depend on the clock."""
        parts = select_columns(parts, self._aggregator.columns)
        if self._group.window is None and self._group.ttl_ms is not None:
            return set_columns(parts, [constant_column(UPDATED, now_ms, pl.Int64, parts.height)])
        if self._group.window is not None and self._group.window.by_clock:
            pane = clock_pane(self._group.fixed_window, now_ms)
            return set_columns(parts, [constant_column(WINDOW, pane, pl.Int64, parts.height)])
        return parts

    def _stored(self, places: Sequence[_Place]) -> list[Row]:
        """Return the rows that exist at these places, in the same order."""
        frames = [self._tables[owner].state.layers(key[-1]) for owner, key in places]
        rows = LayeredFrame.find_rows(frames, [key for _, key in places], self._aggregator.schema)
        return [(*row, owner) for row, (owner, _) in zip(rows, places, strict=True) if row is not None]

    def _separate(
        self, places: Sequence[_Place], old: Sequence[Row], progress: Mapping[int, TimeProgress], now_ms: int
    ) -> set[int]:
        """Return the partitions whose rows need more than a merge."""
        if self._group.window is None and self._group.ttl_ms is None:
            return set()
        panes = {(owner, key[-1]) for owner, key in places}
        separate = {
            owner for owner, pane in panes if not self._tables[owner].only_merges(pane, progress[owner], now_ms)
        }
        if self._group.ttl_ms is not None:
            updated = self._aggregator.columns.index(UPDATED)
            separate.update(row[-1] for row in old if row[updated] <= now_ms - self._group.ttl_ms)
        return separate

    def _update(self, places: Sequence[_Place], old: list[Row], new: list[Row], now_ms: int) -> bool:
        """Merge new rows into old ones, and store and emit the outcome. If merging fails, only return false."""
        rows = old + new
        if not self._emits_old_values:
            with suppress(TypeError):  # Sorting here only spares `finish` the work. It fails for null keys.
                rows = sorted(rows, key=self._result_order)
        parts = from_tuples(rows, self._schema)
        try:
            changed = self._aggregator.merge_rows(parts)
            if self._policy.source.tolerant:
                self._aggregator.check_size(changed, self._policy.clock.size_limit)
        except RECORD_ERRORS:
            return False
        emits = self._group.window is None or self._group.early_ms == 0
        before = None
        if emits and self._emits_old_values:
            before = self._window_rows(places) if self._has_overlap else parts.slice(0, len(old))
        self._store(changed, now_ms)
        if emits:
            self._emit(before, self._window_rows(places) if self._has_overlap else changed)
        return True

    def _store(self, changed: pl.DataFrame, now_ms: int) -> None:
        """Write rows to the stores and changelogs of their partitions."""
        state = drop_columns(changed, OWNER)
        entries = zip(to_tuples(state), self._format.closed(state), self._format.values(state), strict=True)
        by_owner = defaultdict(list)
        for owner, entry in zip(changed[OWNER].to_list(), entries, strict=True):
            by_owner[owner].append(entry)
        for owner, own in by_owner.items():
            rows, keys, values = zip(*own, strict=True)
            self._tables[owner].put_merged(rows, keys, values, now_ms)

    def defer_early(self, partition: int, keys: Collection[Key], starts: Sequence[int]) -> None:
        """Note that the open windows in `starts` owe early results for these changed rows."""
        self._early_places += [(partition, key) for key in keys]
        self._early_starts[partition] = set(starts)

    def emit_early(self) -> None:
        """Emit the early results that the partitions have deferred in this commit."""
        if self._early_places:
            places = self._early_places
            self._early_places = []
            self._emit(None, self._window_rows(places, self._early_starts))

    def _window_rows(self, places: Iterable[_Place], starts: Mapping[int, set[int]] | None = None) -> pl.DataFrame:
        """Return the rows of all panes of the windows that contain these places, with the window's start in WINDOW.

        If `starts` is given, only these windows of each partition are included.
        """
        window = self._group.fixed_window
        wanted: defaultdict[tuple[int, Key], set[int]] = defaultdict(set)  # the windows, by partition and group
        for owner, key in places:
            own = pane_windows(window, key[-1])
            wanted[owner, key[:-1]].update(own if starts is None else starts[owner].intersection(own))
        panes = [
            (owner, (*group, pane))
            for (owner, group), windows in wanted.items()
            if windows
            for pane in self._tables[owner].view.panes_of(windows)
        ]
        rows = self._stored(panes)
        pane_at = self._key_size - 1
        shared = [wanted[row[-1], row[:pane_at]].intersection(pane_windows(window, row[pane_at])) for row in rows]
        indexes = np.repeat(np.arange(len(rows)), list(map(len, shared)))
        column = pl.Series(WINDOW, [start for windows in shared for start in windows], pl.Int64)
        return set_columns(take_rows(from_tuples(rows, self._schema), indexes), [column])

    def _emit(self, old: pl.DataFrame | None, changed: pl.DataFrame) -> None:
        """Emit the results of changed rows. For overlapping windows, the frames have a row for each pane."""
        if not changed.height:
            return
        headers = None if self._group.window is None else EARLY
        try:
            results = self._finished(old, changed)
        except RECORD_ERRORS:  # Let the partitions find and report the groups that fail.
            before = {} if old is None else _by_owner(old)
            for owner, rows in _by_owner(changed).items():
                self._tables[owner].emit(before.get(owner), rows, headers)
            return
        owners = results.drop_in_place(OWNER).to_numpy()
        if owners[0] == owners[-1]:
            self._results(int(owners[0]), results, headers)
        elif old is not None and self._shares_groups(changed):
            # Later steps pair old and new results by key, and must not pair those of different partitions.
            for owner, rows in split_rows(results, owners):
                self._results(owner, rows, headers)
        else:
            self._results(owners, results, headers)

    def _finished(self, old: pl.DataFrame | None, changed: pl.DataFrame) -> pl.DataFrame:
        """Return the sorted results of changed rows. A row's result from `old` precedes it as an UPDATE_BEFORE."""
        rows = self._whole(changed)
        if old is not None and old.height:
            before = select_columns(self._whole(old), rows.columns)
            rows = stacked([marked(before, ChangeKind.UPDATE_BEFORE), marked(rows, ChangeKind.INSERT)]).rechunk()
        return self._aggregator.finish(rows)

    def _shares_groups(self, rows: pl.DataFrame) -> bool:
        """Return whether a group has rows in several partitions, which is possible only without repartitioning."""
        if self._group.needs_repartition:
            return False
        groups = set(to_tuples(select_columns(rows, [OWNER, *self._aggregator.group])))
        return len({group[1:] for group in groups}) < len(groups)

    def _whole(self, rows: pl.DataFrame) -> pl.DataFrame:
        """Merge the rows of panes into one row per group and window."""
        return self._aggregator.merge_rows(rows) if self._has_overlap and rows.height else rows


def _by_owner(rows: pl.DataFrame) -> dict[int, pl.DataFrame]:
    return dict(split_rows(drop_columns(rows, OWNER), rows[OWNER].to_numpy()))
