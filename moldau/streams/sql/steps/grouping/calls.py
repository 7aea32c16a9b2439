"""Provides the building blocks for translating one SQL aggregate call to DSL aggregates."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from duckdb import list_type
from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.dsl.aggregates import Aggregate, bottom, collect, top
from moldau.streams.dsl.values.expressions import Expr
from moldau.streams.sql.nodes import Call, Ordering, fields_in
from moldau.streams.sql.steps.grouping.columns import AggregateColumns, formula
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.values.types import INTEGERS, TIMESTAMPTZ

FLOATS = {"float", "double"}
NUMBERS = {*INTEGERS, *FLOATS, "decimal"}
# The DSL's aggregates compare these types as DuckDB does. Other types are compared by DuckDB's sort keys.
COMPARABLE = {*NUMBERS, "varchar", "blob", "boolean", "date", "timestamp", TIMESTAMPTZ}


class AggregateCall:
    """One SQL aggregate call, with methods that add DSL aggregates for it. `name` is its result's field."""

    def __init__(self, name: str, call: Call, columns: AggregateColumns) -> None:
        self.function = call.name
        self.arguments = call.arguments
        self.order = call.order
        self.is_distinct = call.is_distinct
        self.has_event_time = columns.has_event_time
        self.result_type = columns.translation.types[name]
        self.type_of = columns.translation.type_of
        self._name = name
        self._call = call
        self._columns = columns

    @property
    def value(self) -> exp.Expr:
        return self.arguments[0]

    @property
    def type_id(self) -> str:
        """The type of the first argument, without its parameters."""
        return self.type_of(self.value).id

    def part(self, function: exp.Expr) -> AggregateCall:
        """Return a call of the aggregate `function` that has this call's FILTER, DISTINCT and ORDER BY."""
        name = self._columns.translation.new_field(f"{self._name}_{function.name}", self.type_of(function))
        call = self._call._replace(name=function.name, arguments=function.expressions)
        return AggregateCall(name, call, self._columns)

    def error(self, reason: str) -> SqlError:
        return SqlError(reason, self._call.at)

    def constant(self, index: int) -> Any:
        if fields_in(self.arguments[index]):
            raise self.error(f"argument {index + 1} of {self.function} must be a constant")
        return self._columns.translation.scalars.constant(self.arguments[index])

    def input(self, value: exp.Expr) -> Expr:
        """Return an input field of the aggregation that holds `value`.

        The value is not computed for rows that FILTER rejects, so those rows cannot fail.
        """
        if self._call.where is not None and not isinstance(value, exp.Column):
            value = formula("CASE WHEN x THEN y END", x=self._call.where, y=value)
        return self._columns.input(value)

    def column(self, aggregate: Aggregate, kind: DuckDBPyType | None = None) -> exp.Column:
        """Add an aggregate over the rows that FILTER selects, and return its field.

        `kind` is the field's type, and defaults to the call's result type.
        """
        if (where := self._call.where) is not None:
            is_boolean = self.type_of(where).id == "boolean"
            condition = self._columns.input(where if is_boolean else formula("CAST(x AS BOOLEAN)", x=where))
            aggregate = replace(aggregate, where=condition)
        return self._columns.add(aggregate, self.result_type if kind is None else kind)

    def sort_key(self, order: Sequence[Ordering]) -> Expr:
        """Return a binary field that sorts the rows in the given order, and is never null."""
        arguments: list[exp.Expr] = []
        for value, is_descending, has_nulls_first in order:
            direction = f"{'DESC' if is_descending else 'ASC'} NULLS {'FIRST' if has_nulls_first else 'LAST'}"
            arguments += [self._columns.equality_key(value).copy(), exp.Literal.string(direction)]
        return self.input(exp.Anonymous(this="create_sort_key", expressions=arguments))

    def comparable(self, value: exp.Expr) -> Expr:
        """Return a field to compare in place of `value`. With this field, the DSL gets the same order as DuckDB.

        The field is null where the value is null, and is never NaN.
        """
        if self.type_of(value).id in COMPARABLE - FLOATS:
            return self.input(value)
        value = self._columns.equality_key(value)
        return self.input(formula("CASE WHEN x IS NOT NULL THEN create_sort_key(x, 'ASC NULLS LAST') END", x=value))

    def best(self, value: exp.Expr, by: Expr, size: int = 1, *, is_highest: bool) -> exp.Column:
        """Return a field that lists the `size` values with the highest or lowest `by`.

        Rows in which `value` or `by` is null are left out.
        """
        aggregate = (top if is_highest else bottom)(size, self.input(value), by=by)
        return self.column(aggregate, list_type(self.type_of(value)))

    def values(self, *, with_nulls: bool = False) -> exp.Expr:
        """Return the list of the first argument's values, after DISTINCT and ORDER BY."""
        value = self._columns.equality_key(self.value) if self.is_distinct else self.value
        if self.is_distinct and self.type_id in FLOATS:
            value = formula("x + 0", x=value)  # turns -0.0 into 0.0, so that DISTINCT treats them as equal
        if with_nulls:
            value = boxed(value)
        by = self.sort_key(self.order) if self.order else None
        aggregate = collect(self.input(value), by=by, distinct=self.is_distinct)
        values = self.column(aggregate, list_type(self.type_of(value)))
        return formula("flatten(x)", x=values) if with_nulls else values


def boxed(value: exp.Expr) -> exp.Expr:
    """Wrap a value in a one-item list. The DSL's aggregates ignore a null, but not a list that holds a null."""
    return formula("list_value(x)", x=value)
