"""Waits until a view contains a write, by polling the checkpoint of its live version."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from sqlalchemy import Engine, inspect
from sqlalchemy.exc import DBAPIError

from moldau.eventstore.errors import ForeignPosition, ViewTimeout
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.bridges import GreenletBridge
from moldau.eventstore.projections.checkpoints import PROJECTIONS, Live, read_live
from moldau.eventstore.projections.database import Database, DatabaseUnavailable
from moldau.eventstore.records import Appended, Committed

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

_FIRST_PAUSE_S = 0.002
_LONGEST_PAUSE_S = 0.05


class ViewWaiter:
    """For one wait."""

    def __init__(
        self,
        view: str,
        write: Appended | Committed | Position | str,
        database: str | Engine | AsyncEngine,
        timeout: float,
    ) -> None:
        if not timeout >= 0:
            raise ValueError("timeout must be 0 or more seconds")
        self._view, self._wanted, self._timeout_s = view, _position_of(write), timeout
        self._database = Database(database)
        self._deadline_s = time.monotonic() + timeout
        self._pause_s = _FIRST_PAUSE_S
        self._obstacle = ""

    async def wait(self) -> None:
        engine = self._database.engine
        call = GreenletBridge(engine).call if engine.dialect.is_async else asyncio.to_thread
        try:
            while not await call(self._is_reached):
                await asyncio.sleep(self._next_pause())
        finally:
            await call(self._database.close)

    def wait_blocking(self) -> None:
        if self._database.engine.dialect.is_async:
            raise TypeError("a blocking wait needs a blocking database driver: use `await view.wait_for(...)`")
        try:
            while not self._is_reached():
                time.sleep(self._next_pause())
        finally:
            self._database.close()

    def _next_pause(self) -> float:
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
        try:
            live = self._read()
        except DatabaseUnavailable as error:
            self._obstacle = str(error)
            return False
        if live is None or live.position is None:
            self._obstacle = "it has no checkpoint in this database"
            return False
        wanted = self._wanted
        if wanted.topic_id not in ("", live.topic) or len(wanted.offsets) != len(live.position.offsets):
            raise ForeignPosition(f"position {wanted} is not from the topic that the view {self._view} was built from")
        self._obstacle = f"it is at {live.position}"
        return live.position.has_reached(wanted)

    def _read(self) -> Live | None:
        try:
            with self._database.transaction() as connection:
                return read_live(connection, self._view)
        except DBAPIError:
            # The projection may not have run yet, or has created the table just now.
            with self._database.transaction() as connection:
                return read_live(connection, self._view) if inspect(connection).has_table(PROJECTIONS.name) else None


def _position_of(write: object) -> Position:
    if isinstance(write, Appended | Committed):
        return write.position
    if isinstance(write, Position):
        return write
    if isinstance(write, str):
        try:
            return Position.parse(write)
        except ValueError:
            raise ValueError(f"{write[:80]!r} is not a position: pass `str(appended.position)`") from None
    raise TypeError(f"wait for the result of append, handle or atomically, or a Position, not {type(write).__name__}")
