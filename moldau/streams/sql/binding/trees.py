"""Provides helpers that inspect, compare and build sqlglot syntax trees."""

from __future__ import annotations

from collections.abc import Iterable

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.sql.syntax.dialect import parse, sql_of
from moldau.streams.sql.syntax.errors import SqlError, start_of

_CLAUSE_NAMES = {"pivots": "PIVOT", "by_name": "BY NAME", "laterals": "LATERAL", "when": "AT", "ilike": "ILIKE"}
_STORED_ADVICE = "`moldau sql` can run it over stored records"
ALTERNATIVES = {
    "PIVOT": "write an aggregate with FILTER for each column; instead of UNPIVOT, use UNION ALL",
    "ROLLUP": "instead of WITH ROLLUP, write GROUP BY ROLLUP (a, b)",
    "LATERAL": "use a join, and QUALIFY row_number() for the first rows of each group",
}


def bare(node: exp.Expr) -> exp.Expr:
    """Return an expression without its outer parentheses."""
    while isinstance(node, exp.Paren):
        node = node.this
    return node


def operand(node: exp.Expr) -> exp.Expr:
    """Return a copy of an expression that is safe to use as an operand. Add parentheses if needed."""
    is_closed = isinstance(node, exp.Column | exp.Literal | exp.Paren | exp.Anonymous)
    return node.copy() if is_closed else exp.Paren(this=node.copy())


def conjuncts(condition: exp.Expr) -> list[exp.Expr]:
    """Split a condition into the parts that it combines with AND."""
    condition = bare(condition)
    if isinstance(condition, exp.And):
        return [part for side in condition.flatten(unnest=False) for part in conjuncts(side)]
    return [condition]


def identity(node: exp.Expr) -> object:
    """Return a value that is equal for equal expressions, however they are parenthesized."""
    node = bare(node)
    return type(node), tuple((name, _argument(node, arg)) for name, arg in sorted(node.args.items()) if arg)


def _argument(node: exp.Expr, value: object) -> object:
    """Normalize one argument of a syntax node for `identity`. Names are compared in lower case."""
    if isinstance(value, list):
        return tuple(_argument(node, item) for item in value)
    if isinstance(value, str) and isinstance(node, exp.Anonymous | exp.Identifier | exp.Var | exp.WindowSpec):
        return value.lower()
    return identity(value) if isinstance(value, exp.Expr) else value


def placed(node: exp.Expr, at: exp.Expr) -> exp.Expr:
    """Copy the source position of `at` to a generated node, for error messages. Return the node."""
    if (start := start_of(at)) is not None:
        node.meta["start"] = start
    return node


def filled(template: str, /, **values: exp.Expr) -> exp.Expr:
    """Parse a SQL template, and replace each column name in it with the keyword argument of that name."""
    return _unplaced(template).transform(
        lambda node: operand(values[node.name]) if isinstance(node, exp.Column) else node
    )


def cast(value: exp.Expr, kind: DuckDBPyType) -> exp.Expr:
    tree = _unplaced(f"CAST(NULL AS {kind})")
    tree.set("this", value.copy())
    return tree


def _unplaced(text: str) -> exp.Expr:
    """Parse generated SQL, and remove the source positions, which do not refer to the user's text."""
    tree = parse(text)
    for node in tree.walk():
        node.meta.clear()
    return tree


def reject_other_clauses(node: exp.Expr, known: Iterable[str]) -> None:
    """Raise SqlError if a syntax node has an unexpected clause. The clause would otherwise be silently ignored."""
    for name, value in node.args.items():
        if value and name not in known:
            first = value[0] if isinstance(value, list) else value
            clause = _CLAUSE_NAMES.get(name, name.replace("_", " ").strip().upper())
            raise unsupported(
                clause, first if isinstance(first, exp.Expr) else node, ALTERNATIVES.get(clause, _STORED_ADVICE)
            )


def unsupported(what: str | None, at: exp.Expr, advice: str = _STORED_ADVICE) -> SqlError:
    return SqlError(f"{what or sql_of(at)[:60]} is not supported in a continuous query: {advice}", at)
