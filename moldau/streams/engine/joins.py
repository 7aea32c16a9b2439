"""Implements the stream-table join. Each record is joined with the row version that was valid at its time."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import KEY, ORIGIN, TIME, ColumnBatch, internal_columns, numbered_batch
from moldau.streams.columnar.keys import group_keys
from moldau.streams.columnar.owners import Owners, owners_of, runs
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.serde import Broken
from moldau.streams.dsl.plan import JoinPlan
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.engine.join_tables import JoinTable
from moldau.streams.engine.key_forms import SAMPLE_KEYS, key_forms
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.execution.error_handling import NULL_KEY, UNMATCHED, DroppedRecords
from moldau.streams.operators.joins.joined_rows import RetractionMarker
from moldau.streams.state.time_progress import TimeProgress
from moldau.worker.renamed_fields import sampling

_DECODED_BYTES = 4 << 20  # the size limit of the cache of decoded values, measured in encoded bytes


class StreamTableJoin:
    """Joins a stream's records with the rows of a table.

    `table` is a function that returns a partition's table. The table is always opened before the first record arrives.
    """

    def __init__(self, plan: JoinPlan, table: Callable[[int], JoinTable | None], formats: TopicFormats) -> None:
        self._what = plan.what
        self._table = table
        self._marker = RetractionMarker(plan.step)
        self._key_forms = key_forms(plan.what)
        self._row = plan.step.value
        self._format = formats.row_decoder(plan.what.table, plan.what.table.value)
        self._is_nested = plan.what.table.value.is_nested
        self._decoded: dict[bytes, Any] = {}
        self._decoded_bytes = 0
        self._formats = formats
        self._samples = sampling(997)

    def matched(self, batch: ColumnBatch, rejections: DroppedRecords, owners: Owners) -> list[ColumnBatch]:
        """Return the records joined with the table's values. A null key matches nothing."""
        if not (self._what.table.is_global and self._what.on):  # the record key is already the join key
            return [self._matched(batch, batch.frame[KEY], rejections, owners)]
        keyed = rejections.attempt(batch, lambda piece: (piece, join_keys(piece, self._what.on)))
        return [self._matched(piece, keys, rejections, owners) for piece, keys in keyed]

    def commit(self, progress: Mapping[int, TimeProgress], now_ms: int) -> None:  # noqa: ARG002
        """Report the stream's watermark to the table.

        Also sample one of the table's keys, to check whether the stream and the table encode their keys differently.
        """
        for partition, time in progress.items():
            if table := self._table(partition):
                table.passed(time.shown)
                if not self._key_forms.is_decided:
                    self._key_forms.add(1, table.sample_key)

    def _look_up(self, keys: list[bytes | None], times: list[int], owners: Owners) -> list[bytes | None]:
        """Return the encoded row of each key at the given time, from the table of the key's partition."""
        matches: list[bytes | None] = []
        for partition, start, stop in runs(owners, len(keys)):
            table = self._table(partition)
            assert table is not None
            matches += table.rows.get_many(keys[start:stop], times[start:stop])
        return matches

    def _matched(
        self, batch: ColumnBatch, key_column: pl.Series, rejections: DroppedRecords, owners: Owners
    ) -> ColumnBatch:
        """Look up each key as of its record's time, and combine the values. Report the dropped records."""
        what = self._what
        rows = []
        places = []
        left_out: dict[str, list[int]] = {NULL_KEY: [], UNMATCHED: []}
        keys = key_column.to_list()
        origins = batch.frame[ORIGIN].to_list()
        matches = self._look_up(keys, batch.frame[TIME].to_list(), owners_of(batch.frame, owners))
        values = batch.selected()
        retractions = self._marker.retractions(batch.frame)
        for place, (data, value) in enumerate(zip(matches, values, strict=True)):
            if data is None and not what.keeps_unmatched and not retractions[place]:
                left_out[NULL_KEY if keys[place] is None else UNMATCHED].append(origins[place])
                continue
            try:
                match = None if data is None else self._decoded.get(data) or self._decode(data)
                rows.append(what.combine(value, match))
            except Broken as broken:
                reason = f"the value of {keys[place]!r} in table {what.table.topic}: {broken}"
                rejections.fail(origins[place], Broken(place, reason))
            except TypeError as error:  # a user's function returned another type than it declared
                rejections.fail(origins[place], error)
            else:
                places.append(place)
        if not self._key_forms.is_decided:
            self._key_forms.add(0, *key_column.drop_nulls().head(SAMPLE_KEYS))
        for reason, dropped in left_out.items():
            rejections.count(reason, dropped)
        frame = self._marker.marked(batch.frame.select(internal_columns(batch.frame)), values)[places]
        return numbered_batch(frame, self._row, rows)

    def _decode(self, data: bytes) -> Any:
        """Decode a table's value, and cache it if it is not nested. Raise Broken if it is invalid."""
        if next(self._samples):
            self._formats.check_fields(self._what.table, self._what.table.value, data)
        (value,) = self._format.decode([data])
        if not self._is_nested:  # nested values are not cached, because a user's function may mutate them
            if self._decoded_bytes > _DECODED_BYTES:
                self._decoded = {}
                self._decoded_bytes = 0
            self._decoded[data] = value
            self._decoded_bytes += len(data)
        return value


def join_keys(batch: ColumnBatch, on: Sequence[Expr]) -> pl.Series:
    """Compute the lookup key of each record from the expressions `on`."""
    frame = batch.with_fields(dict.fromkeys(name for expr in on for name in fields_of(expr)))
    columns = [to_polars(expr, batch.value.schema).alias(str(index)) for index, expr in enumerate(on)]
    return group_keys(frame.with_columns(columns).select(map(str, range(len(on))))).alias(KEY)
