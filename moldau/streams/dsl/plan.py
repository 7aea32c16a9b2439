"""Builds a program's execution plan, which lists its stateful steps and their topics.

Internal topics are named as in Kafka Streams.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from zlib import crc32

from moldau.streams.dsl.async_steps import Lifespan
from moldau.streams.dsl.column_layout import UNEDITED, ColumnLayout
from moldau.streams.dsl.direct_views import DirectView, ViewForms
from moldau.streams.dsl.faust_changelog import FaustChangelog
from moldau.streams.dsl.renumbering import Renumbering
from moldau.streams.dsl.row_metadata import check_clock_timestamps
from moldau.streams.dsl.sent_results import SentPlan, sent_plans
from moldau.streams.dsl.table_lookups import insert_memory
from moldau.streams.dsl.time_rules import TimeRules
from moldau.streams.dsl.timed_steps import later_steps, may_miss_records, revisions_of
from moldau.streams.dsl.topology import (
    ANY_TOPIC,
    REGISTRY_FORMATS,
    AggregationNode,
    InputNode,
    JoinNode,
    NewTopic,
    OperatorNode,
    SinkNode,
    SourceNode,
    Step,
    TopologyNode,
    steps,
)
from moldau.streams.dsl.values.rounding import DecimalRounding
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.view_outputs import declared_views
from moldau.streams.dsl.window_keys import WindowKey, check_lookup_order, window_outputs
from moldau.streams.dsl.window_lookups import may_drop_updates
from moldau.streams.dsl.windowing import check_early_results

REORDER_ADVICE = (
    "write it to a new topic, give its sinks new tables, set moldau.sql.join.order=linked, and start with --rebuild-all"
)


@dataclass(eq=False, slots=True)
class TablePlan:
    """The topics of one aggregation. `repartition` is empty if the input is partitioned by group."""

    root: Step  # the source, join, table or operator that precedes the aggregation
    step: Step
    what: AggregationNode
    source: str  # the topic from which the input records are read
    repartition: str
    changelog: str
    layout: ColumnLayout = UNEDITED  # the order of the values in a stored row; set by `ExecutionPlan.use_layouts`


@dataclass(frozen=True, slots=True)
class JoinPlan:
    """The topics of one stream-table join. A side is repartitioned unless it is already partitioned by key.

    `repartition` is the stream's repartition topic, or empty. `table` is the topic in which rows are looked up. If
    `copied` is true, that topic is an internal copy of the table's source topic.
    """

    root: Step
    step: Step
    what: JoinNode
    source: str
    repartition: str
    table: str
    copied: bool

    @property
    def waiting(self) -> str:
        """The topic of the join's stream side. Its records wait until the table has caught up."""
        return self.repartition or self.source


@dataclass(eq=False, slots=True)
class InputPlan:
    """One input of an operator. Its records come from the step `root`, which reads the topic `source`.

    The keys of `tracked_topics` are source topics, and a value is True if the topic is read as a table. This input
    reports how far these topics have been read, so that a later table lookup can wait for them.
    """

    root: Step
    step: Step
    what: InputNode
    source: str
    stored_label: str  # the original label of `step`, which stays the same after a rename
    tracked_topics: dict[str, bool] = field(default_factory=dict)
    layout: ColumnLayout = UNEDITED  # the order of the values in a stored row; set by `ExecutionPlan.use_layouts`

    @property
    def table_topics(self) -> list[str]:
        return [topic for topic, is_table in self.tracked_topics.items() if is_table]


@dataclass(eq=False, slots=True)
class OperatorPlan:
    """The topics and inputs of one operator. The inputs share `repartition`, so they are co-partitioned."""

    step: Step
    what: OperatorNode
    repartition: str
    changelog: str
    inputs: dict[int, InputPlan]
    layout: ColumnLayout = UNEDITED  # the order of the values in a stored row; set by `ExecutionPlan.use_layouts`

    @property
    def awaited_topics(self) -> list[str]:
        """The source topics whose end offsets the operator waits for."""
        if self.what.lookup:
            return list(self.inputs[1].tracked_topics)
        return self.inputs[0].table_topics if self.what.awaits_source_tables else []


StagePlan = TablePlan | JoinPlan | OperatorPlan


def task_topic(stage: StagePlan) -> str:
    """Return the topic whose tasks run a stateful step."""
    return stage.repartition if isinstance(stage, OperatorPlan) else stage.repartition or stage.source


def source_topics(stage: StagePlan) -> list[str]:
    """Return the topics whose tasks send records to a stateful step."""
    return [port.source for port in stage.inputs.values()] if isinstance(stage, OperatorPlan) else [stage.source]


class ExecutionPlan:
    """The steps of a stream program, with the topics that they read, write and store their state in."""

    def __init__(self, app: str, roots: Sequence[Step]) -> None:
        """Build a stream program's execution plan from `roots`, the steps that read its source topics."""
        self.app = app
        self.lifespans: Sequence[Lifespan] = ()
        self.sql_stages: set[str] = set()  # names of the stages that SQL queries added
        self.sql_views: Mapping[str, str] = {}  # by stage name: the view or query to which it belongs
        self.time_rules = TimeRules()
        self.sql_texts: dict[str, list[str]] = {}  # by stage name: the `Translation.texts` of its SQL query
        self.reordered_queries: dict[str, list[str]] = {}  # the texts of SQL queries with rearranged joins, by name
        self.written_order: Sequence[str] = ()  # the SQL queries that are told to join in the order of FROM
        self.query_keys: Mapping[str, object] = {}  # by SQL query: a value that changes if its record keys do
        self.unpinned_columns: Mapping[str, bytes] = {}  # see `sql/topics/captured_columns.py`
        self.rounding = DecimalRounding()
        self.output_epochs: Mapping[str, int] = {}  # from the manifest; see `engine/outputs/held_rows.py`
        self.renumberings: Mapping[str, Renumbering] = {}  # from the manifest, by output topic
        self.stored_window_keys: Mapping[str, bool] = {}  # from the manifest: each written output's `has_window_keys`
        self.view_forms = ViewForms()
        self.awaits_old_version = False  # the setting moldau.await.old.version
        self.stops_incomplete_tables = False  # whether the setting moldau.incomplete.tables is `stop`
        self.direct_views: Mapping[str, DirectView] = {}  # the views that have no stored rows of their own, by name
        self._omitted_sent: set[str] = set()
        # A function that returns a new plan, in which the named SQL queries join their tables in the order of FROM.
        # Calling it invalidates the current plan.
        self.with_written_order: Callable[[Sequence[str]], ExecutionPlan] = lambda _names: self
        # The partitions of these output topics should stay in time order, even if some tasks are ahead of others. So
        # each task writes to its own partition, provided that the topic has one partition per task.
        self.ordered_outputs: list[str] = []
        self.faust_changelogs: dict[str, FaustChangelog] = {}  # by topic
        self.stored_names: Mapping[str, str] = {}  # maps each renamed step's current name to its stored name
        self._roots = list(roots)
        self.sources: dict[str, list[Step]] = {}
        self.tables: dict[str, TablePlan] = {}
        self.joins: dict[str, JoinPlan] = {}
        self.operators: dict[str, OperatorPlan] = {}
        for _, step in list(steps(list(roots))):
            insert_memory(step)
        self._join_nodes = {
            step.what.name: step.what for _, step in steps(list(roots)) if isinstance(step.what, JoinNode)
        }
        joined = [what.table for what in self._join_nodes.values()]
        self._copied = {table.topic for table in joined if not (table.partitioned_by_key or table.is_global)}
        for root in roots:
            self.sources.setdefault(self.stream_of(root).topic, []).append(root)
        self._add_stages()
        self.views = declared_views(self.steps)  # They lack their program and topic ids. SQL adds its own views.

    def use_stored_names(self, names: Mapping[str, str]) -> None:
        """Make renamed steps keep their internal topics. `names` maps current names to stored names."""
        if names != self.stored_names:
            self.stored_names = names
            self.tables = {}
            self.joins = {}
            self.operators = {}
            self._add_stages()

    def use_view_form(self, *, is_direct: bool) -> None:
        """Choose the form of the views that have two; see `direct_views`. Call this before creating an engine."""
        forms = self.view_forms
        forms.are_direct = is_direct
        forms.link()
        self.direct_views = dict(forms.views) if is_direct else {}
        if any((name in self.operators) == is_direct for name in forms.views):
            self.tables = {}
            self.joins = {}
            self.operators = {}
            self._add_stages()

    def use_time_rules(self, rules: TimeRules) -> None:
        """Apply the program's rules of event time to all steps. Call this before creating an engine."""
        self.time_rules = rules
        for revisions in filter(None, map(revisions_of, self.steps)):
            revisions.timing.rules = rules
        # A function before such a lookup needs a changelog of its results, which older defaults must not add.
        for lookup in filter(may_drop_updates, self.steps):
            for step in filter(None, [lookup, lookup.memory]):
                step.drops_updates = rules.has_window_keys
            self.sent = self._sent_plans()

    def has_window_keys(self, topic: str) -> bool:
        """Return whether the keys of windows in an output include the window. A written topic keeps its kind of key."""
        return self.stored_window_keys.get(topic, self.time_rules.has_window_keys)

    @property
    def window_keys(self) -> dict[TopologyNode, WindowKey]:
        """The sinks and routes that add the window to each key. Raise ConfigError if one of them cannot."""
        check_lookup_order(self.steps, self.has_window_keys, self.sql_stages)
        return {each.what: each.key() for each in window_outputs(self.steps) if self.has_window_keys(each.topic)}

    def stored_name(self, name: str) -> str:
        """Return the name under which a step stores its state."""
        return self.stored_names.get(name, name)

    def _topic(self, name: str, kind: str) -> str:
        return f"{self.app}-{self.stored_name(name)}-{kind}"

    def _add_stages(self) -> None:
        """Plan the topics of all aggregations, joins and operators, and check that the steps fit together."""
        for root in self._roots:
            assert isinstance(root.what, SourceNode)
            self._add(root, root, root.what.topic, by_key=root.what.partitioned_by_key)
        for stage in self.stages:
            check_early_results(stage.step)
            check_clock_timestamps(stage.step)
        for name, operator in self.operators.items():
            if operator.step.input_count != len(operator.inputs):
                raise ValueError(f"{name} reads a stream of another app")
        for operator in self.operators.values():
            if operator.what.lookup:
                self._track_sources(operator.inputs[1])
        self.sent = self._sent_plans()

    @property
    def table_sources(self) -> dict[str, list[JoinPlan]]:
        """The joins that read an internal copy of a table, by the table's original topic.

        If several joins share a copy, only one of them is listed.
        """
        copies: dict[str, list[JoinPlan]] = {}
        for join in {join.table: join for join in self.joins.values() if join.copied}.values():
            copies.setdefault(join.what.table.topic, []).append(join)
        return copies

    @property
    def global_topics(self) -> list[str]:
        """The topics that every process reads completely, outside the consumer group."""
        return list(dict.fromkeys(join.table for join in self.joins.values() if join.what.table.is_global))

    @property
    def joining_topics(self) -> set[str]:
        """The topics whose records look up rows in tables. They are not bypassed in memory.

        The detour takes a commit. That lets a record find the rows that were written at about the same time, such as
        those of its own transaction, which may become visible a little later.
        """
        lookups = (stage for stage in self.operators.values() if stage.what.lookup)
        return {join.waiting for join in self.joins.values()} | {stage.repartition for stage in lookups}

    @property
    def inputs(self) -> list[str]:
        """The topics that the consumer group subscribes to."""
        partitioned = [join for join in self.joins.values() if not join.what.table.is_global]
        joins = [topic for join in partitioned for topic in (join.table, join.repartition) if topic]
        tables = [table.repartition for table in self.tables.values() if table.repartition]
        operators = [operator.repartition for operator in self.operators.values()]
        return list(dict.fromkeys([*self.sources, *self.table_sources, *joins, *tables, *operators]))

    @property
    def stages(self) -> list[TablePlan | JoinPlan | OperatorPlan]:
        """The steps that have internal topics, ordered so that each step follows its inputs."""
        stages: list[TablePlan | JoinPlan | OperatorPlan]
        stages = [*self.tables.values(), *self.joins.values(), *self.operators.values()]
        return sorted(stages, key=lambda stage: stage.step.number)

    def _sent_plans(self) -> dict[str, SentPlan]:
        """Plan the changelogs that store emitted results for later retraction, and return the plans by topic.

        A changelog's name is derived from the topics of two steps: the step that emits the results, and the step that
        reads them.
        """
        plans: dict[str, SentPlan] = {}
        for stage in (stage for stage in self.stages if not isinstance(stage, JoinPlan)):
            receivers = []
            for sent in sent_plans((stage.step,), stage.repartition or self.tables[stage.what.name].source):
                receivers.append(receiver := self._receiver_name(sent.path[-1]))
                checksum = crc32(f"{receiver} {receivers.count(receiver)}".encode())
                plans[f"{stage.changelog.removesuffix('-changelog')}-sent-{checksum:08x}-changelog"] = sent
        return {log: sent for log, sent in plans.items() if log not in self._omitted_sent}

    def omit_sent(self, changelogs: Iterable[str]) -> None:
        """Remove these changelogs from `sent`. A retraction then runs the user's functions again on the old row."""
        self._omitted_sent.update(changelogs)
        self.sent = self._sent_plans()

    def sent_changelogs(self, topic: str) -> list[str]:
        """Return the changelogs in which the tasks of `topic` store their emitted results."""
        return [log for log, plan in self.sent.items() if plan.source == topic]

    def _receiver_name(self, step: Step) -> str:
        """Return a name for a step that receives retractable results. Renaming the step does not change this name."""
        if isinstance(what := step.what, InputNode):
            return f"{self.operators[what.operator.label].changelog} {what.index}"
        if isinstance(what, JoinNode):
            return self.joins[what.name].table
        return what.topic if isinstance(what, SinkNode) else ANY_TOPIC

    @property
    def changelogs(self) -> list[str]:
        return [*(stage.changelog for stage in self.stages if not isinstance(stage, JoinPlan)), *self.sent]

    @property
    def compacted_topics(self) -> list[str]:
        """The internal topics that hold state: the changelogs and the copies of tables."""
        return list(dict.fromkeys([*self.changelogs, *(join.table for join in self.joins.values() if join.copied)]))

    @property
    def internal_topics(self) -> list[str]:
        """The repartition topics, changelogs and table copies that the program creates for itself."""
        topics = [topic for table in self.tables.values() for topic in (table.repartition, table.changelog)]
        topics += [
            topic for join in self.joins.values() for topic in (join.repartition, join.table if join.copied else "")
        ]
        topics += [topic for stage in self.operators.values() for topic in (stage.repartition, stage.changelog)]
        return list(dict.fromkeys(topic for topic in (*topics, *self.sent) if topic))

    @property
    def written_topics(self) -> list[str]:
        """The declared outputs, the dead letter topics and the internal topics."""
        return list(dict.fromkeys([*self.outputs, *self.dead_letters, *self.internal_topics]))

    @property
    def steps(self) -> list[Step]:
        return [step for _, step in steps([root for roots in self.sources.values() for root in roots])]

    def step_inputs(self) -> dict[Step, list[Step]]:
        """Map each step to the steps that feed it, in the order of its inputs."""
        inputs: dict[Step, list[Step]] = {step: [] for step in self.steps}
        inputs |= {following: [step] for step in inputs for following in step.next}
        for operator in self.operators.values():
            inputs[operator.step] = [operator.inputs[index].step for index in sorted(operator.inputs)]
        return inputs

    @property
    def outputs(self) -> list[str]:
        """The output topics, without dead letter topics.

        A topic chosen per record is listed only if it was declared.
        """
        return list(dict.fromkeys(step.what.topic for step in self.steps if isinstance(step.what, SinkNode)))

    @property
    def created_outputs(self) -> dict[str, NewTopic]:
        """The output topics that the program creates if they are missing."""
        sinks = (step.what for step in self.steps if isinstance(step.what, SinkNode))
        keyed = {each.what for each in window_outputs(self.steps) if self.has_window_keys(each.topic)}
        return {
            sink.topic: sink.new_topic._replace(has_row_keys=True) if sink in keyed else sink.new_topic
            for sink in sinks
            if sink.new_topic is not None
        }

    @property
    def dead_letters(self) -> list[str]:
        """The topics for records that fail, and for those that are dropped because of their time."""
        sources = [self.stream_of(root) for roots in self.sources.values() for root in roots]
        topics = [topic for source in sources for topic in (source.dead_letters, source.late_records)]
        return list(dict.fromkeys(filter(None, [*topics, self.own_late_topic])))

    @property
    def own_late_topic(self) -> str | None:
        """The topic that the program creates for the late records of inputs without `late_records`, if it needs one."""
        if self.time_rules.keeps_late:
            for root in (root for root in self._roots if self.stream_of(root).late_records is None):
                if any(map(may_miss_records, later_steps(root))):
                    return f"{self.app}-late-records"
        return None

    @property
    def formats(self) -> list[tuple[str, str, ValueType]]:
        """The topic, format and value type of each joined table, input stream and output."""
        tables = (join.what.table for join in self.joins.values())
        ends = [(step.what, step.value) for step in self.steps if isinstance(step.what, SourceNode | SinkNode)]
        of_tables = [(table.topic, table.format, table.value) for table in tables]
        return of_tables + [(node.topic, node.format, value) for node, value in ends]

    @property
    def uses_registry(self) -> bool:
        formats: list[str | None] = [form for _, form, _ in self.formats]
        formats += [step.what.key_format for step in self.steps if isinstance(step.what, SourceNode | SinkNode)]
        formats += [join.what.table.key_format for join in self.joins.values()]
        return any(form in REGISTRY_FORMATS for form in formats)

    def use_layouts(self, layouts: Mapping[str, ColumnLayout]) -> None:
        """Set each stateful step's column layout, given by step name. Call this before creating an engine."""
        for name, table in self.tables.items():
            table.layout = layouts[name]
        for name, operator in self.operators.items():
            operator.layout = operator.inputs[0].layout = layouts[name]

    def stream_of(self, root: Step) -> SourceNode:
        """Return the source stream whose error policy applies to the steps after `root`.

        The search walks upstream. At a step with several inputs, it follows the first input.
        """
        while not isinstance(what := root.what, SourceNode):
            if isinstance(what, OperatorNode):
                root = self.operators[what.name].inputs[0].root
            else:
                assert isinstance(what, JoinNode | AggregationNode)
                root = (self.joins if isinstance(what, JoinNode) else self.tables)[what.name].root
        return what

    def _add(self, step: Step, root: Step, source: str, *, by_key: bool) -> None:
        """Plan the steps after `step`. Their records come from the step `root`, which reads the topic `source`.

        `by_key` says whether the records are already partitioned by their key.
        """
        for following in step.next:
            what = following.what
            if isinstance(what, AggregationNode):
                repartition = self._topic(what.name, "repartition") if what.group.needs_repartition else ""
                changelog = self._topic(what.name, "changelog")
                self.tables[what.name] = TablePlan(root, following, what, source, repartition, changelog)
                self._add(following, following, repartition or source, by_key=False)
                continue
            if isinstance(what, InputNode):
                operator = self._operator(what.operator)
                operator.inputs[what.index] = InputPlan(root, following, what, source, self.stored_name(step.label))
                if what.index == 0:
                    self._add(operator.step, operator.step, operator.repartition, by_key=False)
                continue
            if isinstance(what, JoinNode):
                join = self.joins[what.name] = self._join(following, what, root, source, by_key=by_key)
                if join.repartition:
                    self._add(following, following, join.repartition, by_key=True)
                    continue
            self._add(following, root, source, by_key=by_key and following.is_keyed)

    def _track_sources(self, input: InputPlan) -> None:
        """Fill `input.tracked_topics` with the source topics whose read offsets are reported to this input.

        These offsets are not passed through an aggregation or a stream-table join. After such a step, table lookups
        rely on event time instead.
        """
        what = input.root.what
        tracked = input.tracked_topics
        if isinstance(what, SourceNode):
            tracked[what.topic] = input.root.is_table
        elif isinstance(what, OperatorNode) and not tracked:
            for earlier in self.operators[what.name].inputs.values():
                self._track_sources(earlier)
                for topic, is_table in earlier.tracked_topics.items():
                    tracked[topic] = is_table or tracked.get(topic, False)

    def _operator(self, step: Step) -> OperatorPlan:
        """Return the plan of an operator, creating it on first use."""
        what = step.what
        assert isinstance(what, OperatorNode)
        topics = self._topic(what.name, "repartition"), self._topic(what.name, "changelog")
        return self.operators.setdefault(what.name, OperatorPlan(step, what, *topics, {}))

    def _join(self, step: Step, what: JoinNode, root: Step, source: str, *, by_key: bool) -> JoinPlan:
        """Plan a stream-table join: whether to repartition the stream, and whether to copy the table."""
        topic = what.table.topic
        if what.table.is_global:
            return JoinPlan(root, step, what, source, repartition="", table=topic, copied=False)
        # If a topic is also read as a stream, the table is read from a copy.
        copied = topic in self._copied or topic in self.sources
        # Without repartitioning, the task that reads the stream waits for the table. That task may also be the one that
        # copies the table, and would then wait for itself. Repartition the stream in that case.
        stays = not what.on and by_key and not (copied and topic in self.sources)
        # Share the first join's copy of the table. A new copy would lack the rows that the program has already read.
        first = self._join_nodes.get(f"{topic}-join", what)
        owner = first if copied and not what.is_named and first.table.has_same_rows(what.table) else what
        repartition = "" if stays and owner is what else self._topic(what.name, "repartition")
        table = self._topic(owner.name, "table") if copied else topic
        return JoinPlan(root, step, what, source, repartition, table, copied)

    def describe(self) -> str:
        """Return the program as an indented list of steps."""
        lines = [f"{self.app}:"]
        for depth, step in steps([root for roots in self.sources.values() for root in roots]):
            lines.append(f"{'  ' * (depth + 1)}{step.what}")
            lines += [f"{'  ' * (depth + 2)}({note})" for note in self.topic_notes(step)]
        return "\n".join(lines)

    def topic_notes(self, step: Step) -> Sequence[str]:
        """Return notes on how a step gets its rows and where it keeps its state. A stateless step has none."""
        what = step.what
        if isinstance(what, AggregationNode | OperatorNode):
            stage = self.tables[what.name] if isinstance(what, AggregationNode) else self.operators[what.name]
            repartition = stage.repartition
            kept = f"state in {stage.changelog}"
        elif isinstance(what, JoinNode):
            join = self.joins[what.name]
            repartition = join.repartition
            kept = f"the {'global ' * what.table.is_global}table in {join.table}"
        else:
            return []
        if repartition in self.joining_topics:
            notes = [f"through {repartition}, {kept}"]
        else:
            notes = [f"in memory, or between processes through {repartition}", kept] if repartition else [kept]
        return [*notes, *filter(None, [self.time_note(step)])]

    def time_note(self, step: Step) -> str:
        """Return what a user must know about a step's revised or late input, or ""."""
        return step.what.time_note(self.time_rules) if isinstance(step.what, OperatorNode) else ""

    def runs_in_step(self, topic: str) -> bool:
        """Return whether the tasks of a topic all get the same times, and say that they are idle whenever they can.

        Such a task's idleness says nothing about whether it has caught up with the others.
        """
        return not self.time_rules.awaits_quiet and topic not in self.sources
