"""Varints, and the slow-path helpers of the generated codecs.

Unsigned varints encode the lengths and tags of messages; zig-zag varints encode the numbers inside records. Readers
take a buffer and a position and return the value and the next position. They raise CorruptData for an overlong varint,
and IndexError past the end of the buffer, which the codecs translate.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import cast

from moldau.core.base.errors import CorruptData

Buffer = bytes | bytearray | memoryview

MAX_ARRAY = 1_000_000
# The limit on the total number of array items in one request. It bounds the decoded size to about 25 MB. It also bounds
# the processing time, which is 3 to 5 microseconds for an item such as a topic name.
MAX_ITEMS = 150_000
MAX_TAGS = 10_000
MAX_STRING = 32_767

_VARINT_BYTES = 5
_VARLONG_BYTES = 10
_SIGN = 1 << 31
_TWO_BYTES_BELOW = 1 << 14
_pack_two_bytes = struct.Struct("BB").pack

# All one-byte varints.
BYTES = tuple(bytes((n,)) for n in range(128))


def uvarint(value: int) -> bytes:
    """Encode a non-negative number as an unsigned varint."""
    if value < 128:
        return BYTES[value]
    if value < _TWO_BYTES_BELOW:
        return _pack_two_bytes(value & 127 | 128, value >> 7)
    out = bytearray()
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    out.append(value)
    return bytes(out)


class TextCache(dict[str, bytes]):
    """Caches length-prefixed encodings of short strings, since topic and host names repeat."""

    MOST = 4096
    LONGEST = 64

    def __init__(self, *, compact: bool, errors: str = "strict") -> None:
        """Create a cache of strings that are encoded for the Kafka protocol, with their length prefix."""
        super().__init__()
        self.compact = compact
        self.errors = errors

    def __missing__(self, text: str) -> bytes:
        """Encode a string with its length prefix, and cache it if it is short.

        Raise ValueError if it is longer than Kafka allows, and AttributeError if it is not a string.
        """
        octets = text.encode("utf-8", self.errors)
        if len(octets) > MAX_STRING:
            raise ValueError(f"a string of {len(octets)} bytes is too long")
        length = uvarint(len(octets) + 1) if self.compact else len(octets).to_bytes(2, "big")
        encoded = length + octets
        if len(octets) <= self.LONGEST:
            if len(self) >= self.MOST:
                self.clear()
            self[text] = encoded
        return encoded


def zigzag(value: int) -> bytes:
    """Encode a signed number of up to 64 bits as a zig-zag varint."""
    if 0 <= value < 64:  # fast path, which covers most lengths and counts in a record
        return BYTES[value << 1]
    return uvarint(value << 1 if value >= 0 else (-value << 1) - 1)


def read_uvarint(buffer: Buffer, position: int) -> tuple[int, int]:
    """Read an unsigned 32-bit varint, and return it with the next position. Higher bits are dropped."""
    first = buffer[position]
    if first < 128:
        return first, position + 1
    return uvarint_tail(buffer, position + 1, first)


def uvarint_tail(buffer: Buffer, position: int, first: int) -> tuple[int, int]:
    """Finish reading an unsigned varint, and return it with the next position.

    `first` is its first byte, which is already read and must be above 127.
    """
    value = first & 127
    for shift in range(7, 7 * _VARINT_BYTES, 7):
        byte = buffer[position]
        position += 1
        value |= (byte & 127) << shift
        if byte < 128:
            return value & 0xFFFFFFFF, position
    raise CorruptData("a varint is longer than five bytes")


def length_tail(buffer: Buffer, position: int, first: int) -> tuple[int, int]:
    """Finish reading a compact length prefix.

    A length that would overflow Java's signed int is returned as 0, which means null.
    """
    value, position = uvarint_tail(buffer, position, first)
    return (value, position) if value < _SIGN else (0, position)


def array_tail(buffer: Buffer, position: int, first: int) -> tuple[int, int]:
    """Finish reading a compact array's length prefix. Raise CorruptData if the array has too many items."""
    value, position = length_tail(buffer, position, first)
    if value > MAX_ARRAY + 1:
        raise CorruptData(f"an array of {value - 1} items is too long")
    return value, position


def long_text(buffer: Buffer, position: int, first: int) -> tuple[str | None, int]:
    """Read a compact string of any length, and return it with the next position.

    `first` is the byte at `position`, where the length prefix starts.
    """
    octets, position = _text_octets(buffer, position, first)
    return (None if octets is None else str(octets, "utf-8")), position


def lenient_text(buffer: Buffer, position: int, first: int) -> tuple[str | None, int]:
    """Read a compact string, replacing invalid UTF-8 by U+FFFD. Return it with the next position."""
    octets, position = _text_octets(buffer, position, first)
    return (None if octets is None else str(octets, "utf-8", "replace")), position


def _text_octets(buffer: Buffer, position: int, first: int) -> tuple[Buffer | None, int]:
    """Return the undecoded bytes of a compact string, or None for null, and the next position."""
    length, position = length_tail(buffer, position + 1, first) if first > 127 else (first, position + 1)
    if length == 0:
        return None, position
    if length > MAX_STRING + 1:
        raise CorruptData(f"a string of {length - 1} bytes is too long")
    stop = position + length - 1
    return buffer[position:stop], stop


def read_zigzag(buffer: Buffer, position: int, max_bytes: int = _VARINT_BYTES) -> tuple[int, int]:
    """Read a zig-zag varint of at most `max_bytes`, and return it with the next position."""
    value = buffer[position]
    # Handle the common varints of one or two bytes directly, which is three times faster than the loop.
    if value < 128:
        return (value >> 1) ^ -(value & 1), position + 1
    if (byte := buffer[position + 1]) < 128:
        value += (byte << 7) - 128
        return (value >> 1) ^ -(value & 1), position + 2
    value = 0
    for shift in range(0, 7 * max_bytes, 7):
        byte = buffer[position]
        position += 1
        value |= (byte & 127) << shift
        if byte < 128:
            return (value >> 1) ^ -(value & 1), position
    raise CorruptData(f"a varint is longer than {max_bytes} bytes")


def read_zigzag64(buffer: Buffer, position: int) -> tuple[int, int]:
    """Read a zig-zag varint of at most 64 bits, and return it with the next position."""
    return read_zigzag(buffer, position, _VARLONG_BYTES)


def skip_tags(buffer: Buffer, position: int, first: int, end: int) -> int:
    """Skip a section of tagged fields and return its end. `first` is its first byte, which is already read."""
    count = first
    if count > 127:
        count, position = uvarint_tail(buffer, position, first)
    if count > MAX_TAGS:
        raise CorruptData(f"{count} tagged fields are too many")
    for _ in range(count):
        _, position = read_uvarint(buffer, position)
        size, position = read_uvarint(buffer, position)
        position += size
        if position > end:
            raise CorruptData("a tagged field extends past the end of the message")
    return position


# Arrays of numbers below this length use one precompiled struct per length.
SHORT_LIMIT = 64


def number_readers(code: str) -> tuple[Callable[[Buffer, int], tuple[int, ...]], ...]:
    """Return a table whose entry `n` unpacks `n` big-endian numbers of the struct format `code`."""
    return tuple(struct.Struct(f">{n}{code}").unpack_from for n in range(SHORT_LIMIT))


def text_readers() -> tuple[Callable[[Buffer, int], tuple[bytes]], ...]:
    """Return a table whose entry `n` unpacks `n` raw bytes."""
    return cast("tuple[Callable[[Buffer, int], tuple[bytes]], ...]", number_readers("s"))


def compact_text_readers() -> tuple[Callable[[Buffer, int], tuple[bytes]], ...]:
    """Return a table of functions that unpack a short compact string, indexed by the string's length byte."""
    layouts = (struct.Struct(f">x{max(0, n - 1)}s") for n in range(SHORT_LIMIT))
    return cast("tuple[Callable[[Buffer, int], tuple[bytes]], ...]", tuple(layout.unpack_from for layout in layouts))


def number_writers(code: str) -> tuple[Callable[..., bytes], ...]:
    """Return a table whose entry `n` packs `n` big-endian numbers of the struct format `code`."""
    return tuple(struct.Struct(f">{n}{code}").pack for n in range(SHORT_LIMIT))
