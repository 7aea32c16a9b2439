"""Runs all tasks of one process, and turns input records into writes without any I/O of its own.

A worker feeds it and performs the writes in transactions; the test driver does the same in memory. The outputs, state
changes and input offsets of one commit must be written atomically.

A task is one partition of a source topic or repartition topic, and the tasks of a topic form a stage. A commit runs the
stages in the order of the plan, and each hands its rows to the next in memory. The caller repeats these calls:

    feed, wait -> handover.expect -> reached -> commit -> (the transaction commits) -> committed
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property
from graphlib import TopologicalSorter
from itertools import chain, repeat

from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.columnar.owners import Owners
from moldau.streams.columnar.records import RecordColumns, from_lists
from moldau.streams.dsl.plan import ExecutionPlan, JoinPlan, OperatorPlan, TablePlan, source_topics, task_topic
from moldau.streams.dsl.topology import Step
from moldau.streams.engine.context import EngineContext
from moldau.streams.engine.frontiers import Frontier, Frontiers, flow_name, frontier_key
from moldau.streams.engine.join_tables import table_shape
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.engine.outputs.held_rows import without_held_rows
from moldau.streams.engine.retractions import SENT_SHAPE, SentStore
from moldau.streams.engine.stages.builder import StageBuilder
from moldau.streams.engine.stages.operator_stage import OperatorStage
from moldau.streams.engine.stages.source_stage import SourceStage
from moldau.streams.engine.stages.stage import Logs, Stage
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.engine.topic_formats import SchemaIds, TopicFormats
from moldau.streams.execution.error_handling import RecordWriter
from moldau.streams.execution.stream_time import HEARTBEAT_MS, ClockMode, EngineClock
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_manager import Stateful
from moldau.streams.state.time_progress import FUTURE, TimeProgress, combined_progress

Partition = tuple[str, int]

_COMMIT_BYTES = 16 << 20
# Tables and their joins hold several copies of a commit's rows. With fewer rows, a join rewrites its pages more often.
_TABLE_PARTITION_ROWS = 40_000
_TIGHT_ROWS = 1 << 14  # when memory is low, commit once aggregations have this many pending rows
_TIMER_INTERVAL_MS = 500  # While other stages have input, a stage without input checks its timers this often.
_SILENT_MS = 2 * HEARTBEAT_MS


class StreamEngine(EngineContext):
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
        super().__init__(plan, partitions, write, clock, topic_ids, formats, memory)
        self.fed: Counter[str] = Counter()  # the number of processed records, by topic
        # The times up to which each task has written all its results. They were committed together with the task's
        # offset.
        self.stored_frontiers: dict[Partition, Frontiers] = {}
        # The caller lists here the source topics that were fed only a part of a database transaction.
        self.incomplete_topics: set[str] = set()
        self.moved: set[Partition] = set()  # the tasks whose times or frontiers have changed; the caller empties it
        self._builder = StageBuilder(self)
        self._stages: dict[str, Stage] = {}  # by topic, each after the stages that send to it
        self._sources: dict[str, SourceStage] = {}
        self._keyed_flows: dict[str, list[tuple[str, Subtopology]]] = {}  # by topic, each with its frontier's key
        self._ranks = _topic_ranks(plan)
        self._open: set[Partition] = set()
        self._task_count = sum(partitions[topic] for topic in plan.inputs)
        self._repartition_topics = {stage.repartition for stage in plan.stages}
        self._stored: defaultdict[str, list[TablePlan | OperatorPlan]] = defaultdict(list)  # by their tasks' topic
        for stage in plan.stages:
            if not isinstance(stage, JoinPlan):
                self._stored[task_topic(stage)].append(stage)
        self._ran: list[str] = []  # the topics of the stages that ran in the last commit
        self._backlogged: set[Partition] = set()
        self._is_reassigned = False
        self._has_input = False
        self._timers_ms = 0  # when the timers of all stages were last checked
        self._heartbeats_ms = 0  # when the stages last looked for silent senders
        self._repeat_round = 0
        has_tables = any(root.is_table for roots in plan.sources.values() for root in roots)
        self._commit_rows = _TABLE_PARTITION_ROWS * max(partitions.values()) if has_tables else None

    # The state and its owners.

    def logs(self, topic: str) -> list[str]:
        """Return the topics from which the tasks of `topic` restore their state in `open`.

        A task must read its partition of each of these topics to the end.
        """
        if self.is_replayed(topic):
            return [topic]
        return [stage.changelog for stage in self._stored[topic]] + self.plan.sent_changelogs(topic)

    def shape(self, log: str) -> str:
        """Return the state schema that a snapshot of the changelog `log` must have."""
        for table in self.plan.tables.values():
            if table.changelog == log:
                return Aggregator(table.what, table.layout).columns_shape
        if log in self.plan.sent:
            return SENT_SHAPE
        if self.is_replayed(log):
            return table_shape(self.join_tables.joins[log][0])
        return next(
            plan.layout.stored_shape(plan.what.shape) for plan in self.plan.operators.values() if plan.changelog == log
        )

    @property
    def tables(self) -> dict[tuple[str, int], TablePartition]:
        """The partitions of the tables of partial aggregates, by name and number. Any thread may read this."""
        stages = list(self._builder.tables.items())
        return {(name, at): table for name, stage in stages for at, table in list(stage.partitions.items())}

    @property
    def operators(self) -> dict[tuple[str, int], OperatorTask]:
        """The tasks of the operators, by name and partition. Any thread may read this."""
        stages = [stage for stage in self._stages.values() if isinstance(stage, OperatorStage)]
        return {(stage.plan.what.name, at): task for stage in stages for at, task in list(stage.tasks.items())}

    @property
    def sent(self) -> dict[Partition, SentStore]:
        """The stored results of functions, by changelog partition."""
        return {(log, at): store for log, sent in self._builder.sent.items() for at, store in sent.stores.items()}

    def states(self) -> dict[Partition, Stateful]:
        """Return the states that can be snapshotted, by changelog partition."""
        states: dict[Partition, Stateful] = {**self.join_tables.opened, **self.sent}
        for (name, partition), state in (self.tables | self.operators).items():
            stage = self.plan.tables.get(name) or self.plan.operators[name]
            if partition not in self.outputs.tables[stage.step].held:
                states[stage.changelog, partition] = state
        return states

    def is_open(self, topic: str, partition: int) -> bool:
        """Return whether a partition has a task, which means that its state is restored."""
        return (topic, partition) in self._open

    @property
    def is_alone(self) -> bool:
        """Whether this process runs all tasks of the program."""
        return len(self._open) == self._task_count

    def repartition_partitions(self) -> list[Partition]:
        """Return the assigned partitions of repartition topics."""
        return [place for place in list(self._open) if self.is_repartitioned(place[0])]

    def is_repartitioned(self, topic: str) -> bool:
        """Return whether a topic is one of the program's repartition topics."""
        return topic in self._repartition_topics

    def open(self, topic: str, partition: int, times: str, logs: Logs) -> None:
        """Start the task of a partition, and restore its state from `logs`.

        `times` is what `times()` returned when the partition's offset was committed. Raise StateMismatch if the state
        does not fit. After any error, the task is closed.
        """
        try:
            self._restore(topic, partition, times, logs)
        except BaseException:
            self.close(topic, partition)
            raise
        self._open.add((topic, partition))
        self.moved.add((topic, partition))
        self._is_reassigned = True
        self.handover.acquired((topic, partition))

    def _restore(self, topic: str, partition: int, times: str, logs: Logs) -> None:
        """Restore all stores of a task, and add the task to its stage."""
        stage = self._stage(topic)
        self._restore_sent(partition, logs)
        held = {
            plan: self._builder.held_rows(plan.changelog, partition, logs[plan.changelog].held)
            for plan in self._stored[topic]
        }
        own = {plan.changelog: without_held_rows(logs[plan.changelog], held[plan].store.restore) for plan in held}
        try:
            stage.open(partition, times, {**logs, **own})
            for plan, rows in held.items():
                rows.restored()
                if rows.size_bytes:
                    self.outputs.tables[plan.step].held[partition] = rows
        finally:
            for rows in held.values():
                if not rows.size_bytes:
                    rows.store.close()
        stored = self.stored_frontiers.get((topic, partition), {})
        for flow in self._builder.flows[topic]:
            flow.frontiers[partition] = stored.get(self._frontier_key(flow.root), Frontier())
            if (output := self.outputs.tables.get(flow.root)) and output.held:
                flow.runner.output = output  # Even after an edit of the program, no row may overtake a held one.

    def _restore_sent(self, partition: int, logs: Logs) -> None:
        """Restore the results that a task has already sent to later steps. They are needed for retractions."""
        for log in logs.keys() & self._builder.sent.keys():
            sent = self._builder.sent[log]
            changelog = self._builder.changelog(log, partition)
            sent.stores[partition] = SentStore(sent.plan, changelog, logs[log], self.memory)

    def _stage(self, topic: str) -> Stage:
        """Return the stage of a topic, creating it on first use."""
        if topic not in self._stages:
            stage = self._builder.stage(topic)
            stages = self._stages | {topic: stage}
            self._stages = {name: stages[name] for name in sorted(stages, key=self._ranks.__getitem__)}
            # If a topic is read both as a stream and as a table, the two have the same key. Sort the stream last, so
            # that its progress overwrites the table's.
            flows = sorted(self._builder.flows[topic], key=lambda flow: not flow.root.is_table)
            self._keyed_flows[topic] = [(self._frontier_key(flow.root), flow) for flow in flows]
            if isinstance(stage, SourceStage):
                self._sources[topic] = stage
        return self._stages[topic]

    def close(self, topic: str, partition: int) -> None:
        """Discard a partition's task.

        This is done after a reassignment, or if the task's changes were not committed.
        """
        for places in self._open, self._backlogged, self.moved:
            places.discard((topic, partition))
        self.handover.released((topic, partition))
        self._is_reassigned = True
        if topic not in self._stages:
            return
        self._stages[topic].close(partition)
        for flow in self._builder.flows[topic]:
            flow.close(partition)
        for plan in self._stored[topic]:
            self.outputs.tables[plan.step].close(partition)
            if isinstance(plan, TablePlan):
                self._builder.tables[plan.what.name].close(partition)

    # Input.

    def ready(self, topic: str, partition: int) -> bool:
        """Return whether a partition may be read, because neither its task nor a step that it feeds has a backlog.

        Before feeding the records, the caller must also check that `join_tables` has the rows that they need.
        """
        return (topic, partition) not in self._backlogged

    def schema_ids(self, topic: str, partitions: Iterable[int], records: RecordColumns) -> SchemaIds:
        """Return the ids of the schemas to fetch before `records` are fed. `feed` never calls the registry."""
        return self.join_tables.schema_ids(topic, partitions, records)

    def feed(self, topic: str, partitions: Owners, records: RecordColumns) -> None:
        """Process records. Raise TaskFailed if a record stops the program.

        The records of a stream's source topic may come from several partitions.
        """
        self.fed[topic] += len(records)
        if self.clock.spans is not None and topic in self._sources:
            self.clock.spans.received(topic, partitions, records)
        if faust := self.plan.faust_changelogs.get(topic):
            keys = list(map(faust.key, records.keys))
            values = list(map(faust.value, records.values))
            records = from_lists(keys, values, records.timestamps.tolist(), records.offsets.tolist())
        self.join_tables.prepare_lookups(topic)
        self._stages[topic].is_due = self._has_input = True
        with self._timed(self._stages[topic]):
            self._stages[topic].feed(partitions, records)

    def _timed(self, stage: Stage) -> AbstractContextManager[None]:
        """Return a context whose time counts for the first step of a stage."""
        return self.clock.costs.of(stage.flows[0].root) if stage.flows else nullcontext()

    def wait(self, topic: str, partition: int, now_ms: int | None) -> None:
        """Tell a source task that its partition was read to the end.

        `now_ms` is the time of the last fetch that reached the high watermark. If quiet partitions are awaited, that
        fetch must have been empty.
        """
        # Only source tasks can become idle by themselves. Other tasks get their time from upstream tasks.
        if topic in self._sources and now_ms is not None and (topic, partition) in self._open:
            self._sources[topic].wait(partition, now_ms)

    def read_until(self, place: Partition, time_ms: int) -> None:
        """Tell a source task that it was fed all records that existed at this wall-clock time."""
        if place[0] in self._sources and place in self._open:
            self._sources[place[0]].read_until(place[1], time_ms)

    def reached(self, positions: Mapping[Partition, int]) -> None:
        """Tell the tasks that all records before these offsets were fed. Call this before a commit."""
        self.handover.reached(positions)
        for place, offset in positions.items():
            if place[0] in self._sources and place in self._open:
                self._sources[place[0]].reached(place[1], offset)
            elif table := self.join_tables.opened.get(place):
                table.reached(place[1], offset)

    # Commits.

    def commit(self, now_ms: int) -> None:
        """Run the stages that have work, and write the outputs and state changes of everything that was fed."""
        runs_all = self._begin_round(now_ms)
        clock = self.clock
        is_live = clock.follows is ClockMode.NONE and not clock.once and self._has_input
        clock.checks_timers = not is_live or abs(now_ms - self._timers_ms) >= _TIMER_INTERVAL_MS
        if clock.checks_timers:
            self._timers_ms = now_ms
        clock.budget.begin(is_tight=self.memory.is_tight)
        self._ran = []
        self._backlogged = set()
        for topic, stage in self._stages.items():
            if stage.is_due or runs_all or (stage.has_timers and clock.checks_timers):
                self._run(topic, stage, now_ms)
        self._commit_outputs(now_ms)
        if clock.causes is not None:
            clock.causes.end_round(now_ms, is_finished=not self._backlogged)
        clock.commits += 1
        self.handover.used_bytes = self.handover.used_rows = 0
        self._has_input = False
        self.join_tables.commit()
        self.missing_fields.report()
        self.memory.check()

    def _begin_round(self, now_ms: int) -> bool:
        """Make all senders repeat their progress if a receiver may have restarted. Return whether they must."""
        current = self.clock.repeat_round(now_ms)
        is_due = self._is_reassigned or (current != self._repeat_round and not self.is_alone)
        self._repeat_round = current
        self._is_reassigned = False
        self.handover.round += is_due
        if not (self.clock.rules.awaits_quiet or self.clock.once or self.is_alone):
            self._check_heartbeats(now_ms)
        return is_due

    def _check_heartbeats(self, now_ms: int) -> None:
        """Make the stages wait for the idle partitions of a process that has stopped reporting."""
        if abs(now_ms - self._heartbeats_ms) >= _SILENT_MS:
            self._heartbeats_ms = now_ms
            for stage in self._stages.values():
                stage.await_silent_senders()

    def _run(self, topic: str, stage: Stage, now_ms: int) -> None:
        self.clock.budget.begin_stage()
        with self._timed(stage):
            stage.commit(now_ms)
        backlogged = stage.backlogged()
        stage.is_due = bool(backlogged) or stage.needs_every_commit
        self._ran.append(topic)
        self._backlogged.update(zip(repeat(topic), backlogged))
        for flow in self._builder.flows[topic]:
            self.moved.update(zip(repeat(topic), flow.moved))
            flow.moved.clear()

    def _commit_outputs(self, now_ms: int) -> None:
        """Write or hold the table outputs, and pause the sources of unfinished steps."""
        if self.is_alone and not self.clock.is_replay:
            unfinished = {topic for topic, _ in chain(self._backlogged, self.handover.unread)}
            self.outputs.commit(unfinished, self.incomplete_topics, now_ms)
        else:
            self.outputs.commit(set(), set(), now_ms)
        if self.outputs.paused:
            self._backlogged.update(place for place in self._open if place[0] in self.outputs.paused)

    def committed(self) -> None:
        """Make the state of the committed transaction visible to queries.

        This does not use the disk, so a rebalance callback may call it.
        """
        self.memory.committed()
        if self.clock.spans is not None:
            self.clock.spans.end()
        for plan in (plan for topic in self._ran for plan in self._stored[topic] if isinstance(plan, TablePlan)):
            self._builder.tables[plan.what.name].committed()

    def backlogged(self) -> list[Partition]:
        """Return the partitions that are not `ready`, because work did not fit into the last commit."""
        return list(self._backlogged)

    @property
    def has_more_work(self) -> bool:
        """Whether another commit has something to do, even without new records."""
        stages = map(self._stages.__getitem__, self._ran)
        awaits_calls = any(isinstance(stage, OperatorStage) and stage.awaits_calls for stage in stages)
        return awaits_calls or bool(self._backlogged or self.outputs.problem)

    @property
    def is_full(self) -> bool:
        """Whether so much input is pending that the caller should commit early.

        Operators process their input during the commit, within a time budget. Any input left over must be saved in
        their state. Committing early avoids that cost.
        """
        if self.memory.is_tight:
            operators = (stage for stage in self._stages.values() if isinstance(stage, OperatorStage))
            rows = sum(stage.pending_rows for stage in operators if stage.traits.groups_input)
            if rows + sum(table.pending_rows for table in self._builder.tables.values()) >= _TIGHT_ROWS:
                return True
        if self._commit_rows is not None and self.handover.used_rows >= self._commit_rows:
            return True
        return self.handover.used_bytes >= min(_COMMIT_BYTES, self.handover.limit_bytes // 2)

    # Progress and guarantees.

    @cached_property
    def consistent_topics(self) -> set[str]:
        """The source topics that feed consistent outputs."""
        return {topic for group in self.outputs.plan.groups for topic in group.topics if topic in self.plan.sources}

    @property
    def eventual_outputs(self) -> Mapping[str, str]:
        """The updating outputs that are not consistent in every commit, each with the name of the responsible step."""
        return self.outputs.plan.eventual

    @property
    def output_problem(self) -> str:
        """A message if the output of a step is too large for one commit, and otherwise empty."""
        return self.outputs.problem

    def watermarks(self) -> dict[int, int]:
        """Return the time up to which each source, table and operator closes windows, by `Step.number`.

        Any thread may call this.
        """
        by_step: dict[int, list[TimeProgress]] = {}
        for stage in list(self._sources.values()):
            by_step |= {root.number: list(times.values()) for root, times in list(stage.progress.items()) if times}
        for (name, _), table in self.tables.items():
            by_step.setdefault(self.plan.tables[name].step.number, []).append(table.progress)
        for operator in self.operators.values():
            plan = operator.plan
            if not operator.traits.ignores_time:
                by_step.setdefault(plan.step.number, []).append(operator.progress)
            elif source := by_step.get(plan.inputs[0].root.number):  # A keyed table is not sent its source's time.
                by_step[plan.step.number] = source
        times = {number: combined_progress(partitions).closing for number, partitions in by_step.items()}
        return {number: time for number, time in times.items() if 0 <= time < FUTURE}

    def partition_times(self) -> dict[Step, list[tuple[int, Partition]]]:
        """Return the known stream times of each source's partitions."""
        return {
            root: [(time.shown, (topic, at)) for at, time in times.items() if 0 <= time.shown < FUTURE]
            for topic, stage in self._sources.items()
            for root, times in stage.progress.items()
        }

    def times(self, topic: str, partition: int) -> str:
        """Return the encoded stream times to store with the partition's committed offset."""
        return self._stages[topic].times(partition)

    def frontiers(self, topic: str, partition: int, roots: Collection[Step] | None = None) -> Frontiers:
        """Return how far a task has written its results, to be stored with its committed offset.

        If `roots` is given, only these steps are included.
        """
        frontiers: Frontiers = {}
        for key, flow in self._keyed_flows.get(topic, ()):
            if partition in flow.frontiers and (roots is None or flow.root in roots):
                frontiers[key] = flow.frontiers[partition]
        return frontiers

    def _frontier_key(self, root: Step) -> str:
        return frontier_key(self.plan.stored_name(flow_name(root)))


def _topic_ranks(plan: ExecutionPlan) -> dict[str, int]:
    """Number the topics of a program's stages, so that each stage comes after the stages that send to it."""
    senders: dict[str, list[str]] = {topic: [] for topic in plan.inputs}
    senders |= {stage.repartition: source_topics(stage) for stage in plan.stages if stage.repartition}
    return {topic: rank for rank, topic in enumerate(TopologicalSorter(senders).static_order())}
