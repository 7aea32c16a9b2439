"""Manages the versions of a view: a new version is built beside the live one, and then replaces it.

An interrupted build resumes at the next run. When a new version goes live, unfinished builds of lower versions are
discarded. The old version's tables are dropped too, because personal data would no longer be erased from them. Going
back to the old version therefore means building it again.

Moldau before 0.3 did not record a view's tables. If such a release built the live version, all tables of the new
version are assumed to belong to the view.

Callers must hold the lock on the view's row in `moldau_projections`, except for `move_checkpoint` and `redirected`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any

from sqlalchemy import Connection, Table, select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.schema import sort_tables_and_constraints

from moldau.eventstore.errors import StoreError, Superseded
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.checkpoints import VERSIONS, Checkpoint, CheckpointConflict, position_text, read_live
from moldau.eventstore.projections.database import is_temporary, reason
from moldau.eventstore.projections.postgresql_staging import PostgreSQLStaging
from moldau.eventstore.projections.sqlite_staging import SQLiteStaging
from moldau.eventstore.projections.staging import Staging, require_unused, staging_name

_STAGINGS: dict[str, Callable[[Connection, str, Sequence[Table]], Staging]] = {
    "sqlite": SQLiteStaging,
    "postgresql": PostgreSQLStaging,
}


class Version:
    """One version of a view: its row in `moldau_projection_versions`, and the tables in which it is built."""

    def __init__(self, view: str, number: int, tables: Sequence[Table]) -> None:
        self._view = view
        self.number = number
        self._tables = tables
        parents_first = sort_tables_and_constraints(tables)  # type: ignore[no-untyped-call]
        self._names = [table.name for table, _ in parents_first if table is not None]
        self._row = (VERSIONS.c.name == view) & (VERSIONS.c.version == number)

    def can_build(self, connection: Connection) -> bool:
        return connection.dialect.name in _STAGINGS

    def require_allowed(self, connection: Connection, live: int, *, revert: bool) -> None:
        """Raise Superseded if this version may not be built.

        A build is allowed in three cases: `revert` is set, the build has already begun, or the version is new and
        higher than the `live` version.
        """
        row = self._read(connection)
        if not (revert or (self.number > live if row is None else row.position is not None)):
            raise Superseded(
                f"version {self.number} of the view {self._view} was superseded: version {live} is live. Run the live "
                f"version, or give this code a higher version number. To go back to version {self.number}, use "
                "revert=True or --revert"
            )

    def record(self, connection: Connection, topic: str | None = None, position: str | None = None) -> None:
        """Store this version's table names, and optionally the checkpoint of its build."""
        values = {"tables": json.dumps(self._names), "topic": topic, "position": position}
        if connection.execute(VERSIONS.update().where(self._row).values(values)).rowcount == 0:
            connection.execute(VERSIONS.insert().values(name=self._view, version=self.number, **values))

    def build_checkpoint(self, connection: Connection) -> Checkpoint | None:
        """Lock and return the checkpoint of the build, if there is one."""
        connection.execute(VERSIONS.update().where(self._row).values(topic=VERSIONS.c.topic))
        row = self._read(connection)
        return None if row is None or row.position is None else (row.topic, Position.parse(row.position))

    def begin_build(self, connection: Connection, live: int, topic: str, begin: Position) -> None:
        """Start a build with empty tables, replacing any earlier one. Raise StoreError if that is not possible."""
        if not self.can_build(connection):
            raise StoreError(
                f"version {self.number} of the view {self._view} cannot be built beside version {live}: that needs "
                f"PostgreSQL or SQLite, not {connection.dialect.name}. Replace the view in place with rebuild=True or "
                "--rebuild, or give the new version its own name and tables"
            )
        self.record(connection, topic, position_text(begin))
        staging = self._staging(connection)
        staging.drop()
        self._require_own_tables(connection, live)
        staging.create(self._replaced(connection, live))

    def move_checkpoint(self, connection: Connection, old: Checkpoint, new: Checkpoint) -> None:
        """Advance the build's checkpoint. Raise CheckpointConflict if it is no longer at `old`."""
        mine = VERSIONS.update().where(
            self._row, VERSIONS.c.topic == old[0], VERSIONS.c.position == position_text(old[1])
        )
        if connection.execute(mine.values(topic=new[0], position=position_text(new[1]))).rowcount != 1:
            raise CheckpointConflict(f"another process is building version {self.number} of the view {self._view}")

    def redirected(self, connection: Connection) -> AbstractContextManager[None]:
        """Return a context manager that directs statements to the tables being built, instead of the live tables."""
        live = read_live(connection, self._view)
        return self._staging(connection).redirected(self._replaced(connection, live.version if live else 0))

    def replace(self, connection: Connection, live: int) -> None:
        """Replace the live tables, and discard the builds of lower versions. Raise StoreError if that is rejected."""
        self._require_own_tables(connection, live)
        lower = select(VERSIONS.c.version).where(VERSIONS.c.name == self._view, VERSIONS.c.version < self.number)
        try:
            for number in connection.scalars(lower).all():
                Version(self._view, number, ()).discard_build(connection)
            self._staging(connection).replace(self._replaced(connection, live))
        except DBAPIError as error:
            if is_temporary(error):
                raise
            raise StoreError(
                f"version {self.number} of the view {self._view} is built, but cannot replace version {live}, which "
                f"stays live. Remove the cause and run the projection again: {reason(error)}"
            ) from None
        self.record(connection)

    def discard_build(self, connection: Connection) -> bool:
        """Drop this version's unfinished build, and return whether there was one.

        The version then counts as superseded, so any process that is still building it stops.
        """
        build = VERSIONS.update().where(self._row, VERSIONS.c.position.is_not(None))
        if connection.execute(build.values(topic=None, position=None)).rowcount == 0:
            return False
        self._staging(connection).drop()
        return True

    def _read(self, connection: Connection) -> Any:
        return connection.execute(select(VERSIONS).where(self._row)).first()

    def _recorded_tables(self, connection: Connection, version: int) -> list[str] | None:
        """Return the table names of a version, or None if it never recorded them."""
        row = Version(self._view, version, ())._read(connection)
        return None if row is None else list(json.loads(row.tables))

    def _replaced(self, connection: Connection, live: int) -> list[str]:
        """Return the table names of the live version and of this version. All are replaced when this one goes live."""
        return list(dict.fromkeys([*(self._recorded_tables(connection, live) or ()), *self._names]))

    def _require_own_tables(self, connection: Connection, live: int) -> None:
        """Raise StoreError if one of this version's new tables already exists with rows."""
        if (known := self._recorded_tables(connection, live)) is not None:
            require_unused(connection, self._view, [table for table in self._tables if table.name not in known])

    def _staging(self, connection: Connection) -> Staging:
        name = staging_name(self._view, self.number)
        return _STAGINGS[connection.dialect.name](connection, name, self._tables)
