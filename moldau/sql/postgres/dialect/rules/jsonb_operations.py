"""Translates the operators and functions that compare, search or edit jsonb values."""

from __future__ import annotations

import re
from decimal import MIN_ETINY, Decimal
from typing import Any

from moldau.sql.postgres.dialect.formats.json_text import dump, load, sorted_keys
from moldau.sql.postgres.dialect.table import Call, python_function, rewritten, rule

_TYPE_ORDER = (type(None), str, Decimal, bool, list, dict)
_REVERSED_ORDER = str.maketrans(".0123456789", "~9876543210")

rewritten("@>(jsonb, jsonb) -> bool", "py_jsonb_contains({0}, {1})")
rewritten("<@(jsonb, jsonb) -> bool", "py_jsonb_contains({1}, {0})")
rewritten("?(jsonb, text) -> bool", "py_jsonb_exists({0}, {1})")
rewritten("jsonb_exists(jsonb, text) -> bool", "py_jsonb_exists({0}, {1})")
rewritten("?|(jsonb, text[]) -> bool", "list_has_any(py_jsonb_keys({0}), {1})")
rewritten("?&(jsonb, text[]) -> bool", "list_has_all(py_jsonb_keys({0}), {1})")
rewritten("||(jsonb, jsonb) -> jsonb", "py_jsonb_concatenate({0}, {1})")
rewritten("-(jsonb, text) -> jsonb", "py_jsonb_without_keys({0}, CASE WHEN {1} IS NOT NULL THEN [{1}] END)")
rewritten("-(jsonb, text[]) -> jsonb", "py_jsonb_without_keys({0}, {1})")
rewritten("-(jsonb, int4) -> jsonb", "py_jsonb_without_index({0}, {1})")
rewritten("#-(jsonb, text[]) -> jsonb", "py_jsonb_without_path({0}, {1})")
rewritten("jsonb_set(jsonb, text[], jsonb) -> jsonb", "py_jsonb_set({0}, {1}, {2}, true)")
rewritten("jsonb_set(jsonb, text[], jsonb, bool) -> jsonb", "py_jsonb_set({0}, {1}, {2}, {3})")
rewritten("jsonb_strip_nulls(jsonb) -> jsonb", "py_jsonb_strip_nulls({0})")
rewritten("jsonb_pretty(jsonb) -> text", "py_jsonb_pretty({0})")


@rule(*(f"{operator}(jsonb, jsonb) -> bool" for operator in ("=", "<>", "<", "<=", ">", ">=")))
def _compare(call: Call) -> str:
    left, right = call.arguments
    return f"py_jsonb_key({left}) {call.name} py_jsonb_key({right})"


@python_function("VARCHAR", result="VARCHAR")
def py_jsonb_key(document: str) -> str:
    """Return a text that sorts as the document does. Spaces, the order of keys and trailing zeros do not change it.

    In PostgreSQL, an empty array precedes all other documents.
    """
    value = load(document)
    return "" if value == [] else _sort_key(value)


@python_function("VARCHAR", "VARCHAR", result="BOOLEAN")
def py_jsonb_contains(document: str, part: str) -> bool:
    """Return whether a document contains another. Only at the top level, an array also contains a scalar."""
    outer = load(document)
    inner = load(part)
    if isinstance(outer, list) and not isinstance(inner, list | dict):
        inner = [inner]
    return _contains(outer, inner)


@python_function("VARCHAR", result="VARCHAR[]")
def py_jsonb_keys(document: str) -> list[str]:
    """Return the strings that `?` finds: the keys of an object, the strings of an array, or a single string."""
    value = load(document)
    return list(value) if isinstance(value, dict) else [item for item in _as_list(value) if isinstance(item, str)]


@python_function("VARCHAR", "VARCHAR", result="BOOLEAN")
def py_jsonb_exists(document: str, key: str) -> bool:
    """Return whether a document has a key or string. DuckDB's list_contains can return false for a NULL key."""
    return key in py_jsonb_keys(document)


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_jsonb_concatenate(left: str, right: str) -> str:
    """Merge two objects. Other values are concatenated as arrays."""
    first = load(left)
    second = load(right)
    if isinstance(first, dict) and isinstance(second, dict):
        return dump(first | second)
    return dump(_as_list(first) + _as_list(second))


@python_function("VARCHAR", "VARCHAR[]", result="VARCHAR")
def py_jsonb_without_keys(document: str, keys: list[str | None]) -> str:
    """Remove members from an object, or strings from an array."""
    value = _load_container(document)
    if isinstance(value, dict):
        return dump({key: member for key, member in value.items() if key not in keys})
    return dump([item for item in value if item is None or item not in keys])


@python_function("VARCHAR", "INTEGER", result="VARCHAR")
def py_jsonb_without_index(document: str, index: int) -> str:
    """Remove an element from an array."""
    if isinstance(load(document), dict):
        raise ValueError("cannot delete from a jsonb object by an index; give a key")
    return py_jsonb_without_path(document, [str(index)])


@python_function("VARCHAR", "VARCHAR[]", result="VARCHAR")
def py_jsonb_without_path(document: str, path: list[str | None]) -> str:
    """Remove the value at a path, if it exists."""
    value = _load_container(document)
    parent, key = _locate(value, path)
    if _has(parent, key):
        del parent[key]
    return dump(value)


@python_function("VARCHAR", "VARCHAR[]", "VARCHAR", "BOOLEAN", result="VARCHAR")
def py_jsonb_set(document: str, path: list[str | None], replacement: str, creates: bool) -> str:
    """Replace the value at a path. With `creates`, add it if only the path's last step is missing."""
    value = _load_container(document)
    parent, key = _locate(value, path)
    if _has(parent, key) or (creates and isinstance(parent, dict)):
        parent[key] = load(replacement)
    elif creates and isinstance(parent, list):
        parent.insert(key, load(replacement))
    return dump(value)


@python_function("VARCHAR", result="VARCHAR")
def py_jsonb_strip_nulls(document: str) -> str:
    """Remove the members that are null from all objects."""
    return dump(_without_nulls(load(document)))


@python_function("VARCHAR", result="VARCHAR")
def py_jsonb_pretty(document: str) -> str:
    """Return a document's indented text."""
    return dump(load(document), "\n")


def _sort_key(value: Any) -> str:
    """Return a text that sorts as a value does. No key is a prefix of another, so keys can be concatenated."""
    rank = _TYPE_ORDER.index(type(value))
    if isinstance(value, dict):
        members = "".join(_sort_key(key) + _sort_key(value[key]) for key in sorted_keys(value))
        return f"{rank}{len(value):010}{members}"
    if isinstance(value, list):
        return f"{rank}{len(value):010}{''.join(map(_sort_key, value))}"
    if isinstance(value, Decimal):
        return f"{rank}{_number_key(value)}"
    return f"{rank}{str(value).encode().hex()}."  # this also puts False before True


def _number_key(number: Decimal) -> str:
    """Return a text that sorts by a number's sign, then its exponent, and then its digits."""
    if not number:
        return "1"
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    magnitude = f"{number.adjusted() - MIN_ETINY:020}{digits}."
    return f"2{magnitude}" if number > 0 else f"0{magnitude.translate(_REVERSED_ORDER)}"


def _contains(outer: Any, inner: Any) -> bool:
    if type(outer) is not type(inner):
        return False
    if isinstance(inner, dict):
        return all(key in outer and _contains(outer[key], member) for key, member in inner.items())
    if isinstance(inner, list):
        return all(any(_contains(candidate, item) for candidate in outer) for item in inner)
    return bool(outer == inner)


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _load_container(document: str) -> list[Any] | dict[str, Any]:
    value = load(document)
    if not isinstance(value, list | dict):
        raise ValueError("cannot change a part of a jsonb scalar; filter with jsonb_typeof")
    return value


def _locate(value: Any, path: list[str | None]) -> tuple[Any, Any]:
    """Return the parent of the value at a path, and the key or index in it. The parent is None if it is missing."""
    parent = None
    key: str | int = ""
    for step in path:
        if step is None or (isinstance(value, list) and not re.fullmatch(r"[+-]?[0-9]{1,9}", step)):
            raise ValueError(f"the path element {step or 'NULL'} is not a valid key or index at its position")
        parent = value
        key = int(step) if isinstance(parent, list) else step
        value = parent[key] if _has(parent, key) else None
    return parent, key


def _has(parent: Any, key: Any) -> bool:
    if isinstance(parent, list):
        return key in range(-len(parent), len(parent))
    return isinstance(parent, dict) and key in parent


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_nulls(member) for key, member in value.items() if member is not None}
    return list(map(_without_nulls, value)) if isinstance(value, list) else value
