"""The stage of a source topic, which feeds its streams and the tables that joins look up."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from moldau.streams.columnar.owners import Owners, runs
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.clock_filters import leads_to_clock_filter
from moldau.streams.dsl.topology import SourceNode, Step
from moldau.streams.engine.join_tables import TableCopier
from moldau.streams.engine.repeated_rows import without
from moldau.streams.engine.sources.stream_reader import StreamReader
from moldau.streams.engine.stages.stage import Logs, Stage
from moldau.streams.execution.stream_time import StreamTime
from moldau.streams.state.revision_horizon import RevisionHorizon
from moldau.streams.state.time_progress import TimeProgress, combined_progress

HORIZON_END = "/"


class SourceStage(Stage):
    """Feeds a source topic's partitions to its streams, and copies them for stream-table joins.

    `copiers` creates a partition's copiers. Streams skip the records before a partition's `start_offset`, but tables
    read them.
    """

    def __init__(
        self,
        readers: Sequence[StreamReader],
        copiers: Callable[[int], list[TableCopier]],
        start_offset: Callable[[int], int],
        new_time: Callable[[SourceNode, str], StreamTime],
    ) -> None:
        super().__init__([reader.flow for reader in readers])
        self.readers = readers
        self.running = readers  # A rebuild runs only some of the readers.
        self.copies: dict[int, list[TableCopier]] = {}  # has an entry for each open partition
        self.progress: dict[Step, dict[int, TimeProgress]] = {}  # each stream's progress at the last commit
        self.follows_reading = any(leads_to_clock_filter(flow.root) for flow in self.flows)
        self._copiers = copiers
        self._start_offset = start_offset
        self._new_time = new_time
        self._reporting = [shuffle for flow in self.flows for shuffle in flow.shuffles if shuffle.reports_offsets]
        self._offsets: dict[int, int] = {}
        self._read_ms: dict[int, int] = {}  # All records that existed at these wall-clock times were fed.

    def open(self, partition: int, times: str, logs: Logs) -> None:
        known = dict(enumerate(times.split(",")))
        for index, reader in enumerate(self.readers):
            horizon, _, stored = known.get(index, "").rpartition(HORIZON_END)
            time = reader.times[partition] = self._new_time(reader.flow.policy.source, stored)
            if reader.horizon is not None and horizon:
                reader.horizon.restore(list(map(int, horizon.split())))
            for table in reader.flow.tables:
                table.restore(partition, time.shown, logs)
        self.copies[partition] = self._copiers(partition)

    def close(self, partition: int) -> None:
        self.copies.pop(partition, None)
        self._offsets.pop(partition, None)
        self._read_ms.pop(partition, None)

    def feed(self, owners: Owners, records: RecordColumns) -> None:
        skipped: list[int] = []
        for partition, start, stop in runs(owners, len(records)):
            for copier in self.copies[partition]:
                copier.feed(records if isinstance(owners, int) else records.slice(start, stop))
            if first := self._start_offset(partition):
                skipped += range(start, start + int(records.offsets[start:stop].searchsorted(first)))
        for reader in self.running:
            if not skipped or reader.flow.root.is_table:
                reader.feed(owners, records)
            elif len(skipped) < len(records):
                reader.feed(
                    owners if isinstance(owners, int) else np.delete(owners, skipped), without(records, skipped)
                )

    def wait(self, partition: int, fetched_ms: int) -> None:
        """Tell the streams that a fetch at this time found no new records."""
        for reader in self.running:
            reader.times[partition].wait(fetched_ms)

    def read_until(self, partition: int, time_ms: int) -> None:
        """Record that all records that existed at this wall-clock time were fed."""
        if self.follows_reading and time_ms != self._read_ms.get(partition):
            self._read_ms[partition] = time_ms
            self.is_due = True

    def reached(self, partition: int, offset: int) -> None:
        """Tell the lookups that wait for this topic that all records before `offset` were fed."""
        for copier in self.copies[partition]:
            copier.reached(offset)
        if self._reporting and offset != self._offsets.get(partition):
            self._offsets[partition] = offset
            self.is_due = True
            for shuffle in self._reporting:
                shuffle.reached(partition, offset)

    def commit(self, now_ms: int) -> None:
        for reader in self.running:
            times = {partition: reader.times[partition] for partition in self.copies}
            progress = self._with_read_times({partition: time.progress() for partition, time in times.items()})
            patient = None
            if reader.flow.has_patient_targets:
                patient = self._with_read_times({at: time.patient_progress() for at, time in times.items()})
            if reader.horizon is not None and reader.horizon.is_due and progress:
                newest = max(time.shown for time in progress.values())
                reader.horizon.advance(combined_progress(progress.values()).closing, newest)
            self.progress[reader.flow.root] = progress
            reader.flow.commit(progress, now_ms, patient)

    def _with_read_times(self, progress: dict[int, TimeProgress]) -> dict[int, TimeProgress]:
        for partition, time_ms in self._read_ms.items():
            progress[partition] = progress[partition]._replace(read_ms=time_ms)
        return progress

    def times(self, partition: int) -> str:
        return ",".join([_encoded(reader.horizon) + reader.times[partition].encode() for reader in self.running])


def _encoded(horizon: RevisionHorizon | None) -> str:
    """Return the text that precedes a stream's time in the offset metadata."""
    return " ".join(map(str, horizon.stored)) + HORIZON_END if horizon is not None and horizon.stored else ""
