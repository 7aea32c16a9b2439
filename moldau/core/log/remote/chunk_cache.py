"""Caches a broker's downloaded indexes and chunks. A cached chunk is read like a local log with one segment."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from moldau.core.base.clock import Clock
from moldau.core.base.executors import Executor, do_nothing
from moldau.core.base.files import Files, remove_tree, unlink_all
from moldau.core.base.options import KIB
from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.log.log_reader import LogReader
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.download import ChunkFile
from moldau.core.log.remote.download_cache import Download, DownloadCache
from moldau.core.log.remote.jobs import DownloadChunk, JobRunner, LoadIndex
from moldau.core.log.remote.manifest import Chunk, RemoteSegment, SegmentIndex
from moldau.core.log.segments.log_segment import LogSegment

INDEX_ESTIMATE_BYTES = 64 * KIB
INDEX_ENTRY_BYTES = 256  # memory per chunk or transaction in an index

Notify = Callable[[BaseException | None], None]


class CachedChunk(LogReader):
    """A downloaded part of a remote segment, readable like a local log.

    It stays open at least until the current iteration of the event loop ends. File slices and open files that a reader
    has taken from the chunk stay valid even after the chunk is evicted.
    """

    __slots__ = ("aborted", "reads")

    def __init__(self, files: Files, path: str, chunk: Chunk, file: ChunkFile, index: SegmentIndex) -> None:
        """Open the downloaded file at `path` as a log with one segment. May raise OSError."""
        directory = path.rpartition("/")[0]
        segment = _CachedSegment(files, path, file.first_offset)
        segment.size = chunk.size
        for entry in file.offsets:
            segment.offsets.append(*entry)
        for entry in file.times:
            segment.times.append(*entry)
        segment.max_timestamp, segment.max_timestamp_offset = file.times[-1]
        segment.opened()
        super().__init__(files, directory, [segment], LeaderEpochCache())
        self.start_offset = chunk.base_offset
        self.end_offset = self.written_offset = self.synced_offset = chunk.end_offset
        self.reads = 0
        self.aborted = [
            transaction
            for transaction in index.aborted
            if transaction.last_offset >= chunk.base_offset and transaction.first_offset < chunk.end_offset
        ]

    def aborted_since(self, offset: int) -> list[AbortedTransaction]:
        """Return the aborted transactions of this chunk that end at or after `offset`."""
        return [transaction for transaction in self.aborted if transaction.last_offset >= offset]


class _CachedSegment(LogSegment):
    """A segment that is backed by a file of the cache and keeps its indexes in memory only."""

    __slots__ = ("_path",)

    def __init__(self, files: Files, path: str, base_offset: int) -> None:
        self._path = path
        super().__init__(files, path.rpartition("/")[0], base_offset)

    def path(self, suffix: str = "") -> str:
        return self._path + suffix


class ChunkCache:
    """Downloads and caches the indexes and chunks of remote segments.

    When a download ends, its `notify` callback is called with the error, or with None after a success.
    """

    def __init__(
        self, files: Files, clock: Clock, run: JobRunner, worker: Executor, directory: str, config: RemoteConfig
    ) -> None:
        """Create the cache and delete the old content of `directory`. This blocks and may raise OSError."""
        self._files = files
        self._run = run
        self._worker = worker
        self._directory = directory
        self._numbers = count()
        self.indexes = DownloadCache[SegmentIndex](clock, config.index_memory_bytes, _index_size)
        self.chunks = DownloadCache[CachedChunk](clock, config.cache_bytes, lambda chunk: chunk.size, self._remove)
        self.read_ahead_chunks = config.read_ahead_chunks
        self.downloaded_bytes = 0
        if files.exists(directory):
            remove_tree(files, directory)

    def index(self, path: str, segment: RemoteSegment, notify: Notify) -> SegmentIndex:
        """Return the index of a remote segment. Raise NotCached during its download, and KafkaError if that failed."""

        def download(done: Callable[[SegmentIndex | None, BaseException | None], None]) -> None:
            self._run(LoadIndex(path, segment), partial(_finish, done, notify))

        return self.indexes.get(segment.name, INDEX_ESTIMATE_BYTES, download)

    def chunk_download(
        self, path: str, segment: RemoteSegment, index: SegmentIndex, chunk: Chunk, notify: Notify
    ) -> Download[CachedChunk]:
        """Return a function that downloads and opens `chunk`, to be passed to `chunks.get` or `chunks.prefetch`."""

        def download(done: Callable[[CachedChunk | None, BaseException | None], None]) -> None:
            target = f"{self._directory}/{next(self._numbers)}"
            self._run(DownloadChunk(path, segment, chunk, target), partial(opened, done, target))

        def opened(done: Callable[..., None], target: str, file: ChunkFile, failure: BaseException | None) -> None:
            cached = None
            try:
                cached = None if failure else CachedChunk(self._files, target, chunk, file, index)
            except OSError as error:
                failure = error
            if cached is None:
                self._unlink(target)
            else:
                self.downloaded_bytes += chunk.size
            _finish(done, notify, cached, failure)

        return download

    def close(self) -> None:
        self.chunks.clear()

    def _remove(self, chunk: CachedChunk) -> None:
        """Close an evicted chunk and delete its file."""
        chunk.segments[0].close()
        self._unlink(chunk.segments[0].path())

    def _unlink(self, path: str) -> None:
        self._worker.submit(partial(unlink_all, self._files, [path]), do_nothing)


def _finish(done: Callable[..., None], notify: Notify, value: Any, failure: BaseException | None) -> None:
    """Pass the outcome of a download to the cache, and then notify the reader."""
    done(value, failure)
    notify(failure)


def _index_size(index: SegmentIndex) -> int:
    """Estimate the memory that a segment's index uses, in bytes."""
    return INDEX_ENTRY_BYTES * (1 + len(index.chunks) + len(index.aborted))
