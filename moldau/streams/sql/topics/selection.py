"""Builds the steps that convert between a query's fields and the classes of its inputs and results."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import InitVar, dataclass
from datetime import datetime
from typing import Any

import polars as pl
from duckdb.sqltypes import BIGINT, INTEGER, TIMESTAMP_TZ, VARCHAR, DuckDBPyType

from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.dsl.row_metadata import PACKED_HEADERS, SOURCE_OFFSET, SOURCE_PARTITION
from moldau.streams.dsl.stateless import SelectNode
from moldau.streams.dsl.stream import Stream
from moldau.streams.dsl.topology import MapNode
from moldau.streams.dsl.values.column_functions import map_columns
from moldau.streams.dsl.values.expressions import Expr, lit, record_key, record_timestamp
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.sql.topics.value_writers import row_type
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import field_type

KEY = "_key"
TIMESTAMP = "_timestamp"

_HEADERS_TYPE = DuckDBPyType("MAP(VARCHAR, VARCHAR)")


def _header_entries(cells: pl.Series) -> list[list[dict[str, str | None]]]:
    """Convert each record's packed headers to the entries of a SQL map. For a repeated name, the last wins."""
    return [
        [
            {"key": name, "value": None if value is None else value.decode(errors="backslashreplace")}
            for name, value in dict(unpack_headers(cell)).items()
        ]
        for cell in cells
    ]


# The metadata columns, each with its type and expression. `SELECT *` does not include them.
RECORD_COLUMNS: Mapping[str, tuple[DuckDBPyType, Expr]] = {
    KEY: (VARCHAR, record_key(str)),
    TIMESTAMP: (TIMESTAMP_TZ, record_timestamp().cast(datetime)),
    "_partition": (INTEGER, SOURCE_PARTITION),
    "_offset": (BIGINT, SOURCE_OFFSET),
    "_headers": (_HEADERS_TYPE, map_columns(_header_entries, PACKED_HEADERS, returns=field_type(_HEADERS_TYPE).python)),
}


def selected_as(stream: Stream, result: ValueType, values: Mapping[str, str | Expr], declared: str = "") -> Stream:
    """Add a `select` step whose values have the given class, instead of a generated one.

    `values` maps each field of `result` to an input field or an expression.
    """
    passed = {name: value for name, value in values.items() if isinstance(value, str)}
    computed = {name: value for name, value in values.items() if not isinstance(value, str)}
    text = ", ".join(name if passed.get(name) == name else f"{name}={value}" for name, value in values.items())
    return stream._then(SelectNode(passed, computed, extends=False, text=f"select {text}", declared=declared), result)


def selected_fields(
    stream: Stream, values: Mapping[str, str | Expr], translation: Translation, declared: str = ""
) -> Stream:
    """Add a step that selects a query's fields into a new, plain row class.

    The new class has none of the aliases, defaults and constraints that the input's class may have.
    """
    values = values or {translation.new_field("row", DuckDBPyType("BOOLEAN")): lit(True)}
    result = row_type("Row", {name: field_type(translation.types[name]).python for name in values})
    return selected_as(stream, result, values, declared)


@dataclass
class _Conversion:
    """Wraps a function that converts rows, to keep its code out of the program's fingerprint.

    The fingerprint detects edits that require a state rebuild. For this step, it covers only the text `columns`. A
    Moldau upgrade that changes the function's code therefore triggers no rebuild.
    """

    columns: str
    convert: InitVar[Callable[[Any], Any]]

    keeps_fields = True  # tells `field_tracing` that no value moves to another field

    def __post_init__(self, convert: Callable[[Any], Any]) -> None:
        self._convert = convert
        self.__name__ = "column types"

    def __call__(self, row: Any) -> Any:
        return self._convert(row)


def converted(stream: Stream, result: ValueType, columns: str, convert: Callable[[Any], Any]) -> Stream:
    """Add a step that converts each row to the type `result`.

    The step counts as edited only if the text `columns` changes. The code of `convert` is not compared.
    """
    return stream._then(MapNode(_Conversion(columns, convert), many=False, is_builtin=True), result)
