"""An upgraded sink keeps a log record's `level` or `time` out of a column that has that name for another purpose.

The parsers of releases 0.2 and 0.3 removed these fields. A sink that had offsets before its upgrade therefore leaves
them out of a column with a default, a `CHECK`, a unique or foreign key, or an enum. It does write them if the table's
first 10,000 rows already have such values, if `fields.whitelist` names them, or with
`moldau.log.columns.required=true`.

With `pk.mode=record_value` and no `pk.fields`, such a `level` or `time` is in the key only if the table's primary key
has it.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any

import sqlalchemy as sa

from moldau.connect.parsing.common_fields import REPEATED_FIELDS, SOURCE_OF
from moldau.connect.parsing.precise_times import zone_offset_ms
from moldau.connect.parsing.severity import severity_of_level
from moldau.connect.parsing.timestamps import TimestampParser
from moldau.connect.sql.database import Database, SqlTable, TableName

_SAMPLED_ROWS = 10_000


class OwnColumns:
    """Its methods run in the sink's transaction. A new sink, which no earlier release has run, writes every column."""

    def __init__(self, database: Database, *, is_new_sink: bool) -> None:
        self.has_met_constraint = False  # whether the sink's age has decided anything
        self._db = database
        self._is_new_sink = is_new_sink
        self._times = TimestampParser(UTC, lambda: time.time_ns() // 1_000_000)
        self._known: dict[TableName, tuple[object, frozenset[str]]] = {}  # with the shape that they hold for

    def fields(self, table: SqlTable | None, fields: Collection[str]) -> frozenset[str]:
        """Return those of these fields whose column is the table's own."""
        if table is None:
            return frozenset()
        if table.name not in self._known or self._known[table.name][0] != table.shape:
            self._known[table.name] = table.shape, self._find(table)
        return self._known[table.name][1].intersection(fields)

    def is_repeated(self, field: str, row: Mapping[str, Any]) -> bool:
        """Return whether the field says what a common field says. Other values were always written."""
        value, common = row[field], SOURCE_OF[field]
        if common == "severity":
            return severity_of_level(value) is not None
        if common == "message":
            return value is not None and value == row.get("message")
        own_ms, common_ms = self._millis(value), self._millis(row.get("timestamp"))
        if own_ms is None or common_ms is None:  # a transform has renamed the timestamp
            return own_ms is not None and type(value) is str and ":" in value and "." in value
        return zone_offset_ms(own_ms, common_ms) is not None

    def offset_ms(self, field: str, row: Mapping[str, Any]) -> int | None:
        """Return the offset from UTC with which a time without a zone is the row's `timestamp`, or None."""
        own_ms, common_ms = self._millis(row[field]), self._millis(row.get("timestamp"))
        return None if own_ms is None or common_ms is None else zone_offset_ms(own_ms, common_ms)

    def _find(self, table: SqlTable) -> frozenset[str]:
        columns = {field: column for field in REPEATED_FIELDS if (column := table.column(field)) is not None}
        defaults = self._db.constrained(table, columns.values()) if columns and not table.traits.is_view else {}
        self.has_met_constraint |= bool(defaults)
        constrained = (field for field, column in columns.items() if column in defaults and not self._is_new_sink)
        return frozenset(field for field in constrained if not self._is_written(table, field, defaults[columns[field]]))

    def _is_written(self, table: SqlTable, field: str, default: str | None) -> bool:
        """Whether the column already has such values, as after a transform that adds the field."""
        names = {name: column for name in (field, SOURCE_OF[field]) if (column := table.column(name)) is not None}
        query = sa.select(*map(self._db.column, names.values())).select_from(self._db.clause(table.name))
        try:
            with self._db.connection.begin_nested():
                sample = self._db.connection.execute(query.limit(_SAMPLED_ROWS)).all()
        except (sa.exc.ProgrammingError, sa.exc.OperationalError) as error:  # the user may only insert
            if error.connection_invalidated or self._db.is_transient(error.orig or error):
                raise
            return False
        rows = (dict(zip(names, row, strict=True)) for row in sample if row[0] is not None and str(row[0]) != default)
        repeats = [self.is_repeated(field, row) for row in rows]
        # The time of loading can be that of some lines.
        return any(repeats) and (SOURCE_OF[field] != "timestamp" or all(repeats))

    def _millis(self, value: Any) -> int | None:
        return self._times.read(value.isoformat() if isinstance(value, datetime) else str(value))
