"""Finds which members of its columns a SQL expression reads, so that a mask on one member spares the others."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.core.protocol.derivations import LIST_ITEM
from moldau.streams.sql.values.types import type_ids

_SIMPLE_JSON_PATH = re.compile(r"\w+|\$(\.\w+|\[\d+\])+")
_JSON_FUNCTIONS = ("json_extract", "json_extract_string", "json_extract_path", "json_extract_path_text")


class MemberPath(NamedTuple):
    """One use of a column. `path` leads to the member that is read, and is empty for the whole column.

    `is_result` means that the expression does nothing but select this member.
    """

    column: str
    path: tuple[str, ...]
    is_result: bool


def member_paths(value: exp.Expr, types: Mapping[str, DuckDBPyType]) -> list[MemberPath]:
    """Return each use of a column in an expression."""
    paths = []
    for column in value.find_all(exp.Column):
        path: tuple[str, ...] = ()
        node: exp.Expr = column
        # A map may be stored as an object or as a list of entries, so a key stands for a member of both forms.
        has_map = "map" in type_ids(types[column.name])
        if types[column.name].id == "map" and column is not value and (key := _constant_key(column)):
            paths += [MemberPath(column.name, member, is_result=False) for member in ((key,), (LIST_ITEM, "value"))]
            continue
        while node is not value and node.parent and not has_map:
            if (steps := _steps(node.parent, node)) is None:
                break
            path += steps
            node = node.parent
        paths.append(MemberPath(column.name, path, node is value))
    return paths


def _constant_key(column: exp.Column) -> str:
    """Return the key of `column['KEY']`, or "" if the column is used in another way."""
    access = column.parent
    if isinstance(access, exp.Bracket) and access.this is column and len(access.expressions) == 1:
        (key,) = access.expressions
        return key.name if key.is_string and key.name.isidentifier() else ""
    return ""


def _steps(access: exp.Expr, operand: exp.Expr) -> tuple[str, ...] | None:
    """Return the members that an expression selects from an operand, or None if it may use all of them."""
    if isinstance(access, exp.Anonymous) and access.name.lower() in _JSON_FUNCTIONS:
        document, *paths = access.expressions
        return _json_steps(paths[0]) if document is operand and len(paths) == 1 else None
    if access.this is not operand:
        return None
    if isinstance(access, exp.Paren):
        return ()
    if isinstance(access, exp.Dot) and isinstance(access.expression, exp.Identifier):
        return (access.expression.name,)
    if isinstance(access, exp.Bracket) and len(access.expressions) == 1 and access.expressions[0].is_int:
        return (LIST_ITEM,)
    if isinstance(access, exp.JSONExtract | exp.JSONExtractScalar):
        return _json_steps(access.expression)
    return None


def _json_steps(path: exp.Expr) -> tuple[str, ...] | None:
    """Return the steps of a JSON path, or None unless it is a constant that selects one member."""
    is_simple = isinstance(path, exp.Literal) and _SIMPLE_JSON_PATH.fullmatch(path.name)
    return tuple(re.findall(r"\w+", path.name)) if is_simple else None
