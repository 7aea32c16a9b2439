"""Chooses the kind of a join from its two sides and its arguments. Does not import polars.

- Two tables are joined by the module `tables`. The result follows the changes of both sides.
- A stream is joined with a table or with window results by `table_lookups`, which finds the row that was valid at each
  record's time.
- Any join with a time bound is a join of two streams, which `stream_joins` builds.
"""

from __future__ import annotations

from collections.abc import Callable

from moldau.streams.dsl.keyed_rows import add_keyed_rows
from moldau.streams.dsl.stream_joins import JoinOptions, join_streams
from moldau.streams.dsl.table_lookups import join_computed_table, join_table
from moldau.streams.dsl.tables import Register, join_tables
from moldau.streams.dsl.topology import (
    FilterNode,
    MapNode,
    StatelessNode,
    Step,
    TableSource,
    async_kind,
)
from moldau.streams.dsl.windowing import aggregation_of


def join_topic(
    left: Step, source: TableSource, read: Callable[[], Step] | None, options: JoinOptions, register: Register
) -> Step:
    """Join `left` with a table that is read from a topic, and return the join's step.

    `read` adds the topic to the topology as a stored table. It is called only if a plain lookup is not enough.
    """
    if options.as_of is not None and read is not None:
        return join_steps(left, read(), options, register)
    options.check_for_table()
    options.reject_lookup_options()
    if _has_table_rows(left):
        assert read is not None
        return join_tables(_by_key(left, register), read(), options, register)
    return join_table(left, source, options, register)


def join_steps(left: Step, right: Step, options: JoinOptions, register: Register) -> Step:
    """Join `left` with a stream or a computed table, and return the join's step."""
    if options.is_bounded or not _is_table_for(left, right):
        options.reject_lookup_options()
        return join_streams(left, right, options, register)
    options.check_for_table()
    if _has_table_rows(left):
        options.reject_lookup_options()
        return join_tables(_by_key(left, register), _by_key(right, register), options, register)
    return join_computed_table(left, _by_key(right, register), options, register)


def _is_table_for(left: Step, right: Step) -> bool:
    """Return whether a join with `left` treats `right` as a table instead of a stream."""
    if _has_table_rows(right):
        return True
    # A filtered or mapped table may be joined with a windowed aggregation. The aggregation then acts as a table with
    # the latest window result of each key. This case is kept so that existing programs still work.
    if _has_table_rows(left):
        return left.is_table and left.follows_table and _aggregates(right)
    # A stream looks up window results as a table. But two windowed aggregations are joined as streams.
    return _aggregates(_origin(right)[0]) and not _aggregates(left)


def _by_key(step: Step, register: Register) -> Step:
    """Return a step with one row per key, or per key and window.

    If rows of `step` may share a key, add a step that stores them by key. Otherwise return `step`. Raise ValueError if
    a `flat_map` has split a table's rows and they have no new keys.
    """
    if step.is_table or not (step.is_rekeyed or _origin(step)[1]):
        return step
    if step.follows_table and not step.is_rekeyed:
        raise ValueError(
            f"the items that were split from one row of {step.label} have the same key, so they cannot be joined as a "
            "table: set unique keys using with_key(...), or call as_table(NAME) if a row has at most one item"
        )
    return add_keyed_rows(step, "", register)


def _has_table_rows(step: Step) -> bool:
    return step.is_table or step.follows_table


def _aggregates(step: Step) -> bool:
    """Return whether the step is an aggregation."""
    return aggregation_of(step) is not None


def _origin(step: Step) -> tuple[Step, bool]:
    """Walk back from `step` to the nearest source or stateful step.

    Return that step, and whether a `flat_map` was passed on the way.
    """
    many = False
    while (isinstance(what := step.what, FilterNode | MapNode | StatelessNode) or async_kind(step)) and step.previous:
        many |= (isinstance(what, MapNode) and what.many) or async_kind(step) == "flat_map"
        step = step.previous
    return step, many
