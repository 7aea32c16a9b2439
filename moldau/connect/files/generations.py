"""The stored positions, and whether a file holds the content that one of them was read from.

A generation is one file's content from its first byte on: a rename does not end it, a truncation does. Its name is
`device-inode-headlength-headcrc`, fixed when its first line is read, plus `-N` if that name was already taken.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from moldau.connect.files.birth_times import birth_time_us
from moldau.connect.files.checksums import ContentChecksums
from moldau.connect.files.file_system import FileId, LogFiles
from moldau.connect.files.positions import CHECKSUM_BYTES, FilePosition

HEAD_BYTES = 1024
SHORTEST_HEAD = 128  # a shorter one is too likely to be a header that every rotation has
_CLOCK_ERROR_MS = 2000  # of a file's modification time


class ReadHistory(NamedTuple):
    """What earlier followers have read, by generation. A follower keeps the last three up to date."""

    positions: Mapping[str, FilePosition]
    closed: Collection[str] = ()  # their absence needs no warning
    ran_ms: int | None = None  # when a follower is known to have run; later rotations are read
    checksums: ContentChecksums | None = None  # for files that may be written again: all that was read must be equal
    births: dict[str, int] | None = None  # the birth time of the file in which each began
    modified_ms: dict[str, int] | None = None  # that file's time when the first line was read


class FileGenerations:
    """Positions by generation. Only the `most` generations of a key that were read last are kept."""

    def __init__(self, files: LogFiles, most: int, history: ReadHistory) -> None:
        self.positions: dict[str, FilePosition] = {}
        self.by_key: dict[str, dict[str, None]] = {}  # the one that was read last comes last
        self._forgotten: list[tuple[str, str]] = []  # (key, generation)
        self.closed: set[str] = set()  # gone after they were read to their end, or after the loss was reported
        self._closed_changes: set[str] = set()  # those whose stored position does not say that correctly yet
        self._by_inode: dict[str, dict[str, None]] = {}
        self.files = files
        self._most = most
        self.checksums = history.checksums
        self._births = history.births
        self.modified_ms = {} if history.modified_ms is None else history.modified_ms
        for generation, position in sorted(history.positions.items(), key=lambda item: item[1].seen_ms):
            self.remember(generation, position)
        self.closed.update(history.closed)

    def new_name(self, file_id: FileId, head: bytes) -> str:
        """The name of a generation that begins with `head`."""
        first = name = f"{file_id[0]:x}-{file_id[1]:x}-{len(head)}-{zlib.crc32(head):08x}"
        number = 0
        while name in self.positions:  # a truncated file can begin with the same header again
            number += 1
            name = f"{first}-{number}"
        return name

    def birth_of(self, file: int | str) -> int | None:
        """Return the birth time of a descriptor or a path in microseconds, if it is known."""
        return None if self._births is None else birth_time_us(file)

    def note_birth(self, generation: str, handle: int) -> None:
        """Remember the birth time of the file in which a generation began."""
        if self._births is not None and (birth_us := birth_time_us(handle)) is not None:
            self._births[generation] = birth_us

    def has_reused_inode(self, generation: str, file: int | str) -> bool:
        """Return whether the file that has a generation's inode number is known to be a later one."""
        if self._births is None or (birth_us := birth_time_us(file)) is None:
            return False
        if generation in self._births:
            return birth_us != self._births[generation]
        return birth_us // 1000 > self.positions[generation].seen_ms  # older offsets have no birth time

    def was_truncated(self, generation: str, path: str, file_id: FileId, *, surely: bool = False) -> bool:
        """Return whether a generation has a successor, although the file in which it began is still the log.

        That is sure if the successor began in the same file, and likely if it was written after the last read.
        """
        times, position = self.modified_ms, self.positions[generation]
        if path != position.key or generation not in times or file_id != inode_of(generation):
            return False
        later = [name for name in self.by_key[path] if times.get(name, 0) > times[generation]]
        is_evident = any(inode_of(name) == file_id or (not surely and times[name] > position.seen_ms) for name in later)
        return is_evident and not self.has_reused_inode(generation, path)

    def of_inode(self, file_id: FileId) -> list[str]:
        """The generations that began in this inode, the newest first."""
        return list(reversed(self._by_inode.get(f"{file_id[0]:x}-{file_id[1]:x}", {})))

    def is_in(self, generation: str, handle: int) -> bool:
        """Whether a file has the generation's head, and its last line at the same place."""
        position = self.positions.get(generation)
        return position is not None and self.matches(generation, position, handle)

    def held_by(self, generations: Iterable[str], handle: int) -> list[str]:
        """Return those of these generations that a file holds. One pass over a gzip file rules out the others."""
        head = self.files.pread(handle, HEAD_BYTES, 0)
        alike = {name: self.positions[name] for name in generations if has_head(name, head)}
        by_start = sorted(alike, key=lambda name: alike[name].start)
        likely = {name for name in by_start if self._has_line(alike[name], handle)}
        return [name for name in alike if name in likely and self.is_in(name, handle)]

    def matches(self, generation: str, position: FilePosition, handle: int) -> bool:
        """`is_in` for a given position."""
        if not has_head(generation, self.files.pread(handle, HEAD_BYTES, 0)):
            return False
        if not self._has_line(position, handle) or not self.files.pread(handle, 1, max(0, position.end - 1)):
            return False
        return self._has_content(generation, position, handle)

    def _has_line(self, position: FilePosition, handle: int) -> bool:
        line = self.files.pread(handle, min(position.end - position.start, CHECKSUM_BYTES), position.start)
        return zlib.crc32(line) == position.check

    def _has_content(self, generation: str, position: FilePosition, handle: int) -> bool:
        if self.checksums is None:
            return True
        stat = self.files.fstat(handle)
        if generation in self.closed and generation != next(reversed(self.by_key[position.key])):
            with suppress(OSError):
                if self.files.stat(position.key).id == stat.id:  # an export that undoes a change is news, too
                    return False
        if stat.id == inode_of(generation) and stat.modified_ns // 1_000_000 < position.seen_ms - _CLOCK_ERROR_MS:
            return True
        return self.checksums.matches(generation, self.files, handle, stat)

    def remember(self, generation: str, position: FilePosition) -> None:
        self.positions[generation] = position
        self.closed.discard(generation)
        self._by_inode.setdefault(_inode_of(generation), {})[generation] = None
        names = self.by_key.setdefault(position.key, {})
        names.pop(generation, None)
        names[generation] = None
        if len(names) > self._most:
            self.forget(next(iter(names)))

    def set_closed(self, generation: str, *, closed: bool) -> None:
        """Note that a generation's absence needs no warning, or that its file is back."""
        if generation in self.positions and closed != (generation in self.closed):
            self.closed ^= {generation}
            self._closed_changes.add(generation)

    def take_closed_changes(self, busy: Collection[str]) -> list[tuple[str, FilePosition, bool]]:
        names = sorted(name for name in self._closed_changes if name not in busy)
        self._closed_changes.difference_update(names)
        return [(name, self.positions[name], name in self.closed) for name in names]

    def take_forgotten(self, busy: Collection[str]) -> list[tuple[str, str]]:
        taken = [(key, name) for key, name in self._forgotten if name not in busy]
        self._forgotten = [(key, name) for key, name in self._forgotten if name in busy]
        return taken

    def forget(self, generation: str) -> None:
        self.closed.discard(generation)
        self._closed_changes.discard(generation)
        key = self.positions.pop(generation).key
        self._forgotten.append((key, generation))
        self.modified_ms.pop(generation, None)
        if self._births is not None:
            self._births.pop(generation, None)
        if self.checksums is not None:
            self.checksums.forget(generation)
        for index, name in ((self.by_key, key), (self._by_inode, _inode_of(generation))):
            del index[name][generation]
            if not index[name]:
                del index[name]


def inode_of(generation: str) -> FileId | None:
    """The file in which a generation began."""
    try:
        device, inode = generation.split("-")[:2]
        return int(device, 16), int(inode, 16)
    except ValueError:
        return None


def has_head(generation: str, head: bytes) -> bool:
    """Whether a file that begins with `head` begins like the generation."""
    length, check = head_of(generation)
    return zlib.crc32(head[:length]) == check


def _inode_of(generation: str) -> str:
    return "-".join(generation.split("-")[:2])


def head_of(generation: str) -> tuple[int, int]:
    """(length, CRC) of its head; a name of another form matches no file."""
    parts = generation.split("-")
    try:
        return int(parts[2]), int(parts[3], 16)
    except (IndexError, ValueError):
        return 0, -1
