"""Translates the functions, operators and casts of arrays. An array has one dimension, which starts at index 1."""

from __future__ import annotations

import re
from dataclasses import replace

from moldau.sql.postgres.dialect.errors import invalid, unsupported
from moldau.sql.postgres.dialect.model import BOOL, JSON, JSONB, NULL, TEXT, Type, Value, string, typed
from moldau.sql.postgres.dialect.source_types import distinct_list, has_group_key, has_sort_key, sort_key, sorted_list
from moldau.sql.postgres.dialect.table import Call, Context, cast_rule, checked, fill, python_function, rewritten, rule

_UNQUOTED = r'(?:[^\s{},"\\]|\\.)'
_ELEMENT = rf'"(?:[^"\\]|\\.)*"|{_UNQUOTED}(?:\s*{_UNQUOTED})*'
_ELEMENTS = re.compile(_ELEMENT, re.ASCII | re.DOTALL)
_ARRAY = re.compile(rf"\s*\{{\s*(?:(?:{_ELEMENT})\s*(?:,\s*(?:{_ELEMENT})\s*)*)?\}}\s*", re.ASCII | re.DOTALL)
_QUOTED_ITEM = r"""CASE WHEN regexp_matches(pg_item, '(?i)^(null)?$|[{},"\\\s\v]')
    THEN '"' || regexp_replace(pg_item, '["\\]', '\\\0', 'g') || '"' ELSE coalesce(pg_item, 'NULL') END"""

rewritten("unnest(anyarray) -> setof anyelement", "{0}")
rewritten("generate_subscripts(anyarray, int4) -> setof int4", "generate_series(1, if({1} = 1, len({0}), 0))")
rewritten("cardinality(anyarray) -> int4", "len({0})")
rewritten("array_length(anyarray, int4) -> int4", "CASE WHEN {1} = 1 THEN nullif(len({0}), 0) END")
rewritten("array_upper(anyarray, int4) -> int4", "CASE WHEN {1} = 1 THEN nullif(len({0}), 0) END")
rewritten("array_lower(anyarray, int4) -> int4", "CASE WHEN {1} = 1 AND len({0}) > 0 THEN 1 END")
rewritten("array_ndims(anyarray) -> int4", "CASE WHEN len({0}) > 0 THEN 1 END")
# DuckDB counts a negative index from the end.
rewritten("[](anyarray, int4) -> anyelement", "list_extract({0}, greatest({1}, 0))")
rewritten("[:](anyarray, int4, int4) -> anyarray", "list_slice({0}, if({1} < 1, 1, {1}), if({2} < 0, 0, {2}))")

# These templates compare elements. DuckDB's list_has_all ignores NULL, which no array contains in PostgreSQL.
_SEARCHES = {
    "@>": "list_has_all({0}, {1})::INT * (list_count({1}) = len({1}))::INT = 1",
    "<@": "list_has_all({1}, {0})::INT * (list_count({0}) = len({0}))::INT = 1",
    "&&": "list_has_any({0}, {1})",
    "array_position": "list_position({0}, {1})",
    "array_positions": "list_filter(range(1, len({0}) + 1), lambda pg_index: ({0})[pg_index] IS NOT DISTINCT FROM {1})",
    "array_remove": "list_filter({0}, lambda pg_item: pg_item IS DISTINCT FROM {1})",
    "array_replace": "list_transform({0}, lambda pg_item: if(pg_item IS DISTINCT FROM {1}, pg_item, {2}))",
}


@rule(
    "@>(anyarray, anyarray) -> bool",
    "<@(anyarray, anyarray) -> bool",
    "&&(anyarray, anyarray) -> bool",
    "array_position(anyarray, anyelement) -> int4",
    "array_positions(anyarray, anyelement) -> int4[]",
    "array_remove(anyarray, anyelement) -> anyarray",
    "array_replace(anyarray, anyelement, anyelement) -> anyarray",
)
def _search(call: Call) -> str:
    if call.arguments[0].type.element in (JSON, JSONB):
        raise unsupported(f"{call.name} for an array of JSON values", "unnest the array")
    if (element := call.arguments[0].type.element) and element.source and element.name != "enum":
        raise unsupported(f"{call.name} for an array of {element.name}", "cast it to text[]")
    return fill(_SEARCHES[call.name], *call.arguments)


@rule("||(anyarray, anyarray) -> anyarray", "array_cat(anyarray, anyarray) -> anyarray")
def _concatenate(call: Call) -> str:
    return fill("CASE WHEN {0} IS NOT NULL OR {1} IS NOT NULL THEN list_concat({0}, {1}) END", *call.arguments)


@rule(
    "||(anyarray, anyelement) -> anyarray",
    "||(anyelement, anyarray) -> anyarray",
    "array_append(anyarray, anyelement) -> anyarray",
    "array_prepend(anyelement, anyarray) -> anyarray",
)
def _add_element(call: Call) -> str:
    left, right = (value.sql if value.type.element else f"[{value}]" for value in call.arguments)
    return f"list_concat({left}, {right})"


@rule("array_agg(anyelement) -> anyarray")
def _array_agg(call: Call) -> str:
    if call.arguments[0].type.element:
        raise unsupported("an array of arrays", "use json_agg")
    return collected(call, call.arguments[0])


@rule("array_to_string(anyarray, text) -> text", "array_to_string(anyarray, text, text) -> text")
def _array_to_string(call: Call) -> str:
    array, separator, *null_text = call.arguments
    texts = _element_texts(call.context, array)
    if null_text:
        texts = f"list_transform({texts}, lambda pg_item: coalesce(pg_item, {null_text[0]}))"
    if separator.literal is None:
        return f"py_join({texts}, {separator})"
    return f"array_to_string(list_filter({texts}, lambda pg_item: pg_item IS NOT NULL), {separator})"


@rule(
    "string_to_array(text, text) -> text[]",
    "string_to_array(text, text, text) -> text[]",
    "string_to_table(text, text) -> setof text",
)
def _string_to_array(call: Call) -> str:
    text, separator, *null_text = call.arguments
    split = "if({1} = '', [{0}], string_split({0}, coalesce({1}, '')))"
    parts = fill(f"CASE {{0}} = '' WHEN true THEN [] WHEN false THEN {split} END", text, separator)
    return f"list_transform({parts}, lambda pg_item: nullif(pg_item, {null_text[0]}))" if null_text else parts


@rule("width_bucket(anyelement, anyarray) -> int4")
def _width_bucket(call: Call) -> str:
    """Count the thresholds up to a value. PostgreSQL's binary search gives that count only for a sorted array."""
    value, thresholds = map(sort_key, call.arguments)
    reached = "list_filter(pg_pair.items, lambda pg_threshold: pg_threshold <= pg_pair.operand)"
    bucket = checked(
        "list_count(pg_pair.items) < len(pg_pair.items) OR list_sort(pg_pair.items) <> pg_pair.items",
        "width_bucket needs a sorted array without NULL",
        f"if(pg_pair.operand IS NULL, NULL, len({reached}))",
    )
    # The arguments stay outside the lambdas, in which DuckDB does not allow subqueries.
    return f"list_transform([struct_pack(operand := {value}, items := {thresholds})], lambda pg_pair: {bucket})[1]"


@cast_rule("anyarray", "anyarray")
def _convert_elements(context: Context, array: Value, target: Type) -> Value:
    item = context.cast(item_of(array), target.element or target)
    return typed(f"list_transform({array}, lambda pg_item: {item})", item.type.array())


@cast_rule("text", "anyarray")
def _from_text(context: Context, text: Value, target: Type) -> Value:
    if text.literal is None:
        return context.cast(Value(f"py_array_elements({text})", TEXT.array()), target)
    try:
        elements = [NULL if element is None else string(element) for element in py_array_elements(text.literal)]
    except ValueError as error:
        raise invalid(str(error)) from None
    # The added NULL gives an empty array its type.
    null, *items = context.unify([context.cast(element, target.element or target) for element in (NULL, *elements)])
    return typed(f"[{', '.join(map(str, items))}]", null.type.array())


@cast_rule("anyarray", "text")
def _to_text(context: Context, array: Value, _target: Type) -> str:
    quoted = f"list_transform({_element_texts(context, array)}, lambda pg_item: {_QUOTED_ITEM})"
    return f"'{{' || array_to_string({quoted}, ',') || '}}'"


@python_function("VARCHAR", result="VARCHAR[]")
def py_array_elements(text: str) -> list[str | None]:
    """Return the elements of an array literal such as `{a,"b c",NULL}`."""
    if not _ARRAY.fullmatch(text):
        raise ValueError(f"malformed array literal: {text!r}; write one dimension, such as '{{1,2}}'")
    return [
        None if element.upper() == "NULL" else re.sub(r'(?s)\\(.)|"', r"\1", element)
        for element in _ELEMENTS.findall(text)
    ]


@python_function("VARCHAR[]", "VARCHAR", result="VARCHAR")
def py_join(texts: list[str | None], separator: str) -> str:
    """Join the texts that are not NULL. DuckDB's own function needs a constant separator."""
    return separator.join(text for text in texts if text is not None)


def collected(call: Call, value: Value | str) -> str:
    """Return SQL that aggregates a value to a list. PostgreSQL sorts the values in order to remove duplicates."""
    if call.is_distinct and isinstance(value, Value) and has_sort_key(value.type):
        direction, _, nulls = (call.order or "ASC NULLS LAST").split()[-3:]
        items = sorted_list(replace(call, order="").aggregate("list", value), value.type, direction, nulls)
        return distinct_list(items, value.type) if has_group_key(value) else items
    values = call.aggregate("list", value)
    return f"list_sort({values}, 'ASC', 'NULLS LAST')" if call.is_distinct and not call.order else values


def item_of(array: Value) -> Value:
    """Return the variable `pg_item` of a lambda over an array's elements."""
    assert array.type.element is not None
    return Value("pg_item", array.type.element)


def _element_texts(context: Context, array: Value) -> str:
    if item_of(array).type.source:
        return array.sql
    if array.type.element == BOOL:  # unlike a cast to text, an array shows "t" and "f"
        return f"list_transform({array}, lambda pg_item: left(pg_item::VARCHAR, 1))"
    return context.cast(array, TEXT.array()).sql
