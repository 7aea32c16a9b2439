"""Defines the header `moldau.snapshot`. Sinks use it to find out which rows of a table no longer exist.

    {"id": 1798371000000, "topic": "shop.public.orders", "state": "last", "rows": 7}

`state` says what the record is:

    reading     a row of the snapshot; more will follow
    last        the snapshot's last row; rows that were not in the snapshot are gone
    read        a record after the snapshot
    truncated   a truncate, or a record after it
    stopped     a record after a snapshot that did not finish
    kept        a transform drops the table's deletes, so sinks must not delete any rows

`rows` counts the `reading` and `last` records in all partitions, so that a sink knows when it has them all. A delete
has no header while the table is being read.

`id` is the snapshot's start time in milliseconds, and rises with each snapshot. `topic` names the topic with all of the
table's records. It differs from the record's topic if a stream program has passed the header on.

`carrier` is true if the record exists only to carry the header. If that record is a tombstone, `source` names its
table. `deletes` says how deleted rows are represented: 1 means delete events, and 2 means tombstones. The default is
both.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntFlag, StrEnum
from functools import lru_cache

import msgspec
from msgspec import structs

from moldau.core.base.decoding import prepared

SNAPSHOT_HEADER = "moldau.snapshot"
RENAMES_HEADER = "moldau.renames"
# This header marks a change to a table whose full snapshot is still pending. It also marks deletes during that
# snapshot. A sink may skip such a record if the target table has no row with the record's key yet.
AWAITS_SNAPSHOT = ("moldau.reread", b"pending")
# This header marks a delete whose cascaded changes are not in the database's log. It tells sinks that the source will
# read the affected tables again.
READS_CASCADES = ("moldau.cascades", b"reread")
# In RENAMES_HEADER, the id of a rename or drop has this suffix if the source reads the table again afterwards.
READ_AGAIN_SUFFIX = "+reread"
# In RENAMES_HEADER, the id of a drop has this suffix if the column still exists but has a different kind of type.
RETYPED_SUFFIX = "+retyped+reread"

_CACHED_MARKS = 4096


class SnapshotState(StrEnum):
    READING = "reading"
    LAST = "last"
    READ = "read"
    TRUNCATED = "truncated"
    STOPPED = "stopped"
    KEPT = "kept"


class Deletes(IntFlag):
    """How a stream of records represents a deleted row: as a delete event, a tombstone, or both."""

    NONE = 0
    EVENT = 1
    TOMBSTONE = 2
    BOTH = EVENT | TOMBSTONE


class SnapshotMark(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of the header `moldau.snapshot`, which tells sinks the progress of a table's snapshot."""

    id: int
    topic: str
    state: SnapshotState
    rows: int = 0
    carrier: bool = False
    routed: bool = False  # a transform chose the topic, so other connectors may write to it too
    deletes: Deletes = Deletes.BOTH
    source: tuple[tuple[str, str], ...] = ()  # the fields of a change event's `source` that name the table
    moved: bool = False  # The topic has gained partitions, so a row's earlier records may be in a different partition.
    time_ms: int | None = None  # a carrier's `source.ts_ms`, which a tombstone has no other place for

    @property
    def is_counted(self) -> bool:
        """Whether this record is part of the snapshot, and is therefore counted in `rows`."""
        return self.state in (SnapshotState.READING, SnapshotState.LAST)

    @property
    def is_finished(self) -> bool:
        """Whether the snapshot or truncate is complete, so that rows with an earlier id are gone."""
        return self.state in (SnapshotState.LAST, SnapshotState.READ, SnapshotState.TRUNCATED)

    @property
    def header(self) -> tuple[str, bytes]:
        return SNAPSHOT_HEADER, msgspec.json.encode(self)


def find_mark(headers: Iterable[tuple[str, bytes | None]]) -> SnapshotMark | None:
    """Return the decoded header `moldau.snapshot`, or None if it is missing or invalid."""
    for name, content in headers:
        if name == SNAPSHOT_HEADER:
            return _decode(content)
    return None


def with_deletes(headers: Iterable[tuple[str, bytes | None]], forms: Deletes) -> list[tuple[str, bytes | None]]:
    """Return the headers, updated to say how deleted rows are represented.

    `forms` is stored in the `deletes` field of the `moldau.snapshot` header. If `forms` is empty, that header gets the
    state "kept", which tells sinks not to delete rows.
    """
    return [(name, _with_deletes(content, forms) if name == SNAPSHOT_HEADER else content) for name, content in headers]


@lru_cache(_CACHED_MARKS)
def _with_deletes(content: bytes | None, forms: Deletes) -> bytes | None:
    """Return an encoded `moldau.snapshot` header with `deletes` set to `forms`.

    If `forms` is empty, the header gets the state `kept`, which tells sinks not to delete rows.
    """
    if (mark := _decode(content)) is None:
        return content
    changed = structs.replace(mark, deletes=forms) if forms else SnapshotMark(mark.id, mark.topic, SnapshotState.KEPT)
    return changed.header[1]


@lru_cache(_CACHED_MARKS)
def _decode(content: bytes | None) -> SnapshotMark | None:
    try:
        return msgspec.json.decode(content or b"", type=prepared(SnapshotMark))
    except msgspec.DecodeError:
        return None
