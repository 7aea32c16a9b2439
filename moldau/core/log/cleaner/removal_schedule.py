"""The cleaner of each replica removes the records of deleted streams in rounds, including aborted records.

- A partition gets at most one round per `max.compaction.lag.ms` or `segment.ms`, whichever is less, so that many
  deletions share it. That is 7 days by default. `min.compaction.lag.ms` has no effect.
- The first round after a broker's start is due at once. Otherwise frequent restarts could postpone it forever.
- A round needs `log.cleaner.enable`. It waits for a running backup, and for transactions that are open in its segments.
- A round closes the active segment if that has a marker, and rewrites only the segments with records of deleted
  streams. Without `retention.ms`, it merges small neighbours up to 16 MiB. After a truncation, a move or a restore, one
  round checks all markers again.
- On a tiered topic, only local segments are rewritten. Remote ones keep the records until they expire. Uploads
  wait for the deletions from before the topic was tiered.
- The replaced files are deleted after `file.delete.delay.ms`.
- Offsets do not change. The marker, receipts, the 61-byte header of each batch and the hashed index entries stay.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from moldau.core.base.errors import InvariantBroken
from moldau.core.base.options import MIB
from moldau.core.log.cleaner.job import CleanerJob
from moldau.core.log.cleaner.log_selection import DirtyRange
from moldau.core.log.partition_log import PartitionLog

MERGED_BYTES_MAX = 16 * MIB  # a merged segment is rewritten as a whole for each later deletion in it


class _Removal(NamedTuple):
    """A removal that became due at `due_ms`, for the markers up to the offset `marker`."""

    due_ms: int
    marker: int


class RemovalSchedule:
    """Remembers the latest removal of each log."""

    def __init__(self) -> None:
        self._latest: dict[PartitionLog, _Removal] = {}

    def due_marker(self, log: PartitionLog, first_dirty: int, now_ms: int) -> int | None:
        """Return the offset of the last marker whose events are to be removed now, if there is one."""
        index, remote = log.stream_index, log.remote
        if remote is not None:
            remote.cleaned_offset = first_dirty
        marker = -1 if index is None else min(index.last_marker, log.end_offset - 1)
        if marker < first_dirty:
            return None
        latest = self._latest.get(log)
        if latest is not None and latest.marker >= first_dirty:
            return min(latest.marker, marker)  # later markers must not keep this removal from finishing
        is_awaited = remote is not None and remote.manifest is not None and first_dirty < remote.manifest.tiered_at
        pause_ms = 0 if is_awaited else min(log.config.max_compaction_lag_ms, log.config.segment_ms)
        if latest is not None and now_ms - latest.due_ms < pause_ms:
            return None
        self._latest[log] = _Removal(now_ms, marker)
        return marker

    def forget_deleted_logs(self) -> None:
        self._latest = {log: removal for log, removal in self._latest.items() if not log.deleted}


def prepare_removal(log: PartitionLog, first_dirty: int, marker: int) -> DirtyRange | None:
    """Close the marker's segment and store its index entries. Returns the range to clean once both are done."""
    if log.written_at[0].base_offset <= marker:
        log.roll_soon()
        return None
    upto = next(segment.base_offset for segment in log.segments if segment.base_offset > marker)
    if log.synced_offset < upto:
        log.writer.request_sync(log)  # a restart may have cancelled the sync after the roll
    if log.stream_index is None or not log.stream_index.committed_runs(upto):
        return None
    return DirtyRange(first_dirty, upto, 0, 0, overdue=True)


def removal_job(log: PartitionLog, job: CleanerJob) -> CleanerJob:
    """Turn the compaction job of a prepared log into one that removes only the events of deleted streams."""
    runs = [] if log.stream_index is None else log.stream_index.committed_runs(job.upto)
    if not runs:
        raise InvariantBroken(f"{log.directory} is cleaned without its stream index")
    # Merging with newer records would postpone retention.
    merged_bytes = min(job.segment_bytes, MERGED_BYTES_MAX) if log.config.retention_ms < 0 else 0
    return replace(
        job, index_runs=runs, topic_id=log.index_id.hex(), start_offset=log.start_offset, segment_bytes=merged_bytes
    )
