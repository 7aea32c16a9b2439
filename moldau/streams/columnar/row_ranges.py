"""Refers to parts of frames, so that many small parts can be handled without creating a frame for each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import concat_rows
from moldau.streams.columnar.frames import take_rows
from moldau.streams.columnar.records import Numbers

_SLICES_MAX = 8  # More ranges than this are copied by one gather, instead of being sliced one by one.


class RowRange(NamedTuple):
    """The rows of a frame from `start` to `stop`. `times` has a time for each of these rows."""

    frame: pl.DataFrame
    start: int
    stop: int
    times: Numbers

    def sliced(self) -> pl.DataFrame:
        return self.frame.slice(self.start, self.stop - self.start)

    def head(self, count: int) -> RowRange:
        """Return the first `count` rows, which must exist."""
        return RowRange(self.frame, self.start, self.start + count, self.times[:count])

    def after(self, count: int) -> RowRange:
        """Return the rows after the first `count`."""
        return RowRange(self.frame, self.start + count, self.stop, self.times[count:])


def gathered(ranges: Sequence[RowRange], order: Numbers | None = None) -> pl.DataFrame:
    """Concatenate at least one range. `order` has the indexes of the concatenated rows to return, if not all."""
    if len(ranges) <= _SLICES_MAX:
        frame = concat_rows([rows.sliced() for rows in ranges])
        return frame if order is None else take_rows(frame, order)
    counts = np.array([rows.stop - rows.start for rows in ranges])
    frame, offsets = concat_distinct([rows.frame for rows in ranges])
    ends = counts.cumsum()
    starts = np.array([offset + rows.start for offset, rows in zip(offsets, ranges, strict=True)])
    indexes = np.arange(ends[-1]) + (starts - ends + counts).repeat(counts)
    return take_rows(frame, indexes if order is None else indexes[order])


def concat_distinct(frames: Sequence[pl.DataFrame]) -> tuple[pl.DataFrame, list[int]]:
    """Concatenate frames, each object only once. Return the result, and the row at which each frame starts in it."""
    distinct = {id(frame): frame for frame in frames}
    offsets = {}
    size = 0
    for number, frame in distinct.items():
        offsets[number] = size
        size += frame.height
    return concat_rows(list(distinct.values())), [offsets[id(frame)] for frame in frames]
