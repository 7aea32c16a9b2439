"""Compares values in test scenarios, and formats the assertion errors."""

from __future__ import annotations

from collections.abc import Sequence
from difflib import SequenceMatcher
from typing import Any

__tracebackhide__ = True  # Hide this module's frames in pytest's tracebacks.


def require_equal(what: str, expected: Sequence[Any], actual: Sequence[Any], story: str) -> None:
    """Raise AssertionError with a diff if two sequences differ in their items' values or classes."""
    if [(type(item), item) for item in expected] == [(type(item), item) for item in actual]:
        return
    wanted = list(map(repr, expected))
    got = list(map(repr, actual))
    lines = []
    for change, start, end, got_start, got_end in SequenceMatcher(None, wanted, got, False).get_opcodes():
        lines += [("  " if change == "equal" else "- ") + line for line in wanted[start:end]]
        lines += ["+ " + line for line in got[got_start:got_end] if change != "equal"]
    if wanted == got:
        lines.append("They print alike, but are not equal: compare their classes and their __eq__.")
    raise AssertionError("\n".join([f"unexpected {what} (- expected, + actual):", *lines, story]))


def listed(label: str, items: Sequence[Any]) -> str:
    return f"{label}: {', '.join(map(repr, items)) or 'nothing'}"
