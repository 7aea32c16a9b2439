"""Runs the partitions of a table of partial aggregates."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial

import msgspec
import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.columnar.batch import HEADERS, KEY
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.plan import TablePlan
from moldau.streams.engine.changelog_writer import ChangelogWriter
from moldau.streams.engine.error_handling import DroppedRecords, OriginalRecord
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.owners import Owners, owner_at, split_rows
from moldau.streams.engine.stages.stage import Logs, Stage
from moldau.streams.engine.stages.time_records import progress_by_partition, without_time_records
from moldau.streams.engine.step_runner import result_batch
from moldau.streams.engine.stream_time import UNKNOWN, TimeProgress
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.errors import StateMismatch
from moldau.streams.state.formats.internal_formats import RepartitionFormat, SourceTimes
from moldau.streams.state.memory_budget import MemoryBudget


class AggregationStage:
    """Merges partial aggregates into the owned partitions of a table, and runs the steps after it.

    If the input needs no repartitioning, the table runs as a part of the stage before it. Otherwise a `MergeStage`
    runs it. `changelog` returns a partition's writer, and `inputs` has the ids of the table's input topics.
    """

    def __init__(
        self,
        plan: TablePlan,
        flow: Subtopology,
        changelog: Callable[[int], ChangelogWriter],
        inputs: Mapping[str, str],
        total_partition: int,
        memory: MemoryBudget,
    ) -> None:
        self.plan = plan
        self.flow = flow
        self.aggregator = Aggregator(plan.what, plan.layout)
        self.partitions: dict[int, TablePartition] = {}
        self._changelog = changelog
        self._inputs = inputs
        self._total_partition = total_partition
        self._memory = memory
        self._now_ms = 0

    @property
    def needs_every_commit(self) -> bool:
        return self.plan.what.group.follows_clock or self.flow.needs_every_commit

    @property
    def pending_rows(self) -> int:
        """The number of partial aggregates that the next commit will merge."""
        return sum(table.pending_rows for table in self.partitions.values())

    def backlogged(self) -> set[int]:
        """Return the partitions that still have windows to close or delete, here or in a table after this one."""
        own = {partition for partition, table in self.partitions.items() if table.has_backlog}
        return own.union(*(table.backlogged() for table in self.flow.tables))

    def restore(self, partition: int, time: int, logs: Logs) -> TablePartition:
        """Open a partition. `time` is the source's stream time, or UNKNOWN if the input is repartitioned."""
        results = partial(self._emit, partition)
        table = TablePartition(
            self.plan, self._changelog(partition), results, self.flow.policy, self._inputs, self._memory
        )
        table.owns_total = partition == self._total_partition
        self.partitions[partition] = table
        table.restore(logs[self.plan.changelog], time)
        return table

    def close(self, partition: int) -> None:
        if table := self.partitions.pop(partition, None):
            table.state.close()

    def add(self, parts: pl.DataFrame, owners: Owners) -> None:
        """Take partial aggregates for the next commit."""
        for partition, rows in split_rows(parts, owners):
            self.partitions[partition].add(rows)

    def commit(self, progress: Mapping[int, TimeProgress], now_ms: int) -> None:
        """Merge the pending partial aggregates, close the windows that have ended, and pass the progress on."""
        self._now_ms = now_ms
        results = {partition: self.partitions[partition].commit(time, now_ms) for partition, time in progress.items()}
        self.flow.commit(results, now_ms)

    def committed(self) -> None:
        for table in self.partitions.values():
            table.committed()

    def _emit(self, owners: Owners, frame: pl.DataFrame, headers: bytes | None) -> None:
        """Run the steps after the aggregation on a frame of its results."""
        if headers is not None:
            frame = frame.with_columns(pl.lit(headers).alias(HEADERS))
        batch = result_batch(frame, self.plan.step, self._now_ms)

        def original(at: int) -> OriginalRecord:
            value = ValueSerde(batch.value).encode(batch.rows[at])
            return OriginalRecord(self.plan.what.name, owner_at(owners, at), None, batch.frame[KEY][at], value, None)

        self.flow.run(batch, DroppedRecords(self.flow.policy, len(batch), original), owners)


class MergeStage(Stage):
    """Receives the partial aggregates of a repartitioned table, in memory or from its repartition topic."""

    def __init__(self, table: AggregationStage, handover: Handover) -> None:
        super().__init__([table.flow])
        self.has_timers = table.plan.what.group.window is not None
        self._table = table
        self._handover = handover
        self._format = RepartitionFormat(table.aggregator)
        self._times: dict[int, SourceTimes] = {}  # has an entry for each open partition

    def open(self, partition: int, times: str, logs: Logs) -> None:  # noqa: ARG002
        self._times[partition] = self._table.restore(partition, UNKNOWN, logs).times

    def close(self, partition: int) -> None:
        self._times.pop(partition, None)

    def available(self) -> Iterable[int]:
        return self._times.keys() - self.backlogged()

    def backlogged(self) -> set[int]:
        return self._table.backlogged()

    @property
    def needs_every_commit(self) -> bool:
        return self._table.needs_every_commit

    def feed(self, owners: Owners, records: RecordColumns) -> None:
        assert isinstance(owners, int)
        try:
            parts = self._format.decode(without_time_records(records, self._times[owners]).values)  # type: ignore[arg-type]
            self._table.aggregator.check(parts)
        except (msgspec.ValidationError, Broken) as error:
            reason = f"a value in its repartition topic has another type: {error}"
            raise StateMismatch(self._table.plan.what.name, reason) from None
        self.add(parts, owners)

    def add(self, parts: pl.DataFrame, owners: Owners) -> None:
        """Take partial aggregates for the next commit."""
        self.is_due = True
        self._handover.count(parts)
        self._table.add(parts, owners)

    def report(self, partitions: Iterable[int], senders: Mapping[int, TimeProgress], sender_count: int) -> None:
        """Tell partitions how far the tasks before them have advanced."""
        self.is_due = True
        for partition in partitions:
            self._times[partition].update(senders, sender_count)

    def commit(self, now_ms: int) -> None:
        self._table.commit(progress_by_partition(self._times), now_ms)
