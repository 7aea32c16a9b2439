"""Computes the derivations of each topic that a stream program writes: outputs, dead letters and internal topics."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from moldau.core.protocol.derivations import (
    ALL_HEADERS,
    HEADER,
    HEADERS,
    KEY,
    LIST_ITEM,
    OTHER_FIELDS,
    VALUE,
    Derivation,
    computed_from,
    copy_of,
)
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.sinks import EncodeNode
from moldau.streams.dsl.stateless import RouteNode, SelectNode
from moldau.streams.dsl.topology import ANY_TOPIC, SinkNode, SourceNode, Step
from moldau.streams.dsl.values.schema import FieldType
from moldau.streams.editing.manifest import checkpoint_topic
from moldau.streams.editing.program_graph import ProgramGraph, state_topic, topic_read_by, topics_of
from moldau.streams.origins.field_tracing import Read, trace
from moldau.streams.origins.value_layout import (
    has_hooks,
    has_named_fields,
    has_plain_members,
    is_open,
    leaf_paths,
    names_in_topic,
)

_QUOTING_HEADERS = ("__streams.errors.message", "__streams.errors.stacktrace", "__streams.errors.omitted")


class OutputOrigins:
    """The derivations of a program's topics. Each is computed at its first use, when the plan has its final form."""

    def __init__(self, plan: ExecutionPlan) -> None:
        self._plan = plan
        self._graph: ProgramGraph | None = None
        self._derivations: dict[str, set[Derivation]] = {}

    def derivations_of(self, topic: str) -> set[Derivation]:
        """Return the derivations of a topic. A topic outside the plan is one that the program chooses per record."""
        plan = self._plan
        graph = self._graph = self._graph or ProgramGraph(plan)
        if topic not in self._derivations:
            if topic in plan.internal_topics or topic == checkpoint_topic(plan.app):
                # State and repartitioned records have formats of their own, and may hold an input's original bytes.
                derivations = [row for source in _stored_inputs(graph, topic) for row in computed_from(source, topic)]
                derivations += _of_stored_columns(graph, topic)
            elif topic in graph.sinks or topic in plan.dead_letters:
                derivations = [*_of_output(graph, topic), *_of_dead_letters(graph, topic)]
            else:
                routed = self.derivations_of(ANY_TOPIC) if ANY_TOPIC in graph.sinks else ()
                return {row._replace(topic=topic) for row in routed}
            self._derivations[topic] = set(derivations)
        return self._derivations[topic]


def _stored_inputs(graph: ProgramGraph, topic: str) -> Iterable[str]:
    """Return the inputs whose records can reach an internal topic. That is all of them, unless a step owns it."""
    owners = [step for step, stage in graph.stages.items() if topic in topics_of(stage)]
    return set(filter(None, map(topic_read_by, graph.before(owners)))) if owners else graph.input_topics


def _of_output(graph: ProgramGraph, topic: str) -> Iterator[Derivation]:
    """Yield the derivations of the records that the program's sinks write to a topic."""
    for sink in graph.sinks.get(topic, ()):
        step = _encoded_step(graph, sink)
        value = step.value
        yield from _traced(graph, step, [Read(KEY, is_copy=True)], topic, [KEY])
        for row in _traced(graph, step, [HEADERS], topic, [HEADERS]):
            keeps_names = row.source_part == HEADERS and not trace(graph, step, [HEADERS]).has_function
            yield row if keeps_names else row._replace(part=ALL_HEADERS)
        unlisted = trace(graph, step, [OTHER_FIELDS]) if is_open(value) else None
        if has_hooks(value) or not has_named_fields(value) or (unlisted and unlisted.has_function):
            yield from _traced(graph, step, [VALUE], topic, [VALUE])
            continue
        names = set(value.schema)
        if unlisted:
            copied = (source for source, part in unlisted.reads if part == OTHER_FIELDS)
            yield from (Derivation(topic, OTHER_FIELDS, source, OTHER_FIELDS) for source in copied)
            names.update(_added_fields(graph.before([step])))
        for name in names:
            yield from _of_field(graph, step, name, topic)


def _of_field(graph: ProgramGraph, step: Step, name: str, topic: str) -> Iterator[Derivation]:
    """Yield the derivations of an output's field. Each member of a structure has its own."""
    kind = step.value.schema.get(name, FieldType.ANY)
    is_plain = has_plain_members(kind)
    for path in leaf_paths(kind) if is_plain else [()]:
        members = [member for member in path if member != LIST_ITEM]
        parts = [".".join([known, *members]) for known in names_in_topic(step.value, name)]
        yield from _traced(graph, step, [Read(name, path, is_copy=is_plain)], topic, parts)


def _encoded_step(graph: ProgramGraph, sink: Step) -> Step:
    """Return the last step before a sink that has the records as values, and not yet as bytes."""
    step = sink
    if isinstance(sink.what, SinkNode | RouteNode) and sink.what.is_encoded:
        while not isinstance(step.what, EncodeNode):
            (step,) = graph.inputs[step]
    while isinstance(step.what, SinkNode | RouteNode | EncodeNode):
        (step,) = graph.inputs[step]
    return step


def _added_fields(steps: Iterable[Step]) -> Iterator[str]:
    """Yield the names that these steps give to fields. A dict has such fields even if its type does not list them."""
    for step in steps:
        if isinstance(step.what, SelectNode):
            yield from (*step.what.computed, *step.what.passed)


def _of_stored_columns(graph: ProgramGraph, changelog: str) -> Iterator[Derivation]:
    """Yield the derivations of the columns of the tables that a changelog stores.

    State can outlive the version of the program that has computed it, so the console cannot rely on the current steps.
    """
    steps = [step for step, stage in graph.stages.items() if state_topic(stage) == changelog]
    steps += [view.step for view in graph.plan.direct_views.values() if view.table in steps]
    for step in steps:
        for name in step.value.schema:
            yield from _of_field(graph, step, name, changelog)


def _of_dead_letters(graph: ProgramGraph, topic: str) -> Iterator[Derivation]:
    """Yield the derivations of the failed and late records that the program writes to a topic.

    A record that fails before the first stateful step is copied. A later one is a row of that step, and may have any
    of its values under any name. An error's text may quote anything.
    """
    own_late_topic = graph.plan.own_late_topic
    roots = [
        step
        for step in graph.inputs
        if isinstance(step.what, SourceNode)
        and topic in (step.what.dead_letters, step.what.late_records or own_late_topic)
    ]
    later = graph.after(roots)
    for source in filter(None, map(topic_read_by, graph.before(later))):
        yield from copy_of(source, topic)
        yield from (
            Derivation(topic, HEADER + name, source, part) for name in _QUOTING_HEADERS for part in (KEY, VALUE)
        )
    for stage in later.intersection(graph.stages):
        for step in (stage, *graph.inputs[stage]):
            yield from _traced(graph, step, [KEY, VALUE], topic, [KEY, VALUE])


def _traced(
    graph: ProgramGraph, step: Step, traced: Sequence[Read | str], topic: str, parts: list[str]
) -> Iterator[Derivation]:
    """Yield the derivations of a topic's `parts`, which hold the `traced` parts of a step's records."""
    origin = trace(graph, step, traced)
    reads = origin.reads | origin.hook_reads
    return (Derivation(topic, part, source, read) for part in parts for source, read in reads)
