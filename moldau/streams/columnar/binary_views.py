"""Gives kernels direct access to the values of a binary column, which polars stores as Arrow's views."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from types import ModuleType
from typing import NamedTuple

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.decompression import Octets
from moldau.streams.columnar.records import Numbers

_NEWEST = pl.CompatLevel.newest()
_MULTIPLIER = np.uint64(secrets.randbits(64) | 1)  # random, so that nobody can craft colliding values


class Views(NamedTuple):
    """The memory of a binary column, in the form that `span_kernels` reads. It keeps the column's buffers alive."""

    views: npt.NDArray[np.uint32]
    view_bytes: Octets  # the memory of `views`
    buffers: Numbers  # the distance of each buffer from `view_bytes`
    sizes: Numbers  # -1 for null


def views_of(column: pl.Series) -> Views:
    """Return the views of a binary column that is not empty."""
    # Rename the column, because Arrow does not allow NUL in a name.
    array = column.rechunk().alias("").to_arrow(compat_level=_NEWEST)
    validity, view_buffer, *buffers = array.buffers()
    rows = slice(array.offset, array.offset + len(array))
    # Arrow frees an imported array as a whole, so the reference to this buffer also holds the others.
    views = np.frombuffer(view_buffer, np.uint32).reshape(-1, 4)[rows]
    sizes = views[:, 0].astype(np.int64)
    if array.null_count:
        sizes[np.unpackbits(np.frombuffer(validity, np.uint8), bitorder="little")[rows] == 0] = -1
    start = view_buffer.address + array.offset * views.strides[0]
    distances = np.array([buffer.address - start if buffer else 0 for buffer in buffers], np.int64)
    return Views(views, views.view(np.uint8).ravel(), distances, sizes)


def grouped_values(numbers: Numbers, columns: Sequence[pl.Series], kernels: ModuleType) -> tuple[Numbers, Numbers]:
    """Group the rows that have equal `numbers` and equal values in one or more columns, as `binary.numbered` does."""
    firsts = np.empty(len(numbers), np.int64)
    bits = (2 * len(numbers)).bit_length()
    count = 0
    for column in columns:
        if count < len(numbers):
            earlier = numbers
            numbers = np.empty_like(firsts)
            slots = np.zeros(1 << bits, np.uint32)
            count = kernels.number_views(*views_of(column), earlier, _MULTIPLIER, bits, slots, firsts, numbers)
    return firsts[:count], numbers
