"""Supplies the stream index of a tiered partition with the data below the local start offset.

Loading the index first looks in the bucket for a copy of the index that covers more offsets than the local index files.
Entries that are still missing are replayed from the remote segments.

No method here blocks. A method raises NotCached while a download is pending, and KafkaError while the object store
fails. The caller then tries again later.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from itertools import count

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.executors import DoneCallback, Work, do_nothing
from moldau.core.base.files import Files, unlink_all
from moldau.core.base.ids import uuid_text
from moldau.core.base.options import KIB
from moldau.core.log.conditional_append.run_directory import covered_end, index_files
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.log.file_names import TEMPORARY_SUFFIX, stream_run_file
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.remote.download_cache import RETRY_MS, NotCached
from moldau.core.log.remote.jobs import DownloadRuns
from moldau.core.log.remote.manifest import IndexCopy
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.log.remote.remote_log import RemoteLog
from moldau.core.log.remote.stream_index import describes
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    CHECKSUM,
    LAST_OFFSET_DELTA,
    LENGTH,
    PRODUCER_ID,
    BatchHeader,
)
from moldau.core.protocol.batch import CONTROL, CRC_FROM, HEADER, HEADER_SIZE, LENGTH_FROM, TRANSACTIONAL, checksum

logger = logging.getLogger(__name__)

READ_BYTES = 256 * KIB
_download_numbers = count()


class RemoteSource:
    """Fetches remote data for one load of a stream index.

    `on_ready` is called when a download of index files has succeeded or failed.
    """

    def __init__(
        self, log: PartitionLog, in_background: Callable[[Work, DoneCallback], None], on_ready: Callable[[], None]
    ) -> None:
        self._log = log
        self._in_background = in_background
        self._on_ready = on_ready
        self.now_ms = 0
        self.closed = False
        self._local_end: int | None = None  # the end offset of the index files that were already on disk
        self._downloaded: list[str] | None = None
        self._is_downloading = False
        self._retry_ms = 0
        self._has_warned = False
        self._damaged: set[IndexCopy] = set()
        self._aborted: list[AbortedTransaction] = []  # the aborted transactions among the batches read last
        # The offset at which the topic was restored from remote storage, as last found by `_restored_at`, or -1.
        self._history_end = -1
        self._commits: dict[int, bool] = {}  # the outcome of each open transaction, by producer id

    @property
    def _remote(self) -> RemoteLog:
        if self._log.remote is None:  # tiered storage has not been started for this replica yet
            raise NotCached
        return self._log.remote

    # -- runs

    def run_names(self, upto: int | None) -> list[str]:
        """Return the names of the files to load the index from, downloading a copy from the bucket if needed.

        `upto` is a follower's committed offset. Raise NotCached while a download is pending, and OSError or CorruptData
        if the log cannot be read.
        """
        log = self._log
        if log.config.remote_storage_enable and log.start_offset and not log.has_remote_start:
            self._remote.loaded_manifest()  # wait for the manifest, which tells whether earlier records exist
        if self._is_downloading or self.now_ms < self._retry_ms:
            raise NotCached
        if log.earliest_offset == log.start_offset:
            return index_files(log)
        if self._local_end is None:
            self._local_end = covered_end(log, index_files(log))
        if self._downloaded is not None:
            return self._downloaded if covered_end(log, self._downloaded) > self._local_end else index_files(log)
        if self._local_end < log.start_offset and (copy := self._best_copy(self._local_end, upto)) is not None:
            self._download(copy)
            raise NotCached
        return index_files(log)

    def _best_copy(self, local_end: int, upto: int | None) -> IndexCopy | None:
        """Return the newest usable copy of the stream index in the bucket, or None.

        The copy must reach beyond the offset `local_end`. On a follower, the copy must also end at or before the
        committed offset, which is passed as `upto`. Raise NotCached if the follower must catch up before any copy is
        usable. The follower then tries again later.
        """
        log = self._log
        listed = self._remote.loaded_manifest().stream_indexes
        copies = [
            copy
            for copy in listed
            if copy.topic_id == uuid_text(log.index_id) and copy.end_offset > local_end and copy not in self._damaged
        ]
        reached = [copy for copy in copies if upto is None or copy.end_offset <= upto]
        for copy in reversed(reached):
            if describes(copy, log) and all(run.floor <= log.earliest_offset for run in copy.runs):
                return copy
        # A newer copy ends after this follower's committed offset. Wait, because the follower will soon catch up.
        if len(reached) < len(copies):
            raise NotCached
        return None

    def _download(self, copy: IndexCopy) -> None:
        """Start downloading a copy of the index into the log's directory, and call `on_ready` afterwards."""
        remote = self._remote
        directory = self._log.directory
        names = [stream_run_file(run.base_offset, run.end_offset) for run in copy.runs]
        suffix = f".{next(_download_numbers)}{TEMPORARY_SUFFIX}"  # unique, as an earlier download may still run
        targets = [f"{directory}/{name}{suffix}" for name in names]

        def downloaded(_: object, failure: BaseException | None) -> None:
            if failure is None and not self.closed:
                self._in_background(partial(_install, self._log.fencing.files, directory, names, suffix), installed)
            else:
                installed(None, failure)

        def installed(_: object, failure: BaseException | None) -> None:
            self._is_downloading = False
            if failure is not None or self.closed:
                self._in_background(partial(unlink_all, self._log.fencing.files, targets), do_nothing)
            if self.closed:
                return
            if failure is None:
                logger.info("%s: downloaded the stream index up to offset %d", directory, copy.end_offset)
                self._downloaded = names
            else:
                self._download_failed(remote, copy, failure)
            self._on_ready()

        self._is_downloading = True
        remote.run(DownloadRuns(remote.path, copy.runs, targets), downloaded)

    def _download_failed(self, remote: RemoteLog, copy: IndexCopy, failure: BaseException) -> None:
        """Log a failed download of the index and schedule a retry. A damaged copy is not tried again."""
        is_damaged = isinstance(failure, DamagedObject)
        if is_damaged or not self._has_warned:
            action = "is not used" if is_damaged else "cannot be downloaded yet"
            logger.warning("%s: a copy of the stream index %s: %s", self._log.directory, action, failure)
        if is_damaged:
            self._damaged.add(copy)
        self._has_warned, self._retry_ms = True, self.now_ms + RETRY_MS
        remote.on_manifest_wanted()  # reload the manifest, because the leader may have replaced the copy

    # -- batches

    def batches(self, offset: int) -> list[bytes]:
        """Return a few remote batches, starting at `offset`. The caller must call `replayed` for each batch."""
        remote = self._remote
        fetched = remote.read(offset, READ_BYTES, at_least_one=True)
        if fetched is None or fetched.piece is None:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"no remote segment has offset {offset}")
        try:
            batches = _whole_batches(fetched.piece.read(), offset)
        finally:
            fetched.piece.release()
        self._aborted, self._history_end = fetched.aborted, self._restored_at(offset)
        return batches

    def _restored_at(self, offset: int) -> int:
        """Return the end offset of the remote segment with `offset`, if the topic was restored at that point.

        Otherwise return -1. A restore creates a new topic that continues after the last remote segment of an old topic.
        """
        manifest = self._remote.loaded_manifest()
        segment, *following = manifest.segments[(position := manifest.position_of(offset)) : position + 2]
        successor = following[0].producers_of if following else uuid_text(self._log.topic_id)
        return segment.end_offset if successor and segment.producers_of not in ("", successor) else -1

    def replayed(self, index: VersionIndex, header: BatchHeader) -> None:
        """Track open transactions while remote batches are replayed into the index.

        If the topic was restored from remote storage, the transactions that were open at that time never get a marker.
        They are ended when the replay reaches the offset of the restore. Such a transaction counts as aborted if the
        remote segment lists it as aborted, and otherwise as committed. Consumers see the same outcome.
        """
        offset = header[BASE_OFFSET]
        producer_id = header[PRODUCER_ID]
        if header[ATTRIBUTES] & CONTROL:
            self._commits.pop(producer_id, None)
        elif header[ATTRIBUTES] & TRANSACTIONAL:
            self._commits[producer_id] = not any(
                aborted.producer_id == producer_id and aborted.first_offset <= offset <= aborted.last_offset
                for aborted in self._aborted
            )
        if offset + header[LAST_OFFSET_DELTA] + 1 == self._history_end:
            for producer_id, commit in self._commits.items():
                index.end(producer_id, self._history_end - 1, commit=commit)
            self._commits.clear()


def _install(files: Files, directory: str, names: list[str], suffix: str) -> None:
    """Rename downloaded index files to their final names, and sync the directory."""
    for name in names:
        files.rename(f"{directory}/{name}{suffix}", f"{directory}/{name}")
    files.sync_directory(directory)


def _whole_batches(content: bytes, offset: int) -> list[bytes]:
    """Return the valid batches at the start of `content`. Raise KafkaError if there are none.

    The first batch must contain `offset`.
    """
    batches = []
    position = 0
    while len(content) - position >= HEADER_SIZE:
        header = HEADER.unpack_from(content, position)
        batch = content[position : position + header[LENGTH] + LENGTH_FROM]
        following = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] + 1
        if len(batch) < HEADER_SIZE or checksum(batch[CRC_FROM:]) != header[CHECKSUM]:
            break
        if not header[BASE_OFFSET] <= offset < following:
            break
        batches.append(batch)
        position = position + len(batch)
        offset = following
    if not batches:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"the downloaded chunk has no valid batch at offset {offset}")
    return batches
