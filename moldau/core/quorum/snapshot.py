"""Reads and writes metadata snapshots in Kafka's format, as `<end offset>-<epoch>.checkpoint` beside the log.

    control batch   SnapshotHeader; in a dynamic quorum also KRaftVersion and Voters
    data batches    the records that rebuild the state
    control batch   SnapshotFooter

Crash safety: a snapshot is written under a temporary name and renamed once it is durable, so a `.checkpoint` file is
always complete. Older snapshots and the log before the new snapshot are deleted only after the rename. Partial files
are removed at the next start.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from moldau.core.base.batching import batched
from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files, reading
from moldau.core.protocol.stored.raft import KRaftVersionRecord, SnapshotFooterRecord, SnapshotHeaderRecord
from moldau.core.quorum.entries import ControlType, LogEntry, control_batch, data_batch, read_entries
from moldau.core.quorum.recovery import Recovery
from moldau.core.quorum.voters import DYNAMIC_VOTERS, VoterSet, to_record

log = logging.getLogger("moldau.quorum")

# Records per batch: few enough that encoding one does not block the loop.
BATCH_RECORDS = 500

_NAME = re.compile(r"(\d{20})-(\d{10})\.checkpoint")
_LEFTOVER = re.compile(r"\d{20}-\d{10}\.checkpoint\.(tmp|part|deleted)")


class SnapshotId(NamedTuple):
    """Identifies a snapshot. It covers everything below `offset`, and `epoch` is the epoch of its last record."""

    offset: int
    epoch: int

    @property
    def file(self) -> str:
        return f"{self.offset:020d}-{self.epoch:010d}.checkpoint"


def encode(
    id: SnapshotId,
    voters: VoterSet,
    values: Iterable[bytes],
    timestamp_ms: int,
    now_ms: int,
    recovery: Recovery | None = None,
) -> Iterator[bytes]:
    """Yield the batches of a snapshot file. `timestamp_ms` is the time of the last log record that it covers."""
    first = SnapshotHeaderRecord(last_contained_log_timestamp=timestamp_ms)
    if recovery is not None:
        first.recovery_epoch, first.recovered_last_epoch, first.recovered_end_offset = recovery
    header: list[tuple[ControlType, object]] = [(ControlType.SNAPSHOT_HEADER, first)]
    if voters.kraft_version >= DYNAMIC_VOTERS:
        header.append((ControlType.KRAFT_VERSION, KRaftVersionRecord(kraft_version=voters.kraft_version)))
        header.append((ControlType.KRAFT_VOTERS, to_record(voters)))
    yield control_batch(header, 0, id.epoch, now_ms)
    offset = len(header)
    for chunk in batched(values, BATCH_RECORDS):
        yield data_batch(chunk, offset, id.epoch, now_ms)
        offset += len(chunk)
    yield control_batch([(ControlType.SNAPSHOT_FOOTER, SnapshotFooterRecord())], offset, id.epoch, now_ms)


def decode(content: bytes, name: str) -> Iterator[LogEntry]:
    """Yield the entries of a snapshot file. Raise CorruptData if it is damaged or lacks its header or footer."""
    last: LogEntry | None = None
    for entry in read_entries(content):
        if last is None and not entry.has(ControlType.SNAPSHOT_HEADER):
            raise CorruptData(f"snapshot {name} has no header")
        last = entry
        yield entry
    if last is None or not last.has(ControlType.SNAPSHOT_FOOTER):
        raise CorruptData(f"snapshot {name} has no footer")


class SnapshotStore:
    def __init__(self, files: Files, directory: str) -> None:
        self._files = files
        self._directory = directory

    def newest(self) -> SnapshotId | None:
        """Delete the partial files that a crash left, and return the newest snapshot or None."""
        for name in self._names():
            if _LEFTOVER.fullmatch(name):
                self._files.unlink(f"{self._directory}/{name}")
        return self.find()

    def find(self) -> SnapshotId | None:
        """Return the newest snapshot or None, without deleting anything."""
        return max(self.ids(), default=None)

    def ids(self) -> list[SnapshotId]:
        """Return the ids of all complete snapshots, oldest first."""
        return sorted(
            SnapshotId(int(match[1]), int(match[2])) for name in self._names() if (match := _NAME.fullmatch(name))
        )

    def read(self, id: SnapshotId) -> bytes:
        return self._files.read_file(f"{self._directory}/{id.file}")

    def read_piece(self, id: SnapshotId, position: int, size: int) -> tuple[bytes, int]:
        """Return up to `size` bytes of a snapshot from `position`, and the snapshot's total size. May raise OSError."""
        with reading(self._files, f"{self._directory}/{id.file}") as handle:
            return self._files.pread(handle, size, position), self._files.size(handle)

    def write(self, id: SnapshotId, content: bytes) -> None:
        """Write and sync a snapshot file. This blocks and may raise OSError."""
        self._files.write_file(f"{self._directory}/{id.file}", content)

    def forget_before(self, id: SnapshotId, still_read: Collection[SnapshotId] = ()) -> None:
        """Remove the snapshots older than `id`, except those that replicas are downloading."""
        for other in self.ids():
            if other < id and other not in still_read:
                try:
                    self._files.unlink(f"{self._directory}/{other.file}")
                except OSError as error:
                    log.warning("the old snapshot %s cannot be removed: %s", other.file, error)

    def _names(self) -> list[str]:
        return self._files.list(self._directory) if self._files.is_directory(self._directory) else []
