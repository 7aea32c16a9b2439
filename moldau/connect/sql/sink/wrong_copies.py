"""Records the target tables that have missed a change, until a later snapshot repairs them.

The entries are rows of `moldau_connect_offsets`, so they are committed with the batch and survive a restart:

    topic                       partition                next_offset
    moldau:wrong CAUSE TABLE    the change's partition   the id of the last snapshot that began before the change, or 0

The partition is part of the key, so that tasks that share a topic never insert the same row.
"""

from __future__ import annotations

import logging
from collections import Counter

import sqlalchemy as sa

from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import Database, TableName
from moldau.connect.sql.sink.offsets_table import OFFSETS
from moldau.serialization.changes.snapshot_marks import find_mark

logger = logging.getLogger("moldau.connect")

_PREFIX = "moldau:wrong"
_MESSAGES = {  # The warning for each cause. The cause is also the name of a metric.
    "skipped_keyless_records": "The copy of %s is wrong: the source has lost its key, so changes are skipped. Give it "
    "a primary key again. Or drop the copy's key, restart this sink, and send a signal for a blocking snapshot.",
    "unmatched_rows": "The copy of %s is wrong: a changed row is missing. If capture does not read the table again, "
    "send a signal for a blocking snapshot. If this recurs, give the source a primary key.",
    "unavailable_values": "The copy of %s is wrong: it lacks a large value of a row whose key changed. Give the source "
    "REPLICA IDENTITY FULL, and send a snapshot signal.",
    "incomplete_topics": "The copy of %s may lack rows, because retention has removed records that this sink had not "
    "read. Set the topic's retention.ms=-1, and run `moldau connector snapshot NAME TABLE`.",
    "dropped_copies": "The copy of %s is wrong: it was dropped, and lacks its earlier rows. Send a snapshot signal, "
    "which must be blocking if the source has no key.",
}


class WrongCopies:
    """Tracks the target tables that differ from their source tables because they have missed a change.

    Each such table has a marker row in the sink's offsets table. `add` and `repaired` run in the sink's transaction.
    """

    def __init__(self, database: Database, connector: str, counts: Counter[str]) -> None:
        self._db = database
        self._connector = connector
        self._counts = counts
        self._is_own = sa.and_(OFFSETS.c.connector == connector, OFFSETS.c.topic.startswith(_PREFIX))
        self._may_exist = True

    def add(self, table: TableName, cause: str, record: SinkRecord, count: int) -> None:
        """Count the changes that a table has missed, and mark it as wrong. `record` is the last missed change."""
        self._counts[cause] += count
        mark = find_mark(record.headers)
        self.mark(table, cause, record.partition, None if mark is None else mark.id)

    def mark(self, table: TableName | str, cause: str, partition: int, snapshot: int | None) -> None:
        """Mark a table as wrong. With `snapshot`, only a snapshot with a higher id repairs it."""
        self._may_exist = True
        key = {"connector": self._connector, "topic": f"{_PREFIX} {cause} {table}", "partition": partition}
        if self._db.connection.scalar(sa.select(OFFSETS.c.topic).filter_by(**key)) is None:
            self._db.connection.execute(OFFSETS.insert().values(next_offset=0, **key))
            logger.warning("%s: %s", self._connector, _MESSAGES[cause] % (table,))
        if snapshot is not None:
            self._db.connection.execute(OFFSETS.update().filter_by(**key).values(next_offset=snapshot))

    def repaired(self, table: TableName, snapshot: int) -> None:
        """Record that a snapshot has repaired a target table.

        The table stays marked as wrong if it has missed a change since that snapshot began.
        """
        is_of_table = OFFSETS.c.topic.in_([f"{_PREFIX} {cause} {table}" for cause in _MESSAGES])
        is_repaired = sa.and_(self._is_own, is_of_table, OFFSETS.c.next_offset < snapshot)
        # Look before deleting, because in MySQL even a DELETE that matches nothing locks a range of the table.
        if self._db.connection.scalar(sa.select(OFFSETS.c.topic).where(is_repaired)):
            self._db.connection.execute(OFFSETS.delete().where(is_repaired))

    def describe(self) -> str:
        """Return a message about the tables that differ from their source, or "" if there are none.

        While a table is marked as wrong, each call queries the database, because another task may have repaired it.
        """
        tables: dict[str, list[str]] = {}
        if self._may_exist:
            with self._db.transaction():
                for text in sorted(set(self._db.connection.scalars(sa.select(OFFSETS.c.topic).where(self._is_own)))):
                    _, cause, table = text.split(" ", 2)
                    tables.setdefault(cause, []).append(table)
        self._may_exist = bool(tables)
        return " ".join(message % ", ".join(tables[cause]) for cause, message in _MESSAGES.items() if cause in tables)
