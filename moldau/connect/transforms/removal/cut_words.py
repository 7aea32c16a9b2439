"""Masks the words at the ends of a partial log line.

Docker splits long lines at any character, and one piece may have to be stored before the next arrives. Half of an email
address matches no pattern, and would leak. So the word next to each split is always masked, together with any groups of
digits there. Values that were parsed from the masked text are masked too. A piece is recognized by its field
`partial_last`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from typing import Any

from moldau.connect.parsing.parsed_line import LAST_MARK
from moldau.connect.transforms.removal.copies import unused_name

# Matches a word and adjacent groups of digits, as in a card number. The pattern also works on reversed text.
_EDGE = re.compile(r"[\w.%+@:'\\()-]{0,320}+(?: (?=\S{0,3}[0-9])[0-9A-Z()+-]{1,12}+(?!\w)){0,8}")


def without_cut_words(fields: dict[str, Any], line_field: str, mask: Callable[[str], str]) -> dict[str, Any]:
    """Mask the words at the cut ends of a partial line, both in the line and in the fields parsed from it."""
    line = fields.get(line_field)
    if type(line) is not str:
        return fields
    head = _head(line) if str(fields.get("partial_ordinal", 1)) != "1" else ""
    tail = _tail(line) if fields[LAST_MARK] in ("false", False) else ""

    def is_cut(text: str) -> bool:
        return any(_has_token(word, text) for word in (head, tail) if text and text in word)

    def masked_text(text: str) -> str:
        first = _head(text) if head else ""
        last = _tail(text) if tail else ""
        start = len(first) if head.startswith(first) and is_cut(first) else 0
        end = max(start, len(text) - len(last)) if tail.endswith(last) and is_cut(last) else len(text)
        if not start and end == len(text):
            return mask(text) if is_cut(text) else text
        return (text[:start] and mask(first)) + text[start:end] + (text[end:] and mask(last))

    def masked(value: Any) -> Any:
        if type(value) is str:
            return masked_text(value)
        if type(value) in (int, float) and is_cut(str(value)):
            mask(str(value))
            return type(value)(0)
        if type(value) is list:
            return list(map(masked, value))
        if type(value) is not dict:
            return value
        clean: dict[Any, Any] = {}
        for name, content in value.items():
            is_own = name in ("timestamp", "severity") or str(name).startswith("partial_")
            is_cut_name = name == head != line_field and not is_own and line.startswith(f"{head}=")
            clean[unused_name(mask(head), Counter(iter(value))) if is_cut_name else name] = (
                content if is_own else masked(content)
            )
        return clean

    result: dict[str, Any] = masked(fields)
    return fields if result == fields else result


def _has_token(word: str, text: str) -> bool:
    """Return whether `text` occurs in `word` with no letter or digit directly before or after it."""
    return re.search(rf"(?<![^\W_]){re.escape(text)}(?![^\W_])", word) is not None


def _head(text: str) -> str:
    """Return the first word of a text, with any groups of digits that follow it."""
    return edge[0] if (edge := _EDGE.match(text)) else ""


def _tail(text: str) -> str:
    """Return the last word of a text, with any groups of digits that precede it."""
    return _head(text[:-512:-1])[::-1]
