"""Builds the steps of aggregations, and checks their options for windows and time to live."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any

from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.regrouping import AggregatingNode, needs_store, stored_aggregation
from moldau.streams.dsl.topology import (
    AggregationNode,
    Grouping,
    LateNode,
    OperatorInput,
    OperatorNode,
    Step,
    add_table,
    needs_retractions,
)
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.windows import ON_RECORD, ON_UPDATE, DynamicWindow, Session, Sliding, milliseconds


class DynamicWindowNode(AggregatingNode):
    """Describes an aggregation with session or sliding windows, whose bounds depend on the records."""

    @property
    def shape(self) -> str:
        """A description of this aggregation, which is stored with its state to detect incompatible edits."""
        what = self.aggregation
        columns = ", ".join(f"{name}={call!r}" for name, call in what.aggregates.items())
        held = f"a reduced {what.of.type.__name__}" if what.reduces else columns
        return f"{held} {self._grouping_text()} in {what.group.window!r}"


class SessionNode(DynamicWindowNode):
    pass


class SlidingNode(DynamicWindowNode):
    pass


def split_options(given: Mapping[str, object]) -> tuple[dict[str, Aggregate], dict[str, Any]]:
    """Split the keyword arguments of `Grouped.aggregate` into columns and options.

    An `Aggregate` is always a column, even if it is named `ttl` or `emit`.
    """
    aggregates = {}
    options = {}
    for name, argument in given.items():
        if isinstance(argument, Aggregate):
            aggregates[name] = argument
        elif name in ("ttl", "emit"):
            options[name] = argument
        else:
            raise TypeError(f"{name}= must be an aggregate, such as count(), not {argument!r}")
    return aggregates, options


def with_options(source: Step, group: Grouping, ttl: timedelta | None = None, emit: str | None = None) -> Grouping:
    """Return `group` with `ttl` and `emit` applied. Both options are only for aggregations without windows.

    Raise ValueError if they do not fit the aggregation.
    """
    if emit is not None:
        if group.window is not None:
            raise ValueError("for a table with windows, set emit= in window()")
        if emit not in (ON_UPDATE, ON_RECORD):
            raise ValueError(f"without windows, emit must be {ON_UPDATE!r} or {ON_RECORD!r}, not {emit!r}")
        group = replace(group, emits_each=emit == ON_RECORD)
    if ttl is None:
        return group
    if group.window is not None:
        raise ValueError("ttl is for tables without windows; use window(keep=) to set how long a window is kept")
    if source.is_updating and not source.becomes_final:
        raise ValueError("an aggregation of updated results cannot have a ttl: set the ttl on the input table")
    return replace(group, ttl_ms=milliseconds(ttl, "ttl", least=1))


def window_step(source: Step, what: AggregationNode, value: ValueType) -> Step:
    """Add the step that aggregates `source`, and return it.

    If possible, each batch is aggregated before it is repartitioned. That is not possible for sessions, sliding
    windows, and functions that need the individual records. These run in an operator, which receives every record.
    """
    window = what.group.window
    if what.group.has_initial_row and (window is not None or what.group.ttl_ms is not None or what.reduces):
        raise ValueError(f"{what.name} cannot have initial_row=True together with windows, ttl or reduce")
    node: OperatorNode
    if isinstance(window, DynamicWindow):
        if source.is_updating:
            raise ValueError(f"{what.name} cannot put updated results into {window!r}: write them into a topic first")
        if isinstance(window, Session):
            node = SessionNode(what.name, what)
        elif isinstance(window, Sliding):
            node = SlidingNode(what.name, what)
        else:
            raise TypeError(f"{type(window).__name__} is not a supported kind of window")
    elif needs_store(source, what):
        node = stored_aggregation(source, what, value)
    else:
        step = source.then(what, value)
        step.is_updating = True
        step.is_keyed = False
        step.has_event_time = step.becomes_final = window is not None
        step.is_table = window is None
        return step
    by = list(what.group.by.values())
    is_timed = what.group.waits_for_event_time
    sent = OperatorInput(source, by, what.fields, is_timed=is_timed, groups_nulls=what.group.has_nulls)
    return add_table(node, value, [sent], has_windows=window is not None)


def late_step(source: Step, group: Grouping) -> Step:
    """Add a step that emits late records. These records have arrived too late for the grouping's windows."""
    if group.window is None or group.window.by_clock:
        raise ValueError("only a table with windows of event time has late records")
    if source.is_updating:
        raise ValueError("results that are updated are never late")
    return source.then(LateNode(group.window, group.timing), source.value)


def aggregation_of(step: Step) -> AggregationNode | None:
    """Return the aggregation that a step computes, or None if the step does not aggregate."""
    what = step.what.own_aggregation if isinstance(step.what, OperatorNode) else step.what
    return what if isinstance(what, AggregationNode) else None


def early_interval_of(step: Step) -> int | None:
    """Return the milliseconds between a step's results for open windows.

    Return 0 if the step emits every update, and None if it emits no early results.
    """
    return what.group.early_ms if (what := aggregation_of(step)) else None


def check_early_results(step: Step) -> None:
    """Raise ValueError if a step emits early results at an interval, and a later step needs retractions.

    Such results are not stored, so they cannot be retracted.
    """
    if early_interval_of(step) and any(map(needs_retractions, step.next)):
        assert isinstance(step.what, AggregationNode | OperatorNode)
        raise ValueError(
            f"the results of {step.what.name} are grouped or joined, so they cannot be emitted at an interval: "
            "use emit='update' or emit='close'"
        )
