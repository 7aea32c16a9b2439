"""The live tables of a view and their checkpoint. Calls come one at a time, from one thread."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from sqlalchemy import Connection, Engine, Table, inspect
from sqlalchemy.exc import DBAPIError, IntegrityError

from moldau.eventstore.errors import StoreError
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.checkpoints import (
    PROJECTIONS,
    REBUILDING,
    VERSIONS,
    CheckpointConflict,
    position_text,
    read_live,
    versioned,
)
from moldau.eventstore.projections.database import Database, reason
from moldau.eventstore.projections.staging import by_metadata, require_unused
from moldau.eventstore.projections.versions import Version
from moldau.eventstore.records import Recorded

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

Apply = Callable[[Connection, Sequence[Recorded]], None]
ReadUntil = Callable[[Position, Position], tuple[Sequence[Recorded], Position]]

log = logging.getLogger("moldau.eventstore")


class ViewDatabase:
    """One version of a view. After `open` it is either live or `building`."""

    def __init__(
        self,
        name: str,
        tables: Sequence[Table],
        apply: Apply,
        database: str | Engine | AsyncEngine,
        version: int = 1,
    ) -> None:
        self._name, self._tables, self._apply = name, tables, apply
        self.database = Database(database)
        self._version = Version(name, version, tables)
        self._row = PROJECTIONS.c.name == name
        self._update = PROJECTIONS.update().where(self._row)
        self._topic = ""
        self._is_recorded = False
        self.opened = False  # at least once, so the URL is right
        self.building = False

    def open(self, topic: str, partitions: int, *, rebuild: bool, revert: bool = False) -> Position:
        """Create what is missing and return the checkpoint.

        Raises Superseded, and StoreError if the tables are not this view's.
        """
        begin = Position((0,) * partitions)
        self._topic, self.building = topic, False
        self._create(PROJECTIONS)
        with self.database.transaction() as connection:
            live = read_live(connection, self._name)
            if live is None:
                self._register(connection)
        if live is not None and live.version != self._version.number:
            self._create(VERSIONS)
            with self.database.transaction() as connection:
                self._lock(connection, versioned(live.topic, live.version))
                self._version.require_allowed(connection, live.version, revert=revert)
                if not rebuild or self._version.can_build(connection):
                    position = self._version.begin_build(connection, live.version, topic, begin, restart=rebuild)
                    self.building = True
                    return position
        elif live is not None and live.position is not None and not rebuild:
            if live.topic != topic:
                raise StoreError(
                    f"the view {self._name} was built from another topic, or its topic was recreated: rebuild it"
                )
            if not self._is_recorded:
                self._record_tables()
            return live.position
        found = versioned("", self._version.number) if live is None else versioned(live.topic, live.version)
        self._recreate(found, begin, rebuild=rebuild)
        self._record_tables()
        return begin

    def advance(self, position: Position, reached: Position, events: Sequence[Recorded]) -> None:
        """Apply the events after `position` atomically. Raises CheckpointConflict, and whatever a handler raises."""
        with self.database.transaction() as connection:
            # Update the checkpoint first, to lock out other processes.
            if self.building:
                self._advance_build(connection, position, reached, events)
                return
            at = PROJECTIONS.c.topic == self._topic_text, PROJECTIONS.c.position == self._position_text(position)
            mine = self._update.where(*at)
            if connection.execute(mine.values(position=self._position_text(reached))).rowcount != 1:
                raise CheckpointConflict(f"another process runs the view {self._name}")
            self._apply(connection, events)

    def switch(self, position: Position, read_until: ReadUntil) -> None:
        """Make the build at `position` the live version, atomically. Raises like `advance`, and StoreError.

        The live version is held still meanwhile, and the events that it is ahead by are applied first: readers never
        go back in time, and a live version that is always a little faster cannot delay the switch.
        """
        with self.database.transaction() as connection:
            self._lock(connection)
            live = read_live(connection, self._name)
            if live is None or live.version == self._version.number:
                raise CheckpointConflict(f"another process changed the version of the view {self._name}")
            events: Sequence[Recorded] = ()
            reached = position
            if live.position is not None and live.topic == self._topic:
                events, reached = read_until(position, live.position)
            self._advance_build(connection, position, reached, events)
            self._version.replace(connection, live.version)
            connection.execute(self._update.values(topic=self._topic_text, position=self._position_text(reached)))
        self.building = False

    def check_live(self) -> None:
        """Raises CheckpointConflict if this version was live and no longer is."""
        with self.database.transaction() as connection:
            live = read_live(connection, self._name)
        if not self.building and (live is None or live.version != self._version.number):
            raise CheckpointConflict(f"another process changed the version of the view {self._name}")

    def discard_build(self) -> bool:
        with self.database.transaction() as connection:
            if not inspect(connection).has_table(VERSIONS.name):
                return False
        with self.database.transaction() as connection:
            self._lock(connection)
            return self._version.discard_build(connection)

    def close(self) -> None:
        self.database.close()

    @property
    def _topic_text(self) -> str:
        return versioned(self._topic, self._version.number)

    def _position_text(self, position: Position) -> str:
        return versioned(position_text(position), self._version.number)

    def _advance_build(self, connection: Connection, at: Position, to: Position, events: Sequence[Recorded]) -> None:
        self._version.move_checkpoint(connection, self._topic, at, to)
        if events:
            with self._version.redirected(connection):
                self._apply(connection, events)

    def _lock(self, connection: Connection, expected_topic: str | None = None) -> None:
        """Wait for the live version's transaction and block its next. On SQLite this also makes DDL transactional."""
        lock = self._update.values(topic=PROJECTIONS.c.topic)
        if expected_topic is None:
            connection.execute(lock)
        elif connection.execute(lock.where(PROJECTIONS.c.topic == expected_topic)).rowcount != 1:
            raise CheckpointConflict(f"the view {self._name} was changed by another process just now")

    def _create(self, table: Table) -> None:
        try:
            with self.database.transaction() as connection:
                self.opened = True
                table.create(connection, checkfirst=True)
        except DBAPIError:
            # Another process may have created it between the check and the CREATE.
            with self.database.transaction() as connection:
                if not inspect(connection).has_table(table.name):
                    raise

    def _register(self, connection: Connection) -> None:
        """The view's first run. Tables that already hold rows are not ours and must not be dropped."""
        # The row comes first: once it is ours, no other process of this view creates or fills the tables.
        row = {"name": self._name, "topic": versioned("", self._version.number), "position": REBUILDING}
        try:
            connection.execute(PROJECTIONS.insert().values(row))
        except IntegrityError:
            raise CheckpointConflict(f"the view {self._name} was started by another process just now") from None
        try:
            require_unused(connection, self._name, self._tables)
        except StoreError:
            # Also where tables have no rollback, the next run must not take the table for this view's.
            connection.execute(PROJECTIONS.delete().where(self._row))
            raise

    def _recreate(self, found_topic: str, begin: Position, *, rebuild: bool) -> None:
        with self.database.transaction() as connection:
            # Update the row first, to lock out other processes. If DDL is not transactional, the row also tells the
            # next run that the tables may be incomplete.
            claim = self._update.where(PROJECTIONS.c.topic == found_topic)
            if not rebuild:
                claim = claim.where(PROJECTIONS.c.position == REBUILDING)
            if connection.execute(claim.values(topic=self._topic_text, position=REBUILDING)).rowcount != 1:
                raise CheckpointConflict(f"the view {self._name} was set up by another process just now")
            for metadata, tables in by_metadata(self._tables):
                metadata.drop_all(connection, tables)
                metadata.create_all(connection, tables)
            connection.execute(self._update.values(position=self._position_text(begin)))

    def _record_tables(self) -> None:
        """Tell later versions which tables to replace. A role that may not create tables can still run the view."""
        try:
            self._create(VERSIONS)
            with self.database.transaction() as connection:
                self._lock(connection, self._topic_text)
                self._version.record(connection)
        except DBAPIError as error:
            log.warning("view %s: its tables are not recorded in %s: %s", self._name, VERSIONS.name, reason(error))
        self._is_recorded = True
