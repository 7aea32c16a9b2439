"""Writes the changelog of an aggregation's state for one partition."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
import polars as pl

from moldau.streams.aggregation.partial.internal_formats import (
    SHAPE_KEY,
    TIMES_KEY,
    ChangelogFormat,
    SourceTimes,
    TableCheckpoint,
    closing_record,
)
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.table_replica import TableReplica
from moldau.streams.columnar.binary import ByteStrings
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.state.closed_windows import ClosedWindow, ClosedWindows
from moldau.streams.state.revision_horizon import RevisionHorizon


class TableChangelog:
    """Writes the changelog of an aggregation's state, for one partition.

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
        self.has_shape = False
        self._last_checkpoint = b""
        self._last_status: object = None  # what the last checkpoint depended on, besides the times of the sources

    def put(self, rows: pl.DataFrame) -> None:
        self.put_encoded(*self._format.encoded(rows))

    def put_encoded(self, keys: ByteStrings, values: ByteStrings) -> None:
        """Write rows to the changelog, preceded by the state schema if that has not been written yet."""
        if not self.has_shape:
            self._write([SHAPE_KEY], [self._aggregator.shape.encode()], None)
            self.has_shape = True
        self._write(keys, values, self._reached)

    def _reached(self, offset: int) -> None:
        """Note that the changelog record at `offset` has been written."""
        self.offset = offset + 1

    def delete(self, rows: pl.DataFrame) -> None:
        self._write(self._format.encoded_keys(rows), [None] * rows.height, None)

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
        status = self.has_shape, has_time, held, closings.final_before, closings.cursor, *closings.expired
        if status == self._last_status and not has_reports:
            return
        self._last_status = status
        checkpoint = msgspec.msgpack.encode(self.checkpoint(times, closings, horizon))
        if checkpoint != self._last_checkpoint and (self.has_shape or times.expected or has_time):
            self._last_checkpoint = checkpoint
            self._write([TIMES_KEY], [checkpoint], None)

    def resume(self, replica: TableReplica, end: int) -> TableCheckpoint:
        """Continue after the records that a replica has loaded, and return their last checkpoint.

        Raise StateMismatch if the state does not fit the program.
        """
        # If columns were added or removed, the changelog may have an old schema, so write the schema again.
        self.has_shape = replica.has_shape and not self._aggregator.layout.is_edited
        self.offset = end
        stored = replica.take_checkpoint()
        self._check(stored)
        return stored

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
