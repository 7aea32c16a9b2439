"""Stores the output records of a table's partition while a step spans several commits.

The records share the table's changelog, so they need no topic of their own:

    Key                                       Value
    0xC1 + a row's key in a `KeyedStore`      a `HeldRow` in msgpack

A captured table keeps all its records, each under a running number (`time_key`). The same holds if several rows can
share an output key, but then a record is removed when its row changes again.

No other changelog key starts with 0xC1. Snapshots do not include these records, so none is taken while any exist.

An output gets a new *epoch* in the program's manifest when a rebuild rewrites it, or an edit removes it. Its records
from earlier epochs are outdated, and are dropped when they are read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.state.changelog import Changelog, Pair
from moldau.streams.state.keyed_store import KeyedStore, key_time, time_key

PREFIX = b"\xc1"
# The assumed size of a row besides its data. It makes a limit in bytes bound the time for writing small rows too.
ROW_BYTES = 200


class HeldRecord(msgspec.Struct, array_like=True, gc=False):
    key: bytes | None
    value: bytes | None
    timestamp: int | None
    headers: Any


class HeldRow(msgspec.Struct, array_like=True):
    """The latest records of a table's row, by topic.

    `before` is a digest of the row that the topics still show. It is empty if they have no row, and None if unknown.
    `epoch` is the highest epoch of any output when the row was stored. `row_id` lets `discard` find an appended row.
    """

    before: bytes | None = None
    records: dict[str, HeldRecord] = {}
    epoch: int = 0
    row_id: bytes = b""


_decode = msgspec.msgpack.Decoder(HeldRow).decode


def current_row(data: bytes, epochs: Mapping[str, int]) -> HeldRow:
    """Decode a held row, without its outdated records. `epochs` has the epoch of each output topic, unless it is 0."""
    row = _decode(data)
    for topic, epoch in epochs.items():
        if epoch > row.epoch:
            row.records.pop(topic, None)
            row.before = None  # A rewritten topic shows a later row than the others.
    return row


class HeldRows:
    """The held rows of one partition. `size_bytes` is 0 exactly if there are none."""

    def __init__(self, changelog: ChangelogWriter, store: KeyedStore, epochs: Mapping[str, int]) -> None:
        self.size_bytes = 0
        self.store = store
        self._changelog = changelog
        self._epochs = epochs
        self._epoch = max(epochs.values(), default=0)
        self._keys: dict[bytes, list[bytes]] = {}  # the store keys of the appended rows, by `row_id`
        self._last = 0  # the number of the last appended row, if it is known

    def restored(self) -> None:
        for key, data in self.store.range(b""):
            self.size_bytes += _size(data)
            if row_id := _decode(data).row_id:
                self._keys.setdefault(row_id, []).append(key)

    def get(self, key: bytes) -> HeldRow | None:
        data = self.store.get(key)
        return None if data is None else current_row(data, self._epochs)

    def put(self, key: bytes, row: HeldRow) -> None:
        """Store a row, or delete it if it has no records."""
        row.epoch = self._epoch
        data = msgspec.msgpack.encode(row) if row.records else None
        self.size_bytes += _size(data) - _size(self.store.get(key))
        self.store.put_or_delete(key, data)

    def append(self, row: HeldRow) -> None:
        """Store a row after all others."""
        self._last = 1 + (self._last or next((key_time(key) for key, _ in self.store.range(b"", reverse=True)), 0))
        self.put(key := time_key(self._last), row)
        if row.row_id:
            self._keys.setdefault(row.row_id, []).append(key)

    def discard(self, row_id: bytes) -> None:
        """Remove the appended rows that have this id."""
        for key in self._keys.pop(row_id, ()):
            self.put(key, HeldRow())

    def take(self) -> Iterator[tuple[HeldRow, int]]:
        """Remove and yield the rows one by one, each with its size."""
        for key, data in self.store.range(b""):
            self.store.delete(key)
            self.size_bytes -= _size(data)
            row = current_row(data, self._epochs)
            self._keys.pop(row.row_id, None)
            yield row, _size(data)

    def write_changes(self) -> None:
        keys, values = self.store.take_changes()
        self._changelog.write([PREFIX + key for key in keys], values, None)


def _size(data: bytes | None) -> int:
    return 0 if data is None else ROW_BYTES + len(data)


def held_pairs(records: Iterable[Pair]) -> list[Pair]:
    """Return the changelog records that belong to held rows, without their prefix."""
    return [(key[1:], value) for key, value in records if key and key[0] == PREFIX[0]]


def own_pairs(batch: Sequence[Pair], restore: Callable[[list[Pair]], object]) -> Sequence[Pair]:
    """Return a table's own changelog records, and pass the records of held rows to `restore`."""
    if not (held := held_pairs(batch)):
        return batch
    restore(held)
    return [pair for pair in batch if not (pair[0] and pair[0][0] == PREFIX[0])]


def without_held_rows(log: Changelog, restore: Callable[[list[Pair]], object]) -> Changelog:
    """Return a table's own part of its changelog. While that is read, `restore` gets the records of held rows."""

    def batches() -> Iterator[Sequence[Pair]]:
        return (own_pairs(batch, restore) for batch in log.batches())

    return log._replace(batches=batches)
