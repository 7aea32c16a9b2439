"""Holds the records of a binlog transaction until they can be sent."""

from __future__ import annotations

from dataclasses import dataclass, field

from moldau.connect.cdc.mysql.offsets import Place
from moldau.connect.cdc.signals import Signal
from moldau.connect.records import SourceRecord


@dataclass
class Transaction:
    """The state of the transaction that is being read from the binlog.

    Its records are held until the commit or a full batch, so that a rollback in the binlog can still remove them.
    """

    start: Place
    gtid: str | None = None
    commit_us: int | None = None
    # The point at which to resume inside the transaction: (event number, row number). An earlier run has already
    # written everything before it.
    written: tuple[int, int] = (0, 0)
    is_begun: bool = False  # false until BEGIN is read; a standalone statement has no BEGIN
    is_xa: bool = False
    is_tentative: bool = False  # whether this is the start or rollback of MariaDB's two-phase ALTER TABLE
    # Whether DDL has changed the stored table definitions. If so, the offset must move past the DDL in the same batch.
    has_migration: bool = False
    thread: int | None = None
    query: str | None = None
    event: int = 0  # the number of the current event; BEGIN is 0
    held: list[SourceRecord] = field(default_factory=list)
    held_bytes: int = 0
    signals: list[Signal] = field(default_factory=list)
    released: int = 0
    has_changes: bool = False
    savepoints: dict[str, int] = field(default_factory=dict)

    def is_written(self, row: int = 0) -> bool:
        """Return whether an earlier run has already written this row of the current event."""
        return (self.event, row) < self.written

    def add(self, records: list[SourceRecord], row: int = 0) -> None:
        """Hold the records of a row, or only count them if an earlier run has already written them."""
        if self.is_written(row):
            self.released += len(records)
        else:
            self.held += records

    def release(self) -> list[SourceRecord]:
        """Remove and return the held records, which are now ready to be sent."""
        records = self.held
        self.held = []
        self.held_bytes = 0
        self.released += len(records)
        return records

    def set_savepoint(self, name: str) -> None:
        self.savepoints[name] = self.released + len(self.held)

    def roll_back(self, savepoint: str) -> bool:
        """Discard the records after a savepoint, or all records if `savepoint` is empty.

        Return False if some of these records were already released.
        """
        kept = self.savepoints.get(savepoint, 0) - self.released
        del self.held[max(kept, 0) :]
        return kept >= 0 or self.is_written()
