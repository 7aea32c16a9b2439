"""Projections: event handlers that maintain SQL tables from all events of a store.

    balances = Projection("balances", tables=[accounts])

    @balances.on(Deposited)
    def deposited(database, recorded):
        database.execute(accounts.update().where(accounts.c.id == recorded.stream).values(...))

    await balances.run(store, "sqlite:///balances.db")

Each event is applied exactly once, even after a crash: the handlers' changes and the checkpoint are committed in one
transaction.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from moldau.core.base.extras import install_command
from moldau.eventstore.errors import StoreError
from moldau.eventstore.events.personal import Forgotten
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.handlers import Handlers
from moldau.eventstore.projections.progress import Progress
from moldau.eventstore.records import Appended, Committed, Recorded
from moldau.eventstore.store import Store
from moldau.worker.user_code import require_sync

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine, Table
    from sqlalchemy.ext.asyncio import AsyncEngine

    from moldau.eventstore.projections.projection_status import ProjectionStatus

H = TypeVar("H", bound=Callable[..., Any])

log = logging.getLogger("moldau.eventstore")

VERSION_MAX = 9_999_999  # shares a column with the topic's id


class Projection:
    """`name` identifies the view in its database. `tables` are created if they do not exist.

    Raise `version` when tables or handlers change: the view is then built anew beside the live one, and replaces it.
    """

    def __init__(self, name: str, tables: Sequence[Table], *, version: int = 1) -> None:
        if type(version) is not int or not 1 <= version <= VERSION_MAX:
            raise ValueError(f"projection {name}: version must be an integer from 1 to {VERSION_MAX:,}")
        self.name = name
        self.tables = tuple(tables)
        self.version = version
        self._handlers = Handlers(name)

    def on(self, *events: type) -> Callable[[H], H]:
        """Register the decorated function `(connection, recorded)` as the handler of these event types.

        An `async def` awaits the connection's methods.
        """
        return self._decorator(events, takes_batch=False)

    def on_batch(self, *events: type) -> Callable[[H], H]:
        """Like `on`, but the function gets a list: consecutive events, up to the next one that has another handler."""
        return self._decorator(events, takes_batch=True)

    def _decorator(self, events: Sequence[type], *, takes_batch: bool) -> Callable[[H], H]:
        def register(handler: H) -> H:
            self._handlers.add(handler, events, takes_batch=takes_batch)
            return handler

        return register

    def apply(self, database: Connection, events: Sequence[Recorded]) -> None:
        """Pass events to their handlers, in order. Events without a handler are skipped. Not for async handlers."""
        self._handlers.apply(database, events)

    async def run(
        self,
        store: Store,
        database: str | Engine | AsyncEngine,
        *,
        once: bool = False,
        rebuild: bool = False,
        revert: bool = False,
        progress: Callable[[Progress], None] | None = None,
        skip_deleted: bool = False,
        status: ProjectionStatus | None = None,
    ) -> None:
        """Keep the view up to date until cancelled, or with `once` until it is live and has reached the current end.

        `rebuild` empties the tables and starts from the first event. The next run (without `rebuild`) resumes an
        interrupted rebuild. `progress` is called after each transaction. If two processes run the same view, each event
        is still applied once. An error in a handler rolls back its transaction and is raised.

        Raises Superseded once another version has replaced this one; `revert` builds it again and switches back.

        Once the view has started, database and cluster outages are retried. Raises EventsDeleted if the events after
        the checkpoint were deleted from the topic; with `skip_deleted` it logs a warning and continues without them.
        `status` is kept current for the HTTP listener of `moldau eventstore project`.
        """
        _require_sqlalchemy()
        from moldau.eventstore.projections.bridges import bridge_for
        from moldau.eventstore.projections.runner import ProjectionRunner
        from moldau.eventstore.projections.view_database import ViewDatabase

        def apply(connection: Connection, events: Sequence[Recorded]) -> None:
            self._handlers.apply(connection, events, bridge)

        if progress is not None:
            require_sync(progress, "progress")
        self._warn_if_it_cannot_forget(store)
        view = ViewDatabase(self.name, self.tables, apply, database, self.version)
        bridge = bridge_for(view.database.engine, self.name)
        try:
            await ProjectionRunner(
                self.name, self._handlers, store, view, bridge, once, rebuild, revert, skip_deleted, progress, status
            ).run()
        finally:
            try:
                await bridge.call(view.close)
            finally:
                bridge.close()

    def _warn_if_it_cannot_forget(self, store: Store) -> None:
        handled = self._handlers.by_type.keys()
        if (personal := handled & store.parts.codec.personal_types) and Forgotten not in handled:
            log.warning(
                "projection %s handles events with personal fields (%s) but not Forgotten: values that it copies stay "
                "in its tables after `forget`. Add a handler with `on(Forgotten)` that removes them",
                self.name,
                ", ".join(sorted(each.__name__ for each in personal)),
            )

    async def wait_for(
        self,
        write: Appended | Committed | Position | str,
        database: str | Engine | AsyncEngine,
        *,
        timeout: float = 10.0,
    ) -> None:
        """Wait until the view's tables contain a write, whichever process and version maintains them.

        Raises ViewTimeout after `timeout` seconds, and ForeignPosition for a position of another topic.
        """
        _require_sqlalchemy()
        from moldau.eventstore.projections.waiting import ViewWaiter

        await ViewWaiter(self.name, write, database, timeout).wait()

    def wait_for_sync(
        self, write: Appended | Committed | Position | str, database: str | Engine, *, timeout: float = 10.0
    ) -> None:
        """`wait_for` for programs without an event loop."""
        _require_sqlalchemy()
        from moldau.eventstore.projections.waiting import ViewWaiter

        ViewWaiter(self.name, write, database, timeout).wait_blocking()

    async def discard_build(self, database: str | Engine | AsyncEngine) -> bool:
        """Drop this version's unfinished build and stop its processes. Returns whether there was one."""
        _require_sqlalchemy()
        from moldau.eventstore.projections.bridges import bridge_for
        from moldau.eventstore.projections.view_database import ViewDatabase

        view = ViewDatabase(self.name, self.tables, self.apply, database, self.version)
        bridge = bridge_for(view.database.engine, self.name)
        try:
            return await bridge.call(view.discard_build)
        finally:
            await bridge.call(view.close)
            bridge.close()


def _require_sqlalchemy() -> None:
    try:
        import sqlalchemy  # noqa: F401
    except ModuleNotFoundError as missing:
        raise StoreError(f"views need SQLAlchemy: {install_command('eventstore')}") from missing
