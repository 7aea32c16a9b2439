"""Finds the steps of a program that depend on event time, and what they need from the steps before them."""

from __future__ import annotations

from collections.abc import Iterator

from moldau.streams.dsl.time_rules import Revisions
from moldau.streams.dsl.topology import AggregationNode, InputNode, OperatorNode, SourceNode, Step
from moldau.streams.dsl.windowing import aggregation_of


def receiver_of(step: Step) -> Step:
    """Return the operator to which a step sends its records, or the step itself if it is not an operator's input."""
    return step.what.operator if isinstance(step.what, InputNode) else step


def revisions_of(step: Step) -> Revisions | None:
    """Return how a step revises its results, or None if they do not wait for event time."""
    if isinstance(step.what, AggregationNode):
        return step.what.group.revisions
    return step.what.revisions if isinstance(step.what, OperatorNode) else None


def revisions_before(step: Step) -> Revisions | None:
    """Return `revisions_of` the step, or else of the nearest earlier step that waits for event time, or None."""
    while (revisions := revisions_of(step)) is None and step.previous is not None:
        step = step.previous
    return revisions


def later_steps(start: Step) -> Iterator[Step]:
    """Yield a step and all steps that its records reach, through any input of an operator."""
    seen = {start}
    todo = [start]
    while todo:
        step = todo.pop()
        yield step
        todo += {*step.next, receiver_of(step)} - seen
        seen.update(todo)


def awaits_idle(start: Step) -> bool:
    """Return whether a step's records reach an operator that must wait until a quiet partition is idle."""
    return any(isinstance(step.what, OperatorNode) and step.what.awaits_idle for step in later_steps(start))


def combining_steps(step: Step) -> Iterator[Step]:
    """Yield the first aggregations, joins of streams and `OVER` that a step's records reach without a processor."""
    receiver = receiver_of(step)
    if aggregation_of(receiver) is not None or revisions_of(receiver) is not None:
        yield receiver
    elif not (isinstance(receiver.what, OperatorNode) and receiver.what.has_user_state):
        for following in receiver.next:
            yield from combining_steps(following)


def keeps_last_values(step: Step) -> bool:
    """Return whether a step is an aggregation in which a later record replaces the values of an earlier one."""
    what = aggregation_of(step)
    return what is not None and all(each.kind == "last" and each.n is None for each in what.aggregates.values())


def longest_revise_ms(source: Step) -> int | None:
    """Return how long the steps after a source revise results for late records, or None if none does."""
    timings = (revisions.timing for revisions in filter(None, map(revisions_of, later_steps(source))))
    return max((timing.revise_ms for timing in timings if timing.rules.revises), default=None)


def time_source(step: Step) -> Step | None:
    """Return the source whose records, with their own timestamps, are a step's results, or None."""
    while not isinstance(step.what, SourceNode):
        is_passed = step.what.passes_records if isinstance(step.what, OperatorNode) else True
        if not is_passed or step.is_updating or step.previous is None:
            return None
        step = step.previous
    return step


def may_miss_records(step: Step) -> bool:
    """Return whether a step can drop a record because of its time."""
    return step.what.is_timed if isinstance(step.what, InputNode) else revisions_of(step) is not None
