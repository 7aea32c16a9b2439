"""Builds the stages of a program from its plan, and connects them."""

from __future__ import annotations

import logging
from collections import defaultdict
from functools import partial

from moldau.core.base.log_limiter import LogLimiter
from moldau.core.protocol.partitioner import partition_of
from moldau.streams.aggregation.partial.result_headers import early_writer
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.materialized import RecentResultsNode
from moldau.streams.dsl.plan import JoinPlan, OperatorPlan, TablePlan, task_topic
from moldau.streams.dsl.timed_steps import longest_revise_ms, time_source
from moldau.streams.dsl.topology import TOTAL, Step
from moldau.streams.dsl.windowing import early_interval_of
from moldau.streams.engine.context import EngineContext
from moldau.streams.engine.join_tables import TableCopier
from moldau.streams.engine.joins import StreamTableJoin
from moldau.streams.engine.outputs.held_rows import HeldRows
from moldau.streams.engine.outputs.table_output import TableOutput
from moldau.streams.engine.recent_shuffle import RecentShuffleWriter
from moldau.streams.engine.repartition import AggregateRepartitioner, JoinRepartitioner
from moldau.streams.engine.retractions import SentResults
from moldau.streams.engine.shuffle import ShuffleWriter
from moldau.streams.engine.sources.change_shuffle import ChangeShuffleWriter
from moldau.streams.engine.sources.stream_reader import StreamReader
from moldau.streams.engine.stages.aggregation_stage import AggregationStage, MergeStage
from moldau.streams.engine.stages.join_stage import JoinStage, JoinTableStage
from moldau.streams.engine.stages.operator_stage import OperatorStage
from moldau.streams.engine.stages.source_stage import SourceStage
from moldau.streams.engine.stages.stage import Stage
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.execution.error_handling import ErrorPolicy
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.revision_horizon import RevisionHorizon

_SHUFFLE_WRITERS: dict[type, type[ShuffleWriter]] = {
    CapturedRowsNode: ChangeShuffleWriter,
    RecentResultsNode: RecentShuffleWriter,
}


class StageBuilder:
    """Creates the stages of an engine on demand, and lists their parts."""

    def __init__(self, engine: EngineContext) -> None:
        self.flows: defaultdict[str, list[Subtopology]] = defaultdict(list)  # by the topic whose tasks run them
        self.tables: dict[str, AggregationStage] = {}  # by name
        self.sent: dict[str, SentResults] = {}  # by changelog
        self._engine = engine
        self._horizons: dict[Step, RevisionHorizon] = {}  # by source
        self._plan = engine.plan
        self._repartitioned = {stage.repartition: stage for stage in engine.plan.stages if stage.repartition}
        self._warnings = LogLimiter(logging.getLogger("moldau.streams"))

    def stage(self, topic: str) -> Stage:
        """Create the stage that reads a topic."""
        engine = self._engine
        plan = self._repartitioned.get(topic)
        if isinstance(plan, JoinPlan):
            in_step = self._plan.runs_in_step(plan.source)
            return JoinStage(plan, self._joining(plan), self.flow(plan.step, topic), in_step=in_step)
        if plan is None:
            return JoinTableStage(topic, engine.join_tables) if engine.is_replayed(topic) else self._source(topic)
        stage = MergeStage(self.table(plan), engine.handover) if isinstance(plan, TablePlan) else self.operator(plan)
        if topic not in self._plan.joining_topics:
            engine.handover.receivers[topic] = stage
        return stage

    def changelog(self, topic: str, partition: int) -> ChangelogWriter:
        return ChangelogWriter(topic, partition, self._engine.write, self._engine.write_changes)

    def held_rows(self, changelog: str, partition: int, store: KeyedStore | None = None) -> HeldRows:
        """Create a partition's held rows, in a standby's store or in a new one."""
        store = store or KeyedStore(self._engine.memory)
        return HeldRows(self.changelog(changelog, partition), store, self._plan.output_epochs)

    def _source(self, topic: str) -> SourceStage:
        engine = self._engine
        copied = self._plan.table_sources.get(topic, [])
        flows = [self.flow(root, topic) for root in self._plan.sources.get(topic, [])]
        stops = self._plan.stops_incomplete_tables
        readers = [StreamReader(flow, self._warnings, stops_incomplete_tables=stops) for flow in flows]

        def copiers(partition: int) -> list[TableCopier]:
            context = engine.join_tables.context
            return [TableCopier(join, partition, engine.partitions[join.table], context) for join in copied]

        return SourceStage(readers, copiers, lambda at: engine.start_offsets.get((topic, at), 0), engine.new_time)

    def flow(self, root: Step, topic: str) -> Subtopology:
        """Create the subtopology that starts at `root`, and attach its aggregations, joins and operators."""
        engine = self._engine
        senders = self._engine.partitions[topic]
        write = engine.write_output
        if early_interval_of(root) is not None:
            write = early_writer(write, engine.clock)
        flow = Subtopology(root, write, self._policy(root), engine.formats, engine.missing_fields)
        flow.runner.replay = engine.admitted
        if write is engine.write:
            flow.sinks.write_many = engine.write_many
            flow.sinks.write_rows = engine.write_rows
        flow.sinks.renumberings = self._plan.renumberings
        flow.sinks.window_keys = self._plan.window_keys
        flow.sinks.ordered = {output for output in self._plan.ordered_outputs if engine.partitions[output] == senders}
        self.flows[topic].append(flow)
        self._attach_targets(flow, senders)
        for log, plan in self._plan.sent.items():
            if plan.path[0] is root and engine.runs(plan.path[-1]):
                self.sent[log] = flow.runner.sent[plan.path[-1]] = SentResults(plan)
        return flow

    def _attach_targets(self, flow: Subtopology, senders: int) -> None:
        """Connect a subtopology to the stateful steps after it. `senders` is its own number of partitions."""
        partitions = self._engine.partitions
        handover = self._engine.handover
        for table in self._plan.tables.values():
            if table.root is flow.root and table.repartition:
                targets = partitions[table.repartition]
                flow.attach(table.step, AggregateRepartitioner(table, senders, targets, flow.policy, handover))
            elif table.root is flow.root:
                flow.tables.append(self.table(table))
                flow.attach(table.step, flow.tables[-1])
        for join in self._plan.joins.values():
            if join.root is flow.root and join.repartition:
                targets = partitions[join.repartition]
                flow.attach(join.step, JoinRepartitioner(join, senders, targets, flow.policy, handover))
            elif join.root is flow.root:
                flow.attach(join.step, self._joining(join))
        for operator in self._plan.operators.values():
            for port in operator.inputs.values():
                if port.root is flow.root:
                    target = operator.repartition, partitions[operator.repartition]
                    writer = _SHUFFLE_WRITERS.get(type(operator.what), ShuffleWriter)
                    flow.attach(port.step, writer(port, senders, target, flow.policy, handover))

    def _table_flow(self, plan: TablePlan | OperatorPlan) -> Subtopology:
        """Create the subtopology after a step that has a changelog, in which it can hold its output."""
        flow = self.flow(plan.step, task_topic(plan))
        outputs = self._engine.outputs
        output = TableOutput(plan.step, flow.sinks, flow.policy, partial(self.held_rows, plan.changelog))
        outputs.tables[plan.step] = output
        if outputs.is_consistent(plan.step) and not self._engine.clock.is_replay:
            flow.runner.output = output
        return flow

    def operator(self, plan: OperatorPlan) -> OperatorStage:
        engine = self._engine
        stage = OperatorStage(
            plan,
            flow=self._table_flow(plan),
            policies=[self._policy(plan.inputs[index].root) for index in sorted(plan.inputs)],
            changelog=partial(self.changelog, plan.changelog),
            source_ends=partial(engine.join_tables.source_ends, plan.awaited_topics),
            handover=engine.handover,
            memory=engine.memory,
        )
        stage.total_partition = self._total_partition(plan)
        stage.in_step = frozenset(at for at, port in plan.inputs.items() if self._plan.runs_in_step(port.source))
        stage.combines_null_keys = not self._plan.sent
        return stage

    def table(self, plan: TablePlan) -> AggregationStage:
        engine = self._engine
        flow = self._table_flow(plan)
        topics = flow.policy.source.topic, plan.repartition
        inputs = {topic: engine.topic_ids[topic] for topic in topics if topic in engine.topic_ids}
        changelog = partial(self.changelog, plan.changelog)
        table = AggregationStage(plan, flow, changelog, inputs, self._total_partition(plan), engine.memory)
        table.in_step = self._plan.runs_in_step(plan.source)
        self.tables[plan.what.name] = table
        return table

    def _joining(self, join: JoinPlan) -> StreamTableJoin:
        return StreamTableJoin(join, partial(self._engine.join_tables.of, join), self._engine.formats)

    def _total_partition(self, plan: TablePlan | OperatorPlan) -> int:
        """Return the partition that holds the single row of an aggregation without keys."""
        return partition_of(TOTAL.encode(), self._engine.partitions[task_topic(plan)])

    def _policy(self, root: Step) -> ErrorPolicy:
        """Return the error policy for the steps that start at `root`."""
        engine = self._engine
        source = self._plan.stream_of(root)
        updates = root.label in self._plan.sql_stages and not root.has_event_time
        return ErrorPolicy(
            source,
            engine.write_output,
            engine.dropped,
            engine.clock,
            engine.recent_drops,
            engine.origins,
            has_intermediate_rows=updates,
            keeps_timestamps=engine.dead_letter_time == "record",
            late_topic=source.late_records or self._plan.own_late_topic,
            horizon=self._horizon(time_source(root)),
            lookups=frozenset(
                [*self._plan.joins, *(name for name, at in self._plan.operators.items() if at.what.lookup)]
            ),
        )

    def _horizon(self, source: Step | None) -> RevisionHorizon | None:
        """Return the horizon of a source's records, or None if no step revises its results for them."""
        if source is not None and source not in self._horizons and (period_ms := longest_revise_ms(source)) is not None:
            self._horizons[source] = RevisionHorizon(period_ms)
        return None if source is None else self._horizons.get(source)
