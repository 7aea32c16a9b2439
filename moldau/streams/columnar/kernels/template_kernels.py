"""Numba kernels that match JSON records against a template, and rewrite their values. See `json_templates`.

A line feed must follow each record. A function that writes returns the next position in `out`, or -1 if it gives up.
"""

from __future__ import annotations

from string import ascii_lowercase, ascii_uppercase, digits
from typing import Any

import numpy as np

from moldau.serialization.changes.cell_rules import BOOL, DAY_US, DECIMAL, FLOAT, INSTANT, INT, NULL, TEXT, TIME, UUID
from moldau.serialization.changes.placeholder import PLACEHOLDER, Placeholder
from moldau.streams.columnar.kernels.jit import (
    BLOCK,
    byte_at,
    bytes_between,
    copy_bytes,
    different_bytes,
    lowest_bit,
    prefetch,
    rarely,
    scanner,
    special_bytes,
    word_at,
)
from moldau.streams.columnar.kernels.json_kernels import INTEGER, instant_at, number_at, plain_end, value_end
from moldau.streams.columnar.kernels.span_kernels import UUID_BYTES, is_uuid

_QUOTE, _COMMA, _MINUS, _POINT, _ZERO, _NINE, _PADDING, _N, _T, _F, _Z = b'",-.09=ntfZ'
_DIGITS_MAX = 18
_AHEAD_BYTES = 4096
_POWERS = 10 ** np.arange(_DIGITS_MAX + 1)
_BASE64 = np.array([f"{ascii_uppercase}{ascii_lowercase}{digits}+/".find(chr(octet)) for octet in range(256)])
_FACTORS_MAX = ((1 << 63) - 1) // _POWERS  # the largest number that each power can multiply without an overflow
_TEN = np.int64(10)  # Numba would compile a function again for each plain constant that it gets.
_HUNDRED = np.int64(100)
_PAIRS = np.frombuffer(b"".join(b"%02d" % number for number in range(100)), np.uint8)
_TIME = np.frombuffer(b'"0000-00-00T00:00:00.000000', np.uint8)
_DATE_END = _TIME.tobytes().index(b"T")
_SECONDS_END = _TIME.tobytes().index(b".")
# The first eight bytes of each text that stands for an omitted value.
_OMITTED = tuple(int.from_bytes(text.encode()[:8], "little") for text in Placeholder(PLACEHOLDER).forms[str])


@scanner
def _are_equal(data: Any, at: int, other: int, size: int) -> bool:
    """Return whether the `size` bytes at two positions are equal."""
    while size > 0 and max(at, other) + BLOCK <= len(data):
        if different_bytes(data, at, other) & (1 << min(size, BLOCK)) - 1:
            return False
        at = at + BLOCK
        other = other + BLOCK
        size = size - BLOCK
    while size > 0 and byte_at(data, at + size - 1) == byte_at(data, other + size - 1):
        size -= 1
    return size <= 0


@scanner
def _cell_end(data: Any, at: int) -> Any:
    """Return the position after the JSON value at `at`, or -1. Short strings and integers need only one block."""
    if at + BLOCK + 1 < len(data):
        first = byte_at(data, at)
        if first == _QUOTE:
            end = at + 1 + lowest_bit(np.int64(special_bytes(data, at + 1)) | 1 << BLOCK)
            if byte_at(data, end) == _QUOTE:
                return end + 1
        elif _ZERO < first <= _NINE:
            size = lowest_bit(~bytes_between(data, at, _ZERO, _NINE))
            if byte_at(data, at + size) == _COMMA and size <= _DIGITS_MAX + (first < _NINE):
                return at + size
    return value_end(data, at)


@scanner
def split(data: Any, begins: Any, sizes: Any, text_begins: Any, text_sizes: Any, bounds: Any, matches: Any) -> None:
    """Match each record against a template, and set its flag in `matches` if it fits.

    The template is a list of constant texts, which are also stored in `data`. In a matching record, these texts
    alternate with valid JSON values. `bounds[record, index]` receives the position of each text.
    """
    for record in range(len(begins)):
        at = begins[record]
        end = begins[record] + sizes[record]
        for index in range(len(text_sizes)):
            bounds[record, index], size = at, text_sizes[index]
            prefetch(data, at + _AHEAD_BYTES)
            if not (0 <= at <= end - size and _are_equal(data, at, text_begins[index], size)):
                break
            if index == len(text_sizes) - 1:
                matches[record] = at + size == end
            else:
                at = _cell_end(data, at + size)


@scanner
def integers(data: Any, begins: Any, numbers: Any) -> None:
    """Parse the JSON values at `begins` into `numbers`. Null gives 0, and any other non-integer gives -1."""
    for record in range(len(begins)):
        prefetch(data, begins[min(record + 16, len(begins) - 1)] + 8)
        kind, number, end = number_at(data, begins[record])
        numbers[record] = number if kind == INTEGER and end >= 0 else (byte_at(data, begins[record]) == _N) - 1


@scanner
def _decimal(data: Any, at: int, end: int) -> Any:
    """Parse a number such as -1.50. Return its unscaled value and its scale. The scale is -1 for other notations."""
    is_negative = byte_at(data, at) == _MINUS
    number = 0
    scale = 0
    for index in range(at + is_negative, end):
        if _ZERO <= byte_at(data, index) <= _NINE and number < _POWERS[_DIGITS_MAX - 1]:
            number = number * 10 + byte_at(data, index) - _ZERO
        elif byte_at(data, index) == _POINT and not scale and index < end - 1:
            scale = end - 1 - index
        else:
            return 0, -1
    return -number if is_negative else number, -1 if is_negative and not number else scale


@scanner
def _base64(data: Any, at: int, end: int, scale: int) -> Any:
    """Parse the Base64 of a signed integer of 1 to 7 bytes. Return it with `scale`, or with -1 for any other text."""
    padding = (byte_at(data, end - 1) == _PADDING) * (1 + (byte_at(data, end - 2) == _PADDING))
    bits = 6 * (end - at - padding)
    number = 0
    for index in range(at, end - padding):
        number = number << 6 | _BASE64[byte_at(data, index)]
    if (end - at) % 4 or not 0 < bits <= 60 or number < 0:
        return 0, -1
    return number << 64 - bits >> 64 - bits + 2 * padding, scale


@scanner
def _put_bytes(data: Any, at: int, size: int, out: Any, to: int) -> int:
    """Write `size` bytes of `data`. This may overwrite the bytes after them, because a whole block needs no call."""
    if size <= BLOCK and at + BLOCK <= len(data) and to + BLOCK <= len(out):
        copy_bytes(data, at, out, to, BLOCK)
    else:
        copy_bytes(data, at, out, to, size)
    return to + size


@scanner
def _divided(number: Any, divisor: Any) -> Any:
    """Return the quotient and the remainder of a number that is not negative, without the corrections for signs."""
    quotient = np.int64(np.uint64(number) // np.uint64(divisor))
    return quotient, number - quotient * divisor


@scanner
def _put_decimal(out: Any, to: int, number: int, scale: int, wanted: int, high: int) -> int:
    """Write a decimal as a string with the scale `wanted`. Give up if its unscaled value would exceed `high`."""
    if not 0 <= scale <= wanted <= _DIGITS_MAX or abs(number) > _FACTORS_MAX[wanted - scale]:
        return -1
    unscaled = abs(number) * _POWERS[wanted - scale]
    if unscaled > high:
        return -1
    if wanted > 6 and unscaled < _POWERS[wanted - 6]:  # Python writes such a small decimal with an exponent.
        return -1
    width = wanted + 1
    while width <= _DIGITS_MAX and unscaled >= _POWERS[width]:
        width += 1
    end = to + 1 + (number < 0) + width + (wanted > 0)
    # The digits overwrite the sign and the point if the number has none.
    out[to + 1] = _MINUS
    out[end - wanted - 1] = _POINT
    for index in range(width):
        unscaled, digit = _divided(unscaled, _TEN)
        out[np.uint64(end - 1 - index - (0 < wanted <= index))] = _ZERO + digit
    out[to] = out[end] = _QUOTE
    return end + 1


@scanner
def _put_time(out: Any, to: int, micros: int, is_date: bool) -> int:
    """Write microseconds since 1970 as a string with a date, or with a timestamp in UTC."""
    # Count from March of the year 0, so that a leap day is the last day of its year and century.
    days, clock = _divided(micros + 719_468 * DAY_US, np.int64(DAY_US))
    century, quarters = _divided(4 * days + 3, np.int64(146_097))
    year, quarters = _divided(quarters | 3, np.int64(1461))
    month, fifths = _divided(5 * (quarters >> 2) + 2, np.int64(153))  # From March on, five months have 153 days.
    carry, month = _divided(month + 2, np.int64(12))
    century, year = _divided(100 * century + year + carry, _HUNDRED)
    copy_bytes(_TIME, 0, out, to, len(_TIME))
    copy_bytes(_PAIRS, 2 * century, out, to + 1, 2)
    copy_bytes(_PAIRS, 2 * year, out, to + 3, 2)
    copy_bytes(_PAIRS, 2 * (month + 1), out, to + 6, 2)
    copy_bytes(_PAIRS, 2 * (fifths // 5 + 1), out, to + 9, 2)
    if is_date:
        out[to + _DATE_END] = _QUOTE
        return to + _DATE_END + 1
    seconds, fraction = _divided(clock, np.int64(10**6))
    end = to + (len(_TIME) if fraction else _SECONDS_END)
    for index in range(3):
        seconds, pair = _divided(seconds, np.int64(60))
        copy_bytes(_PAIRS, 2 * pair, out, to + _SECONDS_END - 2 - 3 * index, 2)
        fraction, pair = _divided(fraction, _HUNDRED)
        copy_bytes(_PAIRS, 2 * pair, out, to + len(_TIME) - 2 - 2 * index, 2)
    out[end] = _Z
    out[end + 1] = _QUOTE
    return end + 2


@scanner
def _put_cell(data: Any, at: int, end: int, rule: Any, out: Any, to: int) -> int:
    """Write the JSON value `data[at:end]` as a `CellRule` says."""
    accepts = rule.accepts
    first = byte_at(data, at)
    kind = 0
    if first in (_N, _T, _F):
        kind = NULL if first == _N else BOOL
    elif accepts & DECIMAL:
        is_text = first == _QUOTE
        if is_text and rule.base64_scale >= 0:
            number, scale = _base64(data, at + 1, end - 1, rule.base64_scale)
        else:
            number, scale = _decimal(data, at + is_text, end - is_text)
            # Reject a string without a decimal point, because it might be Base64. The scale -1 marks it as rejected.
            scale -= is_text and not scale
        return _put_decimal(out, to, number, scale, scale if rule.scale < 0 else rule.scale, rule.high)
    elif first != _QUOTE:
        notation, number, stop = number_at(data, at)
        if notation != INTEGER:
            number, scale = _decimal(data, at, end)
            is_shortest = 0 < scale <= _DIGITS_MAX and abs(number) >= _POWERS[max(scale - 5, 0)] and number % 10 != 0
            kind = FLOAT if (scale == 1 or is_shortest) and abs(number) <= rule.high else 0
        elif stop == end and rule.low <= number <= rule.high:
            if accepts & TIME:
                return _put_time(out, to, number * rule.unit_us, rule.unit_us == DAY_US)
            kind = INT
    elif accepts & INSTANT:
        is_valid, number = instant_at(data, at + 1, end - 1, 0)
        return _put_time(out, to, number, rule.unit_us == DAY_US) if is_valid else -1
    elif accepts & TEXT:
        is_omitted = end - at > 8 and np.int64(word_at(data, at + 1)) in _OMITTED
        kind = TEXT if plain_end(data, at + 1) == end - 1 and not is_omitted else 0
    elif end - at == UUID_BYTES + 2 and is_uuid(data, at + 1):
        kind = UUID
    return _put_bytes(data, at, end - at, out, to) if accepts & kind else -1


@scanner
def write(data: Any, bounds: Any, steps: Any, texts: Any, out: Any, ends: Any, gaps: Any) -> int:
    """Write a JSON row for each record, and store the rows' boundaries in `ends`.

    Each item of `steps` writes a constant text and then a value. A value that cannot be converted is left out, and
    (record, step, output position) is added to `gaps`. Return the number of values that were left out.
    """
    count = to = ends[0]
    for record in range(len(bounds)):
        text: Any = np.int64(0)
        later = np.uint64(min(record + 4, len(bounds) - 1))
        for index in range(len(steps)):
            step = steps[index]
            skip = step.skip
            to = _put_bytes(texts, text, step.text_size, out, to)
            text += step.text_size
            cell = step.cell
            if cell < 0:
                continue
            prefetch(data, bounds[later, cell + 1])
            end = _put_cell(data, bounds[record, cell] + skip, bounds[record, cell + 1], step, out, to)
            if rarely(end < 0):
                gaps[count, 0] = record
                gaps[count, 1] = index
                gaps[count, 2] = to
                count += 1
            else:
                to = end
        ends[record + 1] = to
    return count  # type: ignore[no-any-return]
