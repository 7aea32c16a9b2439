"""Loads one changelog partition of an aggregation into a store."""

from __future__ import annotations

from collections.abc import Sequence

import polars as pl

from moldau.streams.aggregation.partial.aggregate_store import AggregateStore
from moldau.streams.aggregation.partial.internal_formats import (
    SHAPE_KEY,
    TIMES_KEY,
    ChangelogFormat,
    TableCheckpoint,
    closing_record,
    is_metadata,
    restored_checkpoint,
)
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.summaries import stored_values
from moldau.streams.dsl.plan import TablePlan
from moldau.streams.errors import StateMismatch
from moldau.streams.state.changelog import Pair
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_file import LoadedSnapshot


class TableReplica:
    """The `Replica` of a table of partial aggregates: its rows, and the changelog's metadata records."""

    def __init__(self, plan: TablePlan, memory: MemoryBudget) -> None:
        self.aggregator = Aggregator(plan.what, plan.layout)
        self.store = AggregateStore(self.aggregator, memory)
        self.has_shape = False  # whether the changelog has a record with the state schema
        self._format = ChangelogFormat(self.aggregator)
        self._metadata: dict[bytes, bytes | None] = {}
        self._is_checked = False  # whether all stored values are known to have their declared types

    def load_snapshot(self, saved: LoadedSnapshot) -> None:
        with stored_values(self.aggregator.what.name):
            if saved.spilled:
                self.store.restore_spilled(saved.spilled)
            for frame in saved.frames:
                self.store.restore(self.aggregator.with_remainders(frame))
        self.load_checkpoint(saved.times)
        self.has_shape = True

    def load_checkpoint(self, encoded: bytes) -> None:
        """Replace the metadata with a checkpoint in the form that snapshots have."""
        revisable = restored_checkpoint({}, encoded).revisable
        self._metadata = dict(map(closing_record, revisable, revisable.values())) | {TIMES_KEY: encoded}

    def apply(self, pairs: Sequence[Pair], _timestamps: Sequence[int]) -> None:
        last = {key: value for key, value in pairs if key is not None}
        for key in [key for key in last if is_metadata(key)]:
            if (value := last.pop(key)) is None:
                self._metadata.pop(key, None)
            else:
                self._metadata[key] = value
        self._check_shape()
        with stored_values(self.aggregator.what.name):
            rows, deleted = self._format.decode_changes(last)
            self.store.restore(rows, deleted)
        self._is_checked = self._is_checked and self._has_declared_types(rows)

    def _check_shape(self) -> None:
        """Raise StateMismatch if the changelog names a state schema that the program cannot read."""
        aggregator = self.aggregator
        if shape := (self._metadata.get(SHAPE_KEY) or b"").decode():
            self.has_shape = True
            if shape not in (aggregator.shape, *aggregator.layout.earlier_shapes):
                raise StateMismatch(aggregator.what.name, f"it holds {shape}, and the program needs {aggregator.shape}")

    def _has_declared_types(self, rows: pl.DataFrame) -> bool:
        try:
            with stored_values(self.aggregator.what.name):
                self.aggregator.check(rows)
        except StateMismatch:
            return False
        return True

    def prepare(self) -> None:
        # A wrong type is an error only now, because later records may have overwritten the values of an old type.
        if self.aggregator.what.reduces and not self._is_checked:
            with stored_values(self.aggregator.what.name):
                for window in self.store.windows():
                    for rows in self.store.slices(window):
                        self.aggregator.check(rows)
            self._is_checked = True
        self.store.prepare_queries()

    def take_checkpoint(self) -> TableCheckpoint:
        """Return the last checkpoint, and forget the metadata. The task keeps it from now on."""
        stored = restored_checkpoint(self._metadata, b"")
        self._metadata = {}
        return stored

    def mark_standby(self, is_standby: bool) -> None:
        self.store.mark_standby(is_standby)

    def close(self) -> None:
        self.store.close()
