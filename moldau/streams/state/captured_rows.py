"""Stores the rows of a captured table, and applies database change events to them.

A truncate or the end of a snapshot is called a "cutoff", because it removes all older rows. A cutoff arrives in only
one source partition, and the other partitions may be ahead or behind. To recognize the older rows, each row stores its
origin: the connector, table and position of its change event. A cutoff does not affect rows of other connectors in the
same topic, and a truncate does not affect other tables.

An update may omit large unchanged values (PostgreSQL's TOAST). They are filled in from the stored row.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import islice
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.binary import binary, column_of, numbered, replaced, spans_of, taken
from moldau.streams.columnar.grouping import sort_order
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.state.formats import captured_format
from moldau.streams.state.formats.captured_format import (
    REMOVALS_KEY,
    ROW_PREFIX,
    ChangeMessage,
    EventOrigin,
    OpenSnapshot,
    Removals,
    RowChange,
    SkippedChange,
    SnapshotProgress,
    StoredRow,
    Truncate,
    msgpack_indexes,
)
from moldau.streams.state.formats.metadata_format import plain_value
from moldau.streams.state.keyed_store import KeyedStore

VersionListener = Callable[[bytes, int, bytes | None, bytes | None], None]  # key, time, old row, new row

_decode_columns = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class IncompleteRow(ValueError):
    """An update omits unchanged values, and they cannot be filled in from the stored row."""


class CapturedRows:
    """Applies change events to stored rows, and calls `on_version` for each changed row.

    `check` validates a row after its unchanged values have been filled in, and raises if it is invalid.
    """

    def __init__(self, store: KeyedStore, on_version: VersionListener, check: Callable[[bytes], object]) -> None:
        self._store = store
        self._on_version = on_version
        self._check = check
        stored = store.get(REMOVALS_KEY)
        self._removals: Removals = Removals() if stored is None else captured_format.decode_removals(stored)

    def apply(self, key: bytes, message: ChangeMessage, metadata: bytes = b"") -> None:
        """Apply one change event. `metadata` is stored in front of the row; see `metadata_format`.

        If IncompleteRow or an error of `check` is raised, the event counts as skipped.
        """
        if isinstance(message, RowChange):
            self._change(key, message, metadata)
        elif isinstance(message, SkippedChange):
            self._skip(key, [])
        elif isinstance(message, Truncate):
            self._cut_off(message.origin)
        else:
            self._count(message)

    def replace(
        self, keys: pl.Series, values: ValueSpans, heads: npt.NDArray[Any], rows: ValueSpans
    ) -> pl.Series | None:
        """Apply inserts, updates and deletes in bulk, and return each event's old row. `on_version` is not called.

        Each of the `values` consists of its head and its row.

        Change nothing and return None if an event may be late, or if a truncate or snapshot may affect a row.
        """
        if self.is_sweeping or any(_may_precede(heads, cutoff) for cutoff in self._removals.cutoffs):
            return None
        firsts, numbers = numbered(keys)
        stored = self._store.get_column(distinct := taken(keys, firsts), ROW_PREFIX)
        if len(at := msgpack_indexes(stored)):
            decoded = map(captured_format.decode_row, stored.taken(at).to_column())
            converted = [captured_format.encode(StoredRow(row.origin, row.row)) for row in decoded]
            if len(msgpack_indexes(stored := replaced(stored, at, spans_of(binary(converted))))):
                return None
        # Find the row that each change replaces: the previous change of its key in this batch, or else the stored row.
        # `earlier` holds indexes into the concatenation of the stored rows and the changes.
        order = sort_order(numbers)
        earlier = numbers.copy()
        is_repeat = numbers[order[1:]] == numbers[order[:-1]]
        earlier[order[1:][is_repeat]] = len(firsts) + order[:-1][is_repeat]
        old_heads, old_rows = captured_format.decode_columns(stored)
        partitions, orders = (
            np.concatenate([old_heads[name], heads[name]])[earlier] for name in ("partition", "order")
        )
        if ((partitions != heads["partition"]) & (orders >= heads["order"])).any():
            return None
        values = values._replace(sizes=np.where(rows.sizes < 0, -1, values.sizes))
        self._store.put_column(distinct, values.taken(order[np.append(~is_repeat, True)]), ROW_PREFIX)
        return taken(pl.concat([column_of(old_rows), column_of(rows)]), earlier)

    def is_new_cutoff(self, message: ChangeMessage) -> bool:
        """Return whether a message starts a new removal of rows.

        A truncate always does. The end of a snapshot does only if it was not applied before.
        """
        if isinstance(message, SnapshotProgress):
            return message.total is not None and not self._is_cut_off(message.origin)
        return isinstance(message, Truncate)

    def awaits(self, snapshot: int, origin: EventOrigin) -> bool:
        """Return whether an event comes before the end of a snapshot, which will then replace or remove its row."""
        return origin.snapshot < snapshot or (origin.snapshot == snapshot and not self._is_cut_off(origin))

    def _is_cut_off(self, origin: EventOrigin) -> bool:
        """Return whether the event's snapshot, or a later snapshot of its connector, has been completed."""
        return any(cut.writer == origin.writer and cut.snapshot >= origin.snapshot for cut in self._removals.cutoffs)

    @property
    def is_sweeping(self) -> bool:
        return self._removals.cursor is not None

    def sweep(self, most: int) -> int:
        """Check the next batch of rows, and delete the rows that a truncate or a newer snapshot has made obsolete.

        Return the number of rows checked. `most` limits the batch size.
        """
        if self._removals.cursor is None:
            return 0
        entries = list(islice(self._store.range(self._removals.cursor, REMOVALS_KEY), most))
        for key, stored in entries:
            self._unless_gone(key[len(ROW_PREFIX) :], captured_format.decode_row(stored))
        self._removals.cursor = entries[-1][0] + b"\0" if len(entries) == most else None
        self._save()
        return len(entries)

    @property
    def lacks_rows(self) -> bool:
        """Whether a snapshot has ended while some of its rows have not arrived yet."""
        return any(snapshot.end is not None for snapshot in self._removals.snapshots.values())

    def stop_waiting(self, unread: Collection[int]) -> None:
        """Complete the snapshots whose missing rows can no longer arrive.

        `unread` lists the source partitions that still have unread records. If all these partitions have been read past
        a snapshot's end, no more rows of that snapshot can arrive. The missing rows must have been removed by
        compaction, retention or a transform.
        """
        for snapshot in list(self._removals.snapshots.values()):
            if snapshot.end is not None and set(unread) <= set(snapshot.passed):
                self._cut_off(snapshot.end.origin)

    def _change(self, key: bytes, change: RowChange, metadata: bytes) -> None:
        """Apply an insert, update or delete. Values that an update omits are taken from the stored row."""
        origin = change.origin
        row = change.row
        stored = self._store.get(ROW_PREFIX + key)
        old = None if stored is None else self._unless_gone(key, captured_format.decode_row(stored))
        if old is not None and old.origin.partition != origin.partition and old.origin.order > origin.order:
            return  # Ignore a late event from the key's old partition. Keys move when partitions are added.
        if row is not None and change.unchanged:
            if old is None and self._cutoff_after(origin) is not None:
                return
            try:
                row = _completed(row, change.unchanged, old)
                self._check(row)
            except Exception:
                self._skip(key, change.unchanged)
                raise
        row = None if row is None else metadata + row
        old_row = None if old is None else old.row
        new = None if row is None else StoredRow(origin, row)
        if new is not None or old is not None:
            self._store.put_or_delete(ROW_PREFIX + key, None if new is None else captured_format.encode(new))
        if row != old_row:
            self._on_version(key, origin.timestamp, old_row, row)
        if new is not None:
            # The event may be older than a truncate or snapshot that was already applied. In that case, delete the row
            # now. It was stored first so that lookups of earlier times find it.
            self._unless_gone(key, new)

    def _skip(self, key: bytes, unchanged: Collection[str]) -> None:
        """Note that an update of this row was skipped.

        The stored row is now outdated, except for the fields in `unchanged`, which the update did not modify.
        """
        if (stored := self._store.get(ROW_PREFIX + key)) is not None:
            row = captured_format.decode_row(stored)
            row.current = [name for name in unchanged if row.current is None or name in row.current]
            self._store.put(ROW_PREFIX + key, captured_format.encode(row))

    def _unless_gone(self, key: bytes, stored: StoredRow) -> StoredRow | None:
        """Return the stored row. If a truncate or newer snapshot has made it obsolete, delete it and return None."""
        if not self._removals.cutoffs or (cutoff := self._cutoff_after(stored.origin)) is None:
            return stored
        self._store.delete(ROW_PREFIX + key)
        self._on_version(key, max(cutoff.timestamp, stored.origin.timestamp), stored.row, None)
        return None

    def _cutoff_after(self, origin: EventOrigin) -> EventOrigin | None:
        """Return a later truncate or snapshot end that removes a row, or None.

        `origin` is the row's position in the table's history.
        """
        return next((cutoff for cutoff in self._removals.cutoffs if _precedes(origin, cutoff)), None)

    def _count(self, progress: SnapshotProgress) -> None:
        """Count the rows that a snapshot has delivered, and complete the snapshot once all have arrived."""
        origin = progress.origin
        if self._is_cut_off(origin):
            return
        snapshot = self._removals.snapshots.setdefault((origin.writer, origin.snapshot), OpenSnapshot())
        snapshot.counted += progress.counted
        if progress.total is not None:
            snapshot.passed = sorted({*snapshot.passed, origin.partition})
            snapshot.end = min(snapshot.end or progress, progress, key=lambda end: end.origin.timestamp)
        if snapshot.end is not None and snapshot.counted >= (snapshot.end.total or 0):
            self._cut_off(snapshot.end.origin)
        self._save()

    def _cut_off(self, origin: EventOrigin) -> None:
        """Record a truncate or a completed snapshot, and schedule the deletion of the rows from before it."""
        removals = self._removals
        same = [cutoff for cutoff in removals.cutoffs if _scope(cutoff) == _scope(origin)]
        if not any(_precedes(origin, cutoff) for cutoff in same):
            removals.cutoffs = [*(cutoff for cutoff in removals.cutoffs if cutoff not in same), origin]
            removals.cursor = ROW_PREFIX
        for writer, snapshot_id in list(removals.snapshots):
            if writer == origin.writer and snapshot_id <= origin.snapshot:
                del removals.snapshots[writer, snapshot_id]
        self._save()

    def _save(self) -> None:
        self._store.put(REMOVALS_KEY, captured_format.encode(self._removals))


def _scope(cutoff: EventOrigin) -> tuple[int, int]:
    """Return the connector and the table that an event belongs to."""
    return cutoff.writer, cutoff.table


def _precedes(row: EventOrigin, cutoff: EventOrigin) -> bool:
    """Return whether a row comes before a truncate or snapshot end, and is therefore removed by it.

    A topic may have rows of several connectors and tables. A truncate affects only its own table, and a snapshot
    affects all tables of its own connector.
    """
    if 0 != row.writer != cutoff.writer != 0 or 0 != row.table != cutoff.table != 0:  # 0 means unknown
        return False
    if cutoff.snapshot:
        # Compare by time if the row has no snapshot id. This also happens after a connector's offsets were reset.
        return row.snapshot < cutoff.snapshot if row.snapshot else row.order[0] <= cutoff.order[0]
    return row.offset < cutoff.offset if row.partition == cutoff.partition else row.order < cutoff.order


def _may_precede(heads: npt.NDArray[Any], cutoff: EventOrigin) -> bool:
    """Return whether any of these change events may be older than a truncate or snapshot end (`cutoff`).

    The result may be a false positive, but never a false negative. Only the earliest position is tested for each
    combination of connector, table, snapshot and partition.
    """
    sources = [heads[name].astype(np.int64) for name in ("writer", "table", "snapshot", "partition")]
    firsts, numbers = numbered(*sources)
    for number, first in enumerate(firsts):
        offset, order = (int(heads[name][numbers == number].min()) for name in ("offset", "order"))
        writer, table, snapshot, partition = (int(source[first]) for source in sources)
        if _precedes(EventOrigin(writer, table, snapshot, partition, offset, 0, (order, 0)), cutoff):
            return True
    return False


def _completed(row: bytes, unchanged: Collection[str], old: StoredRow | None) -> bytes:
    """Fill a row's omitted `unchanged` values from the stored row. Raise IncompleteRow if one is unknown."""
    known = {} if old is None else _decode_columns(plain_value(old.row))
    if old is not None and old.current is not None:
        known = {name: value for name, value in known.items() if name in old.current}
    if missing := [name for name in unchanged if name not in known]:
        raise IncompleteRow(
            f"the update lacks the unchanged value of {missing[0]}, and the stored row cannot supply that value. Set "
            "REPLICA IDENTITY FULL on the source table, have the connector take a snapshot, and skip this record"
        )
    return msgspec.json.encode(_decode_columns(row) | {name: known[name] for name in unchanged})
