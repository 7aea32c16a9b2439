"""Holds a sink's progress through the latest snapshot of a captured table. It does no I/O.

The module `gone_rows` uses it to delete the rows that the snapshot does not contain.
"""

from __future__ import annotations

import zlib
from enum import StrEnum

import msgspec

from moldau.connect.records import SinkRecord
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, SnapshotMark, SnapshotState

# The tolerance for comparing timestamps. A producer may set them when it sends a batch, so an earlier record can have a
# slightly later timestamp.
TIMESTAMP_SLACK_MS = 10_000


class Phase(StrEnum):
    NOTING = "noting"  # the snapshot is in progress, and the keys of written rows are being recorded
    REMOVED = "removed"  # the snapshot is complete, and the rows that it lacked were deleted
    KEPT = "kept"  # no row is deleted for this snapshot


class SnapshotProgress(msgspec.Struct, omit_defaults=True):
    """A sink's progress through one snapshot. It is stored as JSON, in the same transaction as the rows."""

    id: int
    phase: Phase
    # Used to recognize records from before the snapshot. This is the timestamp of the first snapshot record that the
    # sink saw.
    since_ms: int
    expected: int | None = None  # the number of records in the complete snapshot, once it is known
    counted: int = 0
    # Limits the wait for an incomplete snapshot. Counts the newer records that have arrived in the meantime.
    later: int = 0
    begun: set[int] = set()  # the partitions that have delivered a record with this snapshot's id
    ended: set[int] = set()  # the partitions that are past the end of the snapshot
    keys: dict[str, str] = {}  # the type of each key column, set when the recording of keys begins
    is_overtaken: bool = False  # whether the next snapshot was announced early, and replaces this one
    key_form: int | None = None  # a checksum of the field names and types of the snapshot's keys
    is_moved: bool = False  # Whether the topic has gained partitions. A row's records may then be in two partitions.
    is_reread: bool = False  # whether a strict sink expects the snapshot to delete rows that it wrote before

    def precedes(self, record: SinkRecord, mark: SnapshotMark | None) -> bool:
        """Return whether a record was produced before the snapshot began, and has only arrived late.

        `mark` is the record's snapshot header. An older snapshot id in that header does not prove that the record is
        old: new records can have an older id after the source's offsets were reset or altered. The record's timestamp
        is therefore checked too.
        """
        if record.partition in self.begun or (mark is not None and mark.id >= self.id):
            return False
        return record.timestamp <= self.since_ms + TIMESTAMP_SLACK_MS

    def supersedes(self, late: SinkRecord) -> bool:
        """Return whether a record from before the snapshot must be skipped.

        After the snapshot has deleted the stale rows, every such record is skipped. While the snapshot is in progress,
        a record is skipped only if its row may have moved to another partition. Such a record could overwrite newer
        data. Rows move if the key's fields or types change, or if partitions are added.
        """
        if self.phase is not Phase.NOTING:
            return self.phase is Phase.REMOVED
        return late.key is not None and (self.is_moved or self.key_form not in (None, _key_form(late)))

    def advance(self, record: SinkRecord, mark: SnapshotMark, *, is_truncate: bool) -> None:
        """Update the progress with a record that has this snapshot's id."""
        self.begun.add(record.partition)
        if self.phase is not Phase.NOTING:
            return
        self.counted += mark.is_counted
        # Do not take the key format from a record that announces the next snapshot. That record may already have the
        # next snapshot's format.
        has_own_key = mark.is_counted or AWAITS_SNAPSHOT not in record.headers
        if self.key_form is None and record.value is not None and has_own_key:
            self.key_form = _key_form(record)
        if mark.state is SnapshotState.READING:
            return
        self.ended.add(record.partition)
        self.later += mark.state is not SnapshotState.LAST
        # A snapshot without rows consists of a single marker record or truncate event, and is complete once that
        # arrives.
        self.expected = mark.rows or 1
        if not mark.rows and (mark.carrier or is_truncate):
            self.counted = 1

    @property
    def is_complete(self) -> bool:
        return self.expected is not None and self.counted >= self.expected


def _key_form(record: SinkRecord) -> int:
    """Return a checksum of the key's schema, or of its field names if it has no schema."""
    names = list(record.key) if isinstance(record.key, dict) else None
    return zlib.crc32(repr(record.key_schema or names).encode())
