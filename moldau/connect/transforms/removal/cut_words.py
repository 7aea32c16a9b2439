"""Masks the words at the cuts of a line that Docker has split and that could not be joined.

Docker cuts anywhere, and a part may have to be stored before the next is sent. Half of an address matches no pattern,
so whatever touches a cut is masked.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

LAST_MARK = "partial_last"
# A word, and the groups of digits next to it, as in a card's number. It reads the same in a reversed text.
_EDGE = re.compile(r"[\w.%+@:'\\()-]{0,320}+(?: (?=\S{0,3}[0-9])[0-9A-Z()+-]{1,12}+(?!\w)){0,8}")


def without_cut_words(fields: dict[str, Any], line_field: str, mask: Callable[[str], str]) -> dict[str, Any]:
    """Return the fields of a part with a mask at each cut: in its line, and in the fields that have the same word."""
    line = fields.get(line_field)
    if type(line) is not str:
        return fields
    head = _head(line) if str(fields.get("partial_ordinal", 1)) != "1" else ""
    tail = _tail(line) if fields[LAST_MARK] in ("false", False) else ""
    changed = {}
    for name, text in fields.items():
        if type(text) is str and name != "severity" and not str(name).startswith("partial_"):
            start = len(head) if head and _head(text) == head else 0
            end = max(start, len(text) - len(tail)) if tail and _tail(text) == tail else len(text)
            if start or end < len(text):
                changed[name] = (text[:start] and mask(head)) + text[start:end] + (text[end:] and mask(tail))
    return fields | changed if changed else fields


def _head(text: str) -> str:
    return edge[0] if (edge := _EDGE.match(text)) else ""


def _tail(text: str) -> str:
    return _head(text[:-512:-1])[::-1]
