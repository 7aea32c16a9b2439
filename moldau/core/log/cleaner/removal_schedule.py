"""Decides when the cleaner removes the records of deleted streams from a log, and prepares the log.

The cleaner pauses between two passes on a partition, so that one pass handles many deletions. The pause is
`max.compaction.lag.ms` or `segment.ms`, whichever is less. There are two exceptions:

- The first pass after the broker starts is due at once. Otherwise frequent restarts could postpone it forever.
- Streams that were deleted before tiered storage was enabled are removed at once. No segment is uploaded until they are
  removed. Remote segments are never rewritten, so an uploaded segment would keep the deleted records.

Only closed segments are rewritten, so the active segment is rolled if it has a deletion marker.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from moldau.core.base.errors import InvariantBroken
from moldau.core.base.options import MIB
from moldau.core.log.cleaner.job import CleanerJob
from moldau.core.log.cleaner.log_selection import DirtyRange
from moldau.core.log.partition_log import PartitionLog

MERGED_BYTES_MAX = 16 * MIB  # keep merged segments small, because each later deletion rewrites a whole segment


class _Removal(NamedTuple):
    """A removal that became due at `due_ms`. It covers the streams deleted up to the offset `marker`."""

    due_ms: int
    marker: int


class RemovalSchedule:
    """Remembers the latest removal of each log."""

    def __init__(self) -> None:
        self._latest: dict[PartitionLog, _Removal] = {}

    def due_marker(self, log: PartitionLog, first_dirty: int, now_ms: int) -> int | None:
        """Return the offset of the last stream deletion that the cleaner should carry out now, or None.

        Deleting an event stream only appends a deletion marker. The cleaner removes the stream's records later.
        """
        index = log.stream_index
        remote = log.remote
        if remote is not None:
            remote.cleaned_offset = first_dirty
        marker = -1 if index is None else min(index.last_marker, log.end_offset - 1)
        if marker < first_dirty:
            return None
        latest = self._latest.get(log)
        if latest is not None and latest.marker >= first_dirty:
            # Finish the current removal first. Extending it to each new deletion could keep it from ever finishing.
            return min(latest.marker, marker)
        is_awaited = remote is not None and remote.manifest is not None and first_dirty < remote.manifest.tiered_at
        pause_ms = 0 if is_awaited else min(log.config.max_compaction_lag_ms, log.config.segment_ms)
        if latest is not None and now_ms - latest.due_ms < pause_ms:
            return None
        self._latest[log] = _Removal(now_ms, marker)
        return marker

    def forget_deleted_logs(self) -> None:
        self._latest = {log: removal for log, removal in self._latest.items() if not log.deleted}


def prepare_removal(log: PartitionLog, first_dirty: int, marker: int) -> DirtyRange | None:
    """Prepare a log for removing the streams that were deleted up to the offset `marker`.

    The segment that contains `marker` must be closed, and its stream index entries must be on disk. This function
    starts both steps. It returns the range to clean once both are done, and None until then.
    """
    if log.written_at[0].base_offset <= marker:
        log.roll_soon()
        return None
    upto = next(segment.base_offset for segment in log.segments if segment.base_offset > marker)
    if log.synced_offset < upto:
        log.writer.request_sync(log)  # The roll has already requested a sync, but a restart may have cancelled it.
    if log.stream_index is None or not log.stream_index.committed_runs(upto):
        return None
    return DirtyRange(first_dirty, upto, 0, 0, overdue=True)


def removal_job(log: PartitionLog, job: CleanerJob) -> CleanerJob:
    """Adapt a compaction job so that it removes only the events of deleted streams.

    Call `prepare_removal` first.
    """
    runs = [] if log.stream_index is None else log.stream_index.committed_runs(job.upto)
    if not runs:
        raise InvariantBroken(f"{log.directory} cannot be cleaned without its stream index")
    # Do not merge segments under time-based retention: old records would expire later if merged with newer records.
    merged_bytes = min(job.segment_bytes, MERGED_BYTES_MAX) if log.config.retention_ms < 0 else 0
    return replace(
        job, index_runs=runs, topic_id=log.index_id.hex(), start_offset=log.start_offset, segment_bytes=merged_bytes
    )
