"""Decides when a metadata snapshot is due, and writes it without blocking the loop."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator

from moldau.core.base.options import KIB
from moldau.core.quorum import snapshot
from moldau.core.quorum.environment import QuorumEnvironment
from moldau.core.quorum.recovery import Recovery
from moldau.core.quorum.snapshot import SnapshotId, SnapshotStore
from moldau.core.quorum.voters import VoterSet

log = logging.getLogger("moldau.quorum")

# A snapshot is taken at startup if the replayed log is large. The log must exceed this size, and also twice the size of
# the newest snapshot. Every start appends a record per partition, so without snapshots each start would be slower than
# the last.
REPLAY_BYTES = 256 * KIB


class SnapshotGenerator:
    """Writes metadata snapshots, and calls `on_taken` once a snapshot is on disk.

    `appended_bytes` counts the bytes that the log has gained since the last snapshot.
    """

    def __init__(
        self, store: SnapshotStore, host: QuorumEnvironment, due_bytes: int, on_taken: Callable[[SnapshotId], None]
    ) -> None:
        self.appended_bytes = 0
        self._store = store
        self._host = host
        self._due_bytes = due_bytes
        self._on_taken = on_taken
        self.requested = False
        self.recovery: Recovery | None = None  # the latest quorum recovery, repeated in each snapshot's header
        self._running = False

    def replayed(self, snapshot_size: int) -> None:
        """Request a snapshot if the log replayed at startup was large compared with the last snapshot."""
        self.requested |= self.appended_bytes > max(REPLAY_BYTES, 2 * snapshot_size)

    @property
    def due(self) -> bool:
        """Whether a snapshot is due, and none is being written."""
        return (self.requested or self.appended_bytes >= self._due_bytes) and not self._running

    def take(self, id: SnapshotId, voters: VoterSet, values: Iterator[bytes], timestamp_ms: int) -> None:
        """Write a snapshot, one batch per loop iteration.

        A failure is only logged. The next attempt happens when a snapshot is due again.
        """
        self._running = True
        self.requested = False
        self.appended_bytes = 0
        # Use the last record's timestamp, so that loading the snapshot gives the same image as replaying the log.
        self._encode_next_batch(id, snapshot.encode(id, voters, values, timestamp_ms, timestamp_ms, self.recovery), [])

    def _encode_next_batch(self, id: SnapshotId, batches: Iterator[bytes], done: list[bytes]) -> None:
        """Encode one batch of the snapshot per loop iteration, and write the file after the last batch."""
        batch = next(batches, None)
        if batch is not None:
            done.append(batch)
            self._host.defer(lambda: self._encode_next_batch(id, batches, done))
            return
        content = b"".join(done)
        self._host.worker.submit(lambda: self._store.write(id, content), lambda _none, error: self._written(id, error))

    def _written(self, id: SnapshotId, error: BaseException | None) -> None:
        """Report that the snapshot is on disk, or log why it could not be written."""
        self._running = False
        if error is None:
            self._on_taken(id)
        else:
            log.error("snapshot %s could not be written: %s; the log is kept until the next snapshot", id.file, error)
