"""Tracks a query's progress and warnings, and lets the caller cancel its scans."""

from __future__ import annotations

import threading
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from moldau.sql.errors import QueryCancelled

_BLOCK_OFFSETS = 4096


class Progress(NamedTuple):
    """The progress of a query. Do not create it directly.

    Attributes:
        records: The number of offsets that the query's scans have covered so far.
        total: The number of offsets that the started scans have to cover. It grows when another scan starts.
        bytes: The size of the fetched record batches.
    """

    records: int = 0
    total: int = 0
    bytes: int = 0


class ScanReport:
    """The thread-safe progress, warnings and cancellation state of one query's scans."""

    def __init__(self) -> None:
        self.progress = Progress()
        self.stop_reason = ""
        self.is_incomplete = False
        self._lock = threading.RLock()
        self._warnings: dict[str, None] = {}
        self._unreadable: dict[str, dict[Hashable, int]] = {}
        self._offset_bits: dict[Hashable, int] = {}
        self._first_reasons: dict[str, str] = {}

    def check(self) -> None:
        """Raise QueryCancelled if the query has to stop."""
        if self.stop_reason:
            raise QueryCancelled(self.stop_reason)

    @contextmanager
    def stopped_by_interrupt(self) -> Iterator[None]:
        """Stop the scans on other threads if Ctrl-C interrupts the block, so that they do not wait for a broker."""
        try:
            yield
        except KeyboardInterrupt:
            self.stop_reason = "the query was interrupted"
            raise

    def expect(self, records: int) -> None:
        """Add records to the expected total of the query's progress."""
        with self._lock:
            self.progress = self.progress._replace(total=self.progress.total + records)

    def advance(self, records: int, size: int = 0) -> None:
        with self._lock:
            self.progress = Progress(self.progress.records + records, self.progress.total, self.progress.bytes + size)

    def warn(self, text: str) -> None:
        self._warnings[text] = None

    def unreadable(self, table: str, place: Hashable, count: int, reason: str) -> None:
        """Count skipped records. `place` identifies the records, so that a second read does not count them twice."""
        with self._lock:
            counts = self._unreadable.setdefault(table, {})
            counts[place] = max(count, counts.get(place, 0))
            self._first_reasons.setdefault(table, reason)

    def unreadable_offsets(self, table: str, partition: int, offsets: Iterable[int], reason: str) -> None:
        """Count the records at these offsets as skipped. A bitmap keeps each from being counted twice."""
        with self._lock:
            for offset in offsets:
                block = table, partition, offset // _BLOCK_OFFSETS
                bits = self._offset_bits[block] = self._offset_bits.get(block, 0) | 1 << offset % _BLOCK_OFFSETS
                self.unreadable(table, block, bits.bit_count(), reason)

    def unreadable_counts(self) -> dict[str, int]:
        return {table: sum(counts.values()) for table, counts in self._unreadable.items()}

    def warnings(self) -> list[str]:
        skipped = [
            f"{table}: skipped {count:,} unreadable record{'s' * (count != 1)}; {self._first_reasons[table]}"
            for table, count in self.unreadable_counts().items()
        ]
        return [*skipped, *self._warnings]
