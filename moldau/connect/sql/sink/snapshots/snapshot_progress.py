"""Holds a sink's progress through the latest snapshot of a captured table, for `gone_rows`. It does no I/O."""

from __future__ import annotations

import zlib
from enum import StrEnum

import msgspec

from moldau.connect.records import SinkRecord
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, SnapshotMark, SnapshotState

# A producer may stamp a batch when it sends it, so an earlier record can have a slightly later timestamp.
TIMESTAMP_SLACK_MS = 10_000


class Phase(StrEnum):
    NOTING = "noting"  # the keys that are written are noted
    REMOVED = "removed"  # the rows that were not noted are deleted
    KEPT = "kept"  # no row is deleted for this snapshot


class SnapshotProgress(msgspec.Struct, omit_defaults=True):
    """A sink's progress through one snapshot. It is stored as JSON, in the same transaction as the rows."""

    id: int
    phase: Phase
    since_ms: int  # the timestamp of a record of this snapshot; earlier records are not newer
    expected: int | None = None  # the number of records in the complete snapshot, once it is known
    counted: int = 0
    later: int = 0  # how many later records came while the snapshot was still incomplete
    begun: set[int] = set()  # the partitions that have had a record with this id
    ended: set[int] = set()  # the partitions that are past the end of the snapshot
    keys: dict[str, str] = {}  # the type of each key column, once keys are noted
    is_overtaken: bool = False  # whether the next snapshot was announced early, and replaces this one
    key_form: int | None = None  # a checksum of the names and types in its records' keys
    is_moved: bool = False  # see `SnapshotMark.moved`

    def precedes(self, record: SinkRecord, mark: SnapshotMark | None) -> bool:
        """Return whether a record was produced before the snapshot began, and has only arrived late.

        The timestamp is checked too, because a newer record can have an older mark after the source's offsets were
        reset or altered.
        """
        if record.partition in self.begun or (mark is not None and mark.id >= self.id):
            return False
        return record.timestamp <= self.since_ms + TIMESTAMP_SLACK_MS

    def supersedes(self, late: SinkRecord) -> bool:
        """Return whether a record from before the snapshot must be skipped.

        It is skipped once the snapshot has deleted rows. During the snapshot, it is skipped if it could overwrite a
        newer record of its row from another partition. That can happen after the key's names or types have changed, or
        after partitions were added.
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
        has_own_key = mark.is_counted or AWAITS_SNAPSHOT not in record.headers  # otherwise the key may be new
        if self.key_form is None and record.value is not None and has_own_key:
            self.key_form = _key_form(record)
        if mark.state is SnapshotState.READING:
            return
        self.ended.add(record.partition)
        self.later += mark.state is not SnapshotState.LAST
        # A snapshot without rows is complete when its opening record arrives, which proves that nothing was missed.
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
