"""Stores the offsets of SQL sinks in the target database, in the same transaction as the rows.

    moldau_connect_offsets   connector | topic | partition | next_offset | topic_id | last_record | last_epoch

An update succeeds only if the row has the offset that this task last saw. A worker that has lost a partition without
noticing therefore cannot write duplicates.

`topic_id` is used to detect a recreated topic. It is NULL until a sink has opened the partition. Earlier releases had
no such column.

`last_record` identifies the record before `next_offset`, as `OFFSET:FINGERPRINT` or `OFFSET:lost`. It is ignored unless
OFFSET is `next_offset - 1`, because earlier releases advance `next_offset` without updating `last_record`.
`last_epoch` has that record's leader epoch, as `OFFSET:EPOCH`, and follows the same rule.

Rows whose topic begins with `moldau:` hold other state. No real topic can have such a name.

- `moldau:rounds` marks a sink that began in an earlier release, which let the database round values to fit a column.
  Such a sink keeps rounding. These rows are inserted when the column `topic_id` is added.
- `moldau:new` is 1 if the sink had no offsets at its start, and otherwise 0. It distinguishes a new sink from an
  upgraded sink. It is stored only when it is first needed: for change events, for the checks in `own_columns`, or
  to mark the schema that `current_schema` has chosen.
- The modules `dropped_copies`, `table_writers`, `target_watch`, `topic_modes` and `wrong_copies` add further rows.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property

import msgspec
import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from moldau.client.consumer.position_check import NO_EPOCH
from moldau.connect.fingerprinting import LOST, LastRecord
from moldau.connect.records import Offsets, SinkRecord, TopicPartition
from moldau.connect.sql.database import OFFSETS_TABLE, Database, TableName
from moldau.connect.sql.sink.tables import read_value
from moldau.serialization.changes.snapshot_command import snapshot_command

logger = logging.getLogger("moldau.connect")

_NAME = TableName(None, OFFSETS_TABLE)
_ROUNDS = "moldau:rounds"
TOPIC_WRITER = "moldau:topic "
# `table_writers` records in the offsets table which sources write to each target table. In those rows, the column
# `topic` begins with one of these prefixes.
WRITERS = (TOPIC_WRITER, "moldau:server ", "moldau:table ")
# A row with this prefix records whether a target table already had data when the sink first wrote to it.
OLDER_ROWS = "moldau:rows "
DECLARED = "moldau:declared"  # the prefix of the rows of `topic_modes`, which are kept like those of writers
_IS_NEW = TopicPartition("moldau:new", 0)
# Use a binary collation, because MySQL's default collations would treat the topics Orders and orders as equal.
_TEXT = sa.String(250).with_variant(mysql.VARCHAR(250, charset="utf8mb4", collation="utf8mb4_bin"), "mysql", "mariadb")
OFFSETS = sa.Table(
    OFFSETS_TABLE,
    sa.MetaData(),
    sa.Column("connector", _TEXT, primary_key=True),
    sa.Column("topic", _TEXT, primary_key=True),
    sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
    sa.Column("next_offset", sa.BigInteger, nullable=False),
    sa.Column("topic_id", sa.String(36)),
    sa.Column("last_record", sa.String(40)),
    sa.Column("last_epoch", sa.String(40)),
    mysql_engine="InnoDB",
    mariadb_engine="InnoDB",
)
_IS_WRITER = sa.or_(*map(OFFSETS.c.topic.startswith, (*WRITERS, OLDER_ROWS, DECLARED)))
_MOVE = (  # This statement is built only once, because building it takes longer than running it.
    OFFSETS.update()
    .where(
        OFFSETS.c.connector == sa.bindparam("name"),
        OFFSETS.c.topic == sa.bindparam("of_topic"),
        OFFSETS.c.partition == sa.bindparam("of_partition"),
        OFFSETS.c.next_offset == sa.bindparam("known"),
    )
    .values(next_offset=sa.bindparam("after"))
)
_MOVE_IN_TOPIC = _MOVE.where(OFFSETS.c.topic_id == sa.bindparam("of_id"))
# PostgreSQL moves all offsets with one statement. The rows are a single parameter, so that one prepared statement
# serves any number of partitions. They are locked in a fixed order, so that two tasks cannot deadlock.
_MOVE_ALL = """
UPDATE {table} AS stored SET next_offset = moves.after{assignments}
FROM (
    SELECT asked.* FROM json_to_recordset(CAST(:moves AS json)) AS asked (
        of_topic text, of_partition int, of_id text, known bigint, after bigint, last_record text, last_epoch text
    )
    JOIN {table} AS locked ON connector = :name AND topic = of_topic AND partition = of_partition
    WHERE next_offset = known{same_topic} ORDER BY of_topic COLLATE "C", of_partition FOR UPDATE OF locked
) AS moves
WHERE connector = :name AND topic = of_topic AND partition = of_partition
RETURNING topic, partition
"""
_NOTICED_BY = {
    "topic_id": "a recreated topic",
    "last_record": "a topic that was restored from a backup",
    "last_epoch": "where a restored topic's lost records begin",
}


class OffsetsMoved(RuntimeError):
    """The stored offset is not the one that this task knows. Nothing was written, and a restart reads the new one."""


class SinkOffsetsTable:
    """Reads and updates one connector's offsets. `known` has the offsets that this task last saw."""

    def __init__(self, database: Database, connector: str) -> None:
        """Create or upgrade the database table in which a SQL sink stores its Kafka offsets."""
        self.known: dict[TopicPartition, int] = {}
        self.last_records: dict[TopicPartition, LastRecord] = {}  # as the last call of `open` read them
        self._db = database
        self._connector = connector
        self._is_own = OFFSETS.c.connector == connector
        self._ids: Mapping[str, str] = {}
        self._opened: set[TopicPartition] = set()
        # The partitions that were revoked and assigned again since the last batch. Their next records are checked
        # against the stored offsets, so that none is written twice.
        self._reopened: set[TopicPartition] = set()
        self._is_age_noted = False
        self._create_table()
        self._has_ids = self._has_column("topic_id") or self._add_column("topic_id")
        self._has_fingerprints = self._has_column("last_record") or self._add_column("last_record")
        self._has_epochs = self._has_column("last_epoch") or self._add_column("last_epoch")

    def _create_table(self) -> None:
        try:
            with self._db.transaction():
                OFFSETS.create(self._db.connection, checkfirst=True)
        except (sa.exc.IntegrityError, sa.exc.ProgrammingError, sa.exc.OperationalError) as error:
            # Ignore the error if another task has just created the table.
            if error.connection_invalidated or not self._has_column("topic_id"):
                raise

    def _has_column(self, column: str) -> bool:
        with self._db.transaction():
            table = self._db.find(_NAME)
        return table is not None and column in table.columns

    def _add_column(self, column: str) -> bool:
        """Add a column to the offsets table of an earlier release. If that is denied, warn and return False."""
        try:
            with self._db.transaction():
                self._db.add_columns(_NAME, {column: OFFSETS.c[column].type})
                if column == "topic_id":
                    self._note_rounding_sinks()
        except self._db.statement_errors as error:
            if not self._has_column(column):  # If the column exists now, another task has just added it.
                logger.warning(
                    "%s cannot detect %s (%s); as the table's owner, run: ALTER TABLE %s ADD COLUMN %s %s",
                    self._connector,
                    _NOTICED_BY[column],
                    str(error).partition("\n")[0],
                    OFFSETS_TABLE,
                    column,
                    str(OFFSETS.c[column].type).lower(),
                )
                return False
        return True

    def _note_rounding_sinks(self) -> None:
        """Mark all connectors in the offsets table as older sinks that keep rounding values."""
        connectors = sa.select(OFFSETS.c.connector).distinct().where(OFFSETS.c.topic != _ROUNDS)
        for connector in self._db.connection.scalars(connectors).all():
            row = {"connector": connector, "topic": _ROUNDS, "partition": 0, "next_offset": 0}
            self._db.connection.execute(OFFSETS.insert().values(row))

    def rounds(self) -> bool:
        """Return whether the connector first ran in an earlier release that let columns round values."""
        rows = sa.select(OFFSETS.c.topic).where(self._is_own, ~_IS_WRITER)
        with self._db.transaction():
            topics = self._db.connection.scalars(rows).all()
        return _ROUNDS in topics if self._has_ids else bool(topics)

    def is_new(self) -> bool:
        """Return whether the connector was never run by an earlier release. Call this before the first batch."""
        rows = sa.select(OFFSETS.c.topic, OFFSETS.c.next_offset).where(self._is_own, ~_IS_WRITER)
        with self._db.transaction():
            offsets = {topic: offset for topic, offset in self._db.connection.execute(rows)}  # noqa: C416
        self._is_age_noted = _IS_NEW.topic in offsets
        return bool(offsets.get(_IS_NEW.topic, not offsets))

    def note_age(self, *, is_new: bool) -> None:
        """Store whether the connector is new or was upgraded from an earlier release. An existing entry is kept.

        A connector is new if it had no offsets at its first start. That must be stored, because it has offsets later.
        """
        if not self._is_age_noted:
            # Another task may have inserted the row already.
            with suppress(sa.exc.IntegrityError), self._db.transaction():
                self._insert(_IS_NEW, int(is_new), None)
            self._is_age_noted = True

    def open(
        self,
        partitions: Sequence[TopicPartition],
        topic_ids: Mapping[str, str],
        check_restart: Callable[[TopicPartition, int], None] = lambda _place, _offset: None,
    ) -> Offsets:
        """Take over these partitions and return their stored offsets.

        If a topic was recreated, its partitions restart at 0. `check_restart` is first called for each such partition,
        inside the transaction. If it raises, no offset changes.
        """
        self._ids = dict(topic_ids) if self._has_ids else {}
        stored_id = OFFSETS.c.topic_id if self._has_ids else sa.null()
        stored_record = OFFSETS.c.last_record if self._has_fingerprints else sa.null()
        query = sa.select(OFFSETS.c.topic, OFFSETS.c.partition, OFFSETS.c.next_offset, stored_id, stored_record)
        stored_epoch = OFFSETS.c.last_epoch if self._has_epochs else sa.null()
        self.last_records = {}
        wanted = set(partitions)
        offsets: dict[TopicPartition, int] = {}
        self._db.take_over(self._lock_names(partitions))
        with self._db.transaction():
            rows = self._db.connection.execute(query.add_columns(stored_epoch).where(self._is_own)).all()
            for topic, number, offset, topic_id, last_record, last_epoch in rows:
                place = TopicPartition(topic, number)
                if place not in wanted:
                    continue
                offsets[place] = offset
                current = self._ids.get(topic, topic_id)
                if (fingerprint := _value_at(last_record, offset - 1)) and topic_id in (None, current):
                    epoch = int(_value_at(last_epoch, offset - 1) or NO_EPOCH)
                    self.last_records[place] = LastRecord(offset - 1, fingerprint, epoch)
                if current == topic_id:
                    continue
                if topic_id is not None:
                    check_restart(place, offset)
                    logger.warning(
                        "%s reads %s-%d from its start: the stored offset %d belongs to another topic (id %s, now "
                        "%s). Existing rows stay; for a database copy, run %s to remove stale rows",
                        self._connector,
                        topic,
                        number,
                        offset,
                        topic_id,
                        current,
                        snapshot_command(table=topic),
                    )
                    offsets[place] = 0
                row = OFFSETS.update().where(self._of(place), OFFSETS.c.next_offset == offset)
                self._db.connection.execute(row.values(topic_id=current, next_offset=offsets[place]))
        self.close(partitions)
        self.known.update(offsets)
        self._reopened |= self._opened & offsets.keys()
        self._opened |= wanted
        return offsets

    def mark_lost(self, offsets: Offsets) -> None:
        """Mark the record just before each offset as lost. Do nothing if the column `last_record` is missing."""
        with self._db.transaction():
            for place, offset in sorted(offsets.items()):
                if self._has_fingerprints:
                    row = OFFSETS.update().where(self._of(place), OFFSETS.c.next_offset == offset)
                    self._db.connection.execute(row.values(last_record=f"{offset - 1}:{LOST}"))

    def _last_record_columns(self, record: LastRecord | None) -> dict[str, str | None]:
        """Return a record's fingerprint and leader epoch as values for the offsets table.

        A value is left out if the table lacks its column.
        """
        columns: dict[str, str | None] = {}
        if self._has_fingerprints:
            columns["last_record"] = None if record is None else f"{record.offset}:{record.fingerprint}"
        if self._has_epochs:
            columns["last_epoch"] = None if record is None else f"{record.offset}:{record.epoch}"
        return columns

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        """Forget the cached offsets of partitions that this task no longer owns."""
        for place in partitions:
            self.known.pop(place, None)
            self._reopened.discard(place)

    def require_current(self, records: Sequence[SinkRecord]) -> None:
        """Raise OffsetsMoved if the records are stale, because this task has since lost and regained their partition.

        Another task may have written these records meanwhile. `move` detects other writers by comparing the stored
        offset with the offset that this task last read. That does not work here, because the task read the offset again
        when it regained the partition.
        """
        for record in records if self._reopened else ():
            if (place := record.origin) in self._reopened and record.offset < self.known[place]:
                raise self._moved(place)
        self._reopened.clear()

    def hold(self, partitions: Iterable[TopicPartition]) -> None:
        """Mark this transaction as the writer of these partitions.

        If this task freezes, the next owner of a partition can then end the transaction.
        """
        self._db.hold(self._lock_names(partitions))

    def _lock_names(self, partitions: Iterable[TopicPartition]) -> list[str]:
        return [f"{self._connector} {topic} {number}" for topic, number in partitions]

    def _moved(self, place: TopicPartition) -> OffsetsMoved:
        return OffsetsMoved(
            f"another worker writes {place.topic}-{place.partition} for the connector {self._connector}: "
            "the stored offsets have moved"
        )

    def move(self, after: Offsets, last_records: Mapping[TopicPartition, LastRecord]) -> None:
        """Advance the offsets in the current transaction. Raise OffsetsMoved if another task has changed them."""
        self.hold(after)
        moves: dict[TopicPartition, dict[str, object]] = {}
        # Write the rows in a fixed order, so that two tasks cannot deadlock.
        for place, offset in sorted(after.items()):
            known = self.known.get(place)
            topic_id = self._ids.get(place.topic)
            columns = self._last_record_columns(last_records.get(place))
            if known is None:
                try:
                    self._insert(place, offset, topic_id, **columns)
                except sa.exc.IntegrityError:
                    raise self._moved(place) from None
            else:
                row = {"of_topic": place.topic, "of_partition": place.partition, "known": known, "after": offset}
                moves[place] = row | columns | ({"of_id": topic_id} if topic_id else {})
        if (conflict := self._first_conflict(moves)) is not None:
            raise self._moved(conflict)

    def _first_conflict(self, moves: Mapping[TopicPartition, Mapping[str, object]]) -> TopicPartition | None:
        """Carry out the moves, and return the first partition whose stored offset is not the known one, or None."""
        connection = self._db.connection
        if len(moves) > 1 and connection.dialect.name == "postgresql":
            values = {"name": self._connector, "moves": msgspec.json.encode(list(moves.values())).decode()}
            result = connection.execute(self._move_all, values)
            if result.rowcount == len(moves):
                result.close()
                return None
            return min(moves.keys() - {TopicPartition(*row) for row in result}, default=None)
        return next((place for place, row in moves.items() if not self._compare_and_set(row)), None)

    @cached_property
    def _move_all(self) -> sa.TextClause:
        """The statement `_MOVE_ALL`, without the columns that the table lacks."""
        assignments = "".join(f", {column} = moves.{column}" for column in self._last_record_columns(None))
        same_topic = " AND (of_id IS NULL OR topic_id = of_id)" if self._has_ids else ""
        return sa.text(_MOVE_ALL.format(table=OFFSETS_TABLE, assignments=assignments, same_topic=same_topic))

    def _compare_and_set(self, row: Mapping[str, object]) -> bool:
        """Set a partition's offset if it is still the known one, and return whether it was set."""
        connection = self._db.connection
        # SQLAlchemy adds each parameter that is named after a column to the SET clause.
        values = {"name": self._connector, **row}
        move = _MOVE_IN_TOPIC if "of_id" in row else _MOVE
        if connection.dialect.supports_sane_rowcount:
            return connection.execute(move, values).rowcount == 1
        assert move.whereclause is not None
        locked = sa.select(OFFSETS.c.next_offset).where(move.whereclause).with_for_update()
        if connection.scalar(locked, values) is None:
            return False
        connection.execute(move, values)
        return True

    def change(self, offsets: Mapping[TopicPartition, int | None] | None, emptied: Sequence[TableName] = ()) -> None:
        """Set the given offsets, and delete each one that is None. If `offsets` is None, delete them all.

        All rows of the tables in `emptied` are deleted in the same transaction.
        """
        with self._db.transaction():
            for table in emptied:
                self._db.connection.execute(self._db.clause(table).delete())
            # Keep the rows that say which source writes to each table, but reset their snapshot state.
            writers = OFFSETS.update().where(self._is_own, _IS_WRITER)
            self._db.connection.execute(writers.values(next_offset=0))
            if offsets is None:
                is_offset = OFFSETS.c.topic.not_in([_ROUNDS, _IS_NEW.topic])
                delete = OFFSETS.delete().where(self._is_own, is_offset, ~_IS_WRITER)
                self._db.connection.execute(delete)
                return
            for place, offset in offsets.items():
                self._db.connection.execute(OFFSETS.delete().where(self._of(place)))
                if offset is not None:
                    self._insert(place, offset, None)

    def _insert(self, place: TopicPartition, offset: int, topic_id: str | None, **columns: str | None) -> None:
        row = {"connector": self._connector, "topic": place.topic, "partition": place.partition, "next_offset": offset}
        self._db.connection.execute(
            OFFSETS.insert().values(row | columns | ({"topic_id": topic_id} if topic_id else {}))
        )

    def _of(self, place: TopicPartition) -> sa.ColumnElement[bool]:
        """Return the SQL condition for this connector's row of a partition."""
        return sa.and_(self._is_own, OFFSETS.c.topic == place.topic, OFFSETS.c.partition == place.partition)


def has_state(database: Database, connector: str) -> bool:
    """Return whether the database has a readable offsets table with a row of this connector."""
    rows = sa.select(OFFSETS.c.topic).where(OFFSETS.c.connector == connector).limit(1)
    with database.transaction():
        return database.find(_NAME) is not None and read_value(database, rows, if_denied=None) is not None


def _value_at(text: str | None, offset: int) -> str:
    """Return the VALUE of the text `OFFSET:VALUE`, or "" if the text is about another offset."""
    stored_offset, _, value = (text or "").partition(":")
    return value if stored_offset == str(offset) else ""
