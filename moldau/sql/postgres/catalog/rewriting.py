"""Rewrites the syntax tree of a query that reads PostgreSQL's catalog. Other queries never get these changes."""

from __future__ import annotations

import re

from moldau.sql.postgres.catalog.contents import FUNCTIONS, SCHEMA, TABLES
from moldau.sql.syntax import Node, call, replace, walk

# A value of these types is an OID that is written and shown as the name of its object.
_OID_TYPES = ("regclass", "regtype", "regnamespace", "regrole", "regproc")
_LIKE = {"~~": "like_escape", "!~~": "not_like_escape", "~~*": "ilike_escape", "!~~*": "not_ilike_escape"}
_SCALAR_FUNCTIONS = ("string_to_array", "current_schemas", "parse_ident")
# These columns are vectors, whose first element has the number 0.
_VECTORS = ("indkey", "indoption", "indclass", "indcollation")
# These columns hold the names of functions. In PostgreSQL they can also be compared with 0, which means "none".
_FUNCTION_COLUMNS = ("typinput", "typoutput", "typreceive", "typsend")
_DUCKDB_PLACEHOLDER = re.compile(r"\{\d*[:}]")
_ONE = {"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": "INTEGER", "text": "1"}}
_STAND_IN_TYPES = {"UINTEGER": "OID", "UINTEGER[]": "OID[]", "USMALLINT[]": "INT2VECTOR", "ENUM(',')": "CHAR"}


def uses_catalog(tree: Node) -> bool:
    """Return whether a query uses a table, function or type of PostgreSQL's catalog."""
    return any(
        _is_catalog_table(node) or _oid_type({"type_expr": node}) or node.get("function_name") in FUNCTIONS
        for node in walk(tree)
    )


def catalog_types(duckdb_types: list[str]) -> list[str]:
    """Return the types of a catalog query's columns, with the names of the PostgreSQL types that DuckDB lacks."""
    return [_STAND_IN_TYPES.get(kind, kind) for kind in duckdb_types]


def rewrite(tree: Node) -> None:
    """Point a query at Moldau's catalog tables, and replace the constructs that DuckDB lacks. The tree is changed."""
    for node in list(walk(tree)):
        _rewrite_vector(node)
    for node in walk(tree):
        _rewrite_name(node)
        _rewrite_select_list(node)
        _rewrite_cast(node)
        _rewrite_call(node)
        _rewrite_table_function(node)


def _rewrite_name(node: Node) -> None:
    """Point the name of a catalog's table, column or function at the object that Moldau has for it."""
    match node:
        case {"table_name": name} if _is_catalog_table(node):
            node.update(schema_name=SCHEMA, table_name=name.lower(), qualified_name={"path": [SCHEMA, name]})
        case {"column_names": ["information_schema", *names]}:
            node["column_names"] = names
        case {"column_names": [name]} if name.lower() == "user":
            replace(node, call("current_user"))
        case {"function_name": name, "schema": "information_schema"}:
            node.update(schema="", qualified_name={"path": [name]})


def _rewrite_select_list(node: Node) -> None:
    """Show a selected cast to a type such as regclass as a name, and let `generate_series` return rows."""
    for column in node.get("select_list", ()):
        if _oid_type(column):
            _replace_cast(column, "name")
        elif column.get("function_name") == "generate_series":
            replace(column, call("unnest", {**column, "alias": ""}))


def _rewrite_cast(node: Node) -> None:
    """Replace a cast to or from a type such as regclass, which DuckDB lacks."""
    match node:
        case {"child": operand, "type_expr": {"type_name": "list", "children": [element]}}:
            if kind := _oid_type({"type_expr": element}):
                replace(node, call("pg_object_names", kind, operand))
        case {"class": "CAST"} if _oid_type(node):
            _replace_cast(node, "oid")
        case {"child": operand, "type_expr": {"type_name": name}} if name.lower() in ("text", "varchar"):
            if _oid_type(operand):
                _replace_cast(operand, "name")


def _rewrite_call(node: Node) -> None:
    """Give LIKE, `format` and comparisons with a function's OID the meaning that they have in PostgreSQL."""
    match node:
        case {"function_name": operator, "arguments": [text, pattern]} if operator in _LIKE:
            replace(node, call(_LIKE[operator], text["expression"], pattern["expression"], "\\"))
        case {"function_name": "format", "arguments": [{"expression": pattern}, *values]}:
            if not _DUCKDB_PLACEHOLDER.search(pattern.get("literal", {}).get("text", "")):
                forms = [call("pg_format_forms", value["expression"]) for value in values]
                replace(node, call("pg_catalog_format", pattern, call("list_value", *forms)))
        case {"class": "COMPARISON", "left": left, "right": {"literal": {"kind": "INTEGER"} as literal}}:
            if _column_name(left) in _FUNCTION_COLUMNS:
                literal["kind"] = "STRING"


def _rewrite_table_function(node: Node) -> None:
    """Replace the calls in FROM that DuckDB does not accept there: scalar functions, and `unnest` of two arrays."""
    match node:
        case {"type": "TABLE_FUNCTION", "function": function} if function["function_name"] in _SCALAR_FUNCTIONS:
            node["function"] = call("unnest", call("list_value", function))
        case {"type": "TABLE_FUNCTION", "function": {"function_name": "unnest", "arguments": [first, second]}}:
            is_numbered = node.pop("with_ordinality", "") == "WITH_ORDINALITY"
            macro = "pg_numbered_pairs" if is_numbered else "pg_pairs"
            node["function"] = call(macro, first["expression"], second["expression"])


def _rewrite_vector(node: Node) -> None:
    """Adapt an operation on a vector, which is stored as a list, to PostgreSQL's numbering and text format."""
    match node:
        case {"type": "ARRAY_EXTRACT" | "ARRAY_SLICE", "children": [vector, *bounds]} if _is_vector(vector):
            for bound in bounds:
                if bound.get("function_name") != "list_value":  # an omitted bound is an empty list
                    replace(bound, call("add", dict(bound), _ONE))
            if node["type"] == "ARRAY_SLICE":  # a slice is an ordinary array
                replace(node, call("pg_vector_slice", {**node, "alias": ""}))
        case {"function_name": "array_lower" | "array_upper" | "generate_subscripts" | "array_position"}:
            if node["arguments"] and _is_vector(node["arguments"][0]["expression"]):
                replace(node, call("subtract", {**node, "alias": ""}, _ONE))
        case {"child": vector, "type_expr": {"type_name": name}} if _is_vector(vector):
            if name.lower() in ("text", "varchar"):
                replace(node, call("array_to_string", vector, " "))


def _is_vector(node: Node) -> bool:
    """Return whether a node is a vector. A vector keeps its numbering when it is cast to an array."""
    if node.get("type_expr", {}).get("type_name") == "list":
        return _is_vector(node["child"])
    return _column_name(node) in _VECTORS


def _column_name(node: Node) -> str:
    return str(node.get("column_names", [""])[-1]).lower()


def _is_catalog_table(node: Node) -> bool:
    if node.get("type") != "BASE_TABLE":
        return False
    name = node["table_name"].lower()
    return name in TABLES and node["schema_name"].lower() == ("" if name.startswith("pg_") else "information_schema")


def _oid_type(node: Node) -> str:
    """Return the type's name if the node is a cast to a type such as regclass, or else an empty string."""
    name: str = node.get("type_expr", {}).get("type_name", "").lower()
    return name if name in _OID_TYPES else ""


def _replace_cast(cast: Node, field: str) -> None:
    """Replace a cast to a type such as regclass with a lookup of the object's "oid" or "name"."""
    if _oid_type(cast) == "regproc":  # the catalog stores the names of functions, and no OIDs
        replace(cast, call("replace", call("concat", cast["child"]), "pg_catalog.", ""))
    else:
        replace(cast, call("struct_extract", call("pg_object", _oid_type(cast), cast["child"]), field))
