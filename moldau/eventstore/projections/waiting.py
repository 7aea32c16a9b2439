"""Waits until a view contains a write, by polling the checkpoint of its live version.

Only the database is read. The wait continues while the write is parked (set aside after a failure). It also continues
if an older release of the projection is known to have skipped the write.

If the view has read a different write at the same offset, the store must have lost one of the two writes. `EventsLost`
is then raised.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from sqlalchemy import Connection, Engine, inspect
from sqlalchemy.exc import DBAPIError

from moldau.eventstore.errors import EventsLost, ForeignPosition, ViewTimeout
from moldau.eventstore.events.event_types import tag_of
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.bridges import GreenletBridge
from moldau.eventstore.projections.checkpoints import LOST, PROJECTIONS, lost_events, read_live
from moldau.eventstore.projections.database import Database, DatabaseUnavailable
from moldau.eventstore.projections.lineage import EXTENDED, UNKNOWN
from moldau.eventstore.projections.lineage_row import LineageRow
from moldau.eventstore.projections.parked_rows import ParkedRows
from moldau.eventstore.records import Appended, Committed, Deletion

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

_FIRST_PAUSE_S = 0.002
_LONGEST_PAUSE_S = 0.05
_NO_CHECKPOINT = "it has no checkpoint in this database"


class ViewWaiter:
    """Polls a view's database until the view contains one particular write."""

    def __init__(
        self,
        view: str,
        write: Appended | Committed | Deletion | Position | str,
        database: str | Engine | AsyncEngine,
        timeout: float,
        handled: Iterable[type],
    ) -> None:
        """Prepare to poll a view's database until the view contains the events of `write`."""
        if not timeout >= 0:
            raise ValueError("timeout must be 0 or more seconds")
        self._view = view
        self._wanted = _position_of(write)
        self._timeout_s = timeout
        self._versions = write.versions if isinstance(write, Committed) else {}
        self._database = Database(database)
        self._deadline_s = time.monotonic() + timeout
        self._pause_s = _FIRST_PAUSE_S
        self._obstacle = ""
        self._tags = set(map(tag_of, handled))

    async def wait(self) -> None:
        """Poll the view's database until the view contains the awaited write."""
        engine = self._database.engine
        call = GreenletBridge(engine).call if engine.dialect.is_async else asyncio.to_thread
        try:
            while not await call(self._is_reached):
                await asyncio.sleep(self._next_pause())
        finally:
            await call(self._database.close)

    def wait_blocking(self) -> None:
        """Block until the view's database contains the awaited write."""
        if self._database.engine.dialect.is_async:
            raise TypeError("a blocking wait needs a blocking database driver: use `await view.wait_for(...)`")
        with closing(self._database):
            while not self._is_reached():
                time.sleep(self._next_pause())

    def _next_pause(self) -> float:
        """Return the pause before the next poll. Raise ViewTimeout once the deadline has passed."""
        left_s = self._deadline_s - time.monotonic()
        if left_s <= 0:
            wanted = Position(self._wanted.offsets)
            raise ViewTimeout(
                f"the view {self._view} did not reach position {wanted} within {self._timeout_s:g} s: "
                f"{self._obstacle}. The write is stored; check that the projection is running"
            )
        self._pause_s = min(self._pause_s * 1.5, _LONGEST_PAUSE_S)
        return min(self._pause_s, left_s)

    def _is_reached(self) -> bool:
        """Return whether the view contains the write. If not, remember the reason for the timeout message."""
        try:
            self._obstacle = self._look() or self._check_lineage()
        except DatabaseUnavailable as error:
            self._obstacle = str(error)
        return not self._obstacle

    def _check_lineage(self) -> str:
        """Return a message if the view has skipped the write, or else "". Raise EventsLost if a write was lost.

        An older release of the projection may have skipped event types that this release handles. To detect that, this
        method needs the stored type name of each handled class. It knows the name only for tagged msgspec structs,
        where the name is the tag. Skipped events of other classes go unnoticed.
        """
        lineage = None
        wanted = self._wanted
        with (
            suppress(DBAPIError),
            self._database.transaction() as connection,
        ):  # Ignore database errors, because the table of applied and skipped types may be missing or unreadable.
            if (live := read_live(connection, self._view)) is not None:
                lineage = LineageRow(self._view, live.version).read(connection)
        source = None if lineage is None else lineage.sources.get(wanted.topic_id)
        if source is None:
            return ""
        if source.has_other_write(wanted):
            raise EventsLost(
                f"the view {self._view} has another write at position {Position(wanted.offsets)}: {source.topic} has "
                "lost events, perhaps in a restore or an unclean election. Read the stream. If your write is "
                "missing, repeat the write. Otherwise rebuild the view"
            )
        # In each partition, consider only events that were skipped after the last applied event. An earlier skip does
        # not prove that the awaited write was skipped.
        unapplied = [range(source.settled.get(partition, 0), end) for partition, end in enumerate(wanted.offsets)]
        for name, types in source.skipped.items():
            for decoded, offsets in types.items():
                is_handled = (name if decoded == UNKNOWN else decoded) in self._tags
                if is_handled and any(offset in unapplied[partition] for partition, offset in offsets.items()):
                    return f"events of type {name!r} were skipped by a release that has no handler for them"
        return ""

    def _look(self) -> str:
        """Query the database, and return why the view does not contain the write yet, or "" if it does."""
        try:
            with self._database.transaction() as connection:
                return self._find_obstacle(connection)
        except DBAPIError:
            # The checkpoint table may have been missing. Retry if the projection has created it meanwhile.
            with self._database.transaction() as connection:
                exists = inspect(connection).has_table(PROJECTIONS.name)
                return self._find_obstacle(connection) if exists else _NO_CHECKPOINT

    def _find_obstacle(self, connection: Connection) -> str:
        """Return why the view does not contain the write yet, or "" if it does."""
        live = read_live(connection, self._view)
        wanted = self._wanted
        if live is None or live.position is None:
            return _NO_CHECKPOINT
        if live.topic == LOST:
            raise lost_events(self._view)
        positions = {live.topic: live.position}
        has_parked = False
        if live.topic == EXTENDED:
            if (lineage := LineageRow(self._view, live.version).read(connection)) is None:
                return _NO_CHECKPOINT
            positions = {topic_id: source.position for topic_id, source in lineage.sources.items()}
            has_parked = lineage.parked > 0
        topic_id = wanted.topic_id or (next(iter(positions)) if len(positions) == 1 else "")
        position = positions.get(topic_id)
        if position is None or len(wanted.offsets) != len(position.offsets):
            raise ForeignPosition(f"position {wanted} is not from the topic that the view {self._view} was built from")
        if not position.has_reached(wanted):
            return f"it is at {Position(position.offsets)}"
        if has_parked:
            parked = ParkedRows(self._view, live.version)
            end = Position(wanted.offsets, topic_id)
            if (stream := parked.stream_of_write(connection, end, self._versions)) is not None:
                return f"an event of stream {stream!r} is parked"
        return ""


def _position_of(write: object) -> Position:
    if isinstance(write, Appended | Committed | Deletion):
        return write.position
    if isinstance(write, Position):
        return write
    if isinstance(write, str):
        try:
            return Position.parse(write)
        except ValueError:
            raise ValueError(f"{write[:80]!r} is not a position: pass `str(appended.position)`") from None
    raise TypeError(f"expected a Position or the result of append, handle or atomically, not {type(write).__name__}")
