"""Finds and replaces a known value in a text, even if the value is escaped there."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from urllib.parse import unquote

from moldau.connect.transforms.removal.assignments import Span

Mask = tuple[int, int, str]  # a span and its replacement

_BACKSLASHED = re.compile(r"(?:\\u[0-9a-fA-F]{4})+|(?:\\x[0-9a-fA-F]{2})+|\\.|\"\"|\x1b\[[0-9;:]{0,32}[mK]", re.DOTALL)
_PERCENT_ENCODED = re.compile(r"(?:%[0-9a-fA-F]{2})+")
_FORM_ENCODED = re.compile(rf"{_PERCENT_ENCODED.pattern}|\+")
_CONTROLS = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "f": "\f", '"': '"', "'": "'", "\\": "\\", "/": "/", "]": "]"}
MOST_LEVELS = 3  # JSON in JSON in JSON
_ZEROS = re.compile(r"(?:\.0)?0*+")


class SearchedText:
    """Searches a text and its unescaped forms, and reports matches by their positions in the original text."""

    def __init__(self, text: str) -> None:
        """Prepare a text for searching, by also decoding its backslash escapes and percent-encoding."""
        self._forms = [TextForm(text)]
        for _ in range(MOST_LEVELS):
            if not self._decode(_BACKSLASHED):
                break
        self._url = self._forms[-1]
        if "%" in text:
            self._decode(_PERCENT_ENCODED)

    def __contains__(self, value: str) -> bool:
        return next(self.find(value), None) is not None

    def find(self, value: str, *, is_number: bool = False, within_words: bool = False) -> Iterator[Span]:
        """Yield the spans of `value`. A match within a longer word counts only with `within_words`.

        With `is_number`, leading zeros and trailing decimal zeros are included.
        """
        for form in (*self._forms, self._query) if " " in value and "+" in self._url.text else self._forms:
            text = form.text
            end = 0
            while (start := text.find(value, end)) >= 0:
                floor = end
                end = start + len(value)
                if is_number:
                    while start > floor and text[start - 1] == "0":
                        start -= 1
                    if ("." in value or text.startswith(".0", end)) and (zeros := _ZEROS.match(text, end)):
                        end = zeros.end()
                if within_words or not (_is_within_word(text, start) or _is_within_word(text, end)):
                    yield form.original(start, is_end=False), form.original(end, is_end=True)

    @cached_property
    def _query(self) -> TextForm:
        """A version of the text with each plus decoded to a space, as in a URL's query."""
        return self._url.decoded(_FORM_ENCODED)

    def _decode(self, escapes: re.Pattern[str]) -> bool:
        """Decode one more level of `escapes`, and add the result to the texts to search.

        Return False if the text has no such escapes.
        """
        encoded = self._forms[-1]
        if escapes.search(encoded.text) is None:
            return False
        self._forms.append(encoded.decoded(escapes))
        return True


class TextForm:
    """A text, which may be the decoded form of another."""

    def __init__(self, text: str, encoded: TextForm | None = None, changes: Sequence[tuple[Span, Span]] = ()) -> None:
        self.text = text
        self._encoded = encoded
        self._changes = changes  # for each escape, its span in this text and its span in the encoded text
        self._starts = [start for (start, _), _ in changes]

    def decoded(self, escapes: re.Pattern[str]) -> TextForm:
        """Return a new form with `escapes` decoded, which can map its positions back to this form."""
        changes: list[tuple[Span, Span]] = []
        shift = 0

        def decode(escape: re.Match[str]) -> str:
            nonlocal shift
            plain = _unescaped(escape[0])
            start = escape.start() - shift
            changes.append(((start, start + len(plain)), escape.span()))
            shift += len(escape[0]) - len(plain)
            return plain

        return TextForm(escapes.sub(decode, self.text), self, changes)

    def original(self, position: int, *, is_end: bool) -> int:
        """Convert a position in the decoded text to a position in the original text.

        A position inside an escape sequence maps to the start of the sequence, or with `is_end` to its end.
        """
        if self._encoded is None:
            return position
        if index := bisect_right(self._starts, position - is_end):
            (_, end), (encoded_start, encoded_end) = self._changes[index - 1]
            if position >= end:
                position = encoded_end + position - end
            elif is_end:
                position = encoded_end
            else:
                position = encoded_start
        return self._encoded.original(position, is_end=is_end)


def with_query_forms(texts: Iterable[str]) -> Iterator[str]:
    """Yield each text. If it has spaces, also yield it with `+` for each space, as in a URL's query."""
    for text in texts:
        yield text
        if " " in text:
            yield text.replace(" ", "+")


def replaced(text: str, masks: Iterable[Mask]) -> tuple[str, int]:
    """Replace the spans in a text, merging overlaps. Return the new text and the number of replacements."""
    parts: list[str] = []
    done = 0
    for start, end, replacement in sorted(masks, key=lambda mask: (mask[0], -mask[1])):
        if start >= done:
            parts += (text[done:start], replacement)
        done = max(done, end)
    result = "".join(parts) + text[done:]
    return (text, 0) if result == text else (result, len(parts) // 2)


def _is_within_word(text: str, position: int) -> bool:
    """Return whether `position` is between two letters or between two digits."""
    pair = text[position - 1 : position + 1] if position else ""
    # Chinese and Japanese have no spaces between words, so any position there counts as a word boundary.
    return len(pair) == 2 and (pair.isdigit() or (pair.isalpha() and max(pair) < "\u3000"))


def _unescaped(escape: str) -> str:
    if escape == "+":
        return " "
    if escape[0] == "%":
        return unquote(escape, errors="backslashreplace")
    if escape[0] == "#":
        return chr(int(escape[1:], 8))
    if escape[0] != "\\":
        return '"' if escape == '""' else ""
    if len(escape) == 2:
        return _CONTROLS.get(escape[1], escape)
    content = bytes.fromhex(escape.replace(escape[:2], ""))
    return content.decode("utf-16-be" if escape[1] == "u" else "utf-8", errors="backslashreplace")
