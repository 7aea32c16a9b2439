"""Decodes arrays whose items mostly recur from one request to the next, such as the partitions of a Fetch.

Items are looked up by their bytes, so Python code runs only for a new item. The struct must be frozen, and its untagged
fields must have fixed sizes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cache, lru_cache
from typing import Any

CACHED_MAX = 8192  # items for each layout
# Shorter arrays are decoded faster without the cache, and longer ones would evict their own items.
ITEMS_MIN = 8
ITEMS_MAX = CACHED_MAX // 2


class InternedStructs(dict[bytes, Any]):
    """Caches the decoded structs of one layout by their bytes. `fields` has each field's name and struct format."""

    def __init__(self, cls: type[Any], fields: tuple[tuple[str, str], ...], flexible: bool) -> None:
        super().__init__()
        self._cls = cls
        self._flexible = flexible
        self._names = [name for name, _ in fields]
        self._is_positional = tuple(self._names) == cls.__struct_fields__[: len(fields)]
        self._layout = struct.Struct(">" + "".join(code for _, code in fields) + ("x" if flexible else ""))

    def __missing__(self, encoded: bytes) -> Any:
        if len(self) >= CACHED_MAX:
            self.clear()
        values = self._layout.unpack(encoded)
        item = self._cls(*values) if self._is_positional else self._cls(**dict(zip(self._names, values, strict=True)))
        self[encoded] = item
        return item

    def read(self, buffer: bytes, start: int, count: int) -> list[Any]:
        """Decode `count` items. Return an empty list if the buffer ends early or an item has tagged fields."""
        size = self._layout.size
        end = start + count * size
        if end > len(buffer) or (self._flexible and buffer[start + size - 1 : end : size].strip(b"\0")):
            return []
        return list(map(self.__getitem__, _splitter(size, count).unpack_from(buffer, start)))


@lru_cache(maxsize=32)
def _splitter(size: int, count: int) -> struct.Struct:
    """Return the struct that splits an array into the bytes of its items."""
    return struct.Struct(f"{size}s" * count)


# Versions with the same layout share their items.
interned_structs: Callable[..., InternedStructs] = cache(InternedStructs)
