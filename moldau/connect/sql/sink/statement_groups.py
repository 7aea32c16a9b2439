"""Groups a batch's changes into statements, with the same result as applying them one by one."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple


class RowChange(NamedTuple):
    """A record's effect on a table: write `fields`, or delete the row with `key` if `fields` is None."""

    fields: Mapping[str, Any] | None
    key: Mapping[str, Any]


# The names of the fields that a change writes, or None for a delete. Changes with the same form can share a statement.
# An absent field is different from a field that is null.
Form = tuple[str, ...] | None


def runs(forms: Sequence[Form]) -> list[list[int]]:
    """Group the indexes of consecutive changes that can share a statement, keeping the order of all changes."""
    return [list(run) for _, run in groupby(range(len(forms)), forms.__getitem__)]


def by_key(forms: Sequence[Form], keys: Sequence[Hashable] | None) -> list[list[int]]:
    """Group the indexes of changes into fewer statements than `runs` does, keeping only the order within each key.

    This is valid only for a table whose rows do not affect each other.
    """
    # A change's step is the number of times that its key has switched forms. Most keys occur only once, and stay at 0.
    steps: list[dict[Form, list[int]]] = [{}]
    later_steps: dict[Hashable, int] = {}
    last_forms: dict[Hashable, Form] = {}
    for index, key in enumerate(keys or range(len(forms))):
        form = forms[index]
        step = 0
        if key in last_forms:
            step = later_steps[key] = later_steps.get(key, 0) + (form != last_forms[key])
            if step == len(steps):
                steps.append({})
        last_forms[key] = form
        if (group := steps[step].get(form)) is None:
            group = steps[step][form] = []
        group.append(index)
    return [group for groups in steps for group in groups.values()]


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
