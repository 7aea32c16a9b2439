"""Describes a program's topology as a graph, for finding the steps affected by an edit."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cached_property

from moldau.streams.dsl.operator_traits import Remembers
from moldau.streams.dsl.plan import ExecutionPlan, JoinPlan, OperatorPlan, TablePlan
from moldau.streams.dsl.stateless import RouteNode
from moldau.streams.dsl.timed_steps import revisions_of
from moldau.streams.dsl.topology import (
    ANY_TOPIC,
    InputNode,
    JoinNode,
    OperatorNode,
    SinkNode,
    SourceNode,
    Step,
    lookup_of,
)
from moldau.streams.engine.frontiers import grouping_of

Stage = TablePlan | JoinPlan | OperatorPlan


class ProgramGraph:
    """The steps of a program, with methods that follow their connections in both directions.

    `stages` holds the steps that have internal topics, in topological order. `sinks` maps each output topic to the
    steps that write to it.
    """

    def __init__(self, plan: ExecutionPlan) -> None:
        """Index a stream program's steps, so that their connections can be followed in both directions."""
        self.plan = plan
        self.stages: dict[Step, Stage] = {stage.step: stage for stage in plan.stages if topics_of(stage)}
        self.inputs = plan.step_inputs()
        self.sinks: dict[str, list[Step]] = {}
        for step in plan.steps:
            if isinstance(step.what, SinkNode):
                self.sinks.setdefault(step.what.topic, []).append(step)
            elif isinstance(step.what, RouteNode) and not step.next:
                self.sinks.setdefault(ANY_TOPIC, []).append(step)

    @property
    def input_topics(self) -> list[str]:
        return list(dict.fromkeys(topic for step in self.inputs if (topic := topic_read_by(step))))

    @property
    def table_outputs(self) -> list[str]:
        """The declared topics to which the program writes tables."""
        return [topic for topic in self.sinks if topic != ANY_TOPIC and self.table_sinks(topic)]

    @cached_property
    def created_streams(self) -> list[str]:
        """The stream output topics that the program creates itself, such as the topics of SQL views.

        Such a topic is expected to hold the results of all input records. So if an edit adds such an output, a rebuild
        fills it.
        """
        return [topic for topic in self.plan.created_outputs if not self.table_sinks(topic)]

    @cached_property
    def window_outputs(self) -> list[str]:
        """The declared topics that get only results of windows, which can be revised."""

        def follows_window(sink: Step) -> bool:
            timed = filter(None, map(revisions_of, self.before([sink])))
            return sink.is_updating and sink.becomes_final and any(each.window is not None for each in timed)

        streams = (topic for topic in self.sinks if topic != ANY_TOPIC and not self.table_sinks(topic))
        return [topic for topic in streams if all(map(follows_window, self.sinks[topic]))]

    def remembered_inputs(self, step: Step) -> list[Step]:
        """Return the inputs whose past records affect the state of a stateful step.

        Other inputs are left out, because their records are only buffered. An example is the stream that looks up rows
        in a table.
        """
        if remembered_by(step) is Remembers.NOTHING and not step.is_table:
            return []
        return self.inputs[step][1:] if lookup_of(step) else self.inputs[step]

    def before(self, ends: Iterable[Step], stop: Callable[[Step], bool] = lambda _: False) -> set[Step]:
        """Return the given steps and all their upstream steps.

        A step for which `stop` is true is included, but its inputs are not followed.
        """
        return _reachable(ends, lambda step: [] if stop(step) else self.inputs[step])

    def after(self, starts: Iterable[Step]) -> set[Step]:
        """Return `starts` and all steps that they lead to."""
        return _reachable(starts, following_steps)

    def task_root(self, step: Step) -> Step:
        """Return the source or stateful step whose task runs `step`. This may be `step` itself."""
        while self.inputs[step]:
            stage = self.stages.get(step)
            if stage is not None and (stage.repartition or not isinstance(stage, JoinPlan)):
                break
            (step,) = self.inputs[step]
        return step

    def table_sinks(self, topic: str) -> list[Step]:
        """Return the steps that write a table to a topic, as one or several records per row."""
        return [sink for sink in self.sinks[topic] if sink.is_table or sink.follows_table]

    def stream_sinks(self, topic: str) -> list[Step]:
        return [sink for sink in self.sinks[topic] if sink not in self.table_sinks(topic)]


def following_steps(step: Step) -> list[Step]:
    """Return the steps that get a step's records, directly or through a repartition topic."""
    return [step.what.operator] if isinstance(step.what, InputNode) else step.next


def topics_of(stage: Stage) -> list[str]:
    """Return the internal topics of a stateful step."""
    return list(filter(None, [stage.repartition, state_topic(stage)]))


def state_topic(stage: Stage) -> str:
    """Return the topic that holds a step's state, which is normally its changelog.

    A join's state is the joined table, so return the internal topic with the copy of that table. Return "" if the join
    has no such copy and reads the table's topic directly.
    """
    if isinstance(stage, JoinPlan):
        return stage.table if stage.copied else ""
    return stage.changelog


def topic_read_by(step: Step) -> str:
    """Return the topic of a source step or of a join's table. Return "" for other steps."""
    if isinstance(step.what, JoinNode):
        return step.what.table.topic
    return step.what.topic if isinstance(step.what, SourceNode) else ""


def stores_topic_rows(step: Step, *, or_versions: bool = False) -> bool:
    """Return whether a step stores the current row of each key in an input topic.

    With `or_versions`, also return True if the step stores each row's history.
    """
    what = step.what
    return isinstance(what, OperatorNode) and what.stores_topic_rows and (or_versions or not what.emits_versions)


def remembered_by(step: Step) -> Remembers:
    """Return how a stateful step's state depends on the input records that it has processed."""
    if isinstance(step.what, OperatorNode):
        return step.what.remembers
    return Remembers.NOTHING if isinstance(step.what, JoinNode) else Remembers.ROWS


def is_updated(step: Step) -> bool:
    """Return whether the records of a step can be replaced or retracted later."""
    is_sent_table = isinstance(step.what, InputNode) and step.previous is not None and step.previous.is_table
    return step.is_updating or step.is_table or is_sent_table


def clock_option(step: Step) -> str:
    """Return the option that makes an aggregation depend on the clock, such as "ttl=", or "" if there is none."""
    group = grouping_of(step)
    if group is not None and group.window is not None and group.window.by_clock:
        return 'time="processing"'
    return "" if group is None or group.ttl_ms is None else "ttl="


def _reachable(starts: Iterable[Step], neighbours: Callable[[Step], list[Step]]) -> set[Step]:
    visited = set[Step]()
    todo = list(starts)
    while todo:
        if (step := todo.pop()) not in visited:
            visited.add(step)
            todo += neighbours(step)
    return visited
