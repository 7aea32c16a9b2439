"""Translates the casts of json and jsonb, and the operators and functions that take parts out of a document.

A stored jsonb value can have any layout. Each jsonb value that a rule returns has PostgreSQL's canonical text.
"""

from __future__ import annotations

import re

from moldau.sql.postgres.dialect.errors import invalid
from moldau.sql.postgres.dialect.formats.json_text import dump, elements, load, members, type_of
from moldau.sql.postgres.dialect.model import (
    BOOL,
    INT4,
    INTEGERS,
    JSON,
    JSONB,
    NUMERIC,
    TEXT,
    Type,
    Value,
    string,
)
from moldau.sql.postgres.dialect.table import Call, Context, cast_rule, python_function, rule

_INDEX = re.compile(r"\s*[+-]?\d+", re.ASCII)


@cast_rule("text", "json|jsonb")
@cast_rule("json", "jsonb")
def _parse(_context: Context, text: Value, target: Type) -> str:
    convert = py_jsonb if target == JSONB else py_json
    if text.literal is None:
        return f"{convert.__name__}({text})"
    try:
        return string(convert(text.literal)).sql
    except ValueError as error:
        raise invalid(str(error)) from None


@cast_rule("json|jsonb", "text")
@cast_rule("jsonb", "json")
def _to_text(_context: Context, document: Value, _target: Type) -> str:
    return _text_of(document)


@cast_rule("jsonb", "bool|int2|int4|int8|numeric|float4|float8")
def _to_scalar(context: Context, document: Value, target: Type) -> Value:
    kind = "boolean" if target == BOOL else "number"
    scalar = Value(f"py_jsonb_scalar({document}, '{kind}')", TEXT)
    return context.cast(context.cast(scalar, NUMERIC) if target in INTEGERS else scalar, target)


@rule(
    "->(json|jsonb, text|int4) -> $1",
    "#>(json|jsonb, text[]) -> $1",
    "json_extract_path(json, text...) -> json",
    "jsonb_extract_path(jsonb, text...) -> jsonb",
    "[](jsonb, text|int4) -> jsonb",
)
def _extract(call: Call) -> str:
    document, *steps = call.arguments
    if call.name in ("#>", "#>>"):
        part = f"py_json_path({document}, {steps[0]})"
    elif call.name not in ("->", "->>"):
        part = f"py_json_path({document}, [{', '.join(map(str, steps))}]::VARCHAR[])"
    elif steps[0].type == INT4:
        part = f"py_json_element({document}, {steps[0]}, {document.type == JSONB})"
    else:
        part = f"py_json_member({document}, {steps[0]})"
    return _text_of(Value(part, document.type))


@rule(
    "->>(json|jsonb, text|int4) -> text",
    "#>>(json|jsonb, text[]) -> text",
    "json_extract_path_text(json, text...) -> text",
    "jsonb_extract_path_text(jsonb, text...) -> text",
)
def _extract_text(call: Call) -> str:
    exact = f"py_json_unquoted({_extract(call)})"
    document, step, *_ = call.arguments
    key = step.literal or ""
    if call.name != "->>" or step.type != TEXT or not re.fullmatch(r"[\w -]+", key) or "py_json" in document.sql:
        return exact
    # DuckDB is much faster. Its result is right for a string, a boolean or a natural number, if the key occurs once.
    # An escape of an ASCII character could spell the key a second time.
    escape = r"\\u00[0-7]" if key.isascii() else r"\\u"
    return f"""CASE WHEN json_type({document}, '$."{key}"') IN ('OBJECT', 'ARRAY', 'DOUBLE', 'BIGINT')
        OR regexp_matches({document}, '(?s){escape}|"{key}".*"{key}"') THEN {exact}
        ELSE json_extract_string({document}, '$."{key}"') END"""


@rule("json_typeof(json) -> text", "jsonb_typeof(jsonb) -> text")
def _type_of(call: Call) -> str:
    return f"py_json_type({call.arguments[0]})"


@rule("json_array_length(json) -> int4", "jsonb_array_length(jsonb) -> int4")
def _array_length(call: Call) -> str:
    return f"len(py_json_elements({call.arguments[0]}))"


@rule("json_array_elements(json) -> setof json", columns=(("value", JSON),))
@rule("jsonb_array_elements(jsonb) -> setof jsonb", columns=(("value", JSONB),))
def _elements(call: Call) -> str:
    return f"py_json_elements({_text_of(call.arguments[0])})"


@rule("json_array_elements_text(json) -> setof text", columns=(("value", TEXT),))
@rule("jsonb_array_elements_text(jsonb) -> setof text", columns=(("value", TEXT),))
def _element_texts(call: Call) -> str:
    return f"list_transform({_elements(call)}, lambda pg_item: py_json_unquoted(pg_item))"


@rule("json_object_keys(json) -> setof text", "jsonb_object_keys(jsonb) -> setof text")
def _keys(call: Call) -> str:
    return _for_members(call, "pg_member[1]")


@rule("json_each(json) -> setof record", columns=(("key", TEXT), ("value", JSON)))
@rule("jsonb_each(jsonb) -> setof record", columns=(("key", TEXT), ("value", JSONB)))
def _members(call: Call) -> str:
    return _for_members(call, "{'key': pg_member[1], 'value': pg_member[2]::JSON}")


@rule("json_each_text(json) -> setof record", columns=(("key", TEXT), ("value", TEXT)))
@rule("jsonb_each_text(jsonb) -> setof record", columns=(("key", TEXT), ("value", TEXT)))
def _member_texts(call: Call) -> str:
    return _for_members(call, "{'key': pg_member[1], 'value': py_json_unquoted(pg_member[2])}")


@python_function("VARCHAR", result="VARCHAR")
def py_json(text: str) -> str:
    """Return a text unchanged if it is valid JSON."""
    load(text)
    return text


@python_function("VARCHAR", result="VARCHAR")
def py_jsonb(text: str) -> str:
    """Return the canonical text of a document."""
    return dump(load(text))


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_jsonb_scalar(document: str, kind: str) -> str:
    """Return the text of a document that must have the given JSON type."""
    if type_of(document) != kind:
        raise ValueError(f"cannot cast jsonb {type_of(document)} to a {kind}; extract its text with ->>")
    return py_jsonb(document)


@python_function("VARCHAR", result="VARCHAR")
def py_json_type(document: str) -> str:
    """Return the JSON type of a document."""
    return type_of(document)


@python_function("VARCHAR", result="VARCHAR")
def py_json_unquoted(document: str) -> str | None:
    """Return the content of a JSON string, None for null, and otherwise the document's text."""
    return load(document) if type_of(document) in ("string", "null") else document


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_json_member(document: str, key: str) -> str | None:
    """Return the text of an object's member, or None if there is no such member."""
    return dict(members(document)).get(key) if type_of(document) == "object" else None


@python_function("VARCHAR", "INTEGER", "BOOLEAN", result="VARCHAR")
def py_json_element(document: str, index: int, wraps_scalar: bool) -> str | None:
    """Return the text of an array's element, or None. For jsonb, `->` treats a scalar as an array of one element."""
    if type_of(document) == "array":
        items = elements(document)
    else:
        items = [document] if wraps_scalar and type_of(document) != "object" else []
    return items[index] if -len(items) <= index < len(items) else None


@python_function("VARCHAR", "VARCHAR[]", result="VARCHAR")
def py_json_path(document: str, path: list[str | None]) -> str | None:
    """Return the text at a path of keys and indexes, or None if the path does not exist."""
    part: str | None = document.strip()
    for step in path:
        if part is None or step is None:
            return None
        if type_of(part) == "array" and _INDEX.fullmatch(step):
            part = py_json_element(part, int(step), wraps_scalar=False)
        else:
            part = py_json_member(part, step)
    return part


@python_function("VARCHAR", result="VARCHAR[]")
def py_json_elements(document: str) -> list[str]:
    """Return the text of each element of an array."""
    return elements(document)


@python_function("VARCHAR", result="VARCHAR[][]")
def py_json_members(document: str) -> list[tuple[str, str]]:
    """Return the key and the value's text for each member of an object."""
    return members(document)


def _text_of(document: Value) -> str:
    return f"py_jsonb({document})" if document.type == JSONB else document.sql


def _for_members(call: Call, expression: str) -> str:
    return f"list_transform(py_json_members({_text_of(call.arguments[0])}), lambda pg_member: {expression})"
