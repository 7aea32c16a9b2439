"""Groups a batch's changes into statements, with the same result as applying them one by one."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import compress, groupby, repeat
from operator import ne, not_
from statistics import mode
from typing import Any, NamedTuple

_SAMPLE_CHANGES = 100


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
    # A change's step is the number of times that its key has switched forms. Only a key with a change of a rare form
    # can switch, so the changes of all other keys go straight into the first statement of the usual form.
    keys = keys or range(len(forms))
    usual = mode(forms[:_SAMPLE_CHANGES]) if forms else None
    unusual_keys = set(compress(keys, map(ne, forms, repeat(usual))))
    may_switch = list(map(unusual_keys.__contains__, keys))
    steps: list[dict[Form, list[int]]] = [{usual: list(compress(range(len(forms)), map(not_, may_switch)))}]
    last: dict[Hashable, tuple[Form, int]] = {}  # the form and the step of each key's latest change
    for index in compress(range(len(forms)), may_switch):
        form = forms[index]
        last_form, step = last.get(keys[index], (form, 0))
        step += form != last_form
        if step == len(steps):
            steps.append({})
        last[keys[index]] = form, step
        steps[step].setdefault(form, []).append(index)
    return [group for groups in steps for group in sorted(map(sorted, groups.values())) if group]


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
