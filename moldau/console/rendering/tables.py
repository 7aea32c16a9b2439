"""Sorts and paginates table rows according to the query string."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

ROWS = 100


@dataclass(frozen=True, slots=True)
class TablePage:
    """One page of a table. `order` is the sort column, with a minus for descending order."""

    rows: Sequence[Mapping[str, Any]]
    order: str
    number: int
    last: int
    total: int
    first: int

    @property
    def until(self) -> int:
        """The number of the last row on this page, counting from 1."""
        return self.first + len(self.rows) - 1


def paginate(
    rows: Collection[Mapping[str, Any]],
    query: Mapping[str, str],
    default: str,
    columns: Sequence[str],
    size: int = ROWS,
) -> TablePage:
    """Sort table rows and return the page that the query asks for.

    `query` may hold `page`, and `sort` with one of `columns`. A leading minus sorts in descending order. Invalid values
    are ignored.
    """
    order = query.get("sort", default)
    column = order.removeprefix("-")
    if column not in columns:
        order = default
        column = default.removeprefix("-")
    known = [row for row in rows if row[column] is not None]
    unknown = [row for row in rows if row[column] is None]  # these come last in either sort direction
    ordered = sorted(known, key=lambda row: row[column], reverse=order.startswith("-")) + unknown
    last = max(1, -(-len(ordered) // size))
    asked = query.get("page", "1")
    number = min(max(1, int(asked)), last) if asked.isascii() and asked.isdigit() and len(asked) < 10 else 1
    first = (number - 1) * size
    return TablePage(
        rows=ordered[first : first + size], order=order, number=number, last=last, total=len(ordered), first=first + 1
    )
