"""The source tells rotations that repeat an earlier content, as a daily job's log may, from copies of that content.

A log that is rotated and then gets the same content is read again, also after a stop.

`copytruncate` has one doubtful case: the log gets all its former lines and further ones before the connector looks at
it. That looks the same as a log that was only copied, as with logrotate's `copy`. Only the further lines are read, with
a warning and the counter `doubtful_copies`.

The warning waits until an uncompressed copy is `files.copy.wait.ms` old. It can be missing for the first copy in an
`olddir` that `file` does not cover, if the log was written within the minute before or there are 50 files or more.

NUL bytes at the start of a truncated file are skipped.

Implementation:
Only their times tell them apart: a log that is appended to is longer than its copy if it is newer.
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


class Repeats(NamedTuple):
    """What the files with equal content are."""

    paths: list[str]  # written after the last read
    outdated: list[str]  # older than those that were read
    original: str | None  # holds the last generation
    lookalikes: list[str]  # have the head and the length of another file, whatever their content is


class Copy(NamedTuple):
    """A rotation with which a later file begins."""

    path: str
    made_ms: int
    size: int
    is_continued: bool  # whether the later file has further lines


def prefix_size(files: LogFiles, path: str, later: str) -> tuple[int, bool] | None:
    """If `later` begins with a file: its size, and whether `later` is longer. Raises OSError."""
    with open_file(files, path) as handle, open_file(files, later) as other:
        if not files.pread(other, HEAD_BYTES, 0).startswith(files.pread(handle, HEAD_BYTES, 0)):
            return None  # without uncompressing all of a gzip file
        size = files.fstat(handle).size
        return (size, bool(files.pread(other, 1, size))) if size and same_start(files, handle, other, size) else None


def may_be_copy(generations: FileGenerations, handle: int, stat: FileStat, current: int) -> bool:
    """Return whether the current file begins with a rotation, and was not created after it. Raises OSError."""
    if not same_start(generations.files, handle, current, stat.size):
        return False
    # A file that is older than its birth was copied here with its time, as rsync does it.
    birth_ns = (generations.birth_of(current) or 0) * 1000
    return not stat.modified_ns < birth_ns <= generations.files.fstat(current).modified_ns


def find_repeats(
    files: LogFiles,
    generations: FileGenerations,
    key: str,
    stats: Mapping[str, FileStat],
    since_ns: int,
    holder: str | None,
) -> Repeats:
    """Find the new files among those with equal content.

    `stats` has the key's rotations and its current file. `holder` is the rotation with the last generation, if known.
    """
    names = list(generations.by_key.get(key, ()))
    repeats, outdated, original = list[str](), list[str](), None
    if holder is not None:  # a follower that was killed while it caught up has left later files unread
        since_ns = stats[holder].modified_ns
    by_age = sorted(stats, key=lambda path: stats[path].modified_ns)
    lookalikes = [path for paths in _groups(files, by_age, stats, is_whole=False) for path in paths]
    for paths in _groups(files, lookalikes, stats, is_whole=True):
        equal = {path: stats[path] for path in paths}
        if len({stat.modified_ns for stat in equal.values()}) < len(paths):
            continue
        with suppress(OSError):  # the search reports it
            newest = next(path for path in reversed(paths) if path != key)
            length, held, starts_current = _examine(generations, key, newest, has_current=key in stats)
            if key in stats and files.stat(key).size < stats[key].size:  # truncated meanwhile
                continue
            was_only_copied = starts_current and paths[-1] != key
            recent = [path for path in paths if stats[path].modified_ns > since_ns and not was_only_copied]
            if recent and holder is None and held and held[-1] == names[-1]:
                original = _original(files, generations, key, length, equal, stats.get(key), since_ns)
                recent = [path for path in recent if stats[path].modified_ns > stats[original].modified_ns]
            repeats += recent
            earlier = [path for path in paths if path not in recent][: -len(held)]
            outdated += [path for path in earlier if stats[path].modified_ns <= since_ns and path != key]
    return Repeats(repeats, outdated, original, lookalikes)


def _groups(files: LogFiles, paths: list[str], stats: Mapping[str, FileStat], *, is_whole: bool) -> list[list[str]]:
    """The groups of two or more files with the same summary."""
    groups: dict[tuple[bytes, int, int], list[str]] = {}
    for path in paths:
        is_unusable = path.endswith(COMPRESSED_NAMES) and (not path.endswith(GZIP) or uncompressed(path) in stats)
        if stats[path].size and not is_unusable:
            with suppress(OSError):  # the search reports it
                groups.setdefault(_summary(files, path, stats[path], is_whole=is_whole), []).append(path)
    return [group for group in groups.values() if len(group) > 1]


def _summary(files: LogFiles, path: str, stat: FileStat, *, is_whole: bool) -> tuple[bytes, int, int]:
    """The head, the length and, with `is_whole`, the CRC of a file's content."""
    if path.endswith(GZIP):
        head, crc, length = peek_gzip(files, path)
    else:
        with open_file(files, path) as handle:
            head, length = files.pread(handle, HEAD_BYTES, 0), stat.size % LENGTH_MODULUS
            crc = crc_up_to(files, handle, Checksum(0, 0), stat.size) if is_whole else 0
    if files.stat(path) != stat:  # the content may be another file's
        raise FileNotFoundError(path)
    return head[:HEAD_BYTES], length, crc if is_whole else 0


def _examine(generations: FileGenerations, key: str, path: str, *, has_current: bool) -> tuple[int, list[str], bool]:
    """A file's length, the generations that it holds, and whether it may be a copy of the current file."""
    files = generations.files
    with open_file(files, path) as handle:
        stat, held = files.fstat(handle), generations.held_by(generations.by_key.get(key, ()), handle)
        if not has_current:
            return stat.size, held, False
        with open_file(files, key) as current:
            return stat.size, held, may_be_copy(generations, handle, stat, current)


def _began_in(generations: FileGenerations, generation: str, path: str, stat: FileStat) -> bool:
    return stat.id == inode_of(generation) and not generations.has_reused_inode(generation, path)


def _original(
    files: LogFiles,
    generations: FileGenerations,
    key: str,
    length: int,
    equal: Mapping[str, FileStat],
    current: FileStat | None,
    since_ns: int,
) -> str:
    """Which of the equal files, of which the last is recent, holds the last generation."""
    *earlier, last = generations.by_key[key]
    if renamed := [path for path, stat in equal.items() if path != key and _began_in(generations, last, path, stat)]:
        return renamed[0]
    if current is not None and _began_in(generations, last, key, current):  # the first copy after the last read
        # If compression is delayed, a gzip header may have the time of that.
        is_delayed = not all(path == key or path.endswith(GZIP) for path in equal)
        times = {path: stat.modified_ns if is_delayed else copied_ns(files, path, stat) for path, stat in equal.items()}
        return next(path for path in equal if times[path] > since_ns)
    # gzip keeps the time of a renamed file.
    may_have_grown = length != generations.positions[last].end
    previous_ns = generations.positions[earlier[-1]].seen_ms * 1_000_000 if earlier and may_have_grown else 0
    if compressed := [path for path, stat in equal.items() if previous_ns < stat.modified_ns <= since_ns]:
        return compressed[-1]
    return next(path for path, stat in equal.items() if stat.modified_ns > since_ns)
