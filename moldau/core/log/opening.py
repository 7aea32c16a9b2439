"""What a log directory says of itself when it is opened: its identity, its checkpoints, its partitions; and its lock.

Lives here: locking and reading. What follows from it is `directory.py`'s.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence, Set
from typing import NamedTuple

from moldau.core.base.errors import CorruptData, StorageError
from moldau.core.base.files import Files
from moldau.core.log import names
from moldau.core.log.checkpoints import MetaProperties, decode_meta_properties, decode_offsets, encode_offsets
from moldau.core.log.fencing import disk_is_lost

logger = logging.getLogger(__name__)

Key = tuple[str, int]


class DirectoryInUse(StorageError):
    """Another process has the directory."""


def take_lock(files: Files, root: str) -> int:
    """Lock the directory against every other process; the lock's handle. Raises DirectoryInUse, OSError."""
    try:
        return files.lock(f"{root}/{names.LOCK_FILE}")
    except BlockingIOError as error:
        raise DirectoryInUse(
            f"The data directory {root} is in use by another process. Stop that one first, or choose another directory."
        ) from error


def read_meta(files: Files, root: str) -> MetaProperties | None:
    """Whose directory it is; None for a new one. Raises StorageError, OSError."""
    path = f"{root}/{names.META_FILE}"
    if not files.exists(path):
        return None
    try:
        return decode_meta_properties(files.read_file(path))
    except CorruptData as error:
        raise StorageError(f"{path} is not usable: {error}") from error


def read_offsets(files: Files, root: str, name: str) -> dict[Key, int]:
    """An offset checkpoint; nothing when it cannot be used. Raises OSError."""
    path = f"{root}/{name}"
    if not files.exists(path):
        return {}
    content = files.read_file(path)
    if not content:
        return {}  # Kafka makes the file before it has anything to say
    try:
        return decode_offsets(content)
    except CorruptData as error:
        logger.warning("%s is not used: %s", path, error)
        return {}


def forget_others(
    files: Files, root: str, name: str, known: Set[Key], offsets: dict[Key, int] | None = None
) -> dict[Key, int]:
    """An offset checkpoint without partitions that are not here: it must not speak for the next ones of their names.

    `offsets`: its content, if it was read already. Raises OSError, except on a full disk: then the file stays as it is.
    """
    if offsets is None:
        offsets = read_offsets(files, root, name)
    kept = {key: offset for key, offset in offsets.items() if key in known}
    if any(offset for key, offset in offsets.items() if key not in known):
        try:
            files.write_file(f"{root}/{name}", encode_offsets(kept))
        except OSError as error:
            if disk_is_lost(error):
                raise
            logger.warning("%s/%s still speaks of deleted partitions: %s", root, name, error)
    return kept


class FoundDirectories(NamedTuple):
    """What a log directory holds: `left` are paths that are still to go, `unfinished` partitions on their way here.

    `undecided`: partitions that may live here, or in a log directory that is not there.
    """

    keys: list[Key]
    left: list[str]
    unfinished: list[Key]
    undecided: list[Key]
    damaged: dict[tuple[bytes, int], str]  # paths of damaged copies, by topic id and partition


def partition_directories(files: Files, root: str, siblings: Sequence[str] = ()) -> FoundDirectories:
    """The partitions that have a directory, and what a crash left. Raises OSError.

    `siblings`: the broker's other log directories, where a partition may live that was about to leave this one.
    """
    found = FoundDirectories([], [], [], [], {})
    for name in files.list(root):
        path = f"{root}/{name}"
        if not files.is_directory(path):
            continue
        key, moving = names.parse_partition_directory(name), names.parse_moving_directory(name)
        if key is not None:
            found.keys.append(key)
        elif moving is not None:
            topic, partition, suffix = moving
            if suffix == names.FUTURE_SUFFIX:
                found.left.append(path)
                found.unfinished.append((topic, partition))
            else:
                _finish_move(files, path, (topic, partition), [root, *siblings], found)
        elif names.is_deleted_directory(name):
            found.left.append(path)
        elif (damaged := names.parse_damaged_directory(name)) is not None:
            found.damaged[damaged] = path
        elif name.endswith(names.STRAY_SUFFIX):
            logger.warning("%s is left alone: no topic had this partition; delete it if nobody misses it", path)
        elif name != "lost+found":
            logger.warning("%s is left alone: its name is not that of a partition", path)
    return found


def _finish_move(files: Files, path: str, key: Key, roots: Sequence[str], found: FoundDirectories) -> None:
    """A partition was about to live elsewhere: if it does, this is what it left, and else its only place."""
    name = names.partition_directory(*key)
    if any(files.exists(f"{root}/{name}") for root in roots):
        found.left.append(path)
    elif all(files.exists(f"{root}/{names.META_FILE}") for root in roots):
        files.rename(path, f"{roots[0]}/{name}")
        files.sync_directory(roots[0])
        found.keys.append(key)
    else:
        found.undecided.append(key)
        logger.warning("%s is left alone until every log directory is there: it may have moved", path)
