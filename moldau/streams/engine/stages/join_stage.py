"""The stages of the two sides of a stream-table join."""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.internal_formats import NO_KEY, SourceTimes, decode_join_record
from moldau.streams.columnar.batch import (
    CHANGE,
    HEADERS,
    KEY,
    ORIGIN,
    ROW,
    STREAM_TIME,
    TIME,
    ChangeKind,
    ColumnBatch,
    row_numbers,
)
from moldau.streams.columnar.headers import headers_column
from moldau.streams.columnar.owners import Owners
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.plan import JoinPlan
from moldau.streams.dsl.topology import steps
from moldau.streams.engine.join_tables import JoinTables
from moldau.streams.engine.joins import StreamTableJoin
from moldau.streams.engine.stages.stage import Logs, Stage
from moldau.streams.engine.stages.time_records import progress_by_partition, without_time_records
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.error_handling import (
    DroppedRecords,
    OriginalRecord,
)
from moldau.streams.state.time_progress import UNKNOWN


class JoinStage(Stage):
    """Joins the repartitioned records of a stream with a table, and runs the steps after the join."""

    def __init__(self, plan: JoinPlan, joining: StreamTableJoin, flow: Subtopology, *, in_step: bool) -> None:
        super().__init__([flow])
        self._in_step = in_step
        left = next(step for _, step in steps([plan.root]) if plan.step in step.next)
        self._name = plan.what.name
        self._joining = joining
        self._flow = flow
        self._value = left.value
        self._left = ValueSerde(left.value)
        self._times: dict[int, SourceTimes] = {}  # has an entry for each open partition
        # Use the committed stream time until every source partition has reported its time again.
        self._shown: dict[int, int] = {}

    def open(self, partition: int, times: str, logs: Logs) -> None:
        self._shown[partition] = int(times) if times else UNKNOWN
        for table in self._flow.tables:
            table.restore(partition, self._shown[partition], logs)
        self._times[partition] = SourceTimes(in_step=self._in_step)

    def close(self, partition: int) -> None:
        self._times.pop(partition, None)

    def await_silent_senders(self) -> None:
        for times in self._times.values():
            times.await_silent()

    @property
    def needs_every_commit(self) -> bool:
        return True  # The join tells its table which row versions it still needs.

    def feed(self, owners: Owners, records: RecordColumns) -> None:
        """Decode repartitioned stream records, join them, and run the later steps on the results."""
        records, owners = without_time_records(records, owners, self._times)
        if not len(records):
            return
        carried = [decode_join_record(value or b"") for value in records.values]
        try:
            rows = self._left.decode([record.value for record in carried])
        except Broken:
            rows = None
        keys = [None if key == NO_KEY else key for key in records.keys.to_list()]
        written = zip(carried, records.timestamps.tolist(), strict=True)
        times = [time if record.timestamp is None else record.timestamp for record, time in written]
        topic = self._flow.policy.source.topic

        def original(at: int) -> OriginalRecord:
            record = carried[at]
            return OriginalRecord(
                topic, record.partition, record.offset, keys[at], record.value, times[at], record.headers
            )

        rejections = DroppedRecords(self._flow.policy, len(records), original)
        stream_times = np.asarray([record.stream_time for record in carried], np.int64)
        columns = {KEY: pl.Series(keys, dtype=pl.Binary), TIME: np.asarray(times, np.int64), STREAM_TIME: stream_times}
        frame = pl.DataFrame(columns).with_columns(row_numbers(ORIGIN, len(keys)))
        if (headers := headers_column([record.headers for record in carried])) is not None:
            frame = frame.with_columns(headers.alias(HEADERS))
        if any(record.change != ChangeKind.INSERT for record in carried):
            frame = frame.with_columns(pl.Series(CHANGE, [record.change for record in carried], pl.Int8))
        if rows is None:
            rows, broken = self._left.decode_valid([record.value for record in carried])
            if not self._flow.policy.source.tolerant:
                where = original(broken[0].index)
                reason = f"the record of {topic}-{where.partition}, offset {where.offset} has another type"
                raise StateMismatch(self._name, f"{reason}: {broken[0]}")
            for error in broken:
                rejections.fail(error.index, error)
            frame = frame.filter(~pl.col(ORIGIN).is_in([error.index for error in broken]))
        batch = ColumnBatch(frame.with_columns(row_numbers(ROW, len(rows))), self._value, rows)
        partitions = np.asarray([record.partition for record in carried], np.int64)
        offsets = np.asarray([record.offset for record in carried], np.int64)
        for matched in self._joining.matched(batch, rejections, owners):
            self._flow.run(matched, rejections, owners, (partitions, offsets))

    def commit(self, now_ms: int) -> None:
        """Pass the event-time progress to the join and the steps after it, and commit their work."""
        progress = progress_by_partition(self._times)
        for partition, time in progress.items():
            shown = self._shown[partition] = max(self._shown[partition], time.shown)
            progress[partition] = time._replace(shown=shown, closing=max(shown, time.closing))
        self._joining.commit(progress, now_ms)
        self._flow.commit(progress, now_ms)

    def times(self, partition: int) -> str:
        return "" if self._shown[partition] == UNKNOWN else str(self._shown[partition])


class JoinTableStage(Stage):
    """Feeds a topic to the table in which joins look up their rows."""

    def __init__(self, topic: str, tables: JoinTables) -> None:
        super().__init__([])
        self._topic = topic
        self._tables = tables

    def open(self, partition: int, times: str, logs: Logs) -> None:  # noqa: ARG002
        self._tables.open(self._topic, partition, logs[self._topic])

    def close(self, partition: int) -> None:
        self._tables.close(self._topic, partition)

    def feed(self, owners: Owners, records: RecordColumns) -> None:
        assert isinstance(owners, int)
        self._tables.opened[self._topic, owners].feed_partition(owners, records)

    def commit(self, now_ms: int) -> None:
        """Do nothing. `JoinTables.commit` prunes the table after all joins have reported their watermarks."""
