"""Compiles the computed columns of CREATE TABLE to expressions over the stored columns."""

from __future__ import annotations

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.columnar.computed_field import ComputedField
from moldau.streams.sql.binding.scopes import unknown
from moldau.streams.sql.binding.trees import cast, placed
from moldau.streams.sql.nodes import field
from moldau.streams.sql.syntax.dialect import dotted
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.system_time import reject_clock_column
from moldau.streams.sql.topics.rows import SqlRows
from moldau.streams.sql.topics.selection import RECORD_COLUMNS
from moldau.streams.sql.values.scalars import Scalars


class ComputedColumns:
    """The computed columns of one table. `fields` maps each name to the function that computes the column."""

    def __init__(self, rows: SqlRows, scalars: Scalars, clock_columns: set[str]) -> None:
        self.fields: dict[str, ComputedField] = {}
        self._rows = rows
        self._scalars = scalars
        self._clock_columns = clock_columns
        self._values: dict[str, exp.Expr] = {column.lower(): field(name) for column, name in rows.attributes.items()}
        self._types = {rows.attributes[column]: kind for column, kind in rows.columns.items()}

    def add(self, name: str, value: exp.Expr, kind: DuckDBPyType | None = None) -> DuckDBPyType:
        """Add a column, and return its type. `value` may read the stored columns and the earlier computed columns."""
        if name.lower() in self._values:
            raise SqlError(f"there are two columns named {name}: rename the computed one", value)
        if value.find(exp.Query, exp.Window, exp.Star) or not value.find(exp.Column):
            raise SqlError(f"{name} must be computed from other columns of its own row: move it to a view", value)
        value = value.transform(self._resolved)
        value = self._values[name.lower()] = value if kind is None else cast(value, kind)
        self.fields[name] = ComputedField(self._scalars.compiled(value, self._types), self._rows.value)
        return self._scalars.type_of(value, self._types)

    def with_inputs(self, columns: set[str]) -> set[str]:
        """Return these columns together with the stored columns from which any of them is computed."""
        read = {name for column in columns & set(self.fields) for name in self.fields[column].fields}
        return columns | {column for column, name in self._rows.attributes.items() if name in read}

    def _resolved(self, node: exp.Expr) -> exp.Expr:
        """Replace a reference to a column with that column's value. Return any other node unchanged."""
        if not isinstance(node, exp.Column):
            return node
        first, *members = node.parts
        if first.name.lower() not in self._values:
            reject_clock_column(first.name, self._clock_columns, node)
            if first.name.lower() in RECORD_COLUMNS:
                raise SqlError(
                    f"a computed column cannot read {first.name}: move the expression to a view. If you leave out the "
                    "option timestamp, the table's event time is _timestamp",
                    node,
                )
            raise unknown("declared column", first.name, self._values, node)
        return dotted([placed(exp.paren(self._values[first.name.lower()]), node), *members])
