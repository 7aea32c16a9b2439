"""Holds a partition log's mutable state for writes, checkpoints and replication. This module does no I/O.

Any module may read the attributes of these classes. Change them only through their methods, and only on the event loop.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from moldau.core.base.options import LONG_MAX
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.log.write_path.pending_write import PendingWrite


@dataclass(slots=True)
class WriteState:
    """Tracks whether a log's buffered appends must wait, and how much was written since the log was opened."""

    in_flight: PendingWrite | None = None  # the write that is running on the write thread
    held: bool = False  # writes are paused until a disk sync or a checkpoint ends
    batches: int = 0
    size: int = 0
    _rolled: bool = False

    def begin(self, run: PendingWrite) -> None:
        """Mark a write as in flight. Later appends stay in the buffer until `end` is called."""
        self.in_flight = run

    def end(self) -> None:
        self.in_flight = None

    def hold(self) -> None:
        """Pause the log's writes for a disk sync or a checkpoint, until `release` is called."""
        self.held = True

    def release(self) -> None:
        """Let the log's writes continue after `hold`."""
        self.held = False

    def mark_rolled(self) -> None:
        self._rolled = True

    def count(self, size: int, batches: int) -> bool:
        """Count a completed write, and return whether a segment was rolled since the previous write."""
        self.size += size
        self.batches += batches
        rolled = self._rolled
        self._rolled = False
        return rolled


@dataclass(slots=True)
class CheckpointState:
    """Tracks a log's unwritten index entries and producer snapshots, and its existing snapshot files."""

    unindexed: dict[LogSegment, None] = field(default_factory=dict)  # segments with unwritten index entries
    # The next two fields are tuples, because empty lists would cost memory for each idle partition.
    captured: tuple[LogSegment, ...] = ()  # segments whose indexes a checkpoint is writing
    snapshots: tuple[tuple[int, bytes], ...] = ()  # unwritten snapshots, with their offsets
    # Maps the offset of each snapshot file to whether the file is known to be valid.
    snapshot_offsets: dict[int, bool] = field(default_factory=dict)
    blockers: int = 0  # the number of background jobs that keep checkpoints away from the log's files

    def block(self) -> None:
        """Keep checkpoints away from the log's files until `unblock` is called."""
        self.blockers += 1

    def unblock(self) -> None:
        self.blockers -= 1

    def add_segment(self, segment: LogSegment) -> None:
        """Record that `segment` has index entries for the next checkpoint to write."""
        self.unindexed[segment] = None

    def drop_segments(self, segments: Iterable[LogSegment]) -> None:
        for segment in segments:
            self.unindexed.pop(segment, None)

    def capture(self, offset: int) -> list[LogSegment]:
        """Return the segments whose indexes a checkpoint at `offset` must write.

        This empties `unindexed`, so the caller must call `complete` or `postpone` afterwards.
        """
        self.captured = tuple(segment for segment in self.unindexed if segment.base_offset < offset)
        self.unindexed.clear()
        return list(self.captured)

    def complete(self, snapshot_offsets: Collection[int]) -> None:
        """Record that a checkpoint has written its indexes, and the producer snapshots at `snapshot_offsets`."""
        self.captured = ()
        self.snapshot_offsets.update(dict.fromkeys(snapshot_offsets, True))
        self.snapshots = tuple(snapshot for snapshot in self.snapshots if snapshot[0] not in snapshot_offsets)

    def postpone(self, segments: Iterable[LogSegment]) -> None:
        """Abandon the running checkpoint of this log, and leave the indexes of `segments` to the next checkpoint."""
        self.unindexed.update(dict.fromkeys(segments))
        self.captured = ()

    def queue_snapshot(self, offset: int, content: bytes) -> None:
        self.snapshots += ((offset, content),)

    def roll_back(self, end_offset: int) -> None:
        """Drop the queued snapshots after `end_offset`, because a write failed."""
        self.snapshots = tuple(snapshot for snapshot in self.snapshots if snapshot[0] <= end_offset)

    def add_snapshot_file(self, offset: int, *, valid: bool) -> None:
        self.snapshot_offsets[offset] = valid

    def drop_snapshot_files(self, offsets: Iterable[int]) -> None:
        """Forget these snapshots. The caller deletes their files."""
        for offset in offsets:
            self.snapshot_offsets.pop(offset, None)

    def clear(self) -> None:
        """Reset the state before the log is reloaded. Earlier calls of `block` stay in effect."""
        self.unindexed = {}
        self.captured = ()
        self.snapshots = ()
        self.snapshot_offsets = {}


@dataclass(slots=True)
class ReplicaState:
    """The replication state of a log, which is kept when the replica changes between leader and follower."""

    replicated_offset: int = LONG_MAX  # the offset that all in-sync replicas have reached; LONG_MAX without followers
    under_replicated: bool = False  # an assigned replica is out of sync: compaction keeps tombstones and markers
    # Preserves the high watermark when the replica changes between leader and follower. At startup, the value comes
    # from the checkpoint.
    last_watermark: int = 0
    recovered_end: int = -1  # the end offset after crash recovery; later records may have been lost
    min_truncation_offset: int = LONG_MAX  # the lowest end offset since `reset_truncation`

    def mark_replicated(self, offset: int) -> None:
        self.replicated_offset = offset

    def set_under_replicated(self, under_replicated: bool) -> None:
        self.under_replicated = under_replicated

    def keep_watermark(self, high_watermark: int) -> None:
        """Remember the high watermark for the replica's next role as leader or follower."""
        self.last_watermark = high_watermark

    def mark_recovered(self, end_offset: int) -> None:
        self.recovered_end = end_offset

    def mark_truncated(self, end_offset: int) -> None:
        self.min_truncation_offset = min(self.min_truncation_offset, end_offset)

    def reset_truncation(self) -> None:
        self.min_truncation_offset = LONG_MAX
