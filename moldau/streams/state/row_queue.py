"""A first-in, first-out queue of rows in a `KeyedStore`.

    Key                         Value
    "Q" + name                  a `QueuePosition` in msgpack; absent while the queue is empty
    "q" + name + chunk number   the rows of one chunk, as an Arrow IPC stream

Chunks are never rewritten. A chunk that is consumed before the next `save` is not written at all.
"""

from __future__ import annotations

from collections import deque
from itertools import chain

import msgspec
import numpy as np
import polars as pl

from moldau.core.base.decoding import prepared
from moldau.streams.columnar.batch import STREAM_TIME, concat_rows
from moldau.streams.state.formats.shuffle_format import frame_from_bytes, frame_to_bytes
from moldau.streams.state.keyed_store import KeyedStore, time_key
from moldau.streams.state.time_progress import TimeProgress

_POSITION = b"Q"
_CHUNK = b"q"
_DIPS_MAX = 64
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
        self._loaded: deque[pl.DataFrame] = deque()  # the stored chunks at the front that have been decoded
        self._new: deque[pl.DataFrame] = deque()  # the chunks at the back that are not stored yet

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
        return min([self._at.first_time, *(time for _, time in self._at.dips)])

    def limited(self, progress: TimeProgress) -> TimeProgress:
        """Return `progress` with its times lowered, if necessary, to the time of the earliest queued row."""
        return progress.held_back(self.earliest) if len(self) else progress

    def append(self, frame: pl.DataFrame) -> None:
        """Append rows to the queue, and note the lowest stream time of any rows that are out of order."""
        times = frame[STREAM_TIME].to_numpy()
        if not len(self):
            self._at = QueuePosition(int(times[0]), int(times[0]))
        at = self._at
        order = np.maximum(np.maximum.accumulate(times), at.last_time)
        at.last_time = int(order[-1])
        at.end_row += len(times)
        if len(dips := times[times < order]):
            earlier = [at.dips.pop()[1]] if len(at.dips) == _DIPS_MAX else []
            at.dips.append((at.end_row, min([int(dips.min()), *earlier])))
        self._new.append(frame)

    def peek(self, rows: int, size: int = PEEK_BYTES) -> pl.DataFrame:
        """Return up to `rows` leading rows, reading about `size` bytes at most. The queue must not be empty."""
        frames = []
        stored = map(self._chunk, range(self._at.end_chunk - self._at.first_chunk))
        for frame in chain(stored, self._new):
            frames.append(frame.clone() if frame.height <= rows else frame[:rows])
            rows -= frame.height
            size -= int(frame.estimated_size())
            if rows <= 0 or size <= 0:
                break
        return frames[0] if len(frames) == 1 else concat_rows(frames)

    def take(self, rows: int) -> pl.DataFrame:
        """Remove and return up to `rows` leading rows. The queue must not be empty."""
        frame = self.peek(rows)
        self.consume(frame.height)
        return frame

    def consume(self, rows: int) -> None:
        """Remove the first rows."""
        at = self._at
        at.first_row += rows
        at.dips = [dip for dip in at.dips if dip[0] > at.first_row]
        while rows:
            is_stored = at.first_chunk < at.end_chunk
            frame, frames = (self._chunk(0), self._loaded) if is_stored else (self._new[0], self._new)
            taken = min(rows, frame.height)
            rows -= taken
            at.first_time = max(at.first_time, int(frame[STREAM_TIME].to_numpy()[:taken].max()))
            if taken < frame.height:
                frames[0] = frame[taken:]
                at.skipped += taken if is_stored else 0
                continue
            frames.popleft()
            if is_stored:
                self._store.delete(self._key(at.first_chunk))
                at.first_chunk = at.first_chunk + 1
                at.skipped = 0
        if len(self):
            at.first_time = max(at.first_time, self.peek(1)[STREAM_TIME][0])

    def save(self) -> None:
        """Write the new chunks and the queue's position to the store."""
        at = self._at
        while self._new:
            self._store.put(self._key(at.end_chunk), frame_to_bytes(self._new.popleft()))
            at.end_chunk += 1
        position = msgspec.msgpack.encode(at) if len(self) else None
        if position != self._saved:
            self._saved = position
            self._store.put_or_delete(_POSITION + self._name, position)

    def _chunk(self, index: int) -> pl.DataFrame:
        """Return the unconsumed rows of a stored chunk, loading it if needed. Chunks must be requested in order."""
        if index == len(self._loaded):
            data = self._store.get(self._key(self._at.first_chunk + index))
            assert data is not None
            self._loaded.append(frame_from_bytes(data)[0 if index else self._at.skipped :])
        return self._loaded[index]

    def _key(self, chunk: int) -> bytes:
        return _CHUNK + self._name + time_key(chunk)
