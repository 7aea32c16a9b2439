"""A first-in, first-out queue of rows in a `KeyedStore`.

    Key                         Value
    "Q" + name                  a `QueuePosition` in msgpack; absent while the queue is empty
    "q" + name + chunk number   the rows of one chunk, as an Arrow IPC stream

Chunks are never rewritten. A chunk that is consumed before the next `save` is not written at all.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from itertools import chain

import msgspec
import numpy as np
import polars as pl

from moldau.core.base.decoding import prepared
from moldau.streams.columnar.batch import STREAM_TIME, concat_rows
from moldau.streams.columnar.owners import Span
from moldau.streams.columnar.records import Numbers
from moldau.streams.columnar.row_ranges import RowRange, gathered
from moldau.streams.state.formats.shuffle_format import frame_from_bytes, frame_to_bytes
from moldau.streams.state.keyed_store import KeyedStore, time_key
from moldau.streams.state.time_progress import TimeProgress

_POSITION = b"Q"
_CHUNK = b"q"
_DIPS_MAX = 64
_FEW_TIMES = 64  # Up to this many times are compared faster in Python.
# Rows usually leave within a few commits. So the first chunks stay in memory when they are saved, if they are small.
_KEPT_CHUNKS = 8
_KEPT_BYTES = 1 << 16
PEEK_BYTES = 32 << 20


class QueuePosition(msgspec.Struct, array_like=True):
    """The stored head and tail of a queue. Rows are numbered from 0.

    A row's "order time" is the highest stream time of all rows up to and including it.
    """

    first_time: int = 0  # the order time of the first row
    last_time: int = 0
    first_row: int = 0
    end_row: int = 0
    first_chunk: int = 0
    end_chunk: int = 0
    skipped: int = 0  # the number of rows that were consumed from the first chunk
    # Used to find the earliest stream time in the queue. If an appended frame has out-of-order rows, a pair is added:
    # the frame's end row, and the lowest stream time of those rows. The pair is removed once the frame is consumed.
    dips: list[tuple[int, int]] = []


class RowQueue:
    """A stored first-in, first-out queue of rows.

    Each appended frame must fit into a changelog record. All queue names in a store must have the same length.
    """

    def __init__(self, store: KeyedStore, name: bytes) -> None:
        self._store = store
        self._name = name
        self._saved = store.get(_POSITION + name)
        self._at = msgspec.msgpack.decode(self._saved, type=prepared(QueuePosition)) if self._saved else QueuePosition()
        # The `times` of these chunks are order times.
        self._loaded: list[RowRange] = []  # the stored chunks at the front that are in memory
        self._new: deque[RowRange] = deque()  # the chunks at the back that are not stored yet

    @staticmethod
    def names(store: KeyedStore) -> list[bytes]:
        """Return the names of the store's non-empty queues."""
        return [key[1:] for key, _ in store.range(_POSITION, b"R")]

    def __len__(self) -> int:
        return self._at.end_row - self._at.first_row

    @property
    def first_time(self) -> int:
        return self._at.first_time

    @property
    def last_time(self) -> int:
        return self._at.last_time

    @property
    def earliest(self) -> int:
        """A lower bound for the stream times of the queued rows."""
        at = self._at
        return min(at.first_time, *(time for _, time in at.dips)) if at.dips else at.first_time

    def limited(self, progress: TimeProgress) -> TimeProgress:
        """Return `progress` with its times lowered, if necessary, to the time of the earliest queued row."""
        return progress.held_back(self.earliest) if len(self) else progress

    def append(self, frame: pl.DataFrame) -> None:
        self.append_range(RowRange(frame, 0, frame.height, frame.get_column(STREAM_TIME).to_numpy()))

    def append_range(self, rows: RowRange) -> None:
        """Append rows to the queue, and note the lowest stream time of any rows that are out of order."""
        times = rows.times
        at = self._at
        first = times.item(0)
        if at.end_row == at.first_row:
            at = self._at = QueuePosition(first, first)
        at.end_row += len(times)
        if first < at.last_time or not _is_sorted(times):
            order = np.maximum(np.maximum.accumulate(times), at.last_time)
            earlier = [at.dips.pop()[1]] if len(at.dips) == _DIPS_MAX else []
            at.dips.append((at.end_row, min([int(times[times < order].min()), *earlier])))
            rows = rows._replace(times=order)
        at.last_time = rows.times.item(-1)
        self._new.append(rows)

    def peek_ranges(self, rows: int, size: int = PEEK_BYTES) -> list[RowRange]:
        """Return up to `rows` leading rows with their order times, reading about `size` bytes at most."""
        ranges = []
        at = self._at
        stored = at.end_chunk - at.first_chunk
        for chunk in chain(map(self._chunk, range(stored)), self._new) if stored else self._new:
            count = len(chunk.times)
            ranges.append(chunk if count <= rows else chunk.head(rows))
            rows -= count
            size -= int(chunk.frame.estimated_size()) * count // chunk.frame.height
            if rows <= 0 or size <= 0:
                break
        return ranges

    def peek(self, rows: int, size: int = PEEK_BYTES) -> pl.DataFrame:
        """Do the same as `peek_ranges`, but return a frame. The queue must not be empty."""
        return concat_rows([chunk.sliced() for chunk in self.peek_ranges(rows, size)])

    def take(self, rows: int) -> pl.DataFrame:
        """Remove and return up to `rows` leading rows. The queue must not be empty."""
        frame = self.peek(rows)
        self.consume(frame.height)
        return frame

    def consume(self, rows: int) -> None:
        """Remove the first rows."""
        at = self._at
        at.first_row += rows
        if at.dips:
            at.dips = [dip for dip in at.dips if dip[0] > at.first_row]
        while at.first_chunk < at.end_chunk or self._new:
            is_stored = at.first_chunk < at.end_chunk
            chunk, chunks = (self._chunk(0), self._loaded) if is_stored else (self._new[0], self._new)
            if rows < len(chunk.times):
                at.first_time = chunk.times.item(rows)
                at.skipped += rows if is_stored else 0
                chunks[0] = chunk.after(rows)
                return
            rows -= len(chunk.times)
            at.first_time = chunk.times.item(-1)
            del chunks[0]
            if is_stored:
                self._store.delete(self._key(at.first_chunk))
                at.first_chunk += 1
                at.skipped = 0

    def save(self) -> None:
        """Write the new chunks and the queue's position to the store."""
        at = self._at
        while self._new:
            chunk = self._new.popleft()
            self._store.put(self._key(at.end_chunk), frame_to_bytes(chunk.sliced()))
            is_next = len(self._loaded) == at.end_chunk - at.first_chunk < _KEPT_CHUNKS
            if is_next and chunk.frame.estimated_size() <= _KEPT_BYTES:
                self._loaded.append(chunk)
            at.end_chunk += 1
        position = msgspec.msgpack.encode(at) if at.end_row > at.first_row else None
        if position != self._saved:
            self._saved = position
            self._store.put_or_delete(_POSITION + self._name, position)

    def _chunk(self, index: int) -> RowRange:
        """Return the unconsumed rows of a stored chunk, loading it if needed. Chunks must be requested in order."""
        if index == len(self._loaded):
            data = self._store.get(self._key(self._at.first_chunk + index))
            assert data is not None
            frame = frame_from_bytes(data)
            start = 0 if index else self._at.skipped
            least = self._loaded[-1].times.item(-1) if index else self._at.first_time
            order = np.maximum(np.maximum.accumulate(frame.get_column(STREAM_TIME).to_numpy()[start:]), least)
            self._loaded.append(RowRange(frame, start, frame.height, order))
        return self._loaded[index]

    def _key(self, chunk: int) -> bytes:
        return _CHUNK + self._name + time_key(chunk)


def _is_sorted(times: Numbers) -> bool:
    if len(times) > _FEW_TIMES:
        return not np.any(times[1:] < times[:-1])
    listed = times.tolist()
    return bool(listed == sorted(listed))


def peek_queues(queues: Iterable[tuple[int, RowQueue, int]], most: int) -> tuple[pl.DataFrame, list[Span]] | None:
    """Return the leading rows of the queues of several partitions as one frame, or None if there are none.

    Each item of `queues` has a partition, its queue and a limit for its rows. `most` limits the total.
    """
    ranges: list[RowRange] = []
    spans = []
    size = 0
    for partition, queue, rows in queues:
        if rows and size < most and (peeked := queue.peek_ranges(min(rows, most - size))):
            start = size
            size += sum(len(chunk.times) for chunk in peeked)
            spans.append((partition, start, size))
            ranges += peeked
    return (gathered(ranges), spans) if spans else None
