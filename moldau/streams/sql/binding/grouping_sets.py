"""Expands ROLLUP, CUBE and GROUPING SETS to the groupings that they stand for."""

from __future__ import annotations

from collections.abc import Iterable

from sqlglot import exp

from moldau.streams.sql.syntax.errors import SqlError

_GROUPINGS_MAX = 64  # each grouping is a step with its own topics


def groupings(term: exp.Expr) -> list[list[exp.Expr]]:
    """Return the keys of each grouping that a GROUP BY clause, or one of its terms, stands for."""
    parts = term.expressions
    match term:
        case exp.Group():
            return _combined(map(groupings, parts), term)
        case exp.Cube():
            return _combined(([_keys(part), []] for part in parts), term)
        case exp.Rollup():
            return [[key for part in parts[:end] for key in _keys(part)] for end in range(len(parts), -1, -1)]
        case exp.GroupingSets():
            return [keys for part in parts for keys in groupings(part)]
    return [_keys(term)]


def _keys(term: exp.Expr) -> list[exp.Expr]:
    return term.expressions if isinstance(term, exp.Tuple) else [term]


def _combined(choices: Iterable[list[list[exp.Expr]]], at: exp.Expr) -> list[list[exp.Expr]]:
    """Return every way to take one grouping from each choice. Raise SqlError if there are too many."""
    result: list[list[exp.Expr]] = [[]]
    for choice in choices:
        result = [[*earlier, *keys] for earlier in result for keys in choice]
        if len(result) > _GROUPINGS_MAX:
            raise SqlError(f"GROUP BY has more than {_GROUPINGS_MAX} groupings: list fewer in GROUPING SETS", at)
    return result
