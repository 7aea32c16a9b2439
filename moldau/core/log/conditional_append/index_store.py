"""Loads the stream index of a partition, and keeps it on disk as a few sorted files, called runs.

Each replica derives the index from its own log. New entries collect in memory (the memtable), and are flushed to a new
run when the memtable is full. When the runs after a given run are together as large as that run, all of them are merged
with it. The number of runs therefore grows logarithmically. The inputs of a merge are deleted only after its result is
durable.

Loading opens the runs, and replays the part of the log that they do not cover. This also recovers any entries that were
lost in a crash.

A stream keeps its version, or stays deleted, even after all its records have been trimmed from the log. This
information then exists only in the index, so a replica stores its index before it trims the log. If storing the index
fails, the replica trims anyway, to make room on the disk.

On a tiered topic, the index also covers the remote records. The module `remote_source` downloads the data that a
replica does not have locally.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError, Refusal
from moldau.core.base.executors import DoneCallback, Executor, Work, do_nothing
from moldau.core.base.files import OpenFile, release_all, unlink_all
from moldau.core.base.options import KIB, MIB
from moldau.core.log.cleaner.batch_filter import decompressed_records
from moldau.core.log.cleaner.record_scan import scan_records
from moldau.core.log.cleaner.transaction_metadata import COMMIT, marker_type
from moldau.core.log.conditional_append.claims import claims_of
from moldau.core.log.conditional_append.entries import Memtable
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.remote_source import RemoteSource
from moldau.core.log.conditional_append.run_directory import anchor_at, index_files, open_runs
from moldau.core.log.conditional_append.run_file import DamagedIndex, Run, RunScope
from moldau.core.log.conditional_append.run_writer import RunWriter, Task
from moldau.core.log.conditional_append.version_index import NO_PRODUCER, SparseBatch, VersionIndex
from moldau.core.log.file_fencing import TRANSIENT_ERRNOS, FilesGone
from moldau.core.log.file_names import TEMPORARY_SUFFIX
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.remote.download_cache import NotCached
from moldau.core.log.segments.batch_scan import ATTRIBUTES, BASE_OFFSET, LAST_OFFSET_DELTA, PRODUCER_ID
from moldau.core.protocol.batch import CONTROL, HEADER, HEADER_SIZE, TRANSACTIONAL
from moldau.core.protocol.compression import MAX_DECOMPRESSED

logger = logging.getLogger(__name__)

# A memtable is flushed when it reaches any of these limits, which bounds the replay after a restart.
FLUSH_ENTRIES = 32_768
FLUSH_RECORDS = 32_768
FLUSH_BYTES = 8 * MIB

SLICE_BYTES = 32 * KIB  # how much of the log is replayed without a pause
# Each record counts as at least this many bytes towards SLICE_BYTES. Otherwise highly compressed records would be
# replayed for too long without a pause.
RECORD_BYTES = 64
RETRY_MS = 1_000  # the pause before a failed write of an index file is retried
# A large merge that has failed is retried less often, because each attempt may fill the disk. The pause is RETRY_MS for
# every MERGE_PAUSE_ENTRIES entries of the merge.
MERGE_PAUSE_ENTRIES = 100_000
THREAD_MEMORY_BYTES = MIB  # the size of the private page cache of `read_on_thread`

UNREAD = -1  # the value of `offset` until the index files are opened

InBackground = Callable[[Work, DoneCallback], None]


def apply_batch(index: VersionIndex, batch: bytes) -> None:
    """Apply a stored batch to the stream index. Raise CorruptData if the batch is malformed."""
    header = HEADER.unpack_from(batch)
    base_offset, _, _, _, _, attributes, delta, _, _, producer_id, _, _, count = header
    if attributes & CONTROL:
        kind = marker_type(batch[HEADER_SIZE:])
        index.end(producer_id, base_offset + delta, commit=kind == COMMIT)
        return
    if not count:
        return
    claims = claims_of(batch, stored=True)
    if isinstance(claims, Refusal):  # the batch was written by a broker without conditional append
        logger.warning("the batch at offset %d has no versions: %s", base_offset, claims.message)
        return
    sparse = None
    if count <= delta:
        chunks = scan_records(decompressed_records(batch, header, MAX_DECOMPRESSED), count)
        sparse = SparseBatch([base_offset + at for records in chunks for at in records.deltas], base_offset + delta + 1)
    index.take(claims, base_offset, producer_id if attributes & TRANSACTIONAL else NO_PRODUCER, sparse)


def is_transient(error: Exception) -> bool:
    """Return whether a failed load may succeed later, for example because file descriptors ran out."""
    return isinstance(error, OSError) and error.errno in TRANSIENT_ERRNOS


class VersionIndexStore:
    """Loads and persists the stream index of one log. Creating a store closes the log's previous store.

    `in_background` is a function that runs file operations on a thread, in order. Once `closed` is true, the index must
    not be used. If `reloadable` is also true, the owner should load a new index.
    """

    def __init__(
        self, log: PartitionLog, index: VersionIndex, in_background: InBackground, memory: IndexMemory | None = None
    ) -> None:
        """Prepare to load and persist the index of event stream versions for one partition's log."""
        self._log = log
        self._index = index
        self._in_background = in_background
        self.memory = memory or IndexMemory()
        self.offset = UNREAD  # the offset up to which the log was replayed
        self.replayed = 0  # the number of replayed records
        self.closed = self.reloadable = self.is_loaded = False
        self.on_tick: Callable[[], None] = do_nothing
        self.awaits_remote = False  # whether the replay is waiting for a download
        self._remote = RemoteSource(log, in_background, self._wake)
        self._remote_failure: KafkaError | None = None  # cleared whenever the replay makes progress
        self._earliest_offset = 0  # the log's earliest offset at the last tick
        self.runs: list[Run] = []  # the index files, oldest first
        self._frozen: tuple[Memtable, RunScope] | None = None
        # These index files have an old kind of checksum. They are rewritten before the log cleaner runs.
        self._outdated: set[Run] = set()
        self._flushing = False
        self._merging: set[Run] = set()  # includes the runs in `_failed_merges`
        self._failed_merges: dict[tuple[Run, ...], int] = {}  # the time at which each merge may be retried
        self._end = 0  # The entries below this log offset are already in index files, or are being flushed.
        # The index files lack the transactions that were open when the files were written, so these transactions must
        # be replayed. This maps their producer ids to their first offsets.
        self._resumed: Mapping[int, int] = {}
        self._flushed_bytes = log.writes.size
        self._frozen_at = self._recounted_at = 0  # log start offsets at the last flush and the last key recount
        self._counted = 0  # this index's contribution to the shared total `memory.entries`
        self._now_ms = 0
        self._retry_ms: int | None = None
        if (previous := self.memory.owners.get(log)) is not None:
            previous.close()
        self.memory.owners[log] = self
        log.attach_index(self)

    # -- loading

    def load(self) -> int:
        """Load the whole index, blocking, and return the number of replayed records.

        Raise CorruptData or OSError if the log cannot be read.
        """
        for _ in self.replay_slices():
            pass
        return self.replayed

    def _open_runs(self, names: list[str]) -> None:
        """Open the index files in `names` that match the log, and delete all other index files.

        Raise CorruptData or OSError if the log cannot be read.
        """
        log = self._log
        self._earliest_offset = log.earliest_offset
        for run in open_runs(log, names, self.memory):
            self.runs.append(run)
            if run.scope.end > log.start_offset and (anchor := anchor_at(log, run.scope.end)) != run.scope.anchor:
                run.scope = run.scope._replace(anchor=anchor)
                self._outdated.add(run)
        self._publish()
        self._index.load_last_marker()
        used = {run.path for run in self.runs}
        self._delete([path for name in index_files(log) if (path := f"{log.directory}/{name}") not in used])
        if self.runs:
            self._end, self._resumed = self.runs[-1].scope.end, self.runs[-1].scope.transactions
        self.offset = min([self._end, *self._resumed.values()])

    @property
    def covered_offset(self) -> int:
        """The offset up to which the index covers the log. A truncation below it invalidates the index."""
        return max(self.offset, self._end)

    def replay_slices(self, upto: int | None = None) -> Iterator[None]:
        """Replay the log into the index, up to its end or to the committed offset `upto`.

        The generator yields every few milliseconds. While `congested` is true, the caller should pause to let a flush
        finish. If `awaits_remote` is true, a download is needed, and the caller should wait until `on_tick` is called.
        With `upto`, the generator ends instead of waiting for a download.

        Raise CorruptData or OSError if the log cannot be read.
        """
        while True:
            self.awaits_remote = False
            try:
                yield from self._replay(upto)
            except NotCached:
                pass
            except KafkaError as error:
                if self._remote_failure is None:
                    logger.warning("%s: the stream index waits for remote storage: %s", self._log.directory, error)
                self._remote_failure = error
            else:
                self.is_loaded = upto is None
                return
            if upto is not None:
                return
            self.awaits_remote = True
            if self._log.remote is not None:
                self._log.remote.wait(self._wake)
            yield

    def _wake(self) -> None:
        """Tell the store's owner that remote data has arrived, so that the replay can continue."""
        if not self.closed:
            self.on_tick()

    def _replay(self, upto: int | None) -> Iterator[None]:
        """Apply the log's batches to the index, from `self.offset` to `upto` or the end. Yield after each slice.

        Raise NotCached or KafkaError if remote data is not available. Another call then continues the replay.
        """
        log = self._log
        index = self._index
        if self.offset == UNREAD:
            self._open_runs(self._remote.run_names(upto))
        left = SLICE_BYTES
        while True:
            index.start_offset = log.earliest_offset
            if self.offset < log.earliest_offset:
                logger.warning(
                    "%s: offsets %d to %d were deleted before this replica indexed them. If it leads, it may report "
                    "outdated versions for streams that end in that range. Prefer a leader without this warning",
                    log.directory,
                    self.offset,
                    log.earliest_offset - 1,
                )
                self.offset = log.earliest_offset
                index.skip_to(self.offset)
            if self.offset >= (log.end_offset if upto is None else upto):
                return
            written = log.written_offset if upto is None else upto
            is_remote = self.offset < log.start_offset
            batches: Iterable[bytes] = (
                self._remote.batches(self.offset) if is_remote else log.batches(self.offset, written)
            )
            self._remote_failure = None
            for batch in batches:
                header = HEADER.unpack_from(batch)
                following = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] + 1
                if following > self._end or self._is_resumed(header):
                    apply_batch(index, batch)
                    self.replayed += following - self.offset
                if is_remote:
                    self._remote.replayed(index, header)
                self.offset = following
                left -= max(len(batch), RECORD_BYTES * (header[LAST_OFFSET_DELTA] + 1))
                if left <= 0:
                    left = SLICE_BYTES
                    self._settle_replayed(upto)
                    yield
            self._settle_replayed(upto)
            if is_remote:
                continue
            if upto is None and log.written_offset < log.end_offset:
                yield  # wait until the last records from the previous leader are written
            elif self.offset < written and log.start_offset <= self.offset:
                return  # nothing is left to replay, because compaction has removed the newest records

    def _is_resumed(self, header: tuple[int, ...]) -> bool:
        """Return whether the index files lack this batch because its transaction was open when they were written."""
        first = self._resumed.get(header[PRODUCER_ID])
        return first is not None and header[BASE_OFFSET] >= first and bool(header[ATTRIBUTES] & TRANSACTIONAL)

    def _settle_replayed(self, upto: int | None) -> None:
        """Mark replayed entries as ready to be written to disk, and start a flush if one is due."""
        # When memory is scarce, do not wait for the high watermark, which may be far behind on a new leader. If
        # uncommitted entries are stored and later truncated, the index only has to be rebuilt.
        certain = upto is not None or self.memory.scarce
        self._index.settle(self.offset if certain else min(self.offset, self._log.committed_offset))
        self.maintain()

    @property
    def congested(self) -> bool:
        """Whether a replay should pause until the entries in memory have been written to disk."""
        return self._frozen is not None and (self.memory.full or self._index.final >= 2 * FLUSH_ENTRIES)

    @property
    def postponed(self) -> bool:
        """Whether writing the index has failed and will be retried on a later tick."""
        return self._retry_ms is not None

    def read_on_thread(self, read: Callable[[VersionIndex], None], pool: Executor, then: Callable[[], object]) -> None:
        """Run the lookup `read` on a thread, to bring the index blocks that it needs into the page cache.

        Call `then` afterwards, which can repeat the lookup on the event loop.
        """
        memory = IndexMemory(THREAD_MEMORY_BYTES)
        files = [run.file for run in self.runs]
        stored = VersionIndex(salt=self._log.index_id)
        stored.start_offset = self._log.earliest_offset
        stored.older = [run.for_thread(memory) for run in reversed(self.runs)]
        for file in files:
            file.retain()

        def done(*_: object) -> None:  # ignore errors: the loop repeats the lookup and handles them then
            release_all(files)
            then()

        pool.submit(partial(read, stored), done)

    # -- StreamIndex, for trimming and the cleaner

    @property
    def last_marker(self) -> int:
        return self._index.last_marker

    def can_trim(self, offset: int, retry: Callable[[], None]) -> bool:
        """Return whether the index allows deleting the records below `offset`. If not, call `retry` later."""
        self.on_tick()
        # If the index could not be written, allow the deletion anyway, because the disk may be full.
        if self._store_below(offset) or self.postponed:
            return True
        failure = self._remote_failure
        if failure is not None and failure.code is ErrorCode.CORRUPT_MESSAGE and offset <= self._log.start_offset:
            return True  # let retention delete a damaged remote object, which would otherwise block the replay
        self.memory.retry_later(retry)
        return False

    def committed_runs(self, offset: int) -> list[str]:
        """Return the paths of the index files for the cleaner, or an empty list if they are not ready.

        The files are ready if they have all entries below `offset`, and no entries of uncommitted records.
        """
        if not self._store_below(offset) or self._outdated or self._has_moved:
            return []
        log = self._log
        scope = self.runs[-1].scope
        is_committed = scope.end <= min(log.committed_offset, log.replica.min_truncation_offset)
        is_complete = all(first >= offset for first in scope.transactions.values())
        return [run.path for run in self.runs] if is_committed and is_complete else []

    def discard_run(self, path: str, reason: str) -> None:
        """Delete the damaged index file at `path` and close the store, if the store still uses that file."""
        if any(run.path == path for run in self.runs):
            self.discard_damaged(DamagedIndex(path, reason.removeprefix(f"{path}: ")))
            self.memory.retry_later(self.on_tick)  # make a leader reload the index without waiting for a request

    def _store_below(self, offset: int) -> bool:
        """Return whether the entries below `offset` are on disk. If they are not, try to start a flush.

        Entries of transactions that are still open are not required.
        """
        if self.runs and (scope := self.runs[-1].scope).end >= offset:
            earlier = [(producer_id, first) for producer_id, first in scope.transactions.items() if first < offset]
            if all(self._index.is_open(*transaction) for transaction in earlier):
                return True
        if self._frozen is None and self._index.settled_offset >= offset:
            self._freeze()
        return False

    # -- flushing and merging

    def maintain(self) -> None:
        """Update the memory count and start a flush if one is due. This is cheap; call it after each append."""
        index = self._index
        memory = self.memory
        count = index.table.count if self._frozen is None else index.table.count + self._frozen[0].count
        memory.entries += count - self._counted
        self._counted = count
        if self._frozen is None and (
            index.final >= FLUSH_ENTRIES
            or index.settled_offset - self._end >= FLUSH_RECORDS
            or self._log.writes.size - self._flushed_bytes >= FLUSH_BYTES
            # When memory is scarce, flush this memtable if it is at least half as large as the average of all logs.
            or (2 * memory.entries >= memory.entries_max and 2 * index.final * len(memory.owners) >= memory.entries)
        ):
            self._freeze()

    def tick(self, now_ms: int) -> None:
        """Retry failed flushes and merges, and react if the log was trimmed, moved or taken offline."""
        log = self._log
        self._now_ms = self._remote.now_ms = now_ms
        if log.offline:
            self.close()
            return
        if log.remote is not None and log.earliest_offset < self._earliest_offset and self.offset != UNREAD:
            self.reloadable = True  # reload, because older records have turned up in the bucket
            self.close()
        self._earliest_offset = log.earliest_offset
        self.on_tick()
        if self.closed or self.offset == UNREAD or (self._retry_ms is not None and now_ms < self._retry_ms):
            return
        self._retry_ms = None
        for runs in [runs for runs, until_ms in self._failed_merges.items() if until_ms <= now_ms]:
            del self._failed_merges[runs]
            self._merging.difference_update(runs)
        self.maintain()
        # Also save the index entries of records in remote storage, so that a restart needs no download.
        if log.start_offset:
            self._store_below(log.start_offset)
        if self._at_key_limit and self._frozen is None and self._frozen_at < log.earliest_offset:
            self._freeze()
        self._start_tasks()

    @property
    def _at_key_limit(self) -> bool:
        return len(self._index) >= self._log.config.append_keys_max

    def _freeze(self) -> None:
        """Move the entries that can no longer change into a read-only memtable, and start flushing it to a file."""
        log = self._log
        index = self._index
        end = index.settled_offset
        truncated = log.truncation is not None or log.replica.min_truncation_offset < end
        if end <= self._end or truncated or self._retry_ms is not None:
            return
        try:
            anchor = anchor_at(log, end)
        except (OSError, CorruptData) as error:
            self._postpone(error)
            return
        table, _, transactions = index.freeze()
        self._frozen = (table, RunScope(log.index_id, self._end, end, log.earliest_offset, anchor, transactions))
        self._end = end
        self._flushed_bytes = log.writes.size
        self._frozen_at = log.earliest_offset
        self._start_tasks()

    def _start_tasks(self) -> None:
        """Start the flush of the frozen memtable and the next merge, if they are due."""
        if self._retry_ms is None and not self.closed and self._frozen is not None and not self._flushing:
            self._flush(*self._frozen)
        if self._retry_ms is None and not self.closed and (runs := self._runs_to_merge()):
            self._merge(runs)

    def _runs_to_merge(self) -> list[Run]:
        """Return the index files that should be merged next, or an empty list.

        A file is merged with all newer files once their total size reaches its own size.
        """
        runs = self.runs
        if runs and not self._merging and self._needs_rewrite():
            return runs[:]
        first = len(runs)
        newer = 0
        for number, run in reversed(list(enumerate(runs))):
            if run in self._merging:
                break
            if run.count <= newer and number < len(runs) - 1:
                first = number
            newer += run.count
        return runs[first:]

    @property
    def _has_moved(self) -> bool:
        """Whether the log has moved to another directory.

        The index files do not move with the log. Open index files stay readable.
        """
        return any(run.path.rpartition("/")[0] != self._log.directory for run in self.runs)

    def _needs_rewrite(self) -> bool:
        """Return whether all index files should be rewritten as one.

        A rewrite is needed if the log has moved, or if the cleaner needs a file that is outdated. It is also needed if
        the keys must be recounted, or if more than half of the indexed offsets were deleted from the log.
        """
        log = self._log
        floor = self.runs[0].scope.floor
        if self._has_moved or (self._outdated and self.last_marker >= 0):
            return True
        if self._at_key_limit and self._recounted_at < log.earliest_offset and self._deleted_are_stored:
            return True
        return log.earliest_offset > floor and 2 * (log.earliest_offset - floor) > self._end - floor

    @property
    def _deleted_are_stored(self) -> bool:
        """Whether the index entries of all records that were trimmed from the log are on disk.

        Entries that can still change are not required.
        """
        return self._frozen is None and (self._frozen_at >= self._log.earliest_offset or not self._index.final)

    def _flush(self, table: Memtable, scope: RunScope) -> None:
        """Start writing a frozen memtable to a new index file."""
        self._flushing = True
        writer = RunWriter(self._log.fencing.files, self._log.directory, scope)
        self._advance(writer, writer.flush(table), self._flushed)

    def _flushed(self, run: Run | None) -> None:
        """Replace the frozen memtable with its new index file. `run` is None if the flush failed."""
        self._flushing = False
        if run is not None:
            self.runs.append(run)
            self._frozen = None
            self._publish()
            self.maintain()
            self.memory.run_retries()

    def _merge(self, runs: list[Run]) -> None:
        """Start merging consecutive index files into one file."""
        log = self._log
        scope = runs[-1].scope._replace(begin=runs[0].scope.begin, floor=log.earliest_offset)
        writer = RunWriter(log.fencing.files, log.directory, scope)
        self._merging.update(runs)
        for run in runs:
            run.file.retain()  # a thread may be reading it when the store is closed
        exact = runs == self.runs and self._deleted_are_stored
        self._advance(writer, writer.merge(runs), partial(self._merged, runs, exact))

    def _merged(self, runs: list[Run], exact: bool, merged: Run | None) -> None:
        """Replace the input files of a merge (`runs`) with the merged index file.

        If `merged` is None, schedule a retry instead. `exact` means that the merge has produced an exact count of the
        keys.
        """
        release_all(run.file for run in runs)
        if merged is None:
            pause_ms = RETRY_MS * sum(run.count for run in runs) // MERGE_PAUSE_ENTRIES
            self._failed_merges[tuple(runs)] = self._now_ms + pause_ms
            return
        self._merging.difference_update(runs)
        self._outdated.difference_update(runs)
        if exact:
            self._recounted_at = merged.scope.floor
        first = self.runs.index(runs[0])
        self.runs[first : first + len(runs)] = [merged]
        self._publish()
        for run in runs:
            run.drop_pages()
            self._close_later(run.file)
        self._delete([run.path for run in runs if run.path != merged.path])

    def _advance(
        self,
        writer: RunWriter,
        task: Task,
        done: Callable[[Run | None], None],
        result: object = None,
        failure: BaseException | None = None,
    ) -> None:
        """Run a flush or merge up to its next file operation, and submit that operation to a thread.

        When the task ends, `done` is called with the new index file, or with None after a failure.
        """
        run = None
        try:
            if not self.closed and (work := _next_work(task, result, failure)) is not None:
                self._in_background(work, partial(self._advance, writer, task, done))
                return
            if not self.closed and writer.file is not None:
                run = Run(self._log.files, writer.file, writer.path, self.memory)
        except DamagedIndex as error:
            self.discard_damaged(error)
        except OSError as error:
            self._postpone(error)
        if run is None and writer.file is not None:
            writer.file.release()
            self._delete([writer.path + TEMPORARY_SUFFIX])
        done(run)
        self._start_tasks()

    def _postpone(self, error: Exception) -> None:
        """Schedule a retry after the index could not be saved, and log the error."""
        self._retry_ms = self._now_ms + RETRY_MS
        if not self._log.offline and not isinstance(error, FilesGone):
            logger.warning("%s: saving the stream index is postponed: %s", self._log.directory, error)

    def _publish(self) -> None:
        """Give the index its current sources of older entries: the frozen memtable and the files, newest first."""
        self._index.older = [*(self._frozen[:1] if self._frozen else ()), *reversed(self.runs)]

    def _delete(self, paths: list[str]) -> None:
        """Delete index files in the background. If that fails, the next load deletes them."""
        paths = [path for path in paths if path.rpartition("/")[0] == self._log.directory]
        if paths and not self.closed:
            self._in_background(partial(unlink_all, self._log.fencing.files, paths), do_nothing)

    def _close_later(self, file: OpenFile) -> None:
        """Close `file` on a thread, because freeing the blocks of a deleted file takes too long for the loop."""
        self._in_background(file.release, lambda *_: file.release() if file.references else None)

    # -- ending

    def discard_damaged(self, error: DamagedIndex) -> None:
        """Delete an unreadable index file and close the store. The next load rebuilds the entries from the log."""
        logger.warning("a part of the stream index is rebuilt from the log: %s", error)
        with suppress(OSError):
            self._log.fencing.files.unlink(error.path)
        self.reloadable = True
        self.close()

    def close(self) -> None:
        if self.closed:
            return
        self.closed = self._remote.closed = True
        del self.memory.owners[self._log]
        self._log.attach_index(None)
        self.memory.entries -= self._counted
        for run in self.runs:
            run.drop_pages()
            run.file.release()
        self.runs = []
        self._frozen = None
        self._index.older = []


def _next_work(task: Task, result: object, failure: BaseException | None) -> Work | None:
    """Resume `task` with the outcome of its last file operation. Return its next operation, or None at its end."""
    try:
        return task.send(result) if failure is None else task.throw(failure)
    except StopIteration:
        return None
