"""Updates the rows of a table of partial aggregates, and emits their results.

A partial aggregate that fails to merge does not affect the others.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.bisection import bisected
from moldau.streams.aggregation.partial.aggregate_store import AggregateStore
from moldau.streams.aggregation.partial.partial_aggregates import (
    OFFSET,
    PARTITION,
    RECORDS,
    UPDATED,
    WINDOW,
    Aggregator,
    ignore_failure,
)
from moldau.streams.aggregation.partial.window_assignment import pane_start
from moldau.streams.columnar.batch import CHANGE, ChangeKind
from moldau.streams.columnar.frames import constant_column, select_columns
from moldau.streams.columnar.serde import key_of
from moldau.streams.dsl.topology import WINDOW_START
from moldau.streams.dsl.values.field_types import WIDE_INTEGER_HINT
from moldau.streams.dsl.windows import FixedWindow
from moldau.streams.execution.error_handling import (
    EXPIRED,
    RECORD_ERRORS,
    ErrorPolicy,
    OriginalRecord,
    reported_row,
    reported_rows,
)

ResultWriter = Callable[[pl.DataFrame, bytes | None], None]  # takes results and their packed headers


@dataclass(eq=False)
class TableRows:
    """Merges partial aggregates into a store, and emits the results.

    With `emits_old_values`, an updated result is preceded by the old result as an UPDATE_BEFORE.
    """

    aggregator: Aggregator
    store: AggregateStore
    _results: ResultWriter
    _policy: ErrorPolicy
    _partition: int
    emits_old_values: bool

    def emit(self, old: pl.DataFrame | None, changed: pl.DataFrame, headers: bytes | None = None) -> None:
        """Emit the results of the changed rows.

        With `emits_old_values`, a row that is also in `old` emits two results. The old result comes first, marked as
        UPDATE_BEFORE.
        """
        aggregator = self.aggregator
        results = aggregator.finish(changed, self._fail_group)
        if self.emits_old_values and old is not None and old.height:
            before = aggregator.finish(
                old.join(changed, on=aggregator.keys, how="semi", nulls_equal=True), ignore_failure
            )
            both = pl.concat([marked(before, ChangeKind.UPDATE_BEFORE), marked(results, ChangeKind.INSERT)])
            window = [] if aggregator.what.group.window is None else [WINDOW_START]
            results = both.sort([*window, *aggregator.group], maintain_order=True)
        self._results(results, headers)

    def delete(self, rows: pl.DataFrame) -> None:
        self.store.delete(rows)
        self._results(marked(self.aggregator.finish(rows, ignore_failure), ChangeKind.DELETE), None)

    def drop_expired(self, parts: pl.DataFrame) -> int:
        """Count the input records of these partial aggregates as dropped, and return their number."""
        records = int(parts[RECORDS].sum())
        rows = reported_rows(parts if self._policy.late_topic else parts.tail(1))
        letters = [_part_record(self.aggregator, self._policy, row) for row in rows]
        known = [each if (each.offset or 0) >= 0 else each._replace(offset=None) for each in letters]
        self._policy.drop_missed(self.aggregator.what.name, EXPIRED, records, known)
        return records

    def shorten(self, time: int) -> None:
        self._policy.shorten(self.aggregator.what.name, time)

    def combined(self, rows: pl.DataFrame, combine: Callable[[pl.DataFrame], pl.DataFrame]) -> pl.DataFrame:
        """Return `combine(rows)`, which merges the partial aggregates of each window.

        If `combine` raises for some groups, report these groups and leave them out.
        """
        try:
            return combine(rows)
        except RECORD_ERRORS as error:
            keys = rows.select(self.aggregator.keys).unique(maintain_order=True)
            if keys.height == 1:
                self._fail_group(keys.row(0)[:-1], self._explained(error))
                return rows.clear()
        halves = keys[: keys.height // 2], keys[keys.height // 2 :]
        parts = (rows.join(half, keys.columns, "semi", nulls_equal=True, maintain_order="left") for half in halves)
        return pl.concat(self.combined(part, combine) for part in parts)

    def _fail_group(self, group: Sequence[Any], error: Exception) -> None:
        """Report the error of one group to the error policy, and count one dropped record."""
        name = self.aggregator.what.name
        self._policy.fail(OriginalRecord(name, self._partition, None, key_of(group), None, None), error)

    def merge(self, parts: pl.DataFrame) -> pl.DataFrame:
        """Merge partial aggregates into the store, and return the new rows of their groups."""
        changed = [rows for _, rows in bisected(parts, self._merged, self._fail_part)]
        if len(changed) == 1:
            return changed[0]
        rows = pl.concat([pl.DataFrame(schema=self.aggregator.schema), *changed])
        return rows.unique(self.aggregator.keys, keep="last")

    def _merged(self, parts: pl.DataFrame) -> pl.DataFrame:
        """Merge partial aggregates atomically: nothing changes if a reduce raises or a sum overflows."""
        limit = self._policy.clock.size_limit if self._policy.source.tolerant else None
        return self.store.merge(select_columns(parts, self.aggregator.columns), limit)

    def _fail_part(self, part: pl.DataFrame, error: Exception) -> None:
        fail_part(self.aggregator, self._policy, reported_row(part, 0), self._explained(error))

    def _explained(self, error: Exception) -> Exception:
        """Translate polars' error for an overflowing sum into an OverflowError. Return other errors unchanged."""
        if not self.aggregator.what.reduces and isinstance(error, pl.exceptions.InvalidOperationError):
            return OverflowError(f"a sum of table {self.aggregator.what.name} overflows 64 bits{WIDE_INTEGER_HINT}")
        return error


def fail_part(aggregator: Aggregator, policy: ErrorPolicy, part: dict[str, Any], error: Exception) -> None:
    """Report a failed partial aggregate to the error policy, and count all its records as dropped."""
    record = _part_record(aggregator, policy, part)
    if part[RECORDS] > 1:
        place = f"in the aggregate of {part[RECORDS]} records of key {record.key!r}, starting at this offset"
        error.args = (f"{error} ({place})",)
    policy.fail(record, error, part[RECORDS])


def _part_record(aggregator: Aggregator, policy: ErrorPolicy, part: dict[str, Any]) -> OriginalRecord:
    """Convert a partial aggregate to a record, with the position of the first record in it."""
    hidden = [UPDATED, *aggregator.remainders]
    values = {column.name: part[column.name] for column in aggregator.parts if column.name not in hidden}
    first = next(iter(values.values()))
    value = first if aggregator.what.reduces and isinstance(first, bytes) else msgspec.json.encode(values)
    key = key_of([part[name] for name in aggregator.group])
    window = aggregator.what.group.window
    time = pane_start(window, part[WINDOW]) if isinstance(window, FixedWindow) and not window.by_clock else None
    return OriginalRecord(policy.source.topic, part[PARTITION], part[OFFSET], key, value, time)


def marked(results: pl.DataFrame, kind: ChangeKind) -> pl.DataFrame:
    """Return the results with a column that gives each row the change kind `kind`."""
    return results.hstack([constant_column(CHANGE, int(kind), pl.Int8, results.height)])
