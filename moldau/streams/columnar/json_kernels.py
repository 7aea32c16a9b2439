"""Numba kernels that extract top-level fields of JSON objects as columns (the `streams-fast` extra).

They accept one-line objects in the usual notations. For anything else the caller decodes whole values. Whatever they
accept, msgspec must accept too, with the same result. Every scan stops at a line feed, which ends the data.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numba.cpython.unsafe.numbers import trailing_zeros

from moldau.streams.columnar.jit import kernel, word_at

# JSON types, of fields and of values.
TEXT, INTEGER, FRACTION, LITERAL, NULL, NESTED, ANYTHING = 1, 2, 3, 4, 5, 6, 7

_MAX_DIGITS = 19
_MAX_TENTH = ((1 << 63) - 10) // 10  # one more digit could overflow a larger number
_MAX_DEPTH = 60  # the open brackets are bits of one integer
_CLOSE_ARRAY, _PLUS, _LOWER_E, _LOWER_U, _UPPER_T, _UPPER_Z = 93, 43, 101, 117, 84, 90
_CASE = 32
_MONTH_DAYS = np.array([0, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31])
_ESCAPED = np.zeros(256, np.uint8)  # what a backslash and one character stand for
_ESCAPED[list(b'"\\/bfnrt')] = list(b'"\\/\b\f\n\r\t')
_QUOTE, _BACKSLASH, _SPACE, _COMMA, _COLON = 34, 92, 32, 44, 58
_OPEN, _CLOSE, _LINE, _MINUS, _POINT, _ZERO, _NINE = 123, 125, 10, 45, 46, 48, 57
_ONES, _HIGH_BITS, _QUOTES, _BACKSLASHES = (
    np.uint64(0x0101_0101_0101_0101 * octet) for octet in (1, 0x80, _QUOTE, _BACKSLASH)
)
_TRUE = np.frombuffer(b"true", np.uint8)
_FALSE = np.frombuffer(b"false", np.uint8)
_NULL = np.frombuffer(b"null", np.uint8)


@kernel
def _hex(data: Any, at: int) -> int:
    """The number of the escape `uXXXX` at `at`, or -1."""
    if data[at] != _LOWER_U:
        return -1
    number = 0
    for index in range(at + 1, at + 5):
        octet = np.int64(data[index])
        if _ZERO <= octet <= _NINE:
            number = number * 16 + octet - _ZERO  # type: ignore[assignment]
        elif 97 <= octet | _CASE <= 102:
            number = number * 16 + (octet | _CASE) - 87  # type: ignore[assignment]
        else:
            return -1
    return number


@kernel
def _escape(data: Any, at: int) -> Any:
    """(code point, next position) of the escape whose backslash is at `at`; the position is -1 if it is invalid."""
    if _ESCAPED[data[at + 1]]:
        return np.int64(_ESCAPED[data[at + 1]]), at + 2
    code = _hex(data, at + 1)
    if not 0xD800 <= code <= 0xDFFF:
        return code, at + 6 if code >= 0 else -1
    low = _hex(data, at + 7) if code < 0xDC00 and data[at + 6] == _BACKSLASH else -1
    return 0x10000 + ((code - 0xD800) << 10) + low - 0xDC00, at + 12 if 0xDC00 <= low <= 0xDFFF else -1


@kernel
def _plain_end(data: Any, at: int) -> int:
    """The position of the next quote, backslash or control character."""
    while at + 8 <= len(data):
        word = word_at(data, at)
        # A subtraction sets the high bit of each byte that is too small. A borrow can only mark later bytes too.
        small = (word - _ONES * np.uint64(_SPACE)) | ((word ^ _QUOTES) - _ONES) | ((word ^ _BACKSLASHES) - _ONES)
        found = small & ~word & _HIGH_BITS
        if found:
            return at + (np.int64(trailing_zeros(found)) >> 3)  # type: ignore[return-value, call-arg]
        at += 8
    while data[at] != _QUOTE and data[at] >= _SPACE and data[at] != _BACKSLASH:
        at += 1
    return at


@kernel
def _text_end(data: Any, at: int) -> int:
    """The end of the string that continues at `at`; -1 if it is invalid."""
    while at >= 0:
        at = _plain_end(data, at)
        if data[at] != _BACKSLASH:
            return at if data[at] == _QUOTE else -1
        _, at = _escape(data, at)
    return -1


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
    """(kind, value, next position) of a number; the position is -1 where there is none, or it may be out of range."""
    negative = data[at] == _MINUS
    at += negative
    begin, value = at, np.int64(0)
    while _ZERO <= data[at] <= _NINE:
        if value > _MAX_TENTH:
            return INTEGER, 0, -1
        value = value * 10 + np.int64(data[at] - _ZERO)
        at += 1
    if at == begin or (data[begin] == _ZERO and at - begin > 1):
        return INTEGER, 0, -1
    if data[at] != _POINT and data[at] | _CASE != _LOWER_E:
        return INTEGER, -value if negative else value, -1 if negative and value == 0 else at  # -0 may be -0.0
    if data[at] == _POINT:
        at = begin = at + 1
        while _ZERO <= data[at] <= _NINE:
            at += 1
        if not 0 < at - begin <= 2 * _MAX_DIGITS:
            return FRACTION, 0, -1
    if data[at] | _CASE == _LOWER_E:
        at = begin = at + (2 if data[at + 1] == _MINUS or data[at + 1] == _PLUS else 1)
        while _ZERO <= data[at] <= _NINE:
            at += 1
        if not 0 < at - begin <= 2:
            return FRACTION, 0, -1
    return FRACTION, 0, at


@kernel
def _literal(data: Any, at: int) -> Any:
    """As `_number`, for true, false and null."""
    if data[at] == _TRUE[0]:
        return LITERAL, 1, _after(data, at, _TRUE)
    if data[at] == _FALSE[0]:
        return LITERAL, 0, _after(data, at, _FALSE)
    return NULL, 0, _after(data, at, _NULL)


@kernel
def _nested_end(data: Any, at: int) -> int:
    """The position after the object or array at `at`; -1 if it may be invalid."""
    objects, depth = 0, 0
    while True:
        if depth and objects & 1:
            at = _text_end(data, at + 1) if data[at] == _QUOTE else -1
            if at < 0 or data[at + 1] != _COLON:
                return -1
            at += 3 if data[at + 2] == _SPACE else 2
        octet = data[at]
        if octet | _CASE == _OPEN:  # either bracket
            if data[at + 1] != octet + 2:  # not its closing bracket
                objects, depth, at = objects << 1 | int(octet == _OPEN), depth + 1, at + 1
                if depth > _MAX_DEPTH:
                    return -1
                continue
            at += 2
        elif octet == _QUOTE:
            at = _text_end(data, at + 1)
            at += at >= 0
        else:
            _, _, at = _number(data, at) if octet <= _NINE else _literal(data, at)
        if at < 0:
            return -1
        while depth and data[at] == (_CLOSE if objects & 1 else _CLOSE_ARRAY):
            objects, depth, at = objects >> 1, depth - 1, at + 1
        if not depth:
            return at
        if data[at] != _COMMA:
            return -1
        at += 2 if data[at + 1] == _SPACE else 1


@kernel
def _digits(data: Any, at: int, count: int) -> int:
    """The number that has `count` digits, or -1."""
    number = 0
    for index in range(at, at + count):
        if not _ZERO <= data[index] <= _NINE:
            return -1
        number = number * 10 + np.int64(data[index]) - _ZERO  # type: ignore[assignment]
    return number


@kernel
def _instant(data: Any, at: int, end: int) -> Any:
    """(is valid, microseconds since 1970) of RFC 3339 text with a time zone and up to six decimal places."""
    if end - at < 20 or data[at + 4] != _MINUS or data[at + 7] != _MINUS or data[at + 10] != _UPPER_T:
        return False, 0
    year, month, day = _digits(data, at, 4), _digits(data, at + 5, 2), _digits(data, at + 8, 2)
    hour, minute, second = _digits(data, at + 11, 2), _digits(data, at + 14, 2), _digits(data, at + 17, 2)
    if data[at + 13] != _COLON or data[at + 16] != _COLON or not (1 < year < 9999 and 1 <= month <= 12):
        return False, 0
    is_leap = year % 4 == 0 and (year % 100 != 0 or year % 400 == 0)
    if not (1 <= day <= _MONTH_DAYS[month] + (is_leap and month == 2)):
        return False, 0
    zone, offset = end - 1, 0
    if data[zone] != _UPPER_Z:
        zone = end - 6
        hours, minutes = _digits(data, zone + 1, 2), _digits(data, zone + 4, 2)
        if data[zone] not in (_PLUS, _MINUS) or data[zone + 3] != _COLON or not (0 <= hours < 24 and 0 <= minutes < 60):
            return False, 0
        offset = (hours * 60 + minutes) * (1 if data[zone] == _PLUS else -1)
    places = zone - at - 20
    micros = 0 if places == -1 else -1
    if 1 <= places <= 6 and data[at + 19] == _POINT:
        micros = _digits(data, at + 20, places) * 10 ** (6 - places)
    if micros < 0 or not (0 <= hour < 24 and 0 <= minute < 60 and 0 <= second < 60):
        return False, 0
    year -= month <= 2  # years start in March here, so that the leap day is their last
    days = year * 365 + year // 4 - year // 100 + year // 400 + (153 * ((month + 9) % 12) + 2) // 5 + day - 719_469
    return True, (((days * 24 + hour) * 60 + minute - offset) * 60 + second) * 1_000_000 + micros


@kernel
def instants(data: Any, numbers: Any, ends: Any, present: Any) -> bool:
    """Turn a column of strings into microseconds. It is separate, because few programs need to compile it."""
    for record in range(len(numbers)):
        if present[record]:
            is_valid, numbers[record] = _instant(data, numbers[record], ends[record])
            if not is_valid:
                return False
    return True


@kernel
def project(
    data: Any,  # the objects, each followed by a line feed
    names: Any,  # all field names, concatenated
    name_ends: Any,
    kinds: Any,
    places: Any,  # per field: its column, or -1 to only validate it
    required: int,  # a bit per field: it must occur
    nullable: int,
    numbers: Any,  # [column, record]: the value, or where the text of a string or a float begins
    ends: Any,  # where that text ends
    present: Any,  # given as all false
) -> bool:
    """Fill the columns. Returns False if a record may be invalid, or has a field twice."""
    fields = len(kinds)
    at, count = 0, numbers.shape[1]
    for record in range(count):
        if at == len(data) or data[at] != _OPEN:
            return False
        at += 1
        seen, tried = 0, 0
        while True:
            if data[at] != _QUOTE:
                return False
            begin = at + 1
            end = _plain_end(data, begin)
            if data[end] != _QUOTE or data[end + 1] != _COLON:
                return False
            field = -1
            for _ in range(fields):
                first, last = name_ends[tried], name_ends[tried + 1]
                same = last - first == end - begin
                for index in range(end - begin if same else 0):
                    if names[first + index] != data[begin + index]:
                        same = False
                        break
                field = tried if same else -1
                tried = tried + 1 if tried + 1 < fields else 0
                if same:
                    break
            at = end + (3 if data[end + 2] == _SPACE else 2)
            kind, number, begin = TEXT, at + 1, at
            if data[at] == _QUOTE:
                end = _plain_end(data, at + 1)
                if data[end] != _QUOTE:
                    end = _text_end(data, end)
                at = end + 1 if end >= 0 else -1
            elif data[at] <= _NINE:
                kind, number, at = _number(data, at)
            elif data[at] | _CASE == _OPEN:  # either bracket
                kind, at = NESTED, _nested_end(data, at)
            else:
                kind, number, at = _literal(data, at)
            if at < 0:
                return False
            if field >= 0:
                wanted = kinds[field]
                if seen >> field & 1:
                    return False
                seen |= 1 << field
                if wanted == FRACTION and INTEGER <= kind <= FRACTION:
                    number, end = begin, at
                elif wanted != kind and wanted < ANYTHING and not (kind == NULL and nullable >> field & 1):
                    return False
                column = places[field]
                if column >= 0 and kind != NULL:
                    numbers[column, record], ends[column, record], present[column, record] = number, end, True
            if data[at] == _CLOSE:
                at += 1
                break
            if data[at] != _COMMA:
                return False
            at += 2 if data[at + 1] == _SPACE else 1
        if seen & required != required or data[at] != _LINE:
            return False
        at += 1
    return at == len(data)


@kernel
def gather(data: Any, begins: Any, ends: Any, texts: Any, text_ends: Any) -> None:
    """Copy the strings of a column into one contiguous buffer, without their escapes."""
    to = 0
    for record in range(len(begins)):
        at, end = begins[record], ends[record]
        while at < end:
            if data[at] != _BACKSLASH:
                texts[to] = data[at]
                to, at = to + 1, at + 1
                continue
            code, at = _escape(data, at)
            following = int(code >= 0x80) + int(code >= 0x800) + int(code >= 0x10000)  # bytes, in UTF-8
            texts[to] = code >> 6 * following | (0xFF80 >> following & 0xFF if following else 0)
            for index in range(1, following + 1):
                texts[to + index] = 0x80 | code >> 6 * (following - index) & 0x3F
            to += following + 1
        text_ends[record + 1] = to
