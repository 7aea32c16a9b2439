"""Lists and indexes the folders into which a log may have been rotated.

A log may be rotated into another folder, as with logrotate's `olddir`. Each folder is listed once, and the searches for
all logs share the listing.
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
        """Return the paths of the files whose names contain `name`, with or without its extension."""
        tokens = _TOKEN.findall(os.path.splitext(name)[0])
        paths = min((self.by_token.get(token, []) for token in tokens), key=len) if tokens else self.files
        return [path for path in paths if around_stem(os.path.basename(path), name)]


class DirectoryListings:
    """A cache of folder listings. It is never refreshed, so create a new one for each scan.

    `without` has the excluded folders. `selected` has the paths matched by the setting `file`.
    """

    def __init__(self, files: LogFiles, without: tuple[str, ...], selected: Iterable[str] = ()) -> None:
        self._files = files
        self._without = without
        self._selected = selected
        self._listed: dict[str, DirectoryListing] = {}
        self._names: dict[str, list[str]] = {}  # by folder, sorted

    def has_rotations(self, path: str) -> bool:
        """Return whether a log's folder has a file that is named like its rotation, such as `app.log.1`.

        This check is cheap, because it reads only the names in the folder.
        """
        folder, name = os.path.split(path)
        if folder not in self._names:
            self._names[folder] = []
            with suppress(OSError):
                self._names[folder] = self._files.list(folder)
        names = self._names[folder]
        stem = os.path.splitext(name)[0]
        later = (names[index] for index in range(bisect_left(names, stem), len(names)))
        alike = takewhile(lambda other: other.startswith(stem), later)
        return any(is_usual_rotation(os.path.join(folder, other), (path,)) for other in alike)

    def of(self, folder: str) -> DirectoryListing:
        """Return the listing of a folder, and cache it."""
        if folder not in self._listed:
            self._listed[folder] = self._list(folder)
        return self._listed[folder]

    def around(self, path: str, *, wide: bool) -> list[DirectoryListing]:
        """Return the listings of a file's folder and its subfolders.

        With `wide`, also include the parent folder, the sibling folders and the archive folders. An archive folder
        holds rotated files such as `app.log.1` but no `app.log`.
        """
        folder, name = os.path.split(path)
        folders = [folder, *self.of(folder).folders[:_MAX_FOLDERS]]
        if wide:
            parent = os.path.dirname(folder)
            folders += [parent, *self.of(parent).folders[:_MAX_FOLDERS], *self.archives.get(name, [])[:_MAX_FOLDERS]]
        return [self.of(nearby) for nearby in dict.fromkeys(folders)]

    def rotations_around(self, key: str, *, wide: bool) -> Iterator[tuple[str, FileStat]]:
        """Yield the files near the log `key` that are named like its rotated files, such as `app.log.1`."""
        for listing in self.around(key, wide=wide):
            paths = listing.named_after(os.path.basename(key))
            yield from ((path, listing.files[path]) for path in paths if self.is_named_for(path, key))

    def is_rotated_nearby(self, key: str, *, wide: bool = False) -> bool:
        """Return whether a log has rotated files in its folder or a subfolder. `wide` searches more folders."""
        return any(self.rotations_around(key, wide=wide))

    def is_named_for(self, path: str, key: str) -> bool:
        """Return whether `path` is named like a rotated file of the log `key`, such as `app.log.1` for `app.log`.

        Return False if `path` is in another folder that has its own `app.log`.
        """
        folder = os.path.dirname(path)
        log = os.path.join(folder, os.path.basename(key))
        return (log == key or log not in self.of(folder).files) and is_usual_rotation(path, (log,))

    @cached_property
    def archives(self) -> dict[str, list[str]]:
        """For each log file name, the folders that hold only its rotated files.

        In such a folder, the setting `file` matches a file such as `app.log.1`, but no `app.log`.
        """
        selected = set(self._selected)
        archives: dict[str, list[str]] = {}
        for folder, name in map(os.path.split, sorted(set(map(original_path, selected)) - selected)):
            archives.setdefault(name, []).append(folder)
        return archives

    def _list(self, folder: str) -> DirectoryListing:
        """List a folder, and index its files by file id and by the words and numbers in their names."""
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
                stat = self._files.stat(path)
            except OSError:
                continue
            if stat.kind == "directory" and not f"{path}/".startswith(self._without):
                listing.folders.append(path)
            elif stat.kind == "file":
                listing.files[path] = stat
                if stat.id not in listing.by_id or resolved(self._files, path) == path:
                    listing.by_id[stat.id] = path
                for token in set(_TOKEN.findall(name)):
                    listing.by_token.setdefault(token, []).append(path)
        return listing
