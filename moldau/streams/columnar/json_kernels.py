"""Numba kernels that extract fields of flat JSON objects as columns (the `streams-fast` extra).

They accept only one-line objects with unescaped strings, plain numbers and literals. For anything else the caller
decodes whole values. Whatever they accept, msgspec must accept too.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.jit import kernel

# JSON types, of fields and of values.
TEXT, INTEGER, FRACTION, LITERAL, NULL = 1, 2, 3, 4, 5

_MAX_DIGITS = 18  # more could overflow 64 bits
_QUOTE, _BACKSLASH, _SPACE, _COMMA, _COLON = 34, 92, 32, 44, 58
_OPEN, _CLOSE, _LINE, _MINUS, _POINT, _ZERO, _NINE = 123, 125, 10, 45, 46, 48, 57
_TRUE = np.frombuffer(b"true", np.uint8)
_FALSE = np.frombuffer(b"false", np.uint8)
_NULL = np.frombuffer(b"null", np.uint8)


@kernel
def _text_end(data: Any, at: int) -> int:
    """The end of the string that starts at `at`; -1 if it has an escape or a control character."""
    while data[at] != _QUOTE:
        if data[at] < _SPACE or data[at] == _BACKSLASH:
            return -1
        at += 1
    return at


@kernel
def _after(data: Any, at: int, word: Any) -> int:
    """The position after `word`; -1 if the data does not match it."""
    for octet in word:
        if data[at] != octet:
            return -1
        at += 1
    return at


@kernel
def _number(data: Any, at: int) -> Any:
    """(kind, value, next position) of a number without exponent; the position is -1 where there is none."""
    negative = data[at] == _MINUS
    at += negative
    begin, value = at, np.int64(0)
    while _ZERO <= data[at] <= _NINE:
        if at - begin == _MAX_DIGITS:
            return INTEGER, 0, -1
        value = value * 10 + np.int64(data[at] - _ZERO)
        at += 1
    if at == begin or (data[begin] == _ZERO and at - begin > 1):
        return INTEGER, 0, -1
    if data[at] != _POINT:
        return INTEGER, -value if negative else value, at
    at += 1
    begin = at
    while _ZERO <= data[at] <= _NINE:
        at += 1
    return FRACTION, 0, at if 0 < at - begin <= _MAX_DIGITS else -1


@kernel
def project(
    data: Any,  # the objects, each followed by a line feed
    names: Any,  # all field names, concatenated
    name_ends: Any,
    kinds: Any,
    places: Any,  # per field: its integer or string column, or -1 to only validate it
    integers: Any,  # [column, record]
    begins: Any,  # string positions in the data: [column, record]
    ends: Any,
) -> bool:
    """Fill the columns. Returns False if a record may be invalid. Every field must occur exactly once."""
    fields = len(kinds)
    at, count = 0, integers.shape[1]
    for record in range(count):
        # Every scan stops at a line feed, so nothing past the end of the data is read.
        if data[at] != _OPEN:
            return False
        at += 1
        seen, next_field = 0, 0
        while True:
            if data[at] != _QUOTE:
                return False
            begin = at + 1
            end = _text_end(data, begin)
            if end < 0:
                return False
            field = -1
            for step in range(fields):
                tried = (next_field + step) % fields
                first = name_ends[tried - 1] if tried else 0
                if name_ends[tried] - first == end - begin:
                    same = True
                    for index in range(end - begin):
                        if names[first + index] != data[begin + index]:
                            same = False
                            break
                    if same:
                        field = tried
                        next_field = tried + 1
                        break
            at = end + 1
            if data[at] != _COLON:
                return False
            at += 1
            if data[at] == _SPACE:
                at += 1
            kind, number, begin = NULL, 0, at + 1
            if data[at] == _QUOTE:
                kind = TEXT
                end = _text_end(data, begin)
                at = end + 1 if end >= 0 else -1
            elif data[at] == _TRUE[0]:
                kind, at = LITERAL, _after(data, at, _TRUE)
            elif data[at] == _FALSE[0]:
                kind, at = LITERAL, _after(data, at, _FALSE)
            elif data[at] == _NULL[0]:
                at = _after(data, at, _NULL)
            else:
                kind, number, at = _number(data, at)
            if at < 0:
                return False
            if field >= 0:
                if seen >> field & 1 or not (kind == kinds[field] or (kind == INTEGER and kinds[field] == FRACTION)):
                    return False
                seen |= 1 << field
                column = places[field]
                if column >= 0:
                    if kind == INTEGER:
                        integers[column, record] = number
                    else:
                        begins[column, record] = begin
                        ends[column, record] = end
            if data[at] == _CLOSE:
                at += 1
                break
            if data[at] != _COMMA:
                return False
            at += 1
            if data[at] == _SPACE:
                at += 1
        if seen != (1 << fields) - 1 or data[at] != _LINE:
            return False
        at += 1
    return at == len(data)


@kernel
def gather(data: Any, begins: Any, ends: Any, texts: Any, text_ends: Any) -> None:
    """Copy the strings of a column into one contiguous buffer."""
    to = 0
    for record in range(len(begins)):
        for at in range(begins[record], ends[record]):
            texts[to] = data[at]
            to += 1
        text_ends[record + 1] = to
