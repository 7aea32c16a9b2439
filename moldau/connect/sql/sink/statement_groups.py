"""Groups a batch's changes into statements, with the same result as applying them one by one."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple


class RowChange(NamedTuple):
    """A record's effect: write `fields`, or with None delete the row of `key`."""

    fields: Mapping[str, Any] | None
    key: Mapping[str, Any]


def _form(change: RowChange) -> tuple[str, ...] | None:
    """Changes of one form fit one statement. A field that is absent is not the same as one that is null."""
    return None if change.fields is None else tuple(change.fields)


def runs(changes: Sequence[RowChange]) -> list[list[RowChange]]:
    """Groups of one form, with all changes in their order."""
    return [list(run) for _, run in groupby(changes, _form)]


def by_key(changes: Sequence[RowChange], keys: Sequence[Hashable] | None) -> list[list[RowChange]]:
    """Fewer groups, for a table whose rows do not affect each other: only the changes of each key keep their order."""
    last: dict[Hashable, tuple[int, tuple[str, ...] | None]] = {}
    groups: dict[tuple[int, tuple[str, ...] | None], list[RowChange]] = {}
    for change, form, key in zip(changes, map(_form, changes), keys or range(len(changes)), strict=True):
        step, before = last.get(key, (0, form))
        place = last[key] = (step + (form != before), form)
        groups.setdefault(place, []).append(change)
    return [groups[place] for place in sorted(groups, key=lambda place: place[0])]


def without_repeats(keys: Sequence[Hashable]) -> Iterator[slice]:
    """Consecutive parts in which no key comes twice."""
    start = 0
    seen: set[Hashable] = set()
    for index, key in enumerate(keys):
        if key in seen:
            yield slice(start, index)
            start = index
            seen.clear()
        seen.add(key)
    yield slice(start, len(keys))
