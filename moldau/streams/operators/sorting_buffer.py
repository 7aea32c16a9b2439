"""Sorts the records of a processor by their timestamps, within its grace period.

The waiting rows are a `SortedRows` under the store keys that start with "g", with their time as the code. The key "n"
has the next sequence number, which keeps rows with equal times in their order of arrival.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import STREAM_TIME, TIME, concat_rows
from moldau.streams.columnar.frames import constant_column, drop_columns, set_columns, take_rows
from moldau.streams.columnar.grouping import sort_order
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.state.keyed_store import KeyedStore, key_time, time_key
from moldau.streams.state.sorted_rows import CODE, SEQUENCE, Chunk, ChunkCache, SortedRows, in_order
from moldau.streams.state.time_progress import FUTURE

_ROWS = b"g"
_NEXT_NUMBER = b"n"
_INPUT = "\0input"
_RELEASED_ROWS = 1 << 12  # A released frame may have to be stored as one value.


class SortingBuffer:
    """Holds the rows of one partition until event time has passed them by the grace period."""

    def __init__(self, store: KeyedStore) -> None:
        self._store = store
        self._rows = SortedRows(store, _ROWS, ChunkCache())

    @property
    def next_time(self) -> int:
        """The time of the first waiting row, or FUTURE."""
        return min((info.first_code for info in self._rows.chunks.values()), default=FUTURE)

    def add(self, input: int, frame: pl.DataFrame, clock: EngineClock) -> None:
        """Hold some rows of an input. A timestamp that is ahead of the clock counts as the row's stream time."""
        first = key_time(self._store.get(_NEXT_NUMBER) or time_key(0))
        self._store.put(_NEXT_NUMBER, time_key(first + frame.height))
        codes = pl.Series(CODE, clock.capped(frame[TIME].to_numpy(), frame[STREAM_TIME].to_numpy()))
        numbers = pl.Series(SEQUENCE, np.arange(first, first + frame.height))
        rows = frame.hstack([codes, numbers, constant_column(_INPUT, input, pl.Int64, frame.height)])
        self._rows.add(Chunk.of(in_order(rows)))

    def take(self, until: int) -> Iterator[tuple[int, pl.DataFrame]]:
        """Remove the rows up to a time, and yield those of each input in order, with their time as the stream time."""
        if chunks := self._rows.take_before(until + 1):
            frames = [rest.hstack([pl.Series(CODE, codes), pl.Series(TIME, times)]) for codes, times, rest in chunks]
            rows = concat_rows(frames)
            rows = take_rows(rows, sort_order(rows[CODE].to_numpy(), rows[SEQUENCE].to_numpy()))
            rows = set_columns(rows, [rows[CODE].alias(STREAM_TIME)])
            for part in rows.partition_by(_INPUT):
                for piece in drop_columns(part, CODE, SEQUENCE, _INPUT).iter_slices(_RELEASED_ROWS):
                    yield part[_INPUT][0], piece
        self._rows.save()
