"""Builds DuckDB expressions that format values as JSON text.

DuckDB's `to_json` writes NaN without quotes, which is not JSON, and times with a space, which is not ISO 8601.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from duckdb.sqltypes import DuckDBPyType

from moldau.sql.declarations.tokens import literal


def json_object(members: Iterable[tuple[str, str, DuckDBPyType]]) -> str:
    """Return a SQL expression for the text of a JSON object. Each member is a name, an expression and its type."""
    pairs = (
        f"{literal(json.dumps(name, ensure_ascii=False) + ':')}, {_json(value, kind)}" for name, value, kind in members
    )
    return "concat('{', " + (", ',', ".join(pairs) or "''") + ", '}')"


def _json(value: str, kind: DuckDBPyType) -> str:
    return f"CASE WHEN {value} IS NULL THEN 'null' ELSE {_not_null(value, kind)} END"


def _not_null(value: str, kind: Any) -> str:
    """Return a SQL expression that formats a non-null value of the DuckDB type `kind` as JSON text."""
    text = f"CAST({value} AS VARCHAR)"
    match kind.id:
        case "float" | "double":
            return f"""CASE WHEN isfinite({value}) THEN {text} ELSE '"' || to_json({value}) || '"' END"""
        case "blob":
            return f"""'"' || base64({value}) || '"'"""
        case name if name.startswith("timestamp"):
            with_minutes = rf"regexp_replace(replace({text}, ' ', 'T'), '([+-]\d\d)$', '\1:00')"
            return f"""'"' || replace({with_minutes}, '+00:00', 'Z') || '"'"""
        case "list" | "array":
            return f"'[' || {_joined(value, _json('item', kind.children[0][1]))} || ']'"
        case "map":
            pair = "to_json(CAST(item['key'] AS VARCHAR)) || ':' || " + _json("item['value']", kind.children[1][1])
            return f"'{{' || {_joined(f'map_entries({value})', pair)} || '}}'"
        case "struct" if all(name for name, _ in kind.children):
            return json_object((name, f"{value}[{literal(name)}]", child) for name, child in kind.children)
    if str(kind) == "JSON":  # only remove line breaks, because parsing the JSON could round its numbers
        return rf"regexp_replace({text}, '[\r\n]\s*', '', 'g')"
    return f"CAST(to_json({value}) AS VARCHAR)"


def _joined(items: str, text_of_item: str) -> str:
    """Return a SQL expression that formats each `item` of a list, and joins the results with commas."""
    return f"coalesce(array_to_string(list_transform({items}, lambda item: {text_of_item}), ','), '')"
