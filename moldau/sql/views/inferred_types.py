"""Gives a view's columns the types that they would have in a topic without a declaration.

Text and JSON columns are inferred from their values, so that `sum(details.amount)` and `year(day)` work. Numbers get
the widest type, and UUIDs and times of day are text. Other columns keep their types, because inference would lose
digits or their order. The rows come from the declared table, so its masks and checks still apply.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

import msgspec
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from moldau.sql.documents.columns import OTHER, VALUE
from moldau.sql.documents.scalars import DIGITS_MAX, UNKNOWN
from moldau.sql.documents.shapes import StructShape
from moldau.sql.documents.table import document_table
from moldau.sql.run import QueryRun
from moldau.sql.tables import Scan, ScannedTable, quoted
from moldau.sql.views.column_types import parsed_type
from moldau.sql.views.rows import ViewRows
from moldau.streams.sql.values.types import members

_INTEGERS = ("tinyint", "smallint", "integer", "utinyint", "usmallint", "uinteger")
_PLAIN_TYPES = {**dict.fromkeys(_INTEGERS, "BIGINT"), "uuid": "VARCHAR", "time": "VARCHAR"}


def inferred_table(run: QueryRun, rows: ViewRows, declared: ScannedTable, columns: Collection[str]) -> ScannedTable:
    """Return a view's table, in which `columns` have inferred types instead of their declared types."""
    reserved = {VALUE, OTHER, *declared.schema.names}
    sources = {}
    expressions = {}
    for source, column in rows.columns.items():
        if column not in columns:
            continue
        if rows.types[column].id == "varchar" and column.lower() not in reserved:  # JSON has this id too
            reserved.add(column.lower())
            sources[column] = source
            expressions[column] = quoted(column)
        elif plain_type := _plain_type(rows.types[column]):
            expressions[column] = f"({rows.declared_value(source)})::{plain_type}"
    select = rows.select(declared.schema.names[len(rows.columns) :], expressions)
    if not sources:
        return replace(declared, select=select)

    def read(scan: Scan) -> Iterator[pa.Table]:
        names = [name for name in declared.schema.names if name in scan.columns or name in sources.values()]
        for table in declared.scan(scan._replace(columns=names)):
            yield table.append_column(VALUE, _documents(table, sources, rows))

    fields = StructShape(dict.fromkeys(sources, UNKNOWN))
    return replace(
        document_table(run, rows.view.topic, declared.schema, read, fields), select=select, rows=declared.rows
    )


def _plain_type(kind: DuckDBPyType) -> str | None:
    if kind.id == "decimal":
        return f"DECIMAL({DIGITS_MAX}, {dict(kind.children)['scale']})"
    return _PLAIN_TYPES.get(kind.id)


def _documents(table: pa.Table, sources: Mapping[str, str], rows: ViewRows) -> pa.Array:
    """Return a JSON object for each row. `sources` maps each of its fields to a column of `table`."""
    fields = []
    for column, source in sources.items():
        cells = table[source].to_pylist()
        if str(rows.types[column]) == "JSON":
            cells = [cell and msgspec.Raw(cell) for cell in cells]
        elif members(parsed_type(rows.view.columns[column])):  # a mask has turned a structure into JSON text
            cells = [msgspec.Raw(cell) if cell and cell.startswith(('{"', "[{")) else cell for cell in cells]
        fields.append(cells)
    objects = (dict(zip(sources, row, strict=True)) for row in zip(*fields, strict=True))
    return pa.array(map(msgspec.json.encode, objects), pa.large_binary())
