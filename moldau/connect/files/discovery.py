"""Finds the files to follow: named files, and the regular files in directories or matched by patterns."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence

from moldau.connect.files.file_system import COMPRESSED_NAMES, FileStat, LogFiles, is_folder
from moldau.connect.files.globs import MAX_DEPTH, TOO_DEEP, matches, matches_path
from moldau.connect.files.rotation_names import is_temporary_copy, original_path


class FileFinder:
    """Scans again on each call. `left_out` receives the reasons why files are excluded."""

    def __init__(
        self,
        files: LogFiles,
        named: Sequence[str],
        folders: Sequence[str],
        patterns: Sequence[str],
        without: Sequence[str],
        left_out: dict[str, str],
        is_excluded: Callable[[str], bool] | None = None,
    ) -> None:
        self._is_excluded = is_excluded or (lambda _path: False)
        self.named = list(named)
        self.left_out = left_out
        self._files = files
        self._folders = list(folders)
        self._patterns = list(patterns)
        self._without = tuple(without)
        self._is_first = True

    def find(self, is_wanted: Callable[[str], bool] | None = None) -> Iterator[tuple[str, FileStat]]:
        """The path and stat of each file. `is_wanted` selects among the named ones."""
        # A file comes before its rotations: if two files hold the same content, the first one owns it.
        for path in filter(is_wanted, self.named):
            yield from self._regular(path)
        walked = [path for folder in self._folders for path in self._walk(folder, 0)]
        for pattern in self._patterns:
            found = matches(self._files, pattern, self.left_out)
            fitting = [path for path in found if not path.startswith(self._without) and not is_temporary_copy(path)]
            if self._is_first and not fitting:
                self.left_out[pattern] = "no file matches it"
            walked += fitting
        walked.sort(key=lambda path: (original_path(path), len(path), path))
        for path in walked:
            yield from self._regular(path)
        self._is_first = False

    def awaits(self, path: str) -> bool:
        """Whether there is no such file, but one would probably be followed."""
        if self._is_excluded(path):
            return False
        try:
            self._files.stat(path)
        except OSError:
            in_folder = path.startswith(tuple(os.path.join(folder, "") for folder in self._folders))
            return path in self.named or in_folder or any(matches_path(pattern, path) for pattern in self._patterns)
        return False

    def forget_gone(self) -> None:
        """Drop the reasons for deleted files, except for configured paths."""
        given = {*self.named, *self._folders, *self._patterns}
        for path in self.left_out.keys() - given:
            try:
                self._files.stat(path)
            except OSError:
                del self.left_out[path]

    def _walk(self, folder: str, depth: int) -> Iterator[str]:
        try:
            names = self._files.list(folder)
        except OSError as error:
            self.left_out[folder] = error.strerror or "unreadable"
            return
        for name in names:
            path = os.path.join(folder, name)
            if path.startswith(self._without) or self._is_excluded(path) or is_temporary_copy(path):
                continue
            try:
                kind = self._files.stat(path).kind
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
            elif is_folder(self._files, path):
                self.left_out[path] = "a link to a folder: name it to have it read"

    def _regular(self, path: str) -> Iterator[tuple[str, FileStat]]:
        if self._is_excluded(path):
            return
        try:
            found = self._files.stat(path)
        except OSError as error:
            if self._is_first or not isinstance(error, FileNotFoundError):
                self.left_out[path] = error.strerror or "unreadable"
            return
        if found.kind != "file":
            self.left_out[path] = "not a regular file"
        elif path.endswith(COMPRESSED_NAMES):
            self.left_out[path] = "compressed"  # read only as the rotation of a known generation
        else:
            yield path, found
