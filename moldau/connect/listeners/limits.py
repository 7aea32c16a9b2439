"""The limits on what a request may expand to, and decompression within them."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from typing import Any

import msgspec

from moldau.connect.listeners.queue import ITEM_BYTES

DEPTH_MAX = 64
_BYTES_PER_VALUE = 16  # a decoded value takes up to 100 bytes of memory, however short it was
_FEWEST_VALUES = 10_000
_GZIP = 16 + zlib.MAX_WBITS
_SLICE = 1 << 12  # zlib copies the rest of its input after each member


class Malformed(ValueError):
    """A request that can never be accepted."""


class TooLarge(Malformed):
    """A request that can be accepted in smaller parts."""


class ValueBudget:
    """Bounds the values of a request, and so the time and memory that decoding takes."""

    def __init__(self, request_bytes: int) -> None:
        self._left = self._most = max(_FEWEST_VALUES, request_bytes // _BYTES_PER_VALUE)

    def spend(self, values: int) -> None:
        self._left -= values
        if self._left < 0:
            raise TooLarge(f"it has more than {self._most} values; send smaller requests, or raise request.max.bytes")

    def spend_on_json(self, text: bytes) -> None:
        """An upper bound that needs no parsing."""
        self.spend(text.count(b",") + text.count(b"[") + text.count(b"{"))


def too_large(most: int) -> TooLarge:
    return TooLarge(f"it is larger than request.max.bytes={most}")


def too_deep() -> Malformed:
    return Malformed(f"it is nested more than {DEPTH_MAX} levels deep")


def gunzip(data: bytes, most: int) -> bytes:
    """Decompress one or more gzip members. Raises Malformed."""
    found, member, is_inside = bytearray(), zlib.decompressobj(_GZIP), False
    try:
        for at in range(0, len(data), _SLICE):
            rest = data[at : at + _SLICE]
            while rest:
                found += member.decompress(rest, most + 1 - len(found))
                if len(found) > most:
                    raise TooLarge(f"it decompresses to more than request.max.bytes={most}")
                rest, is_inside = member.unused_data, not member.eof
                if member.eof:
                    member = zlib.decompressobj(_GZIP)
    except zlib.error as error:
        raise Malformed(f"it is not valid gzip: {error}") from None
    if is_inside:
        raise Malformed("its gzip data is incomplete")
    return bytes(found)


def as_items(values: Iterable[dict[str, Any]], most: int) -> list[bytes]:
    """Record values as JSON, for the queue. They can be far larger than their request. Raises TooLarge."""
    items, room = [], most
    for item in map(msgspec.json.encode, values):
        room -= len(item) + ITEM_BYTES
        if room < 0:
            raise TooLarge(f"its records are larger than queue.max.bytes={most}; send smaller requests")
        items.append(item)
    return items
