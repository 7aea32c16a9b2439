"""Translates each window function to an expression over the columns of `Stream.over`.

An aggregate is translated in the same way as for GROUP BY. Each resulting DSL aggregate is then computed over the
window frame.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from duckdb.sqltypes import BIGINT, DuckDBPyType
from sqlglot import exp

from moldau.streams.dsl.aggregates import Aggregate, count
from moldau.streams.dsl.over import functions as dsl
from moldau.streams.dsl.over.frames import Frame
from moldau.streams.sql.nodes import Call, Ordering, field
from moldau.streams.sql.steps.grouping.aggregates import translate_call
from moldau.streams.sql.steps.grouping.columns import AggregateColumns, formula
from moldau.streams.sql.steps.over.frames import UP_TO_PEERS, WHOLE, frame_of, whole_number
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation


class WindowColumns(AggregateColumns):
    """Collects the DSL window functions of one step, and the inputs that they read.

    `frame` is the frame of the call that is being translated.
    """

    def __init__(self, translation: Translation, order: Sequence[Ordering]) -> None:
        """Prepare to translate the SQL calls of one OVER step into the DSL's window functions."""
        # With `has_event_time`, SQL's `first` and `last` become the DSL aggregates of the same names. In an OVER step,
        # these aggregates follow the order of the frame.
        super().__init__(translation, has_event_time=True)
        self.functions: dict[str, dsl.WindowFunction] = {}
        self.frame = WHOLE
        self._order = order

    def translate(self, name: str, call: Call) -> exp.Expr:
        """Add the window functions that `call` needs, and return the expression for its result field `name`."""
        self.frame = frame_of(call, self._order, self.translation)
        if call.name in ("first", "last") and not (call.order or call.where):
            call = call._replace(name=f"{call.name}_value")
        if call.name not in WINDOW_FUNCTIONS and not call.ignores_nulls and call.name != "fill":
            return translate_call(name, call, self)
        if call.order:
            raise SqlError(f"ORDER BY inside {call.name}(...) is not supported: move it into OVER (...)", call.at)
        if call.name not in WINDOW_FUNCTIONS:
            raise SqlError(f"this use of {call.name} is not supported: try last_value(... IGNORE NULLS)", call.at)
        return WINDOW_FUNCTIONS[call.name](name, call, self)

    def add(self, aggregate: Aggregate, kind: DuckDBPyType) -> exp.Column:
        """Add an aggregate that runs over the current frame, and return its field."""
        name = self.translation.new_field(aggregate.kind, kind)
        return self.add_function(name, dsl.running(aggregate, self.frame), kind)

    def add_function(self, name: str, function: dsl.WindowFunction, kind: DuckDBPyType = BIGINT) -> exp.Column:
        """Add a window function, and return the field for its result.

        The result is stored in the field `name` if that field is unused and has the right type. Otherwise, a new field
        is created.
        """
        if name in self.functions or self.translation.types[name] != kind:
            name = self.translation.new_field(f"{name}_{function.kind}", kind)
        self.functions[name] = function
        return field(name)

    def add_count(self, name: str, frame: Frame) -> exp.Column:
        """Add a function that counts the rows in `frame`, and return its field."""
        return self.add_function(name, dsl.running(count(), frame))


def _rank(function: dsl.WindowFunction, name: str, _call: Call, columns: WindowColumns) -> exp.Expr:
    return columns.add_function(name, function)


def _percent_rank(name: str, _call: Call, columns: WindowColumns) -> exp.Expr:
    place = columns.add_function(name, dsl.rank())
    size = columns.add_count(name, WHOLE)
    return formula("CASE WHEN n > 1 THEN (x - 1) / (n - 1) ELSE 0 END", x=place, n=size)


def _cume_dist(name: str, _call: Call, columns: WindowColumns) -> exp.Expr:
    return formula("x / n", x=columns.add_count(name, UP_TO_PEERS), n=columns.add_count(name, WHOLE))


def _ntile(name: str, call: Call, columns: WindowColumns) -> exp.Expr:
    """Translate `ntile(k)`. With n rows, the first `n % k` buckets have one more row than the others."""
    return formula(
        "1 + CASE WHEN x <= (n % k) * (n // k + 1) THEN (x - 1) // (n // k + 1) ELSE (x - 1 - n % k) // (n // k) END",
        x=columns.add_function(name, dsl.row_number()),
        n=columns.add_count(name, WHOLE),
        k=exp.Literal.number(_positive(call.arguments[0], columns.translation)),
    )


def _neighbour(direction: int, name: str, call: Call, columns: WindowColumns) -> exp.Expr:
    """Translate `lag` (direction -1) or `lead` (direction 1), with its optional offset and default."""
    value, *options = call.arguments
    kind = columns.translation.types[name]
    offset = direction * (whole_number(options[0], columns.translation) if options else 1)
    if columns.translation.type_of(value) != kind:
        value = formula(f"CAST(x AS {kind})", x=value)
    result = columns.add_function(name, dsl.lead(columns.input(value), offset, ignore_nulls=call.ignores_nulls), kind)
    if len(options) < 2 or not offset:
        return result
    default = formula(f"CAST(x AS {kind})", x=options[1])
    if call.ignores_nulls:
        return formula("coalesce(x, y)", x=result, y=default)
    rows = columns.add_count(name, Frame(offset, offset))
    return formula("CASE WHEN n > 0 THEN x ELSE y END", n=rows, x=result, y=default)


def _value_at(place: int | None, name: str, call: Call, columns: WindowColumns) -> exp.Expr:
    """Translate `first_value` (place 1), `last_value` (place -1) or `nth_value` (place None)."""
    place = place or _positive(call.arguments[1], columns.translation)
    function = dsl.nth_value(columns.input(call.arguments[0]), place, columns.frame, ignore_nulls=call.ignores_nulls)
    return columns.add_function(name, function, columns.translation.types[name])


def _positive(value: exp.Expr, translation: Translation) -> int:
    if (number := whole_number(value, translation)) < 1:
        raise SqlError("this number must be at least 1", value)
    return number


WINDOW_FUNCTIONS: dict[str, Callable[[str, Call, WindowColumns], exp.Expr]] = {
    "row_number": partial(_rank, dsl.row_number()),
    "rank": partial(_rank, dsl.rank()),
    "dense_rank": partial(_rank, dsl.dense_rank()),
    "rank_dense": partial(_rank, dsl.dense_rank()),
    "percent_rank": _percent_rank,
    "cume_dist": _cume_dist,
    "ntile": _ntile,
    "lag": partial(_neighbour, -1),
    "lead": partial(_neighbour, 1),
    "first_value": partial(_value_at, 1),
    "last_value": partial(_value_at, -1),
    "nth_value": partial(_value_at, None),
}
