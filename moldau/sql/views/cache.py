"""Keeps the current rows of recently used views in memory, so that a repeated query reads only new records."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

from moldau.client.views.declaration import ViewDeclaration
from moldau.sql.topics.table import TopicReader
from moldau.sql.views.cached_rows import CachedRows, Refresh
from moldau.sql.views.new_records import NotCacheable
from moldau.sql.views.rows import ViewRows

RETRY_S = 600  # after a view could not be cached, it is read without the cache for this long


class Rows(Protocol):
    """The cached rows of a view or of a captured table."""

    @property
    def size_bytes(self) -> int: ...


class _Entry(NamedTuple):
    source: object  # the declaration, mask and topic; the entry is invalid if one of them changes
    rows: Rows | None  # None if the view could not be cached
    stored_s: float
    absent_columns: set[str]  # the columns that some of the cached records lack


class ViewCache:
    """The cached views and captured tables of one login. A full cache drops the least recently used ones."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()  # captured tables are read during scans, which run on DuckDB's threads
        self._entries: dict[tuple[str, ...], _Entry] = {}  # by topic and columns, least recently used first

    @property
    def size_bytes(self) -> int:
        return sum(entry.rows.size_bytes for entry in self._entries.values() if entry.rows)

    def current_rows(
        self, view: ViewDeclaration, reader: TopicReader, decoder: ViewRows, columns: list[str]
    ) -> CachedRows | None:
        """Return a view's rows at the query's end offsets. Return None if the view must be read without the cache.

        A call that fails or is cancelled leaves the cache as it was.
        """
        snapshot = reader.log.snapshot
        bytes_max = reader.run.limits.view_cache_bytes
        now_s = self._clock()
        if not bytes_max or len(snapshot.ranges) < snapshot.partition_count:
            return None
        self._entries = {key: old for key, old in self._entries.items() if old.rows or now_s < old.stored_s + RETRY_S}
        key = view.topic, *columns
        source = view, list(view.columns), reader.decoder.mask, snapshot.topic_id, snapshot.partition_count
        refresh = Refresh(view, reader, decoder, columns)
        rows = None
        if (entry := self._entries.get(key)) and entry.source == source:
            if not isinstance(entry.rows, CachedRows):
                return None
            with suppress(NotCacheable):
                rows = refresh.updated(entry.rows)
                decoder.warn_of_absent_columns(entry.absent_columns)
        with suppress(NotCacheable):
            rows = rows or refresh.updated(CachedRows())
        self._entries.pop(key, None)
        self._entries[key] = _Entry(source, rows, now_s, decoder.absent_columns)
        self._shrink(bytes_max)
        return rows

    def take(self, topic: str, source: object) -> Rows | None:
        """Remove a captured table's rows from the cache. Return them if they were kept with an equal `source`."""
        with self._lock:
            entry = self._entries.pop((topic,), None)
        return entry.rows if entry and entry.source == source else None

    def keep(self, topic: str, source: object, rows: Rows, bytes_max: int) -> None:
        """Store a captured table's rows. `source` describes what they were derived from."""
        with self._lock:
            self._entries[topic,] = _Entry(source, rows, self._clock(), set())
            self._shrink(bytes_max)

    def _shrink(self, bytes_max: int) -> None:
        while self.size_bytes > bytes_max:
            del self._entries[next(key for key, old in self._entries.items() if old.rows)]
