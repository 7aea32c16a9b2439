"""Makes the first pass of a comparison between source and target tables.

It finds, as cheaply as possible, the rows that may differ.

- If both databases sort the key alike, they compute a checksum for each range of keys.
- If a checksum differs, the databases send a key and a hash for each row. They also do this if the keys sort
  differently, or if several tables share a target.
- If masks, transforms or a time zone change values, all rows are read and converted in Python.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Any

from moldau.connect.verify.copies import Copy, Feed
from moldau.connect.verify.ledger import SOURCE, TARGET, Ledger
from moldau.connect.verify.texts import Texts, digest

_Hashes = Iterator[tuple[Texts, int]]


class Scan:
    """Reads a target table and its source tables once, and records the rows that may differ in a `Ledger`.

    `advance` reports progress. It is called with the number of source rows that were just read.
    """

    def __init__(self, copy: Copy, ledger: Ledger, range_rows: int, advance: Callable[[int], None]) -> None:
        self._copy = copy
        self._ledger = ledger
        self._range_rows = range_rows
        self._advance = advance
        self._unhashed = itertools.count(-1, -1)
        self.on_servers = copy.hashes_on_servers
        self.rows = 0

    def run(self) -> None:
        """Compare source and target by checksums of key ranges if possible, and otherwise row by row."""
        if self.on_servers and (key := self._copy.shared_key):
            # Query both servers in parallel, which is faster and lets them see nearly the same moment.
            with ThreadPoolExecutor(1) as thread:
                self._by_ranges(key, thread)
        else:
            self._by_rows()

    def _count(self, rows: int) -> None:
        self.rows += rows
        self._advance(rows)

    def _by_ranges(self, key: Sequence[str], thread: Executor) -> None:
        """Compare the checksums of each key range. If they differ, record the hash of each row in that range."""
        copy = self._copy
        [feed] = copy.feeds
        target = copy.reader
        source = feed.table.reader
        low = None
        for key_range in source.ranges(self._range_rows):
            # This range's upper bound is not a valid key in the target, so merge the range with the next.
            if not target.can_search(key, key_range.high):
                continue
            key_range, low = key_range._replace(low=low), key_range.high
            ours = source.within(source.range_columns, key_range)
            theirs = target.within(key, key_range)
            pending = thread.submit(source.checksum, copy.source_texts_sql(feed), ours)
            checksum = target.checksum(copy.target_texts_sql, theirs)
            if pending.result() == checksum and checksum is not None:
                self._count(checksum[0])
            else:
                self._add_source(feed, ours)
                self._ledger.add(TARGET, self._target_hashes(theirs))

    def _by_rows(self) -> None:
        """Record the hashes of all source and target rows, so that they can be matched.

        Source and target are read alternately, so that rows in the same order are matched in memory.
        """
        copy = self._copy
        rows = self._range_rows
        sources = ((feed, piece) for feed in copy.feeds for piece in feed.table.reader.pieces(rows))
        for source, piece in itertools.zip_longest(sources, copy.reader.pieces(rows)):
            if source is not None:
                self._add_source(*source)
            if piece is not None:
                self._ledger.add(TARGET, self._target_hashes(piece))

    def _add_source(self, feed: Feed, condition: str) -> None:
        """Record the hashes of the source rows that satisfy a SQL condition, for matching with the target's rows."""
        copy = self._copy
        if self.on_servers:
            identity = list(filter(None, feed.origins))
            hashes = self._split(feed.table.reader.hashes(identity, copy.source_texts_sql(feed), condition))
        else:
            hashes = self._hashed(copy.source_rows(feed, condition))
        self._count(self._ledger.add(SOURCE, hashes))

    def _target_hashes(self, condition: str) -> _Hashes:
        """Return the identifying columns and the hash of each target row that satisfies a SQL condition."""
        copy = self._copy
        if self.on_servers:
            return self._split(copy.reader.hashes(copy.columns[: copy.width], copy.target_texts_sql, condition))
        return self._hashed(copy.target_rows(condition))

    def _split(self, rows: Iterable[Sequence[Any]]) -> _Hashes:
        """Split each result row into its identifying columns and its hash.

        A row that was too large to hash gets a unique negative number, so that it matches no other row.
        """
        return ((tuple(row[:-1]), next(self._unhashed) if row[-1] is None else int(row[-1])) for row in rows)

    def _hashed(self, rows: Iterable[Texts]) -> _Hashes:
        """Return the identifying columns and the locally computed hash of each row."""
        width = self._copy.width
        return ((row[:width], digest(row)) for row in rows)
