"""Decodes fetched record batches into columns: with numba kernels if installed, else record by record.

The kernels put one value on each line of a buffer, so that JSON is decoded in one call.
"""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Sequence
from functools import cache
from types import ModuleType
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.core.base.errors import CorruptData
from moldau.core.protocol.batch import HEADER_SIZE, RecordBatch
from moldau.core.protocol.compression import decompress
from moldau.streams.columnar.headers import headers_column, pack_headers

Numbers = npt.NDArray[np.int64]
PackedValues = tuple[npt.NDArray[np.uint8], Numbers]

_LINES_MIN = 256


class RecordColumns:
    """Records of one partition. `lines` holds all values, where none is null and none has a line feed.

    `headers` has a cell of `pack_headers` for each record, or is None if none has headers.
    """

    __slots__ = ("_packed", "_values", "headers", "keys", "lines", "offsets", "timestamps")

    def __init__(
        self,
        keys: pl.Series,
        values: Any,
        timestamps: Numbers,
        offsets: Numbers,
        lines: Any = None,
        packed: PackedValues | None = None,
        *,
        headers: pl.Series | None = None,
    ) -> None:
        self.headers = headers
        self._packed = packed
        self.keys = keys
        self._values = values  # the values, or a function that gives them
        self.timestamps = timestamps
        self.offsets = offsets
        self.lines = lines

    def __len__(self) -> int:
        return len(self.offsets)

    @property
    def values(self) -> Sequence[bytes | None]:
        if callable(self._values):
            self._values = self._values()
        return self._values  # type: ignore[no-any-return]

    def packed(self) -> PackedValues:
        """All values in one buffer, each followed by a line feed; and 0, then the position after each line feed.

        A null value is empty here.
        """
        if self._packed is None:
            values = [value or b"" for value in self.values]
            ends = np.cumsum([0, *(len(value) + 1 for value in values)], dtype=np.int64)
            self._packed = np.frombuffer(bytearray(b"\n").join([*values, b""]), np.uint8), ends
        return self._packed

    def values_at(self, places: Sequence[int]) -> list[bytes]:
        """Some values, of which none is null, without an object for each of the others."""
        data, ends = self.packed()
        at, view = np.asarray(places, np.int64), data.data
        return [
            bytes(view[begin:end]) for begin, end in zip(ends[at].tolist(), (ends[at + 1] - 1).tolist(), strict=True)
        ]

    def slice(self, start: int, stop: int) -> RecordColumns:
        at = slice(start, stop)
        if self._packed is None or not callable(self._values) or self.lines is None:
            return self._taken(at, self.values[at])
        # Values stay in their buffer: a piece is decoded as fast as a whole fetch.
        data, ends = self._packed[0], self._packed[1][start : stop + 1]
        data, ends = data[ends[0] : ends[-1]], ends - ends[0]
        piece = self._taken(at, lambda: _slices(data.data, ends, np.ones(len(ends) - 1, np.bool_)))
        piece.lines, piece._packed = data.data, (data, ends)
        return piece

    def only(self, places: Sequence[int]) -> RecordColumns:
        """The records at the given indexes."""
        values = self.values
        at = np.asarray(places, dtype=np.int64)
        return self._taken(at, [values[place] for place in places])

    def _taken(self, at: builtins.slice | Numbers, values: Any) -> RecordColumns:
        headers = None if self.headers is None else self.headers[at]
        return RecordColumns(self.keys[at], values, self.timestamps[at], self.offsets[at], headers=headers)


def from_lists(
    keys: Sequence[bytes | None],
    values: Sequence[bytes | None],
    timestamps: Sequence[int],
    offsets: Sequence[int],
    headers: Sequence[Iterable[tuple[str, str | bytes | None]]] = (),
) -> RecordColumns:
    return RecordColumns(
        pl.Series(keys, dtype=pl.Binary),
        values,
        np.asarray(timestamps, np.int64),
        np.asarray(offsets, np.int64),
        _lines(values),
        headers=headers_column(list(map(pack_headers, headers))) if any(headers) else None,
    )


def _lines(values: Sequence[Any]) -> bytes | None:
    """None for a few values too, so that a small test does not wait for kernels to compile."""
    if len(values) < _LINES_MIN or any(each is None or b"\n" in each for each in values):
        return None
    return b"\n".join([*values, b""])


def columns(part: FetchedPartition) -> RecordColumns:
    """Raises CorruptData."""
    kernels = _kernels()
    return _one_by_one(part) if kernels is None else _compiled(part, kernels)


@cache
def _kernels() -> ModuleType | None:
    try:
        from moldau.streams.columnar import kernels
    except ImportError:
        return None
    return kernels


def _one_by_one(part: FetchedPartition) -> RecordColumns:
    records = list(part.records())
    return from_lists(
        [record.key for record in records],
        [record.value for record in records],
        [record.timestamp for record in records],
        [record.offset for record in records],
        [record.headers for record in records],
    )


def _compiled(part: FetchedPartition, kernels: ModuleType) -> RecordColumns:
    packed = [(batch, _decompressed(batch)) for batch in part.batches]
    total, count = sum(len(data) for _, data in packed), sum(batch.count for batch, _ in packed)
    keys, values = np.empty(total, np.uint8), np.empty(total + count, np.uint8)
    key_ends, value_ends = np.zeros(count + 1, np.int64), np.zeros(count + 1, np.int64)
    key_there, value_there = np.empty(count, np.bool_), np.empty(count, np.bool_)
    timestamps, offsets = np.empty(count, np.int64), np.empty(count, np.int64)
    headers, header_ends = np.empty(total, np.uint8), np.zeros(count + 1, np.int64)
    place = np.zeros(4, np.int64)
    with_lines = 0
    for batch, data in packed:
        first = int(place[0])
        found = kernels.read_records(
            np.frombuffer(data, np.uint8),
            batch.count,
            place,
            keys,
            key_ends,
            key_there,
            values,
            value_ends,
            value_there,
            timestamps,
            offsets,
            headers,
            header_ends,
        )
        if found < 0:
            raise CorruptData(f"a record of the batch at offset {batch.base_offset} is corrupt")
        with_lines += found
        of_batch = slice(first, int(place[0]))
        offsets[of_batch] += batch.base_offset
        if batch.is_append_time:
            timestamps[of_batch] = batch.max_timestamp
        else:
            timestamps[of_batch] += batch.base_timestamp
    one_line_each = with_lines == 0 and bool(value_there.all())
    found_values = values[: int(place[2])].data
    records = RecordColumns(
        _binary(keys[: int(place[1])], key_ends, key_there),
        lambda: _slices(found_values, value_ends, value_there),
        timestamps,
        offsets,
        found_values if one_line_each else None,
        (values[: int(place[2])], value_ends),
        headers=_binary(headers[: int(place[3])], header_ends, np.diff(header_ends) > 0) if place[3] else None,
    )
    new = offsets >= part.position
    return records if new.all() else records.only(np.flatnonzero(new).tolist())


def _decompressed(batch: RecordBatch) -> bytes:
    packed = bytes(batch.data()[HEADER_SIZE:])
    data = decompress(batch.codec, packed) if batch.codec else packed
    if not 0 <= batch.count <= len(data):
        raise CorruptData(f"a batch of {len(data)} bytes cannot hold {batch.count} records")
    return data


def _binary(data: npt.NDArray[np.uint8], ends: Numbers, there: npt.NDArray[np.bool_]) -> pl.Series:
    """A column of byte strings without a Python object for each."""
    import pyarrow as pa

    validity = None if there.all() else pa.py_buffer(np.packbits(there, bitorder="little"))
    array = pa.LargeBinaryArray.from_buffers(
        pa.large_binary(), len(there), [validity, pa.py_buffer(ends), pa.py_buffer(data)]
    )
    found = pl.from_arrow(array)
    assert isinstance(found, pl.Series)
    return found


def _slices(data: memoryview, ends: Numbers, there: npt.NDArray[np.bool_]) -> list[bytes | None]:
    whole, marks = bytes(data), ends.tolist()
    # Each value ends before its line feed.
    return [
        whole[begin : end - 1] if is_there else None
        for begin, end, is_there in zip(marks, marks[1:], there.tolist(), strict=False)
    ]
