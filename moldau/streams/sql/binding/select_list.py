"""The columns of a SELECT, with `*` expanded."""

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
    """Also adds the aliases to `names`, so that later items and clauses can use them."""
    items: list[Item] = []
    for given in select.expressions:
        if isinstance(given, exp.Star | exp.Column) and given.is_star:
            items += _expanded(given, scope, names, translation)
        elif isinstance(given, exp.Alias):
            items.append(Item(given.alias, names.resolved(given.this)))
            names.aliases[given.alias.lower()] = items[-1].value
        else:
            value = names.resolved(given)
            items.append(Item(_default_name(given, bare(value)), value))
    if not items:
        raise SqlError("SELECT needs a column", select)
    return items


def _default_name(given: exp.Expr, value: exp.Expr) -> str:
    if isinstance(column := bare(given), exp.Column):
        declared: str = value.meta.get("name", "")
        return declared if declared.lower() == column.name.lower() else column.name
    try:
        return duckdb.SQLExpression(given.meta.get("text") or sql_of(given)).get_name()
    except duckdb.Error:
        raise SqlError("this column needs a name: add AS and one", given) from None


def _expanded(given: exp.Expr, scope: Scope, names: Names, translation: Translation) -> Iterator[Item]:
    star = given if isinstance(given, exp.Star) else given.this
    reject_other_clauses(star, ("except_", "replace", "rename"))
    columns = list(_columns(given, scope, names, translation))
    excluded, replaced, renamed = (star.args.get(name) or [] for name in ("except_", "replace", "rename"))
    replacements = [(placed(exp.column(each.alias), each), each) for each in replaced]
    for name in *excluded, *(name for name, _ in replacements), *(each.this for each in renamed):
        if not any(_names(name, column) for column, _ in columns):
            raise unknown("column", name.name, (column.name for column, _ in columns), name)
    merged = [name for name in excluded for column in scope.columns if column.is_merged and _names(name, column)]
    if given is star and any(name.table for name in merged):
        raise SqlError("exclude a column of USING without the name of its table", merged[0])
    for column, value in columns:
        if any(_names(name, column) for name in excluded):
            continue
        new = next((each for name, each in replacements if _names(name, column)), None)
        alias = next((each.alias for each in renamed if _names(each.this, column)), column.name)
        yield Item(alias, value) if new is None else Item(new.alias, names.resolved(new.this))


def _columns(
    given: exp.Expr, scope: Scope, names: Names, translation: Translation
) -> Iterator[tuple[Column, exp.Expr]]:
    path = given.parts[:-1] if isinstance(given, exp.Column) else []
    if len(path) < 2 and (columns := scope.of_table(path[0].name if path else "")):
        for column in columns:
            if not column.is_hidden:
                value = placed(field(column.field), given)
                value.meta["name"] = column.name
                yield column, value
        return
    struct = names.resolved(exp.column(*reversed(path)))  # type: ignore[call-overload]
    kind = translation.type_of(struct)
    if kind.id != "struct":
        raise SqlError(f".* needs a table or a STRUCT, not {kind}", given)
    for name, _ in kind.children:
        member = exp.Dot(this=exp.Paren(this=struct.copy()), expression=exp.to_identifier(name, quoted=True))
        yield Column(name, ""), member


def _names(name: exp.Expr, column: Column) -> bool:
    return name.name.lower() == column.name.lower() and name.text("table").lower() in ("", column.table.lower())
