"""Builds the step for the window functions of one OVER clause, and decides whether its rows wait for the watermark."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import timedelta

from sqlglot import exp

from moldau.streams.dsl.over.functions import SortKey, WindowFunction, ascending
from moldau.streams.dsl.over.step import allows_limit, looks_ahead, reads_all_earlier_rows
from moldau.streams.dsl.values.expressions import fields_of, record_timestamp
from moldau.streams.dsl.windows import Tumbling, tumbling
from moldau.streams.sql.nodes import Over, field, fields_in
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.steps.over.functions import WindowColumns
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation


def build_over(node: Over, needed: set[str], translation: Translation) -> Relation:
    """Add the steps for the needed window functions of one OVER clause, and return their relation."""
    names = [name for name in node.calls if name in needed or (node.limit and name == node.limit[0])]
    if not names:
        return translation.build(node.input, needed)
    columns = WindowColumns(translation, node.order)
    results = {name: columns.translate(name, node.calls[name]) for name in names}
    relation = _with_functions(node, columns, needed | fields_in(*results.values()), translation)
    relation = replace(relation, key=_key(node, _partition(node, columns), needed, relation))
    return translation.selected(relation, needed, {name: value for name, value in results.items() if name in needed})


def _with_functions(node: Over, columns: WindowColumns, needed: set[str], translation: Translation) -> Relation:
    """Build the input of an OVER clause, and add the `over` step that computes `columns`.

    Rows wait for the watermark if they are partitioned by a window, or if `_follows_time` accepts their order.
    Otherwise the result is an updating table.
    """
    partition = _partition(node, columns)
    functions = columns.functions.values()
    order = [
        SortKey(columns.input(translation.scalars.sort_key(value, translation.types)), is_descending, has_nulls_first)
        for value, is_descending, has_nulls_first in node.order
    ]
    source = translation.build(node.input, needed | fields_in(*columns.inputs.values()))
    source = translation.selected(source, needed, columns.inputs)
    limit = node.limit if all(map(allows_limit, functions)) else None
    window = _window(partition, source)
    is_ordered_by_time = window is None and _follows_time(node, functions, source)
    is_timed = window is not None or is_ordered_by_time
    try:
        stream = source.stream.over(
            translation.step_name("top" if limit else "over"),
            columns.functions,
            group_by=partition,
            order_by=[ascending(record_timestamp()), *order] if is_ordered_by_time else order,
            limit=limit,
            window=window,
            grace=source.grace if is_timed else timedelta(0),
        )
    except (ValueError, TypeError) as error:
        raise SqlError(str(error), node.at) from None
    if source.grows and window is None:
        keeps_few = limit is not None and source.changes is Changes.NONE
        if advice := _growth(node, functions, keeps_few=keeps_few, is_ordered_by_time=is_ordered_by_time):
            translation.warn_of_growth(advice, node.at)
    if is_timed:
        relation = replace(source, stream=stream, changes=Changes.CORRECTIONS, grace=timedelta(0))
    else:
        relation = Relation(stream, Changes.UPDATES, source.key, grows=source.grows and bool(partition or not limit))
    if node.limit is not None and limit is None:
        return translation.filtered(relation, field(node.limit[0]) <= node.limit[1])
    return relation


def _partition(node: Over, columns: WindowColumns) -> list[str]:
    """Return the input fields that hold the values of PARTITION BY."""
    inputs = [columns.input(columns.equality_key(value)) for value in node.partition]
    return list(dict.fromkeys(name for input in inputs for name in fields_of(input)))


def _window(partition: Sequence[str], source: Relation) -> Tumbling | None:
    """Return a tumbling window for an OVER clause, or None. Each SQL partition must fit entirely into one window.

    Usually PARTITION BY names a window bound, which gives the window's size. If the input consists of window results,
    PARTITION BY may name an event-time field instead. All rows of a partition then have the same timestamp, so a window
    of one millisecond is enough.
    """
    sizes_ms = [source.windows[name].size_ms for name in partition if name in source.windows]
    sizes_ms = sizes_ms or [1 for name in partition if name in source.times and source.changes is Changes.CORRECTIONS]
    return tumbling(timedelta(milliseconds=min(sizes_ms))) if sizes_ms else None


def _follows_time(node: Over, functions: Collection[WindowFunction], source: Relation) -> bool:
    """Return whether the window functions can be computed in event-time order, as the watermark advances."""
    if not node.order or any(map(looks_ahead, functions)):
        return False
    # Event-time order bounds the state, but drops late records. A top-N query has bounded state anyway. It therefore
    # uses event-time order only if its input is append-only and declares a grace period.
    if node.limit is not None and not (source.grace and source.changes is Changes.NONE):
        return False
    value, is_descending, _ = node.order[0]
    return not is_descending and isinstance(value, exp.Column) and value.name in source.times


def _growth(node: Over, functions: Collection[WindowFunction], *, keeps_few: bool, is_ordered_by_time: bool) -> str:
    """Return advice on limiting the state of an unwindowed OVER step, or "" if its state is bounded."""
    by_window = "add the window_start of tumble(...), or of an aggregated hop(...), to PARTITION BY"
    if not keeps_few and not is_ordered_by_time:
        by_time = "" if node.limit else "order by the table's timestamp and read only earlier rows, or "
        return f"OVER keeps every row; to limit that, {by_time}{by_window}"
    if not keeps_few and any(map(reads_all_earlier_rows, functions)):
        return "this aggregate keeps every value; to limit that, give its frame a start, as in ROWS 100 PRECEDING"
    return f"it keeps a few rows for each partition; to limit that, {by_window}" if node.partition else ""


def _key(node: Over, partition: Sequence[str], needed: set[str], relation: Relation) -> tuple[str, ...] | None:
    """Return the fields that identify a row after an OVER step, or None if rows may repeat.

    For a top-1 by `row_number`, these are the PARTITION BY fields. A larger top-N by `row_number` is keyed by the
    PARTITION BY fields and the row number, but only if the query uses the row number or the input has no key. In all
    other cases, the input's key is kept.
    """
    if node.limit is None or node.calls[node.limit[0]].name != "row_number":
        return relation.key
    number, maximum = node.limit
    if maximum == 1:
        return tuple(partition)
    return (*partition, number) if number in needed or relation.key is None else relation.key
