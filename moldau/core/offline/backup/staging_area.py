"""Hard-links the files of a running broker's backup snapshot, to keep them until they are copied.

The links are inside the log directory, so creating them is fast and the broker can continue. Their folder is named like
a deleted partition, so that Moldau and Apache Kafka remove leftovers at startup.

    <log dir>/moldau-backup-0.4e1c...-delete/orders-0/00000000000000000042.log
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from moldau.core.base.files import OsFiles, opened_directory
from moldau.core.log.file_names import (
    CLEANER_OFFSETS_FILE,
    DELETED_SUFFIX,
    EPOCHS_FILE,
    FIRST_COPY_FILE,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    META_FILE,
    PARTITION_FILE,
    REMOTE_START_FILE,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TRANSACTION_INDEX_SUFFIX,
    deleted_directory,
    parse_segment_file,
    parse_stream_run_file,
    segment_file,
)
from moldau.core.log.log_dirs.backup_snapshot import DirectorySnapshot, LogSnapshot
from moldau.core.log.segments.indexes import OffsetIndex, TimeIndex
from moldau.core.metadata.formatter import BOOTSTRAP_FILE, JOINED_FILE, METADATA_DIRECTORY
from moldau.core.quorum.quorum_state import FILE as VOTES_FILE

_NAME = "moldau-backup"
_OURS = re.compile(rf"{_NAME}-0\.[0-9a-f]{{32}}-delete")
_METADATA_SNAPSHOT = ".checkpoint"  # the suffix of metadata snapshot files
# For each index file suffix: the index class, and the position of the offset within an entry.
_INDEXES = {INDEX_SUFFIX: (OffsetIndex, 0), TIME_INDEX_SUFFIX: (TimeIndex, 1)}
_BESIDE_PARTITIONS = (META_FILE, BOOTSTRAP_FILE, JOINED_FILE, CLEANER_OFFSETS_FILE)
_BESIDE_SEGMENTS = (EPOCHS_FILE, PARTITION_FILE, VOTES_FILE, FIRST_COPY_FILE, REMOTE_START_FILE)


class BackupFile(NamedTuple):
    """One file of a backup.

    `name` is relative to the log directory. `size` is the number of bytes to copy, or None for the whole file.
    `settled` means that the file never changes again.
    """

    name: str
    path: str
    size: int | None = None
    settled: bool = False


class StagingArea:
    """A temporary folder of hard links that preserves a log directory's files for a backup.

    `pieces` lists the linked files.
    """

    def __init__(self, root: str) -> None:
        """Create and lock a temporary folder for hard links to the files that are being backed up."""
        self.root = root
        self.pieces: list[BackupFile] = []
        self._files = OsFiles()
        remove_stale_staging(root)
        self.path = f"{root}/{deleted_directory(_NAME, 0, os.urandom(16))}"
        self._make_folder(self.path)
        self._lock = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        fcntl.flock(self._lock, fcntl.LOCK_EX)  # marks the folder as in use

    def close(self) -> None:
        """Remove the links."""
        shutil.rmtree(self.path, ignore_errors=True)
        os.close(self._lock)

    def take_metadata_snapshots(self) -> None:
        """Hard-link the KRaft snapshot files.

        Call this before the broker determines the backup's end offsets. Afterwards, the broker could delete a KRaft
        snapshot that the backup needs.
        """
        source = f"{self.root}/{METADATA_DIRECTORY}"
        for name in os.listdir(source) if os.path.isdir(source) else ():
            if name.endswith(_METADATA_SNAPSHOT):
                self._take(METADATA_DIRECTORY, name)

    def take(self, cut: DirectorySnapshot) -> list[str]:
        """Hard-link the files that a backup snapshot lists for one log directory.

        Return the paths of non-empty segments and partitions that were missing.
        """
        missing: list[str] = []
        for name in _BESIDE_PARTITIONS:
            self._take("", name)
        for partition in cut.partitions:
            if os.path.isdir(f"{self.root}/{partition.name}"):
                missing += self._take_partition(partition)
            elif any(segment.size for segment in partition.segments):
                missing.append(f"{self.root}/{partition.name}")
        return missing

    def _take_partition(self, partition: LogSnapshot) -> Iterator[str]:
        """Link a partition's segments, indexes and other files, and yield the paths of missing segments."""
        for segment in partition.segments:
            name = segment_file(segment.base_offset, LOG_SUFFIX)
            is_linked = self._take(partition.name, name, segment.suffix, segment.size, settled=segment.settled)
            if not is_linked and segment.size:
                yield f"{self.root}/{partition.name}/{name}"
            for suffix in (INDEX_SUFFIX, TIME_INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX):
                name = segment_file(segment.base_offset, suffix)
                if self._take(partition.name, name, segment.suffix) and segment is partition.segments[-1]:
                    self._shorten(suffix, segment.base_offset, partition.end_offset)
        for name in _BESIDE_SEGMENTS:
            self._take(partition.name, name)
        with suppress(FileNotFoundError):
            for name in os.listdir(f"{self.root}/{partition.name}"):
                parsed = parse_segment_file(name)
                if parsed is not None and parsed[1] == SNAPSHOT_SUFFIX and parsed[0] <= partition.end_offset:
                    self._take(partition.name, name)
                elif (run := parse_stream_run_file(name)) is not None and run[1] <= partition.end_offset:
                    # A merge may have just deleted this stream index file. That is harmless, because the broker
                    # rebuilds missing index files at startup.
                    self._take(partition.name, name)
        if partition.name == METADATA_DIRECTORY:
            self.take_metadata_snapshots()
            self.pieces = [piece for piece in self.pieces if not _is_after(piece, partition.end_offset)]

    def _shorten(self, suffix: str, base: int, end: int) -> None:
        """Limit the backup of the most recently linked index to its entries below the offset `end`."""
        if suffix not in _INDEXES:
            return  # keep a transaction index whole; recovery drops its newer entries
        kind, field = _INDEXES[suffix]
        folder, file_name = os.path.split(self.pieces[-1].path)
        index = kind(self._files, folder, file_name, base)
        if index.load():
            size = index.count_while(end, field) * index.layout.size
            self.pieces[-1] = self.pieces[-1]._replace(size=size)

    def _make_folder(self, path: str) -> None:
        """Create a folder owned by the broker's user, even as root, so that the broker can remove it."""
        if os.path.isdir(path):
            return
        os.mkdir(path, 0o700)
        if os.geteuid() == 0:
            owner = os.stat(self.root)
            os.chown(path, owner.st_uid, owner.st_gid)

    def _take(
        self, directory: str, name: str, suffix: str = "", size: int | None = None, *, settled: bool = False
    ) -> bool:
        """Hard-link one file into the staging area, and return whether it exists.

        The file is found even if the broker has changed its suffix since the snapshot.
        """
        place = f"{directory}/{name}" if directory else name
        target = f"{self.path}/{place}"
        self._make_folder(os.path.dirname(target))
        for end in dict.fromkeys((suffix, "", DELETED_SUFFIX)):
            try:
                os.link(f"{self.root}/{place}{end}", target)
            except FileNotFoundError:
                continue
            except FileExistsError:
                return True  # a metadata snapshot that is already linked
            self.pieces.append(BackupFile(place, target, size, settled))
            return True
        return False


def _is_after(piece: BackupFile, end: int) -> bool:
    """Return whether `piece` is a metadata snapshot that ends after the offset `end`."""
    directory, _, name = piece.name.rpartition("/")
    return directory == METADATA_DIRECTORY and name.endswith(_METADATA_SNAPSHOT) and int(name.partition("-")[0]) > end


def remove_stale_staging(root: str) -> None:
    """Delete the staging folders of backups that are no longer running."""
    for name in os.listdir(root):
        if _OURS.fullmatch(name):
            # A folder that is still locked belongs to a running backup, and is skipped.
            with opened_directory(f"{root}/{name}") as handle, suppress(BlockingIOError):
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(f"{root}/{name}", ignore_errors=True)
