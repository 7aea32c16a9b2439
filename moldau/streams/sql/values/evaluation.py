"""Evaluates a scalar expression in DuckDB, for a batch of columns at a time."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import InitVar, dataclass
from functools import cached_property
from typing import Any

import duckdb
import polars as pl
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.dsl.values.field_types import WIDE_INTEGER_HINT
from moldau.streams.sql.syntax.dialect import sql_of
from moldau.streams.sql.values.catalog import reason_of
from moldau.streams.sql.values.conversions import arrow_type, carried, carried_column, quoted, restored, to_arrow
from moldau.streams.sql.values.member_paths import member_paths
from moldau.streams.sql.values.types import field_type

# DuckDB's error message is fetched for at most this many rows per batch, because each row needs its own query.
_EXPLAINED_FAILURES = 16
_NOT_CARRIED = "INT64 when casting from source column _result"
_NEVER_FAIL = (
    exp.Column,
    exp.Identifier,
    exp.Literal,
    exp.Null,
    exp.Boolean,
    exp.Paren,
    exp.Not,
    exp.And,
    exp.Or,
    exp.Is,
    exp.In,
    exp.Between,
    exp.EQ,
    exp.NEQ,
    exp.LT,
    exp.LTE,
    exp.GT,
    exp.GTE,
)


def may_fail(value: exp.Expr) -> bool:
    """Return whether evaluating an expression might raise an error for some row."""
    return not all(isinstance(node, _NEVER_FAIL) for node in value.walk())


def short_circuited(value: exp.Expr) -> exp.Expr:
    """Return a copy of an expression in which AND and OR short-circuit.

    DuckDB itself skips the remaining operands only in WHERE.
    """
    root = exp.Paren(this=value.copy())
    for chain in reversed([node for node in root.find_all(exp.And, exp.Or) if not node.same_parent]):
        operands = list(chain.flatten(unnest=False))
        if any(map(may_fail, operands[1:])):
            is_or = isinstance(chain, exp.Or)
            guards = [exp.paren(operand) if is_or else exp.Not(this=exp.paren(operand)) for operand in operands[:-1]]
            cases = [exp.If(this=guard, true=exp.Boolean(this=is_or)) for guard in guards]
            chain.replace(exp.Case(ifs=cases, default=chain.copy()))
    return root


def _without_error_calls(value: exp.Expr) -> exp.Expr:
    """Replace each `error(text)` call with a failing cast, because DuckDB's TRY rejects `error`.

    `CAST(text AS "NULL")` has the same result type as `error(text)`, and fails for the same rows.
    """
    for call in reversed(list(value.find_all(exp.Anonymous))):
        if call.name.lower() == "error":
            call.replace(exp.var(f'CAST({sql_of(call.expressions[0])} AS "NULL")'))
    return value


class _Input:
    """An Arrow source whose rows can be replaced. That is faster than registering each batch."""

    def __init__(self, schema: Any) -> None:
        self.schema = schema
        self.table: Any = None

    def __arrow_c_schema__(self) -> Any:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> Any:
        return (self.schema.empty_table() if self.table is None else self.table).__arrow_c_stream__()


@dataclass(eq=False)
class DuckDbFunction:
    """Evaluates a SQL expression in DuckDB for a batch of columns, as a function for `map_columns`.

    The dataclass fields hold everything that determines a result, and form the function's fingerprint.
    """

    connection: InitVar[duckdb.DuckDBPyConnection]
    value: InitVar[exp.Expr]
    parameters: InitVar[Mapping[str, DuckDBPyType]]
    result: InitVar[DuckDBPyType]
    sql: str  # not named `text`, because fingerprints ignore fields with that name
    signature: Sequence[str]
    time_zone: str
    python_functions: Sequence[Callable[..., Any]]

    def __post_init__(
        self,
        connection: duckdb.DuckDBPyConnection,
        value: exp.Expr,
        parameters: Mapping[str, DuckDBPyType],
        result: DuckDBPyType,
    ) -> None:
        """Prepare two queries. The first computes the results, and the second finds the failing rows."""
        self._connection = connection
        self.member_paths = member_paths(value, parameters)  # for `field_tracing`
        self._kind = field_type(result)
        self._input = _Input(pa.schema({name: arrow_type(field_type(kind)) for name, kind in parameters.items()}))
        self._lock = threading.Lock()
        self._relations: dict[str, duckdb.DuckDBPyRelation] = {}
        columns = ", ".join(f"{restored(quoted(name), kind)} AS {quoted(name)}" for name, kind in parameters.items())
        rows = f"(SELECT {columns} FROM batch)"
        sql = sql_of(short_circuited(value))
        self._results_query = f"SELECT {carried('_result', result)} FROM (SELECT {sql} AS _result FROM {rows})"
        tried = carried(sql_of(_without_error_calls(short_circuited(value))), result)
        self._failures_query = f"SELECT TRY(({tried}) IS NULL) IS NULL FROM {rows}"

    def __call__(self, *columns: pl.Series) -> pl.Series:
        """Return the expression's value for each row. Raise ValueError if any row fails."""
        return carried_column(self._run(self._results_query, columns), self._kind)

    def find_failures(self, *columns: pl.Series) -> list[str | None]:
        """Return an error message for each row. A row that succeeds gets None.

        Raise ValueError for an error that SQL's TRY cannot catch.
        """
        reasons: list[str | None] = [None] * len(columns[0])
        positions = [0] if len(reasons) == 1 else pl.Series(self._run(self._failures_query, columns)).arg_true()
        explained = 0
        for position in positions:
            row = [column.slice(position, 1) for column in columns]
            if explained == _EXPLAINED_FAILURES:
                cells = zip(self._input.schema.names, row, strict=True)
                values = ", ".join(f"{name} = {cell.to_list()[0]!r:.200}" for name, cell in cells)
                reasons[position] = f"{self.sql:.200}: the expression fails for {values}"
                continue
            try:
                self(*row)
            except ValueError as error:
                reasons[position] = str(error)
                explained += 1
        return reasons

    @cached_property
    def _cursor(self) -> duckdb.DuckDBPyConnection:
        cursor = self._connection.cursor()
        cursor.execute("SET SESSION TimeZone = ?", [self.time_zone])
        cursor.execute("PRAGMA disable_optimizer")  # saves time, because the optimizer would run for each batch
        return cursor.register("batch", self._input)

    def _run(self, query: str, columns: Sequence[pl.Series]) -> Any:
        """Run a query over a batch of columns, and return its first column. Raise ValueError if it fails."""
        with self._lock:
            try:
                self._input.table = pa.Table.from_arrays(list(map(to_arrow, columns)), schema=self._input.schema)
                if query not in self._relations:
                    self._relations[query] = self._cursor.sql(query)
                return self._relations[query].to_arrow_table().column(0)
            except (duckdb.Error, OSError) as error:  # Arrow's reader raises OSError
                self._relations.pop(query, None)
                reason = reason_of(error)
                if reason.endswith(_NOT_CARRIED):
                    reason = f"the result is an integer beyond 64 bits{WIDE_INTEGER_HINT}"
                raise ValueError(f"{self.sql:.200}: {reason:.1000}") from None
            finally:
                self._input.table = None
