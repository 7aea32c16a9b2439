"""Reads and encodes the rows that an aggregation has spilled to disk. They are sorted by window and group.

Key                    Value
"r" + window + group   the row's changelog record: the key's length (u32), the key and the value
"w" + window           an unused decimal number; the key marks a window with rows on disk
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from itertools import islice
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.elements import sort_keys, with_nans_last
from moldau.streams.aggregation.partial.internal_formats import ChangelogFormat
from moldau.streams.aggregation.partial.partial_aggregates import WINDOW, Aggregator
from moldau.streams.state.disk_store import DiskStore
from moldau.streams.state.keyed_store import key_prefix, key_time, prefix_end, time_key

DELETED = "\0deleted"  # An optional column that is true in deletion markers, which hide older rows.
ORDER = "\0order"  # This column has the bytes by which a row's group is sorted on disk. See `group_order`.

_ROW = b"r"
_WINDOW = b"w"
_END = b"x"
# Rows are handled in slices. These are the first and the largest number of rows per slice.
_FIRST_SLICE = 64
_LARGEST_SLICE = 1 << 14
_LENGTH = struct.Struct(">I")


class SpilledRows:
    """Reads and encodes the on-disk rows of all windows. `of` narrows it to one, which `slices` and `pages` need."""

    def __init__(self, disk: DiskStore, aggregator: Aggregator) -> None:
        self._disk = disk
        self._aggregator = aggregator
        self._format = ChangelogFormat(aggregator)
        self._prefix = _ROW
        self._end = _END

    def of(self, window: int) -> SpilledRows:
        """Return the rows of one window."""
        rows = copy(self)
        rows._prefix = _ROW + time_key(window)
        rows._end = prefix_end(rows._prefix) or _END
        return rows

    def get(self, by: pl.DataFrame) -> pl.DataFrame | None:
        """Return the rows of the groups in `by`, or None if none is stored."""
        values = list(filter(None, self._disk.get_many(sorted(set(self._keys(by))))))
        return self._decoded(values) if values else None

    def slices(self, start: pl.DataFrame | None = None) -> Iterator[pl.DataFrame]:
        """Yield the rows in group order.

        If `start` is given, begin at that group. It may omit trailing grouping columns.
        """
        entries = self._disk.scan(self._prefix if start is None else self._keys(start)[0], self._end)
        most = _FIRST_SLICE
        while values := [value for _, value in islice(entries, most)]:
            yield self._decoded(values)
            most = min(4 * most, _LARGEST_SLICE)

    def pages(self, after: bytes, size: int) -> Iterator[pl.DataFrame]:
        """Yield pages of spilled rows, starting above the given sort key. The ORDER column has each row's sort key.

        No disk cursor stays open between pages.
        """
        while entries := list(islice(self._disk.scan(self._prefix + after + b"\0", self._end), size)):
            order = pl.Series(ORDER, [key[len(self._prefix) :] for key, _ in entries], pl.Binary)
            rows = self._decoded(value for _, value in entries).with_columns(order)
            after = order[-1]
            entries.clear()
            yield rows

    def entries(self, rows: pl.DataFrame) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the sorted disk entries for `rows`. They are converted in slices, to limit memory use."""
        if not rows.height:
            return
        keys = pl.concat(pl.Series(self._keys(chunk), dtype=pl.Binary) for chunk in rows.iter_slices(_LARGEST_SLICE))
        order = keys.arg_sort()
        for at in range(0, len(order), _LARGEST_SLICE):
            places = order[at : at + _LARGEST_SLICE]
            part = rows[places]
            deleted = part[DELETED].to_list() if DELETED in part.columns else [False] * part.height
            records = self._format.rows(part.drop(DELETED, strict=False))
            for key, is_deleted, (group, value) in zip(keys[places].to_list(), deleted, records, strict=True):
                yield key, None if is_deleted else _LENGTH.pack(len(group)) + group + value

    def drop(self, first: int, last: int) -> None:
        """Delete the windows from `first` to `last`, including both."""
        for prefix in _ROW, _WINDOW:
            self._disk.delete_range(prefix + time_key(first), prefix_end(prefix + time_key(last)) or _END)

    def _keys(self, rows: pl.DataFrame) -> list[bytes]:
        if self._prefix != _ROW:
            return group_order(rows, self._aggregator, self._prefix)
        windows = rows[WINDOW].to_list()
        prefixes = {window: _ROW + time_key(window) for window in set(windows)}
        return list(map(bytes.__add__, map(prefixes.__getitem__, windows), group_order(rows, self._aggregator)))

    def _decoded(self, values: Iterable[bytes]) -> pl.DataFrame:
        split = ((value, 4 + _LENGTH.unpack_from(value)[0]) for value in values)
        return self._format.decode_rows((value[4:end], value[end:]) for value, end in split)


def group_order(rows: pl.DataFrame, aggregator: Aggregator, prefix: bytes = b"") -> list[bytes]:
    """Return, for each row, the bytes by which its group is sorted on disk."""
    keys = [prefix] * rows.height
    sortable = _sortable_with_nulls if aggregator.has_nulls else _sortable
    for name in aggregator.group:
        if name in rows.columns:
            keys = list(map(bytes.__add__, keys, sortable(rows[name])))
    return keys


def window_entry(window: int) -> tuple[bytes, bytes]:
    """Return the disk entry that records that a window has spilled rows."""
    return _WINDOW + time_key(window), b"0"


def spilled_windows(disk: DiskStore) -> list[int]:
    return [key_time(key[1:]) for key, _ in disk.scan(_WINDOW, _END)]


def is_sortable(dtypes: Sequence[Any]) -> bool:
    """Return whether the on-disk order of groups with these types is their natural sort order."""
    return not any(dtype.is_nested() for dtype in dtypes)


def _sortable_with_nulls(column: pl.Series) -> list[bytes]:
    """Encode a nullable column as sortable bytes. Null sorts first, as in polars."""
    keys = iter(_sortable(column.drop_nulls()))
    return [b"\0" if is_null else b"\1" + next(keys) for is_null in column.is_null().to_list()]


def _sortable(column: pl.Series) -> list[bytes]:
    """Encode each value of a column without nulls as sortable bytes. No encoded value is a prefix of another."""
    if column.dtype.is_nested():
        return [key_prefix(msgspec.msgpack.encode(value)) for value in column.to_list()]
    keys = sort_keys(column)
    return with_nans_last(keys, column) if column.dtype.is_float() else keys
