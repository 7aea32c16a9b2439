"""Stores the committed offset of a replica's metadata log, so that the offset survives a restart.

In Raft, a follower truncates any records that the leader lacks. This assumes that a majority of the voters never loses
committed records. But if most voters lose their disks, they start a new log that reuses the old epochs and offsets. A
follower with the old log would then truncate committed records. So a follower checks that each new leader has the
follower's last committed batch, and never truncates below that batch.

The file `committed-offset` beside the log holds "OFFSET EPOCH": the committed end offset and the epoch of the last
committed batch. The file is replaced atomically, at most once a second, so its offset is only a lower bound. The file
is ignored if it is missing or unreadable, or does not match the log.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import NamedTuple, Protocol

from moldau.core.log.partition_log import PartitionLog
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.stored.raft import LeaderChangeMessage
from moldau.core.quorum.entries import read_entries
from moldau.core.quorum.environment import QuorumEnvironment
from moldau.core.quorum.raft import LogEnd, Raft
from moldau.core.quorum.snapshot import SnapshotId

log = logging.getLogger("moldau.quorum")

FILE = "committed-offset"
WRITE_INTERVAL_MS = 1000


class CommittedBatch(NamedTuple):
    """A committed batch that every legitimate leader has. `before` is where the log ended before this batch."""

    before: LogEnd
    batch: bytes


class _Owner(Protocol):
    """The replica, which may replace its `log` and `raft` at any time."""

    host: QuorumEnvironment
    log: PartitionLog
    raft: Raft
    oldest: SnapshotId | None
    retired: bool


class CommittedOffsetFile:
    """The highest offset below which this replica's log is known to be committed."""

    def __init__(self, owner: _Owner, directory: str) -> None:
        self._owner = owner
        self._path = f"{directory}/{FILE}"
        self._loaded = 0  # the committed offset that the file and the log showed at startup
        self._epoch_opened = 0
        self._written = 0
        self._writing = False

    @property
    def offset(self) -> int:
        return max(self._loaded, self._owner.raft.high_watermark)

    def scan(self, batch: bytes) -> None:
        """Infer the committed offset from a stored batch. Call this for each batch, in log order.

        In a quorum of several voters, each leader first writes a LeaderChange batch, and appends data only after that
        batch is committed. So a data batch proves that the LeaderChange batch of its epoch was committed. This gives a
        lower bound even if the committed offset was not saved, as in a backup.
        """
        view = RecordBatch(batch)
        if not view.is_control:
            self._loaded = max(self._loaded, self._epoch_opened)
            return
        for entry in read_entries(batch):
            for _, record in entry.control:
                if isinstance(record, LeaderChangeMessage):
                    self._epoch_opened = view.next_offset if len(record.voters) > 1 else 0

    def load(self) -> None:
        """Read the committed offset from its file, ignoring a file that is unreadable or does not match the log."""
        metadata_log = self._owner.log
        try:
            offset, epoch = map(int, self._owner.host.files.read_file(self._path).split())
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:
            log.warning("%s is ignored: %s", self._path, error)
            return
        is_in_log = metadata_log.start_offset < offset <= metadata_log.end_offset
        if is_in_log and metadata_log.leader_epochs.epoch_at(offset - 1) == epoch:
            self._loaded = max(self._loaded, offset)
            self._written = offset

    def advanced(self) -> None:
        """Save the new high watermark in the background. A sole voter skips this, because it never follows a leader."""
        owner = self._owner
        offset = min(owner.raft.high_watermark, owner.log.synced_offset)
        if self._writing or owner.retired or owner.raft.alone:
            return
        if offset <= max(self._written, owner.log.start_offset):
            return
        self._writing = True
        content = f"{offset} {owner.log.leader_epochs.epoch_at(offset - 1)}\n".encode()
        write = partial(owner.host.files.write_file, self._path, content)
        owner.host.worker.submit(write, partial(self._done, offset))

    def _done(self, offset: int, _result: None, error: BaseException | None) -> None:
        """Record that the file was written, and schedule the next write after a pause."""
        if error is not None:
            log.warning("%s cannot be written: %s", self._path, error)
        # Set this even after a failure, so that the write is retried only when the offset advances.
        self._written = offset
        self._owner.host.after(WRITE_INTERVAL_MS, self._write_again)

    def _write_again(self) -> None:
        """End the pause between two writes, and save the high watermark if it has advanced."""
        self._writing = False
        self.advanced()

    def anchor(self) -> CommittedBatch | None:
        """Return the last committed batch, for comparison with a new leader's log, or None if it is unavailable.

        Raise CorruptData or OSError if the log cannot be read.
        """
        owner = self._owner
        local = owner.log
        offset = self.offset
        if not local.start_offset < offset <= local.end_offset:
            return None
        batch = next(iter(local.batches(offset - 1, offset)), None)
        if batch is None:
            return None
        base = RecordBatch(batch).base_offset
        epoch_before = local.leader_epochs.epoch_at(base - 1)  # unknown for batches that a snapshot has replaced
        if base > local.start_offset and epoch_before >= 0:
            return CommittedBatch(LogEnd(epoch_before, base), bytes(batch))
        if base == 0:
            return CommittedBatch(LogEnd(0, 0), bytes(batch))
        oldest = owner.oldest
        return CommittedBatch(LogEnd(oldest.epoch, base), bytes(batch)) if oldest and oldest.offset == base else None
