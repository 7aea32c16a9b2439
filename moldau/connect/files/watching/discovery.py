"""Finds the files to follow: named files, and the regular files in directories or matched by patterns."""

from __future__ import annotations

import os
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from typing import NamedTuple

from moldau.connect.files.file_system import COMPRESSED_NAMES, FileId, FileStat, LogFiles, is_folder, open_file
from moldau.connect.files.gzip_files import GZIP, INCOMPLETE, GzipFiles
from moldau.connect.files.rotations.rotation_names import (
    is_dated,
    is_temporary_copy,
    original_path,
    uncompressed,
    without_numbers,
)
from moldau.connect.files.watching.globs import MAX_DEPTH, TOO_DEEP, matches, matches_path
from moldau.connect.files.watching.watched_files import Changes, WatchedFiles

_COMPRESSED = "compressed"  # the reason that `left_out` gives for a compressed file
# From this number of files on, scans count as expensive. With fewer files, a slow scan has another cause, such as
# garbage collection.
MANY_FILES = 50


class FileSelection(NamedTuple):
    """The files to follow: the `named` files, all text files in `folders`, and the matches of `patterns`."""

    named: Sequence[str] = ()
    folders: Sequence[str] = ()
    patterns: Sequence[str] = ()
    excluded_folders: tuple[str, ...] = ()  # each with a trailing slash
    is_excluded: Callable[[str], bool] | None = None


@dataclass(eq=False)
class FileFinder:
    """Finds the selected files that exist, and keeps them in `matched`.

    `left_out` receives the reasons why selected paths are skipped. `read_keys` has the paths of the logs that were
    already read.
    """

    files: LogFiles
    selection: FileSelection
    left_out: dict[str, str]
    watched: WatchedFiles | None = None
    read_keys: Container[str] = ()

    def __post_init__(self) -> None:
        """Create the state for finding the log files that the connector's settings select."""
        self.files = self.watched or self.files
        # Maps a path such as old/app.log to app.log, once a search has found rotated files of app.log in old/.
        self.olddirs: dict[str, str] = {}
        self.matched: dict[str, FileStat] = {}
        self._is_excluded = self.selection.is_excluded or (lambda _path: False)
        self._is_first = True
        self._imports = set(filter(self._is_import, self.selection.named))
        # The stat and uncompressed size of each imported gzip file. The size is None if the file is incomplete.
        self._sizes: dict[str, tuple[FileStat, int | None]] = {}

    def scan(self, changes: Changes | None) -> tuple[dict[FileId, str], set[str]]:
        """Update `matched` from the file system. If `changes` is given, check only the changed paths.

        Return the path of each file that was seen, by file id, and the set of paths that a partial scan covered.
        """
        watched = self.watched
        with nullcontext() if watched is None else watched.scan(changes):
            seen = dict(self.find(None if watched is None else watched.is_in_scan))
        places: dict[FileId, str] = {}
        for path, stat in seen.items():
            places.setdefault(stat.id, path)
        paths: set[str] = set()
        if changes is None:
            self.matched.clear()
            if watched is not None and len(seen) >= MANY_FILES:
                watched.begin()
        else:
            paths = changes.paths | seen.keys()
            paths.update(path for path in (self.matched if changes.folders else ()) if path.startswith(changes.folders))
        for path in paths:
            self.matched.pop(path, None)
        self.matched.update(seen)
        return places, paths

    def compressed(self) -> Iterator[str]:
        """Yield the selected paths that are skipped because they are compressed."""
        yield from (path for path, reason in self.left_out.items() if reason == _COMPRESSED)

    def key_of(self, path: str) -> str:
        """Return the path of the log that a file belongs to.

        For example, app.log.1 belongs to app.log, but 10.0.0.1 and worker.2 are separate logs.
        """
        family = original_path(path)
        if family == path or path in self.selection.named:
            return path
        if family in self.matched:
            return family
        return self.owner_of(family) or (family if family.endswith((".log", ".txt", ".out", ".err")) else path)

    def owner_of(self, path: str) -> str | None:
        """Return the real path of a log that was rotated into another folder, or None.

        For example, app.log is rotated to old/app.log.1. That name suggests a log old/app.log, which does not exist.
        If `path` is old/app.log, the result is app.log.
        """
        folder, name = os.path.split(path)
        above = os.path.join(os.path.dirname(folder), name)
        is_below = above in self.read_keys and path not in self.read_keys and path not in self.selection.named
        if path in self.matched:
            self.olddirs.pop(path, None)
            return None
        return self.olddirs.get(path) or (above if is_below and self.awaits(path) else None)

    def find(self, is_wanted: Callable[[str], bool] | None = None) -> Iterator[tuple[str, FileStat]]:
        """Yield the path and stat of each selected file. `is_wanted` filters only the explicitly named files."""
        # Yield a log before its rotated files. If two files have the same content, the first one counts as the
        # original.
        for path in filter(is_wanted, self.selection.named):
            yield from self._regular(path)
        walked = [path for folder in self.selection.folders for path in self._walk(folder, 0)]
        without = self.selection.excluded_folders
        for pattern in self.selection.patterns:
            paths = matches(self.files, pattern, self.left_out)
            fitting = [path for path in paths if not path.startswith(without) and not is_temporary_copy(path)]
            if self._is_first and not fitting:
                self.left_out[pattern] = "no file matches it"
            walked += fitting
        walked.sort(key=lambda path: (original_path(path), len(path), path))
        for path in walked:
            yield from self._regular(path)
        self._is_first = False

    def awaits(self, path: str) -> bool:
        """Return whether a path does not exist, but would probably be followed if it did."""
        if self._is_excluded(path):
            return False
        try:
            self.files.stat(path)
        except OSError:
            return self._selects(path)
        return False

    def forget_gone(self) -> None:
        """Remove deleted files from `left_out`, except for paths that the settings name."""
        configured = {*self.selection.named, *self.selection.folders, *self.selection.patterns}
        for path in self.left_out.keys() - configured:
            try:
                self.files.stat(path)
            except OSError:
                del self.left_out[path]

    def _selects(self, path: str) -> bool:
        """Return whether a path is named, is in a selected folder, or matches a pattern."""
        in_folder = path.startswith(tuple(os.path.join(folder, "") for folder in self.selection.folders))
        is_match = any(matches_path(pattern, path) for pattern in self.selection.patterns)
        return path in self.selection.named or in_folder or is_match

    def _is_import(self, path: str) -> bool:
        """Return whether a named path is a gzip file to read as a log of its own.

        A compressed form of another selected log is not imported, because its lines would be read twice.
        """
        if not path.endswith(GZIP):
            return False
        logs = [uncompressed(path), original_path(uncompressed(path))]
        if is_dated(path):
            logs += without_numbers(path)
        return not any(map(self._selects, logs))

    def _imported(self, path: str, stat: FileStat) -> Iterator[tuple[str, FileStat]]:
        """Yield a complete gzip file with its uncompressed size. It is decompressed again only after a change."""
        measured, size = self._sizes.get(path, (None, None))
        if measured != stat:
            contents = GzipFiles(self.files)
            try:
                with open_file(contents, path) as handle:
                    size = contents.fstat(handle).size
            except OSError as error:
                self.left_out[path] = error.strerror or "unreadable"
                if error.strerror == INCOMPLETE:
                    self._sizes[path] = stat, None
                return
            self._sizes[path] = stat, size
            self.left_out.pop(path, None)
        if size is not None:
            yield path, stat._replace(size=size)

    def _walk(self, folder: str, depth: int) -> Iterator[str]:
        """Yield the regular files below a folder, recursively. Record in `left_out` what cannot be searched."""
        try:
            names = self.files.list(folder)
        except OSError as error:
            self.left_out[folder] = error.strerror or "unreadable"
            return
        for name in names:
            path = os.path.join(folder, name)
            if path.startswith(self.selection.excluded_folders) or self._is_excluded(path) or is_temporary_copy(path):
                continue
            try:
                kind = self.files.stat(path).kind
            except OSError as error:
                if not isinstance(error, FileNotFoundError):
                    self.left_out[path] = error.strerror or "unreadable"
                continue
            if kind == "file":
                yield path
            elif kind == "directory" and depth < MAX_DEPTH:
                yield from self._walk(path, depth + 1)
            elif kind == "directory":
                self.left_out[path] = TOO_DEEP
            elif is_folder(self.files, path):
                self.left_out[path] = "it is a link to a folder; add the link's path to `file` to read it"

    def _regular(self, path: str) -> Iterator[tuple[str, FileStat]]:
        """Yield (path, stat) if the path is a regular file that is uncompressed, or a gzip file to import.

        Otherwise note the reason in `left_out`. An excluded path is never noted. A missing file is noted only in the
        first scan.
        """
        if self._is_excluded(path):
            return
        try:
            stat = self.files.stat(path)
        except OSError as error:
            if self._is_first or not isinstance(error, FileNotFoundError):
                self.left_out[path] = error.strerror or "unreadable"
            return
        if stat.kind != "file":
            self.left_out[path] = "not a regular file"
        elif path in self._imports:
            yield from self._imported(path, stat)
        elif path.endswith(COMPRESSED_NAMES):
            self.left_out[path] = _COMPRESSED  # read only if it turns out to be a rotated file of a followed log
        else:
            yield path, stat
