"""Distinguishes a mere copy of a log from a file in which the same content was written again.

A daily job may write the same lines every day. Such a repeat must be read, but a copy must not. Only modification times
tell them apart. If a file has a newer modification time but exactly the same content, it must have been rewritten,
because an append would have made it longer.

One case is ambiguous. After `copytruncate`, the log may be refilled with all its former lines, plus new ones, before
the next poll. This looks the same as a log that was copied but not truncated. Only the new lines are then read, and a
warning is logged.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from moldau.connect.files.checksums import Checksum, crc_up_to
from moldau.connect.files.file_system import COMPRESSED_NAMES, FileStat, LogFiles, open_file
from moldau.connect.files.following.trackers import same_start
from moldau.connect.files.generations import HEAD_BYTES, FileGenerations, inode_of
from moldau.connect.files.gzip_files import GZIP, LENGTH_MODULUS, copied_ns, peek_gzip
from moldau.connect.files.rotations.rotation_names import uncompressed
from moldau.connect.files.rotations.search_state import SearchedLog


class Repeats(NamedTuple):
    """The classification of a log's files that have equal content."""

    paths: list[str]  # the files that were written after the last read, and so must be read
    outdated: list[str]  # the files that are older than the files already read
    original: str | None  # the file that now holds the content that was read last
    lookalikes: list[str]  # the files with the same first bytes and length as another file


class Copy(NamedTuple):
    """A rotated file whose content equals the beginning of a newer file."""

    path: str
    made_ms: int
    size: int
    is_continued: bool  # whether the later file has further lines


def prefix_size(files: LogFiles, path: str, later: str) -> tuple[int, bool] | None:
    """Check whether the file `later` begins with the content of the file `path`.

    If so, return the size of `path` and whether `later` is longer. Otherwise return None. Raise OSError if a file is
    unreadable.
    """
    with open_file(files, path) as handle, open_file(files, later) as other:
        if not files.pread(other, HEAD_BYTES, 0).startswith(files.pread(handle, HEAD_BYTES, 0)):
            return None  # this early check avoids decompressing a whole gzip file
        size = files.fstat(handle).size
        return (size, bool(files.pread(other, 1, size))) if size and same_start(files, handle, other, size) else None


def may_be_copy(generations: FileGenerations, handle: int, stat: FileStat, current: int) -> bool:
    """Return whether the rotated file `handle` may be a copy of the beginning of the log `current`.

    The contents must match, and the log must not have been created after the rotated file was written. Raise OSError if
    a file is unreadable.
    """
    if not same_start(generations.files, handle, current, stat.size):
        return False
    # Ignore a birth time that is later than the file's own modification time. Such a file was copied here with its time
    # preserved, as rsync does.
    birth_ns = (generations.birth_of(current) or 0) * 1000
    return not stat.modified_ns < birth_ns <= generations.files.fstat(current).modified_ns


def find_repeats(log: SearchedLog, stats: Mapping[str, FileStat], holder: str | None) -> Repeats:
    """Among a log's files with equal content, find the files that were written after the last read.

    `stats` has the log's rotated files and its current file. `holder` is the rotated file that was read last, if it is
    known.
    """
    files = log.context.plain_files
    generations = log.context.generations
    key = log.key
    since_ns = log.since_ns
    names = list(generations.by_key.get(key, ()))
    repeats = list[str]()
    outdated = list[str]()
    original = None
    # Compare with the modification time of the file that was read last, not with the time of that read. A lagging task
    # may have read Monday's file on Wednesday, and then been killed. Tuesday's file is older than that read, but is
    # still unread.
    if holder is not None:
        since_ns = stats[holder].modified_ns
    by_age = sorted(stats, key=lambda path: stats[path].modified_ns)
    lookalikes = [path for paths in _groups(files, by_age, stats, is_whole=False) for path in paths]
    for paths in _groups(files, lookalikes, stats, is_whole=True):
        equal = {path: stats[path] for path in paths}
        if len({stat.modified_ns for stat in equal.values()}) < len(paths):
            continue
        with suppress(OSError):  # the rotation search reports unreadable files
            newest = next(path for path in reversed(paths) if path != key)
            length, held, starts_current = _examine(generations, key, newest, has_current=key in stats)
            if key in stats and files.stat(key).size < stats[key].size:  # the log was truncated meanwhile
                continue
            was_only_copied = starts_current and paths[-1] != key
            recent = [path for path in paths if stats[path].modified_ns > since_ns and not was_only_copied]
            if recent and holder is None and held and held[-1] == names[-1]:
                original = _original(log, length, equal, stats.get(key))
                recent = [path for path in recent if stats[path].modified_ns > stats[original].modified_ns]
            repeats += recent
            earlier = [path for path in paths if path not in recent][: -len(held)]
            outdated += [path for path in earlier if stats[path].modified_ns <= since_ns and path != key]
    return Repeats(repeats, outdated, original, lookalikes)


def _groups(files: LogFiles, paths: list[str], stats: Mapping[str, FileStat], *, is_whole: bool) -> list[list[str]]:
    """Return the groups of two or more files that have the same first bytes and length.

    With `is_whole`, the CRC of the whole content must also be equal.
    """
    groups: dict[tuple[bytes, int, int], list[str]] = {}
    for path in paths:
        is_unusable = path.endswith(COMPRESSED_NAMES) and (not path.endswith(GZIP) or uncompressed(path) in stats)
        if stats[path].size and not is_unusable:
            with suppress(OSError):  # the rotation search reports unreadable files
                groups.setdefault(_summary(files, path, stats[path], is_whole=is_whole), []).append(path)
    return [group for group in groups.values() if len(group) > 1]


def _summary(files: LogFiles, path: str, stat: FileStat, *, is_whole: bool) -> tuple[bytes, int, int]:
    """Return the first bytes, length and CRC of a file's content. The CRC is 0 unless `is_whole` is set."""
    if path.endswith(GZIP):
        head, crc, length = peek_gzip(files, path)
    else:
        with open_file(files, path) as handle:
            head = files.pread(handle, HEAD_BYTES, 0)
            length = stat.size % LENGTH_MODULUS
            crc = crc_up_to(files, handle, Checksum(0, 0), stat.size) if is_whole else 0
    if files.stat(path) != stat:  # the file changed or was replaced while it was read
        raise FileNotFoundError(path)
    return head[:HEAD_BYTES], length, crc if is_whole else 0


def _examine(generations: FileGenerations, key: str, path: str, *, has_current: bool) -> tuple[int, list[str], bool]:
    """Return (length, generations, whether it may be a copy of the current log) for a rotated file.

    The generations are the ids of previously read contents that this file holds.
    """
    files = generations.files
    with open_file(files, path) as handle:
        stat = files.fstat(handle)
        held = generations.held_by(generations.by_key.get(key, ()), handle)
        if not has_current:
            return stat.size, held, False
        with open_file(files, key) as current:
            return stat.size, held, may_be_copy(generations, handle, stat, current)


def _began_in(generations: FileGenerations, generation: str, path: str, stat: FileStat) -> bool:
    """Return whether the content with the id `generation` was first read from this very file.

    The inode and the birth time are compared.
    """
    return stat.id == inode_of(generation) and not generations.has_reused_inode(generation, path)


def _original(log: SearchedLog, length: int, equal: Mapping[str, FileStat], current: FileStat | None) -> str:
    """Among files with identical content, return the file that the connector read last, or its rotated copy.

    The content cannot tell them apart, so inodes and times decide. `equal` is ordered oldest first, and its newest file
    must have been modified after the last read.
    """
    files = log.context.plain_files
    generations = log.context.generations
    key = log.key
    since_ns = log.since_ns
    *earlier, last = generations.by_key[key]
    if renamed := [path for path, stat in equal.items() if path != key and _began_in(generations, last, path, stat)]:
        return renamed[0]
    # The log was truncated in place (copytruncate). What was read is now in the first copy made after that read.
    if current is not None and _began_in(generations, last, key, current):
        # If compression is delayed, a gzip header may have the time of the compression, not of the copy.
        is_delayed = not all(path == key or path.endswith(GZIP) for path in equal)
        times = {path: stat.modified_ns if is_delayed else copied_ns(files, path, stat) for path, stat in equal.items()}
        return next(path for path in equal if times[path] > since_ns)
    # Otherwise the file was renamed and compressed. gzip keeps its modification time, so choose by that time.
    may_have_grown = length != generations.positions[last].end
    previous_ns = generations.positions[earlier[-1]].seen_ms * 1_000_000 if earlier and may_have_grown else 0
    if compressed := [path for path, stat in equal.items() if previous_ns < stat.modified_ns <= since_ns]:
        return compressed[-1]
    return next(path for path, stat in equal.items() if stat.modified_ns > since_ns)
