"""Writes the changelog of an aggregation's state for one partition, and restores the state from it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec
import polars as pl

from moldau.streams.aggregation.partial.aggregate_store import AggregateStore
from moldau.streams.aggregation.partial.internal_formats import (
    SHAPE_KEY,
    TIMES_KEY,
    ChangelogFormat,
    SourceTimes,
    TableCheckpoint,
    closing_record,
    is_metadata,
    restored_checkpoint,
)
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.summaries import stored_values
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.closed_windows import ClosedWindow, ClosedWindows
from moldau.streams.state.revision_horizon import RevisionHorizon


class TableChangelog:
    """Writes and restores the changelog of an aggregation's state, for one partition.

    `inputs` maps the table's input topics to their ids. `retracts` says that a later operator needs retractions.
    """

    def __init__(
        self, aggregator: Aggregator, writer: ChangelogWriter, inputs: Mapping[str, str], *, retracts: bool
    ) -> None:
        self.offset = 0  # All changelog records before this offset are included in the state.
        self._aggregator = aggregator
        self._write = writer.write
        self._inputs = dict(inputs)
        self._format = ChangelogFormat(aggregator)
        # Store whether results of open windows ("early results") are sent, so that a restart notices if this setting
        # has changed. Otherwise the table could retract early results that the previous run never sent.
        sends_early = retracts and aggregator.what.group.early_ms == 0
        self._grouping = aggregator.grouping + (" with early results" if sends_early else "")
        self._has_shape = False
        self._last_checkpoint = b""
        self._last_status: object = None  # what the last checkpoint depended on, besides the times of the sources

    def put(self, rows: pl.DataFrame) -> None:
        self.put_encoded(list(self._format.closed(rows)), list(self._format.values(rows)))

    def put_encoded(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Write rows to the changelog, preceded by the state schema if that has not been written yet."""
        if not self._has_shape:
            self._write([SHAPE_KEY], [self._aggregator.shape.encode()], None)
            self._has_shape = True
        self._write(keys, values, self._reached)

    def _reached(self, offset: int) -> None:
        """Note that the changelog record at `offset` has been written."""
        self.offset = offset + 1

    def delete(self, rows: pl.DataFrame) -> None:
        self._write(list(self._format.closed(rows)), [None] * rows.height, None)

    def save_closing(self, window: int, closing: ClosedWindow | None) -> None:
        key, value = closing_record(window, closing)
        self._write([key], [value], None)

    def checkpoint(
        self, times: SourceTimes, closings: ClosedWindows, horizon: RevisionHorizon | None
    ) -> TableCheckpoint:
        """Return an aggregation's event-time progress and closed windows, to be saved in its changelog."""
        windows = closings.final_before, closings.expired
        stored = msgspec.UNSET if horizon is None else horizon.stored
        return TableCheckpoint(
            times.expected,
            times.shown(),
            *windows,
            self._grouping,
            self._inputs,
            cursor=closings.cursor,
            horizon=stored,
        )

    def save_checkpoint(
        self,
        times: SourceTimes,
        closings: ClosedWindows,
        horizon: RevisionHorizon | None,
        *,
        has_time: bool,
        has_reports: bool,
    ) -> None:
        """Write the table's checkpoint to the changelog if it has changed. Write nothing before the first input.

        `has_reports` says whether `times` may have changed since the last call.
        """
        held = horizon and horizon.stored
        status = self._has_shape, has_time, held, closings.final_before, closings.cursor, *closings.expired
        if status == self._last_status and not has_reports:
            return
        self._last_status = status
        checkpoint = msgspec.msgpack.encode(self.checkpoint(times, closings, horizon))
        if checkpoint != self._last_checkpoint and (self._has_shape or times.expected or has_time):
            self._last_checkpoint = checkpoint
            self._write([TIMES_KEY], [checkpoint], None)

    def restore(self, log: Changelog, store: AggregateStore) -> TableCheckpoint:
        """Restore `store` and return the last checkpoint. Raise StateMismatch if the state does not fit the program."""
        with stored_values(self._aggregator.what.name):
            metadata = self._restore_rows(log, store)
        # If columns were added or removed, the changelog may have an old schema, so write the schema again.
        self._has_shape = (SHAPE_KEY in metadata or log.saved is not None) and not self._aggregator.layout.is_edited
        self.offset = log.end
        stored = restored_checkpoint(metadata, log.saved.times if log.saved is not None else b"")
        self._check(stored)
        return stored

    def _restore_rows(self, log: Changelog, store: AggregateStore) -> dict[bytes, bytes | None]:
        """Load the rows of the snapshot and changelog into `store`. Return the changelog's metadata records."""
        if log.saved is not None:
            if log.saved.spilled:
                store.restore_spilled(log.saved.spilled)
            for frame in log.saved.frames:
                store.restore(self._aggregator.with_remainders(frame))
        metadata: dict[bytes, bytes | None] = {}
        for batch in log.batches():
            last = {key: value for key, value in batch if key is not None}
            metadata.update((key, value) for key, value in last.items() if is_metadata(key))
            shape = (metadata.get(SHAPE_KEY) or b"").decode()
            if shape not in ("", self._aggregator.shape, *self._aggregator.layout.earlier_shapes):
                raise self._mismatch(f"it holds {shape}, and the program needs {self._aggregator.shape}")
            store.restore(*self._format.decode_changes(last))
        # Check types only at the end, because the changelog may have values of an old type that were overwritten later.
        if self._aggregator.what.reduces:
            for window in store.windows():
                for rows in store.slices(window):
                    self._aggregator.check(rows)
        store.prepare_queries()
        return metadata

    def _check(self, stored: TableCheckpoint) -> None:
        """Raise StateMismatch if the grouping or the input topics have changed since the checkpoint."""
        if stored.grouping not in (None, self._grouping):
            raise self._mismatch(f"it is grouped by {stored.grouping}, and the program groups by {self._grouping}")
        for topic, topic_id in stored.inputs.items():
            if self._inputs and self._inputs.get(topic) != topic_id:
                why = "was deleted and created again" if topic in self._inputs else "the table no longer reads"
                raise self._mismatch(f"it was computed from topic {topic}, which {why}")

    def _mismatch(self, reason: str) -> StateMismatch:
        return StateMismatch(self._aggregator.what.name, reason)
