"""Runs the partitions of a table of partial aggregates."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial

import msgspec
import polars as pl

from moldau.streams.aggregation.partial.combined_partitions import CombinedPartitions
from moldau.streams.aggregation.partial.internal_formats import RepartitionFormat, SourceTimes
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.aggregation.partial.table_replica import TableReplica
from moldau.streams.columnar.batch import HEADERS, KEY
from moldau.streams.columnar.frames import constant_column
from moldau.streams.columnar.owners import Owners, concat_owned, owner_at, split_rows
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.plan import TablePlan
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.stages.stage import Logs, Stage
from moldau.streams.engine.stages.time_records import progress_by_partition, without_time_records
from moldau.streams.engine.step_horizons import StepHorizon, step_horizon
from moldau.streams.engine.step_runner import result_batch
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.execution.error_handling import DroppedRecords, OriginalRecord
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress, combined_progress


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
        self.in_step = False  # see `combined_progress`
        self._horizon = step_horizon(plan.step)
        self._changelog = changelog
        self._inputs = inputs
        self._total_partition = total_partition
        self._memory = memory
        self._now_ms = 0
        self._has_windows = plan.what.group.window is not None
        self._new: list[tuple[pl.DataFrame, Owners]] = []
        self._backlogged: set[int] = set()
        self._combined = CombinedPartitions(plan, self.aggregator, self.partitions, self._emit, flow.policy)

    @property
    def needs_every_commit(self) -> bool:
        return self.plan.what.group.follows_clock or self.flow.needs_every_commit

    @property
    def pending_rows(self) -> int:
        """The number of partial aggregates that the next commit will merge."""
        return sum(parts.height for parts, _ in self._new)

    def backlogged(self) -> set[int]:
        """Return the partitions that still have windows to close or delete, here or in a table after this one."""
        return self._backlogged.union(*(table.backlogged() for table in self.flow.tables))

    def restore(self, partition: int, time: int, logs: Logs) -> TablePartition:
        """Open a partition. `time` is the source's stream time, or UNKNOWN if the input is repartitioned."""
        log = logs[self.plan.changelog]
        replica = log.standby or TableReplica(self.plan, self._memory)
        assert isinstance(replica, TableReplica)
        log.read_into(replica)
        results = partial(self._emit, partition)
        early = partial(self._combined.defer_early, partition)
        table = TablePartition(
            self.plan, self._changelog(partition), results, early, self.flow.policy, self._inputs, replica
        )
        table.owns_total = partition == self._total_partition
        self.partitions[partition] = table
        table.horizon = self._horizon
        table.resume(log.end, time, in_step=self.in_step)
        return table

    def close(self, partition: int) -> None:
        self._new = [(rows, owner) for new in self._new for owner, rows in split_rows(*new) if owner != partition]
        self._backlogged.discard(partition)
        if table := self.partitions.pop(partition, None):
            table.state.close()

    def add(self, parts: pl.DataFrame, owners: Owners) -> None:
        """Take partial aggregates for the next commit."""
        if parts.height:
            self._new.append((parts, owners))

    def commit(self, progress: Mapping[int, TimeProgress], now_ms: int) -> None:
        """Merge the pending partial aggregates, close the windows that have ended, and pass the progress on."""
        self._now_ms = now_ms
        tables = self.partitions
        if self._horizon is not None and progress:
            progress = self._with_horizon(self._horizon, progress)
        added = self._merge_together(progress, now_ms)
        results = {at: tables[at].commit(added.pop(at, None), time, now_ms) for at, time in progress.items()}
        assert not added
        if self._has_windows:
            self._combined.emit_early()
            self._backlogged = {partition for partition in progress if tables[partition].has_backlog}
        self.flow.commit(results, now_ms)

    def _with_horizon(self, horizon: StepHorizon, progress: Mapping[int, TimeProgress]) -> dict[int, TimeProgress]:
        """Show the horizon this commit's input, and return the progress with the horizon as its watermark."""
        for parts, _ in self._new:
            horizon.note_parts(parts, self._now_ms)
        distinct = set(progress.values())
        senders = self.partitions[next(iter(progress))].times.shown()
        newest = max([*senders.values(), *(time.shown for time in distinct)])
        horizon.note_times(combined_progress(distinct).closing, newest, self._now_ms)
        applied = {time: horizon.applied(time) for time in distinct}
        return {partition: applied[time] for partition, time in progress.items()}

    def _merge_together(self, progress: Mapping[int, TimeProgress], now_ms: int) -> dict[int, pl.DataFrame]:
        """Merge the pending partial aggregates in one run if they are few. Return the unmerged ones by partition."""
        is_small = self._combined.takes(self.pending_rows, len(self.partitions))
        new = self._new
        self._new = []
        if new and is_small:
            return dict(self._combined.merge(*concat_owned(new), progress, now_ms))
        pieces: dict[int, list[pl.DataFrame]] = {}
        for parts, owners in new:
            for partition, rows in split_rows(parts, owners):
                pieces.setdefault(partition, []).append(rows)
        return {partition: pl.concat(frames) for partition, frames in pieces.items()}

    def committed(self) -> None:
        for table in self.partitions.values() if self._has_windows else ():
            table.committed()

    def _emit(self, owners: Owners, frame: pl.DataFrame, headers: bytes | None) -> None:
        """Run the steps after the aggregation on a frame of its results."""
        if headers is not None:
            frame = frame.hstack([constant_column(HEADERS, headers, pl.Binary, frame.height)])
        batch = result_batch(frame, self.plan.step, self._now_ms)
        if causes := self.flow.policy.clock.causes:
            batch.frame = causes.attach_groups(self.plan.step, batch.frame, self._now_ms)

        def original(at: int) -> OriginalRecord:
            value = ValueSerde(batch.value).encode(batch.rows[at])
            key = batch.frame[KEY][at]
            traced = batch.frame[HEADERS][at] if causes and HEADERS in batch.frame.columns else None
            return OriginalRecord(self.plan.what.name, owner_at(owners, at), None, key, value, None, traced)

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
        self._progress: dict[int, TimeProgress] | None = None  # caches the combined progress of `_times`

    def open(self, partition: int, times: str, logs: Logs) -> None:  # noqa: ARG002
        self._times[partition] = self._table.restore(partition, UNKNOWN, logs).times
        self._progress = None

    def close(self, partition: int) -> None:
        self._times.pop(partition, None)
        self._progress = None

    def available(self) -> Iterable[int]:
        return self._times.keys() - self.backlogged()

    def backlogged(self) -> set[int]:
        return self._table.backlogged()

    @property
    def needs_every_commit(self) -> bool:
        return self._table.needs_every_commit

    def feed(self, owners: Owners, records: RecordColumns) -> None:
        assert isinstance(owners, int)
        self._reported(owners)
        try:
            records, _ = without_time_records(records, owners, self._times)
            parts = self._format.decode(records.values)  # type: ignore[arg-type]
            self._table.aggregator.check(parts)
        except (msgspec.ValidationError, Broken) as error:
            reason = f"a value in its repartition topic has another type: {error}"
            raise StateMismatch(self._table.plan.what.name, reason) from None
        if causes := self._table.flow.policy.clock.causes:
            causes.receive(self._table.plan.step, records)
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
            self._reported(partition)

    def await_silent_senders(self) -> None:
        self._progress = None
        for times in self._times.values():
            times.await_silent()

    def _reported(self, partition: int) -> None:
        """Note that the times of a partition's senders may have changed."""
        self._table.partitions[partition].has_reports = True
        self._progress = None

    def commit(self, now_ms: int) -> None:
        if self._progress is None:
            self._progress = progress_by_partition(self._times)
        self._table.commit(self._progress, now_ms)
