"""The local index of a store: an SQLite file with the events of each stream.

The index avoids scanning a whole partition to read one stream. It is derived from the log and may be deleted at any
time. By default, it is a temporary file. If a path is configured, several processes may share the file. The tables are:

    events       stream, version -> partition, offset, time, type, id, data
    metadata     stream, version -> the metadata of events that have some
    positions    partition -> the next offset to index
    faults       stream -> its first record with a wrong version or partition; later records are not indexed
    trimmed      topic id, stream -> its last version before the log start offset

SQLite's `user_version` counts how often a partition was cleared from the index because its log had lost records.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from moldau.core.protocol.event_records import DELETED_VERSION, RECEIPT_PREFIX
from moldau.eventstore.errors import StoreError, StreamCorrupt
from moldau.eventstore.logs.log import EventPage, StoredEvent, StreamQuery
from moldau.eventstore.positions import Anchor

FORMAT = "2"
CACHE_KIB = 32 << 10  # SQLite's page cache is large, because interleaved writes to many streams touch many pages.

_TABLES = """
CREATE TABLE IF NOT EXISTS about (name TEXT PRIMARY KEY, value TEXT);
CREATE TABLE IF NOT EXISTS positions (partition INTEGER PRIMARY KEY, next_offset INTEGER, start_offset INTEGER);
CREATE TABLE IF NOT EXISTS events (
    stream TEXT, version INTEGER, partition INTEGER, offset INTEGER, time_ms INTEGER, type TEXT, id TEXT, data BLOB,
    PRIMARY KEY (stream, version)
);
CREATE TABLE IF NOT EXISTS metadata (stream TEXT, version INTEGER, metadata BLOB, PRIMARY KEY (stream, version));
CREATE TABLE IF NOT EXISTS faults (stream TEXT PRIMARY KEY, partition INTEGER, offset INTEGER, problem TEXT);
CREATE TABLE IF NOT EXISTS trimmed (log TEXT, stream TEXT, partition INTEGER, version INTEGER, UNIQUE (log, stream));
"""
_KEEP_VERSIONS = f"""
INSERT OR REPLACE INTO trimmed SELECT ?, stream, partition, max(version) FROM events
WHERE partition = ? AND offset < ? AND stream NOT GLOB '{RECEIPT_PREFIX}*' GROUP BY stream
"""
# An SQL index on event ids doubles the time to fill the file, so it is created on demand. A lookup by id creates it if
# the stream has more events than this. Shorter streams are scanned.
ID_INDEX_THRESHOLD = 1000
_VERSION_MAX = 2**63 - 1

_COLUMNS = "stream, version, partition, offset, time_ms, type, id, data"


class StreamIndex:
    """A SQLite copy of a log's events, indexed by stream.

    `identity` identifies the log. A file that was built from another log is emptied.
    """

    def __init__(self, path: str, identity: str) -> None:
        """Open the SQLite index of an event log. Empty the index if it belongs to another log or format."""
        self._database = sqlite3.connect(path, isolation_level=None, timeout=10)
        run = self._database.execute
        self._path = path
        self._identity = identity
        self._has_ids = False  # whether ids have an index
        run("PRAGMA fullfsync=ON")  # On macOS, a plain fsync does not flush the drive's cache.
        run("PRAGMA journal_mode=WAL")
        run("PRAGMA synchronous=OFF" if not path else "PRAGMA synchronous=NORMAL")
        run(f"PRAGMA cache_size=-{CACHE_KIB}")
        self._database.executescript(_TABLES)
        run("BEGIN IMMEDIATE")  # otherwise two processes that start together could both empty the index
        about = dict(run("SELECT name, value FROM about"))
        if about != {"identity": identity, "format": FORMAT}:
            for table in ("events", "metadata", "faults", "trimmed", "positions", "about"):
                run(f"DELETE FROM {table}")
            self._database.executemany("INSERT INTO about VALUES (?, ?)", [("identity", identity), ("format", FORMAT)])
        run("COMMIT")

    def position(self, partition: int) -> int:
        """Return the next offset to index."""
        return self._offsets(partition)[0]

    def start(self, partition: int) -> int:
        """Return the log start offset."""
        return self._offsets(partition)[1]

    @property
    def history(self) -> int:
        """The number of times that a partition was cleared because its log had lost records."""
        count: int = self._database.execute("PRAGMA user_version").fetchone()[0]
        return count

    def place(self, partition: int) -> tuple[int, Anchor | None]:
        """Return the next offset to index, and an anchor that identifies the last indexed event."""
        query = "SELECT stream, version - 1, version FROM events WHERE partition = ? ORDER BY rowid DESC LIMIT 1"
        with self.consistent_read():
            position = self.position(partition)
            row = self._database.execute(query, (partition,)).fetchone() if position else None
            return position, row and Anchor.of(self.select(StreamQuery(*row))[0])

    def clear(self, partition: int) -> None:
        """Remove a partition from the index, because its log has lost records."""
        run = self._database.execute
        run("BEGIN IMMEDIATE")
        with self._database:
            self._remove_before(partition, self.position(partition))
            run("DELETE FROM positions WHERE partition = ?", (partition,))
            run("DELETE FROM trimmed WHERE partition = ?", (partition,))
            run(f"PRAGMA user_version = {self.history + 1}")

    def _remove_before(self, partition: int, offset: int) -> None:
        run = self._database.execute
        run("DELETE FROM events WHERE partition = ? AND offset < ?", (partition, offset))
        run("DELETE FROM metadata WHERE (stream, version) NOT IN (SELECT stream, version FROM events)")
        run("DELETE FROM faults WHERE partition = ? AND offset < ?", (partition, offset))

    def add(
        self, partition: int, page: EventPage, partition_of: Callable[[str], int] | None = None, history: int = 0
    ) -> None:
        """Add a fetched page to the index, skipping events that another process has already added.

        `partition_of` returns the partition in which a stream belongs. If it is given, a record in another partition
        marks its stream as corrupt.

        `history` is the value that the counter `self.history` had before the fetch. That counter rises whenever the log
        has lost records. If the counter has changed, the page may hold lost records, and is ignored.
        """
        run = self._database.execute
        if self._offsets(partition) == (page.next_offset, page.start_offset):
            return  # the common case: a reader's fetch found nothing new
        run("BEGIN IMMEDIATE")
        with self._database:  # commits, or rolls back
            if history != self.history:
                return
            known, start = self._offsets(partition)
            if page.start_offset > start:
                run(_KEEP_VERSIONS, (self._identity, partition, page.start_offset))
                self._remove_before(partition, page.start_offset)
            new = self._continuing([event for event in page.events if event.offset >= known], partition_of)
            described = [(event.stream, event.version, event.metadata) for event in new if event.metadata]
            self._database.executemany("INSERT OR REPLACE INTO metadata VALUES (?, ?, ?)", described)
            self._database.executemany(
                "INSERT OR REPLACE INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?)", (event[:8] for event in new)
            )
            deleted = [event[:2] for event in new if event.version == DELETED_VERSION]
            for table in ("events", "metadata") if deleted else ():
                self._database.executemany(f"DELETE FROM {table} WHERE stream = ? AND version < ?", deleted)
            values = (partition, max(known, page.next_offset), page.start_offset)
            run("INSERT OR REPLACE INTO positions VALUES (?, ?, ?)", values)

    def _continuing(self, events: list[StoredEvent], partition_of: Callable[[str], int] | None) -> list[StoredEvent]:
        """Return the events that continue their streams. A wrong version or partition marks the stream as corrupt.

        Exact duplicates are skipped, because mirrors deliver at least once.
        """
        run = self._database.execute
        accepted: dict[tuple[str, int], StoredEvent] = {}
        versions: dict[str, int] = {}  # -1 for a corrupt stream
        has_faults = run("SELECT 1 FROM faults LIMIT 1").fetchone() is not None
        for event in events:
            stream = event.stream
            version = event.version
            problem = ""
            current = versions.get(stream)
            if current is None:
                current = versions[stream] = -1 if has_faults and self._fault(stream) else self._stored_version(stream)
                if partition_of is not None and (home := partition_of(stream)) != event.partition:
                    problem = f"belongs in partition {home}"
            if current < 0 or current == DELETED_VERSION:
                continue
            # Accept any version for a stream's first event, because retention may have deleted earlier events. Loading
            # the stream reports such a gap.
            if not problem and (
                version in (current + 1, DELETED_VERSION) or (not current and 0 < version < _VERSION_MAX)
            ):
                versions[stream] = version
                accepted[stream, version] = event
            elif problem or not (0 < version <= current and self._is_copy(event, accepted.get((stream, version)))):
                actual = f"version {version}" if version else "no moldau.version header"
                problem = problem or f"has {actual} where version {current + 1} was due"
                run("INSERT INTO faults VALUES (?, ?, ?, ?)", (stream, event.partition, event.offset, problem))
                versions[stream] = -1
        return list(accepted.values())

    def _is_copy(self, event: StoredEvent, unsaved: StoredEvent | None) -> bool:
        """Return whether an event is a duplicate of the earlier event with the same version.

        The earlier event is `unsaved` if that is given. Otherwise it is read from the index.
        """
        originals = [unsaved] if unsaved else self.select(StreamQuery(event.stream, event.version - 1, event.version))
        return any(other._replace(offset=event.offset, time_ms=event.time_ms) == event for other in originals)

    def _fault(self, stream: str) -> tuple[int, int, str] | None:
        """Return the partition, offset and problem of the record that corrupted a stream, or None."""
        query = "SELECT partition, offset, problem FROM faults WHERE stream = ?"
        row: tuple[int, int, str] | None = self._database.execute(query, (stream,)).fetchone()
        return row

    def require_intact(self, stream: str) -> None:
        """Raise StreamCorrupt if the stream has a record with a wrong version or in the wrong partition."""
        if (fault := self._fault(stream)) is not None:
            partition, offset, problem = fault
            raise StreamCorrupt(
                f"stream {stream!r} is corrupt: its record in partition {partition} at offset {offset} {problem}. "
                "Only event stores may write to the topic, and its number of partitions must not change. "
                "Copy the topic without that record, or continue in another stream"
            )

    def _offsets(self, partition: int) -> tuple[int, int]:
        """Return the next offset to index and the log start offset.

        Raise StoreError if another process has reused the file for a different topic.
        """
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

    def version(self, stream: str) -> int:
        """Return a stream's latest version, or 0 for an unknown stream. The version survives retention."""
        query = "SELECT coalesce(max(version), 0) FROM trimmed WHERE log = ? AND stream = ?"
        return self._stored_version(stream) or self._database.execute(query, (self._identity, stream)).fetchone()[0]

    def _stored_version(self, stream: str) -> int:
        """Return the highest version among a stream's indexed events, or 0.

        Events that retention has deleted do not count. A process with a different index file may never have seen them,
        and may have started the stream again at version 1.
        """
        row = self._database.execute("SELECT max(version) FROM events WHERE stream = ?", (stream,)).fetchone()
        return row[0] or 0

    def select(self, query: StreamQuery) -> Sequence[StoredEvent]:
        """Return the events that a query asks for."""
        text = (
            f"SELECT {_COLUMNS}, coalesce(metadata, x'') FROM events LEFT JOIN metadata USING (stream, version) "
            f"WHERE stream = ? AND version > ? AND version <= ? ORDER BY version {'DESC' * query.backwards} LIMIT ?"
        )
        values = query.stream, query.after, _VERSION_MAX if query.upto is None else query.upto, query.limit
        return [StoredEvent(*row) for row in self._database.execute(text, values)]

    @contextmanager
    def consistent_read(self) -> Iterator[None]:
        """Run the block in a read transaction, so that it sees no changes from other processes."""
        self._database.execute("BEGIN")
        try:
            yield
        finally:
            self._database.execute("COMMIT")

    def appended(self, stream: str, id: str) -> tuple[int, int, int] | None:
        """Return the first version, last version and last offset of the append with `id`, or None."""
        if not self._has_ids and self.version(stream) > ID_INDEX_THRESHOLD:
            self._database.execute("CREATE INDEX IF NOT EXISTS ids ON events (stream, id)")
            self._has_ids = True
        query = "SELECT min(version), max(version), max(offset) FROM events WHERE stream = ? AND id = ?"
        row: tuple[int, int, int] = self._database.execute(query, (stream, id)).fetchone()
        return None if row[0] is None else row

    def close(self) -> None:
        self._database.close()
