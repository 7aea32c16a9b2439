"""Finds which members of its columns a SQL expression reads, so that a mask on one member spares the others."""

from __future__ import annotations

import re
from collections.abc import Mapping

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.core.protocol.derivations import LIST_ITEM
from moldau.streams.sql.values.types import type_ids

_SIMPLE_JSON_PATH = re.compile(r"\$(\.\w+|\[\d+\])+")


def member_paths(value: exp.Expr, types: Mapping[str, DuckDBPyType]) -> list[tuple[str, tuple[str, ...]]]:
    """Return each use of a column, with the path of the member that is read. The path is empty for the whole column."""
    paths = []
    for column in value.find_all(exp.Column):
        path: tuple[str, ...] = ()
        node: exp.Expr = column
        # A map may be stored as an object or as a list of entries, so its keys are no reliable path.
        has_map = "map" in type_ids(types[column.name])
        while node is not value and node.parent and node.arg_key == "this":
            if has_map or (steps := _steps(node.parent)) is None:
                break
            path += steps
            node = node.parent
        paths.append((column.name, path))
    return paths


def _steps(access: exp.Expr) -> tuple[str, ...] | None:
    """Return the members that an expression selects from its first operand, or None if it may use all of them."""
    if isinstance(access, exp.Paren):
        return ()
    if isinstance(access, exp.Dot) and isinstance(access.expression, exp.Identifier):
        return (access.expression.name,)
    if isinstance(access, exp.Bracket) and len(access.expressions) == 1 and access.expressions[0].is_int:
        return (LIST_ITEM,)
    if isinstance(access, exp.JSONExtract | exp.JSONExtractScalar) and isinstance(access.expression, exp.Literal):
        text = access.expression.name
        if re.fullmatch(r"\w+", text) or _SIMPLE_JSON_PATH.fullmatch(text):
            return tuple(re.findall(r"\w+", text))
    return None
