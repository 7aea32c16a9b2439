"""Builds the step of `Stream.over`, and checks its arguments.

The arguments select one of three modes:

- With `window`, a row is emitted when its window closes. The rows of open windows are stored.
- If rows are ordered by `record_timestamp()`, a row is emitted when the watermark passes its timestamp plus `grace`. A
  row is stored as long as the frames of later rows can include it.
- Otherwise a row is emitted at once, and again whenever one of its columns changes.

The first two modes are called timed, and produce a stream. The third produces a table.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from fractions import Fraction
from functools import cached_property, reduce
from typing import NamedTuple

from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.operator_traits import TimeWait, Writes
from moldau.streams.dsl.over.frames import UNBOUNDED, Bounds, Offset, Reach
from moldau.streams.dsl.over.functions import RANKS, SortKey, WindowFunction, ascending
from moldau.streams.dsl.time_rules import Revisions, Timing
from moldau.streams.dsl.topology import TIMELESS, OperatorInput, OperatorNode, Step, add_table, checked_name, is_awaited
from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, as_expr, fields_of, lit, record_timestamp
from moldau.streams.dsl.values.field_annotations import has_plain_fields
from moldau.streams.dsl.values.field_types import RECORD_MARK
from moldau.streams.dsl.values.schema import CombinedType, FieldType, ValueType, combined_type, struct_type, type_of
from moldau.streams.dsl.values.value_classes import ValueField
from moldau.streams.dsl.windows import Tumbling

GroupBy = str | Expr | Sequence[str | Expr]
OrderBy = str | Expr | SortKey | Sequence[str | Expr | SortKey]


class OverOptions(NamedTuple):
    """The keyword arguments of `Stream.over`."""

    group_by: GroupBy
    order_by: OrderBy
    limit: tuple[str, int] | None
    window: Tumbling | None
    grace: timedelta
    revise_for: timedelta
    revise_bytes: int


@dataclass(frozen=True, eq=False)
class OverNode(OperatorNode):
    """Describes a step that adds the results of window functions to each row.

    `of` is the type of the input. `limit` is a pair: the name of a ranking function from RANKS, and the highest rank to
    keep.
    """

    of: ValueType
    functions: Mapping[str, WindowFunction]
    by: Sequence[Expr]
    order: Sequence[SortKey]
    limit: tuple[str, int] | None
    window: Tumbling | None
    takes_retractions: bool
    timing: Timing

    writes = Writes.REPEATED

    @property
    def is_ordered_by_time(self) -> bool:
        return bool(self.order) and _is_timestamp(self.order[0].of) and not self.order[0].is_descending

    @cached_property
    def is_timed(self) -> bool:
        """Whether rows wait for the watermark."""
        return self.window is not None or self.is_ordered_by_time

    @property
    def grace_ms(self) -> int:
        return self.timing.grace_ms

    @property
    def revisions(self) -> Revisions | None:
        return Revisions(self.timing, self.window) if self.is_timed else None

    @property
    def ranks_changing_rows(self) -> bool:
        """Whether this is a top-N that keeps all rows until they are retracted."""
        return self.limit is not None and self.takes_retractions and not self.is_timed

    @property
    def expressions(self) -> list[Expr]:
        """All expressions that the sort keys and the window functions evaluate."""
        aggregates = [function.aggregate for function in self.functions.values() if function.aggregate is not None]
        arguments = [expr for call in aggregates for expr in (call.of, call.where, *call.by) if expr is not None]
        return [*(key.of for key in self.order), *arguments]

    @property
    def columns(self) -> list[str]:
        """The names of the input fields needed as columns, for sorting and for the window functions."""
        names = [name for key in self.order for name in fields_of(key.of)]
        for function in self.functions.values():
            names += function.aggregate.columns(self.of) if function.aggregate is not None else []
        return list(dict.fromkeys(names))

    def result_type(self) -> ValueType:
        """Return a Struct type with a field for each function's result. It is encoded as a JSON array."""
        fields = [
            ValueField(name, name, int if function.aggregate is None else function.aggregate.annotation(self.of) | None)
            for name, function in self.functions.items()
        ]
        return struct_type("Results", fields, array_like=True)

    @cached_property
    def row(self) -> CombinedType:
        """The type of an output row, which has the input's fields and the functions' results."""
        return combined_type(self.of, self.result_type(), "")

    def bounds(self, function: WindowFunction) -> Bounds:
        """Return a function's frame with its offsets converted to plain numbers.

        Raise ValueError if the offsets of a range do not fit the sort key.
        """
        frame = function.frame
        start, end = (self._number(offset, frame.unit) for offset in (frame.start, frame.end))
        unit = "groups" if frame.unit == "range" and not (start or end) else frame.unit
        return Bounds(start, end, unit, frame.exclude)

    def reach(self, direction: int) -> Reach:
        """Return how far back (-1) or ahead (1) the functions read other rows."""
        reaches = []
        for function in self.functions.values():
            is_unbounded = reads_all_earlier_rows(function) if direction < 0 else function.frame.end is None
            reaches.append(UNBOUNDED if is_unbounded else self.bounds(function).reach(direction))
        return reduce(Reach.including, reaches)

    def _number(self, offset: Offset | None, unit: str) -> float | None:
        """Convert a frame offset to a number. A range offset is converted to the sort key's storage unit."""
        if not offset or (unit != "range" and isinstance(offset, int)):
            return offset if offset is None or isinstance(offset, int) else 0
        if not 1 <= len(self.order) <= 1 + self.is_ordered_by_time:
            raise ValueError("a range needs exactly one key in order_by")
        key = self.order[-1].of
        kind = type_of(key, self.of.schema)
        if isinstance(offset, timedelta):
            if _is_timestamp(key):
                return offset // timedelta(milliseconds=1)
            if kind.family in ("datetime", "date"):
                return offset // timedelta(microseconds=1)
        elif kind.family == "float":
            return float(offset)
        elif kind.family in ("int", "decimal") and (units := Fraction(offset) * 10**kind.scale).denominator == 1:
            return int(units)
        raise ValueError(f"a range of {abs(offset)} does not fit the sort key {key!r}, whose type is {kind.value}")

    @property
    def shape(self) -> str:
        fields = ", ".join(f"{name}: {kind.value}" for name, kind in self.of.schema.items())
        return f"{'updated ' * self.takes_retractions}rows of ({fields}) with {self._text()}"

    @property
    def calls_functions(self) -> bool:
        return any(function.kind == "accumulate" for function in self.functions.values())

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        """Return whether to track how far the input table has been read.

        This is needed if a later join must wait until the table is up to date.
        """
        return not self.is_timed and is_awaited(step)

    @property
    def is_immediate(self) -> bool:
        return not self.is_timed

    @property
    def time_wait(self) -> TimeWait:
        return TimeWait.EACH_SOURCE if self.window is not None or self.grace_ms else TimeWait.NONE

    @property
    def closes_in_order(self) -> bool:
        return self.is_timed

    @property
    def field_origins(self) -> Mapping[str, Aggregate | None]:
        return {name: function.aggregate for name, function in self.functions.items()}

    def keeps_key_types(self, step: Step) -> bool:  # noqa: ARG002
        return False

    def __str__(self) -> str:
        return f"over {self.name}: {self._text()}"

    def _text(self) -> str:
        text = ", ".join(f"{name}={function!r}" for name, function in self.functions.items())
        text += f" by {', '.join(map(repr, self.by))}" if self.by else ""
        text += f" in {self.window!r}" if self.window else ""
        text += f" ordered by {', '.join(map(repr, self.order))}" if self.order else ""
        return text + (f" up to {self.limit[0]} {self.limit[1]}" if self.limit else "")


def is_cumulative(function: WindowFunction) -> bool:
    """Return whether the function can be computed from a small running state stored with each row.

    A row's state summarizes that row and all earlier rows, so the earlier rows need not be read again.
    """
    frame = function.frame
    return frame.start is None and frame.end is not None and not (function.aggregate and function.aggregate.grows)


def reads_all_earlier_rows(function: WindowFunction) -> bool:
    return function.frame.start is None and not is_cumulative(function)


def looks_ahead(function: WindowFunction) -> bool:
    """Return whether the function reads rows that sort strictly after the current row."""
    frame = function.frame
    offsets = (end.total_seconds() if isinstance(end, timedelta) else end or 0 for end in (frame.start, frame.end))
    return frame.end is None or any(offset > 0 for offset in offsets)


def allows_limit(function: WindowFunction) -> bool:
    """Return whether the function can be used in a top-N query: its frame counts rows, and has no later row."""
    return function.frame.unit == "rows" and not looks_ahead(function)


def add_over(
    source: Step,
    name: str,
    columns: Mapping[str, WindowFunction],
    options: OverOptions,
    register: Callable[[str], None],
) -> Step:
    """Check the arguments of `Stream.over`, add its step after `source`, and return the step."""
    value = source.value
    group_by = options.group_by
    order_by = options.order_by
    groups = [group_by] if isinstance(group_by, str | Expr) else group_by
    keys = [order_by] if isinstance(order_by, str | Expr | SortKey) else order_by
    node = OverNode(
        checked_name(name, "a step"),
        value,
        _checked_functions(columns, value),
        [inferred(as_expr(group), value.schema) for group in groups],
        [_checked_key(key if isinstance(key, SortKey) else ascending(key), value) for key in keys],
        _checked_limit(options.limit, columns),
        options.window,
        source.is_updating,
        Timing.of(options.grace, options.revise_for, options.revise_bytes, waits=not source.is_updating),
    )
    for expr in node.by:
        type_of(expr, value.schema)
    for function in node.functions.values():
        node.bounds(function)
    _check_time(node, source)
    row = node.row.value
    register(name)
    fields = list(value.schema) if has_plain_fields(value) else None
    sent = OperatorInput(source, node.by or [lit("all")], fields, is_timed=node.is_timed, groups_nulls=True)
    return add_table(node, row, [sent], has_windows=node.is_timed)


def _checked_functions(columns: Mapping[str, WindowFunction], value: ValueType) -> dict[str, WindowFunction]:
    """Validate the columns of `Stream.over`, and return them with their argument types inferred."""
    if not columns:
        raise ValueError('over needs a column, such as {"place": row_number()}')
    for name, function in columns.items():
        if not isinstance(function, WindowFunction):
            raise TypeError(f"{name} must be a window function, such as rank() or running(count()), not {function!r}")
        if name in value.schema:
            raise ValueError(f"the input has a field {name} already: give the column another name")
    return {
        name: replace(function, aggregate=function.aggregate and function.aggregate.inferred(value.schema))
        for name, function in columns.items()
    }


def _checked_key(key: SortKey, value: ValueType) -> SortKey:
    """Return a sort key with its types inferred. Raise TypeError if its values cannot be sorted."""
    if isinstance(key.of, FieldExpr) and value.schema[key.of.name] is FieldType.ANY:
        raise TypeError(f"order_by needs the type of {key.of.name!r}: give it as in col({key.of.name!r}, int)")
    key = replace(key, of=inferred(key.of, value.schema))
    if (kind := type_of(key.of, value.schema)).family in ("list", "struct"):
        raise TypeError(f"order_by cannot compare values of type {kind.value}")
    return key


def _checked_limit(limit: tuple[str, int] | None, columns: Mapping[str, WindowFunction]) -> tuple[str, int] | None:
    """Validate a (column, maximum) limit, and return it as (ranking function, maximum)."""
    match limit:
        case None:
            return None
        case (str(name), int(maximum)) if name in columns and columns[name].kind in RANKS and maximum > 0:
            if not all(map(allows_limit, columns.values())):
                raise ValueError("with a limit, no function may read later or tied rows: use filter() instead")
            return columns[name].kind, maximum
    raise ValueError(f'limit must be a rank column and its maximum, as in ("place", 3), not {limit!r}')


def _check_time(node: OverNode, source: Step) -> None:
    """Raise an error if an `over` step uses windows, grace or record metadata where they cannot work."""
    if node.window is not None and not isinstance(node.window, Tumbling):
        raise TypeError(f"over takes a tumbling window, not {node.window!r}")
    if node.grace_ms and not node.is_timed:
        raise ValueError("grace needs window= or order_by=record_timestamp(); without them, no record is late")
    if node.is_timed and not (source.has_event_time and (source.becomes_final or not source.is_updating)):
        raise ValueError(f"{node.name} cannot wait for the watermark: {TIMELESS} have no event time")
    if node.is_ordered_by_time and node.window is None and any(map(looks_ahead, node.functions.values())):
        raise ValueError("a function that reads later rows would wait forever: order by a field, or set window=")
    for expr in node.expressions if source.is_updating else ():
        # The timestamp is allowed here, because a retraction repeats the original record's timestamp.
        is_repeated = node.is_timed and _is_timestamp(expr)
        if not is_repeated and any(name.startswith(RECORD_MARK) for name in fields_of(expr)):
            raise ValueError(
                f"{node.name} cannot use a record's key, timestamp or headers, because its input rows can be updated. "
                f"Call with_columns() first to store {expr!r} in a field"
            )


def _is_timestamp(expr: Expr) -> bool:
    return repr(expr) == repr(record_timestamp())
