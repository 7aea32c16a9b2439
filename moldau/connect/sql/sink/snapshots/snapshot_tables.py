"""Manages the tables in which a sink tracks snapshots, and creates them when they are first needed.

    moldau_connect_snapshots               id | content    the `SnapshotProgress` of each copy, as JSON
    moldau_connect_keys_COPY_SNAPSHOT      k0 | k1 | ...   the keys that were written since a snapshot began

A "copy" is a target table together with the topic that fills it. `id` is the SHA-256 of the connector, the table and
the topic, and COPY stands for the first 16 digits of `id`.

A key table has the same column types as the target's key, so that the database compares keys in the same way. The key
table is dropped only after the snapshot's last transaction, because in MySQL a DROP would commit that transaction
early. If a crash leaves a key table behind, it is dropped at the next start.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Mapping, Sequence
from contextlib import closing, nullcontext
from functools import partial

import msgspec
import sqlalchemy as sa

from moldau.connect.sql.database import KEYS_TABLE_PREFIX, SNAPSHOTS_TABLE, Database, Rows, SqlTable, TableName
from moldau.connect.sql.sink.snapshots.snapshot_progress import Phase, SnapshotProgress
from moldau.connect.sql.sink.snapshots.table_writers import Copy, is_copy
from moldau.connect.sql.sink.tables import NeedsDdl, TargetTables
from moldau.core.base.decoding import prepared

logger = logging.getLogger("moldau.connect")

_MYSQL_KEY_CHARACTERS = 700  # A MySQL index is limited to 3072 bytes, and a character takes up to four bytes.
_PROGRESS = sa.Table(
    SNAPSHOTS_TABLE,
    sa.MetaData(),
    sa.Column("id", sa.String(64), primary_key=True),
    sa.Column("content", sa.Text, nullable=False),
    mysql_engine="InnoDB",
    mariadb_engine="InnoDB",
)
_HEIRS = """
SELECT nspname::text, relname::text FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid
JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE inhparent = to_regclass(%s) AND NOT relispartition
"""


class CannotCreate(Exception):
    """The database has rejected the creation of a table. The transaction can continue."""


class SnapshotTables:
    """Stores one connector's snapshot progress and keys.

    Methods run in the sink's transaction unless they say otherwise.
    """

    def __init__(self, database: Database, tables: TargetTables, connector: str) -> None:
        self._db = database
        self._tables = tables
        self._connector = connector
        self._errors = (database.driver_error, sa.exc.DBAPIError)
        self._rejected: dict[TableName, str] = {}  # The error message for each key table that could not be created.

    def create(self) -> None:
        """Create the progress table in a separate transaction, or raise CannotCreate."""
        try:
            with self._db.transaction():
                _PROGRESS.create(self._db.connection, checkfirst=True)
        except self._errors as error:
            with self._db.transaction():
                # If the table exists now, another task has just created it, and the error is harmless.
                if self._db.find(TableName(None, SNAPSHOTS_TABLE)) is None:
                    raise CannotCreate(f"the sink cannot create {SNAPSHOTS_TABLE} ({_first_line(error)})") from None

    def load(self, copy: Copy) -> SnapshotProgress | None:
        """Return the stored snapshot progress of a table and topic, or None."""
        # Without the lock, MySQL would read the row as of the start of the transaction.
        select = sa.select(_PROGRESS.c.content).where(_PROGRESS.c.id == self._id(copy)).with_for_update(read=True)
        content = self._db.connection.scalar(select)
        return None if content is None else msgspec.json.decode(content, type=prepared(SnapshotProgress))

    def save(self, copy: Copy, progress: SnapshotProgress) -> None:
        """Store the snapshot progress of a table and topic. The caller must hold the exclusive lock for that pair."""
        # Do not sort the JSON, because the order of `progress.keys` must match the key table's columns.
        connection = self._db.connection
        content = msgspec.json.encode(progress).decode()
        is_own = _PROGRESS.c.id == self._id(copy)
        if connection.scalar(sa.select(_PROGRESS.c.id).where(is_own).with_for_update()) is None:
            connection.execute(_PROGRESS.insert().values(id=self._id(copy), content=content))
        else:
            connection.execute(_PROGRESS.update().where(is_own).values(content=content))

    def start_keys(self, copy: Copy, snapshot: int, target: SqlTable, columns: Sequence[str]) -> None:
        """Create or empty the table for a snapshot's keys.

        Raise NeedsDdl if the table must be created outside this transaction, and CannotCreate if its creation was
        rejected.
        """
        name = self._keys_name(copy, snapshot)
        if self._db.find(name) is not None:
            self._db.connection.execute(sa.delete(self._db.clause(name)))
            return
        create = partial(self._create_keys, name, target, columns)
        if self._db.has_transactional_ddl:
            self._tables.has_altered = True
            create()
        elif name not in self._rejected:
            raise NeedsDdl(name, create)
        if name in self._rejected:
            raise CannotCreate(f"the sink cannot create {name} ({self._rejected[name]})")

    def _create_keys(self, name: TableName, target: SqlTable, columns: Sequence[str]) -> None:
        """Create a table for a snapshot's keys, with the target's key types. Record a failure in `_rejected`."""
        database = self._db
        table = database.quote(name)
        names = ", ".join(_key_names(columns))
        selected = ", ".join(map("{} AS {}".format, map(database.quote, columns), _key_names(columns)))
        select = f"SELECT {selected} FROM {database.quote(target.name)} WHERE 1 = 0"
        if database.family == "mysql":
            index = _mysql_index(target, columns)
            statements = [f"CREATE TABLE IF NOT EXISTS {table} (INDEX ({index})) ENGINE=InnoDB {select}"]
        else:
            statements = [f"CREATE TABLE {table} AS {select}"]
            if database.family != "postgresql":  # PostgreSQL needs no index, as it joins by hashing or sorting
                statements.append(f"CREATE INDEX {database.quote(f'{name.table}_k')} ON {table} ({names})")
        # Reading `connection` waits for pending statements. Do it outside the `try`, so that their errors are raised.
        connection = database.connection
        try:
            with connection.begin_nested() if database.has_transactional_ddl else nullcontext():
                for statement in statements:
                    database.execute(statement)
        except self._errors as error:
            if database.is_transient(error):
                raise
            self._rejected[name] = _first_line(error)

    def note_keys(self, copy: Copy, snapshot: int, target: SqlTable, columns: Sequence[str], rows: Rows) -> bool:
        """Add keys, which may repeat, to the snapshot's key table. Return False if that table is missing."""
        table = self._tables.get(self._keys_name(copy, snapshot))
        if table is None:
            return False
        # Use the target's column types, because SQLite's CREATE TABLE AS does not preserve declared types.
        for name, column in zip(_key_names(columns), columns, strict=True):
            table.columns[name], table.kinds[name] = target.columns[column], target.kinds[column]
        self._db.insert(table, _key_names(columns), rows)
        return True

    def has_keys(self, copy: Copy, snapshot: int) -> bool:
        return self._db.find(self._keys_name(copy, snapshot)) is not None

    def delete_others(self, copy: Copy, table: SqlTable, snapshot: int, keys: Sequence[str]) -> int:
        """Delete the rows whose keys the snapshot did not write, and return their number.

        `keys` names the key columns. If it is empty, all rows are deleted.
        """
        quote = self._db.quote
        target = quote(copy.table)
        noted = quote(self._keys_name(copy, snapshot))
        statement = f"DELETE FROM {'ONLY ' * self._has_heirs(table)}{target}"
        if keys:
            same = (f"{target}.{quote(key)} = noted.{name}" for key, name in zip(keys, _key_names(keys), strict=True))
            statement += f" WHERE NOT EXISTS (SELECT 1 FROM {noted} noted WHERE {' AND '.join(same)})"
        with closing(self._db.driver.cursor()) as cursor:
            cursor.execute(statement)
            return max(0, int(cursor.rowcount))

    def _has_heirs(self, table: SqlTable) -> bool:
        """Return whether a PostgreSQL table has inheritance children, which a DELETE must not touch.

        Triggers or rules may redirect a table's own rows to its children, and a DELETE must reach those rows. For such
        a table, return True only if a child is the target for another source table.
        """
        if self._db.family != "postgresql":
            return False
        heirs = self._db.connection.exec_driver_sql(_HEIRS, (self._db.quote(table.name),)).all()
        if table.traits.has_triggers or table.traits.is_view:
            return any(is_copy(self._db, TableName(*heir)) for heir in heirs)
        return bool(heirs)

    def drop_finished(self, progress: Mapping[Copy, SnapshotProgress]) -> None:
        """Drop the key tables of finished snapshots in a separate transaction. A failure is only logged."""
        try:
            self._drop_finished(progress)
        except self._errors as error:  # Do not raise, because that would retry a batch that is already committed.
            logger.warning("%s cannot drop a key table until its next start: %s", self._connector, _first_line(error))

    def _drop_finished(self, progress: Mapping[Copy, SnapshotProgress]) -> None:
        """Drop the key tables of finished snapshots. A key table collects the row keys seen during one snapshot."""
        with self._db.transaction():
            names = [name for name in self._db.names_in(None, ["TABLE"]) if name.startswith(KEYS_TABLE_PREFIX)]
            for copy, latest in progress.items():
                start = self._keys_name(copy, "").table
                # Keep the key tables of later snapshots, which another task may already be using.
                needed = latest.id + (latest.phase is not Phase.NOTING)
                for name in names:
                    if name.startswith(start) and int(name.removeprefix(start)) < needed:
                        self._db.execute(f"DROP TABLE IF EXISTS {self._db.quote(name)}")

    def _id(self, copy: Copy) -> str:
        return hashlib.sha256(msgspec.json.encode([self._connector, copy])).hexdigest()

    def _keys_name(self, copy: Copy, snapshot: int | str) -> TableName:
        return TableName(None, f"{KEYS_TABLE_PREFIX}{self._id(copy)[:16]}_{snapshot}")


def _key_names(columns: Sequence[str]) -> list[str]:
    return [f"k{number}" for number in range(len(columns))]


def _mysql_index(target: SqlTable, columns: Sequence[str]) -> str:
    """Return the column list for the MySQL index of a key table, with prefix lengths for long columns.

    The full columns can exceed MySQL's index limit, because the target table does not have to index them in full.
    """
    room = _MYSQL_KEY_CHARACTERS // len(columns)
    parts = []
    for name, column in zip(_key_names(columns), columns, strict=True):
        declared = target.declared[column]
        is_long = (getattr(target.columns[column], "length", None) or 0) > room and not declared.startswith("bit")
        is_unbounded = declared.endswith(("text", "blob"))
        parts.append(f"{name}({min(room, 255) if is_unbounded else room})" if is_long or is_unbounded else name)
    return ", ".join(parts)


def _first_line(error: BaseException) -> str:
    return str(getattr(error, "orig", error)).partition("\n")[0]
