"""A target's default fills the rows of records that are older than the column.

The sink warns once in each run of a nullable column with a default that captured records lack. When you create a copy
from an old topic, send a snapshot signal.

Implementation:
Notices that a target's default has filled a column in captured rows that are older than the column.

Until a record has the field, such a column cannot be told from one that only the target has, whose default is wanted.
The warning does not wait for that record, because another task or a later run may get it.
"""

from __future__ import annotations

import logging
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
        self._checked: set[tuple[TableName, str]] = set()

    def check(self, table: SqlTable, samples: Sequence[SinkRecord]) -> None:
        """Warn of the defaults that rows will get. `samples` has a captured record of each schema."""
        for record in samples:
            if record.value is None or record.value_schema is None:
                continue
            for column in sorted(table.columns.keys() - set(map(table.column, record.value_schema.fields))):
                self._warn(table, column)

    def _warn(self, table: SqlTable, column: str) -> None:
        if column in table.traits.not_null or column in table.generated or (table.name, column) in self._checked:
            return
        self._checked.add((table.name, column))
        described = sa.inspect(self._db.connection).get_columns(table.name.table, table.name.schema)
        if any(other["name"] == column and other["default"] not in (None, "NULL") for other in described):
            logger.warning(
                "captured rows of %s lack the column %s, and get its default in the target. If the source has that "
                "column too, they may be NULL there: unless capture reads the table again, %s",
                *(table.name, column, READ_AGAIN),
            )
