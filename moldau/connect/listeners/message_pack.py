"""MessagePack as Fluent's senders write it.

msgspec cannot find the end of a value in a stream, and rejects strings that are not UTF-8. Log lines often are not,
and Fluentd sends packed entries and salts as strings.
"""

from __future__ import annotations

import math
import struct
from typing import Any, NamedTuple

from moldau.connect.json_numbers import non_finite_text
from moldau.connect.listeners.limits import DEPTH_MAX, Malformed, ValueBudget, too_deep, too_large

_CONSTANT, _NUMBER, _BYTES, _EXTENSION, _ARRAY, _MAP, _INVALID = range(7)
_PROTOCOL_DEPTH = 3  # the arrays around a record


class Extension(NamedTuple):
    """A value of an application's type."""

    code: int
    data: bytes


def _formats() -> list[tuple[int, Any, struct.Struct | None]]:
    """By first byte: the kind, and its value or size, or else the format of the number that follows."""
    found: dict[int, tuple[int, Any, struct.Struct | None]] = {0xC1: (_INVALID, 0, None)}
    found |= {byte: (_CONSTANT, value, None) for byte, value in ((0xC0, None), (0xC2, False), (0xC3, True))}
    found |= {value & 0xFF: (_CONSTANT, value, None) for value in range(-32, 128)}
    for kind, first, count in ((_MAP, 0x80, 16), (_ARRAY, 0x90, 16), (_BYTES, 0xA0, 32)):
        found |= {first + size: (kind, size, None) for size in range(count)}
    found |= {0xD4 + power: (_EXTENSION, 1 << power, None) for power in range(5)}
    for kind, first, codes in (
        *((_BYTES, 0xC4, "BHI"), (_EXTENSION, 0xC7, "BHI"), (_NUMBER, 0xCA, "fdBHIQbhiq")),
        *((_BYTES, 0xD9, "BHI"), (_ARRAY, 0xDC, "HI"), (_MAP, 0xDE, "HI")),
    ):
        found |= {first + index: (kind, 0, struct.Struct(f">{code}")) for index, code in enumerate(codes)}
    return [found[byte] for byte in range(256)]


_FORMATS = _formats()


class StreamSplitter:
    """Cuts a stream into values of at most `most` bytes. Each byte is examined once, however the stream arrives."""

    def __init__(self, most: int) -> None:
        self.buffer = bytearray()
        self.reset(most)

    def reset(self, most: int) -> None:
        """Begin the next value, with this limit."""
        self._most = most
        self._at = 0  # may be after the buffer's end, within a string
        self._missing = 1  # values until the outermost is complete
        self._budget = ValueBudget(most)

    @property
    def may_have_value(self) -> bool:
        return bool(self.buffer) and len(self.buffer) >= self._at + self._missing

    def next_value(self) -> bytes | None:
        """Remove the first value from `buffer`; None if it is incomplete. Raises Malformed."""
        data, at, missing, seen = self.buffer, self._at, self._missing, 0
        while missing and at < len(data):
            kind, size, number = _FORMATS[data[at]]
            if number is not None:
                if at + number.size >= len(data):
                    break
                (size,) = number.unpack_from(data, at + 1)
                at += number.size
            at, missing, seen = at + 1, missing - 1, seen + 1
            if kind in (_BYTES, _EXTENSION):
                at += size + (kind == _EXTENSION)
            elif kind in (_ARRAY, _MAP):
                missing += size * (1 + (kind == _MAP))
            elif kind == _INVALID:
                raise Malformed("it is not valid MessagePack")
        if at + missing > self._most:
            raise too_large(self._most)
        self._budget.spend(seen)
        if missing or at > len(data):
            self._at, self._missing = at, missing
            return None
        value = bytes(data[:at])
        del data[:at]
        self.reset(self._most)
        return value


class Reader:
    """Reads consecutive values. Strings and binary values are both text, and NaN and the infinities too."""

    def __init__(self, data: bytes, budget: ValueBudget) -> None:
        self._data = data
        self._at = 0
        self._budget = budget

    @property
    def has_more(self) -> bool:
        return self._at < len(self._data)

    @property
    def is_at_array(self) -> bool:
        return self.has_more and _FORMATS[self._data[self._at]][0] == _ARRAY

    @property
    def is_at_bytes(self) -> bool:
        return self.has_more and _FORMATS[self._data[self._at]][0] == _BYTES

    def array_size(self) -> int:
        """Enter an array. Like the other methods, it raises Malformed."""
        kind, size = self._head()
        if kind != _ARRAY:
            raise Malformed("it has another value where the Forward protocol has an array")
        return int(size)

    def raw(self) -> bytes:
        """A string or a binary value, as it is."""
        kind, size = self._head()
        if kind != _BYTES:
            raise Malformed("it has another value where the Forward protocol has a string")
        return self._take(size)

    def value(self, depth: int = 0) -> Any:
        kind, size = self._head()
        if kind == _BYTES:
            return self._take(size).decode(errors="backslashreplace")
        if kind in (_CONSTANT, _NUMBER):
            return non_finite_text(size) if type(size) is float and not math.isfinite(size) else size
        if kind == _EXTENSION:
            return Extension(self._take(1)[0], self._take(size))
        if kind == _INVALID:
            raise Malformed("it is not valid MessagePack")
        if depth >= DEPTH_MAX + _PROTOCOL_DEPTH:
            raise too_deep()
        self._budget.spend(size)
        if kind == _ARRAY:
            return [self.value(depth + 1) for _ in range(size)]
        return {str(self.value(depth + 1)): self.value(depth + 1) for _ in range(size)}

    def _head(self) -> tuple[int, Any]:
        if self._at >= len(self._data):
            raise Malformed("it ends within a MessagePack value")
        kind, size, number = _FORMATS[self._data[self._at]]
        self._at += 1
        return kind, size if number is None else number.unpack(self._take(number.size))[0]

    def _take(self, size: int) -> bytes:
        start, self._at = self._at, self._at + size
        if self._at > len(self._data):
            raise Malformed("it ends within a MessagePack value")
        return self._data[start : self._at]
