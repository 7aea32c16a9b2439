"""Names and cleans up the files in a program's directory under `state.dir`.

    TOPIC-N.snapshot               the snapshot of a changelog partition
    TOPIC-N.snapshot.ID.spilled    the directory with its spilled part
    moldau-ID.spill                the directory into which a running process spills; locked by that process

Other files in the directory are never touched. This module does not import polars, so that a reset works without it.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
import uuid
from contextlib import suppress

from moldau.core.base.files import Files, opened_directory

MAX_SNAPSHOT_AGE_MS = 24 * 3_600_000  # Older snapshots are never used.
_TEMPORARY_MS = 3_600_000  # a temporary file this old was left by a killed process

_SUFFIX = ".snapshot"
_SPILLED = ".spilled"
_SPILL_PREFIX = "moldau-"
_SPILL = ".spill"
TEMPORARY = ".tmp"
PROCESS = ".process"  # a process's identity file


def path_of(directory: str, topic: str, partition: int) -> str:
    """Return the snapshot path of a changelog partition."""
    return os.path.join(directory, f"{topic}-{partition}{_SUFFIX}")


def make(directory: str) -> None:
    """Create a directory that only its owner can access, because state may be confidential."""
    os.makedirs(directory, 0o700, exist_ok=True)


def new_snapshot_directory(directory: str, topic: str, partition: int) -> str:
    return f"{path_of(directory, topic, partition)}.{uuid.uuid4().hex}{_SPILLED}"


def remove_snapshot_directories(directory: str, *, of: str = "", keep: str = "") -> bool:
    """Remove the directories that hold the spilled state of snapshots. Return whether there were any.

    If `of` is given, only the directories of the snapshot at that path are removed. The directory named `keep` is never
    removed.
    """
    start = f"{os.path.basename(of)}." if of else ""
    names = [name for name in _names(directory) if _is_spilled(name) and name.startswith(start) and name != keep]
    for name in names:
        shutil.rmtree(os.path.join(directory, name), ignore_errors=True)
    return bool(names)


def claim_spill_directory(directory: str) -> tuple[str, int]:
    """Create and lock a spill directory. Return its path and the file descriptor that holds the lock.

    Raise OSError if that fails.
    """
    make(directory)
    path = tempfile.mkdtemp(prefix=_SPILL_PREFIX, dir=directory)
    lock = os.open(path, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    os.rename(path, path + _SPILL)  # Rename only after locking, or another process could delete it as abandoned.
    return path + _SPILL, lock


def remove_abandoned_spills(directory: str) -> bool:
    """Remove the spill directories that no running process has locked. Return whether there were any."""
    has_removed = False
    for name in _names(directory):
        if name.startswith(_SPILL_PREFIX) and name.endswith(_SPILL):
            path = os.path.join(directory, name)
            # Skip a directory that is locked, or that another process has just removed.
            with suppress(OSError), opened_directory(path) as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(path)
                has_removed = True
    return has_removed


def clean(directory: str, files: Files, now_ms: int) -> None:
    """Remove the stale files of reassigned partitions and of killed processes."""
    for name in files.list(directory):
        path = os.path.join(directory, name)
        kept_ms = _TEMPORARY_MS if name.endswith(TEMPORARY) else MAX_SNAPSHOT_AGE_MS
        with suppress(FileNotFoundError):  # Another process may have removed the file already.
            if _is_spilled(name) and now_ms - files.modified_ms(path) > MAX_SNAPSHOT_AGE_MS:
                shutil.rmtree(path, ignore_errors=True)
            elif _is_ours(name) and now_ms - files.modified_ms(path) > kept_ms:
                files.unlink(path)
    remove_abandoned_spills(directory)


def remove(directory: str, files: Files) -> bool:
    """Remove a program's snapshots and abandoned spills, and return whether there were any.

    Its process identity files are removed too, and then the directory if it is empty.
    """
    if not files.is_directory(directory):
        return False
    has_spilled = remove_snapshot_directories(directory) | remove_abandoned_spills(directory)
    ours = [name for name in files.list(directory) if _is_ours(name)]
    for name in [*ours, *(name for name in files.list(directory) if name.endswith(PROCESS))]:
        files.unlink(os.path.join(directory, name))
    if not files.list(directory):
        files.remove_directory(directory)
    return bool(ours) or has_spilled


def _names(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:
        return []


def _is_spilled(name: str) -> bool:
    """Return whether a name belongs to a snapshot's directory of spilled state."""
    # RocksDB adds the temporary suffix while it creates the directory.
    return _SUFFIX in name and name.removesuffix(TEMPORARY).endswith(_SPILLED)


def _is_ours(name: str) -> bool:
    """Return whether a name belongs to a snapshot file, complete or temporary."""
    return name.endswith((_SUFFIX, TEMPORARY)) and _SUFFIX in name and not _is_spilled(name)
