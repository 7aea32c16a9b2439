"""Records which of the source's schema changes have been applied to each target table.

    moldau_connect_migrations   id | content

`id` is the SHA-256 of the table's name, and `content` is its `Migrations` as JSON. The table is created when it is
first needed. Its rows belong to the target tables, so deleting a connector's offsets does not affect them.

The DDL of a schema change and its entry in this table cannot always be committed together. Some databases commit DDL at
once, and sometimes the user runs it. The planned change is therefore stored before the DDL runs. After an interruption,
a task compares the plan with the target table's columns to learn whether the DDL has run.
"""

from __future__ import annotations

import hashlib

import msgspec
import sqlalchemy as sa

from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import MIGRATIONS_TABLE, Database, TableName
from moldau.connect.sql.sink.migrations.alterations import alterations_for
from moldau.connect.sql.sink.tables import UnusableTable
from moldau.core.base.decoding import prepared

_NAME = TableName(None, MIGRATIONS_TABLE)
_TABLE = sa.table(MIGRATIONS_TABLE, sa.column("id"), sa.column("content"))


class Moment(msgspec.Struct, frozen=True, array_like=True):
    """A record's Kafka timestamp, and the time of its change in the source database (-1 if unknown)."""

    written_ms: int
    changed_ms: int

    @classmethod
    def of(cls, record: SinkRecord) -> Moment:
        """Return a record's Kafka timestamp and the time of its change in the source database."""
        source = record.value.get("source") if isinstance(record.value, dict) else None
        changed_ms = source.get("ts_ms") if isinstance(source, dict) else None
        return cls(record.timestamp, changed_ms if isinstance(changed_ms, int) else -1)

    def is_after(self, other: Moment) -> bool:
        """Return whether the Kafka timestamp and, if known, the database's change time are later than in `other`.

        The Kafka timestamp alone is not enough, because a source writes old changes again after a crash.
        """
        return self.written_ms > other.written_ms and (self.changed_ms < 0 or self.changed_ms > other.changed_ms)


class Step(msgspec.Struct, frozen=True):
    """A field that was renamed, or dropped if `new` is None."""

    topic: str
    old: str
    new: str | None
    id: str
    seen: Moment  # the timestamps of a record that was produced after the rename or drop


class Plan(msgspec.Struct, frozen=True):
    """Migration steps whose DDL is about to run, and their expected result."""

    steps: list[Step]
    columns: list[str]  # the table's columns after the DDL, in order
    dropped: list[str]  # the value of `Migrations.dropped` after the steps


class FormerKey(msgspec.Struct, frozen=True):
    columns: list[str]
    seen: Moment  # the times of a record that already had the replacement key


class KeySnapshot(msgspec.Struct, frozen=True):
    """Identifies the source snapshot that sent all rows again with the table's current primary key."""

    topic: str
    id: int
    written_ms: int  # the timestamp of a record from this snapshot


class Migrations(msgspec.Struct, omit_defaults=True):
    """The stored migration history of one target table."""

    steps: list[Step] = []
    dropped: list[str] = []  # fields that the source has dropped, but whose columns still have values
    planned: Plan | None = None
    former_keys: list[FormerKey] = []
    key_snapshot: KeySnapshot | None = None


class MigrationsTable:
    def __init__(self, database: Database) -> None:
        self._db = database
        self._exists = False
        self._shape: object = None
        self._contents: dict[str, str] | None = None

    def forget(self) -> None:
        """Clear the cache. Call this for each transaction, because another task may have migrated a table."""
        self._contents = None

    def get(self, name: TableName) -> Migrations:
        """Return a table's stored migrations, which are empty if nothing was stored."""
        if self._contents is None:
            if not self._exists and (shape := self._db.shape(_NAME)) != self._shape:
                self._exists = self._db.find(_NAME) is not None
                self._shape = shape
            rows = self._db.connection.execute(sa.select(_TABLE)) if self._exists else ()
            self._contents = {row.id: row.content for row in rows}
        content = self._contents.get(self._id(name)) if self._contents else None
        return Migrations() if content is None else msgspec.json.decode(content, type=prepared(Migrations))

    def put(self, name: TableName, migrations: Migrations) -> None:
        """Store a target table's migration state in the sink's bookkeeping table."""
        row = {"id": self._id(name), "content": msgspec.json.encode(migrations).decode()}
        self._db.connection.execute(_TABLE.delete().where(_TABLE.c.id == row["id"]))
        self._db.connection.execute(_TABLE.insert().values(row))
        self.forget()

    def create(self, needed_for: TableName) -> None:
        """Create the migrations table if it is missing. Call this outside a transaction."""
        if self._exists:
            return
        try:
            with self._db.transaction():
                if self._db.find(_NAME) is None:
                    self._db.create(_NAME, {"id": sa.String(64), "content": sa.Text()}, ["id"])
        except (self._db.driver_error, sa.exc.DBAPIError) as error:
            with self._db.transaction():
                # If the table exists now, another task has just created it, and the error is harmless.
                if self._db.find(_NAME) is None:
                    text = alterations_for(self._db).type_text(sa.Text())
                    reason = str(getattr(error, "orig", error)).partition("\n")[0]
                    raise UnusableTable(
                        f"the source of the table {needed_for} was migrated, and the sink cannot record the migration "
                        f"({reason}). Create the following table, and let the sink's user read and write it: CREATE "
                        f"TABLE {MIGRATIONS_TABLE} (id VARCHAR(64) PRIMARY KEY, content {text});"
                    ) from None
        self._exists = True

    def _id(self, name: TableName) -> str:
        return hashlib.sha256(msgspec.json.encode([name.schema or self._db.default_schema, name.table])).hexdigest()
