"""Resolves the list of columns after SELECT, and expands `*`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import duckdb
from sqlglot import exp

from moldau.streams.sql.binding.names import Names
from moldau.streams.sql.binding.scopes import Column, Scope, unknown
from moldau.streams.sql.binding.trees import bare, placed, reject_other_clauses
from moldau.streams.sql.nodes import field
from moldau.streams.sql.syntax.dialect import sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation


class Item(NamedTuple):
    name: str
    value: exp.Expr


def select_items(select: exp.Select, scope: Scope, names: Names, translation: Translation) -> list[Item]:
    """Return the name and resolved expression of each column of a SELECT.

    Each alias is also added to `names`, so that later columns and clauses can use it.
    """
    items: list[Item] = []
    for entry in select.expressions:
        if isinstance(entry, exp.Star | exp.Column) and entry.is_star:
            items += _expanded(entry, scope, names, translation)
        elif isinstance(entry, exp.Alias):
            items.append(Item(entry.alias, names.resolved(entry.this)))
            names.aliases[entry.alias.lower()] = items[-1].value
        else:
            value = names.resolved(entry)
            items.append(Item(_default_name(entry, bare(value)), value))
    if not items:
        raise SqlError("SELECT needs a column", select)
    return items


def _default_name(entry: exp.Expr, value: exp.Expr) -> str:
    """Return DuckDB's column name for a selected expression without an alias."""
    if isinstance(column := bare(entry), exp.Column):
        declared: str = value.meta.get("name", "")
        return declared if declared.lower() == column.name.lower() else column.name
    try:
        return duckdb.SQLExpression(entry.meta.get("text") or sql_of(entry)).get_name()
    except duckdb.Error:
        raise SqlError("this column needs a name: add one with AS", entry) from None


def _expanded(entry: exp.Expr, scope: Scope, names: Names, translation: Translation) -> Iterator[Item]:
    """Yield the columns that a `*` selects, after applying EXCLUDE, REPLACE and RENAME."""
    star = entry if isinstance(entry, exp.Star) else entry.this
    reject_other_clauses(star, ("except_", "replace", "rename"))
    columns = list(_columns(entry, scope, names, translation))
    excluded, replaced, renamed = (star.args.get(name) or [] for name in ("except_", "replace", "rename"))
    replacements = [(placed(exp.column(clause.alias), clause), clause) for clause in replaced]
    for name in *excluded, *(name for name, _ in replacements), *(clause.this for clause in renamed):
        if not any(_names(name, column) for column, _ in columns):
            raise unknown("column", name.name, (column.name for column, _ in columns), name)
    merged = [name for name in excluded for column in scope.columns if column.is_merged and _names(name, column)]
    if entry is star and any(name.table for name in merged):
        raise SqlError("this column is in USING: exclude it without the name of its table", merged[0])
    for column, value in columns:
        if any(_names(name, column) for name in excluded):
            continue
        new = next((clause for name, clause in replacements if _names(name, column)), None)
        alias = next((clause.alias for clause in renamed if _names(clause.this, column)), column.name)
        yield Item(alias, value) if new is None else Item(new.alias, names.resolved(new.this))


def _columns(star: exp.Expr, scope: Scope, names: Names, translation: Translation) -> Iterator[tuple[Column, exp.Expr]]:
    """Yield each column and value that `*`, `table.*` or `struct.*` stands for."""
    path = star.parts[:-1] if isinstance(star, exp.Column) else []
    if len(path) < 2 and (columns := scope.of_table(path[0].name if path else "")):
        for column in columns:
            if not column.is_hidden:
                value = placed(field(column.field), star)
                value.meta["name"] = column.name
                yield column, value
        return
    if not path:
        raise SqlError("* needs a table: add FROM", star)
    struct = names.resolved(exp.column(*reversed(path)))  # type: ignore[call-overload]
    kind = translation.type_of(struct)
    if kind.id != "struct":
        raise SqlError(f".* needs a table or a STRUCT, not {kind}", star)
    for name, _ in kind.children:
        member = exp.Dot(this=exp.Paren(this=struct.copy()), expression=exp.to_identifier(name, quoted=True))
        yield Column(name, ""), member


def _names(name: exp.Expr, column: Column) -> bool:
    """Return whether a possibly qualified name refers to `column`."""
    return name.name.lower() == column.name.lower() and name.text("table").lower() in ("", column.table.lower())
