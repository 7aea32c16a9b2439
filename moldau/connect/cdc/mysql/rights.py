"""Checks that the connector's MySQL user may read the captured tables.

The catalog hides the tables and columns that the user may not read, but the binlog has their changes. A snapshot would
therefore leave them out without an error.

If the user has no global SELECT privilege, the connector stores the readable tables in its offset. When a later GRANT
makes another table readable, the connector takes a snapshot of that table.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence

import msgspec

from moldau.connect.cdc.mysql.connection import quoted
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId, plain_names
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position
from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.connect")

_READABLE = "moldau_readable"
# A name that no table or database has. The server checks privileges before it looks for a table. The error from
# selecting this name therefore shows whether the user has a database-wide or global privilege.
_ABSENT = "moldau no such name"


class _Readable(msgspec.Struct, omit_defaults=True):
    databases: list[str] = []  # the databases in which all tables are readable
    tables: list[TableId] = []
    parts: list[tuple[TableId, list[str]]] = []  # the partly readable tables, each with its readable columns


class Rights:
    """Tracks which captured tables and columns the user may read."""

    def __init__(self, settings: BinlogSettings, server: Server, position: Position | None) -> None:
        self._settings = settings
        self._server = server
        # The readable databases, tables and columns. This is None if the user may read everything, or if the stored
        # offset does not list the user's rights.
        self._readable = unpack(position[_READABLE], _Readable) if position and _READABLE in position else None
        self.position: Position = {}  # to be merged into each offset

    def require_listed(self, tables: Sequence[TableId], added: Iterable[TableId]) -> None:
        """Raise ConfigError if the user may not read a table in `added`.

        Any other unreadable table causes only a warning, because it may not exist.

        Args:
            tables: The captured tables that the catalog shows.
            added: The tables whose rows are about to be read.
        """
        settings = self._settings
        server = self._server
        if not settings.reads_existing_rows or server.may_read(TableId(_ABSENT, _ABSENT)):
            return
        hidden = settings.named_tables(without=tables)
        denied = [table for table in hidden if _needs_rows(settings, table) and not server.may_read(table)]
        denied += [table for table in tables if _needs_rows(settings, table) and self._lacks_columns(table)]
        if required := sorted(set(denied).intersection(added)):
            raise ConfigError(_denial(server, required))
        if denied:
            logger.warning("%s: %s", settings.name, _denial(server, denied))
        elif not _are_plain_names(settings.table_include):
            for database in sorted({table.namespace for table in tables}):
                if not server.may_read(TableId(database, _ABSENT)):
                    logger.warning(
                        "%s sees only the tables of %s that its user may read. To capture other tables, run: %s",
                        settings.name,
                        database,
                        f"GRANT SELECT ON {quoted(database)}.* TO {server.account};",
                    )

    def _lacks_columns(self, table: TableId) -> bool:
        """Return whether the user certainly lacks the right to read a captured column of the table.

        The catalog hides the names of unreadable columns. With `column.include.list` or `column.exclude.list`, it may
        therefore be unknown whether they are captured. In that case, return False. The check is repeated at the table's
        first change, because the binlog has all column names.
        """
        settings = self._settings
        server = self._server
        if server.may_read(table):
            return False
        if settings.column_include:
            named = [parts[2] for parts in plain_names(settings.column_include) if _is_column_of(table, parts)]
            return not all(server.may_read(table, quoted(column)) for column in named)
        if not settings.column_exclude:
            return True
        excluded = plain_names(settings.column_exclude)
        return _are_plain_names(settings.column_exclude) and not any(_is_column_of(table, name) for name in excluded)

    def newly_readable(self, tables: Sequence[TableId]) -> list[TableId]:
        """Record the user's current rights, and return the tables that became readable or gained readable columns."""
        before = self._readable
        now = self._current(tables)
        self._readable, self.position = now, {} if now is None else {_READABLE: pack(now)}
        if before is None or before == now:
            return []
        whole = set(before.tables)
        parts = dict(before.parts)
        parts_now = dict(now.parts if now else ())
        return [
            table
            for table in tables
            if table.namespace not in before.databases and table not in whole and _needs_rows(self._settings, table)
            if table not in parts or table not in parts_now or not set(parts[table]).issuperset(parts_now[table])
        ]

    def _current(self, tables: Sequence[TableId]) -> _Readable | None:
        """Return the readable databases, tables and columns among the captured ones.

        None means that all are readable.
        """
        server = self._server
        if server.may_read(TableId(_ABSENT, _ABSENT)):
            return None
        visible = server.control.rows("SELECT CAST(SCHEMA_NAME AS CHAR) FROM information_schema.SCHEMATA")
        captured = sorted(name for (name,) in visible if self._settings.captures_database(name))
        readable = _Readable([name for name in captured if server.may_read(TableId(name, _ABSENT))])
        whole = set(self._readable.tables if self._readable else ())
        for table in tables:
            if table.namespace in readable.databases:
                continue
            if table in whole or server.may_read(table):
                readable.tables.append(table)
            else:
                columns = [row[0] for row in server.control.rows(f"SHOW COLUMNS FROM {quoted(*table)}")]
                readable.parts.append((table, columns))
        return readable


def require_readable(settings: BinlogSettings, server: Server, table: TableId, unseen: Iterable[str]) -> None:
    """Raise ConfigError if a change has captured columns that the user may not read.

    `unseen` names the columns that are in the binlog, but are missing from the catalog.
    """
    captured = [name for name in unseen if settings.columns.match(f"{table}.{name}")]
    if captured and _needs_rows(settings, table) and not server.may_read(table, ", ".join(map(quoted, captured))):
        whole_database = f"GRANT SELECT ON {quoted(table.namespace)}.* TO {server.account};"
        raise ConfigError(
            f"{_denial(server, [table])} If the table is gone, run: {whole_database} If the connector's offset"
            f" lacks the field {_READABLE}, also reset its offsets"
        )


def _are_plain_names(listed: str | None) -> bool:
    """Return whether a comma-separated list has only literal names and no patterns."""
    return listed is not None and len(plain_names(listed)) == listed.count(",") + 1


def _is_column_of(table: TableId, parts: list[str]) -> bool:
    return ".".join(parts[:-1]).lower() == str(table).lower()


def _needs_rows(settings: BinlogSettings, table: TableId) -> bool:
    """Return whether a snapshot reads all captured columns of this table with the connector's own SELECT."""
    return settings.reads_existing_rows and settings.snapshots(table) and not settings.snapshot_select(table)


def _denial(server: Server, tables: Sequence[TableId]) -> str:
    """Return a message that names the unreadable tables, and the GRANT statements for them."""
    grants = " ".join(f"GRANT SELECT ON {quoted(*table)} TO {server.account};" for table in tables)
    return (
        f"the user may not read all captured columns of {', '.join(map(str, tables))}, so existing rows would be"
        f" missing or incomplete. Exclude these tables from the connector, or run as an administrator: {grants}"
    )
