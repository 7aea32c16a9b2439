"""A stream-table join within one co-partitioned partition."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import KEY, ORIGIN, ROW, ColumnBatch, internal_columns, row_numbers
from moldau.streams.columnar.serde import Broken, schema_id
from moldau.streams.dsl.plan import JoinPlan
from moldau.streams.dsl.topology import REGISTRY_FORMATS
from moldau.streams.engine.error_handling import NULL_KEY, UNMATCHED, DroppedRecords
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.internal_formats import copied_marker, parse_copied_marker
from moldau.streams.state.snapshot_file import PendingSnapshot

LOOKUP_SHAPE = "values by key"
_DECODED_MAX = 1 << 17
_ROWS = 1 << 13  # rows per frame, so that other threads get the GIL in between


class JoinTable:
    """The table side: the latest value of each key."""

    def __init__(self, plan: JoinPlan, formats: TopicFormats) -> None:
        self._format = formats.decoder(plan.what.table.format, plan.what.table.value)
        self._has_schemas = plan.what.table.format in REGISTRY_FORMATS
        self.schema_ids: set[int] = set()  # of the values, which are decoded only when they are looked up
        self._is_nested = plan.what.table.value.is_nested
        self._values: dict[bytes, bytes] = {}
        self._decoded: dict[bytes, Any] = {}  # those that were looked up
        self.offset = 0  # the next offset of the table's topic
        self._read: set[int] = set()
        self._expected = -1

    @property
    def ready(self) -> bool:
        """Whether everything that the source topic held at startup is loaded."""
        return len(self._read) == self._expected

    def restore(self, log: Changelog, *, whole: bool) -> None:
        """Load the table's topic. `whole`: it is the source topic itself, not a copy that may be incomplete."""
        if whole:
            self._expected = 0
        for frame in log.saved.frames if log.saved is not None else ():
            self.put(frame.iter_rows())
        self.put(log.pairs)
        self.offset = log.end

    def snapshot(self) -> PendingSnapshot:
        values = self._values.copy()
        marks = [copied_marker(partition, self._expected) for partition in self._read]
        return PendingSnapshot(self.offset, LOOKUP_SHAPE, b"", lambda: _frames(chain(marks, values.items())))

    def put(self, pairs: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        for key, value in pairs:
            if key is None:
                continue
            partition = parse_copied_marker(key)
            if partition is not None:
                self._read.add(partition)
                # A process that started before partitions were added reports fewer.
                self._expected = max(self._expected, int(value or b"-1"))
            elif value is None:
                self._values.pop(key, None)
                self._decoded.pop(key, None)
            else:
                self._values[key] = value
                self._decoded.pop(key, None)
                if self._has_schemas and (found := schema_id(value)) is not None:
                    self.schema_ids.add(found)

    def get(self, key: bytes) -> Any:
        """The value, or None. Raises Broken where it cannot be decoded."""
        found = self._decoded.get(key)
        if found is None and (value := self._values.get(key)) is not None:
            (found,) = self._format.decode([value])
            if len(self._decoded) >= _DECODED_MAX:
                self._decoded.clear()
            if not self._is_nested:  # else joined records would share what a function may change
                self._decoded[key] = found
        return found


def _frames(pairs: Iterator[tuple[bytes, bytes]]) -> Iterator[pl.DataFrame]:
    while rows := list(islice(pairs, _ROWS)):
        yield pl.DataFrame(rows, schema={"key": pl.Binary, "value": pl.Binary}, orient="row")


class StreamTableJoin:
    """The stream side: joins records with the table."""

    def __init__(self, plan: JoinPlan, lookup: JoinTable) -> None:
        self._plan = plan
        self._lookup = lookup
        self._row = plan.step.value

    def matched(self, batch: ColumnBatch, rejections: DroppedRecords) -> ColumnBatch:
        """The records joined with the table's values for their keys. A null key matches nothing."""
        rows, places = [], []
        left_out: dict[str, list[int]] = {NULL_KEY: [], UNMATCHED: []}
        origins = batch.frame[ORIGIN].to_list()
        for place, (key, value) in enumerate(zip(batch.frame[KEY].to_list(), batch.selected(), strict=True)):
            try:
                match = None if key is None else self._lookup.get(key)
            except Broken as broken:
                name = self._plan.what.table.topic
                rejections.fail(origins[place], Broken(place, f"the value of {key!r} in table {name}: {broken}"))
                continue
            if match is None and not self._plan.what.keeps_unmatched:
                left_out[NULL_KEY if key is None else UNMATCHED].append(origins[place])
                continue
            try:
                rows.append(self._plan.what.combine(value, match))
            except TypeError as error:  # a user's function returned another type than it declared
                rejections.fail(origins[place], error)
                continue
            places.append(place)
        for reason, found in left_out.items():
            rejections.count(reason, found)
        return ColumnBatch(
            batch.frame.select(internal_columns(batch.frame))[places].with_columns(row_numbers(ROW, len(rows))),
            self._row,
            rows,
        )
