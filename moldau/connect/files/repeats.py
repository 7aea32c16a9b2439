"""Tells rotations that repeat an earlier content, as a daily job's log may, from copies of that content.

Only their times do: a log that is appended to is longer than its copy if it is newer.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from moldau.connect.files.file_system import COMPRESSED_NAMES, FileStat, LogFiles
from moldau.connect.files.generations import HEAD_BYTES, FileGenerations, has_head, inode_of
from moldau.connect.files.gzip_files import GZIP, LENGTH_MODULUS, peek_gzip
from moldau.connect.files.rotation_names import uncompressed


class _Content(NamedTuple):
    head: bytes
    length: int


class Repeats(NamedTuple):
    """What the files with equal content are."""

    paths: list[str]  # written after the last read
    outdated: list[str]  # older than those that were read
    original: str | None  # holds the last generation


def find_repeats(
    files: LogFiles, generations: FileGenerations, key: str, stats: Mapping[str, FileStat], since_ns: int
) -> Repeats:
    """Find the new files among those with equal content. `stats` has the key's rotations and its current file."""
    groups = _by_content(files, stats)
    current = next((content for content, paths in groups.items() if key in paths), None)
    names = list(generations.by_key.get(key, ()))
    repeats, outdated, original = list[str](), list[str](), None
    for content, paths in groups.items():
        if len({stats[path].modified_ns for path in paths}) < max(2, len(paths)):
            continue
        recent = [path for path in paths if stats[path].modified_ns > since_ns]
        if current is not None and current.head.startswith(content.head) and current.length >= content.length:
            recent = recent if paths[-1] == key else []  # otherwise the file was only copied
        if recent and names and has_head(names[-1], content.head):
            equal = {path: stats[path] for path in paths}
            original = _original(generations, key, content.length, equal, stats.get(key), since_ns)
            recent = [path for path in recent if stats[path].modified_ns > stats[original].modified_ns]
        repeats += recent
        if read_count := sum(has_head(name, content.head) for name in names):
            earlier = [path for path in paths if path not in recent][:-read_count]
            outdated += [path for path in earlier if stats[path].modified_ns <= since_ns and path != key]
    return Repeats(repeats, outdated, original)


def _by_content(files: LogFiles, stats: Mapping[str, FileStat]) -> dict[_Content, list[str]]:
    """Each list is oldest first."""
    groups: dict[_Content, list[str]] = {}
    for path in sorted(stats, key=lambda path: stats[path].modified_ns):
        is_unusable = path.endswith(COMPRESSED_NAMES) and (not path.endswith(GZIP) or uncompressed(path) in stats)
        if stats[path].size and not is_unusable:
            with suppress(OSError):  # the search reports it
                groups.setdefault(_content_of(files, path, stats[path]), []).append(path)
    return groups


def _content_of(files: LogFiles, path: str, stat: FileStat) -> _Content:
    if path.endswith(GZIP):
        summary = peek_gzip(files, path)
        content = _Content(summary.head[:HEAD_BYTES], summary.length)
    else:
        handle = files.open(path)
        try:
            content = _Content(files.pread(handle, HEAD_BYTES, 0), stat.size % LENGTH_MODULUS)
        finally:
            files.close(handle)
    if files.stat(path) != stat:  # the content may be another file's
        raise FileNotFoundError(path)
    return content


def _original(
    generations: FileGenerations,
    key: str,
    length: int,
    equal: Mapping[str, FileStat],
    current: FileStat | None,
    since_ns: int,
) -> str:
    """Which of the equal files, of which the last is recent, holds the last generation."""
    *earlier, last = generations.by_key[key]

    def began_in(path: str, stat: FileStat) -> bool:
        return stat.id == inode_of(last) and not generations.has_reused_inode(last, path)

    if renamed := [path for path, stat in equal.items() if path != key and began_in(path, stat)]:
        return renamed[0]
    # gzip keeps the time of a renamed file. The copy of a file that is then truncated has the time of the copying.
    may_have_grown = length != generations.positions[last].end % LENGTH_MODULUS
    previous_ns = generations.positions[earlier[-1]].seen_ms * 1_000_000 if earlier and may_have_grown else 0
    compressed = [path for path, stat in equal.items() if previous_ns < stat.modified_ns <= since_ns]
    if compressed and not (current is not None and began_in(key, current)):
        return compressed[-1]
    return next(path for path, stat in equal.items() if stat.modified_ns > since_ns)
