"""Locks a log directory at startup and reads its identity, checkpoints and partition directories."""

from __future__ import annotations

import logging
from collections.abc import Sequence, Set
from typing import NamedTuple

from moldau.core.base.errors import CorruptData, StorageError
from moldau.core.base.files import Files
from moldau.core.log import file_names
from moldau.core.log.file_fencing import is_disk_failure
from moldau.core.log.recovery.checkpoint_files import (
    MetaProperties,
    decode_meta_properties,
    decode_offsets,
    encode_offsets,
)

logger = logging.getLogger(__name__)

Key = tuple[str, int]


class DirectoryInUse(StorageError):
    """Another process holds the directory's lock."""


def lock_directory(files: Files, root: str) -> int:
    """Lock the directory and return the lock's handle.

    Raise DirectoryInUse if another process has the lock, and OSError for other failures.
    """
    try:
        return files.lock(f"{root}/{file_names.LOCK_FILE}")
    except BlockingIOError as error:
        raise DirectoryInUse(
            f"The data directory {root} is in use by another process. Stop that process, or choose another directory."
        ) from error


def read_meta(files: Files, root: str) -> MetaProperties | None:
    """Return the content of meta.properties, or None if the directory is not formatted.

    Raise StorageError if the file is malformed, and OSError if it cannot be read.
    """
    path = f"{root}/{file_names.META_FILE}"
    if not files.exists(path):
        return None
    try:
        return decode_meta_properties(files.read_file(path))
    except CorruptData as error:
        raise StorageError(f"{path} is not usable: {error}") from error


def read_offsets(files: Files, root: str, name: str) -> dict[Key, int]:
    """Return the offsets in the checkpoint file `name`, or an empty dict if it is missing or malformed.

    Raise OSError if the file cannot be read.
    """
    path = f"{root}/{name}"
    content = files.read_file(path) if files.exists(path) else b""
    if not content:
        return {}  # an empty file is valid, because Kafka creates its checkpoint files empty
    try:
        return decode_offsets(content)
    except CorruptData as error:
        logger.warning("ignoring %s: %s", path, error)
        return {}


def prune_checkpoint(
    files: Files, root: str, name: str, known: Set[Key], offsets: dict[Key, int] | None = None
) -> dict[Key, int]:
    """Remove unknown partitions from a checkpoint file, and return the remaining offsets.

    This keeps a new partition from inheriting the offset of a deleted partition. `offsets` is the file's content, if it
    was already read. A full disk only causes a warning; a disk failure raises OSError.
    """
    if offsets is None:
        offsets = read_offsets(files, root, name)
    kept = {key: offset for key, offset in offsets.items() if key in known}
    if any(offset for key, offset in offsets.items() if key not in known):
        try:
            files.write_file(f"{root}/{name}", encode_offsets(kept))
        except OSError as error:
            if is_disk_failure(error):
                raise
            logger.warning("%s/%s still lists deleted partitions: %s", root, name, error)
    return kept


class LogDirListing(NamedTuple):
    """The content of a log directory.

    `left` has leftover paths to delete. `unfinished` has the partitions that were being moved here. `undecided` has the
    partitions whose move was interrupted, and that may now be in an unavailable log directory.
    """

    keys: list[Key]
    left: list[str]
    unfinished: list[Key]
    undecided: list[Key]
    damaged: dict[tuple[bytes, int], str]  # paths of damaged replicas, by topic id and partition


def partition_directories(files: Files, root: str, siblings: Sequence[str] = ()) -> LogDirListing:
    """List the partitions in a log directory and the leftovers of a crash. May raise OSError.

    `siblings` are the broker's other log directories, to which a partition may have moved.
    """
    listing = LogDirListing([], [], [], [], {})
    for name in files.list(root):
        path = f"{root}/{name}"
        if not files.is_directory(path):
            continue
        key = file_names.parse_partition_directory(name)
        moving = file_names.parse_moving_directory(name)
        if key is not None:
            listing.keys.append(key)
        elif moving is not None:
            topic, partition, suffix = moving
            if suffix == file_names.FUTURE_SUFFIX:
                listing.left.append(path)
                listing.unfinished.append((topic, partition))
            else:
                _finish_move(files, path, (topic, partition), [root, *siblings], listing)
        elif file_names.is_deleted_directory(name):
            listing.left.append(path)
        elif (damaged := file_names.parse_damaged_directory(name)) is not None:
            listing.damaged[damaged] = path
        elif name.endswith(file_names.STRAY_SUFFIX):
            logger.warning("ignoring %s: no topic has this partition; delete it if its data is not needed", path)
        elif name not in ("lost+found", file_names.REMOTE_CACHE_DIRECTORY):
            logger.warning("ignoring %s: it is not a partition directory", path)
    return listing


def _finish_move(files: Files, path: str, key: Key, roots: Sequence[str], listing: LogDirListing) -> None:
    """Resolve the `-moved` directory that an interrupted move left behind.

    If the partition exists in one of `roots`, the move has finished, and the `-moved` directory is listed for deletion.
    Otherwise that directory is the only copy, and gets its old name back. If a log directory is unavailable, the
    decision is postponed.
    """
    name = file_names.partition_directory(*key)
    if any(files.exists(f"{root}/{name}") for root in roots):
        listing.left.append(path)
    elif all(files.exists(f"{root}/{file_names.META_FILE}") for root in roots):
        files.rename(path, f"{roots[0]}/{name}")
        files.sync_directory(roots[0])
        listing.keys.append(key)
    else:
        listing.undecided.append(key)
        logger.warning("ignoring %s until all log directories are available: the partition may have moved", path)
