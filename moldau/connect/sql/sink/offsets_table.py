"""The offsets of SQL sinks, stored in the target database and updated in the same transaction as the rows.

    moldau_connect_offsets   connector | topic | partition | next_offset | topic_id

An update requires the offset that this task last wrote, so a worker that lost a partition without noticing cannot
duplicate its successor's rows. `topic_id` is NULL until a sink has opened the partition; earlier releases had no such
column.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

import sqlalchemy as sa

from moldau.connect.records import Offsets, TopicPartition
from moldau.connect.sql.database import OFFSETS_TABLE, Database, TableName

logger = logging.getLogger("moldau.connect")

_NAME = TableName(None, OFFSETS_TABLE)
_TABLE = sa.Table(
    OFFSETS_TABLE,
    sa.MetaData(),
    sa.Column("connector", sa.String(250), primary_key=True),
    sa.Column("topic", sa.String(250), primary_key=True),
    sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
    sa.Column("next_offset", sa.BigInteger, nullable=False),
    sa.Column("topic_id", sa.String(36)),
)
_MOVE = (  # built once: SQLAlchemy takes longer to build it than to run it
    _TABLE.update()
    .where(
        _TABLE.c.connector == sa.bindparam("name"),
        _TABLE.c.topic == sa.bindparam("of_topic"),
        _TABLE.c.partition == sa.bindparam("of_partition"),
        _TABLE.c.next_offset == sa.bindparam("known"),
    )
    .values(next_offset=sa.bindparam("after"))
)
_MOVE_IN_TOPIC = _MOVE.where(_TABLE.c.topic_id == sa.bindparam("of_id"))


class SinkOffsetsTable:
    """One connector's offsets. `known` has those that this task has read or committed."""

    def __init__(self, database: Database, connector: str) -> None:
        self.known: dict[TopicPartition, int] = {}
        self._db = database
        self._connector = connector
        self._ids: Mapping[str, str] = {}
        self._create_table()
        self._has_ids = self._has_id_column() or self._add_id_column()

    def _create_table(self) -> None:
        try:
            with self._db.transaction():
                _TABLE.create(self._db.connection, checkfirst=True)
        except (sa.exc.IntegrityError, sa.exc.ProgrammingError, sa.exc.OperationalError) as error:
            if error.connection_invalidated or not self._has_id_column():  # else another task has just created it
                raise

    def _has_id_column(self) -> bool:
        with self._db.transaction():
            table = self._db.find(_NAME)
        return table is not None and "topic_id" in table.columns

    def _add_id_column(self) -> bool:
        try:
            with self._db.transaction():
                self._db.add_columns(_NAME, {"topic_id": _TABLE.c.topic_id.type})
        except self._db.statement_errors as error:
            if not self._has_id_column():  # else another task has just added it
                logger.warning(
                    "%s cannot notice a recreated topic (%s); as the table's owner, run: "
                    "ALTER TABLE %s ADD COLUMN topic_id varchar(36)",
                    *(self._connector, str(error).partition("\n")[0], OFFSETS_TABLE),
                )
                return False
        return True

    def open(self, partitions: Sequence[TopicPartition], topic_ids: Mapping[str, str]) -> Offsets:
        """The stored offsets of these partitions; 0 where the offset is that of another topic of the same name."""
        self._ids = dict(topic_ids) if self._has_ids else {}
        stored_id = _TABLE.c.topic_id if self._has_ids else sa.null()
        mine = sa.select(_TABLE.c.topic, _TABLE.c.partition, _TABLE.c.next_offset, stored_id)
        wanted = set(partitions)
        offsets: dict[TopicPartition, int] = {}
        with self._db.transaction():
            found = self._db.connection.execute(mine.where(_TABLE.c.connector == self._connector)).all()
            for topic, number, offset, topic_id in found:
                place = TopicPartition(topic, number)
                if place not in wanted:
                    continue
                offsets[place] = offset
                current = self._ids.get(topic, topic_id)
                if current == topic_id:
                    continue
                if topic_id is not None:
                    logger.warning(
                        "%s reads %s-%d from its start: the stored offset %d is that of another topic (id %s, now %s)",
                        *(self._connector, topic, number, offset, topic_id, current),
                    )
                    offsets[place] = 0
                row = _TABLE.update().where(self._of(place), _TABLE.c.next_offset == offset)
                self._db.connection.execute(row.values(topic_id=current, next_offset=offsets[place]))
        self.known.update(offsets)
        return offsets

    def move(self, after: Offsets) -> None:
        """Compare and set the offsets, in a transaction. Fails if another worker has moved them."""
        for place, offset in after.items():
            known, topic_id = self.known.get(place), self._ids.get(place.topic)
            if known is None:
                self._insert(place, offset, topic_id)
                continue
            values = {"name": self._connector, "of_topic": place.topic, "of_partition": place.partition}
            values |= {"known": known, "after": offset, **({"of_id": topic_id} if topic_id else {})}
            if self._db.connection.execute(_MOVE_IN_TOPIC if topic_id else _MOVE, values).rowcount != 1:
                raise RuntimeError(
                    f"another worker writes {place.topic}-{place.partition} for the connector {self._connector}"
                )

    def change(self, offsets: Mapping[TopicPartition, int | None] | None) -> None:
        """Set or delete offsets; None deletes all."""
        with self._db.transaction():
            if offsets is None:
                self._db.connection.execute(_TABLE.delete().where(_TABLE.c.connector == self._connector))
                return
            for place, offset in offsets.items():
                self._db.connection.execute(_TABLE.delete().where(self._of(place)))
                if offset is not None:
                    self._insert(place, offset, None)

    def _insert(self, place: TopicPartition, offset: int, topic_id: str | None) -> None:
        row = {"connector": self._connector, "topic": place.topic, "partition": place.partition, "next_offset": offset}
        self._db.connection.execute(_TABLE.insert().values(row | ({"topic_id": topic_id} if topic_id else {})))

    def _of(self, place: TopicPartition) -> sa.ColumnElement[bool]:
        columns = _TABLE.c
        return sa.and_(
            columns.connector == self._connector, columns.topic == place.topic, columns.partition == place.partition
        )
