"""Keeps sorted multisets in a keyed store, and changes those of many groups with one read and one write.

An entry's key is the multiset's prefix and an element. Its value is the element's count, in decimal digits.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, compress, pairwise
from operator import add, ne, sub
from typing import NamedTuple

import numpy as np
import polars as pl

from moldau.streams.aggregation.elements import Counts
from moldau.streams.columnar.binary import as_spans, column_of, spans_of, taken, zipped
from moldau.streams.columnar.frames import QUERY_ROWS
from moldau.streams.state.keyed_store import KeyedStore, prefix_end

_SHARED_COUNTS = 256  # Entries with a smaller count share their value, which saves memory.
_STORED_COUNTS = [None, *(b"%d" % count for count in range(1, _SHARED_COUNTS))]


class Multiset(NamedTuple):
    """A sorted multiset in the store, with one entry under `prefix` for each element and its count."""

    store: KeyedStore
    prefix: bytes

    def since(self, element: bytes = b"") -> Iterator[tuple[bytes, int]]:
        """Yield the elements from `element` on with their counts, in ascending order."""
        return self._counts(self.store.range(self.prefix + element, prefix_end(self.prefix)))

    def before(self, element: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the elements before `element` with their counts, in descending order."""
        return self._counts(self.store.range(self.prefix, self.prefix + element, reverse=True))

    def _counts(self, entries: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, int]]:
        size = len(self.prefix)
        return ((key[size:], int(count)) for key, count in entries)


class Applied(NamedTuple):
    """The effect of `add_counts` on each multiset."""

    counts: Sequence[Counts]  # by how much the count of each element has changed
    growths: list[int]  # by how much the number of different elements has changed


def add_counts(multisets: Sequence[Multiset], changes: Sequence[Counts], *, is_counted: bool = True) -> Applied:
    """Add positive or negative counts to different multisets of one store. No count falls below zero.

    Without `is_counted`, a new element gets the count 1, and a known element causes no write.
    """
    if not multisets:
        return Applied([], [])
    if is_counted and sum(map(len, changes)) >= QUERY_ROWS:
        return _add_columns(multisets, changes)
    store = multisets[0].store
    keys = [prefix + element for (_, prefix), counts in zip(multisets, changes, strict=True) for element in counts]
    spans = list(pairwise(accumulate(map(len, changes), initial=0)))
    olds = [0 if stored is None else int(stored) for stored in store.get_many(keys)]
    news = list(map(add, olds, chain.from_iterable(map(dict.values, changes))))
    if not is_counted or min(news, default=0) < 0:
        news = [max(0, new) for new in news] if is_counted else [old or 1 for old in olds]
        differences = map(sub, news, olds)
        changes = [dict(zip(counts, differences, strict=False)) for counts in changes]
    are_changed = list(map(ne, olds, news))
    values = [_STORED_COUNTS[new] if new < _SHARED_COUNTS else b"%d" % new for new in compress(news, are_changed)]
    store.put_many(compress(keys, are_changed), values)
    return Applied(changes, [olds[start:stop].count(0) - news[start:stop].count(0) for start, stop in spans])


def _add_columns(multisets: Sequence[Multiset], changes: Sequence[Counts]) -> Applied:
    """Do the same as `add_counts` with columns, which is faster for many elements."""
    store = multisets[0].store
    owners = np.arange(len(changes)).repeat(list(map(len, changes)))
    prefixes = as_spans([prefix for _, prefix in multisets]).taken(owners)
    keys = column_of(zipped(prefixes, as_spans(list(chain.from_iterable(changes)))))
    olds = column_of(store.get_column(keys)).cast(pl.String).cast(pl.Int64).fill_null(0).to_numpy()
    news = olds + np.fromiter(chain.from_iterable(map(dict.values, changes)), np.int64, len(olds))
    if news.min() < 0:
        news = np.maximum(news, 0)
        differences = iter((news - olds).tolist())
        changes = [dict(zip(counts, differences, strict=False)) for counts in changes]
    changed = np.flatnonzero(news != olds)
    values = spans_of(pl.Series(news[changed]).cast(pl.String).cast(pl.Binary))
    values.sizes[news[changed] == 0] = -1
    store.put_column(taken(keys, changed), values)
    growths = np.bincount(owners, np.sign(news) - np.sign(olds), len(changes))
    return Applied(changes, growths.astype(np.int64).tolist())
