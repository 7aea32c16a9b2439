"""Line-by-line diffs for the schema page."""

from __future__ import annotations

import difflib
import json
from typing import NamedTuple

LINES_MAX = 5000  # diffing takes quadratic time
CONTEXT = 3


class DiffLine(NamedTuple):
    """`kind` is added, removed, place (a gap between hunks), or empty for an unchanged line."""

    kind: str
    text: str


def differences(before: str, after: str) -> list[DiffLine]:
    """The changed lines with their context; empty if the texts are equal."""
    old, new = before.splitlines()[:LINES_MAX], after.splitlines()[:LINES_MAX]
    found = []
    for line in list(difflib.unified_diff(old, new, n=CONTEXT, lineterm=""))[2:]:
        kind = {"+": "added", "-": "removed", "@": "place"}.get(line[:1], "")
        found.append(DiffLine(kind, "⋯" if kind == "place" else line))
    return found[1:] if found and found[0].kind == "place" else found


def pretty(text: str) -> str:
    """Indent JSON; return other text unchanged."""
    try:
        return json.dumps(json.loads(text), indent=2, ensure_ascii=False)
    except (ValueError, RecursionError):
        return text
