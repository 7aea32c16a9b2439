"""The assertion errors of scenarios."""

from __future__ import annotations

from collections.abc import Sequence
from difflib import SequenceMatcher
from typing import Any

__tracebackhide__ = True  # pytest shows the test's line instead


def require_equal(what: str, expected: Sequence[Any], actual: Sequence[Any], story: str) -> None:
    """Raises AssertionError with one line for each item. Equal tuples of different classes differ too."""
    if [(type(each), each) for each in expected] == [(type(each), each) for each in actual]:
        return
    wanted, found = list(map(repr, expected)), list(map(repr, actual))
    lines = []
    for change, start, end, found_start, found_end in SequenceMatcher(None, wanted, found, False).get_opcodes():
        lines += [("  " if change == "equal" else "- ") + line for line in wanted[start:end]]
        lines += ["+ " + line for line in found[found_start:found_end] if change != "equal"]
    if wanted == found:
        lines.append("They print alike, but are not equal: compare their classes and their __eq__.")
    raise AssertionError("\n".join([f"unexpected {what} (- expected, + actual):", *lines, story]))


def listed(label: str, items: Sequence[Any]) -> str:
    return f"{label}: {', '.join(map(repr, items)) or 'nothing'}"
