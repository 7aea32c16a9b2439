"""Reads and writes a view's lineage row. The row describes what one version of the view was built from.

A writer must hold the lock on that version's checkpoint.
"""

from __future__ import annotations

import uuid

import msgspec
from sqlalchemy import Connection, bindparam, select

from moldau.core.base.decoding import prepared
from moldau.eventstore.projections.checkpoints import LINEAGE
from moldau.eventstore.projections.lineage import Lineage
from moldau.eventstore.projections.parked_rows import ParkedRows


class LineageRow:
    """The row that stores a view version's lineage, which says what the version was built from.

    Each write gives the row a random revision, to detect other writers. Offsets would not work for that, because they
    repeat after a rebuild, restore or rewind.
    """

    def __init__(self, view: str, version: int) -> None:
        self._view = view
        self._version = version
        self._row = (LINEAGE.c.name == view) & (LINEAGE.c.version == version)
        self._update = LINEAGE.update().where(self._row, LINEAGE.c.revision == bindparam("expected"))
        self.revision = ""

    def read(self, connection: Connection) -> Lineage | None:
        """Load this view version's lineage, or return None. The lineage describes what the version was built from."""
        row = connection.execute(select(LINEAGE).where(self._row)).first()
        if row is None:
            return None
        self.revision = row.revision
        return msgspec.json.decode(row.lineage, type=prepared(Lineage))

    def is_current(self, connection: Connection) -> bool:
        return bool(connection.scalar(select(LINEAGE.c.revision).where(self._row)) == self.revision)

    def claim(self, connection: Connection) -> str | None:
        """Give the row a new revision and return it. Return None if another process has changed the row."""
        values = {"expected": self.revision, "revision": uuid.uuid4().hex}
        return values["revision"] if connection.execute(self._update, values).rowcount == 1 else None

    def write(self, connection: Connection, revision: str, lineage: Lineage) -> bool:
        """Store the lineage, which describes what the view was built from. `revision` must come from `claim()`.

        Return False if the row does not have that revision, because the transaction was rolled back in between. If the
        commit fails afterwards, call `read()` before the next `claim()`.
        """
        values = {"expected": revision, "lineage": msgspec.json.encode(lineage).decode()}
        if connection.execute(self._update, values).rowcount != 1:
            return False
        self.revision = revision
        return True

    def reset(self, connection: Connection, lineage: Lineage) -> None:
        """Replace the record of what a view's version was built from, and delete its failed (parked) events."""
        self.delete(connection)
        self.revision = uuid.uuid4().hex
        values = {"revision": self.revision, "lineage": msgspec.json.encode(lineage).decode()}
        connection.execute(LINEAGE.insert().values(name=self._view, version=self._version, **values))

    def delete(self, connection: Connection) -> None:
        """Delete the lineage row and the version's parked events."""
        if (lineage := self.read(connection)) is not None:
            if lineage.parked:
                ParkedRows(self._view, self._version).clear(connection)
            connection.execute(LINEAGE.delete().where(self._row))
