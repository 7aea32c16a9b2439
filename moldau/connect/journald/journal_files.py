"""Finds the files of a journal, and reads from their headers how far each is written.

The header is part of systemd's documented file format. The entries are read by journalctl.
"""

from __future__ import annotations

import glob
import os
import re
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

# Signature, state, file id, id of the sequence numbers, sizes of header and arena, the last and the first sequence
# number, and the times of the first and the last entry.
_HEADER = struct.Struct("<8s8xB7x16s32x16sQQ56xQQ8xQQ")
_SIGNATURE = b"LPKSHHRH"
_ARCHIVED = 2
REMOTE_FOLDER = "remote"  # where systemd-journal-remote writes
_MACHINE_ID = re.compile(r"[0-9a-f]{32}")
_MACHINE_FOLDER = re.compile(r"/([0-9a-f]{32}(?:\.[\w.-]+)?)/[^/]+\Z")  # a namespace may follow the id


class JournalFile(NamedTuple):
    """A file when its header was read. Its `id` stays when it is rotated or copied. Sequence numbers may have gaps."""

    path: str
    id: str
    sequence_id: str
    first: int
    last: int
    first_us: int
    is_archived: bool  # nothing is added any more
    last_us: int = 0
    inode: int = 0
    machine: str = ""  # the name of its folder, if that is a machine's

    def cursor_at(self, sequence: int) -> str:
        """Of the first entry with at least this sequence number."""
        return f"s={self.sequence_id};i={sequence:x}"


class JournalLocation(NamedTuple):
    """Files that `patterns` match, or else those in `folders`."""

    patterns: Sequence[str]
    folders: Sequence[str]

    def paths(self) -> list[str]:
        """The journal files, and the folders that may not be listed."""
        if self.patterns:
            return [path for pattern in self.patterns for path in glob.glob(pattern)]
        folders = (*self.folders, *(os.path.join(folder, REMOTE_FOLDER) for folder in self.folders))
        return [path for folder in folders for path in _paths_in(folder)]

    def unread_folders(self) -> list[str]:
        """The subfolders that have journal files, and whose names are not those that are read."""
        patterns = [os.path.join(glob.escape(folder), "*", "*.journal") for folder in self.folders]
        paths = {path for pattern in patterns for path in glob.iglob(pattern)} if not self.patterns else set()
        read = set(map(os.path.dirname, self.paths()))
        return sorted(set(map(os.path.dirname, paths)) - read)

    def scan(self) -> tuple[dict[str, JournalFile], dict[str, str]]:
        """The files by id, and by path why others cannot be read. Of several copies, the longest counts."""
        files: dict[str, JournalFile] = {}
        problems = {}
        for path in self.paths():
            try:
                descriptor, file = open_file(path)
            except FileNotFoundError:  # rotated just now
                continue
            except OSError as error:
                problems[path] = error.strerror or str(error)
                continue
            os.close(descriptor)
            if file.last >= files.get(file.id, file).last:
                files[file.id] = file
        return files, problems


def open_file(path: str) -> tuple[int, JournalFile]:
    """A descriptor and the header. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        header = os.pread(descriptor, _HEADER.size, 0).ljust(_HEADER.size, b"\0")
        signature, state, file_id, sequence_id, header_size, arena_size, last, first, *times_us = _HEADER.unpack(header)
        if signature != _SIGNATURE:
            raise OSError("it is not a journal file")
        stat = os.fstat(descriptor)
        if stat.st_size < header_size + arena_size:
            state = 0  # it may still be being copied
    except OSError:
        os.close(descriptor)
        raise
    is_archived, (first_us, last_us) = state == _ARCHIVED, times_us
    file = JournalFile(path, file_id.hex(), sequence_id.hex(), first, last, first_us, is_archived, last_us, stat.st_ino)
    machine = _MACHINE_FOLDER.search(path)
    return descriptor, file._replace(machine=machine[1] if machine else "")


def cursor_fields(cursor: str) -> dict[str, str]:
    """s: the id of the sequence numbers, i: the number, b: the boot, m: the time since then, t: the time."""
    return {field[:1]: field[2:] for field in cursor.split(";")}


def _paths_in(folder: str, depth: int = 0) -> Iterator[str]:
    """As journalctl finds them: in the folder, and in its subfolders that are named after a machine."""
    try:
        entries = list(os.scandir(folder))
    except PermissionError:
        yield folder
        return
    except OSError:
        return
    for entry in entries:
        if entry.name.endswith((".journal", ".journal~")):
            yield entry.path
        elif not depth and _MACHINE_ID.fullmatch(entry.name) and entry.is_dir():
            yield from _paths_in(entry.path, 1)
