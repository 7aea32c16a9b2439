"""A target's default fills the rows of records that are older than the column.

The sink warns if the same run later gets the field. When you create a copy from an old topic, send a snapshot signal.

Implementation:
Notices that a target's default has filled a column in captured rows that are older than the column.

Until a record has the field, such a column cannot be told from one that only the target has, whose default is wanted.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Sequence

import sqlalchemy as sa

from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import Database, SqlTable, TableName
from moldau.connect.sql.sink.tables import READ_AGAIN

logger = logging.getLogger("moldau.connect")


class TargetDefaults:
    """Its methods run in the sink's transaction."""

    def __init__(self, database: Database) -> None:
        self._db = database
        self._lacked: defaultdict[TableName, set[str]] = defaultdict(set)
        self._checked: set[tuple[TableName, str]] = set()

    def check(self, table: SqlTable, samples: Sequence[SinkRecord]) -> None:
        """Call it with a captured record of each schema that is about to be written, the oldest first."""
        lacked = self._lacked[table.name]
        for record in samples:
            if record.value is None or record.value_schema is None:
                continue
            columns = set(map(table.column, record.value_schema.fields))
            for column in sorted(lacked & columns):
                self._warn(table, column)
            lacked |= {column for column in table.columns if column not in columns}

    def _warn(self, table: SqlTable, column: str) -> None:
        if column in table.traits.not_null or column in table.generated or (table.name, column) in self._checked:
            return
        self._checked.add((table.name, column))
        described = sa.inspect(self._db.connection).get_columns(table.name.table, table.name.schema)
        if any(other["name"] == column and other["default"] not in (None, "NULL") for other in described):
            logger.warning(
                "rows of %s that are older than the column %s have got its default in the target, and may be NULL in "
                "the source. Unless capture reads the table again for that column, %s",
                *(table.name, column, READ_AGAIN),
            )
