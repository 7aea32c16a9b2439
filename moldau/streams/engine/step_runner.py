"""Runs the stateless steps (filters, maps, sinks) on batches. Aggregations and joins are left to the task.

A record that fails is reported, and the other records continue. A user's function runs once per record. To retract the
old value of an updated row, the function's stored result is used if there is one; see `retractions` and `removed_rows`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from enum import Enum
from functools import cache, partial

import numpy as np
import polars as pl

from moldau.streams.aggregation.stored.readers import has_only_net_changes
from moldau.streams.columnar.batch import (
    CHANGE,
    HEADERS,
    KEY,
    ORIGIN,
    ROW,
    ROW_KEY,
    SAME_VALUE,
    STREAM_TIME,
    TIME,
    ChangeKind,
    ColumnBatch,
    row_numbers,
)
from moldau.streams.columnar.frames import cells, constant_column, drop_columns, select_columns, take_rows
from moldau.streams.columnar.keys import group_keys
from moldau.streams.columnar.owners import Owners, split_batch
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.direct_views import DirectViewNode
from moldau.streams.dsl.sent_results import SentPlan, ignores_old_values
from moldau.streams.dsl.sinks import TOPIC_END, EncodeNode
from moldau.streams.dsl.stateless import (
    BranchArm,
    BranchNode,
    FieldsKeyNode,
    KeyNode,
    PeekNode,
    RecordMapNode,
    RouteNode,
    SelectNode,
)
from moldau.streams.dsl.topology import (
    REDUCED,
    REGISTRY_FORMATS,
    WINDOW_END,
    AggregationNode,
    FilterNode,
    InputNode,
    JoinNode,
    LateNode,
    MapNode,
    SinkNode,
    StatelessNode,
    Step,
    async_kind,
    calls_functions,
    needs_old_values,
    needs_retractions,
)
from moldau.streams.engine.late_records import are_late
from moldau.streams.engine.outputs.net_changes import net_changes, new_rows
from moldau.streams.engine.outputs.table_output import TableOutput
from moldau.streams.engine.removed_rows import (
    TARGET,
    for_topics,
    with_removals,
    with_row_keys,
    without_old_values,
    without_unread_updates,
)
from moldau.streams.engine.retractions import SentResults
from moldau.streams.engine.sink_writer import SinkWriter
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.engine.transforms import Evaluator, attempted, keyed_by_fields, mapped, mapped_records, peeked
from moldau.streams.execution.error_handling import NULL_VALUE, DroppedRecords, RecordWriter
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.tracing.batch_calls import run_step

_TOPIC = re.compile(r"[A-Za-z0-9._-]{1,249}")
_RECEIVERS = (AggregationNode, JoinNode, InputNode, SinkNode, RouteNode)


class StepRunner:
    """Runs the stateless steps of a task on batches.

    `hand_over` is called with the batches that reach an aggregation, a join or the input of an operator.
    """

    def __init__(
        self,
        write: RecordWriter,
        hand_over: Callable[[Step, ColumnBatch, DroppedRecords], None],
        formats: TopicFormats,
        clock: EngineClock,
    ) -> None:
        self._costs = clock.costs
        self.sinks = SinkWriter(write, formats, clock)
        self.owners: Owners = 0  # the partitions of the current batch's input records
        self.output: TableOutput | None = None  # If set, it collects the rows of table outputs until the commit.
        self._forward = hand_over
        self._formats = formats
        self._evaluator = Evaluator()
        self._root_frame: pl.DataFrame | None = None  # the frame that `run` is working on
        # These functions search other steps, which is too slow to repeat for each batch.
        self._calls_functions = cache(calls_functions)
        self._needs_old_values = cache(needs_old_values)
        self._has_only_net_changes = cache(has_only_net_changes)
        self.sent: dict[Step, SentResults] = {}  # the results kept for later retraction, by receiving step
        # The retractions at these indexes of the current batch may fail without harm, because all the results to
        # retract are stored in `sent`.
        self._stored_origins: set[int] = set()
        # During a rebuild, this function selects the records that a step may process, and returns None if there are
        # none. While it is set, side effects are skipped.
        self.replay: Callable[[Step, ColumnBatch], ColumnBatch | None] | None = None

    def run(self, step: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Run the steps after `step` on its output `batch`."""
        if step.is_updating:
            rejections.mark_old_values(batch.frame)
        self._root_frame = None if _is_stateless(step) else batch.frame
        if self.sent and not isinstance(step.what, JoinNode):
            self._run_with_sent_results(step, batch, rejections)
        else:
            self._run(step, batch, rejections)
        self._root_frame = None

    def _run_with_sent_results(self, root: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Run the steps after `root`. For a retraction, reuse the stored result instead of computing it again.

        The steps in `self.sent` get their input only at the end: the new records together with the retractions.
        """
        receivers = list(self.sent.values())
        ids = receivers[0].ids(batch)
        signs = cells(batch.frame, CHANGE, 1)
        self._stored_origins = set.intersection(*(sent.known(ids, signs, self.owners) for sent in receivers))
        self._run(root, batch, rejections)
        rejections.replaced = set()
        for receiver, sent in self.sent.items():
            released = sent.release(batch.frame, ids, self.owners)
            if admitted := self.replay(receiver, released) if released and self.replay else released:
                self._deliver(sent.plan.path[-2], receiver, admitted, rejections)

    def _run(self, step: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Pass the output of `step` to each following step, as a copy if a function might change shared values."""
        if not len(batch):
            return
        for following in step.next:
            # A user's function may mutate its values, so each branch gets a copy. The last branch needs no copy, unless
            # an earlier branch is still buffering the values.
            is_held = len(step.next) > 1 and (self.output is not None or any(sent.held for sent in self.sent.values()))
            needs_copy = (is_held or following is not step.next[-1]) and self._calls_functions(following)
            for piece in attempted(batch, rejections, ColumnBatch.copied) if needs_copy else [batch]:
                with self._costs.of(following):
                    if rejections.spans is None:
                        self._apply(step, following, piece, rejections)
                    else:
                        apply = partial(self._apply, step, following, rejections=rejections)
                        run_step(rejections.spans, following, piece, apply)

    def _apply(self, step: Step, following: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Pass a step's output batch to the next step (`following`), and on through all later steps."""
        what = following.what
        if self.replay is not None and following not in self.sent:
            if (admitted := self.replay(following, batch)) is None:
                return
            batch = admitted
        if SAME_VALUE in batch.frame.columns and not len(batch := without_unread_updates(batch, following)):
            return
        plans = [sent.plan for sent in self.sent.values() if following in sent.plan.path]
        rejections.replaced = self._stored_origins if plans else set()
        if rejections.replaced and _skips_stored_rows(following, plans, batch):
            is_stored = np.isin(batch.frame[ORIGIN].to_numpy(), list(rejections.replaced))
            if not len(batch := batch.having(take_rows(batch.frame, np.flatnonzero(~is_stored)))):
                return
        elif CHANGE in batch.frame.columns and not plans and not self._needs_old_values(following):
            batch = without_old_values(_settled(batch, step))
        if isinstance(what, _RECEIVERS):
            for piece in self._routed(what, following, batch, rejections) if isinstance(what, RouteNode) else [batch]:
                if following in self.sent:
                    self.sent[following].hold(piece, rejections)
                else:
                    self._deliver(step, following, piece, rejections)
        elif isinstance(what, BranchNode):
            self._branch(following.next, batch, rejections)
        elif isinstance(what, RecordMapNode):
            self._map_records(what, following, _before_new_keys(batch, following), rejections)
        else:
            for output in self._outputs(following, batch, rejections):
                self._run(following, output, rejections)

    def _deliver(self, step: Step, receiver: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Pass the output of `step` to a sink, a route or a stateful step."""
        if isinstance(what := receiver.what, RouteNode) and self._has_unlike_topics(what, receiver):
            self._write_by_topic(step, receiver, for_topics(batch, step), rejections)
        elif isinstance(what, SinkNode | RouteNode):
            self._write(step, what, for_topics(batch, step), rejections)
        else:
            if batch.frame is not self._root_frame:  # Otherwise, no step has removed a row.
                batch = _settled(batch, step)
            self._forward(receiver, _handed_over(batch, receiver), rejections)

    def _has_unlike_topics(self, what: RouteNode, route: Step) -> bool:
        """Return whether a route must write to each of its declared topics separately.

        Each topic has its own schema and kind of key, and in a rebuild its own time from which it lacks results.
        """
        is_replayed = self.replay is not None and bool(route.next) and not route.follows_table
        has_window_keys = any(sink.what in self.sinks.window_keys for sink in route.next)
        return what.format in REGISTRY_FORMATS or is_replayed or has_window_keys

    def _write_by_topic(self, step: Step, route: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Write the output of `step` through the sink steps of a route that has declared its topics."""
        sinks = {sink.what.topic: (sink, sink.what) for sink in route.next if isinstance(sink.what, SinkNode)}
        for topic in batch.frame[TARGET].unique(maintain_order=True):
            sink, output = sinks[topic]
            routed = batch.having(batch.frame.filter(batch.frame[TARGET] == topic))
            if admitted := self.replay(sink, routed) if self.replay else routed:
                self._write(step, output, admitted, rejections)

    def _write(self, step: Step, sink: SinkNode | RouteNode, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Write the output of `step` to its topics. A consistent table is written at the end of the commit."""
        if self.output is not None and step.is_table:
            self.output.add(sink, batch, rejections, self.owners)
        elif isinstance(sink, SinkNode) and sink.topic in self.sinks.ordered:
            for partition, rows in split_batch(batch, self.owners):
                self.sinks.send(sink, rows, rejections, is_table=step.is_table, partition=partition)
        elif (form := self.sinks.window_keys.get(sink)) and form.fields:
            for keyed in attempted(batch, rejections, partial(keyed_by_fields, form.fields)):
                self.sinks.send(sink, keyed, rejections, is_table=False)
        else:
            self.sinks.send(sink, batch, rejections, is_table=step.is_table)

    def _outputs(self, step: Step, batch: ColumnBatch, rejections: DroppedRecords) -> Iterator[ColumnBatch]:
        """Yield the output batches of a stateless step. If records fail, the input may be split into several."""
        match what := step.what:
            case FilterNode():
                yield from self._evaluator.filtered(what.predicate, batch, rejections)
            case LateNode():
                yield batch.having(
                    batch.frame.filter(are_late(what.window, what.timing, batch.frame, rejections.horizon))
                )
            case MapNode():
                yield mapped(what, step.value, batch, rejections, skips_old_values=ignores_old_values(step))
            case DirectViewNode():
                yield from self._view_rows(what, step, batch, rejections)
            case SelectNode():
                yield from attempted(batch, rejections, partial(self._evaluator.selected, what, step.value))
            case KeyNode():
                yield from self._evaluator.keyed(what.key, _before_new_keys(batch, step), rejections)
            case FieldsKeyNode():
                yield from attempted(_before_new_keys(batch, step), rejections, partial(keyed_by_fields, what.fields))
            case PeekNode() if self.replay is not None:
                yield batch
            case PeekNode():
                # If a later operator receives retractions, pass a row on even if the peek function fails for it. The
                # row's retraction bypasses the function, so the operator would otherwise get a retraction for a row
                # that it never had.
                keeps_failed = step.is_updating and needs_retractions(step)
                yield peeked(what.function, batch, rejections, keeps_failed=keeps_failed)
            case EncodeNode() if isinstance(what.output, RouteNode):
                for routed in self._with_targets(what.output, what.sinks, batch, rejections):
                    yield self.sinks.encoded(what, step.value, routed, rejections)
            case EncodeNode():
                yield self.sinks.encoded(what, step.value, batch, rejections)

    def _view_rows(
        self, what: DirectViewNode, step: Step, batch: ColumnBatch, rejections: DroppedRecords
    ) -> Iterator[ColumnBatch]:
        """Yield the rows of a direct view that a change of its aggregation inserts, updates or deletes."""
        for selected in attempted(batch, rejections, partial(self._evaluator.selected, what, step.value)):
            changes = selected if self._has_only_net_changes(step) else net_changes(selected, step)
            if self.output is not None:
                self.output.changed(step, changes, self.owners)
            yield new_rows(changes)

    def _branch(self, arms: Sequence[Step], batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Send each record to the first arm whose condition it meets."""
        arm = arms[0].what
        assert isinstance(arm, BranchArm)
        if arm.condition is None:
            self._run(arms[0], batch, rejections)
            return
        for matching, others in self._evaluator.split(arm.condition, batch, rejections):
            self._run(arms[0], matching, rejections)
            self._branch(arms[1:], others, rejections)

    def _routed(self, what: RouteNode, step: Step, batch: ColumnBatch, rejections: DroppedRecords) -> list[ColumnBatch]:
        """Choose an output topic for each record, and return the records with that topic in the column TARGET."""
        if what.is_encoded:
            return [_split_targets(batch)]
        return list(self._with_targets(what, _sinks_of(step), batch, rejections))

    def _with_targets(
        self, what: RouteNode, sinks: Sequence[SinkNode], batch: ColumnBatch, rejections: DroppedRecords
    ) -> Iterator[ColumnBatch]:
        """Yield the records with their chosen topics in the column TARGET. A record with an invalid topic fails."""
        declared = {sink.topic for sink in sinks}
        for piece, topics in self._evaluator.evaluated(what.topic, batch, rejections, _topic_name, pl.String):
            problems = {topic: self._route_problem(topic, declared) for topic in topics.unique()}
            if any(problems.values()):
                for origin, topic in zip(piece.frame[ORIGIN], topics, strict=True):
                    if problems[topic]:
                        rejections.fail(origin, ValueError(problems[topic]))
                is_valid = pl.Series([not problems[topic] for topic in topics])
                piece = piece.having(piece.frame.filter(is_valid))
                topics = topics.filter(is_valid)
            yield piece.having(piece.frame.with_columns(topics.alias(TARGET)))

    def _route_problem(self, topic: str | None, declared: Collection[str]) -> str:
        """Check an output topic that was chosen at run time. Return the problem, or "" if writing is allowed."""
        if declared:
            return "" if topic in declared else f"the topic {topic!r} is not one of topics={sorted(declared)}"
        if topic is None or not _TOPIC.fullmatch(topic) or topic in (".", ".."):
            return f"{topic!r:.300} is not a valid name for a topic"
        if topic in self._formats.internal_topics or topic.startswith("__"):
            return f"{topic} is an internal topic"
        return "" if self._formats.topic_exists(topic) else f"topic {topic} does not exist: create it first"

    def _map_records(self, what: RecordMapNode, step: Step, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Run a `map_record` step and the steps after it. Its tombstones go only to directly following sinks."""
        results = mapped_records(what, step.value, batch, rejections, is_timed=_relies_on_time(step))
        has_value = pl.Series([row is not None for row in results.rows], dtype=pl.Boolean)
        if has_value.all():
            self._run(step, results, rejections)
            return
        sinks = [later for later in step.next if _is_sink(later)]
        written = results.frame.filter(has_value | (results.frame[CHANGE] == ChangeKind.DELETE))
        self._run(replace(step, next=sinks), results.having(written), rejections)
        if not sinks:
            rejections.count(NULL_VALUE, results.frame[ORIGIN].filter(~has_value).to_numpy())
        frame = results.frame.filter(has_value).drop([] if CHANGE in batch.frame.columns else CHANGE)
        self._run(
            replace(step, next=[later for later in step.next if later not in sinks]), results.having(frame), rejections
        )


def _skips_stored_rows(step: Step, plans: Sequence[SentPlan], batch: ColumnBatch) -> bool:
    """Return whether `step` can skip the old values of updated rows, because their results are stored.

    `plans` describes the chains of steps whose results are stored. Old values are still needed in two cases:

    - A `map_record` step needs them to set the headers of tombstones.
    - The batch has updates that change only a timestamp or headers. The steps must run on the old values to find out
      whether a filter lets such an update pass.
    """
    sets_headers = any(isinstance(later.what, RecordMapNode) for plan in plans for later in plan.path)
    return any(plan.first is step for plan in plans) and not sets_headers and SAME_VALUE not in batch.frame.columns


def _before_new_keys(batch: ColumnBatch, step: Step) -> ColumnBatch:
    """Save the keys of updated rows in the column ROW_KEY, before `step` replaces them."""
    return with_row_keys(batch) if step.is_updating and ROW_KEY not in batch.frame.columns else batch


def _sinks_of(route: Step) -> list[SinkNode]:
    return [sink.what for sink in route.next if isinstance(sink.what, SinkNode)]


def _settled(batch: ColumnBatch, step: Step) -> ColumnBatch:
    """Mark the table rows removed by stateless steps, such as filters. `batch` is the output of `step`.

    The output of a stateful step already has these marks, unless it is a lookup that acts as a filter.
    """
    return with_removals(batch, step) if _is_stateless(step) or step.drops_updates else batch


def _is_stateless(step: Step) -> bool:
    """Return whether a step transforms each record on its own, as a filter, a map or an async step does."""
    return isinstance(step.what, FilterNode | MapNode | StatelessNode) or bool(async_kind(step))


def _handed_over(batch: ColumnBatch, receiver: Step) -> ColumnBatch:
    """Prepare the column ROW_KEY for a stateful step. Drop the column if the step does not need it."""
    if ROW_KEY not in batch.frame.columns:
        return batch
    operator = receiver.what.receiver if isinstance(receiver.what, InputNode) else None
    # An async step orders changes only per key, so the current key must be part of the row's identity.
    if operator and operator.async_kind:
        return with_row_keys(batch)
    is_needed = operator and operator.takes_row_keys
    return batch if is_needed else batch.having(drop_columns(batch.frame, ROW_KEY))


def _is_sink(step: Step) -> bool:
    return isinstance(step.what.output if isinstance(step.what, EncodeNode) else step.what, SinkNode)


def _relies_on_time(step: Step) -> bool:
    """Return whether this step or a later one is stateful, and so depends on the records' timestamps."""
    if isinstance(step.what, EncodeNode):
        return False
    return isinstance(step.what, AggregationNode | JoinNode | InputNode) or any(map(_relies_on_time, step.next))


def _split_targets(batch: ColumnBatch) -> ColumnBatch:
    """Split off the topic name that an `EncodeNode` has prefixed to each value, and put it in the column TARGET."""
    parts = [value.partition(TOPIC_END) for value in batch.selected()]
    topics = pl.Series(TARGET, [topic.decode() for topic, _, _ in parts], pl.String)
    frame = batch.frame.with_columns(topics, row_numbers(ROW, len(parts)))
    return ColumnBatch(frame, batch.value, [value for _, _, value in parts])


def _topic_name(result: object) -> str:
    """Validate the result of a routing function, and return it as a topic name."""
    name = result.value if isinstance(result, Enum) else result
    if not isinstance(name, str):
        raise TypeError(f"the function passed to to() must return the name of a topic, not {result!r:.60}")
    name.encode()  # raises for a lone surrogate, which a column cannot hold
    return name


def result_batch(results: pl.DataFrame, table: Step, now: int) -> ColumnBatch:
    """Convert an aggregation's results to a batch of records.

    The key is the group. The timestamp is the window's last millisecond, or `now` if there is no window.
    """
    what = table.what
    assert isinstance(what, AggregationNode)
    keys = group_keys(select_columns(results, what.group.kinds), nulls=what.group.has_nulls)
    times = constant_column(TIME, now, pl.Int64, len(keys)) if what.group.window is None else results[WINDOW_END] - 1
    numbers = [row_numbers(name, len(keys)) for name in (ROW, ORIGIN)]
    # The stream time equals the timestamp, so that a result never counts as late.
    columns = [keys.alias(KEY), times.alias(TIME), times.alias(STREAM_TIME), *numbers]
    if what.reduces:
        values = ValueSerde(table.value).decode(results[REDUCED].to_list())
        columns += [results[name] for name in (CHANGE, HEADERS) if name in results]
        return ColumnBatch(pl.DataFrame(columns), table.value, values)
    return ColumnBatch(results.hstack(columns), table.value, lambda: table.value.from_columns(results))
