"""Decides where in a query's plan each condition on now() is applied, and adds its steps.

Such a filter stores rows, and its results have no event time. So it runs after ordinary filters, and after joins that
need event time to limit their state. It runs before all other joins, so that those joins can delete expired rows from
their state.

An upper bound such as `time <= now()` only delays rows, and never removes them. It runs after a left or anti join. A
row is then emitted only after the join's other input has caught up too.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

from duckdb.sqltypes import TIMESTAMP_TZ
from sqlglot import exp

from moldau.streams.dsl.clock_filters import NOW, ClockFilterNode, add_clock_filter
from moldau.streams.dsl.stream import Stream
from moldau.streams.dsl.values.expressions import col, lit
from moldau.streams.sql.binding.placement import as_fields
from moldau.streams.sql.binding.trees import bare
from moldau.streams.sql.nodes import Computation, Filter, Join, Node, fields_in
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.steps.clock.bounds import clock_bounds, comparisons, reads_clock
from moldau.streams.sql.steps.constant_rows import constant_table
from moldau.streams.sql.steps.grouping.time_windows import as_node
from moldau.streams.sql.steps.joins.join import has_time_bound
from moldau.streams.sql.translation import Translation

Postponed = tuple[Relation, list[exp.Expr]]  # rows, and the conditions on the clock that are not applied to them yet


def has_clock_condition(node: Node) -> bool:
    """Return whether `node` has a condition on now(), or has an input whose condition could be applied after it."""
    if isinstance(node, Join):
        sides = [node.left] if node.is_asof else [node.left, node.right]
        return bool(_own_conditions(node)) or any(map(has_clock_condition, sides))
    if isinstance(node, Filter) and reads_clock(node.condition):
        return True
    return isinstance(node, Filter | Computation) and has_clock_condition(node.input)


def _own_conditions(join: Join) -> list[exp.Expr]:
    """Return a join's conditions on now(), provided that they can be applied as a filter after the join."""
    is_plain = join.kind == "inner" and (join.is_lookup or not join.is_asof)
    return list(filter(reads_clock, join.conditions)) if is_plain else []


def build_with_clock(node: Node, needed: set[str], translation: Translation) -> Relation:
    """Add the steps of a node that has conditions on the clock, and return its relation."""
    return _applied(*_postponed(node, needed, translation), needed, translation)


def _postponed(node: Node, needed: set[str], translation: Translation) -> Postponed:
    """Build a node without the conditions on the clock that should be applied later."""
    if not has_clock_condition(node):
        return translation.build(node, needed), []
    if isinstance(node, Join):
        return _postponed_join(node, needed, translation)
    assert isinstance(node, Filter | Computation)
    read = fields_in(node.condition) if isinstance(node, Filter) else fields_in(*map(node.values.get, needed))
    relation, conditions = _postponed(node.input, needed | read, translation)
    if isinstance(node, Filter) and reads_clock(node.condition):
        return relation, [*conditions, node.condition]
    return translation.build(replace(node, input=as_node(relation)), needed | fields_in(*conditions)), conditions


def _postponed_join(node: Join, needed: set[str], translation: Translation) -> Postponed:
    """Build a join. Return its relation, and the conditions on now() that the caller must still apply.

    The join's inputs may have conditions on now() too. If the join does not need these conditions to limit its state,
    they are moved after the join. The kind of join decides which side's conditions can be moved.
    """
    conditions = _own_conditions(node)
    kept = needed | fields_in(*node.conditions)
    node = replace(node, conditions=[condition for condition in node.conditions if condition not in conditions])
    left, of_left = _postponed(node.left, kept, translation)
    if node.is_lookup or (constant_table(node.right) is not None and not has_clock_condition(node.right)):
        is_bounded = True
    elif node.is_asof:
        is_bounded = bool(fields_in(*node.conditions) & set(left.times))
    else:
        right, of_right = _postponed(node.right, kept, translation)
        is_bounded = has_time_bound(node, left, right, translation)
        if is_bounded and node.kind in ("inner", "right"):
            conditions = [*of_right, *conditions]
            of_right = []
        node = replace(node, right=as_node(_applied(right, of_right, kept, translation)))
    if is_bounded and node.kind not in ("right", "outer"):
        conditions = [*of_left, *conditions]
        of_left = []
    elif node.kind in ("left", "anti"):
        parts = [part for condition in of_left for part in comparisons(condition)]
        conditions = [part for part in parts if _is_upper_bound(part, translation)]
        of_left = [part for part in parts if part not in conditions]
        kept |= fields_in(*conditions)
    node = replace(node, left=as_node(_applied(left, of_left, kept, translation)))
    return translation.build(node, needed | fields_in(*conditions)), conditions


def _is_upper_bound(condition: exp.Expr, translation: Translation) -> bool:
    """Return whether a condition is an upper bound like `time <= now()`, which delays rows but never removes them."""
    return reads_clock(condition) and all("<" in bound.operator for bound in clock_bounds(condition, translation))


def _time_lead_ms(time: exp.Expr, relation: Relation) -> int | None:
    """Return how far `time` can exceed the event time of a later record. Return None if that is unknown."""
    lead = relation.grace
    if isinstance(time, exp.Cast):  # A cast can shift a time by the offset of a time zone.
        time = bare(time.this)
        lead = lead + timedelta(hours=14)
    is_event_time = isinstance(time, exp.Column) and time.name in relation.times
    return lead // timedelta(milliseconds=1) - relation.times[time.name] if is_event_time else None


def _applied(
    relation: Relation, conditions: Sequence[exp.Expr], needed: set[str], translation: Translation
) -> Relation:
    """Filter a relation by conditions on the clock, with one step for each lower or upper bound."""
    bounds = []
    for part in (part for condition in conditions for part in comparisons(condition)):
        if reads_clock(part):
            bounds += clock_bounds(part, translation)
        else:
            relation = translation.filtered(relation, part)
    # Apply lower bounds (`time > ...`) first, because they drop old rows. Otherwise the step for an upper bound would
    # store rows of a backlog that have already expired.
    bounds.sort(key=lambda bound: bound.operator, reverse=True)
    for index, (value, operator, bound, limits_rows, unclamped) in enumerate(bounds):
        lead_ms = _time_lead_ms(unclamped, relation)
        timed, (time,) = as_fields(as_node(relation), [("time", value)], translation)
        kept = {*needed, time, *fields_in(*(later.time for later in bounds[index + 1 :]))}
        relation = translation.selected(translation.build(timed, kept), kept)
        source = relation.stream._step
        register = relation.stream._register
        name = translation.step_name("expiring" if operator.startswith(">") else "waiting")
        limit = translation.scalars.compiled(bound, {NOW: TIMESTAMP_TZ})
        # Partition by the key if there is one, so that the old and the new row of an update are passed on in the same
        # commit.
        by = list(map(col, relation.fields if relation.key is None else relation.key)) or [lit(0)]
        node = ClockFilterNode(name, source.value, time, operator, limit, lead_ms)
        stream = Stream(add_clock_filter(source, node, by if source.is_updating else (), register), register)
        relation = Relation(stream, Changes.UPDATES, relation.key, grows=relation.grows and not limits_rows)
    if bounds and relation.grows:
        translation.warn_of_growth("this condition lets rows stay forever", conditions[0])
    return relation
