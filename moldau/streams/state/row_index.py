"""Stores a multiset of encoded rows for each key, in pages.

    name + 0 + key                     the key's first page
    name + depth + key + hash bits     a page with the key's rows whose CRC-32 ends with these 3 * depth bits (u32)

A page is a msgpack map from each row to its count. A page that grows too large is split into eight pages of the next
depth, and is then stored as nil. So a key with few rows needs one entry, and a change rewrites only one small page even
if its key has millions of rows. No lookup needs a range scan.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from zlib import crc32

from msgspec.msgpack import Decoder, Encoder

from moldau.streams.state.keyed_store import KeyedStore

# A page is split if it exceeds both limits. Larger pages save memory, but each change writes its page to the changelog.
PAGE_BYTES, PAGE_ROWS = 512, 2
_CHANGES_MAX = 2048  # The decoded pages of this many changes fit into the CPU's cache.
_BITS, _DEPTH_MAX = 3, 10
_encode, _decode = Encoder().encode, Decoder().decode
_SPLIT = _encode(None)

Change = tuple[bytes, bytes, int]  # a key, a row, and the number of copies to add; a negative number removes copies
Applied = tuple[bytes, bytes, int, int]  # a change as it was applied, and the row's earlier count


class RowIndex:
    """Stores rows with their counts under a key. A count stays between 0 and `most`."""

    def __init__(self, store: KeyedStore, name: bytes, most: int = 1 << 62) -> None:
        self._store = store
        self._prefixes = [name + bytes([depth]) for depth in range(_DEPTH_MAX + 1)]
        self._most = most

    def has_rows(self, keys: Iterable[bytes]) -> list[bool]:
        return list(map(bool, self._store.get_many(keys, self._prefixes[0])))

    def rows(self, keys: Sequence[bytes]) -> Iterator[Iterable[tuple[bytes, int]]]:
        """Yield the rows of each key with their counts. The index must not change during the iteration."""
        for key, page in zip(keys, self._store.get_many(keys, self._prefixes[0]), strict=True):
            yield () if page is None else self._split_rows(key, 0, 0) if page == _SPLIT else _decode(page).items()

    def _split_rows(self, key: bytes, depth: int, bits: int) -> Iterator[tuple[bytes, int]]:
        """Yield the rows of the pages into which a page was split."""
        for longer, page in self._parts(key, depth, bits):
            yield from self._split_rows(key, depth + 1, longer) if page == _SPLIT else _decode(page).items()

    def _parts(self, key: bytes, depth: int, bits: int) -> list[tuple[int, bytes]]:
        """Return the hash bits and the content of each page into which a page was split."""
        suffixes = range(bits, 1 << _BITS * (depth + 1), 1 << _BITS * depth)
        pages = self._store.get_many([key + suffix.to_bytes(4) for suffix in suffixes], self._prefixes[depth + 1])
        return [(suffix, page) for suffix, page in zip(suffixes, pages, strict=True) if page]

    def apply(self, changes: Sequence[Change]) -> list[Applied]:
        """Add and remove rows. Return each change, reduced to what the limits of a count allow, in any order."""
        applied: list[Applied] = []
        for start in range(0, len(changes), _CHANGES_MAX):
            self._apply(changes[start : start + _CHANGES_MAX], 0, applied)
        return applied

    def _apply(self, changes: Sequence[Change], depth: int, applied: list[Applied]) -> list[bytes]:
        """Apply changes to the pages of one depth and to the pages below them. Return the names of the empty pages."""
        if not changes:
            return []
        mask, most = (1 << _BITS * depth) - 1, self._most
        if depth:
            names = [key + (crc32(row) & mask).to_bytes(4) for key, row, _ in changes]
        else:
            names = list(map(itemgetter(0), changes))
        distinct = dict.fromkeys(names)
        stored = self._store.get_many(distinct, self._prefixes[depth])
        pages = dict(zip(distinct, [_decode(page) if page else {} for page in stored], strict=True))
        changed, deeper = {}, []
        for name, (key, row, count) in zip(names, changes, strict=True):
            if (page := pages[name]) is None:
                deeper.append((key, row, count))
                continue
            before = page.get(row, 0)
            if (after := before + count) > 0:
                page[row] = after = after if after < most else most
            else:
                after = 0
                page.pop(row, None)
            if after != before:
                changed[name] = page
            applied.append((key, row, after - before, before))
        for key, bits in {
            (name[:-4], int.from_bytes(name[-4:]) & mask) for name in self._apply(deeper, depth + 1, applied)
        }:
            if not self._parts(key, depth, bits):
                changed[key + bits.to_bytes(4) if depth else key] = {}
        self._write(changed, depth)
        return [name for name, page in changed.items() if not page] if depth else []

    def _write(self, pages: dict[bytes, dict[bytes, int]], depth: int) -> None:
        """Store pages by name. Delete the empty ones, and split those that are too large."""
        stored: list[bytes | None] = []
        moved: list[Change] = []
        for name, page in pages.items():
            if len(data := _encode(page)) > PAGE_BYTES and len(page) > PAGE_ROWS and depth < _DEPTH_MAX:
                key, data = name[:-4] if depth else name, _SPLIT
                moved += [(key, row, count) for row, count in page.items()]
            stored.append(data if page else None)
        self._store.put_many(pages, stored, self._prefixes[depth])
        self._apply(moved, depth + 1, [])
