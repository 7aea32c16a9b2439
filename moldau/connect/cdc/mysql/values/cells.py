"""Decodes the cells of binlog row events.

A *reader* is a function that takes the bytes and an offset, and returns a value and the offset after it.

The decoders of mysql-replication are not used, because they change values. The year 0 becomes 1900, and negative times
with a fraction are wrong. An empty SET becomes NULL, BINARY loses its padding, and latin1 differs from the server's
latin1.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any

Reader = Callable[[bytes, int], tuple[Any, int]]

_DIGIT_BYTES = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)  # the number of bytes that store 0 to 9 decimal digits
_FIXED = {1: "b", 2: "h", 4: "i", 8: "q"}


def packed_integer(data: bytes, at: int) -> tuple[int, int]:
    """Read a length-encoded integer of MySQL's protocol, and return it with the offset after it."""
    first = data[at]
    if first < 251:
        return first, at + 1
    end = at + 1 + {252: 2, 253: 3, 254: 8}[first]
    return int.from_bytes(data[at + 1 : end], "little"), end


def fixed(code: str) -> Reader:
    """Return a reader for a little-endian number with this `struct` format code."""
    layout = struct.Struct(f"<{code}")
    unpack = layout.unpack_from
    size = layout.size
    return lambda data, at: (unpack(data, at)[0], at + size)


def integer(size: int, *, unsigned: bool) -> Reader:
    """Return a reader for a little-endian integer of `size` bytes."""
    if size in _FIXED:
        return fixed(_FIXED[size].upper() if unsigned else _FIXED[size])
    return lambda data, at: (int.from_bytes(data[at : at + size], "little", signed=not unsigned), at + size)


def bits(length: int) -> Reader:
    """Return a reader for a BIT column of `length` bits."""
    size = (length + 7) // 8
    return lambda data, at: (int.from_bytes(data[at : at + size]), at + size)


def year(data: bytes, at: int) -> tuple[int, int]:
    """Decode a YEAR cell, and return it with the offset after it."""
    return data[at] and 1900 + data[at], at + 1


def sized(prefix: int, convert: Callable[[bytes], Any]) -> Reader:
    """Return a reader for a value that follows its length. The length takes `prefix` bytes."""

    def read(data: bytes, at: int) -> tuple[Any, int]:
        start = at + prefix
        end = start + (data[at] if prefix == 1 else int.from_bytes(data[at:start], "little"))
        return convert(data[start:end]), end

    return read


def inflated(content: bytes) -> bytes:
    """Decompress a compressed column or event of MariaDB.

    The layout is a header byte, the length in up to 4 bytes, and zlib data with or without framing.
    """
    if not content or not content[0] & 0x80:
        return content[1:]
    return zlib.decompress(content[1 + (content[0] & 7) :], -15 if content[0] & 8 else 15)


def enum(size: int, members: Sequence[str]) -> Reader:
    """Return a reader that turns the stored number of an ENUM value into its member name."""
    names = ("", *members)
    return lambda data, at: (names[int.from_bytes(data[at : at + size], "little")], at + size)


def enum_set(size: int, members: Sequence[str]) -> Reader:
    """Return a reader that turns the bit mask of a SET into its comma-separated members."""

    def read(data: bytes, at: int) -> tuple[str, int]:
        mask = int.from_bytes(data[at : at + size], "little")
        return ",".join(name for bit, name in enumerate(members) if mask >> bit & 1), at + size

    return read


def decimal(precision: int, scale: int) -> Reader:
    """Return a reader for a DECIMAL in MySQL's binary format.

    The digits are stored in big-endian groups of nine. The first and the last group may be shorter. A negative number
    has all bits inverted.
    """
    whole = precision - scale
    digits = [count for count in (whole % 9, *[9] * (whole // 9 + scale // 9), scale % 9) if count]
    size = sum(_DIGIT_BYTES[count] for count in digits)
    groups = []
    shift = size * 8
    for count in digits:
        shift -= _DIGIT_BYTES[count] * 8
        groups.append((10**count, shift, (1 << _DIGIT_BYTES[count] * 8) - 1))
    sign_bit = 1 << size * 8 - 1

    def read(data: bytes, at: int) -> tuple[Decimal, int]:
        stored = int.from_bytes(data[at : at + size]) ^ sign_bit
        is_negative = stored & sign_bit
        if is_negative:
            stored = ~stored
        number = 0
        for factor, shift, mask in groups:
            number = number * factor + (stored >> shift & mask)
        return Decimal(f"{-number if is_negative else number}E-{scale}"), at + size

    return read


def date(data: bytes, at: int) -> tuple[Any, int]:
    """Decode a DATE cell into (year, month, day, 0), and return it with the offset after it."""
    stored = int.from_bytes(data[at : at + 3], "little")
    return (stored >> 9, stored >> 5 & 15, stored & 31, 0), at + 3


def clock_micros(packed: int) -> int:
    """Convert hours, minutes and seconds, packed in 10, 6 and 6 bits, to microseconds."""
    return ((packed >> 12) * 3600 + (packed >> 6 & 63) * 60 + (packed & 63)) * 1_000_000


def moment(packed: int, micros: int) -> tuple[int, int, int, int]:
    """Unpack a DATETIME into year, month, day and microseconds since midnight.

    `packed` has these bit fields, in order: year * 13 + month (17 bits), day (5), hour (5), minute (6) and second (6).
    """
    return (packed >> 22) // 13, (packed >> 22) % 13, packed >> 17 & 31, clock_micros(packed & 0x1FFFF) + micros


def _with_fraction(whole_bytes: int, digits: int, biased: bool, make: Callable[[int, int, int], Any]) -> Reader:
    """Return a reader for a big-endian time value whose last bytes hold the fraction of a second.

    `make` builds the result from the sign, the whole part and the microseconds.
    """
    fraction_bytes = (digits + 1) // 2
    size = whole_bytes + fraction_bytes
    shift = fraction_bytes * 8
    factor = 100 ** (3 - fraction_bytes)
    bias = 1 << size * 8 - 1 if biased else 0
    mask = (1 << shift) - 1

    def read(data: bytes, at: int) -> tuple[Any, int]:
        stored = int.from_bytes(data[at : at + size]) - bias
        amount = abs(stored)
        return make(-1 if stored < 0 else 1, amount >> shift, (amount & mask) * factor), at + size

    return read


def time(digits: int) -> Reader:
    """Return a reader that decodes a TIME with this many fractional digits into microseconds."""
    return _with_fraction(3, digits, True, lambda sign, whole, micros: sign * (clock_micros(whole) + micros))


def datetime(digits: int) -> Reader:
    """Return a reader for a DATETIME with this many fractional digits."""
    return _with_fraction(5, digits, True, lambda _, whole, micros: moment(whole, micros))


def timestamp(digits: int) -> Reader:
    """Return a reader that decodes a TIMESTAMP with this many fractional digits into microseconds since 1970."""
    return _with_fraction(4, digits, False, lambda _, whole, micros: whole * 1_000_000 + micros)


def rows(readers: Sequence[Reader], data: bytes) -> list[list[Any]]:
    """Decode the rows of a row event. Each row begins with a bitmap of its NULL columns."""
    images = []
    at = 0
    end = len(data)
    bitmap_bytes = (len(readers) + 7) // 8
    used = (1 << len(readers)) - 1
    while at < end:
        nulls = int.from_bytes(data[at : at + bitmap_bytes], "little") & used
        at += bitmap_bytes
        row: list[Any] = []
        for read in readers:
            if nulls & 1:
                row.append(None)
            else:
                value, at = read(data, at)
                row.append(value)
            nulls >>= 1
        images.append(row)
    if at != end:
        raise ValueError("the length of the rows does not match the length of the event")
    return images
