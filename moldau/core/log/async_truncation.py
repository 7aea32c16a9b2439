"""Truncates a log without blocking the loop for long.

A truncation is slow if the kernel must free or sync many bytes, or if the producer state must be rebuilt from a distant
snapshot. It then runs in three steps:

1. Scan the batch headers, a few per loop turn, and write a producer snapshot at the new end.
2. Truncate and sync the segment files on a thread.
3. Finish with an ordinary truncation, which is now fast.

During step 1 the log is unchanged and the truncation can be cancelled. From step 2 on, the truncation must be
completed, so code that needs the log sooner calls `finish`. Until the truncation is complete, nothing is appended, and
nothing is read after the new end.

Before step 2, the log's offsets in the checkpoint files are lowered to the new end. If the broker crashes during step
2, the log may still have records after the new end, and its last batch may be incomplete. This is safe, because the
replica compares its log with the leader's after the restart and truncates again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from threading import Lock
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.base.executors import Executor
from moldau.core.base.files import OpenFile, release_all
from moldau.core.base.options import KIB, MIB
from moldau.core.log.file_names import snapshot_path
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state import transactions
from moldau.core.log.producer_state.state_manager import ProducerStateManager
from moldau.core.log.segments.batch_scan import LEADER_EPOCH, PRODUCER_ID, BatchScan
from moldau.core.log.segments.log_segment import LogSegment

logger = logging.getLogger(__name__)

LONG_BYTES = 8 * MIB  # freeing or syncing more bytes takes milliseconds, so a thread does it
# A scan of more bytes than this is spread over several loop iterations, because it may cover over 2,000 batches.
REPLAY_BYTES_MAX = 128 * KIB

# The limits of the scan per loop turn.
SLICE_BATCHES = 500
SLICE_BYTES = MIB


class TruncationContext(NamedTuple):
    """What a background truncation needs from the log directory."""

    worker: Executor
    call_soon: Callable[[Callable[[], None]], object]
    lower_points: Callable[[PartitionLog, int], None]
    on_failure: Callable[[str], None]  # takes the directory offline


class AsyncTruncation:
    """Truncates one log in the background. `slices` counts the loop turns that the scan has taken."""

    def __init__(self, log: PartitionLog, offset: int, around: TruncationContext) -> None:
        self.slices = 0
        self._log = log
        self._offset = offset
        self._around = around
        self._generation = log.fencing.generation
        self._over = False
        self._sizes: dict[LogSegment, int] = {}  # the new sizes of the segments that shrink
        self._lock = Lock()  # held while the worker shortens a file

    def begin(self) -> None:
        """Start the truncation. `log.truncation` stays set until the truncation is finished."""
        self._log.trim_preallocation()
        self._log.track_truncation(self)
        self._scan_step(self._rebuild_producer_state())

    def finish(self) -> None:
        """End the truncation now. Cancel it during the scan; after the scan, complete it, which blocks."""
        with self._lock:
            over = self._over
            self._over = True
        if over:
            return
        log = self._log
        log.track_truncation(None)
        if not self._sizes or log.offline:
            return
        log.checkpoint.unblock()
        try:
            for segment, size in self._sizes.items():
                segment.size = size
                segment.offsets.truncate(segment.offsets.count_while(self._offset, 0))
            log.truncate_to(self._offset)
        except (OSError, CorruptData) as error:
            self._around.on_failure(f"{log.directory} cannot be truncated: {error}")

    @property
    def _is_outdated(self) -> bool:
        """Whether the truncation must stop, because it is over or the log has changed, failed or begun to move."""
        log = self._log
        return (
            self._over or log.offline or log.fencing.generation != self._generation or log.writes.in_flight is not None
        )

    def _scan_step(self, learning: Iterator[ProducerStateManager | None]) -> None:
        """Scan the next few batches, and write a producer snapshot when the scan is complete.

        `learning` yields None after each step, and finally the rebuilt producer state.
        """
        log = self._log
        if self._is_outdated:
            self.finish()
            return
        self.slices += 1
        try:
            producers = next(learning)
        except (OSError, CorruptData) as error:
            logger.warning("%s: rebuilding its producer state in the background failed: %s", log.directory, error)
            self._truncate_segments()
            return
        if producers is None:
            self._around.call_soon(partial(self._scan_step, learning))
            return
        path = snapshot_path(log.directory, self._offset)
        work = partial(log.fencing.files.write_file, path, producers.encode_snapshot())
        self._around.worker.submit(work, self._snapshot_written)

    def _snapshot_written(self, _: object, failure: BaseException | None) -> None:
        """Register the new producer snapshot, if writing it succeeded, and go on to truncate the segments."""
        log = self._log
        if self._is_outdated:
            self.finish()
            return
        if failure is None:
            log.checkpoint.add_snapshot_file(self._offset, valid=True)
        self._truncate_segments()

    def _rebuild_producer_state(self) -> Iterator[ProducerStateManager | None]:
        """Rebuild the producer state as of the new end offset. Yield None at each pause, and finally the state.

        Raise OSError or CorruptData if the log cannot be read.
        """
        log = self._log
        end = self._offset
        producers = ProducerStateManager()
        known = _newest_snapshot(log, end)
        if known is not None:
            producers.load_snapshot(log.files.read_file(snapshot_path(log.directory, known)))
        start = log.segments[0].base_offset if known is None else known
        producers.resume_in_epoch(log.leader_epochs.epoch_at(start - 1))
        first = log.segment_of(start).base_offset
        for segment in [candidate for candidate in log.segments if first <= candidate.base_offset < end]:
            if not segment.size:
                continue
            file = segment.borrow_file()
            try:
                begin = segment.find(start, segment.size)
                if begin is None:
                    continue
                # Replay into a temporary segment, because the real segment has already indexed these aborted
                # transactions.
                scratch = LogSegment(log.files, log.directory, segment.base_offset)
                scan = BatchScan(log.files, file.handle, begin, segment.size, check=False, below=end)
                seen = 0
                seen_to = begin
                for position, size, header in scan:
                    producers.enter_epoch(header[LEADER_EPOCH])
                    if header[PRODUCER_ID] >= 0:
                        content = partial(transactions.content_at, log.files, file.handle, position, size)
                        transactions.replay_batch(producers, scratch, header, content)
                    seen += 1
                    if seen >= SLICE_BATCHES or position - seen_to >= SLICE_BYTES:
                        seen = 0
                        seen_to = position
                        yield None
            finally:
                file.release()
        yield producers

    def _truncate_segments(self) -> None:
        """Lower the checkpoints to the new end offset, then start shortening the segment files on a thread."""
        log = self._log
        held: list[OpenFile] = []
        try:
            last, position = log.position_of(self._offset)
            sizes = {
                later: 0 for later in reversed(log.segments) if later.size and later.base_offset > last.base_offset
            }
            sizes[last] = position
            for segment in sizes:
                held.append(log.opened(segment))
                held[-1].retain()
            self._around.lower_points(log, self._offset)
        except (OSError, CorruptData) as error:
            release_all(held)
            self.finish()
            logger.warning("%s cannot be truncated: %s", log.directory, error)
            return
        log.fence()
        log.checkpoint.block()  # a checkpoint must not touch the log's files during the truncation
        self._sizes = sizes
        pieces = list(zip(held, sizes.values(), strict=True))
        self._around.worker.submit(partial(self._shorten_files, pieces), partial(self._shortened, held))

    def _shorten_files(self, pieces: list[tuple[OpenFile, int]]) -> None:
        """Truncate each file to its new size and sync the last file. This runs on a thread."""
        files = self._log.files
        for file, size in pieces:
            with self._lock:
                if self._over:
                    return
                files.truncate(file.handle, size)
        files.sync_data(file.handle)

    def _shortened(self, held: list[OpenFile], _: object, failure: BaseException | None) -> None:
        """Release the files that the thread has shortened, report a failure, and finish the truncation."""
        release_all(held)
        if failure is not None:
            self._around.on_failure(f"{self._log.directory} cannot be truncated: {failure}")
        self.finish()


def truncate_log(log: PartitionLog, offset: int, around: TruncationContext) -> None:
    """Truncate `log` at `offset`: now if that is fast, otherwise in the background. May raise OSError."""
    offset = log.batch_start(max(offset, log.start_offset))
    if _is_slow(log, offset):
        AsyncTruncation(log, offset, around).begin()
    else:
        log.truncate_to(offset)


def _is_slow(log: PartitionLog, offset: int) -> bool:
    """Return whether truncating at `offset` would free, sync or scan too many bytes to do it on the loop."""
    segment, position = log.position_of(offset)
    synced, synced_to = log.synced_at
    if _bytes_from(log, *min((segment.base_offset, position), (synced.base_offset, synced_to))) > LONG_BYTES:
        return True
    known = _newest_snapshot(log, offset)
    begin, at = (log.segments[0], 0) if known is None else log.position_of(known)
    return _bytes_from(log, begin.base_offset, at) - _bytes_from(log, segment.base_offset, position) > REPLAY_BYTES_MAX


def _bytes_from(log: PartitionLog, base_offset: int, position: int) -> int:
    """Return how many bytes the log has after `position` in the segment that starts at `base_offset`."""
    return sum(segment.size for segment in log.segments if segment.base_offset >= base_offset) - position


def _newest_snapshot(log: PartitionLog, offset: int) -> int | None:
    """Return the offset of the latest producer snapshot at or before `offset`, or None."""
    first = log.segments[0].base_offset
    return max((snapshot for snapshot in log.checkpoint.snapshot_offsets if first <= snapshot <= offset), default=None)
