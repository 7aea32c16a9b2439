"""The iteration order of a Java HashMap, which Kafka's responses expose wherever they list such a map.

It depends on the keys' hashes and their number. Keys in the same bucket keep their insertion order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

T = TypeVar("T")

_32_BITS = 0xFFFFFFFF


def java_order(keys: Iterable[T], hash_of: Callable[[T], int], size: int = 2) -> list[T]:
    """Sort `keys` as a HashMap iterates them. `size` is its initial capacity."""
    found = list(keys)
    while len(found) > size * 3 // 4:  # load factor 0.75
        size *= 2

    def place(key: T) -> int:
        hashed = hash_of(key)
        return (hashed ^ hashed >> 16) & (size - 1)

    return sorted(found, key=place)


def string_hash(text: str | None) -> int:
    """String.hashCode, as an unsigned number; 0 for null."""
    hashed = 0
    if text is not None:
        for unit in memoryview(text.encode("utf-16-le", "surrogatepass")).cast("H"):
            hashed = 31 * hashed + unit & _32_BITS
    return hashed


def map_hash(entries: Mapping[str, str | None]) -> int:
    """Map.hashCode of strings, as an unsigned number."""
    return sum(string_hash(key) ^ string_hash(value) for key, value in entries.items()) & _32_BITS
