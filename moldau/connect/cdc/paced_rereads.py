"""Limits how often a capture connector takes a new snapshot of a table.

Some reasons for a snapshot, such as cascading deletes, can recur with every change.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Position


class PacedRereads:
    """Holds the tables that must be read again, and keeps a pause between two reads of a table.

    Args:
        field: The key under which the waiting tables are stored in the position.
        position: The stored position.
        interval_ms: The pause between two reads of a table.
        is_queued: Tells whether a table is being read, or is about to be.
    """

    def __init__(
        self, field: str, position: Position | None, interval_ms: int, is_queued: Callable[[TableId], bool]
    ) -> None:
        self._field = field
        self._interval_s = interval_ms / 1000
        self._is_queued = is_queued
        self._reading: set[TableId] = set()
        self._due_s: dict[TableId, float] = {}
        self.waiting = set(unpack(position[field], list[TableId]) if position and field in position else ())

    @property
    def position(self) -> Position:
        """The tables that wait to be read again, as an entry for the connector's stored offset."""
        return {self._field: pack(sorted(self.waiting))} if self.waiting else {}

    def take_due(self, *, at_once: bool = False) -> list[TableId]:
        """Remove and return the waiting tables whose pause is over.

        If `at_once` is set, take all waiting tables. The caller must queue their snapshots before it stores the next
        position.
        """
        if not (self.waiting or self._reading):
            return []
        now_s = time.monotonic()
        for table in [table for table in self._reading if not self._is_queued(table)]:
            self._reading.remove(table)
            self._due_s[table] = now_s + self._interval_s
        due = sorted(self.waiting)
        if not at_once:
            due = [table for table in due if now_s >= self._due_s.get(table, now_s) and not self._is_queued(table)]
        self.waiting.difference_update(due)
        self._reading.update(due)
        return due
