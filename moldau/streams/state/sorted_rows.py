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

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, cast

import msgspec
import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.batch import TIME, concat_rows
from moldau.streams.columnar.frames import drop_columns, take_rows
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
_INDEX_BYTES = 16  # a row's code and time
_FEW_LOOKUPS = 24  # Up to this many lookups are faster one by one.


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
    closed_ms: int = 0  # when `SortedRows.set_closed` first marked the chunk as closed; 0 if it is open

    @property
    def is_small(self) -> bool:
        """Whether the chunk is merged with others of a similar size."""
        return self.size * 4 < CHUNK_BYTES


_decode_info = msgspec.msgpack.Decoder(ChunkInfo).decode


class Chunk(NamedTuple):
    """Rows as their codes, their times, and a frame with their other columns."""

    codes: Numbers
    times: Numbers
    rest: pl.DataFrame

    @staticmethod
    def of(frame: pl.DataFrame) -> Chunk:
        return Chunk(frame[CODE].to_numpy(), frame[TIME].to_numpy(), drop_columns(frame, CODE, TIME))

    @staticmethod
    def joined(chunks: Sequence[Chunk]) -> Chunk:
        """Concatenate at least one chunk."""
        codes, times, frames = zip(*chunks, strict=True)
        return Chunk(np.concatenate(codes), np.concatenate(times), concat_rows(list(frames)))

    @property
    def size(self) -> int:
        return int(self.rest.estimated_size()) + _INDEX_BYTES * len(self.codes)

    def part(self, start: int, stop: int) -> Chunk:
        return Chunk(self.codes[start:stop], self.times[start:stop], self.rest.slice(start, stop - start))

    def taken(self, indexes: Numbers) -> Chunk:
        return Chunk(self.codes[indexes], self.times[indexes], take_rows(self.rest, indexes))


class ChunkCache:
    """The most recently used decoded chunks, by their key in the store."""

    def __init__(self) -> None:
        self._chunks: OrderedDict[bytes, tuple[Chunk, int]] = OrderedDict()
        self._bytes = 0

    def get(self, key: bytes) -> Chunk | None:
        if key not in self._chunks:
            return None
        self._chunks.move_to_end(key)
        return self._chunks[key][0]

    def put(self, key: bytes, chunk: Chunk, size: int) -> None:
        self._chunks[key] = chunk, size
        self._bytes += size
        while self._bytes > _CACHE_BYTES:
            self.discard(next(iter(self._chunks)))

    def discard(self, key: bytes) -> None:
        self._bytes -= self._chunks.pop(key, (None, 0))[1]


class SortedRows:
    """Stores the rows of one partition in chunks, for lookups by code (an integer key) and time.

    Rows need the column SEQUENCE. New chunks stay in memory until `save`, so some are never written.
    """

    def __init__(self, store: KeyedStore, prefix: bytes, cache: ChunkCache) -> None:
        self._store = store
        self._infos = prefix + b"d"
        self._rows = prefix + b"r"
        self._cache = cache
        stored = store.range(self._infos, prefix_end(self._infos))
        self.chunks = {key_time(key[len(self._infos) :]): _decode_info(value) for key, value in stored}
        self.open_chunks = {number: info for number, info in self.chunks.items() if not info.closed_ms}
        self._next = max(self.chunks, default=-1) + 1
        self._unwritten: dict[int, Chunk] = {}
        self._code_sets: dict[int, frozenset[int]] = {}  # the codes of the small chunks that were searched

    def save(self) -> None:
        """Write the new chunks to the store."""
        while self._unwritten:
            number, (codes, times, rest) = self._unwritten.popitem()
            index = (column.astype("<i8", copy=False).tobytes() for column in (codes, times))
            self._store.put(self._rows + time_key(number), b"".join([*index, frame_to_bytes(rest)]))
            self._save(number)

    def add(self, rows: Chunk) -> None:
        """Add at least one row, sorted by code and time, and merge small or overlapping chunks."""
        before = self._next
        self._append(rows, 0)
        merges = self._next - before  # Allow one merge per new chunk, to bound the work of a commit.
        # A small chunk will soon be merged. The result is not cached, because it would keep the input's buffers alive.
        if (info := self.chunks[before]).is_small:
            self._cache.put(self._rows + time_key(before), self._unwritten[before], info.size)
        while small := self._small_chunks():
            self._merge(small, 0)
        for _ in range(merges):
            if len(self.open_chunks) <= UNMERGED_CHUNKS or not (overlapping := self._overlapping_chunks()):
                break
            self._merge(overlapping, self.chunks[overlapping[0]].level + 1)

    def find(self, codes: Numbers, earliest: Numbers, latest: Numbers) -> Iterator[tuple[Sequence[int], Chunk]]:
        """Find the rows for several lookups at once. Yield groups of rows, with each row's index into `codes`.

        Lookup i matches the rows with the integer key `codes[i]` and a time from `earliest[i]` to `latest[i]`.

        `codes` must be sorted.
        """
        if len(codes) <= _FEW_LOOKUPS:
            return self._find_singly(codes.tolist(), earliest.tolist(), latest.tolist())
        hits = self._hits(codes, earliest, latest)
        return ((cast(Sequence[int], asked), self._chunk(number).taken(rows)) for number, asked, rows in hits)

    def _find_singly(
        self, codes: list[int], earliest: list[int], latest: list[int]
    ) -> Iterator[tuple[Sequence[int], Chunk]]:
        """Do the same as `find` with a binary search for each lookup."""
        first = min(earliest)
        for number, info in self.chunks.items():
            if info.last_time < first or (info.is_small and self._code_set(number).isdisjoint(codes)):
                continue
            wanted = range(bisect_left(codes, info.first_code), bisect_right(codes, info.last_code))
            if not wanted or info.first_time > max(latest):
                continue
            known, times = (column.data for column in self._index(number))
            for at in wanted:
                start = bisect_left(known, codes[at])
                if known[start] == codes[at]:
                    stop = bisect_right(times, latest[at], start, bisect_right(known, codes[at], start))
                    if (start := bisect_left(times, earliest[at], start, stop)) < stop:
                        yield [at] * (stop - start), self._chunk(number).part(start, stop)

    def _code_set(self, number: int) -> frozenset[int]:
        if (codes := self._code_sets.get(number)) is None:
            codes = self._code_sets[number] = frozenset(self._index(number)[0].tolist())
        return codes

    def remove(self, codes: Numbers, times: Numbers, sequences: Numbers) -> list[Chunk]:
        """Remove and return the stored rows with these codes, times and sequences. The codes must be sorted."""
        removed = []
        for number, _, _ in list(self._hits(codes, times, times)):
            info = self.chunks[number]
            rows = self._chunk(number).part(info.taken, info.rows)
            is_removed = np.isin(rows.rest[SEQUENCE].to_numpy(), sequences)
            if is_removed.any():
                removed.append(rows.taken(is_removed.nonzero()[0]))
                self.drop(number)
                self._write(rows.taken((~is_removed).nonzero()[0]), info.level)
        return removed

    def take_before(self, code: int) -> list[Chunk]:
        """Remove and return the rows whose code is below `code`."""
        taken = []
        for number, info in [chunk for chunk in self.chunks.items() if chunk[1].first_code < code]:
            rows = self._chunk(number)
            stop = int(rows.codes.searchsorted(code))
            taken.append(rows.part(info.taken, stop))
            if stop == info.rows:
                self.drop(number)
            else:
                info.taken = stop
                info.first_code = rows.codes.item(stop)
                self._save(number)
        return taken

    def set_closed(self, number: int, now_ms: int | None) -> None:
        """Mark a chunk as closed since `now_ms`, unless it is closed already. If `now_ms` is None, mark it as open.

        A join marks a chunk as closed when it needs the rows only to correct earlier results. It keeps such a chunk for
        a limited time. Few lookups reach a closed chunk, so it is not merged with overlapping ones.
        """
        info = self.chunks[number]
        if (now_ms is None) != (info.closed_ms == 0):
            info.closed_ms = now_ms or 0
            self._save(number)
            if info.closed_ms:
                del self.open_chunks[number]
                self._store.add_waiting(info.size)
            else:
                self.open_chunks[number] = info

    def drop(self, number: int) -> None:
        """Delete a chunk of rows from the cache and the store."""
        del self.chunks[number]
        self.open_chunks.pop(number, None)
        self._unwritten.pop(number, None)
        self._code_sets.pop(number, None)
        suffix = time_key(number)
        self._cache.discard(self._rows + suffix)
        self._store.delete(self._infos + suffix)
        self._store.delete(self._rows + suffix)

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
        if (rows := self._unwritten.get(number)) is not None:
            return rows[:2]
        count = self.chunks[number].rows
        both = np.frombuffer(self._data(number), "<i8", 2 * count).astype(np.int64, copy=False)
        return both[:count], both[count:]

    def _data(self, number: int) -> bytes:
        """Return the stored bytes of a chunk."""
        data = self._store.get(self._rows + time_key(number))
        assert data is not None
        return data

    def _chunk(self, number: int) -> Chunk:
        """Return the rows of a chunk, decoding and caching them if necessary."""
        if number in self._unwritten:
            return self._unwritten[number]
        key = self._rows + time_key(number)
        if (rows := self._cache.get(key)) is None:
            data = self._data(number)
            count = self.chunks[number].rows
            both = np.frombuffer(data[: _INDEX_BYTES * count], "<i8")
            rows = Chunk(both[:count], both[count:], frame_from_bytes(data[_INDEX_BYTES * count :]))
            self._cache.put(key, rows, len(data))
        return rows

    def _append(self, rows: Chunk, level: int) -> None:
        """Split sorted rows into chunks of about CHUNK_BYTES, and add them."""
        total = len(rows.codes)
        count = -(-rows.size // CHUNK_BYTES)
        step = -(-total // count)
        for start in range(0, total, step):
            self._write(rows if count == 1 else rows.part(start, min(start + step, total)), level)

    def _write(self, rows: Chunk, level: int) -> None:
        """Add sorted rows as one chunk, or as several if rows of uneven size make them much larger than expected."""
        count = len(rows.codes)
        if not count:
            return
        size = rows.size
        is_few = count <= _FEW_LOOKUPS
        is_large = count > 1 and (size > CHUNK_BYTES or not is_few)
        if is_large and (row_bytes(rows.rest) + _INDEX_BYTES) * count > max(2 * CHUNK_BYTES, 1 << 19):
            self._write(rows.part(0, count // 2), level)
            self._write(rows.part(count // 2, count), level)
            return
        times = rows.times.tolist() if is_few else [int(rows.times.min()), int(rows.times.max())]
        first_code, last_code = rows.codes.item(0), rows.codes.item(-1)
        info = ChunkInfo(count, size, first_code, last_code, min(times), max(times), level)
        self.chunks[self._next] = self.open_chunks[self._next] = info
        self._unwritten[self._next] = rows
        self._next += 1

    def _save(self, number: int) -> None:
        """Write the metadata of a chunk to the store."""
        self._store.put(self._infos + time_key(number), msgspec.msgpack.encode(self.chunks[number]))

    def _merge(self, numbers: list[int], level: int) -> None:
        """Replace the given chunks with new chunks that hold their rows in sorted order."""
        parts = []
        for number in numbers:
            info = self.chunks[number]
            parts.append(self._chunk(number).part(info.taken, info.rows) if info.taken else self._chunk(number))
            self.drop(number)
        rows = Chunk.joined(parts)
        self._append(rows.taken(sort_order(rows.codes, rows.times)), level)

    def _small_chunks(self) -> list[int]:
        """Return FANOUT small chunks of similar size to merge, or an empty list."""
        tiers: dict[int, list[int]] = {}
        for number, info in self.chunks.items() if len(self.chunks) >= FANOUT else ():
            if info.is_small:
                tiers.setdefault((CHUNK_BYTES // 4 // info.size).bit_length() // 3, []).append(number)
        return next((tier[:FANOUT] for tier in tiers.values() if len(tier) >= FANOUT), [])

    def _overlapping_chunks(self) -> list[int]:
        """Choose chunks to merge because their ranges of codes (lookup keys) overlap.

        Return exactly `FANOUT` chunks, or an empty list.

        The chunks have the same level, which means that they were merged equally often. Chunks with a single code are
        ignored, because merging them would not speed up lookups.
        """
        levels: dict[int, list[tuple[int, int, int]]] = {}
        for number, info in self.open_chunks.items():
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
