"""Stores a multiset of encoded rows for each key, in pages.

    name + 0 + key                     the key's first page
    name + depth + key + hash bits     a page with the key's rows whose CRC-32 ends with these 3 * depth bits (u32)

A page has rows with their counts, as `columnar.binary.pack` writes them. A page that grows too large is split into
eight pages of the next depth, and is then stored as an empty value. So a key with few rows needs one entry, and a
change rewrites only one small page even if its key has millions of rows. No lookup needs a range scan.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice
from typing import NamedTuple
from zlib import crc32

import numpy as np
import polars as pl

from moldau.streams.columnar.binary import Flags, binary, fixed_size, numbered, spans_of, taken, unpack
from moldau.streams.columnar.frames import take_columns
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.state.checksums import checksums_of
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.row_pages import EMPTY_PAGE, edited_page, edited_pages, has_row, page_length, page_rows

# A page is split if it exceeds both limits. Larger pages save memory, but each change writes its page to the changelog.
PAGE_BYTES = 1024
PAGE_ROWS = 2
PAGES_MAX = 1 << 15  # how many pages are decoded at once
FEW_ROWS = 192  # Fewer changes or keys than this are faster one by one.
UNLIMITED = 1 << 62
_BITS = 3
_PARTS = 8
_DEPTH_MAX = 10
_HASH_BYTES = 4


class Changes(NamedTuple):
    """Rows with their keys and signed counts. A count says how many copies of its row to add."""

    keys: pl.Series
    rows: pl.Series
    counts: Numbers

    def taken(self, at: Numbers) -> Changes:
        keys, rows = take_columns([self.keys, self.rows], at)
        return Changes(keys, rows, self.counts[at])


class RowIndex:
    """Stores a multiset of rows for each key. The argument `most` limits the number of copies of a row."""

    def __init__(self, store: KeyedStore, name: bytes, most: int = UNLIMITED) -> None:
        self.most = most
        self._store = store
        self._prefixes = [name + bytes([depth]) for depth in range(_DEPTH_MAX + 1)]

    def has_rows(self, keys: pl.Series) -> Flags:
        return self._store.get_column(keys, self._prefixes[0]).sizes >= 0

    def has_all(self, pairs: Collection[tuple[bytes, bytes]]) -> bool:
        """Return whether each pair of a key and a row is stored. This is only for few pairs."""
        pages = self._store.get_many([key for key, _ in pairs], self._prefixes[0])
        for (key, row), page in zip(pairs, pages, strict=True):
            depth = 0
            while page == b"":
                depth += 1
                page = self._store.get(self._page_name(key, row, depth))
            if page is None or not has_row(page, row):
                return False
        return True

    def _page_name(self, key: bytes, row: bytes, depth: int) -> bytes:
        """Return the store key of a row's page, at a depth above 0."""
        return self._prefixes[depth] + key + (crc32(row) & (1 << _BITS * depth) - 1).to_bytes(4)

    def first_keys(self, start: bytes, stop: bytes, most: int) -> pl.Series:
        """Return the lowest keys with `start <= key < stop`.

        `most` limits their number. The result may be shorter, but is empty only if the range has no keys.
        """
        prefix = self._prefixes[0]
        names = self._store.possible_keys(prefix + start, prefix + stop)
        while len(keys := binary([name[len(prefix) :] for name in islice(names, min(most, PAGES_MAX))])):
            if (has_rows := self.has_rows(keys)).any():
                return keys.filter(has_rows)
        return keys

    def rows(self, keys: pl.Series) -> Iterator[tuple[Numbers, pl.Series, Numbers]]:
        """Yield the rows of the keys in batches: for each row the index of its key, the row and its count.

        The index must not change during the iteration.
        """
        if len(keys) < FEW_ROWS:
            return self._rows_singly(keys)
        return self._rows(keys, np.arange(len(keys)), np.zeros(len(keys), np.int64), 0)

    def _rows_singly(self, keys: pl.Series) -> Iterator[tuple[Numbers, pl.Series, Numbers]]:
        """Do the same as `rows`, but decode the first page of each key separately."""
        listed = keys.to_list()
        distinct = dict.fromkeys(listed)
        pages = dict(zip(distinct, self._store.get_many(distinct, self._prefixes[0]), strict=True))
        decoded = {
            key: page_rows(page) if page else self._rows_of_parts(key)
            for key, page in pages.items()
            if page is not None
        }
        if rows := [(at, row, count) for at, key in enumerate(listed) for row, count in decoded.get(key, ())]:
            owners, items, counts = zip(*rows, strict=True)
            yield np.array(owners, np.int64), binary(items), np.array(counts, np.int64)
        if not all(decoded.values()):
            split = [at for at, key in enumerate(listed) if decoded.get(key) == []]
            yield from self._rows(keys, np.repeat(split, _PARTS), _parts(np.zeros(len(split), np.int64), 0), 1)

    def _rows_of_parts(self, key: bytes) -> list[tuple[bytes, int]]:
        """Return the rows and counts of a key whose first page is split. Return none if a part is split again."""
        parts = self._store.get_many([key + bits.to_bytes(4) for bits in range(_PARTS)], self._prefixes[1])
        return [] if b"" in parts else [row for page in parts if page for row in page_rows(page)]

    def _rows(
        self, keys: pl.Series, at: Numbers, bits: Numbers, depth: int
    ) -> Iterator[tuple[Numbers, pl.Series, Numbers]]:
        """Yield the rows of one page for each key, including the rows of any pages into which it was split.

        `at` has the indexes into `keys`. `bits` and `depth` identify each key's page.
        """
        for start in range(0, len(at), PAGES_MAX):
            owners = at[start : start + PAGES_MAX]
            suffixes = bits[start : start + PAGES_MAX]
            _, numbers, stored = self._pages(_names(taken(keys, owners), suffixes, depth), depth)
            pages = unpack(stored := stored.taken(numbers), 1)
            if len(pages.items):
                yield owners[pages.owners], pages.items, pages.numbers[:, 0]
            if (is_split := stored.sizes == 0).any():
                yield from self._rows(
                    keys, owners[is_split].repeat(_PARTS), _parts(suffixes[is_split], depth), depth + 1
                )

    def _pages(self, names: pl.Series, depth: int) -> tuple[Numbers, Numbers, ValueSpans]:
        """Read the pages with these names, each distinct page only once.

        Return the first index of each distinct name, each name's index into the pages, and the pages.
        """
        firsts, numbers = numbered(names)
        return firsts, numbers, self._store.get_column(taken(names, firsts), self._prefixes[depth])

    def apply(self, changes: Changes) -> Numbers:
        """Apply changes of distinct rows, and return each row's earlier count."""
        if len(changes.counts) < FEW_ROWS:
            return self._apply_singly(changes)
        before = np.zeros(len(changes.counts), np.int64)
        for start in range(0, len(before), PAGES_MAX):
            at = np.arange(start, min(start + PAGES_MAX, len(before)))
            before[at] = self._apply(changes.taken(at), None, 0)[0]
        return before

    def _apply_singly(self, changes: Changes) -> Numbers:
        """Do the same as `apply`, row by row. A change that splits a page or empties a part is left to `_apply`."""
        counts = []
        remaining = []
        keys = changes.keys.to_list()
        names = [self._prefixes[0] + key for key in dict.fromkeys(keys)]
        pages = dict(zip(names, self._store.get_many(names), strict=True))
        edited: dict[bytes, bytes | None] = {}
        rows = zip(keys, changes.rows.to_list(), changes.counts.tolist(), strict=True)
        for at, (key, row, added) in enumerate(rows):
            depth = 0
            name = self._prefixes[0] + key
            while (stored := pages[name] if name in pages else self._store.get(name)) == b"":
                depth += 1
                name = self._page_name(key, row, depth)
            page, count = edited_page(stored or EMPTY_PAGE, row, added, self.most)
            counts.append(count)
            is_empty = page == EMPTY_PAGE
            if (is_empty and depth) or (len(page) > PAGE_BYTES and page_length(page) > PAGE_ROWS):
                remaining.append(at)
            elif page is not stored:
                pages[name] = edited[name] = None if is_empty else page
        self._store.put_many(edited, list(edited.values()))
        if remaining:
            self._apply(changes.taken(np.array(remaining)), None, 0)
        return np.array(counts, np.int64)

    def _apply(self, changes: Changes, hashes: Numbers | None, depth: int) -> tuple[Numbers, Flags]:
        """Apply changes to the pages of one depth and to the pages below them. `hashes` is None at depth 0.

        Return each row's earlier count, and whether its page of this depth is now empty.
        """
        bits = np.zeros(len(changes.counts), np.int64) if hashes is None else hashes & (1 << _BITS * depth) - 1
        firsts, numbers, stored = self._pages(names := _names(changes.keys, bits, depth), depth)
        is_split = stored.sizes == 0
        added = np.where(is_split[numbers], 0, changes.counts)
        pages, lengths, before = edited_pages(stored, numbers, spans_of(changes.rows), added, self.most)
        if len(deeper := is_split[numbers].nonzero()[0]):
            below = changes.taken(deeper)
            before[deeper], is_emptied = self._apply(
                below, _hashes(below.rows) if hashes is None else hashes[deeper], depth + 1
            )
            # Delete a split page when the last of its parts is gone.
            if len(parents := firsts[np.unique(numbers[deeper[is_emptied]])]):
                parts = _names(taken(changes.keys, parents.repeat(_PARTS)), _parts(bits[parents], depth), depth + 1)
                is_gone = self._store.get_column(parts, self._prefixes[depth + 1]).sizes < 0
                lengths[numbers[parents[is_gone.reshape(-1, _PARTS).all(axis=1)]]] = 0
        if len(large := ((pages.sizes > PAGE_BYTES) & (lengths > PAGE_ROWS) & (depth < _DEPTH_MAX)).nonzero()[0]):
            moved = unpack(pages.taken(large), 1)
            keys = taken(changes.keys, firsts[large[moved.owners]])
            self._apply(Changes(keys, moved.items, moved.numbers[:, 0]), _hashes(moved.items), depth + 1)
            pages.sizes[large] = 0
        if len(changed := (lengths >= 0).nonzero()[0]):
            self._store.put_column(taken(names, firsts[changed]), pages.taken(changed), self._prefixes[depth])
        return before, (lengths == 0)[numbers]


def page_owner(name: bytes) -> bytes:
    """Return the key whose rows are in the page with this store key. The index's name must be one byte."""
    return name[2:-_HASH_BYTES] if name[1] else name[2:]


def _hashes(rows: pl.Series) -> Numbers:
    """Return the CRC-32 of each row."""
    return checksums_of(spans_of(rows))


def _names(keys: pl.Series, bits: Numbers, depth: int) -> pl.Series:
    """Return the store keys of pages, without their prefix."""
    return keys + fixed_size(bits.astype(">u4")).to_column() if depth else keys


def _parts(bits: Numbers, depth: int) -> Numbers:
    """Return the hash bits of all pages into which pages of `depth` are split."""
    return (bits[:, None] | np.arange(_PARTS) << _BITS * depth).ravel()
