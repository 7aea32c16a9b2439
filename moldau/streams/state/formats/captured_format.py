"""The messages and the state of a table that is read from change events, in MessagePack.

    a message with a key        RowChange or SkippedChange
    a message without one       SnapshotProgress or Truncate; every partition of the table gets it
    "r" + key                   StoredRow
    "s"                         Removals
    "q" or "Q" + ...            messages that wait; see `operators/cutoff_alignment.py`

A row is JSON, as a user's topic would have it.
"""

from __future__ import annotations

import msgspec

ROW_PREFIX, REMOVALS_KEY = b"r", b"s"


class EventOrigin(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Where an event is in its table's history.

    `writer` is a checksum of the connector's name, and `table` is a checksum of the table's name. `snapshot` is the
    snapshot id in the event's header (`SnapshotMark`). Each of these is 0 if unknown. `order` is a sort key:
    `ChangeEvent.order` if the event has one, or else a key that starts with the record's timestamp.
    """

    writer: int
    table: int
    snapshot: int
    partition: int
    offset: int
    timestamp: int
    order: tuple[int, int]


class RowChange(msgspec.Struct, array_like=True, tag=0, gc=False):
    origin: EventOrigin
    row: bytes | None
    unchanged: tuple[str, ...]
    is_initial: bool  # whether the row comes from the table's first snapshot


class SnapshotProgress(msgspec.Struct, array_like=True, tag=1):
    """Reports that a source partition has sent `counted` more rows of a snapshot.

    In the report after the partition's last row, `total` is the snapshot's row count over all partitions.
    """

    origin: EventOrigin
    counted: int
    total: int | None


class Truncate(msgspec.Struct, array_like=True, tag=2):
    origin: EventOrigin


class SkippedChange(msgspec.Struct, array_like=True, tag=3):
    """Stands for a change event that was rejected. Any field of its row may now be outdated."""

    origin: EventOrigin


class StoredRow(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """A database row, with the position of the event that last changed it.

    If a change event of this row was rejected, `current` lists the fields that are known to be up to date.
    """

    origin: EventOrigin
    row: bytes
    current: list[str] | None = None


class OpenSnapshot(msgspec.Struct, array_like=True):
    """A database snapshot whose rows are still being counted.

    Each source partition reports the snapshot's total row count after its last row. `end` is the earliest such report,
    and `passed` lists the partitions that have reported.
    """

    counted: int = 0
    end: SnapshotProgress | None = None
    passed: list[int] = []


class Removals(msgspec.Struct, array_like=True):
    """Tracks the truncates and snapshots that remove rows.

    `cutoffs` are the positions of these truncates and snapshots in the table's history. A row that was last written
    before a cutoff counts as removed at once. A gradual scan then deletes such rows from the store. `cursor` is the
    next key of that scan, or None if no scan is in progress.
    """

    snapshots: dict[tuple[int, int], OpenSnapshot] = {}  # by writer and id
    cutoffs: list[EventOrigin] = []
    cursor: bytes | None = None


ChangeMessage = RowChange | SnapshotProgress | Truncate | SkippedChange

encode = msgspec.msgpack.Encoder().encode
decode_message = msgspec.msgpack.Decoder(ChangeMessage).decode
decode_row = msgspec.msgpack.Decoder(StoredRow).decode
decode_removals = msgspec.msgpack.Decoder(Removals).decode
