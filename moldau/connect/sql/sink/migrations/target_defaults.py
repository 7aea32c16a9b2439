"""Warns if a nullable target column has a default, but is missing from change data capture (CDC) records.

There are two possible causes. The records may be from before the source added the column; the target then stores its
default where the source may have NULL. Or the column may exist only in the target; the default is then intended.

The cause becomes clear only if a later record has the column. This task may never see such a record, so it warns at
once.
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
    """Warns if the target table fills a column of CDC rows with its default. Methods run in the sink's transaction."""

    def __init__(self, database: Database) -> None:
        self._db = database
        self._checked: set[tuple[TableName, str]] = set()

    def check(self, table: SqlTable, samples: Sequence[SinkRecord]) -> None:
        """Warn about each nullable column that has a default and is missing from the records.

        `samples` has one record for each schema.
        """
        for record in samples:
            if record.value is None or record.value_schema is None:
                continue
            for column in sorted(table.columns.keys() - set(map(table.column, record.value_schema.fields))):
                self._warn(table, column)

    def _warn(self, table: SqlTable, column: str) -> None:
        """Warn once that captured rows lack this column, if it is nullable and has a default."""
        if column in table.traits.not_null or column in table.generated or (table.name, column) in self._checked:
            return
        self._checked.add((table.name, column))
        described = sa.inspect(self._db.connection).get_columns(table.name.table, table.name.schema)
        if any(other["name"] == column and other["default"] not in (None, "NULL") for other in described):
            logger.warning(
                "captured rows of %s lack the column %s, so they get the target's default. In the source, the value "
                "may be NULL instead. If no new snapshot follows, %s",
                table.name,
                column,
                READ_AGAIN,
            )
