"""Resolves the table numbers in binlog row events to the tables and the decoders of their rows."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from moldau.connect.cdc.mysql.binlog_event import Event
from moldau.connect.cdc.mysql.cascades import Parent
from moldau.connect.cdc.mysql.catalog import Catalog, require_plain
from moldau.connect.cdc.mysql.columns import Unreadable
from moldau.connect.cdc.mysql.migrations import Migrations
from moldau.connect.cdc.mysql.rights import require_readable
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.snapshots.snapshot import IsRead, Snapshot
from moldau.connect.cdc.mysql.table_map import TableMap, table_id
from moldau.connect.cdc.mysql.tables import CapturedTable
from moldau.connect.cdc.mysql.values import cells
from moldau.connect.cdc.mysql.values.charsets import Charsets
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.transactions import TransactionMetadata

_MAPS_MAX = 5000


class Mapped(NamedTuple):
    """A captured table or the signal table, with a decoder for each column."""

    captured: CapturedTable
    readers: list[cells.Reader]
    is_captured: bool  # false for a signal table that is not itself captured
    is_signal: bool
    is_read: IsRead | None


_Roles = tuple[Mapped | None, Parent | None]


@dataclass(eq=False, repr=False)
class MappedTables:
    """Handles TABLE_MAP events. Each transaction repeats them, so the results are cached by the event's content."""

    settings: BinlogSettings
    server: Server
    charsets: Charsets
    migrations: Migrations
    metadata: TransactionMetadata | None
    snapshot: Snapshot | None

    def __post_init__(self) -> None:
        self._catalog = Catalog(self.settings, self.server)
        self._by_content: dict[bytes, _Roles] = {}
        self.by_number: dict[bytes, _Roles] = {}  # the tables of the current transaction, by table number

    def forget_definitions(self) -> None:
        """Clear the cached definitions, so that each table's next event queries the catalog again."""
        self._by_content.clear()

    def map(self, event: Event, file: str) -> None:
        """Register a TABLE_MAP event's table in `by_number`. May raise Unreadable or ConfigError."""
        number = event.body[:6]
        content = event.body[8:]
        # Register the table as not captured first. If the code below raises Unreadable and the settings tolerate that
        # error, the table's rows are then skipped.
        self.by_number[number] = None, None
        if content not in self._by_content:
            if len(self._by_content) >= _MAPS_MAX:
                self._by_content.clear()
            self._by_content[content] = self._roles(event, f"{file}:{event.start}")
        self.by_number[number] = self._by_content[content]

    def _roles(self, event: Event, place: str) -> _Roles:
        """Return two descriptions of the table in a TABLE_MAP event.

        The first is for decoding its rows, and is None if the rows are not needed. The second is for detecting
        cascades, and is None if no known foreign key refers to the table.
        """
        name = table_id(event.body)[0]
        keys = self.migrations.cascades.keys
        mapped = self._mapped(event, name, place)
        if not keys.referring_to(name):
            return mapped, None
        if mapped is not None:
            return mapped, Parent(keys, name, mapped.captured.table, mapped.readers, is_versioned=False)
        current = self._catalog.describe(name)
        is_versioned = current is not None and current.kind == "SYSTEM VERSIONED"
        try:
            logged = TableMap(event.body, self.charsets, current=None, earlier=None, is_mariadb=self.server.is_mariadb)
        except Unreadable:  # Continue without decoders, because a table that is not captured must not stop the task.
            return None, Parent(keys, name, table=None, readers=(), is_versioned=is_versioned)
        return None, Parent(keys, name, logged.table, logged.readers, is_versioned=is_versioned)

    def _mapped(self, event: Event, table: TableId, place: str) -> Mapped | None:
        """Check the table of a TABLE_MAP event and build its decoders. Return None if its rows are not needed."""
        settings = self.settings
        is_captured = settings.captures(table)
        is_signal = settings.is_signal_table(table)
        if not (is_captured or is_signal):
            return None
        current = self._catalog.describe(table)
        if current is not None:
            require_plain(table, current.kind)
            if current.kind == "SEQUENCE":
                return None
        earlier = self.migrations.known.get(table)
        logged = TableMap(event.body, self.charsets, current, earlier, is_mariadb=self.server.is_mariadb)
        if is_captured:
            visible = {column.name for column in current.columns} if current else set()
            hidden = (column.name for column in logged.table.columns if column.name not in visible)
            require_readable(settings, self.server, table, hidden)
            self.migrations.observe(logged.table, place)
        is_read = self.snapshot.filter(logged.table) if self.snapshot else None
        captured = CapturedTable(settings, logged.table, self.metadata)
        return Mapped(captured, logged.readers, is_captured, is_signal, is_read)
