"""Stores rows in a `KeyedStore`, as immutable columnar chunks.

The rows of a chunk are sorted by their code (an integer lookup key) and then by time.

Each chunk has two store entries. Their keys consist of a common prefix, a letter and the chunk's number. The entry with
the letter "d" describes the chunk, as a `ChunkInfo` in msgpack. The entry with "r" holds the rows: first the codes and
the times as little-endian int64, and then the other columns in Arrow IPC format.

A commit appends whole chunks, so it writes only a few store entries even if it has many keys. Small chunks are merged.
If there are many chunks, chunks with overlapping codes are merged too, so that a lookup reads only a logarithmic number
of chunks. Only the `ChunkInfo`s and a bounded cache of decoded chunks are kept in memory.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.batch import TIME
from moldau.streams.columnar.frames import take_rows
from moldau.streams.columnar.grouping import sort_order
from moldau.streams.state.formats.shuffle_format import frame_from_bytes, frame_to_bytes, row_bytes
from moldau.streams.state.keyed_store import KeyedStore, key_time, prefix_end, time_key

Numbers = npt.NDArray[np.int64]

CODE = "\0code"
SEQUENCE = "\0sequence"  # identifies a row

CHUNK_BYTES = 1 << 18
FANOUT = 8  # chunks that are merged at once
UNMERGED_CHUNKS = 128  # Overlapping chunks are merged only above this count. Below it, reading them all is cheaper.
_CACHE_BYTES = 16 << 20


class ChunkInfo(msgspec.Struct, array_like=True):
    """Describes a stored chunk of rows: its size, its range of codes (integer lookup keys) and its time range.

    `level` counts how often its rows were merged with overlapping chunks. `taken` is the number of leading rows that
    were removed.
    """

    rows: int
    size: int
    first_code: int
    last_code: int
    first_time: int
    last_time: int
    level: int = 0
    taken: int = 0
    closed_ms: int = 0  # when `SortedRows.closed_since` first marked the chunk as closed; 0 if it is open


_decode_info = msgspec.msgpack.Decoder(ChunkInfo).decode


class ChunkCache:
    """The most recently used decoded chunks, by their key in the store."""

    def __init__(self) -> None:
        self._frames: OrderedDict[bytes, tuple[pl.DataFrame, int]] = OrderedDict()
        self._bytes = 0

    def get(self, key: bytes) -> pl.DataFrame | None:
        if key not in self._frames:
            return None
        self._frames.move_to_end(key)
        return self._frames[key][0]

    def put(self, key: bytes, frame: pl.DataFrame, size: int) -> None:
        self._frames[key] = frame, size
        self._bytes += size
        while self._bytes > _CACHE_BYTES:
            self.discard(next(iter(self._frames)))

    def discard(self, key: bytes) -> None:
        self._bytes -= self._frames.pop(key, (None, 0))[1]


class SortedRows:
    """Stores rows in chunks, for lookups by code (an integer key) and time.

    Frames need the columns CODE, TIME and SEQUENCE.
    """

    def __init__(self, store: KeyedStore, prefix: bytes, cache: ChunkCache) -> None:
        self._store = store
        self._infos = prefix + b"d"
        self._rows = prefix + b"r"
        self._cache = cache
        stored = store.range(self._infos, prefix_end(self._infos))
        self.chunks = {key_time(key[len(self._infos) :]): _decode_info(value) for key, value in stored}
        self._next = max(self.chunks, default=-1) + 1
        self._unwritten: dict[int, pl.DataFrame] = {}
        self._is_buffered = False

    @contextmanager
    def buffered(self) -> Iterator[None]:
        """Keep new chunks in memory until the `with` block ends, and write them then.

        This saves work: a lookup need not decode these chunks, and a chunk that is dropped early is never written.
        """
        self._is_buffered = True
        yield
        self._is_buffered = False
        while self._unwritten:
            self._put(*self._unwritten.popitem())

    def add(self, frame: pl.DataFrame) -> None:
        """Add rows that are sorted by code and time, and merge small or overlapping chunks."""
        if not frame.height:
            return
        before = self._next
        self._append(frame, 0)
        merges = self._next - before  # Allow one merge per new chunk, to bound the work of a commit.
        while small := self._small_chunks():
            self._merge(small, 0)
        for _ in range(merges):
            if len(self.chunks) <= UNMERGED_CHUNKS or not (overlapping := self._overlapping_chunks()):
                break
            self._merge(overlapping, self.chunks[overlapping[0]].level + 1)

    def find(self, codes: Numbers, earliest: Numbers, latest: Numbers) -> tuple[Numbers, pl.DataFrame] | None:
        """Find the rows for several lookups at once.

        Lookup i matches the rows with the integer key `codes[i]` and a time from `earliest[i]` to `latest[i]`.

        `codes` must be sorted.

        Return each match's index into `codes` and the matching rows, or None if there are none.
        """
        hits = list(self._hits(codes, earliest, latest))
        if not hits:
            return None
        frames = [take_rows(self._frame(number), rows) for number, _, rows in hits]
        return np.concatenate([asked for _, asked, _ in hits]), pl.concat(frames, how="diagonal")

    def remove(self, frame: pl.DataFrame) -> pl.DataFrame | None:
        """Remove the stored rows that match `frame` by code, time and sequence. Return them, or None if none match."""
        frame = in_order(frame.select(CODE, TIME, SEQUENCE))
        times = frame[TIME].to_numpy()
        sequences = frame[SEQUENCE].to_numpy()
        removed = []
        for number, _, _ in list(self._hits(frame[CODE].to_numpy(), times, times)):
            info = self.chunks[number]
            rows = self._frame(number)[info.taken :]
            is_removed = np.isin(rows[SEQUENCE].to_numpy(), sequences)
            if is_removed.any():
                removed.append(rows.filter(is_removed))
                self.drop(number)
                self._write(rows.filter(~is_removed), info.level)
        return pl.concat(removed, how="diagonal") if removed else None

    def take_before(self, code: int) -> list[pl.DataFrame]:
        """Remove and return the rows whose code is below `code`."""
        taken = []
        for number, info in [chunk for chunk in self.chunks.items() if chunk[1].first_code < code]:
            codes, _ = self._index(number)
            stop = int(np.searchsorted(codes, code))
            taken.append(self._frame(number)[info.taken : stop])
            if stop == info.rows:
                self.drop(number)
            else:
                info.taken, info.first_code = stop, int(codes[stop])
                self._save(number)
        return taken

    def closed_since(self, number: int, now_ms: int | None) -> int:
        """Mark a chunk as closed, and return when it was first marked. If `now_ms` is None, mark it as open.

        A join marks a chunk as closed when it needs the rows only to correct earlier results. It keeps such a chunk for
        a limited time.
        """
        info = self.chunks[number]
        if (now_ms is None) != (info.closed_ms == 0):
            info.closed_ms = now_ms or 0
            self._save(number)
        return info.closed_ms

    def drop(self, number: int) -> None:
        """Delete a chunk of rows from the cache and the store."""
        del self.chunks[number]
        self._unwritten.pop(number, None)
        self._cache.discard(self._rows + time_key(number))
        self._store.delete(self._infos + time_key(number))
        self._store.delete(self._rows + time_key(number))

    def _hits(self, codes: Numbers, earliest: Numbers, latest: Numbers) -> Iterable[tuple[int, Numbers, Numbers]]:
        """Yield (chunk number, indexes into `codes`, row indexes) for each chunk with matching rows."""
        if not self.chunks or not len(codes):
            return
        first, last = int(earliest.min()), int(latest.max())
        near = [
            (number, info.first_code, info.last_code)
            for number, info in self.chunks.items()
            if info.last_time >= first and info.first_time <= last
        ]
        numbers, lowest, highest = np.asarray(near, np.int64).reshape(-1, 3).T
        starts = np.searchsorted(codes, lowest)
        stops = np.searchsorted(codes, highest, "right")
        for at in np.flatnonzero(starts < stops).tolist():
            number = int(numbers[at])
            part = slice(starts[at], stops[at])
            asked, rows = _matches(*self._index(number), codes[part], earliest[part], latest[part])
            if len(rows):
                yield number, asked + starts[at], rows

    def _index(self, number: int) -> tuple[Numbers, Numbers]:
        """Return a chunk's codes and times, without decoding its other columns."""
        if (frame := self._unwritten.get(number)) is not None:
            return frame[CODE].to_numpy(), frame[TIME].to_numpy()
        count = self.chunks[number].rows
        both = np.frombuffer(self._data(number), "<i8", 2 * count)
        return both[:count], both[count:]

    def _data(self, number: int) -> bytes:
        """Return the stored bytes of a chunk."""
        data = self._store.get(self._rows + time_key(number))
        assert data is not None
        return data

    def _frame(self, number: int) -> pl.DataFrame:
        """Return the rows of a chunk, decoding and caching them if necessary."""
        if number in self._unwritten:
            return self._unwritten[number]
        key = self._rows + time_key(number)
        if (frame := self._cache.get(key)) is None:
            data = self._data(number)
            count = self.chunks[number].rows
            both = np.frombuffer(data[: 16 * count], "<i8")
            frame = frame_from_bytes(data[16 * count :])
            frame = frame.hstack([pl.Series(CODE, both[:count]), pl.Series(TIME, both[count:])])
            self._cache.put(key, frame, len(data))
        return frame

    def _append(self, frame: pl.DataFrame, level: int) -> None:
        """Split sorted rows into chunks of about CHUNK_BYTES, and add them."""
        count = -(-int(frame.estimated_size()) // CHUNK_BYTES)
        rows = -(-frame.height // count)
        for start in range(0, frame.height, rows):
            self._write(frame[start : start + rows], level)

    def _write(self, frame: pl.DataFrame, level: int) -> None:
        """Add sorted rows as one chunk, or as several if they are much larger than expected."""
        if not frame.height:
            return
        if (
            row_bytes(frame) * frame.height > max(2 * CHUNK_BYTES, 1 << 19) and frame.height > 1
        ):  # Rows of uneven size have made this chunk too large.
            self._write(frame[: frame.height // 2], level)
            self._write(frame[frame.height // 2 :], level)
            return
        number = self._next
        self._next = self._next + 1
        size = int(frame.estimated_size())
        codes = frame[CODE].to_numpy()
        times = frame[TIME].to_numpy()
        self.chunks[number] = ChunkInfo(
            rows=frame.height,
            size=size,
            first_code=int(codes[0]),
            last_code=int(codes[-1]),
            first_time=int(times.min()),
            last_time=int(times.max()),
            level=level,
        )
        if self._is_buffered:
            self._unwritten[number] = frame
        else:
            self._put(number, frame)

    def _put(self, number: int, frame: pl.DataFrame) -> None:
        """Serialize the rows of chunk `number`, and write them and the chunk's metadata to the store."""
        rest = frame.clone()
        codes, times = (rest.drop_in_place(name).to_numpy().astype("<i8", copy=False) for name in (CODE, TIME))
        data = b"".join([codes.tobytes(), times.tobytes(), frame_to_bytes(rest)])
        self._store.put(self._rows + time_key(number), data)
        self._save(number)

    def _save(self, number: int) -> None:
        """Write the metadata of a chunk to the store."""
        self._store.put(self._infos + time_key(number), msgspec.msgpack.encode(self.chunks[number]))

    def _merge(self, numbers: list[int], level: int) -> None:
        """Replace the given chunks with new chunks that hold their rows in sorted order."""
        frames = [self._frame(number)[self.chunks[number].taken :] for number in numbers]
        for number in numbers:
            self.drop(number)
        self._append(in_order(pl.concat(frames, how="diagonal")), level)

    def _small_chunks(self) -> list[int]:
        """Return FANOUT small chunks of similar size to merge, or an empty list."""
        tiers: dict[int, list[int]] = {}
        for number, info in self.chunks.items():
            if info.size * 4 < CHUNK_BYTES:
                tiers.setdefault((CHUNK_BYTES // 4 // info.size).bit_length() // 3, []).append(number)
        return next((tier[:FANOUT] for tier in tiers.values() if len(tier) >= FANOUT), [])

    def _overlapping_chunks(self) -> list[int]:
        """Choose chunks to merge because their ranges of codes (lookup keys) overlap.

        Return exactly `FANOUT` chunks, or an empty list.

        The chunks have the same level, which means that they were merged equally often. Chunks with a single code are
        ignored, because merging them would not speed up lookups.
        """
        levels: dict[int, list[tuple[int, int, int]]] = {}
        for number, info in self.chunks.items():
            if info.first_code < info.last_code:
                levels.setdefault(info.level, []).append((number, info.first_code, info.last_code))
        best: list[int] = []
        for chunks in levels.values():
            numbers, lowest, highest = np.asarray(chunks, np.int64).T
            starts = np.sort(lowest)
            depths = np.arange(1, len(starts) + 1) - np.searchsorted(np.sort(highest), starts)
            if depths.max() > len(best):
                code = starts[depths.argmax()]
                best = numbers[(lowest <= code) & (code <= highest)].tolist()
        return best[:FANOUT] if len(best) >= FANOUT else []


def in_order(frame: pl.DataFrame) -> pl.DataFrame:
    """Return the frame sorted by code and then by time."""
    return frame if frame.height < 2 else take_rows(frame, row_order(frame))


def row_order(frame: pl.DataFrame) -> Numbers:
    """Return the indexes that sort a non-empty frame by code and then by time."""
    return sort_order(frame[CODE].to_numpy(), frame[TIME].to_numpy())


def _matches(
    codes: Numbers, times: Numbers, wanted: Numbers, earliest: Numbers, latest: Numbers
) -> tuple[Numbers, Numbers]:
    """Match wanted codes and their time ranges against a chunk's sorted `codes` and `times`.

    Return the index into `wanted` and the index into `codes` of each match.
    """
    starts = np.searchsorted(codes, wanted)
    asked = np.flatnonzero(codes.take(starts, mode="clip") == wanted)
    starts = starts[asked]
    stops = np.searchsorted(codes, wanted[asked], "right")
    # If many rows have the same code, first narrow each range by time, so that fewer rows have to be listed.
    if (stops - starts).sum() > 4 * len(asked) + len(codes):
        starts = _bisected(times, earliest[asked], starts, stops)
        stops = _bisected(times, latest[asked] + 1, starts, stops)
    counts = stops - starts
    rows = np.arange(counts.sum()) + np.repeat(stops - np.cumsum(counts), counts)
    asked = np.repeat(asked, counts)
    row_times = times[rows]
    is_near = (earliest[asked] <= row_times) & (row_times <= latest[asked])
    return asked[is_near], rows[is_near]


def _bisected(times: Numbers, wanted: Numbers, starts: Numbers, stops: Numbers) -> Numbers:
    """Binary-search each range `times[start:stop]` for the first index whose time is at least the wanted time."""
    for _ in range(int((stops - starts).max()).bit_length()):
        middles = (starts + stops) >> 1
        is_after = (times.take(middles, mode="clip") < wanted) & (starts < stops)
        starts = np.where(is_after, middles + 1, starts)
        stops = np.where(is_after, stops, middles)
    return starts
