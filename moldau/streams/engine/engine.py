"""Runs all tasks of one process, and turns input records into writes without any I/O of its own.

A worker feeds it and performs the writes in transactions; the test driver does the same in memory. The outputs, state
changes and input offsets of one commit must be written atomically.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection, Mapping
from functools import partial

import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.core.protocol.partitioner import partition_of
from moldau.serialization.copy_origin import OriginMarker
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.result_headers import early_writer
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.aggregation.stored.stored_aggregation import StoredAggregation
from moldau.streams.columnar.batch import HEADERS, KEY
from moldau.streams.columnar.records import RecordColumns, from_lists
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.materialized import RecentResultsNode
from moldau.streams.dsl.plan import ExecutionPlan, JoinPlan, OperatorPlan, TablePlan
from moldau.streams.dsl.topology import TOTAL, Step
from moldau.streams.dsl.windowing import early_interval_of
from moldau.streams.engine.changelog_writer import ChangelogWriter
from moldau.streams.engine.error_handling import BulkWriter, DroppedRecords, ErrorPolicy, OriginalRecord, RecordWriter
from moldau.streams.engine.frontiers import Frontier, Frontiers, flow_name, frontier_key
from moldau.streams.engine.join_tables import JoinTables, TableCopier, table_shape
from moldau.streams.engine.joins import StreamTableJoin
from moldau.streams.engine.missing_fields import MissingFields
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.engine.recent_drops import RecentDrops
from moldau.streams.engine.recent_shuffle import RecentShuffleWriter
from moldau.streams.engine.repartition import AggregateRepartitioner, JoinRepartitioner
from moldau.streams.engine.retractions import SENT_SHAPE, SentResults
from moldau.streams.engine.shuffle import ShuffleWriter
from moldau.streams.engine.sources.change_shuffle import ChangeShuffleWriter
from moldau.streams.engine.sources.lookup_rows import TableContext
from moldau.streams.engine.step_runner import result_batch
from moldau.streams.engine.stream_time import FUTURE, UNKNOWN, EngineClock, StreamTime, TimeProgress, combined_progress
from moldau.streams.engine.tasks import JoinTask, MergeTask, SourceTask, StreamReader, StreamTask, Subtopology
from moldau.streams.engine.topic_formats import SchemaIds, TopicFormats
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_manager import Stateful

Partition = tuple[str, int]
Logs = Mapping[str, Changelog]

_SHUFFLE_WRITERS: dict[type, type[ShuffleWriter]] = {
    CapturedRowsNode: ChangeShuffleWriter,
    RecentResultsNode: RecentShuffleWriter,
}
_COMMIT_BYTES = 16 << 20
_TIGHT_ROWS = 1 << 14  # when memory is low, commit once aggregations have this many pending rows


class StreamEngine:
    """Runs all tasks of one process.

    `partitions` has the partition count of each topic. The caller keeps `clock` current.
    """

    def __init__(
        self,
        plan: ExecutionPlan,
        partitions: Mapping[str, int],
        write: RecordWriter,
        clock: EngineClock | None = None,
        topic_ids: Mapping[str, str] | None = None,
        formats: TopicFormats | None = None,
        memory: MemoryBudget | None = None,
    ) -> None:
        self.memory = memory or MemoryBudget()
        self.formats = formats or TopicFormats(plan)
        self.clock = clock or EngineClock()
        self.topic_ids = topic_ids or {}
        self._warnings = LogLimiter(logging.getLogger("moldau.streams"))
        self.plan = plan
        self.write = write
        self.write_many: BulkWriter | None = None  # set by the worker
        self.dropped: Counter[str] = Counter()
        self.recent_drops = RecentDrops()
        self.missing_fields = MissingFields()
        self.origins: OriginMarker | None = None  # adds origin headers to dead letters; set by the worker
        self.fed: Counter[str] = Counter()  # the number of processed records, by topic
        self.tables: dict[tuple[str, int], TablePartition] = {}
        self.join_tables = JoinTables(plan, partitions, TableContext(self.formats, self.memory, write, self._drop))
        self.partitions = partitions
        self.start_offsets: dict[Partition, int] = {}  # streams start at these offsets; tables ignore them
        # The times up to which each task has written all its results. They were committed together with the task's
        # offset.
        self.stored_frontiers: dict[Partition, Frontiers] = {}
        self._tasks: dict[Partition, StreamTask] = {}
        self._flows: dict[Partition, dict[Step, Subtopology]] = {}  # each task's subtopologies, by first step
        self._merges = {table.repartition: table for table in plan.tables.values() if table.repartition}
        self._joins = {join.repartition: join for join in plan.joins.values() if join.repartition}
        self._operators = {operator.repartition: operator for operator in plan.operators.values()}
        self.operators: dict[tuple[str, int], OperatorTask] = {}  # by name and partition
        self.sent: dict[Partition, SentResults] = {}  # by changelog partition
        self._sides = self.join_tables.joins

    def _tables_in(self, topic: str) -> list[TablePlan]:
        """Return the aggregations that keep their state in this topic's tasks."""
        return [table for table in self.plan.tables.values() if (table.repartition or table.source) == topic]

    def logs(self, topic: str) -> list[str]:
        """Return the topics from which the tasks of `topic` restore their state in `open`.

        A task must read its partition of each of these topics to the end.
        """
        if topic in self._sides:
            return [topic]
        sent = self.plan.sent_changelogs(topic)
        if topic in self._operators:
            return [self._operators[topic].changelog, *sent]
        return [table.changelog for table in self._tables_in(topic)] + sent

    def shape(self, log: str) -> str:
        """Return the state schema that a snapshot of the changelog `log` must have."""
        for table in self.plan.tables.values():
            if table.changelog == log:
                return Aggregator(table.what, table.layout).columns_shape
        if log in self.plan.sent:
            return SENT_SHAPE
        if log in self._sides:
            return table_shape(self._sides[log][0])
        return next(
            plan.layout.stored_shape(plan.what.shape) for plan in self._operators.values() if plan.changelog == log
        )

    def states(self) -> dict[Partition, Stateful]:
        """Return the states that can be snapshotted, by changelog partition."""
        tables = {(table.changelog, partition): table for (_, partition), table in self.tables.items()}
        operators = {(self.plan.operators[name].changelog, at): task for (name, at), task in self.operators.items()}
        return {**tables, **operators, **self.join_tables.opened, **self.sent}

    def is_open(self, topic: str, partition: int) -> bool:
        """Return whether a partition has a task, which means that its state is restored."""
        return (topic, partition) in self._tasks

    def watermarks(self) -> dict[int, int]:
        """Return the time up to which each source, table and operator closes windows, by `Step.number`.

        Any thread may call this.
        """
        by_step: dict[int, list[TimeProgress]] = {}
        for task in list(self._tasks.values()):
            for root, progress in task.progress if isinstance(task, SourceTask) else ():
                by_step.setdefault(root.number, []).append(progress)
        for (name, _), table in list(self.tables.items()):
            by_step.setdefault(self.plan.tables[name].step.number, []).append(table.progress)
        for operator in list(self.operators.values()):
            by_step.setdefault(operator.plan.step.number, []).append(operator.progress)
        times = {number: combined_progress(partitions).closing for number, partitions in by_step.items()}
        return {number: time for number, time in times.items() if 0 <= time < FUTURE}

    def partition_times(self) -> dict[Step, list[tuple[int, Partition]]]:
        """Return the known stream times of each source's partitions."""
        times: dict[Step, list[tuple[int, Partition]]] = {}
        for place, task in self._tasks.items():
            for root, progress in task.progress if isinstance(task, SourceTask) else ():
                if 0 <= progress.shown < FUTURE:
                    times.setdefault(root, []).append((progress.shown, place))
        return times

    def repartition_partitions(self) -> list[Partition]:
        """Return the assigned partitions of repartition topics."""
        topics = {*self._merges, *self._joins, *self._operators}
        return [place for place in list(self._tasks) if place[0] in topics]

    def is_replayed(self, topic: str) -> bool:
        """Return whether a topic is read from its beginning at each start, ignoring its committed offset."""
        return topic in self._sides

    def ready(self, topic: str, partition: int) -> bool:
        """Return whether a partition may be read, because its task has no backlog.

        Before feeding the records, the caller must also check that `join_tables` has the rows that they need.
        """
        return not self._has_backlog((topic, partition))

    def open(self, topic: str, partition: int, times: str, logs: Logs) -> None:
        """Start the task of a partition, and restore its state from `logs`.

        `times` is what `times()` returned when the partition's offset was committed. Raise StateMismatch if the state
        does not fit. After any error, the task is closed.
        """
        try:
            self._open(topic, partition, times, logs)
        except BaseException:
            self.close(topic, partition)
            raise

    def _open(self, topic: str, partition: int, times: str, logs: Logs) -> None:
        """Create and register the kind of task that the topic needs, and restore its state."""
        if topic in self._merges:
            table = self._table(self._merges[topic], partition)
            table.restore(logs[self._merges[topic].changelog], UNKNOWN)
            self._tasks[topic, partition] = MergeTask(table)
        elif topic in self._operators:
            self._tasks[topic, partition] = self._operator(self._operators[topic], partition, logs)
        elif topic in self._sides:
            self._tasks[topic, partition] = self.join_tables.open(topic, partition, logs[topic])
        elif topic in self._joins:
            join = self._joins[topic]
            flow = self._flow(join.step, topic, partition, int(times) if times else UNKNOWN, logs)
            self._tasks[topic, partition] = JoinTask(join, self._joining(join, partition), flow, times)
        else:
            self._tasks[topic, partition] = self._source(topic, partition, times, logs)
        self._open_sent(topic, partition, logs)

    def _open_sent(self, topic: str, partition: int, logs: Logs) -> None:
        """Restore the results that a task has already sent to later steps. They are needed for retractions.

        Only the changelogs in `logs` are restored.
        """
        for log, plan in self.plan.sent.items():
            if plan.source == topic and log in logs:
                changelog = ChangelogWriter(log, partition, self.write, self.write_many)
                sent = self.sent[log, partition] = SentResults(plan, changelog, self.memory)
                sent.restore(logs[log])
                self._flows[topic, partition][plan.path[0]].runner.sent[plan.path[-1]] = sent

    def close(self, topic: str, partition: int) -> None:
        """Discard a partition's task.

        This is done after a reassignment, or if the task's changes were not committed.
        """
        self._tasks.pop((topic, partition), None)
        self._flows.pop((topic, partition), None)
        for log in self.logs(topic):
            if sent := self.sent.pop((log, partition), None):
                sent.store.close()
        if topic in self._operators and (
            task := self.operators.pop((self._operators[topic].what.name, partition), None)
        ):
            task.close()
        self.join_tables.close(topic, partition)
        for plan in self._tables_in(topic):
            if table := self.tables.pop((plan.what.name, partition), None):
                table.state.close()

    def schema_ids(self, topic: str, partition: int, records: RecordColumns) -> SchemaIds:
        """Return the ids of the schemas to fetch before `records` are fed. `feed` never calls the registry."""
        return self.join_tables.schema_ids(topic, partition, records)

    def feed(self, topic: str, partition: int, records: RecordColumns) -> None:
        """Process a partition's records. Raise TaskFailed if a record stops the program."""
        self.fed[topic] += len(records)
        if faust := self.plan.faust_changelogs.get(topic):
            keys, values = list(map(faust.key, records.keys)), list(map(faust.value, records.values))
            records = from_lists(keys, values, records.timestamps.tolist(), records.offsets.tolist())
        self.join_tables.prepare_lookups(topic)
        self._tasks[topic, partition].feed(records)

    def wait(self, topic: str, partition: int, now_ms: int | None) -> None:
        """Tell a source task that its partition was read to the end.

        `now_ms` is the time of the last empty fetch at the high watermark.
        """
        task = self._tasks[topic, partition]
        # Only source tasks can become idle by themselves. Other tasks get their time from upstream tasks.
        if isinstance(task, SourceTask) and now_ms is not None:
            task.wait(now_ms)

    def read_until(self, place: Partition, time_ms: int) -> None:
        """Tell a source task that it was fed all records that existed at this wall-clock time."""
        if isinstance(task := self._tasks.get(place), SourceTask):
            task.read_ms = time_ms

    def reached(self, positions: Mapping[Partition, int]) -> None:
        """Tell the tasks that all records before these offsets were fed. Call this before a commit."""
        for place, offset in positions.items():
            if isinstance(task := self._tasks.get(place), SourceTask):
                task.reached(offset)
            elif table := self.join_tables.opened.get(place):
                table.reached(place[1], offset)

    def commit(self, now_ms: int) -> None:
        """Write the outputs and state changes of everything that was fed."""
        budget = self.clock.budget
        budget.begin(is_tight=self.memory.is_tight)
        for place, task in list(self._tasks.items()):
            had_time = budget.has_time
            task.commit(now_ms)
            # If this task used up the time budget, move it to the end, so that the others go first in the next commit.
            if had_time and not budget.has_time:
                self._tasks = {other: kept for other, kept in self._tasks.items() if other != place} | {place: task}
        self.join_tables.commit()
        self.missing_fields.report()
        self.memory.check()

    def committed(self) -> None:
        """Make the state of the committed transaction visible to queries.

        This does not use the disk, so a rebalance callback may call it.
        """
        self.memory.committed()
        for table in self.tables.values():
            table.committed()

    def backlogged(self) -> list[Partition]:
        """Return the partitions whose work did not fit into the last commit. They are not `ready` yet."""
        return [place for place in self._tasks if self._has_backlog(place)]

    @property
    def has_more_work(self) -> bool:
        """Whether another commit has something to do, even without new records."""
        has_windows = any(table.has_backlog for table in self.tables.values())
        return has_windows or any(task.has_backlog or task.cancel_calls for task in self.operators.values())

    @property
    def is_full(self) -> bool:
        """Whether so much input is pending that the caller should commit early.

        Operators process their input during the commit, within a time budget. Any input left over must be saved in
        their state. Committing early avoids that cost.
        """
        if self.memory.is_tight:
            stored = (task.operator for task in self.operators.values() if isinstance(task.operator, StoredAggregation))
            rows = sum(table.pending_rows for table in self.tables.values())
            if rows + sum(operator.pending_rows for operator in stored) >= _TIGHT_ROWS:
                return True
        return sum(task.fed_bytes for task in self.operators.values()) >= _COMMIT_BYTES

    def _has_backlog(self, place: Partition) -> bool:
        if isinstance(task := self._tasks.get(place), OperatorTask):
            return task.has_backlog
        tables = (self.tables.get((plan.what.name, place[1])) for plan in self._tables_in(place[0]))
        return any(table is not None and table.has_backlog for table in tables)

    def times(self, topic: str, partition: int) -> str:
        """Return the encoded stream times to store with the partition's committed offset."""
        task = self._tasks[topic, partition]
        return task.times() if isinstance(task, SourceTask | JoinTask) else ""

    def frontiers(self, topic: str, partition: int, roots: Collection[Step] | None = None) -> Frontiers:
        """Return how far a task has written its results, to be stored with its committed offset.

        If `roots` is given, only these steps are included.
        """
        flows = self._flows.get((topic, partition), {})
        # If a topic is read both as a stream and as a table, the two would be stored under the same key. Sort the
        # stream last, so that its progress overwrites the table's.
        ordered = sorted(flows, key=lambda root: not root.is_table)
        return {self._frontier_key(root): flows[root].frontier for root in ordered if roots is None or root in roots}

    def _frontier_key(self, root: Step) -> str:
        return frontier_key(self.plan.stored_name(flow_name(root)))

    def _source(self, topic: str, partition: int, times: str, logs: Logs) -> SourceTask:
        """Create the task of an input partition."""
        known = times.split(",")
        streams = []
        for index, root in enumerate(self.plan.sources.get(topic, [])):
            time = StreamTime(self.plan.stream_of(root), self.clock, known[index] if index < len(known) else "")
            flow = self._flow(root, topic, partition, time.shown, logs)
            streams.append(StreamReader((topic, partition), flow, time, self._warnings))
        copies = [
            TableCopier(join, partition, self.partitions[join.table], self.join_tables.context)
            for join in self.plan.table_sources.get(topic, [])
        ]
        return SourceTask(streams, copies, lambda: self.start_offsets.get((topic, partition), 0))

    def _flow(self, root: Step, topic: str, partition: int, time: int, logs: Logs) -> Subtopology:
        """Create the subtopology that starts at `root`, and attach its aggregations, joins and operators."""
        write = self.write if early_interval_of(root) is None else early_writer(self.write, self.clock)
        flow = Subtopology(root, write, self._policy(root), self.formats, self.missing_fields)
        flow.frontier = self.stored_frontiers.get((topic, partition), {}).get(self._frontier_key(root), Frontier())
        self._flows.setdefault((topic, partition), {})[root] = flow
        place = (partition, self.partitions[topic])
        ordered = (output for output in self.plan.ordered_outputs if self.partitions[output] == place[1])
        flow.sinks.write_many = self.write_many if write is self.write else None
        flow.sinks.partitions = dict.fromkeys(ordered, partition)
        for plan in self.plan.tables.values():
            if plan.root is not root:
                continue
            if plan.repartition:
                targets = self.partitions[plan.repartition]
                flow.attach(plan.step, AggregateRepartitioner(plan, place, targets, flow.policy))
            else:
                table = self._table(plan, partition)
                table.restore(logs[plan.changelog], time)
                flow.attach(plan.step, table)
        for join in self.plan.joins.values():
            if join.root is root and not join.repartition:
                flow.attach(join.step, self._joining(join, partition))
            elif join.root is root:
                targets = self.partitions[join.repartition]
                flow.attach(join.step, JoinRepartitioner(join, place, targets, flow.policy))
        for operator in self.plan.operators.values():
            for port in operator.inputs.values():
                if port.root is root:
                    target = (operator.repartition, self.partitions[operator.repartition])
                    writer = _SHUFFLE_WRITERS.get(type(operator.what), ShuffleWriter)
                    flow.attach(port.step, writer(port, place, target, flow.policy))
        return flow

    def _operator(self, plan: OperatorPlan, partition: int, logs: Logs) -> OperatorTask:
        """Create and register the task for one partition of an operator."""
        flow = self._flow(plan.step, plan.repartition, partition, UNKNOWN, logs)
        policies = [self._policy(plan.inputs[index].root) for index in sorted(plan.inputs)]
        changelog = ChangelogWriter(plan.changelog, partition, self.write, self.write_many)
        task = OperatorTask(plan, partition, flow, policies, changelog, self.clock, logs[plan.changelog], self.memory)
        task.source_ends = self.join_tables.source_ends(plan.repartition, partition)
        task.owns_total = self._owns_total(plan.repartition, partition)
        self.operators[plan.what.name, partition] = task
        return task

    def _joining(self, join: JoinPlan, partition: int) -> StreamTableJoin:
        """Create the stream-table join for one partition."""
        return StreamTableJoin(join, partial(self.join_tables.of, join, partition), self.formats)

    def _table(self, plan: TablePlan, partition: int) -> TablePartition:
        """Create and register one partition of an aggregation, with the steps that process its results."""
        flow = self._flow(plan.step, plan.repartition or plan.source, partition, UNKNOWN, {})
        policy = self._policy(plan.step)
        table: TablePartition

        def results(frame: pl.DataFrame, headers: bytes | None) -> None:
            """Run the steps after an aggregation on a frame of its results."""
            if headers is not None:
                frame = frame.with_columns(pl.lit(headers).alias(HEADERS))
            batch = result_batch(frame, plan.step, table.now_ms)

            def original(at: int) -> OriginalRecord:
                value = ValueSerde(batch.value).encode(batch.rows[at])
                return OriginalRecord(plan.what.name, partition, None, batch.frame[KEY][at], value, None)

            flow.run(batch, DroppedRecords(policy, len(batch), original))

        topics = (policy.source.topic, plan.repartition)
        inputs = {topic: self.topic_ids[topic] for topic in topics if topic in self.topic_ids}
        changelog = ChangelogWriter(plan.changelog, partition, self.write, self.write_many)
        table = TablePartition(plan, changelog, results, policy, inputs, flow.commit, self.memory)
        table.owns_total = self._owns_total(plan.repartition or plan.source, partition)
        self.tables[plan.what.name, partition] = table
        return table

    def _owns_total(self, topic: str, partition: int) -> bool:
        """Return whether this partition holds the single row of an aggregation without keys."""
        return partition == partition_of(TOTAL.encode(), self.partitions[topic])

    def _policy(self, root: Step) -> ErrorPolicy:
        """Return the error policy for the steps that start at `root`."""
        source = self.plan.stream_of(root)
        updates = root.label in self.plan.sql_stages and not root.has_event_time
        return ErrorPolicy(source, self.write, self.dropped, self.clock, self.recent_drops, self.origins, updates)

    def _drop(self, reason: str, record: tuple[str, int, int]) -> None:
        """Count a dropped record, and keep its position as an example."""
        self.dropped[reason] += 1
        self.recent_drops.add(reason, record, self.clock.now_ms)
