"""Splits and decodes the MessagePack streams of Fluentd, Fluent Bit and Docker.

msgspec is not used, because it cannot find the end of a value in a stream, and rejects strings that are not UTF-8. Log
lines often have invalid UTF-8, and Fluentd sends binary data (packed entries and salts) as strings.
"""

from __future__ import annotations

import math
import struct
from typing import Any, NamedTuple

from moldau.connect.json_numbers import non_finite_text
from moldau.connect.listeners.limits import DEPTH_MAX, Malformed, TooLarge, ValueBudget, event_too_large, too_large

_CONSTANT, _NUMBER, _BYTES, _EXTENSION, _ARRAY, _MAP, _INVALID = range(7)
_SHORT_BYTES = 64


class Extension(NamedTuple):
    """A MessagePack extension value, such as Fluent's event time."""

    code: int
    data: bytes


def _formats() -> list[tuple[int, Any, struct.Struct | None]]:
    """Build the table that maps a MessagePack value's first byte to (kind, value or size, number format).

    The number format is set if the value or size follows in the next bytes.
    """
    table: dict[int, tuple[int, Any, struct.Struct | None]] = {0xC1: (_INVALID, 0, None)}
    table |= {byte: (_CONSTANT, value, None) for byte, value in ((0xC0, None), (0xC2, False), (0xC3, True))}
    table |= {value & 0xFF: (_CONSTANT, value, None) for value in range(-32, 128)}
    for kind, first, count in ((_MAP, 0x80, 16), (_ARRAY, 0x90, 16), (_BYTES, 0xA0, 32)):
        table |= {first + size: (kind, size, None) for size in range(count)}
    table |= {0xD4 + power: (_EXTENSION, 1 << power, None) for power in range(5)}
    for kind, first, codes in (
        (_BYTES, 0xC4, "BHI"),
        (_EXTENSION, 0xC7, "BHI"),
        (_NUMBER, 0xCA, "fdBHIQbhiq"),
        (_BYTES, 0xD9, "BHI"),
        (_ARRAY, 0xDC, "HI"),
        (_MAP, 0xDE, "HI"),
    ):
        table |= {first + index: (kind, 0, struct.Struct(f">{code}")) for index, code in enumerate(codes)}
    return [table[byte] for byte in range(256)]


_FORMATS = _formats()


class StreamSplitter:
    """Splits a byte stream into MessagePack values. The argument `most` limits the bytes of each value.

    It remembers its progress, so a value that arrives in pieces is not scanned again.
    """

    def __init__(self, most: int) -> None:
        self.buffer = bytearray()
        self.reset(most)

    def reset(self, most: int) -> None:
        """Reset the scan for the next value. The argument `most` is that value's size limit in bytes."""
        self._most = most
        self._at = 0  # The scan position. It is beyond the buffer's end while a string is incomplete.
        self._missing = 1  # how many more values are needed to complete the top-level value

    @property
    def may_have_value(self) -> bool:
        """Whether enough bytes have arrived that the next value could be complete."""
        return bool(self.buffer) and len(self.buffer) >= self._at + self._missing

    def next_value(self) -> bytearray | None:
        """Remove and return the first encoded value in `buffer`, or return None if it is incomplete.

        Raise Malformed if the value is invalid or too large.
        """
        data = self.buffer
        at, missing = _skip(data, self._at, len(data), self._missing)
        if at + missing > self._most:
            raise too_large(self._most)
        if missing or at > len(data):
            self._at = at
            self._missing = missing
            return None
        if 2 * at > len(data):  # Split the buffer so that only the smaller part is copied.
            value = data
            self.buffer = data[at:]
            del value[at:]
        else:
            value = data[:at]
            del data[:at]
        self.reset(self._most)
        return value


def _skip(data: bytes | bytearray, at: int, end: int, missing: int) -> tuple[int, int]:
    """Skip `missing` MessagePack values from offset `at`, stopping early if the data ends at `end`.

    Return the new offset and the number of values still to skip. The offset is beyond `end` if a string is incomplete.
    """
    while missing and at < end:
        kind, size, number = _FORMATS[data[at]]
        if number is not None:
            if at + number.size >= end:
                break
            (size,) = number.unpack_from(data, at + 1)
            at += number.size
        at = at + 1
        missing = missing - 1
        if kind in (_BYTES, _EXTENSION):
            at += size + (kind == _EXTENSION)
        elif kind in (_ARRAY, _MAP):
            missing += size * (1 + (kind == _MAP))
        elif kind == _INVALID:
            raise Malformed("the data is not valid MessagePack")
    return at, missing


class Reader:
    """Decodes consecutive MessagePack values, each within the byte limit `most`. Invalid data raises Malformed.

    These are returned as strings: binary values, NaN, infinities, all map keys, and any value that is nested too
    deeply.
    """

    def __init__(self, data: bytes | bytearray, most: int, start: int = 0, end: int | None = None) -> None:
        self.was_too_deep = False  # whether the last value exceeded the nesting limit
        # Convert small inputs, because slicing bytes is faster than slicing a bytearray.
        self._data = bytes(data) if len(data) <= most else data
        self._most = most
        self._at = self._start = start
        self._end = self._stop = len(data) if end is None else end
        self._budget = ValueBudget(most)
        self._undecoded: dict[str, bytes] = {}

    @property
    def has_more(self) -> bool:
        return self._at < self._end

    @property
    def is_at_array(self) -> bool:
        return self.has_more and _FORMATS[self._data[self._at]][0] == _ARRAY

    @property
    def is_at_bytes(self) -> bool:
        return self.has_more and _FORMATS[self._data[self._at]][0] == _BYTES

    def array_size(self) -> int:
        """Read an array's header and return the number of its elements."""
        kind, size = self._head()
        if kind != _ARRAY:
            raise Malformed("a value has the wrong type: the Forward protocol expects an array")
        return int(size)

    def within_bytes(self) -> Reader:
        """Skip a string or a binary value, and return a reader of its content."""
        kind, size = self._head()
        if kind != _BYTES:
            raise Malformed("a value has the wrong type: the Forward protocol expects a string")
        start = self._at
        self._at = self._at + size
        if self._at > self._end:
            raise _incomplete()
        return Reader(self._data, self._most, start, self._at)

    def raw(self) -> bytes:
        """Read a string or binary value, and return its undecoded bytes."""
        return bytes(self.within_bytes().rest())

    def short_bytes(self) -> bytes:
        """Return the first bytes of the next string or binary value, without consuming it."""
        start = self._at
        content = self.within_bytes().rest()
        self._at = start
        return bytes(content[:_SHORT_BYTES])

    def rest(self) -> memoryview:
        return memoryview(self._data)[self._at : self._end]

    def rest_as_text(self) -> str:
        """Consume the remaining data and return it as text, starting at the value that was read last.

        Oversized data is truncated to the size limit plus one byte, so that a later size check still rejects it.
        """
        self._at = self._end
        return self._text(self._start, min(self._end, self._start + self._most + 1))

    def undecoded(self, text: str) -> bytes:
        """Return the original bytes of a string in the last decoded value, even if they were not valid UTF-8."""
        return self._undecoded.get(text) or text.encode()

    def next_value(self, bare_size: int | None = None) -> Any:
        """Decode the next value. With `bare_size`, decode that many values and return them as a list.

        If the value exceeds a limit, skip it and raise TooLarge, so that reading can continue.
        """
        self._start, self._stop, self.was_too_deep = self._at, min(self._end, self._at + self._most), False
        self._budget.renew()
        self._undecoded.clear()
        try:
            return self._value(0) if bare_size is None else [self._value(1) for _ in range(bare_size)]
        except TooLarge:
            self._skip_from(self._start, bare_size or 1)
            raise
        finally:
            self._stop = self._end

    def _value(self, depth: int) -> Any:
        """Decode one MessagePack value at the given nesting depth."""
        # `_head` and `_take` are inlined here for speed.
        start = self._at
        if start >= self._end:
            raise _incomplete()
        kind, size, number = _FORMATS[self._data[start]]
        at = self._at = start + 1
        if kind == _CONSTANT:
            return size
        if number is not None:
            (size,) = number.unpack(self._take(number.size))
            at = self._at
        if kind == _BYTES:
            self._at = end = at + size
            if end > self._stop:
                self._take(0)  # raises Malformed or TooLarge
            try:
                return self._data[at:end].decode()
            except UnicodeDecodeError:
                text = self._text(at, end)
                self._undecoded[text] = bytes(self._data[at:end])
                return text
        if kind == _NUMBER:
            return non_finite_text(size) if type(size) is float and not math.isfinite(size) else size
        if kind == _EXTENSION:
            return Extension(self._take(1)[0], bytes(self._take(size)))
        if kind == _INVALID:
            raise Malformed("the data is not valid MessagePack")
        if depth > DEPTH_MAX:
            self._skip_from(start, 1)
            self._take(0)
            self.was_too_deep = True
            return self._text(start, self._at)
        self._budget.spend(size)
        if kind == _ARRAY:
            return [self._value(depth + 1) for _ in range(size)]
        return self._map(size, depth + 1)

    def _map(self, size: int, depth: int) -> dict[str, Any]:
        """Decode a map with `size` entries into a dict with string keys.

        If a string key is repeated, the last value wins. Other keys are converted to strings. They get a suffix if the
        name is taken, so both 1 and "1" are kept.
        """
        fields: dict[str, Any] = {}
        others = []
        value_at = self._value
        for _ in range(size):
            start = self._at
            key = value_at(depth)
            if type(key) is str:
                fields[key] = value_at(depth)
                continue
            # Convert a key that is not a string to a field name. If the name has backslashes, use the key's raw bytes
            # instead. Keys can be nested maps, and `str` would double the backslashes at every level of nesting.
            name = str(key)
            name = self._text(start, self._at) if "\\" in name else name
            others.append((name, self._value(depth)))
        for wanted, value in others:
            name = wanted
            while name in fields:
                name += f"_{len(fields)}" if name.endswith("_") else "_"
            fields[name] = value
        return fields

    def _skip_from(self, start: int, count: int) -> None:
        """Move past `count` values that begin at offset `start`. Raise Malformed if they are incomplete."""
        self._at, missing = _skip(self._data, start, self._end, count)
        if missing or self._at > self._end:
            raise _incomplete()

    def _text(self, start: int, end: int) -> str:
        return self._data[start:end].decode(errors="backslashreplace")

    def _head(self) -> tuple[int, Any]:
        """Read the next value's header, and return its kind with its size or scalar value."""
        if self._at >= self._end:
            raise _incomplete()
        kind, size, number = _FORMATS[self._data[self._at]]
        self._at += 1
        return kind, size if number is None else number.unpack(self._take(number.size))[0]

    def _take(self, size: int) -> bytes | bytearray:
        """Consume and return `size` bytes. Raise Malformed if they pass the end of the data or the size limit."""
        start = self._at
        self._at = self._at + size
        if self._at > self._stop:
            raise _incomplete() if self._at > self._end else event_too_large(self._most)
        return self._data[start : self._at]


def _incomplete() -> Malformed:
    return Malformed("the data ends within a MessagePack value")
