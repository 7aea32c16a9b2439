"""Given/when/then test scenarios for projections. The real runner fills a temporary SQLite database."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import msgspec

from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.events.event_types import tag_of
from moldau.eventstore.events.personal import Forgotten
from moldau.eventstore.logs.memory_log import MemoryLog
from moldau.eventstore.projections.projection import Projection
from moldau.eventstore.sync_store import SyncStore
from moldau.eventstore.testing.failures import listed, require_equal
from moldau.eventstore.testing.streams import with_streams

if TYPE_CHECKING:
    from sqlalchemy import Table

__tracebackhide__ = True


class _NoEvent(msgspec.Struct):
    """A placeholder for scenarios without events, because a store needs at least one event type."""


class ProjectionScenario:
    """A test scenario for a projection, which runs on a temporary SQLite database.

    Do not create it directly: use `given`. It never changes, so several tests can share it. A `Forgotten` event in the
    scenario calls `Store.forget`, and a `Deleted` event calls `Store.delete`. The view applies all earlier events
    first.
    """

    def __init__(self, projection: Projection, events: Sequence[Any]) -> None:
        self._projection = projection
        self._events = events

    def when(self, *events: Any) -> ProjectionScenario:
        """Return a new scenario with more events.

        Args:
            *events: The events in order. Use `stream` to say which stream they belong to.
        """
        return ProjectionScenario(self._projection, [*self._events, *events])

    def rows(self, table: Table) -> list[dict[str, Any]]:
        """Return the rows of a table after all events, as dicts in the order of the primary key.

        Args:
            table: One of the projection's tables.

        Raises:
            ValueError: The table does not belong to the projection.
        """
        if table not in self._tables:
            raise ValueError(f"{table.name} is not a table of projection {self._projection.name}")
        return [dict(row) for row in self._tables[table]]

    def then_rows(self, table: Table, *rows: Mapping[str, Any]) -> Self:
        """Assert that a table has exactly these rows, in any order.

        Args:
            table: One of the projection's tables.
            *rows: The expected rows. All must name the same columns, and only those columns are compared.

        Returns:
            This object, so that calls can be chained.

        Raises:
            AssertionError: The rows differ.
            ValueError: The rows name different or unknown columns, or the table does not belong to the projection.
        """
        columns = list(dict.fromkeys(name for row in rows for name in row))
        if unknown := set(columns) - set(table.columns.keys()):
            raise ValueError(f"{table.name} has no column {', '.join(sorted(unknown))}")
        if any(len(row) != len(columns) for row in rows):
            raise ValueError("all expected rows must name the same columns")
        expected = [{name: row[name] for name in columns} for row in rows]
        actual = [{name: row[name] for name in columns} or row for row in self.rows(table)]
        matched = [actual.pop(actual.index(row)) for row in expected if row in actual]
        require_equal(f"rows in {table.name}", expected, matched + actual, listed("events", self._events))
        return self

    @cached_property
    def _tables(self) -> dict[Table, list[dict[str, Any]]]:
        """The rows of each table after the projection has applied all events."""
        import sqlalchemy

        with tempfile.TemporaryDirectory(prefix="moldau-scenario-") as directory:
            self._project(Path(directory))
            engine = sqlalchemy.create_engine(f"sqlite:///{directory}/view.db", poolclass=sqlalchemy.NullPool)
            with engine.connect() as database:
                tables = {}
                for table in self._projection.tables:
                    rows = database.execute(table.select().order_by(*table.primary_key))
                    tables[table] = [dict(zip(table.columns.keys(), row, strict=True)) for row in rows]
                return tables

    def _project(self, directory: Path) -> None:
        """Append the scenario's events to an in-memory store, and project them into a SQLite file in `directory`."""
        events = with_streams(self._events)
        view = f"sqlite:///{directory}/view.db"
        kinds = dict.fromkeys([*self._projection._handlers.by_type, *(type(event) for _, event in events)])
        used = {type(event) for _, event in events}
        # Register only the classes of the given events, because a handler may be for a base class that cannot be
        # stored.
        classes = [kind for kind in kinds if kind not in (Forgotten, Deleted) and kind in used] or [_NoEvent]
        types = {tag_of(kind) or f"{kind.__name__}-{n}": kind for n, kind in enumerate(classes)}
        private = Forgotten in kinds or EventCodec(types, {}).personal_types
        keys = f"sqlite:///{directory}/keys.db" if private else None
        with SyncStore("scenario", types, keys=keys, log=MemoryLog()) as store:
            for name, event in events:
                if isinstance(event, Forgotten):
                    # Project the earlier events now, so that the view gets their personal data before it is erased.
                    store.run(self._projection.run, view, once=True)
                    store.forget(event.subject)
                elif isinstance(event, Deleted):
                    store.run(self._projection.run, view, once=True)
                    store.delete(name)
                else:
                    store.append(name, [event])
            store.run(self._projection.run, view, once=True)
