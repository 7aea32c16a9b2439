"""Describes many small record batches by one array, so that none of them needs a Python object.

Live producers write batches of a few records. In a backlog of those, the objects would cost more than the records.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate, repeat
from typing import overload

import numpy as np
import numpy.typing as npt

from moldau.client.consumer.fetched_batches import Batches, IndexedBatches, listed_batches
from moldau.core.protocol.batch import APPEND_TIME, CONTROL, HEADER_SIZE, LENGTH_FROM, RecordBatch
from moldau.core.protocol.primitives import Buffer
from moldau.streams.columnar.kernel_loading import load_kernels

# The columns of a table, in the order that the kernels expect. BEGIN and SIZE locate a batch's records in the data.
COUNT, BASE_OFFSET, TIMESTAMP, ATTRIBUTES, BEGIN, SIZE = _COLUMNS = range(6)

BATCHES_MIN = 64  # A list is faster for fewer batches.


class BatchTable(IndexedBatches):
    """The verified batches in `data`. `rows` has one row for each."""

    def __init__(self, data: npt.NDArray[np.uint8], rows: npt.NDArray[np.int64]) -> None:
        self.data = data
        self.rows = rows

    def __len__(self) -> int:
        return len(self.rows)

    @overload
    def __getitem__(self, at: int) -> RecordBatch: ...

    @overload
    def __getitem__(self, at: slice) -> BatchTable: ...

    def __getitem__(self, at: int | slice) -> RecordBatch | BatchTable:
        if isinstance(at, slice):
            return BatchTable(self.data, self.rows[at])
        return RecordBatch(self.data.data, int(self.rows[at, BEGIN]) - HEADER_SIZE)

    def __iter__(self) -> Iterator[RecordBatch]:
        return map(RecordBatch, repeat(self.data.data), (self.rows[:, BEGIN] - HEADER_SIZE).tolist())

    def without_markers(self) -> BatchTable:
        is_data = self.rows[:, ATTRIBUTES] & CONTROL == 0
        return self if is_data.all() else BatchTable(self.data, self.rows[is_data])

    def followed_by(self, later: Batches) -> BatchTable:
        if not isinstance(later, BatchTable):
            later = _table_of(later)
        rows = np.concatenate([self.rows, later.rows])
        rows[len(self) :, BEGIN] += len(self.data)
        return BatchTable(np.concatenate([self.data, later.data]), rows)


def indexed_batches(fetched: Buffer) -> Batches:
    """Return the same batches as `listed_batches`, but as a table if there seem to be many and Numba is installed."""
    first_size = LENGTH_FROM + int.from_bytes(fetched[LENGTH_FROM - 4 : LENGTH_FROM])
    if len(fetched) >= BATCHES_MIN * first_size and (kernels := load_kernels("batch_kernels")) is not None:
        data = np.frombuffer(fetched, np.uint8)
        rows = np.empty((len(data) // HEADER_SIZE, len(_COLUMNS)), np.int64)
        if (count := kernels.index_batches(data, rows)) >= 0:
            rows = rows[:count].copy()
            if all(batch.is_intact() for batch in BatchTable(data, rows[rows[:, SIZE] > kernels.VERIFIED_BYTES])):
                return BatchTable(data, rows)
    return listed_batches(fetched)  # This also reports what is wrong with corrupt data.


def header_rows(batches: Batches) -> npt.NDArray[np.int64]:
    """Return the rows of a table for any batches. BEGIN refers to each batch's own buffer."""
    if isinstance(batches, BatchTable):
        return batches.rows
    cells: list[int] = []
    for batch in batches:
        cells += (
            batch.count,
            batch.base_offset,
            batch.max_timestamp if batch.attributes & APPEND_TIME else batch.base_timestamp,
            batch.attributes,
            batch.position + HEADER_SIZE,
            batch.length + LENGTH_FROM - HEADER_SIZE,
        )
    return np.array(cells, np.int64).reshape(-1, len(_COLUMNS))


def running_counts(batches: Batches) -> list[int]:
    """Return the number of records before each batch, and then the total."""
    if isinstance(batches, BatchTable):
        return [0, *batches.rows[:, COUNT].cumsum().tolist()]
    return [0, *accumulate([batch.count for batch in batches])]


def total_size(batches: Batches) -> int:
    """Return the bytes of all batches, including their headers."""
    if isinstance(batches, BatchTable):
        return int(batches.rows[:, SIZE].sum()) + HEADER_SIZE * len(batches)
    return sum(batch.size for batch in batches)


def _table_of(batches: Batches) -> BatchTable:
    """Copy batches into a table."""
    rows = header_rows(batches)
    rows[:, BEGIN] = (rows[:, SIZE] + HEADER_SIZE).cumsum() - rows[:, SIZE]
    return BatchTable(np.frombuffer(bytearray().join([batch.data() for batch in batches]), np.uint8), rows)
