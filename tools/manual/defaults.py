"""Lists the rows of the sets of defaults for the reference."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby

from moldau.core.base.defaults import NewDefault


def defaults_list(rows: Sequence[NewDefault]) -> str:
    """Return Markdown with a heading for each set, and an item for each of its new defaults."""
    lines = []
    for name, of_set in groupby(rows, lambda row: row.since):
        lines.append(f"\n## New in {name}\n")
        lines += map(_item, of_set)
    return "\n".join(lines)


def _item(row: NewDefault) -> str:
    return f"- `{row.key}` ({row.part}; `{row.new}` instead of `{row.old}`): {row.why} {row.existing}"
