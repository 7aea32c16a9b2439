"""Rewrites the syntax tree of a query that reads PostgreSQL's catalog. Other queries never get these changes."""

from __future__ import annotations

from moldau.sql.postgres.catalog.contents import FUNCTIONS, SCHEMA, TABLES
from moldau.sql.syntax import Node, call, replace, walk

# A value of these types is an OID that is written and shown as the name of its object.
_OID_TYPES = ("regclass", "regtype", "regnamespace", "regrole", "regproc")
_LIKE = {"~~": "like_escape", "!~~": "not_like_escape", "~~*": "ilike_escape", "!~~*": "not_ilike_escape"}
_SCALAR_FUNCTIONS = ("string_to_array", "current_schemas", "parse_ident")


def uses_catalog(tree: Node) -> bool:
    """Return whether a query uses a table, function or type of PostgreSQL's catalog."""
    return any(
        _is_catalog_table(node) or _oid_type(node) or node.get("function_name") in FUNCTIONS for node in walk(tree)
    )


def rewrite(tree: Node) -> None:
    """Point a query at Moldau's catalog tables, and replace the constructs that DuckDB lacks. The tree is changed."""
    for node in walk(tree):
        match node:
            case {"table_name": name} if _is_catalog_table(node):
                node.update(schema_name=SCHEMA, table_name=name.lower(), qualified_name={"path": [SCHEMA, name]})
            case {"column_names": ["information_schema", *names]}:
                node["column_names"] = names
            case {"column_names": [name]} if name.lower() == "user":
                replace(node, call("current_user"))
            case {"select_list": columns}:
                for column in filter(_oid_type, columns):
                    _replace_cast(column, "name")
            case {"class": "CAST"} if _oid_type(node):
                _replace_cast(node, "oid")
            case {"child": operand, "type_expr": {"type_name": name}} if name.lower() in ("text", "varchar"):
                if _oid_type(operand):
                    _replace_cast(operand, "name")
            case {"function_name": operator, "arguments": [text, pattern]} if operator in _LIKE:
                replace(node, call(_LIKE[operator], text["expression"], pattern["expression"], "\\"))
            case {"function_name": name, "schema": "information_schema"}:
                node.update(schema="", qualified_name={"path": [name]})
            case {"type": "TABLE_FUNCTION", "function": function} if function["function_name"] in _SCALAR_FUNCTIONS:
                node["function"] = call("unnest", call("list_value", function))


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
