"""Groups a batch's changes into statements, with the same result as applying them one by one."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple


class RowChange(NamedTuple):
    """A record's effect on a table: write `fields`, or delete the row with `key` if `fields` is None."""

    fields: Mapping[str, Any] | None
    key: Mapping[str, Any]


def _form(change: RowChange) -> tuple[str, ...] | None:
    """Return the change's field names, or None for a delete.

    Two changes can share a statement if this function returns the same for both. An absent field is different from a
    field that is null.
    """
    return None if change.fields is None else tuple(change.fields)


def runs(changes: Sequence[RowChange]) -> list[list[RowChange]]:
    """Group consecutive changes that can share a statement, keeping the order of all changes."""
    return [list(run) for _, run in groupby(changes, _form)]


def by_key(changes: Sequence[RowChange], keys: Sequence[Hashable] | None) -> list[list[RowChange]]:
    """Group changes into fewer statements than `runs` does, keeping only the order within each key.

    This is valid only for a table whose rows do not affect each other.
    """
    last: dict[Hashable, tuple[int, tuple[str, ...] | None]] = {}
    groups: dict[tuple[int, tuple[str, ...] | None], list[RowChange]] = {}
    for change, form, key in zip(changes, map(_form, changes), keys or range(len(changes)), strict=True):
        step, before = last.get(key, (0, form))
        place = last[key] = (step + (form != before), form)
        groups.setdefault(place, []).append(change)
    return [groups[place] for place in sorted(groups, key=lambda place: place[0])]


def without_repeats(keys: Sequence[Hashable]) -> Iterator[slice]:
    """Split `keys` into consecutive slices, none of which contains a key twice."""
    start = 0
    seen: set[Hashable] = set()
    for index, key in enumerate(keys):
        if key in seen:
            yield slice(start, index)
            start = index
            seen.clear()
        seen.add(key)
    yield slice(start, len(keys))
