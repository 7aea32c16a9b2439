"""Decides when to take snapshots of local state, and which snapshots a restart may use.

The processing loop only copies a few references, and a thread writes the files. State that has spilled to disk is saved
by hard-linking its files. A failed or unusable snapshot is logged. It only slows down the next restart, because the
changelog has all state.
"""

from __future__ import annotations

import logging
import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from threading import Thread
from typing import NamedTuple, Protocol

import polars as pl
from msgspec import structs

from moldau.client.consumer.fingerprints import RecordIdentity
from moldau.client.consumer.position_check import NO_EPOCH, LogFacts, ReaderPosition, compare_position
from moldau.core.base.errors import MoldauError
from moldau.core.base.files import Files, OsFiles
from moldau.streams.errors import SpillCorrupt
from moldau.streams.state.changelog import Replica
from moldau.streams.state.snapshot_file import (
    CorruptStateSnapshot,
    LoadedSnapshot,
    PendingSnapshot,
    SnapshotFileHeader,
    load,
    save,
    verify,
)
from moldau.streams.state.state_dir import (
    MAX_SNAPSHOT_AGE_MS,
    clean,
    make,
    new_snapshot_directory,
    path_of,
    remove_snapshot_directories,
)

logger = logging.getLogger("moldau.streams")

# Unchanged state is saved again after this time, because a snapshot expires; see `_too_old`.
_REFRESH_MS = 3_600_000
# After writing snapshots, wait at least this many times as long as the writing took.
_MIN_PAUSE_FACTOR = 10
_LAST_WRITE_S = 10.0

Partition = tuple[str, int]
# Reads the epochs and fingerprints of the records at the given offsets. Removed records are omitted.
FingerprintReader = Callable[[Mapping[Partition, int]], Mapping[Partition, RecordIdentity]]


class Stateful(Protocol):
    """The state of a table, a join or an operator in one partition."""

    @property
    def offset(self) -> int:
        """A changelog offset. The state includes at least the records before it."""

    def snapshot(self) -> PendingSnapshot:
        """Return a snapshot of the state as of the last commit."""

    def as_replica(self) -> Replica | None:
        """Return the state for use as a standby, or None if it is not all committed. The task must be closed next."""


class ChangelogExtent(NamedTuple):
    """The topic id, log start offset and log end offset of a changelog partition."""

    topic_id: bytes
    first: int
    end: int
    # Asks the leader where a leader epoch ends. The result is as in `LogFacts.epoch_end`.
    epoch_end: Callable[[int], tuple[int, int] | None] = lambda _: None


class StateSnapshotManager:
    """Takes periodic snapshots of state, and finds usable ones at a restart. It is not thread-safe.

    With an `interval_ms` of 0, snapshots are neither taken nor used. The function `fingerprints` reads the checksums of
    changelog records. It is called on the thread that writes the snapshots.
    """

    def __init__(
        self,
        directory: str,
        interval_ms: int,
        files: Files | None = None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        *,
        fingerprints: FingerprintReader,
    ) -> None:
        self._fingerprints = fingerprints
        self._directory = directory
        self._interval_ms = interval_ms
        self._files = files or OsFiles()
        self._make_directory = make if files is None else files.make_directory
        self._now_ms = now_ms
        self._due_ms = now_ms() + interval_ms
        self.topic_ids: dict[Partition, bytes] = {}  # of the changelogs for which `find` was called
        self._saved: dict[Partition, tuple[int, int]] = {}  # the offset and time of each partition's last snapshot
        self._writing: Thread | None = None
        self.tombstones_ms: Callable[[str], int] = lambda _: MAX_SNAPSHOT_AGE_MS  # a topic's delete.retention.ms

    def find(
        self, place: Partition, extent: ChangelogExtent, shape: str, fingerprints: FingerprintReader
    ) -> LoadedSnapshot | None:
        """Return the snapshot of a changelog partition, or None if it is missing or unusable.

        `shape` is the state schema that the program needs. An error from reading the changelog's fingerprints is not
        caught.
        """
        self.topic_ids[place] = extent.topic_id
        self._saved.pop(place, None)
        path = path_of(self._directory, *place)
        if not self._interval_ms or not self._files.exists(path):
            return None
        try:
            header, _ = load(self._files, path)
            reason = _why_unusable(header, place, extent, shape) or self._too_old(header)
            spilled = header.spilled and os.path.join(self._directory, header.spilled)
            if spilled and not self._files.is_directory(spilled):
                reason = reason or f"{spilled} is missing"
            reason = reason or _why_unconfirmed(header, extent, fingerprints)
            if not reason:
                verify(self._files, path)
                self._saved[place] = header.offset, header.taken_ms
                return LoadedSnapshot(header.offset, header.times, _SavedFrames(self._files, path, header), spilled)
        except CorruptStateSnapshot as damage:
            reason = f"it is corrupt: {damage}"
        except OSError as error:
            reason = str(error)
        logger.warning("%s is not used, the whole changelog is read instead: %s", path, reason)
        return None

    def take(self, states: Callable[[], Mapping[Partition, Stateful]], *, last: bool = False) -> None:
        """Start saving the changed states if a snapshot is due. Call this directly after a commit.

        With `last`, save at once and wait a limited time for the writing to finish.
        """
        now_ms = self._now_ms()
        if not self._interval_ms or (now_ms < self._due_ms and not last):
            return
        if self._writing is not None:
            if last:
                self._writing.join(_LAST_WRITE_S)
            if self._writing.is_alive():
                return
        wanted: list[tuple[SnapshotFileHeader, PendingSnapshot]] = []
        for place, state in states().items():
            offset, saved_ms = self._saved.get(place, (-1, 0))
            if place in self.topic_ids and (state.offset != offset or now_ms - saved_ms > _REFRESH_MS):
                taken = state.snapshot()
                if (spilled := self._link(place, taken)) is not None:
                    header = SnapshotFileHeader(
                        *place, self.topic_ids[place], taken.offset, taken.shape, taken.times, now_ms, spilled
                    )
                    wanted.append((header, taken))
        self._due_ms = now_ms + self._interval_ms
        self._writing = Thread(target=self._write, args=(wanted, now_ms), name="snapshots", daemon=True)
        self._writing.start()
        if last:
            self._writing.join(_LAST_WRITE_S)

    def _link(self, place: Partition, taken: PendingSnapshot) -> str | None:
        """Hard-link a snapshot's spilled state into a new directory, before that state changes.

        Return the directory's name, an empty string if nothing has spilled, or None on failure.
        """
        if taken.disk is None:
            return ""
        path = new_snapshot_directory(self._directory, *place)
        try:
            taken.disk.link(path)
        except OSError as error:
            logger.warning("cannot write snapshots to %s: %s", self._directory, error)
            return None
        return os.path.basename(path)

    def _write(self, wanted: list[tuple[SnapshotFileHeader, PendingSnapshot]], now_ms: int) -> None:
        """Write snapshot files and delete outdated ones, in the background thread. Failures are only logged."""
        try:
            self._make_directory(self._directory)
            last_records = self._fingerprints(
                {(header.topic, header.partition): header.offset - 1 for header, _ in wanted if header.offset}
            )
            while wanted:
                header, snapshot = wanted[-1]
                if last := last_records.get((header.topic, header.partition)):
                    header = structs.replace(header, last_record=last.fingerprint, epoch=last.epoch)
                path = path_of(self._directory, header.topic, header.partition)
                save(self._files, path, header, snapshot.frames())
                self._saved[header.topic, header.partition] = snapshot.offset, now_ms
                remove_snapshot_directories(self._directory, of=path, keep=header.spilled)
                wanted.pop()  # Release the snapshot's rows now, because the store itself may no longer hold them.
            clean(self._directory, self._files, now_ms)
        except (OSError, MoldauError, SpillCorrupt) as error:
            logger.warning("cannot write snapshots to %s: %s", self._directory, error)
            for header, _ in wanted:
                if header.spilled:  # Delete the hard links, so that they do not hold on to disk space.
                    shutil.rmtree(os.path.join(self._directory, header.spilled), ignore_errors=True)
        self._due_ms = max(self._due_ms, now_ms + _MIN_PAUSE_FACTOR * (self._now_ms() - now_ms))

    def _too_old(self, header: SnapshotFileHeader) -> str:
        """Return why a snapshot is too old to use, or an empty string if it is not.

        Compaction eventually removes tombstones from the changelog. If a snapshot is older than those tombstones, a
        restore from it would miss the deletions, and bring the deleted keys back.
        """
        age_ms = self._now_ms() - header.taken_ms
        kept_ms = self.tombstones_ms(header.topic)
        if 2 * abs(age_ms) > kept_ms:  # Allow only half the retention time, in case the brokers' clocks differ.
            return f"it is {age_ms // 1000} s old, and delete.retention.ms of {header.topic} is {kept_ms}"
        return ""


@dataclass(eq=False)
class _SavedFrames:
    """Reads a verified snapshot a block at a time."""

    files: Files
    path: str
    header: SnapshotFileHeader

    def __iter__(self) -> Iterator[pl.DataFrame]:
        """Yield the snapshot's frames. Raise SpillCorrupt if the file was replaced or cannot be read.

        An unreadable file is deleted. The next restore looks for a snapshot again.
        """
        try:
            header, frames = load(self.files, self.path)
            if header != self.header:
                raise SpillCorrupt(f"{self.path} was replaced while it was restored")
            yield from frames
        except (CorruptStateSnapshot, OSError, pl.exceptions.PolarsError) as error:
            with suppress(OSError):
                self.files.unlink(self.path)
            raise SpillCorrupt(f"{self.path} cannot be read: {error}") from error


def _why_unconfirmed(header: SnapshotFileHeader, extent: ChangelogExtent, fingerprints: FingerprintReader) -> str:
    """Return why a snapshot may not match the changelog's records, or an empty string if it can be used.

    A changelog that was restored from a backup keeps its topic id, but may get different records at the same offsets.
    """
    place = (header.topic, header.partition)
    offset = header.offset - 1
    record = fingerprints({place: offset}).get(place) if header.last_record else None
    epoch_end = None if record or header.epoch == NO_EPOCH else extent.epoch_end(header.epoch)
    position = ReaderPosition(header.offset, epoch=header.epoch, fingerprint=header.last_record)
    check = compare_position(position, LogFacts(extent.end, epoch_end=epoch_end, record=record))
    if not check.is_same:
        return f"the changelog has another record at offset {offset}, perhaps after a restore from a backup"
    if record:
        return ""
    # The snapshot's last record could not be compared. A restore from a backup may have aborted that record's
    # transaction, and leader epochs would not show this. If the changelog still starts at offset 0, it has the whole
    # state, so reject the snapshot. Otherwise use the snapshot, because it may hold rows that retention has deleted
    # from the changelog.
    reason = f"its last record, at offset {offset}, cannot be verified against the changelog"
    if extent.first and not check.is_confirmed:
        logger.warning("the snapshot of %s-%d is used although %s. Delete it if you restored a backup", *place, reason)
    if not header.last_record:
        reason = "it lacks the fingerprint of its last record, which is normal after an upgrade"
    return reason if header.offset and not extent.first else ""


def _why_unusable(header: SnapshotFileHeader, place: Partition, extent: ChangelogExtent, shape: str) -> str:
    """Return why a snapshot does not fit the changelog or the program, or an empty string if it does."""
    if (header.topic, header.partition) != place:
        return f"it belongs to {header.topic}-{header.partition}"
    if header.topic_id != extent.topic_id:
        return f"topic {header.topic} was recreated"
    if header.shape != shape:
        return f"it holds {header.shape}, and the program needs {shape}"
    if header.offset > extent.end:
        return f"it is ahead of the changelog: it is at offset {header.offset}, and the changelog ends at {extent.end}"
    if header.offset < extent.first:
        return f"the changelog starts at offset {extent.first}, after the snapshot's offset {header.offset}"
    return ""
