"""Gives SQL's scalar expressions their types, and compiles them to DSL expressions."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

import duckdb
from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.columnar.polars_expressions import checked_times
from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.dsl.values.expressions import Expr, LiteralExpr, TypedLiteralExpr, col
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.sql.nodes import fields_in
from moldau.streams.sql.syntax.dialect import parse, sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.values import catalog
from moldau.streams.sql.values.conversions import carried, carried_column, normalized, quoted
from moldau.streams.sql.values.evaluation import DuckDbFunction
from moldau.streams.sql.values.native import native
from moldau.streams.sql.values.python_functions import parameter_types, register_function
from moldau.streams.sql.values.types import INTEGERS, field_type, members, type_ids

Types = Mapping[str, DuckDBPyType]

_CLOCK_KEYWORDS = (exp.CurrentDate, exp.CurrentTime, exp.CurrentTimestamp, exp.Localtime, exp.Localtimestamp)
_REASON_LINES_MAX = 10  # Longer errors are cut to their first line, because DuckDB lists every overload of an operator.


class Scalars:
    """Type-checks, evaluates and compiles scalar SQL expressions, with a script's time zone and functions.

    In all methods, `types` maps each field to its SQL type, and an invalid expression raises SqlError. A compiled
    expression keeps the time zone that was set when it was compiled.
    """

    def __init__(self) -> None:
        self.connection = catalog.connect()
        self.time_zone = "UTC"
        self._functions: dict[str, Callable[..., Any]] = {}
        self._bound: dict[str, DuckDBPyType] = {}

    def set_time_zone(self, zone: str) -> None:
        try:
            self.connection.execute("SET SESSION TimeZone = ?", [zone])
        except duckdb.Error:
            raise SqlError(f"unknown time zone {zone!r}: use a name such as 'Europe/Prague'") from None
        [(self.time_zone,)] = self.connection.execute("SELECT current_setting('TimeZone')").fetchall()

    def add_function(self, name: str, function: Callable[..., Any]) -> None:
        if name.lower() not in self._functions:
            register_function(self.connection, name, function)
        if self._functions.setdefault(name.lower(), function) != function:
            raise SqlError(f"there is already a function {name}: give this one another name")

    def has_function(self, name: str) -> bool:
        try:
            self.connection.sql(f"SELECT {name}(NULL)")
        except duckdb.Error as error:
            return not isinstance(error, duckdb.CatalogException)
        return True

    def type_of(self, value: exp.Expr, types: Types) -> DuckDBPyType:
        """Return an expression's DuckDB type. The expression may contain aggregates and window functions."""
        if isinstance(value, exp.Column) and value.name in types:
            return types[value.name]
        try:
            return self._bind(value, types)
        except duckdb.Error as error:
            reason = catalog.reason_of(error)
        culprit = next((node for node in reversed(list(value.bfs())) if self._fails_with(reason, node, types)), value)
        if isinstance(culprit, exp.Anonymous) and culprit.name.lower() in self._functions:
            reason += "\nA Python function needs all its arguments, by position, even those with defaults."
        lines = reason.splitlines()
        raise SqlError(reason if len(lines) <= _REASON_LINES_MAX else lines[0], culprit)

    def _bind(self, value: exp.Expr, types: Types) -> DuckDBPyType:
        """Ask DuckDB for the type of an expression without evaluating it, and cache the result."""
        names = sorted(fields_in(value) & types.keys())
        query = f"SELECT {sql_of(_without_arrows(value))}"
        if names:
            columns = ", ".join(f"NULL::{types[name]} AS {quoted(name)}" for name in names)
            query += f" FROM (SELECT {columns}) GROUP BY {', '.join(map(quoted, names))}"
        if query not in self._bound:
            self._bound[query] = self.connection.sql(query).types[0]
        return self._bound[query]

    def _fails_with(self, reason: str, value: exp.Expr, types: Types) -> bool:
        """Return whether DuckDB rejects `value` with the error message `reason`."""
        try:
            self._bind(value, types)
        except duckdb.Error as error:
            return catalog.reason_of(error) == reason
        return False

    def compiled(self, value: exp.Expr, types: Types) -> Expr:
        """Compile a SQL expression to a DSL expression. It uses DSL operators if possible, and otherwise DuckDB.

        The result's type is the `field_type` of the expression's SQL type.
        """
        value = value.unnest()
        if isinstance(value, exp.Column) and value.name in types:
            return col(value.name)
        _check_functions(value)
        kind = self.type_of(value, types)
        if (collation := value.find(exp.Collate)) and "varchar" in type_ids(kind):
            raise SqlError("COLLATE is supported only in a comparison: use lower() or icu_sort_key() here", collation)
        if not fields_in(value):
            return self.literal(value, kind)
        self._check_compared_strings(value, types)
        translated = native(value, types, self)
        return self._call(value, types) if translated is None else translated

    def _check_compared_strings(self, value: exp.Expr, types: Types) -> None:
        """Raise SqlError if a string literal cannot be cast to the type of the value that it is compared with.

        Such a comparison would otherwise make every record fail.
        """
        for comparison in value.find_all(exp.EQ, exp.NEQ, exp.LT, exp.LTE, exp.GT, exp.GTE, exp.Between):
            tested, *others = comparison.iter_expressions()
            # Skip comparisons inside lambdas, comprehensions and function calls. They may use local variables of
            # unknown type, or be inside TRY(), where a failure is allowed.
            if comparison.find_ancestor(exp.Lambda, exp.Comprehension, exp.Anonymous):
                continue
            for string in (other for other in others if other.is_string):
                if (kind := self.type_of(tested, types)).id not in ("varchar", "enum", "null"):
                    self._evaluated(string, f"CAST(CAST(_value AS {kind}) AS VARCHAR)")

    def _call(self, value: exp.Expr, types: Types) -> ColumnFunctionExpr:
        """Return a DSL expression that lets DuckDB evaluate `value` for each batch."""
        kind = self.type_of(value, types)
        carrier = _field_type(kind, value)
        text = _readable(value)
        parameters = {name: types[name] for name in sorted(fields_in(value))}
        called = sorted({call.name.lower() for call in value.find_all(exp.Anonymous)} & self._functions.keys())
        signature = list(map(str, [*parameters.values(), kind]))
        signature += [hint for name in called for hint in parameter_types(name, self._functions[name])]
        functions = [self._functions[name] for name in called]
        function = DuckDbFunction(
            self.connection,
            value,
            parameters,
            result=kind,
            sql=text,
            signature=signature,
            time_zone=self.time_zone,
            python_functions=functions,
        )
        # Stored state is checked against this text. Include the time zone, so that the check notices a change of zone.
        text += "" if self.time_zone == "UTC" else f" in {self.time_zone}"
        return ColumnFunctionExpr("sql", tuple(map(col, parameters)), function, carrier, text, function.find_failures)

    def literal(self, value: exp.Expr, kind: DuckDBPyType) -> LiteralExpr:
        """Evaluate an expression without fields, and cast it to `kind`."""
        carrier = _field_type(kind, value)
        array = self._evaluated(value, carried(f"CAST(_value AS {kind})", kind))
        try:
            (result,) = carrier.from_cells(checked_times(carried_column(array, carrier), _readable(value)).to_list())
        except (ValueError, OverflowError) as error:
            raise SqlError(str(error), value) from None
        return LiteralExpr(result) if carrier.is_exact and result is not None else TypedLiteralExpr(result, carrier)

    def constant(self, value: exp.Expr) -> Any:
        """Evaluate a constant expression to its value in the DSL. An INTERVAL becomes a timedelta."""
        if fields_in(value):
            raise SqlError("a constant is needed here, not a column", value)
        _check_functions(value)
        kind = self.type_of(value, {})
        if kind.id != "interval":
            return self.literal(value, kind).value
        parts = self._evaluated(value, "[year(_value), month(_value), epoch_us(_value)]")
        years, months, micros = parts[0].as_py()
        if years or months:
            raise SqlError(
                "months have no fixed length: give the interval in days, or GROUP BY date_trunc('month', TIME)", value
            )
        return None if micros is None else timedelta(microseconds=micros)

    def _evaluated(self, value: exp.Expr, result: str) -> Any:
        """Evaluate the constant `value`, apply the SQL expression `result` to it, and return an Arrow array.

        `result` refers to the constant as `_value`.
        """
        try:
            return self.connection.sql(f"SELECT {result} FROM (SELECT ({sql_of(value)}) AS _value)").to_arrow_table()[0]
        except (duckdb.Error, OSError) as error:
            raise SqlError(catalog.reason_of(error), value) from None

    def equality_key(self, value: exp.Expr, types: Types) -> exp.Expr:
        """Return an expression to group or join by in place of `value`.

        Equal intervals can have different texts, so they are normalized. Any other value is returned unchanged.
        """
        kind = self.type_of(value, types)
        return _applied(normalized("value", kind), value) if "interval" in type_ids(kind) else value

    def sort_key(self, value: exp.Expr, types: Types) -> exp.Expr:
        """Return a sort key for a SQL expression. Sorting by this key in the DSL gives SQL's order, including ties."""
        key = self.equality_key(value, types)
        if not members(self.type_of(value, types)):
            return key
        return _applied("CASE WHEN value IS NOT NULL THEN hex(create_sort_key(value, 'ASC NULLS LAST')) END", key)

    def applied(self, sql: str, argument: Expr, kind: DuckDBPyType) -> Expr:
        """Apply a SQL expression to the DSL expression `argument`, whose SQL type is `kind`.

        `sql` refers to the argument by the name `value`.
        """
        call = self._call(parse(sql), {"value": kind})
        return replace(call, of=(argument,), text=f"{argument!r}.sql({call.text!r})")

    def to_milliseconds(self, time: Expr, kind: DuckDBPyType) -> Expr:
        """Convert a timestamp, a date or an integer to epoch milliseconds, rounding down."""
        if kind.id == "date":
            return self.applied("epoch_ms(value)", time, kind)
        return time if _is_epoch(kind) else time.cast(int)

    def from_milliseconds(self, milliseconds: Expr, kind: DuckDBPyType) -> Expr:
        """Convert epoch milliseconds to a timestamp, a date or an integer of the SQL type `kind`."""
        if kind.id == "date":
            return milliseconds.cast(datetime).dt.date()
        return milliseconds if _is_epoch(kind) else milliseconds.cast(datetime)


def _is_epoch(kind: DuckDBPyType) -> bool:
    """Return True for an integer type and False for a timestamp type. Raise SqlError for other types."""
    if kind.id not in INTEGERS and field_type(kind) is not FieldType.DATETIME:
        raise SqlError(f"a time must be TIMESTAMPTZ, TIMESTAMP or BIGINT with epoch milliseconds, not {kind}: cast it")
    return kind.id in INTEGERS


def _field_type(kind: DuckDBPyType, at: exp.Expr) -> FieldType:
    """Return the DSL type for a SQL type. Raise SqlError at the node `at` if there is none."""
    try:
        return field_type(kind)
    except SqlError as error:
        raise SqlError(error.reason, at) from None


def _applied(template: str, value: exp.Expr) -> exp.Expr:
    """Parse a SQL template, and substitute `value` for each column named "value".

    The template's source positions are removed, because they would be misleading in errors.
    """
    result = parse(template)
    for node in list(result.walk()):
        node.meta.pop("start", None)
        if isinstance(node, exp.Column) and node.name == "value":
            node.replace(exp.paren(value))
    return result


def _readable(value: exp.Expr) -> str:
    """Return the SQL text of an expression, without quotes around its fields."""
    value = value.copy()
    for node in value.walk():
        if isinstance(node, exp.Column):
            node.this.set("quoted", False)
    return sql_of(value)


def _check_functions(value: exp.Expr) -> None:
    """Raise SqlError if an expression calls a function that is not deterministic or not scalar.

    A retraction or a replay evaluates the expression again, and must get the same result.
    """
    for call in value.find_all(exp.Anonymous, *_CLOCK_KEYWORDS):
        name = call.name.lower() if isinstance(call, exp.Anonymous) else sql_of(call).lower()
        is_age = name == "age" and len(call.expressions) == 1
        if is_age or name in catalog.CLOCK_FUNCTIONS or isinstance(call, _CLOCK_KEYWORDS):
            periods = "To aggregate over several periods, give each period a subquery with its own WHERE, and join them"
            raise SqlError(
                f"{name} reads the clock, which is not supported here: {catalog.CLOCK_ADVICE}. {periods}", call
            )
        if not catalog.is_repeatable(name):
            raise SqlError(
                f"{name} would give other results in a replay: derive the value from columns, as with md5()", call
            )
        if name in catalog.ROW_GENERATORS:
            raise SqlError(f"{name} returns several rows, which is not supported here: use unnest(LIST) in FROM", call)
        if catalog.is_aggregate(name):
            raise SqlError(f"the aggregate {name} is not allowed here: compute it in a subquery", call)


def _without_arrows(value: exp.Expr) -> exp.Paren:
    """Return a copy of an expression with each `->` replaced by a call of `json_extract`.

    This works around DuckDB. Inside a function's argument, it mistakes `->` for a lambda. The query that determines the
    expression's type would then fail with an error about GROUP BY.
    """
    whole = exp.Paren(this=value.copy())
    for arrow in list(whole.find_all(exp.JSONExtract)):
        arrow.replace(exp.Anonymous(this="json_extract", expressions=[arrow.this, arrow.expression]))
    return whole
