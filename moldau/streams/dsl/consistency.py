"""Finds the table outputs that equal their queries in every commit of a single process. Does not import polars."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.streams.dsl.plan import ExecutionPlan, task_topic
from moldau.streams.dsl.stateless import RouteNode
from moldau.streams.dsl.topology import AggregationNode, OperatorNode, SinkNode, SourceNode, Step
from moldau.streams.dsl.windowing import aggregation_of

OUTPUT_BYTES_SETTING = "moldau.step.output.max.bytes"
STEP_OUTPUT_BYTES = 64 << 20


@dataclass(eq=False)
class OutputGroup:
    """Consistent outputs that share inputs, and therefore change together.

    `tables` are the last stateful steps before the outputs. `topics` are the source topics and repartition topics of
    all steps that lead to them.
    """

    tables: set[Step]
    topics: set[str]


class ConsistencyPlan:
    """Divides a program's updating outputs into consistent ones and others.

    `eventual` maps the topic of each other output to the name of a step that keeps it outside the guarantee.
    """

    def __init__(self, plan: ExecutionPlan) -> None:
        self.groups: list[OutputGroup] = []
        self.sources: dict[Step, set[str]] = {}  # the source topics of each table in a group
        self.eventual: dict[str, str] = {}
        self._topics = {stage.step: task_topic(stage) for stage in plan.stages}
        self._joining = plan.joining_topics.difference(plan.sources)
        self._inputs = plan.step_inputs()
        for step in self._inputs:
            if isinstance(step.what, SinkNode | RouteNode) and (step.is_updating or step.is_table):
                self._add(step)

    def _add(self, output: Step) -> None:
        """Add an output to the group of its inputs, or list it as eventual."""
        before = self._steps_before(output)
        stateful = [step for step in before if step in self._topics]
        if not stateful:
            return
        obstacle = next(
            (step for step in stateful if not is_immediate(step) or self._topics[step] in self._joining), None
        )
        if obstacle or not output.is_table or emits_each_record(stateful[0]):
            if isinstance(output.what, SinkNode):
                self.eventual[output.what.topic] = (obstacle or stateful[0]).label
            return
        group = OutputGroup({stateful[0]}, {self._topics[step] for step in stateful})
        self.sources[stateful[0]] = {step.what.topic for step in before if isinstance(step.what, SourceNode)}
        group.topics |= self.sources[stateful[0]]
        for other in [other for other in self.groups if other.topics & group.topics]:
            self.groups.remove(other)
            group.tables |= other.tables
            group.topics |= other.topics
        self.groups.append(group)

    def _steps_before(self, output: Step) -> list[Step]:
        """Return the steps that lead to an output, the nearest first."""
        steps = [output]
        seen = {output}
        for step in steps:
            steps += [earlier for earlier in self._inputs[step] if earlier not in seen]
            seen.update(self._inputs[step])
        return steps


def emits_each_record(step: Step) -> bool:
    """Return whether a step passes on the results of `emit="record"`, which must not be reduced to net changes."""
    if aggregation := aggregation_of(step):
        return aggregation.group.emits_each
    passes_on = not step.inputs or (isinstance(step.what, OperatorNode) and step.what.forwards_changes)
    return passes_on and any(map(emits_each_record, _inputs(step)))


def _reads_only_tables(step: Step) -> bool:
    """Return whether all sources of a step are tables. Their partitions count as idle, so no step waits for them."""
    return step.is_table if isinstance(step.what, SourceNode) else all(map(_reads_only_tables, _inputs(step)))


def _inputs(step: Step) -> list[Step]:
    return [source.step for source in step.inputs] or ([step.previous] if step.previous else [])


def is_immediate(step: Step) -> bool:
    """Return whether a stateful step's results are complete as soon as it has processed its input."""
    if isinstance(what := step.what, OperatorNode):
        return what.is_immediate or (what.forwards_changes and _reads_only_tables(step))
    return isinstance(what, AggregationNode) and what.group.window is None
