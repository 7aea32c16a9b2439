"""Limits the memory used to decompress and decode a request or an event."""

from __future__ import annotations

import re
import zlib

from moldau.connect.parsing.json_repair import JSON_STRING

DEPTH_MAX = 64
TOO_DEEP = f"values nested more than {DEPTH_MAX} levels deep are kept as text"
_JSON_STRINGS = re.compile(JSON_STRING, re.DOTALL)
# A size limit of N bytes allows N / 16 values. The number of values needs its own limit, because even a tiny value
# takes up to 100 bytes of memory when decoded.
_BYTES_PER_VALUE = 16
_FEWEST_VALUES = 10_000
_GZIP = 32 + zlib.MAX_WBITS  # Accepts both the gzip format and the zlib format, which HTTP calls deflate.
# Input is decompressed in small slices, because zlib copies all remaining input after each gzip member.
_SLICE = 1 << 12


class Malformed(ValueError):
    """Raised for an invalid request, which would fail again if it were resent."""


class TooLarge(Malformed):
    """Raised for a request or an event that exceeds a size limit. It may be accepted in smaller parts."""


class ValueBudget:
    """Limits the number of values that are decoded at once, to bound their memory.

    The limit is derived from `most_bytes`. `setting` names the corresponding setting in error messages.
    """

    def __init__(self, most_bytes: int, setting: str = "queue.max.bytes") -> None:
        self._left = self._most = max(_FEWEST_VALUES, most_bytes // _BYTES_PER_VALUE)
        self._setting = setting

    def renew(self) -> None:
        self._left = self._most

    def spend(self, values: int) -> None:
        """Count decoded values against the limit that bounds their memory. Raise TooLarge above the limit."""
        self._left -= values
        if self._left < 0:
            raise TooLarge(f"the data has more than {self._most} values; send less at once, or raise {self._setting}")

    def covers_json(self, text: bytes) -> bool:
        """Return whether a JSON text certainly fits the budget, using a quick upper bound for its values."""
        return len(text) <= self._left or _separators(text) <= self._left

    def spend_on_json(self, text: bytes) -> None:
        """Deduct the values in a JSON text from the budget. Raise TooLarge if there are too many.

        This is slower but more exact than `covers_json`, because it ignores commas and brackets within strings.
        """
        self.spend(_separators(_JSON_STRINGS.sub(b"", text)))


def _separators(text: bytes) -> int:
    """Count commas and opening brackets, as an upper bound for the number of values in a JSON text."""
    return text.count(b",") + text.count(b"[") + text.count(b"{")


def too_large(most: int) -> TooLarge:
    return TooLarge(f"the request is larger than request.max.bytes={most}")


def event_too_large(most: int) -> TooLarge:
    return TooLarge(f"the event is larger than queue.max.bytes={most}")


def gunzip(data: bytes | memoryview, most: int) -> bytearray:
    """Decompress gzip or zlib data. Raise Malformed if it is invalid, or TooLarge above the byte limit `most`."""
    output = bytearray()
    member = zlib.decompressobj(_GZIP)
    is_inside = False
    try:
        for at in range(0, len(data), _SLICE):
            rest = data[at : at + _SLICE]
            while rest:
                output += member.decompress(rest, most + 1 - len(output))
                if len(output) > most:
                    raise TooLarge(f"the data decompresses to more than request.max.bytes={most}")
                rest = member.unused_data
                is_inside = not member.eof
                if member.eof:
                    member = zlib.decompressobj(_GZIP)
    except zlib.error as error:
        raise Malformed(f"the data is not valid gzip: {error}") from None
    if is_inside:
        raise Malformed("the gzip data is incomplete")
    return output
