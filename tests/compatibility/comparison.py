"""Compares a probe's output with its recording, and describes each difference in one line."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import zip_longest
from typing import Any

from tests.compatibility.exact_json import encode

ABSENT = object()


def differences(path: str, released: Any, today: Any, *, allows_additions: bool = False) -> Iterator[str]:
    """Yield `PATH: RELEASED -> TODAY` for each value that differs.

    Values are compared as JSON text, so 1, 1.0 and true all differ. The order of an object's members does not count.
    With `allows_additions`, an object may gain members. A list may never gain elements.
    """
    if isinstance(released, dict) and isinstance(today, dict):
        names = released if allows_additions else released | today
        pairs = {name: (released.get(name, ABSENT), today.get(name, ABSENT)) for name in names}
    elif isinstance(released, list) and isinstance(today, list):
        pairs = dict(enumerate(zip_longest(released, today, fillvalue=ABSENT)))
    else:
        if _shown(released) != _shown(today):
            yield f"{path}: {_shown(released)} -> {_shown(today)}"
        return
    for name, (before, after) in pairs.items():
        yield from differences(f"{path}/{name}", before, after, allows_additions=allows_additions)


def problems(actual: list[str], listed: list[str]) -> list[str]:
    """Return the differences that are not listed as corrections, and the corrections that do not occur."""
    unlisted = [line for line in actual if line not in listed]
    stale = [f"stale correction: {line}" for line in listed if line not in actual]
    return unlisted + stale


def _shown(value: Any) -> str:
    return "absent" if value is ABSENT else encode(value)
