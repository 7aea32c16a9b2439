"""Builds the input of a GROUP BY, and chooses its DSL window. The window decides when a group is complete.

Usually the DSL window is the same as the query's window, and the bounds are computed once for each result.

That does not work if individual rows need their bounds, or if the query's time column differs from the record
timestamp. The bounds then become ordinary group keys, and the DSL window is made wide enough to cover all timestamps of
a group. Such windows overlap, so a group can appear in several. Only the result of the window that covers the whole
group is kept.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from sqlglot import exp

from moldau.streams.dsl.windows import Hopping, Session, Tumbling
from moldau.streams.sql.nodes import Aggregation, Computation, Filter, Node, TimeWindows, fields_in
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.steps.clock.filters import has_clock_condition
from moldau.streams.sql.steps.grouping.time_windows import as_node, slide_ms, timestamp_delay_ms, window_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation

RowStep = Computation | Filter


@dataclass(frozen=True)
class GroupWindow:
    """The DSL window of a GROUP BY, and its relation to the query's fields.

    - `groups` holds the keys by which the DSL must still group.
    - `starts` and `ends` map fields to their offset in milliseconds from the start or end of the DSL window.
    - `checked` names a group key. A result is kept only if that key equals the window's start plus its offset.
    - `deferred` holds the steps that read only window bounds, and run after the aggregation.
    - `time` is the time argument of the query's own window.
    """

    window: Tumbling | Hopping | Session
    groups: Mapping[str, exp.Expr]
    starts: Mapping[str, int]
    ends: Mapping[str, int] = field(default_factory=dict)
    by_clock: bool = False
    checked: str = ""
    deferred: Sequence[RowStep] = ()
    time: exp.Expr | None = None


def with_steps(node: Node, steps: Sequence[RowStep]) -> Node:
    """Return `node` followed by copies of the given filters and computations."""
    for step in steps:
        node = replace(step, input=node)
    return node


def grouped_input(node: Aggregation, read: set[str], translation: Translation) -> tuple[Relation, GroupWindow | None]:
    """Build the input of a GROUP BY. Return it with the DSL window for the aggregation, which may be None.

    `read` holds the fields that the aggregate functions read.
    """
    source = node.input
    steps = list[RowStep]()
    while isinstance(source, RowStep):
        steps.insert(0, source)
        source = source.input
    if isinstance(source, TimeWindows) and _grouped_bounds(node, source, steps):
        return _windowed_input(node, source, steps, read, translation)
    relation = translation.build(node.input, read | fields_in(*node.groups.values()))
    return relation, _inherited_window(node, relation)


def _column_groups(node: Aggregation) -> dict[str, str]:
    """Return the input field of each group key that is a plain column."""
    return {name: value.name for name, value in node.groups.items() if isinstance(value, exp.Column)}


def _inherited_window(node: Aggregation, relation: Relation) -> GroupWindow | None:
    """Return a tumbling window if a group key is a bound of the input's own windows, and otherwise None."""
    known = relation.windows
    bounds = {name: known[column] for name, column in _column_groups(node).items() if column in known}
    if not bounds:
        return None
    size_ms = min(bound.size_ms for bound in bounds.values())
    starts = {name: bound.offset_ms for name, bound in bounds.items() if bound.size_ms == size_ms}
    groups = {name: value for name, value in node.groups.items() if name not in starts}
    return GroupWindow(Tumbling(size_ms), groups, starts)


def _grouped_bounds(node: Aggregation, source: TimeWindows, steps: Sequence[RowStep]) -> dict[str, str]:
    """Find the group keys that are window bounds, even if renamed. Map each such key to the bound's field."""
    bounds = {source.start: source.start, source.end: source.end}
    for step in steps:
        for name, value in step.values.items() if isinstance(step, Computation) else ():
            if isinstance(value, exp.Column) and value.name in bounds:
                bounds[name] = bounds[value.name]
    return {name: bounds[column] for name, column in _column_groups(node).items() if column in bounds}


def fields_before(steps: Sequence[RowStep], needed: set[str]) -> set[str]:
    """Return the input fields that `steps` need to apply their filters and to provide `needed`."""
    for step in reversed(steps):
        if isinstance(step, Filter):
            needed = needed | fields_in(step.condition)
        else:
            used = (value for name, value in step.values.items() if name in needed)
            needed = needed.difference(step.values) | fields_in(*used)
    return needed


def _direct_groups(
    node: Aggregation, source: TimeWindows, steps: Sequence[RowStep], read: set[str]
) -> dict[str, exp.Expr] | None:
    """Return the group keys that do not depend on the window bounds.

    Return None if individual rows need their window bounds. The bounds then cannot be computed after the aggregation.
    """
    plain = set(source.input.fields)
    groups = {name: value for name, value in node.groups.items() if fields_in(value) <= plain}
    later = fields_in(*(value for name, value in node.groups.items() if name not in groups))
    return groups if read <= plain and fields_before(steps, later) <= {source.start, source.end} else None


def _windowed_input(
    node: Aggregation, source: TimeWindows, steps: Sequence[RowStep], read: set[str], translation: Translation
) -> tuple[Relation, GroupWindow | None]:
    """Build the input of a GROUP BY over `tumble`, `hop` or `session`, and choose its DSL window.

    The query's window is used directly if possible. Otherwise each row gets its bounds as fields, and the DSL window
    only decides when a group is complete. The window is None if the query's time is unrelated to event time.
    """
    window = window_of(source, translation)
    needed = read | fields_in(*node.groups.values())
    relation = translation.build(source.input, fields_before(steps, needed) | fields_in(source.time))
    delay_ms = timestamp_delay_ms(source, window, relation)
    if delay_ms is None and isinstance(window, Session):
        reason = "a session needs append-only rows and their event time: use the table's timestamp column"
        if has_clock_condition(source.input):
            reason = (
                "a session needs append-only rows, but a condition on the clock removes rows: filter the sessions "
                "instead, as in HAVING window_end > now() - INTERVAL '1 day'"
            )
        elif relation.changes is Changes.UPDATES:
            reason += ". These rows are updated: set grace on a deduplicated table, or use ASOF to join a keyed table"
        raise SqlError(reason, source.time)
    groups = _direct_groups(node, source, steps, read)
    if groups is not None and delay_ms is not None and (isinstance(window, Session) or not delay_ms % slide_ms(window)):
        starts = {source.start: -delay_ms}
        ends = {source.end: -delay_ms}
        return relation, GroupWindow(
            window, groups, starts, ends, by_clock=source.time is None, deferred=steps, time=source.time
        )
    relation = translation.build(with_steps(replace(source, input=as_node(relation)), steps), needed)
    if (inherited := _inherited_window(node, relation)) is not None or delay_ms is None:
        return relation, inherited
    assert not isinstance(window, Session)
    extra_ms = delay_ms % slide_ms(window)
    starts = {
        name: extra_ms - delay_ms + (window.size_ms if bound == source.end else 0)
        for name, bound in _grouped_bounds(node, source, steps).items()
    }
    covering = Hopping(window.size_ms + extra_ms, slide_ms(window))
    return relation, GroupWindow(covering, node.groups, starts, checked=next(iter(starts)))
