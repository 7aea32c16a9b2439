"""Chooses the kind of a join from its two sides and its arguments. Does not import polars.

left      right                       kind
table     table or global table       `tables`: follows the changes of both
other     topic's or global table     `table_lookups`: the row as of each record's time
other     computed table              the same
stream    window results              the same
any       any, with a time bound      `stream_joins`
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.keyed_rows import add_keyed_rows
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.stream_joins import JoinKey, NotGiven, join_bound, join_name, join_streams
from moldau.streams.dsl.table_lookups import HistoryLimits, join_computed_table, join_table, reject_history
from moldau.streams.dsl.tables import Register, join_tables
from moldau.streams.dsl.topology import AggregationNode, FilterNode, MapNode, StatelessNode, Step, TableSource
from moldau.streams.dsl.values.expressions import Expr
from moldau.streams.dsl.windowing import DynamicWindowNode
from moldau.streams.dsl.windows import Tumbling


@dataclass(frozen=True, kw_only=True)
class JoinOptions:
    """The arguments of `Stream.join`."""

    on: JoinKey
    right_on: JoinKey
    how: str
    prefix: str
    name: str
    within: timedelta | tuple[timedelta, timedelta] | None
    window: Tumbling | None
    ttl: timedelta | NotGiven | None
    grace: timedelta | None
    revise_for: timedelta
    revise_bytes: int
    history: HistoryLimits
    where: Expr | None = None
    timestamp: str = "later"
    as_of: str | Expr | None = None

    @property
    def is_bounded(self) -> bool:
        return self.within is not None or self.window is not None or self.ttl is not NotGiven.NOT_GIVEN

    def for_table(self) -> tuple[JoinKey, str, str, str]:
        """Return the arguments that every join with a table takes. Raises ValueError for those of two streams."""
        if self.is_bounded or self.right_on is not None or (self.grace is not None and self.as_of is None):
            raise ValueError("a table is joined by its key: right_on, within, window, ttl and grace need a stream")
        if self.where is not None or self.timestamp != "later":
            raise ValueError("where and timestamp need two streams; join_current takes a condition for tables")
        return self.on, self.how, self.prefix, self.name

    def reject_as_of(self) -> None:
        if self.as_of is not None:
            raise ValueError("as_of is for a stream that looks up a table")


def join_topic(
    left: Step, source: TableSource, read: Callable[[], Step] | None, options: JoinOptions, register: Register
) -> Step:
    """Join with a topic's table. `read` adds it as a stored table, which a lookup does not need."""
    if options.as_of is not None and read is not None:
        return join_steps(left, read(), options, register)
    options.reject_as_of()
    arguments = options.for_table()
    reject_history(*options.history)
    if _has_table_rows(left):
        assert read is not None
        return join_tables(_by_key(left, register), read(), *arguments, register)
    return join_table(left, source, *arguments, register)


def join_steps(left: Step, right: Step, options: JoinOptions, register: Register) -> Step:
    """Join with a stream, or with results that the program computes."""
    if options.is_bounded or not _is_table_for(left, right):
        return _join_streams(left, right, options, register)
    arguments = options.for_table()
    if _has_table_rows(left):
        reject_history(*options.history)
        options.reject_as_of()
        return join_tables(_by_key(left, register), _by_key(right, register), *arguments, register)
    return join_computed_table(
        left, _by_key(right, register), *arguments, register, options.history, options.as_of, options.grace
    )


def _is_table_for(left: Step, right: Step) -> bool:
    if _has_table_rows(right):
        return True
    if _has_table_rows(left):  # for compatibility, a filtered or mapped table joins each key's last window result
        return left.is_table and left.follows_table and _aggregates(right)
    return _aggregates(_origin(right)[0]) and not _aggregates(left)  # the results of two windows are both streams


def _join_streams(left: Step, right: Step, options: JoinOptions, register: Register) -> Step:
    reject_history(*options.history)
    options.reject_as_of()
    return join_streams(
        (left, right),
        (options.on, options.right_on),
        partial(join_name, options.name, (left, right), register),
        how=options.how,
        prefix=options.prefix,
        bound=join_bound(options.within, options.window, options.ttl, options.grace),
        is_eager=options.ttl is not NotGiven.NOT_GIVEN,
        revise_for=options.revise_for,
        revise_bytes=options.revise_bytes,
        where=options.where,
        timestamp=options.timestamp,
    )


def _by_key(step: Step, register: Register) -> Step:
    """Return a step with one row for each key, or for each key and window."""
    if step.is_table or not (step.is_rekeyed or _origin(step)[1]):
        return step
    if step.follows_table and not step.is_rekeyed:
        raise ValueError(
            f"the items of a row of {step.label} share its key, so they cannot be joined as a table: give each its own "
            "with with_key(...), or call as_table(NAME) if a row has at most one item"
        )
    return add_keyed_rows(step, "", register)


def _has_table_rows(step: Step) -> bool:
    return step.is_table or step.follows_table


def _aggregates(step: Step) -> bool:
    return isinstance(step.what, AggregationNode | StoredAggregationNode | DynamicWindowNode)


def _origin(step: Step) -> tuple[Step, bool]:
    """Return the nearest source or stateful step, and whether one of its records may have become several."""
    many = False
    while isinstance(what := step.what, FilterNode | MapNode | StatelessNode | AsyncNode) and step.previous:
        many |= (isinstance(what, MapNode) and what.many) or (isinstance(what, AsyncNode) and what.kind == "flat_map")
        step = step.previous
    return step, many
