"""A log may be rotated into another directory, as with logrotate's `olddir`.

Such rotations are read once, even if `file` covers that directory. Those that exist at the first start have a key in
that directory, such as `old/app.log`.

A log that is rotated there before any of its lines was read may get such a key too. If `file` does not cover the
directory, that rotation is noticed only if the connector was stopped meanwhile and the log exists again. It is then
read from a subdirectory, but only reported in a sibling directory. The same applies if fewer than 32 bytes were read,
such as a short CSV header.

Implementation:
The folders into which a file may have been rotated. Each is listed once and shared by all the files in it.
"""

from __future__ import annotations

import os
import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import takewhile

from moldau.connect.files.file_system import FileId, FileStat, LogFiles, resolved
from moldau.connect.files.rotations.rotation_names import (
    around_stem,
    is_temporary_copy,
    is_usual_rotation,
    original_path,
)

_MAX_FOLDERS = 200
_TOKEN = re.compile(r"\d+|[^\W\d_]+")


@dataclass(slots=True)
class DirectoryListing:
    """The regular files and the subfolders of a folder."""

    files: dict[str, FileStat] = field(default_factory=dict)
    by_id: dict[FileId, str] = field(default_factory=dict)
    by_token: dict[str, list[str]] = field(default_factory=dict)
    folders: list[str] = field(default_factory=list)
    error: str | None = None

    def named_after(self, name: str) -> list[str]:
        """The files whose names contain this one, with or without its extension."""
        tokens = _TOKEN.findall(os.path.splitext(name)[0])
        paths = min((self.by_token.get(token, []) for token in tokens), key=len) if tokens else self.files
        return [path for path in paths if around_stem(os.path.basename(path), name)]


class DirectoryListings:
    """A snapshot: use a new one for each scan. `selected` has the paths that `file` matches."""

    def __init__(self, files: LogFiles, without: tuple[str, ...], selected: Iterable[str] = ()) -> None:
        self._files = files
        self._without = without
        self._selected = selected
        self._listed: dict[str, DirectoryListing] = {}
        self._names: dict[str, list[str]] = {}  # by folder, sorted

    def has_rotations(self, path: str) -> bool:
        """Return whether a file beside this one has a usual name of its rotations. It reads only the folder's names."""
        folder, name = os.path.split(path)
        if folder not in self._names:
            self._names[folder] = []
            with suppress(OSError):
                self._names[folder] = self._files.list(folder)
        names, stem = self._names[folder], os.path.splitext(name)[0]
        later = (names[index] for index in range(bisect_left(names, stem), len(names)))
        alike = takewhile(lambda other: other.startswith(stem), later)
        return any(is_usual_rotation(os.path.join(folder, other), (path,)) for other in alike)

    def of(self, folder: str) -> DirectoryListing:
        if folder not in self._listed:
            self._listed[folder] = self._list(folder)
        return self._listed[folder]

    def around(self, path: str, *, wide: bool) -> list[DirectoryListing]:
        """A file's folder and its subfolders; with `wide` also its parent, the folders beside it, and `archives`."""
        folder, name = os.path.split(path)
        folders = [folder, *self.of(folder).folders[:_MAX_FOLDERS]]
        if wide:
            parent = os.path.dirname(folder)
            folders += [parent, *self.of(parent).folders[:_MAX_FOLDERS], *self.archives.get(name, [])[:_MAX_FOLDERS]]
        return [self.of(each) for each in dict.fromkeys(folders)]

    def rotations_around(self, key: str, *, wide: bool) -> Iterator[tuple[str, FileStat]]:
        """Yield the files in the folders around a log that have a usual name for its rotations."""
        for listing in self.around(key, wide=wide):
            paths = listing.named_after(os.path.basename(key))
            yield from ((path, listing.files[path]) for path in paths if self.is_named_for(path, key))

    def is_rotated_nearby(self, key: str, *, wide: bool = False) -> bool:
        """Return whether a log has rotations in its folder or a subfolder. `wide` adds folders, as for `around`."""
        return any(self.rotations_around(key, wide=wide))

    def is_named_for(self, path: str, key: str) -> bool:
        """Return whether a file is named like a rotation of a log, and its folder has no other log of that name."""
        folder = os.path.dirname(path)
        log = os.path.join(folder, os.path.basename(key))
        return (log == key or log not in self.of(folder).files) and is_usual_rotation(path, (log,))

    @cached_property
    def archives(self) -> dict[str, list[str]]:
        """By the name of a log: the folders with selected rotations of that name, but without such a log."""
        selected = set(self._selected)
        archives: dict[str, list[str]] = {}
        for folder, name in map(os.path.split, sorted(set(map(original_path, selected)) - selected)):
            archives.setdefault(name, []).append(folder)
        return archives

    def _list(self, folder: str) -> DirectoryListing:
        listing = DirectoryListing()
        try:
            names = self._files.list(folder)
        except OSError as error:
            listing.error = None if isinstance(error, FileNotFoundError) else error.strerror
            return listing
        for name in names:
            path = os.path.join(folder, name)
            if is_temporary_copy(path):
                continue
            try:
                found = self._files.stat(path)
            except OSError:
                continue
            if found.kind == "directory" and not f"{path}/".startswith(self._without):
                listing.folders.append(path)
            elif found.kind == "file":
                listing.files[path] = found
                if found.id not in listing.by_id or resolved(self._files, path) == path:
                    listing.by_id[found.id] = path
                for token in set(_TOKEN.findall(name)):
                    listing.by_token.setdefault(token, []).append(path)
        return listing
