"""The messages and the state of a table that is read from change events.

    a message with a key        RowChange or SkippedChange
    a message without one       SnapshotProgress or Truncate; every partition of the table gets it
    "r" + key                   StoredRow
    "s"                         Removals
    "q" or "Q" + ...            messages that wait; see `operators/cutoff_alignment.py`

A row is JSON, as a user's topic would have it. An ordinary RowChange or StoredRow is written as a `HEAD` and then the
row, which is empty for a delete. That form can be read by column. Everything else is MessagePack, as is all data of
version 0.4 and earlier.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.binary import column_of, first_bytes, fixed_size, source_of, zipped
from moldau.streams.columnar.records import Numbers, ValueSpans

ROW_PREFIX = b"r"
REMOVALS_KEY = b"s"
_HEAD = struct.Struct("<?IIqiqqqQ")  # The first byte is 0 or 1, unlike in a MessagePack array.
_FIELDS = "is_initial", "writer", "table", "snapshot", "partition", "offset", "timestamp", "order", "suborder"
HEAD = np.dtype([(name, f"<{code}") for name, code in zip(_FIELDS, _HEAD.format[1:], strict=True)])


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

_decode_message = msgspec.msgpack.Decoder(ChangeMessage).decode
_decode_row = msgspec.msgpack.Decoder(StoredRow).decode
decode_removals = msgspec.msgpack.Decoder(Removals).decode


def encode(value: ChangeMessage | StoredRow | Removals) -> bytes:
    if (isinstance(value, RowChange) and not value.unchanged) or (
        isinstance(value, StoredRow) and value.current is None
    ):
        with suppress(struct.error):  # A number from a foreign header may be too large.
            *origin, order = msgspec.structs.astuple(value.origin)
            return _HEAD.pack(getattr(value, "is_initial", False), *origin, *order) + (value.row or b"")
    return msgspec.msgpack.encode(value)


def decode_message(data: bytes) -> Any:
    """Return the `ChangeMessage` that `encode` wrote."""
    return (
        _decode_message(data)
        if data[0] > 1
        else RowChange(_origin(data), data[_HEAD.size :] or None, (), bool(data[0]))
    )


def decode_row(data: bytes) -> StoredRow:
    return _decode_row(data) if data[0] > 1 else StoredRow(_origin(data), data[_HEAD.size :])


def _origin(data: bytes) -> EventOrigin:
    _, writer, table, snapshot, partition, offset, timestamp, order, suborder = _HEAD.unpack_from(data)
    return EventOrigin(writer, table, snapshot, partition, offset, timestamp, (order, suborder))


def encode_changes(origins: Sequence[Any], rows: pl.Series, is_initial: Any) -> pl.Series:
    """Encode row changes in bulk, each as a fixed-size header (`HEAD`) followed by the row.

    `origins` has an array or a constant for each header field after `is_initial`.
    """
    heads = np.empty(len(rows), HEAD)
    for name, column in zip(_FIELDS, (is_initial, *origins), strict=True):
        heads[name] = column
    return column_of(zipped(fixed_size(heads), source_of(rows)))


def msgpack_indexes(values: ValueSpans) -> Numbers:
    """Return the indexes of the messages or stored rows that are in MessagePack."""
    return (first_bytes(values) > 1).nonzero()[0]


def decode_columns(values: ValueSpans) -> tuple[npt.NDArray[Any], ValueSpans]:
    """Split encoded changes or stored rows into their fixed-size headers and their JSON rows.

    No value may be in the MessagePack form. A delete or a null value gives a null row.
    """
    data, begins, sizes = values
    heads = present = ValueSpans(data, begins, np.minimum(sizes, _HEAD.size)).concatenated()[0].view(f"V{_HEAD.size}")
    if len(present) < len(sizes):
        heads = np.zeros(len(sizes), present.dtype)
        heads[sizes > 0] = present
    return heads.view(HEAD), ValueSpans(data, begins + _HEAD.size, np.where(sizes > _HEAD.size, sizes - _HEAD.size, -1))
