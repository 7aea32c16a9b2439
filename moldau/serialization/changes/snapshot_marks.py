"""The header `moldau.snapshot`, by which a capture connector tells sinks which rows of a table are gone.

    {"id": 1798371000000, "topic": "shop.public.orders", "state": "last", "rows": 7}

    reading     a row that exists; more will follow
    last        the last of them: any other row is gone
    read        each later record
    truncated   each record from a truncate on
    stopped     each record after a snapshot that did not finish
    kept        a transform drops the table's deletes, so no row must be deleted

`rows` counts the records with the states `reading` and `last`, so a sink knows when it has all of them, in whichever
partitions they are. A delete has no header while the table is being read. `id` is the time in milliseconds at which
the snapshot began, and rises with each one. `topic` has all of the table's records; a stream program that passes the
header on writes to another. `"carrier": true` is on a record that exists only to carry the header; a
tombstone does not name its table, so the mark has `source` then. `deletes` has the forms that ordinary deletes have
where the record is: 1 for events, 2 for tombstones, and by default both.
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
# On the changes that wait for a snapshot of their whole table, and on the deletes while it is read. A sink may skip
# them if its table does not have their key yet.
AWAITS_SNAPSHOT = ("moldau.reread", b"pending")
# On the deletes of a source whose log lacks the rows that they cascade to, if it reads their tables again.
READS_CASCADES = ("moldau.cascades", b"reread")
READ_AGAIN_SUFFIX = "+reread"  # of the id of a step in RENAMES_HEADER after which the source reads the table again
# Of the id of a step in RENAMES_HEADER that drops a column only because it has got another kind of type.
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
    """The forms in which the delete of a row is in a stream of records."""

    NONE = 0
    EVENT = 1
    TOMBSTONE = 2
    BOTH = EVENT | TOMBSTONE


class SnapshotMark(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of the header."""

    id: int
    topic: str
    state: SnapshotState
    rows: int = 0
    carrier: bool = False
    routed: bool = False  # a transform has named the topic, so other connectors may write to it too
    deletes: Deletes = Deletes.BOTH
    source: tuple[tuple[str, str], ...] = ()  # the fields of a change event's `source` that name the table
    moved: bool = False  # partitions were added to the topic, so a row's earlier records may be in another one

    @property
    def is_counted(self) -> bool:
        """Whether `rows` includes the record."""
        return self.state in (SnapshotState.READING, SnapshotState.LAST)

    @property
    def header(self) -> tuple[str, bytes]:
        return SNAPSHOT_HEADER, msgspec.json.encode(self)


def find_mark(headers: Iterable[tuple[str, bytes | None]]) -> SnapshotMark | None:
    """Return the mark among a record's headers, or None if there is no valid one."""
    for name, content in headers:
        if name == SNAPSHOT_HEADER:
            return _decode(content)
    return None


def with_deletes(headers: Iterable[tuple[str, bytes | None]], forms: Deletes) -> list[tuple[str, bytes | None]]:
    """Return a record's headers with other forms of deletes in its mark. Without any, the mark becomes `kept`."""
    return [(name, _with_deletes(content, forms) if name == SNAPSHOT_HEADER else content) for name, content in headers]


@lru_cache(_CACHED_MARKS)
def _with_deletes(content: bytes | None, forms: Deletes) -> bytes | None:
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
