"""Turns the parameters of a query into constants, because a rule may depend on a value, such as a unit or a pattern."""

from __future__ import annotations

import re
from dataclasses import replace
from decimal import Decimal
from typing import Any, NamedTuple

import duckdb

from moldau.sql.postgres.dialect.errors import invalid
from moldau.sql.postgres.dialect.model import NULL, UNKNOWN, Type, Value, from_duckdb, named_type, string, typed
from moldau.sql.postgres.dialect.table import Context


class Parameter(NamedTuple):
    """A parameter's type, and its value as DuckDB's text. `is_bound` is False while a query is only described."""

    type: Type
    content: str | tuple[str | None, ...] | None = None
    is_bound: bool = True


def read_parameter(engine: duckdb.DuckDBPyConnection, value: Any) -> Parameter:
    """Return a value that DuckDB accepts as a parameter. A string has no type, like a string literal."""
    if value is None or isinstance(value, str):
        if value and "\0" in value:
            raise invalid("a text parameter cannot contain a zero byte; send it as bytea")
        return Parameter(UNKNOWN, value)
    if isinstance(value, Decimal):
        return Parameter(named_type("numeric"), str(value))
    [(name, text)] = engine.execute("SELECT typeof($1), CAST($1 AS VARCHAR)", [value]).fetchall()
    kind = from_duckdb(name)
    if kind.element is None or text is None:
        return Parameter(kind, text)
    [(texts,)] = engine.execute("SELECT CAST($1 AS VARCHAR[])", [value]).fetchall()
    return Parameter(kind, tuple(texts))


def parameter_value(number: int, parameter: Parameter, context: Context) -> Value:
    """Translate a parameter."""
    kind, content, is_bound = parameter
    if not is_bound:
        return context.cast(Value("NULL", UNKNOWN, parameter=number), kind)
    if content is None:
        return context.cast(NULL, kind)
    if isinstance(content, tuple):
        array = typed(f"[{', '.join('NULL' if text is None else string(text).sql for text in content)}]", kind)
        array = replace(array, item_literals=tuple(text for text in content if text is not None))
        # With a literal, `= ANY` becomes IN, which a scan can use.
        is_plain = all(text and re.fullmatch(r"-?\d+", text) for text in content)
        return replace(array, literal=f"{{{','.join(map(str, content))}}}") if is_plain else array
    if kind.name in ("unknown", "numeric"):
        return context.cast(string(content), kind)
    return replace(typed(string(content), kind), literal=content)
