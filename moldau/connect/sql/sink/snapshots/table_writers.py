"""Records which topics and source tables write to each target table.

After a snapshot, the sink deletes the rows that the source no longer has. That is safe only if a single source writes
to the target table. The writers are stored as rows of `moldau_connect_offsets`, because a sink may lack the right to
create another table. In each row, `partition` is the CRC-32 of the target table's name.

    topic                 next_offset    meaning
    moldau:topic NAME     a `Tracking`   this topic writes to the table
    moldau:server NAME    0              this source server writes to the table
    moldau:table NAME     0              this source table writes to the table
    moldau:rows foreign   0              the table had rows before its first writer
    moldau:rows unknown   0              the table had rows when an upgraded sink first registered

Only topics with change data capture (CDC) records are registered. The `moldau:topic` row also serves as a lock, with
which a sink's tasks coordinate their work on the table's snapshot.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import IntEnum
from typing import Any, NamedTuple

import sqlalchemy as sa

from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import OFFSETS_TABLE, Database, TableName
from moldau.connect.sql.sink.offsets_table import OFFSETS, OLDER_ROWS, TOPIC_WRITER, WRITERS
from moldau.connect.sql.sink.tables import read_value
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.wrappers import names_connector

_SERVER_HEADER = "__debezium.context.connectorLogicalName"
_NAME_MAX = 220  # leaves room for a prefix and a checksum in the column `topic`
_HEARTBEATS = "__debezium-heartbeat"
_FOREIGN = f"{OLDER_ROWS}foreign"
_UNKNOWN = f"{OLDER_ROWS}unknown"


class Copy(NamedTuple):
    """A target table, and a topic whose records are written to it."""

    table: TableName
    topic: str


class Tracking(IntEnum):
    """What the sink knows about the snapshots that a table has received from a topic."""

    NONE = 0  # nothing is known, so earlier records may have been part of any snapshot
    UNMARKED = 1  # no record so far was marked as part of a snapshot
    STORED = 2  # the progress of the latest snapshot is stored


def source_of(record: SinkRecord) -> tuple[str | None, str | None]:
    """Return a CDC record's source server (its topic prefix) and table. Either is None if unknown."""
    if names_connector(record.value):
        source = record.value["source"]
        return str(source.get("name")), f"{source.get('schema') or source.get('db')}.{source.get('table')}"
    for name, content in record.headers:
        if name == _SERVER_HEADER and content:
            return content.decode(errors="replace"), None
    return None, None


def is_copy(database: Database, table: TableName) -> bool:
    """Return whether any sink has written change data capture records to the table."""
    is_writer = sa.and_(OFFSETS.c.partition == _number(database, table), OFFSETS.c.topic.startswith(TOPIC_WRITER))
    return database.connection.scalar(sa.select(OFFSETS.c.topic).where(is_writer).limit(1)) is not None


def is_captured_topic(database: Database, connector: str, topic: str) -> bool:
    """Return whether a sink has got change data capture records from the topic."""
    rows = sa.select(OFFSETS.c.topic).filter_by(connector=connector, topic=shortened(TOPIC_WRITER, topic))
    return database.connection.scalar(rows.limit(1)) is not None


def is_whole_copy(database: Database, table: TableName, *, may_have_older_rows: bool) -> bool:
    """Return whether the table is filled from one topic, and a sink tracks that topic's snapshots.

    With `may_have_older_rows`, the table may also have rows from before the sink first wrote to it.
    """
    select = sa.select(OFFSETS.c.topic, OFFSETS.c.next_offset).where(OFFSETS.c.partition == _number(database, table))
    rows = database.connection.execute(select).all()
    if not may_have_older_rows and any(text.startswith(OLDER_ROWS) for text, _ in rows):
        return False
    is_followed = any(text.startswith(TOPIC_WRITER) and tracking != Tracking.NONE for text, tracking in rows)
    return is_followed and all(len({text for text, _ in rows if text.startswith(kind)}) <= 1 for kind in WRITERS)


def _number(database: Database, table: TableName) -> int:
    """Return the checksum that identifies a target table in the offsets table's column `partition`."""
    return zlib.crc32(f"{table.schema or database.default_schema}.{table.table}".casefold().encode()) >> 1


class TableWriters:
    """Registers and looks up the topics and source tables that write to one connector's target tables."""

    def __init__(self, database: Database, connector: str) -> None:
        self._db = database
        self._connector = connector
        self._registered: set[tuple[int, str]] = set()

    def register(self, copy: Copy, sources: Iterable[tuple[str | None, str | None]], *, is_tracked: bool) -> None:
        """Register a topic and its source tables as writers of a target table. Call this before writing their records.

        Each registration is committed in its own transaction.
        """
        number = _number(self._db, copy.table)
        topic_text = shortened(TOPIC_WRITER, copy.topic)
        names = (pair for source in sources for pair in zip(WRITERS[1:], source, strict=True))
        texts = {shortened(kind, name) for kind, name in names if name is not None}
        for text in (topic_text, *sorted(texts)):
            if (number, text) in self._registered:
                continue
            # Another task may have inserted the row already.
            with suppress(sa.exc.IntegrityError), self._db.transaction():
                if self._db.connection.scalar(sa.select(OFFSETS.c.next_offset).where(self._row(number, text))) is None:
                    if text == topic_text and (older := self._older_rows(copy)):
                        self._insert(number, older)
                    self._insert(number, text)
                elif text == topic_text and not is_tracked:
                    self.track(copy, Tracking.NONE)
            self._registered.add((number, text))

    def source_tables(self, table: TableName) -> set[str]:
        """Return the source tables that are registered for a table, in lower case."""
        is_source = sa.and_(OFFSETS.c.partition == _number(self._db, table), OFFSETS.c.topic.startswith(WRITERS[2]))
        texts = self._db.connection.scalars(sa.select(OFFSETS.c.topic).where(is_source))
        return {text.removeprefix(WRITERS[2]).casefold() for text in texts}

    def _older_rows(self, copy: Copy) -> str | None:
        """Return a marker to store if the target table has rows but no registered writer. Otherwise return None.

        The marker is `_UNKNOWN` if an older release of this sink may have written the rows. It is `_FOREIGN` if the
        rows come from somewhere else.
        """
        try:
            self._db.quote(copy.table)
        except ValueError:  # The table's name is invalid. The error is reported when its records are written.
            return None
        rows = sa.select(sa.literal(1)).select_from(self._db.clause(copy.table)).limit(1)
        # Check for rows first and for writers second. Tasks register before they write, so rows that another task has
        # just written are never mistaken for older rows.
        if self._db.find(copy.table) is None or not self._has_any(rows) or is_copy(self._db, copy.table):
            return None
        offsets = sa.select(OFFSETS.c.topic).where(OFFSETS.c.topic == copy.topic, OFFSETS.c.next_offset > 0)
        return _UNKNOWN if self._has_any(offsets.where(OFFSETS.c.connector == self._connector).limit(1)) else _FOREIGN

    def _has_any(self, select: sa.Select[Any]) -> bool:
        """Return whether the query finds a row. Assume that it does if the user may not read the table."""
        return read_value(self._db, select, if_denied=True) is not None

    def older_rows(self, copy: Copy, *, is_routed: bool) -> str | None:
        """Check whether the table may have rows from an unregistered writer. Return the reason, or None.

        Args:
            copy: The table and its topic.
            is_routed: Whether a routing transform chose the topic. Several capture connectors may then write to it.
        """
        number = _number(self._db, copy.table)
        columns = OFFSETS.c
        select = sa.select(columns.connector, columns.topic)
        older = {text for _, text in self._db.connection.execute(select.where(columns.partition == number))}
        if _FOREIGN in older:
            return "the table had rows before this sink first wrote to it"
        if is_routed and (_UNKNOWN in older or not any(text.startswith(WRITERS[1]) for text in older)):
            return f"other capture connectors may be routed to {copy.topic} too"
        if _UNKNOWN in older:
            others = select.where(columns.connector != self._connector).distinct()
            rows = {(connector, text) for connector, text in self._db.connection.execute(others)}
            for connector, topic in sorted(rows):
                if not (
                    topic.startswith(("moldau:", _HEARTBEATS)) or (connector, shortened(TOPIC_WRITER, topic)) in rows
                ):
                    return f"the connector {connector} may have written to the table"
        return None

    def lock(self, copy: Copy, *, is_shared: bool) -> Tracking:
        """Lock the row that registers a topic as a table's writer, and return its `Tracking` value.

        The lock lasts until the transaction ends.
        """
        number = _number(self._db, copy.table)
        text = shortened(TOPIC_WRITER, copy.topic)
        select = sa.select(OFFSETS.c.next_offset).where(self._row(number, text)).with_for_update(read=is_shared)
        if (tracking := self._db.connection.scalar(select)) is None:  # The row was deleted by hand, so insert it again.
            self._insert(number, text)
        return Tracking(tracking or 0)

    def track(self, copy: Copy, tracking: Tracking) -> None:
        """Store the snapshot tracking state for a target table and its topic.

        This locks the state's row exclusively.
        """
        row = self._row(_number(self._db, copy.table), shortened(TOPIC_WRITER, copy.topic))
        self._db.connection.execute(OFFSETS.update().where(row).values(next_offset=int(tracking)))

    def sharing(self, copy: Copy, may_write: Callable[[str], bool]) -> str | None:
        """Return why another topic or source may also have written to the table, or None.

        Args:
            copy: The table and its topic.
            may_write: Returns whether a topic's records may go to the table. It is called for unregistered topics.
        """
        number = _number(self._db, copy.table)
        columns = OFFSETS.c
        is_relevant = sa.or_(columns.connector == self._connector, columns.partition == number)
        rows = self._db.connection.execute(sa.select(columns.topic, columns.partition).where(is_relevant)).all()
        names: dict[str, set[str]] = defaultdict(set)
        for text, partition in rows:
            if partition == number and text.startswith(WRITERS):
                kind, _, name = text.partition(" ")
                names[kind].add(name)
        for kind, of_kind in sorted(names.items()):
            if len(of_kind) > 1:
                return (
                    f"the table gets the records of more than one {kind.partition(':')[2]}: "
                    f"{', '.join(sorted(of_kind))}. If only one of them still has rows there, stop the sink and run "
                    f"DELETE FROM {OFFSETS_TABLE} WHERE {self._db.quote('partition')} = {number}"
                )
        texts = {text for text, _ in rows}
        for topic in sorted(texts - {copy.topic}):
            is_known = topic.startswith(("moldau:", _HEARTBEATS)) or shortened(TOPIC_WRITER, topic) in texts
            if not is_known and may_write(topic):
                return (
                    f"the table may also have rows of the topic {topic}. If that topic was only renamed, stop the "
                    f"sink, remove the old name from the sink's topics and from {OFFSETS_TABLE}, and run "
                    f"{snapshot_command()}"
                )
        return None

    def _row(self, number: int, text: str) -> sa.ColumnElement[bool]:
        columns = OFFSETS.c
        return sa.and_(columns.connector == self._connector, columns.topic == text, columns.partition == number)

    def _insert(self, number: int, text: str) -> None:
        row = {"connector": self._connector, "topic": text, "partition": number, "next_offset": 0}
        self._db.connection.execute(OFFSETS.insert().values(row))


def shortened(kind: str, name: object) -> str:
    """Return the prefix `kind` followed by the name. A long name is truncated and gets a checksum."""
    text = str(name)
    return kind + (text if len(text) <= _NAME_MAX else f"{text[:_NAME_MAX]}#{zlib.crc32(text.encode()):08x}")
