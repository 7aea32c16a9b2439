"""Parses the column types in a view's declaration, and finds the columns that a mask turns into text."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, lru_cache
from typing import Any

import duckdb
from duckdb.sqltypes import VARCHAR, DuckDBPyType

from moldau.client.views.declaration import ViewDeclaration
from moldau.sql.errors import QueryError
from moldau.sql.topics.decoding import DecodedRecord, RecordMask
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.values.types import LISTS, field_type, members


def column_types(view: ViewDeclaration, mask: RecordMask | None) -> dict[str, DuckDBPyType]:
    """Return the type of each column. A masked column is text. Raise QueryError if the declaration is invalid.

    If the mask has the attribute `keeps_structures`, a structure with masked members is JSON instead.
    """
    try:
        if not view.columns or any(not name or "\0" in name for name in view.columns):
            raise ValueError("a column name is missing or invalid")
        types = {name: parsed_type(text) for name, text in view.columns.items()}
    except (duckdb.Error, SqlError, ValueError, RecursionError) as error:
        advice = f"restart its program, or read records('{view.topic}')"
        raise QueryError(f"the declaration of the view {view.topic} is invalid ({error!s:.100}): {advice}") from None
    if mask is None:
        return types
    row = example_row(types)
    masked = mask(DecodedRecord(None, row, [])).value
    shown = masked if type(masked) is dict else {}
    keeps_structures = getattr(mask, "keeps_structures", False)
    for name in (name for name in row if name not in shown or shown[name] != row[name]):
        types[name] = parsed_type("JSON") if keeps_structures and type(shown.get(name)) in (dict, list) else VARCHAR
    return types


@lru_cache(1024)
def parsed_type(text: str) -> DuckDBPyType:
    """Parse an untrusted type name. Raise duckdb.Error or SqlError unless a view's column can have that type."""
    with _parser().cursor() as cursor:
        kind = cursor.sqltype(text)
    field_type(kind)
    return kind


@cache
def _parser() -> duckdb.DuckDBPyConnection:
    """Return a connection for parsing types. By default, DuckDB would download an extension for a type such as INET."""
    disabled = ("autoinstall_known_extensions", "autoload_known_extensions", "enable_external_access")
    return duckdb.connect(config={"threads": 1, **dict.fromkeys(disabled, False)})


def example_row(types: Mapping[str, DuckDBPyType]) -> dict[str, Any]:
    """Return an object that has all the fields of these types, including nested fields."""
    fields: dict[str, Any] = {name: example_row(members(kind)) or 0 for name, kind in types.items()}
    return {name: [*value.values()] if value and types[name].id in LISTS else value for name, value in fields.items()}
