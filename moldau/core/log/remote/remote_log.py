"""Reads the remote part of a partition's log: the offsets from `earliest_offset` to the local `start_offset`.

No method waits. A method raises NotCached while a download is pending, and `wait` tells the caller when to ask again. A
failed download raises KafkaError, so a reader never skips records.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError
from moldau.core.base.executors import do_nothing
from moldau.core.log import timestamp_lookup
from moldau.core.log.log_reader import LogReader
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.remote.chunk_cache import CachedChunk, ChunkCache
from moldau.core.log.remote.download_cache import NotCached, read_error
from moldau.core.log.remote.jobs import JobRunner
from moldau.core.log.remote.manifest import Chunk, Manifest, RemoteSegment, SegmentIndex
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.log.segments.log_segment import FileSlice
from moldau.core.log.timestamp_lookup import TimestampAndOffset
from moldau.core.protocol.batch import NO_TIMESTAMP

logger = logging.getLogger(__name__)


ChunkKey = tuple[str, int]


class RemoteSlice(NamedTuple):
    """The result of a remote read. The caller releases `piece`, which is None if the first batch is too large."""

    piece: FileSlice | None
    aborted: list[AbortedTransaction]


class _Place(NamedTuple):
    """A chunk, together with its remote segment and that segment's index."""

    segment: RemoteSegment
    index_of_segment: SegmentIndex
    chunk: Chunk

    @property
    def key(self) -> ChunkKey:
        return self.segment.name, self.chunk.base_offset


class RemoteLog:
    """Reads a partition's remote records.

    Its `manifest` lists the remote segments. Each segment is stored as several objects, called chunks. The partition's
    tiering task updates `manifest`, `uploaded_offset` and `problem`.
    """

    def __init__(self, log: LogReader, path: str, cache: ChunkCache, run: JobRunner) -> None:
        self._log = log
        self.path = path
        self._cache = cache
        self.run = run
        self.is_searching = False  # the log is empty, and it is not known yet whether the bucket has its records
        # Whether a file on disk marks the partition as never used. This means that the log and the bucket were both
        # empty.
        self.is_noted_unused = False
        self.manifest: Manifest | None = None  # None until it is loaded
        self.manifest_failure: BaseException | None = None  # why the manifest could not be loaded
        self.size = 0  # the bytes of all remote segments, including segments that also have a local copy
        self.uploaded_offset = 0  # the local records below this offset are known to be in the store
        self.cleaned_offset = 0  # the cleaner has removed the streams that were deleted below this offset
        self.problem = ""  # why nothing is uploaded or deleted
        self.read_problem = ""  # why the last download failed
        self.waiters: dict[Callable[[], None], None] = {}  # each is called once
        self.on_manifest_wanted: Callable[[], None] = do_nothing
        # A follower calls this with the leader's local start offset.
        self.on_offset_moved: Callable[[int], None] = do_nothing
        self._failed = range(0)  # the offsets that `read_problem` refers to

    def set_manifest(self, manifest: Manifest) -> None:
        self.manifest = manifest
        self.manifest_failure = None
        self.size = sum(segment.size for segment in manifest.segments)

    def loaded_manifest(self) -> Manifest:
        """Return the manifest.

        If the manifest is not loaded, request it and raise NotCached. Raise KafkaError if the manifest is damaged.
        """
        if self.manifest is None:
            if isinstance(self.manifest_failure, DamagedObject):
                raise read_error(self.manifest_failure)
            self.on_manifest_wanted()
            raise NotCached
        return self.manifest

    def wait(self, waiter: Callable[[], None]) -> None:
        """Call `waiter` once, when a download may have arrived."""
        self.waiters[waiter] = None

    def wake(self) -> None:
        """Call the waiting readers.

        Also call this every second. Readers may be waiting for cache space, and no event says when it is free.
        """
        waiters = self.waiters
        self.waiters = {}
        for waiter in waiters:
            waiter()

    def retry_failed_read(self) -> None:
        """Retry the last failed download, and clear `read_problem` if its records are now readable or deleted."""
        with suppress(NotCached, KafkaError):
            if self._failed.stop > self._log.earliest_offset:
                self.chunk_at(max(self._failed.start, self._log.earliest_offset))
            self.read_problem = ""

    # -- by offset

    def read(self, offset: int, max_bytes: int, *, at_least_one: bool) -> RemoteSlice | None:
        """Read up to `max_bytes` from the chunk that holds `offset`. Return None if the next record is local.

        `at_least_one` allows a first batch above the limit. Raise NotCached during a download, and KafkaError if it
        failed.
        """
        for place in self._places(offset):
            chunk = self._cached(place)
            upto = self._end_of(place)
            offset = max(offset, chunk.start_offset)
            try:
                piece = chunk.read(offset, max_bytes, upto=upto, at_least_one=True)
            except (OSError, CorruptData) as error:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"the cache cannot be read: {error}") from error
            if isinstance(piece, FileSlice):
                if piece.length > max_bytes and not at_least_one:
                    piece.release()
                    return RemoteSlice(None, [])
                aborted = chunk.aborted_since(offset)
                self._read_ahead(place, chunk, is_finished=piece.position + piece.length == chunk.size)
                return RemoteSlice(piece, aborted)
        return None

    def chunk_at(self, offset: int) -> CachedChunk | None:
        """Return the first chunk at or after `offset`, or None if the next record is local.

        Raise NotCached during a download, and KafkaError if it failed.
        """
        return next((self._cached(place) for place in self._places(offset)), None)

    def readers_of(self, offsets: Sequence[int], used: set[ChunkKey]) -> list[LogReader]:
        """Return a reader for each of `offsets`, stopping at the first offset that cannot be read yet.

        A reader is either the local log or a chunk (a downloaded part of a remote segment). The chunks' keys are added
        to `used`, which the caller later passes to `release`. If a chunk is not cached yet, its download is started.

        Raise NotCached or KafkaError if not even the first offset can be read.
        """
        readers: list[LogReader] = []
        span = range(0)  # the offsets of the latest chunk
        try:
            for offset in offsets:
                if offset >= self._log.start_offset:
                    readers.append(self._log)
                    continue
                if offset not in span:
                    place = self._place_of(offset)
                    chunk = self._cached(place)
                    span = range(place.chunk.base_offset, self._end_of(place))
                    used.add(place.key)
                readers.append(chunk)
        except NotCached:
            self._prefetch(offsets[len(readers) :])
            if not readers:
                raise
        except KafkaError:
            if not readers:
                raise
        return readers

    def release(self, used: set[ChunkKey]) -> None:
        """Allow the cache to evict the chunks in `used`.

        Otherwise a read that is larger than the cache could not finish.
        """
        for key in used:
            self._cache.chunks.unprotect(key)

    def _place_of(self, offset: int) -> _Place:
        """Return the chunk that holds `offset`, with its segment. Raise KafkaError if there is none."""
        place = next(self._places(offset), None)
        if place is None or place.chunk.base_offset > offset:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{self.path}: no chunk has offset {offset}")
        return place

    def _prefetch(self, offsets: Sequence[int]) -> None:
        """Download the chunk of the first offset, and read ahead for the others."""
        span = range(0)
        left = self._cache.read_ahead_chunks
        with suppress(NotCached, KafkaError):  # ignore errors: the reader gets them when it reaches that chunk
            for offset in offsets:
                if offset not in span and offset < self._log.start_offset:
                    place = self._place_of(offset)
                    if not self._prefetch_chunk(place) or not left:
                        return
                    span = range(place.chunk.base_offset, self._end_of(place))
                    left = left - 1

    def _read_ahead(self, place: _Place, chunk: CachedChunk, *, is_finished: bool) -> None:
        """Start downloading the next chunks of a remote log, if a reader seems to be reading sequentially.

        That is assumed once `chunk` has been read twice, or to its end. A single partial read, such as a page in the
        console, downloads nothing more.
        """
        cache = self._cache
        chunk.reads += 1
        if is_finished:
            cache.chunks.unprotect(place.key)
        if is_finished or chunk.reads == 2:
            with suppress(NotCached, KafkaError):  # ignore errors: the reader gets them when it reaches that chunk
                for later in islice(self._places(self._end_of(place)), cache.read_ahead_chunks):
                    if not self._prefetch_chunk(later):
                        return
            with suppress(KafkaError):
                self._prefetch_indexes(place)

    def _prefetch_indexes(self, place: _Place) -> None:
        """Start downloading the indexes of the segments that the read-ahead from `place` will reach soon.

        A chunk can be requested only after its segment's index has arrived, so indexes are requested twice as far
        ahead. Raise KafkaError at a gap in the manifest, or if a download has failed.
        """
        index = place.index_of_segment
        distance = len(index.chunks) - index.position_of(place.chunk.base_offset)  # in chunks
        for segment in self._segments(place.segment.end_offset):
            if distance > 2 * self._cache.read_ahead_chunks:
                return
            with suppress(NotCached):
                self._cache.index(self.path, segment, self._notifier(segment))
            distance += max(1, segment.size // index.chunks[0].size)  # an estimate, since the index may be missing

    def _prefetch_chunk(self, place: _Place) -> bool:
        """Start downloading a chunk unless the cache knows it. Return False if the cache has no room."""
        chunks = self._cache.chunks
        return place.key in chunks or chunks.prefetch(place.key, place.chunk.size, self._download(place))

    # -- by time

    def offset_for_timestamp(self, timestamp: int, *, is_maximum: bool = False) -> TimestampAndOffset | None:
        """Return the first remote record that is not older than `timestamp`, or None.

        Set `is_maximum` when looking for the largest timestamp. As in a local log, the result may then be a record
        below the log start offset, if it is still stored. Raise NotCached during a download, and KafkaError if it
        failed.
        """
        earliest = self._log.earliest_offset
        since = 0 if is_maximum else earliest
        for place in self._places(earliest, timestamp):
            chunk = self._cached(place)
            try:
                record = timestamp_lookup.find_by_timestamp(chunk, timestamp, self._end_of(place), since)
            except (OSError, CorruptData) as error:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"the cache cannot be read: {error}") from error
            if record is not None:
                return record
        return None

    def max_timestamp(self) -> int:
        """Return the largest timestamp of the remote records. May raise NotCached or KafkaError."""
        earliest = self._log.earliest_offset
        parts: list[RemoteSegment | Chunk] = list(self._segments(earliest))
        if parts and isinstance(first := parts[0], RemoteSegment) and first.base_offset < earliest:
            index = self._cache.index(self.path, first, self._notifier(first))
            parts[:1] = index.chunks[index.position_of(earliest) :]
        return max((part.max_timestamp for part in parts), default=NO_TIMESTAMP)

    # -- finding and downloading

    def _segments(self, offset: int) -> Iterator[RemoteSegment]:
        """Yield the remote segments from `offset` to the local start offset. Raise KafkaError at a gap."""
        local = self._log.start_offset
        if offset >= local:
            return
        manifest = self.loaded_manifest()
        for position in range(manifest.position_of(offset), len(manifest.segments)):
            segment = manifest.segments[position]
            if segment.base_offset > offset:
                local = segment.base_offset
                break
            yield segment
            offset = segment.end_offset
            if offset >= local:
                return
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{self.path}: no manifest lists offsets {offset} to {local - 1}")

    def _places(self, offset: int, timestamp: int = NO_TIMESTAMP) -> Iterator[_Place]:
        """Yield the chunks from `offset` to the local start offset, skipping chunks older than `timestamp`."""
        for segment in self._segments(offset):
            if segment.max_timestamp < timestamp:
                continue
            index = self._cache.index(self.path, segment, self._notifier(segment))
            for chunk in index.chunks[index.position_of(offset) :]:
                if chunk.base_offset >= min(segment.end_offset, self._log.start_offset):
                    break
                if chunk.max_timestamp >= timestamp:
                    yield _Place(segment, index, chunk)

    def _end_of(self, place: _Place) -> int:
        """Return the offset at which reading a chunk must stop.

        This can be before the chunk's end. If this cluster has taken over the remote data of another cluster, the chunk
        may end with records that only the other cluster's log had.
        """
        return min(place.chunk.end_offset, place.segment.end_offset, self._log.start_offset)

    def _cached(self, place: _Place) -> CachedChunk:
        """Return a chunk from the cache, or start its download and raise NotCached."""
        return self._cache.chunks.get(place.key, place.chunk.size, self._download(place))

    def _download(self, place: _Place) -> Callable[..., None]:
        """Return a function that downloads the chunk at `place`."""
        return self._cache.chunk_download(self.path, *place, self._notifier(place.chunk))

    def _notifier(self, part: RemoteSegment | Chunk) -> Callable[[BaseException | None], None]:
        """Return a callback for the download of `part` that updates `read_problem` and wakes the readers."""
        offsets = range(part.base_offset, part.end_offset)

        def notify(failure: BaseException | None) -> None:
            if failure is not None and offsets.stop > self._log.earliest_offset:
                problem = f"offsets {offsets.start} to {offsets.stop - 1} cannot be read: {failure}"
                if not self.read_problem:
                    logger.error("%s: %s", self._log.directory, problem)
                self.read_problem = problem
                self._failed = offsets
                # Reload the manifest: the segment may have expired, or its encryption key changed.
                self.on_manifest_wanted()
            elif failure is None and offsets == self._failed:
                self.read_problem = ""
            self.wake()

        return notify
