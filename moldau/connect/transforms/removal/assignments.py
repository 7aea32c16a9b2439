"""Finds the end of the value in text such as `name=value`, whether the value is quoted, bracketed or bare.

The text may be a piece of a line, so a quote or bracket that is never closed extends to the end. Searches are linear.
"""

from __future__ import annotations

import re

Span = tuple[int, int]

# A quote character: plain, escaped for nested JSON, or escaped as by nginx, .NET, URLs and HTML.
QUOTE = r"""(?:\\{0,15}+["'`]|\\{1,8}+(?:x2[27]|u002[27])|%2[27]|&quot;)"""
_OPENING_QUOTE = re.compile(rf"[bruEN]?({QUOTE})")  # allows a string prefix of Python or SQL
_IN_BRACKETS = re.compile(r'\\.|"(?:[^"\\]++|\\.)*("?)|[\[\]{}()]', re.DOTALL)
# An unquoted value ends at whitespace, at a URL's next parameter, or at a closing quote. Any other & or quote may be
# part of a password.
_BARE = re.compile(r"""(?:[^\s&"'\\]++|&(?![\w.\[\]%-]{1,64}+=)|\\*+["'](?![\s,;:)\]}>]|\Z)|\\++(?!["']))*""")
_BARE_IN_JSON = re.compile(r"[^\s,}\]]*+")
_LONGEST_KEPT = 512


def value_span(text: str, start: int, *, in_json: bool = False) -> Span:
    """Return the span of the value that begins at `start`: without its quotes, but with its brackets."""
    if opening := _OPENING_QUOTE.match(text, start):
        return opening.end(), _closing_quote(text, opening.end(), opening[1])
    end = start
    if text.startswith(("[", "{", "("), start):
        end = _after_brackets(text, start)[0]
        if text.startswith((",", "]", "}", ")", ";"), end):
            return start, end
    rest = (_BARE_IN_JSON if in_json else _BARE).match(text, end)
    return start, rest.end() if rest else end


def is_bare(text: str, start: int) -> bool:
    """Return whether the value at `start` has neither quotes nor brackets."""
    return not (text.startswith(("[", "{", "("), start) or _OPENING_QUOTE.match(text, start))


def abridged(value: str) -> str:
    """Shorten an unfinished value, keeping its open quotes and brackets so that its end can still be found."""
    if len(value) <= _LONGEST_KEPT:
        return value
    if value[0] in "[{(":
        return _after_brackets(value, 0)[1][:_LONGEST_KEPT]
    return value[:64].rstrip("\\") + value[-64:].lstrip("\\\"'")


def _closing_quote(text: str, start: int, quote: str) -> int:
    """Return the position of a value's closing quote, or the text's length if there is none.

    Escaped quotes are skipped.
    """
    mark = quote.lstrip("\\")
    own_escapes = len(quote) - len(mark)
    position = start
    while (position := text.find(mark, position)) >= 0:
        first = position
        while first > start and text[first - 1] == "\\":
            first -= 1
        escapes = position - first
        position += len(mark)
        # Each level of JSON doubles the backslashes and adds one.
        if escapes % (2 * own_escapes + 2) == own_escapes:
            if not text.startswith(quote, position):
                return position - len(quote)
            position += len(quote)  # SQL and CSV double a quote within a value
    return len(text)


def _after_brackets(text: str, start: int) -> tuple[int, str]:
    """Return the position after the bracketed value at `start`, and any brackets and quote left open there."""
    depth = 0
    for token in _IN_BRACKETS.finditer(text, start):
        if token[1] == "":
            return len(text), "[" * depth + '"'
        depth += (token[0] in "[{(") - (token[0] in "]})")
        if not depth:
            return token.end(), ""
    return len(text), "[" * depth
