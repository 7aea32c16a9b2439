"""Declares what `TableHistory` needs from a connector and from a table's record builder.

These protocols avoid an import cycle, because both classes depend on `TableHistory` in turn.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from moldau.connect.cdc.names import TableId
from moldau.connect.destinations import Destinations
from moldau.connect.records import Schema, SourceRecord
from moldau.serialization.changes.snapshot_marks import SnapshotMark

Headers = tuple[tuple[str, bytes | None], ...]
Source = Mapping[str, Any]


class Connector(Protocol):
    """The part of `CaptureSource` that `TableHistory` uses."""

    name: str
    counts: Counter[str]
    previewing: bool
    destinations: Destinations
    headers: Headers

    @property
    def rereads(self) -> bool: ...

    @property
    def rereads_cascades(self) -> bool: ...

    @property
    def tombstones(self) -> bool: ...

    @property
    def snapshot_mode(self) -> str: ...

    @property
    def field_adjustment(self) -> str: ...

    @property
    def skipped_operations(self) -> Sequence[str]: ...

    @property
    def kept_operations(self) -> Sequence[str]: ...

    def reread_obstacle(self, table: TableId) -> str | None:
        """Return why a table cannot be read again automatically, or None if it can."""

    def snapshot_select(self, table: TableId) -> str | None:
        """Return the user's own SELECT statement for a table's snapshot, or None."""

    def topic(self, *parts: str) -> str:
        """Return the name of the topic that consists of the connector's prefix and `parts`."""


class Events(Protocol):
    """The part of `TableEvents` that `TableHistory` uses."""

    table: TableId
    topic: str
    key_schema: Schema | None
    value_schema: Schema

    @property
    def key_fields(self) -> Sequence[object]: ...

    def truncate(self, source: Source) -> list[SourceRecord]:
        """Return a truncate event for the table, or no record if `skipped.operations` has truncates."""

    def carrier(self, source: Source, mark: SnapshotMark) -> list[SourceRecord]:
        """Return a record whose only purpose is to carry an empty table's snapshot header to the sinks.

        The list is empty if the table's columns are unknown.
        """
