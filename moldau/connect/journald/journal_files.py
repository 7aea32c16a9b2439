"""Finds the files of a systemd journal, and reads the range of entries from each file's header.

The header is part of systemd's documented file format. The entries are read by journalctl.
"""

from __future__ import annotations

import glob
import os
import re
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

# The header fields that are read: signature, state, file id, sequence id, header size, arena size, last and first
# sequence number, and the times of the first and last entry.
_HEADER = struct.Struct("<8s8xB7x16s32x16sQQ56xQQ8xQQ")
_SIGNATURE = b"LPKSHHRH"
_ARCHIVED = 2
REMOTE_FOLDER = "remote"  # where systemd-journal-remote writes
_MACHINE_ID = re.compile(r"[0-9a-f]{32}")
# Matches a folder that is named after a machine id, optionally followed by a journal namespace.
_MACHINE_FOLDER = re.compile(r"/([0-9a-f]{32}(?:\.[\w.-]+)?)/[^/]+\Z")


class JournalFile(NamedTuple):
    """A snapshot of a journal file's header.

    The `id` survives rotation and copying. `first` and `last` are sequence numbers, which may have gaps between them.
    """

    path: str
    id: str
    sequence_id: str
    first: int
    last: int
    first_us: int
    is_archived: bool  # journald no longer writes to the file
    last_us: int = 0
    inode: int = 0
    machine: str = ""  # the name of the file's folder if it is a machine id, or else empty

    def cursor_at(self, sequence: int) -> str:
        """Return a cursor for the first entry whose sequence number is at least `sequence`."""
        return f"s={self.sequence_id};i={sequence:x}"


class JournalLocation(NamedTuple):
    """The location of the journal files. `folders` is used only if `patterns` is empty."""

    patterns: Sequence[str]
    folders: Sequence[str]

    def paths(self) -> list[str]:
        """Return the paths of the journal files, and of any folders that the user lacks permission to list."""
        if self.patterns:
            return [path for pattern in self.patterns for path in glob.glob(pattern)]
        folders = (*self.folders, *(os.path.join(folder, REMOTE_FOLDER) for folder in self.folders))
        return [path for folder in folders for path in _paths_in(folder)]

    def unread_folders(self) -> list[str]:
        """Return the subfolders that contain journal files, but are skipped because of their names."""
        patterns = [os.path.join(glob.escape(folder), "*", "*.journal") for folder in self.folders]
        paths = {path for pattern in patterns for path in glob.iglob(pattern)} if not self.patterns else set()
        read = set(map(os.path.dirname, self.paths()))
        return sorted(set(map(os.path.dirname, paths)) - read)

    def scan(self) -> tuple[dict[str, JournalFile], dict[str, str]]:
        """Return the journal files by id, and an error message by path for each unreadable file.

        If several files have the same id, they are copies of each other, and the longest is used.
        """
        files: dict[str, JournalFile] = {}
        problems = {}
        for path in self.paths():
            try:
                descriptor, file = open_file(path)
            except FileNotFoundError:  # The file was rotated after it was listed.
                continue
            except OSError as error:
                problems[path] = error.strerror or str(error)
                continue
            os.close(descriptor)
            if file.last >= files.get(file.id, file).last:
                files[file.id] = file
        return files, problems


def open_file(path: str) -> tuple[int, JournalFile]:
    """Open a journal file, and return its descriptor and header. Raise OSError if that fails."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        header = os.pread(descriptor, _HEADER.size, 0).ljust(_HEADER.size, b"\0")
        signature, state, file_id, sequence_id, header_size, arena_size, last, first, *times_us = _HEADER.unpack(header)
        if signature != _SIGNATURE:
            raise OSError("it is not a journal file")
        stat = os.fstat(descriptor)
        if stat.st_size < header_size + arena_size:
            state = 0  # Do not treat an incomplete file as archived. A copy may still be in progress.
    except OSError:
        os.close(descriptor)
        raise
    is_archived = state == _ARCHIVED
    first_us, last_us = times_us
    file = JournalFile(
        path,
        id=file_id.hex(),
        sequence_id=sequence_id.hex(),
        first=first,
        last=last,
        first_us=first_us,
        is_archived=is_archived,
        last_us=last_us,
        inode=stat.st_ino,
    )
    machine = _MACHINE_FOLDER.search(path)
    return descriptor, file._replace(machine=machine[1] if machine else "")


def cursor_fields(cursor: str) -> dict[str, str]:
    """Split a journal cursor into its fields.

    The keys are s (sequence id), i (sequence number), b (boot id), m (time since boot), t (wall time) and x (hash).
    """
    return {field[:1]: field[2:] for field in cursor.split(";")}


def _paths_in(folder: str, depth: int = 0) -> Iterator[str]:
    """Yield the journal files in a folder and in its subfolders that are named after a machine id.

    journalctl searches the same places. If permission to list a folder is denied, yield the folder itself.
    """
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
