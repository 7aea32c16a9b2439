"""Builds the steps of a GROUP BY: it computes the inputs, aggregates them, and derives the result columns."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta

from duckdb.sqltypes import BIGINT
from sqlglot import exp

from moldau.streams.dsl import aggregates as dsl
from moldau.streams.dsl.stream import Stream
from moldau.streams.dsl.topology import WINDOW_END, WINDOW_START
from moldau.streams.dsl.values.expressions import Expr, col, fields_of
from moldau.streams.dsl.windows import Session
from moldau.streams.sql.nodes import Aggregation, Call, field, fields_in
from moldau.streams.sql.relations import Changes, Relation, WindowBound
from moldau.streams.sql.steps.grouping.aggregates import translate_call
from moldau.streams.sql.steps.grouping.columns import AggregateColumns
from moldau.streams.sql.steps.grouping.group_windows import GroupWindow, grouped_input, with_steps
from moldau.streams.sql.steps.grouping.time_windows import as_node, slide_ms
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import INTEGERS

_FEW_VALUES = ("boolean", "enum", "tinyint", "utinyint", "smallint", "usmallint")


def build_aggregation(node: Aggregation, needed: set[str], translation: Translation) -> Relation:
    """Add the steps of a GROUP BY, computing only the `needed` aggregates, and return its relation."""
    calls = {name: call for name, call in node.calls.items() if name in needed}
    source, window = grouped_input(node, {name for call in calls.values() for name in call.fields}, translation)
    if window is not None and window.by_clock and source.changes is Changes.UPDATES:
        raise SqlError("a window of proctime() needs rows that are not updated: use a table without a key", node.at)
    has_event_time = source.changes is not Changes.UPDATES and source.stream._step.has_event_time
    columns = AggregateColumns(translation, has_event_time=has_event_time)
    by, results = _groups(node.groups if window is None else window.groups, columns)
    results |= {name: translate_call(name, call, columns) for name, call in calls.items()}
    window = window and _with_exact_times(window, columns)
    table = _aggregated(source, by, columns, window)
    if window is None:
        _warn_of_growth(node, source, columns)
        relation = translation.selected(Relation(table, Changes.UPDATES, grows=False), (), results)
    else:
        relation = _with_bounds(table, results, window, translation)
        later = {name: value for name, value in node.groups.items() if name not in relation.fields}
        if later or window.deferred:
            deferred = with_steps(as_node(relation), window.deferred)
            relation = translation.build(deferred, {*node.fields, *fields_in(*later.values())})
            relation = translation.selected(relation, node.fields, later)
    return replace(relation, key=tuple(node.groups))


def _groups(groups: Mapping[str, exp.Expr], columns: AggregateColumns) -> tuple[dict[str, Expr], dict[str, exp.Expr]]:
    """Return the keys for the DSL's `group_by`, and an expression for each key's value in the results."""
    by: dict[str, Expr] = {}
    results: dict[str, exp.Expr] = {}
    for name, value in groups.items():
        if (key := columns.equality_key(value)) is value:
            column = columns.column_for(*fields_of(columns.input(key)))
            results[name] = field(column)
        # Different values can be equal, such as '30 days' and '1 month'. Group by their normalized form, but use `min`
        # to show a value that really occurs in the input.
        else:
            column = columns.translation.new_field(name, columns.translation.types[name])
            results[name] = translate_call(name, Call("min", [value], value), columns)
        by[column] = columns.input(key)
    return by, results


def _with_exact_times(closing: GroupWindow, columns: AggregateColumns) -> GroupWindow:
    """Add aggregates for a session's first and last time. They preserve the microseconds of the session's bounds.

    Other windows, and sessions over integers or dates, are returned unchanged.
    """
    if not isinstance(closing.window, Session) or closing.time is None:
        return closing
    kind = columns.translation.type_of(closing.time)
    if kind.id in (*INTEGERS, "date"):
        return closing
    time = columns.input(closing.time)
    first = columns.add(dsl.min(time), kind).name
    last = columns.add(dsl.max(time), kind).name
    return replace(closing, window=replace(closing.window, exact_times=(first, last)))


def _aggregated(
    source: Relation, by: Mapping[str, Expr], columns: AggregateColumns, window: GroupWindow | None
) -> Stream:
    """Add the DSL steps that compute the inputs, group them and aggregate them. Return the results."""
    translation = columns.translation
    stream = source.stream
    if not set(columns.inputs) <= set(source.fields):
        stream = translation.selected(replace(source, key=None), (), dict(sorted(columns.inputs.items()))).stream
    grouped = stream.group_by(**by).with_nulls() if by else stream.group_all(initial_row=window is None)
    if window is not None:
        grace, time = (timedelta(0), "processing") if window.by_clock else (source.grace, "event")
        # Closed windows need not be kept here. The materialized view stores its own copy of them for queries.
        keep = None if isinstance(window.window, Session) else timedelta(0)
        grouped = grouped.window(window.window, grace, keep, time=time)
    aggregates = dict(sorted(columns.aggregates.items())) or {translation.new_field("rows", BIGINT): dsl.count()}
    return grouped.aggregate(translation.step_name("groups"), **aggregates)


def _with_bounds(
    table: Stream, results: Mapping[str, exp.Expr], closing: GroupWindow, translation: Translation
) -> Relation:
    """Return the results of a windowed aggregation, with the window bounds as SQL fields.

    The returned relation also records the difference between each bound and the record's timestamp. Later windows and
    joins need that difference.
    """
    bounds = {
        name: translation.scalars.from_milliseconds(bound + offset if offset else bound, translation.types[name])
        for bound, offsets in ((col(WINDOW_START), closing.starts), (col(WINDOW_END), closing.ends))
        for name, offset in offsets.items()
    }
    if isinstance(closing.window, Session) and closing.window.exact_times:
        first, last = map(col, closing.window.exact_times)
        end = last + timedelta(milliseconds=closing.window.gap_ms)
        bounds = dict.fromkeys(closing.starts, first) | dict.fromkeys(closing.ends, end)
    if closing.checked:
        table = table.filter(col(results[closing.checked].name) == bounds[closing.checked])
    relation = translation.selected(Relation(table, Changes.CORRECTIONS), (), {**results, **bounds})
    # A result's timestamp is the last millisecond of its DSL window.
    if isinstance(window := closing.window, Session):
        return replace(relation, times={name: -1 - offset for name, offset in closing.ends.items()})
    offsets = {**closing.starts, **{name: window.size_ms + offset for name, offset in closing.ends.items()}}
    last_ms = window.size_ms - 1
    every_ms = slide_ms(window)
    start_ms = last_ms // every_ms * every_ms
    windows = {name: WindowBound(every_ms, offset - start_ms) for name, offset in offsets.items()}
    return replace(relation, times={name: last_ms - offset for name, offset in offsets.items()}, windows=windows)


def _warn_of_growth(node: Aggregation, source: Relation, columns: AggregateColumns) -> None:
    """Warn if the state of an aggregation without windows can grow without bound."""
    translation = columns.translation
    has_many_groups = any(
        fields_in(value) and translation.types[name].id not in _FEW_VALUES for name, value in node.groups.items()
    )
    stores_values = any(aggregate.grows for aggregate in columns.aggregates.values())
    if source.grows and (has_many_groups or stores_values):
        stored = "an aggregate keeps all its values" if stores_values else "it keeps a row for each group"
        advice = (
            "to limit that, read FROM tumble(...) or hop(...) over the table's timestamp column, and add window_start "
            "to GROUP BY. Pass the timestamp column without a cast or a function around it. After a join, the "
            "window usually needs the timestamp column of the left table"
        )
        translation.warn_of_growth(f"{stored}; {advice}", node.at)
