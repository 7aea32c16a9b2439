"""The local index of a store: an SQLite file with the events of each stream.

It avoids scanning a partition for one stream. It is derived from the log and may be deleted at any time. Without a path
it is a temporary file; with one, several processes may share it.

    events       stream, version -> partition, offset, time, type, id, data
    joined       stream -> the concatenated JSON of its events up to a version, so a hot stream is read as one row
    positions    partition -> the next offset to index
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence

from moldau.eventstore.errors import StoreError
from moldau.eventstore.log import EventPage, StoredEvent

FORMAT = "2"
CACHE_KIB = 32 << 10  # writes to many streams are interleaved

_TABLES = """
CREATE TABLE IF NOT EXISTS about (name TEXT PRIMARY KEY, value TEXT);
CREATE TABLE IF NOT EXISTS positions (partition INTEGER PRIMARY KEY, next_offset INTEGER, start_offset INTEGER);
CREATE TABLE IF NOT EXISTS events (
    stream TEXT, version INTEGER, partition INTEGER, offset INTEGER, time_ms INTEGER, type TEXT, id TEXT, data BLOB,
    PRIMARY KEY (stream, version)
);
CREATE TABLE IF NOT EXISTS joined (stream TEXT PRIMARY KEY, version INTEGER, data BLOB);
"""
# Ids are found by scanning a stream until one has more events than this. An SQL index on ids doubles the time to fill
# this file, and most streams are short.
ID_INDEX_THRESHOLD = 1000
JOIN_THRESHOLD = 100  # `joined` is rewritten after this many new events plus a quarter of those it holds

_COLUMNS = "stream, version, partition, offset, time_ms, type, id, data"


class StreamIndex:
    """`identity` is the log's. An index that was built from another log is emptied."""

    def __init__(self, path: str, identity: str) -> None:
        self._database = sqlite3.connect(path, isolation_level=None, timeout=10)
        run = self._database.execute
        self._path, self._identity = path, identity
        self._has_ids = False  # whether ids have an index
        run("PRAGMA journal_mode=WAL")
        run("PRAGMA synchronous=OFF" if not path else "PRAGMA synchronous=NORMAL")
        run(f"PRAGMA cache_size=-{CACHE_KIB}")
        self._database.executescript(_TABLES)
        run("BEGIN IMMEDIATE")  # or two processes that start together could both empty it
        about = dict(run("SELECT name, value FROM about"))
        if about != {"identity": identity, "format": FORMAT}:
            for table in ("events", "joined", "positions", "about"):
                run(f"DELETE FROM {table}")
            self._database.executemany("INSERT INTO about VALUES (?, ?)", [("identity", identity), ("format", FORMAT)])
        run("COMMIT")

    def position(self, partition: int) -> int:
        """The next offset to index."""
        return self._offsets(partition)[0]

    def start(self, partition: int) -> int:
        """The log start offset."""
        return self._offsets(partition)[1]

    def add(self, partition: int, page: EventPage) -> None:
        """Index a page that was fetched at `position`. Another process may have indexed it meanwhile."""
        run = self._database.execute
        if self._offsets(partition) == (page.next_offset, page.start_offset):
            return  # the common case: a reader's fetch found nothing new
        run("BEGIN IMMEDIATE")
        try:
            known, start = self._offsets(partition)
            if page.start_offset > start:
                run("DELETE FROM events WHERE partition = ? AND offset < ?", (partition, page.start_offset))
                run("DELETE FROM joined")
            new: Iterable[StoredEvent] = page.events if known == 0 else (e for e in page.events if e.offset >= known)
            self._database.executemany("INSERT OR REPLACE INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?)", new)
            values = (partition, max(known, page.next_offset), page.start_offset)
            run("INSERT OR REPLACE INTO positions VALUES (?, ?, ?)", values)
        except BaseException:
            run("ROLLBACK")
            raise
        run("COMMIT")

    def _offsets(self, partition: int) -> tuple[int, int]:
        """The next offset to index and the log start offset. Raises StoreError."""
        identity, next_offset, start_offset = self._database.execute(
            "SELECT value, next_offset, start_offset FROM about LEFT JOIN positions ON partition = ? "
            "WHERE name = 'identity'",
            (partition,),
        ).fetchone()
        if identity != self._identity:
            raise StoreError(
                f"the index {self._path} now belongs to another topic, or to a recreated one: "
                "give each topic an index file of its own, and open the store again"
            )
        return next_offset or 0, start_offset or 0

    def first_version(self, stream: str) -> int:
        """The oldest version of a stream that the log still has; 0 for none."""
        row = self._database.execute("SELECT min(version) FROM events WHERE stream = ?", (stream,)).fetchone()
        return row[0] or 0

    def version(self, stream: str) -> int:
        """The newest version of a stream; 0 for none."""
        row = self._database.execute("SELECT max(version) FROM events WHERE stream = ?", (stream,)).fetchone()
        return row[0] or 0

    def data(self, stream: str, after: int = 0) -> tuple[list[bytes], int]:
        """The JSON of a stream's events after version `after`, in order, and the stream's version.

        An item may hold several comma-separated events.
        """
        run = self._database.execute
        if after:
            query = "SELECT version, data FROM events WHERE stream = ? AND version > ? ORDER BY version"
            rows = run(query, (stream, after)).fetchall()
            return [data for _, data in rows], rows[-1][0] if rows else after
        row = run("SELECT version, data FROM joined WHERE stream = ?", (stream,)).fetchone()
        known, pieces = (0, []) if row is None else (row[0], [row[1]])
        found = run(
            "SELECT version, data FROM events WHERE stream = ? AND version > ? ORDER BY version", (stream, known)
        )
        newer = found.fetchall()
        if not newer:
            return pieces, known
        pieces += [data for _, data in newer]
        version: int = newer[-1][0]
        if len(newer) >= JOIN_THRESHOLD + known // 4:
            run("INSERT OR REPLACE INTO joined VALUES (?, ?, ?)", (stream, version, b",".join(pieces)))
        return pieces, version

    def events(self, stream: str, first: int, count: int) -> Sequence[StoredEvent]:
        """Up to `count` events of a stream from version `first` on."""
        query = f"SELECT {_COLUMNS} FROM events WHERE stream = ? AND version >= ? ORDER BY version LIMIT ?"
        return [StoredEvent(*row) for row in self._database.execute(query, (stream, first, count))]

    def appended(self, stream: str, id: str) -> tuple[int, int, int] | None:
        """First version, last version and last offset of what was appended with `id`."""
        if not self._has_ids and self.version(stream) > ID_INDEX_THRESHOLD:
            self._database.execute("CREATE INDEX IF NOT EXISTS ids ON events (stream, id)")
            self._has_ids = True
        query = "SELECT min(version), max(version), max(offset) FROM events WHERE stream = ? AND id = ?"
        row: tuple[int, int, int] = self._database.execute(query, (stream, id)).fetchone()
        return None if row[0] is None else row

    def close(self) -> None:
        self._database.close()
