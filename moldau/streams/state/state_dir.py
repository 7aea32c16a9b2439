"""A program's directory under `state.dir`: file names and cleanup.

Other files in it are never touched. Does not import polars, so that a reset works without it.
"""

from __future__ import annotations

import os
from contextlib import suppress

from moldau.core.base.files import Files

MAX_SNAPSHOT_AGE_MS = 24 * 3_600_000  # no snapshot is used for longer
_TEMPORARY_MS = 3_600_000  # a temporary file this old was left by a killed process

_SUFFIX = ".snapshot"
TEMPORARY = ".tmp"
PROCESS = ".process"  # a running process's identity file


def path_of(directory: str, topic: str, partition: int) -> str:
    """The snapshot path of a changelog partition."""
    return os.path.join(directory, f"{topic}-{partition}{_SUFFIX}")


def make(directory: str) -> None:
    """Create it accessible to its owner only: state may be confidential."""
    os.makedirs(directory, 0o700, exist_ok=True)


def clean(directory: str, files: Files, now_ms: int) -> None:
    """Remove the stale files of reassigned partitions and of killed processes."""
    for name in files.list(directory):
        path = os.path.join(directory, name)
        kept_ms = _TEMPORARY_MS if name.endswith(TEMPORARY) else MAX_SNAPSHOT_AGE_MS
        with suppress(FileNotFoundError):  # other processes of the program clean too
            if _is_ours(name) and now_ms - files.modified_ms(path) > kept_ms:
                files.unlink(path)


def remove(directory: str, files: Files) -> bool:
    """Remove all snapshots of a program; whether there were any."""
    if not files.is_directory(directory):
        return False
    ours = [name for name in files.list(directory) if _is_ours(name)]
    for name in [*ours, *(name for name in files.list(directory) if name.endswith(PROCESS))]:
        files.unlink(os.path.join(directory, name))
    if not files.list(directory):
        files.remove_directory(directory)
    return bool(ours)


def _is_ours(name: str) -> bool:
    return name.endswith((_SUFFIX, TEMPORARY)) and _SUFFIX in name
