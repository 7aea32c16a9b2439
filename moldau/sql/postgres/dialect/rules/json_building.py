"""Translates the functions and aggregates that build JSON. A json result has the same spaces as in PostgreSQL."""

from __future__ import annotations

import re

from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.formats.json_text import dump
from moldau.sql.postgres.dialect.model import (
    BOOL,
    INTEGERS,
    JSON,
    JSONB,
    TEXT,
    Value,
    element_type,
    if_present,
    with_fields,
)
from moldau.sql.postgres.dialect.rules.arrays import collected, item_of
from moldau.sql.postgres.dialect.source_types import printed
from moldau.sql.postgres.dialect.table import Call, Context, python_function, rule
from moldau.sql.syntax import string_literal


@rule("to_json(any) -> json", "to_jsonb(any) -> jsonb", "row_to_json(any) -> json", "array_to_json(anyarray) -> json")
def _to_json(call: Call) -> str:
    return _result(call, _encoded(call.context, call.arguments[0]))


@rule("json_build_array() -> json", "json_build_array(any...) -> json")
@rule("jsonb_build_array() -> jsonb", "jsonb_build_array(any...) -> jsonb")
def _build_array(call: Call) -> str:
    items = [_item(call.context, value) for value in call.arguments]
    return _result(call, _enclosed("[", _list(items), ", ", "]"))


@rule("json_build_object() -> json", "json_build_object(any...) -> json")
@rule("jsonb_build_object() -> jsonb", "jsonb_build_object(any...) -> jsonb")
def _build_object(call: Call) -> str:
    if len(call.arguments) % 2:
        raise mismatch(f"{call.name} needs an even number of arguments, which are keys and values in turn")
    pairs = zip(call.arguments[::2], call.arguments[1::2], strict=True)
    return _result(call, _enclosed("{", _list([_member(call.context, *pair) for pair in pairs]), ", ", "}"))


@rule("json_agg(any) -> json", "jsonb_agg(any) -> jsonb")
def _aggregate_array(call: Call) -> str:
    [value] = call.arguments
    if value.fields and call.is_distinct:
        raise unsupported(f"{call.name} of DISTINCT rows", "use SELECT DISTINCT in a subquery")
    if value.fields or (value.text and not call.is_distinct):
        items = collected(call, _item(call.context, value))
    else:
        item = _item(call.context, Value("pg_value", value.type))
        items = f"list_transform({collected(call, value)}, lambda pg_value: {item})"
    if value.type.fields or value.type.element:
        line = "if(pg_index > 1 AND pg_item <> 'null', chr(10) || ' ', '') || pg_item"
        items = f"list_transform({items}, lambda pg_item, pg_index: {line})"
    return _result(call, _enclosed("[", items, ", ", "]"))


@rule("json_object_agg(any, any) -> json", "jsonb_object_agg(any, any) -> jsonb")
def _aggregate_object(call: Call) -> str:
    if call.is_distinct:
        raise unsupported(f"{call.name} with DISTINCT", "use SELECT DISTINCT in a subquery")
    return _result(call, _enclosed("{ ", collected(call, _member(call.context, *call.arguments)), ", ", " }"))


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_json_scalar(text: str, type_name: str) -> str:
    """Return the JSON for a scalar, given its text and type in PostgreSQL."""
    if type_name in ("numeric", "float4", "float8") and text[-1].isdigit():
        return text
    if type_name in ("timestamp", "timestamptz"):
        text = re.sub(r"([+-]\d\d)( BC)?$", r"\1:00\2", text.replace(" ", "T", 1))
    return dump(text)


@python_function("VARCHAR", result="VARCHAR")
def py_json_key(scalar: str) -> str:
    """Return a JSON scalar as a JSON string."""
    return scalar if scalar.startswith('"') else dump(scalar)


@python_function("VARCHAR[]", "VARCHAR", result="VARCHAR")
def py_json_join(items: list[str | None], separator: str) -> str:
    """Join elements or members. A member is None if its key is NULL."""
    texts = [item for item in items if item is not None]
    if len(texts) < len(items):
        raise ValueError("the key of a JSON object must not be null; filter such rows, or use coalesce")
    return separator.join(texts)


def _result(call: Call, text: str) -> str:
    return f"py_jsonb({text})" if "jsonb" in call.name else text


def _encoded(context: Context, value: Value) -> str:
    """Return SQL for the JSON text of a value. That text is NULL if the value is NULL."""
    value = with_fields(value)
    if value.fields:
        members = [f"{string_literal(dump(name))} || ':' || {_item(context, field)}" for name, field in value.fields]
        return if_present(value, _enclosed("{", _list(members), ",", "}"))
    if value.type.element:
        return _enclosed("[", f"list_transform({value}, lambda pg_item: {_item(context, item_of(value))})", ",", "]")
    if value.type.fields:
        row = Value("pg_row", element_type(value.type))
        return _enclosed("[", f"list_transform({value}, lambda pg_row: {_item(context, row)})", ",", "]")
    if value.type.name == "native":
        return f"to_json({value})::VARCHAR"
    if value.type.is_padded and not value.text:  # PostgreSQL's number of trailing zeros is unknown, so none are written
        return rf"regexp_replace({value}::VARCHAR, '\.0*$|(\.\d*[1-9])0+$', '\1')"
    text = context.cast(printed(value), TEXT).sql
    return text if value.type in (JSON, JSONB, BOOL, *INTEGERS) else f"py_json_scalar({text}, '{value.type.name}')"


def _item(context: Context, value: Value) -> str:
    return f"coalesce({_encoded(context, value)}, 'null')"


def _member(context: Context, key: Value, value: Value) -> str:
    if key.type.element or key.type.name in ("json", "jsonb", "native"):
        raise mismatch("the key of a JSON object must be a scalar, and not an array, a row or JSON; cast it to text")
    return f"py_json_key({_encoded(context, key)}) || ' : ' || {_item(context, value)}"


def _list(texts: list[str]) -> str:
    return f"[{', '.join(texts)}]::VARCHAR[]"


def _enclosed(start: str, items: str, separator: str, end: str) -> str:
    return f"('{start}' || py_json_join({items}, '{separator}') || '{end}')"
