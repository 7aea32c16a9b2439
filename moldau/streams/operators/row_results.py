"""Stores what was computed from each row of an updating stream, until the row is retracted or final.

    "w" + id     a msgpack map from encoded results to the number of rows that have them, oldest first

The id of a table's row is its key, as a msgpack array. With fixed windows, the array also holds the timestamp. In other
streams the key is not unique, so the id is a digest that also covers the row's value.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b

from msgspec.msgpack import decode, encode

from moldau.streams.aggregation.elements import canonical_json
from moldau.streams.columnar.batch import KEY, ROW_KEY, TIME, ColumnBatch, internal_columns
from moldau.streams.columnar.frames import cells
from moldau.streams.dsl.topology import Step
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.operators.versions.spans import OWNER, UNTIL
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.row_timelines import FOREVER


class RowResults:
    """Stores the results computed from each of a step's rows, for later retractions.

    The operator that owns `store` must expire old entries, by calling `expire` with the watermark.
    """

    def __init__(self, store: KeyedStore, step: Step) -> None:
        self._store = store
        aggregation = aggregation_of(step)
        self._is_unique = step.is_table or (aggregation is not None and not aggregation.group.has_dynamic_windows)
        self._is_timed = step.has_event_time and not step.is_table

    def ids(self, batch: ColumnBatch) -> list[bytes]:
        """Return the store key of each record.

        A record that describes a past version of a row is not stored, and gets an empty key.
        """
        frame = batch.frame
        names = [KEY, *[TIME] * self._is_timed, *[OWNER] * (OWNER in frame)]
        ids = list(map(encode, zip(*(frame[name].to_list() for name in names), strict=True)))
        if not self._is_unique:
            # Use the columns if there are no value objects. A stream join, for example, emits only columns.
            fields = frame.drop(set(internal_columns(frame)) - {KEY})
            values = map(canonical_json, batch.selected() if batch.has_rows else fields.iter_rows())
            rows = zip(ids, cells(frame, ROW_KEY, b""), values, strict=True)
            ids = [blake2b(encode(row), digest_size=16).digest() for row in rows]
        return [
            b"w" + row if end == FOREVER else b"" for row, end in zip(ids, cells(frame, UNTIL, FOREVER), strict=True)
        ]

    def known(self, ids: Sequence[bytes], kinds: Sequence[int]) -> set[int]:
        """Return the indexes of the retractions in a batch of changes whose row will have a stored result.

        Each change has a row id and a `ChangeKind`. Earlier changes in the batch are taken into account.
        """
        retracted = [row for row, kind in zip(ids, kinds, strict=True) if kind < 0 and row]
        counts: dict[bytes, int] = dict(zip(retracted, map(bool, self._store.get_many(retracted)), strict=True))
        if not self._is_unique:
            counts = {row: sum(self._entry(row).values()) for row in counts}
        indexes = set()
        for index, row in enumerate(ids) if counts else ():
            if kinds[index] > 0:
                counts[row] = counts.get(row, 0) + 1
            elif row and counts[row]:
                counts[row] -= 1
                indexes.add(index)
        return indexes

    def exchange(self, ids: Sequence[bytes], results: Sequence[bytes | None], times: Sequence[int]) -> dict[int, bytes]:
        """Store the results of a batch's new rows, and remove the results of its retracted rows, in order.

        `results` has None for each retraction. Return the removed results by the index of their retraction.
        """
        removed = {}
        if self._is_timed or not self._is_unique:
            for index, (row, result, time) in enumerate(zip(ids, results, times, strict=True)):
                if result is not None:
                    self.put(row, result, time)
                elif (old := self.pop(row, time)) is not None:
                    removed[index] = old
            return removed
        # In the remaining case, each row has at most one result and nothing expires. The store can therefore be read
        # and written in bulk.
        retracted = [row for row, result in zip(ids, results, strict=True) if result is None]
        entries = dict(zip(retracted, self._store.get_many(retracted), strict=True))
        for index, (row, result) in enumerate(zip(ids, results, strict=True)):
            if result is None and (entry := entries[row]):
                (removed[index],) = decode(entry)
            entries[row] = encode({result: 1}) if result is not None and row else None
        self._store.put_many(entries, list(entries.values()))
        return removed

    def put(self, row: bytes, result: bytes, stream_time: int) -> None:
        """Store the result of a new row."""
        entry = {} if self._is_unique else self._entry(row)
        entry[result] = entry.get(result, 0) + 1
        self._save(row, entry, stream_time)

    def pop(self, row: bytes, stream_time: int) -> bytes | None:
        """Remove and return the result of a retracted row.

        Return None if no result is stored, for example because an older release added the row.
        """
        entry = self._entry(row)
        if (result := next(iter(entry), None)) is not None:
            entry[result] -= 1
            if not entry[result]:
                del entry[result]
            self._save(row, entry, stream_time)
        return result

    def _entry(self, row: bytes) -> dict[bytes, int]:
        """Return the stored results of a row id, each with its count."""
        return decode(stored) if (stored := self._store.get(row)) else {}

    def _save(self, row: bytes, entry: dict[bytes, int], stream_time: int) -> None:
        """Store the results of a row id, or delete the id if it has no results left."""
        expires_ms = stream_time + 1 if self._is_timed else None
        self._store.put_or_delete(row, encode(entry) if row and entry else None, expires_ms)
