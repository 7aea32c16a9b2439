"""Finds rotated files that a normal scan does not notice.

A scan misses a rotation if the log was created and rotated between two polls, or if the log seems only to have grown.
This module therefore looks periodically for names such as `app.log.1` and `app.log-20261124`, with or without gzip.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress

from moldau.connect.files.file_system import FileStat, open_file
from moldau.connect.files.following.follow_context import FollowContext
from moldau.connect.files.gzip_files import copied_ns
from moldau.connect.files.rotations.listings import DirectoryListings
from moldau.connect.files.rotations.rotation_names import (
    is_dated,
    is_usual_rotation,
    original_path,
    uncompressed,
    without_numbers,
)
from moldau.connect.files.watching.discovery import MANY_FILES, FileFinder
from moldau.connect.files.watching.globs import matches

# The pause between two searches. It is longer with many files, because a search costs as much as a full scan.
_PAUSE_MS = 1_000
_MANY_FILES_PAUSE_MS = 10_000
_ROTATION_SUFFIX = "[.-][0-9o]*"  # a glob for suffixes that are a number, a date or "old"


class OrphanedRotations:
    """Looks periodically for new rotated files that are not tracked, and reports each file once."""

    def __init__(self, context: FollowContext, finder: FileFinder) -> None:
        self.searched_ms: int | None = None
        self._context = context
        self._finder = finder
        self._due_ms = 0
        self._reported: set[FileStat] = set()

    def take_keys(self, listings: DirectoryListings) -> set[str]:
        """Return the paths of the logs that have a new, untracked rotated file. Call it after a full scan.

        Each file counts only once. The result is empty during the pause between two searches.
        """
        context = self._context
        clock = self._context.clock
        if clock.running_since_ms is None or clock.now_ms < self._due_ms:
            return set()
        self.searched_ms = clock.now_ms
        self._due_ms = clock.now_ms + (_PAUSE_MS if len(self._finder.matched) < MANY_FILES else _MANY_FILES_PAUSE_MS)
        keys = set()
        present = set()
        for key, path in self._candidates(listings):
            with suppress(OSError):
                stat = context.plain_files.stat(path)
                if stat.kind == "file" and stat not in self._reported and stat.id not in context.trackers.by_id:
                    is_recent = copied_ns(context.plain_files, path, stat) // 1_000_000 > clock.running_since_ms
                    if is_recent and (key in self._finder.matched or not self._is_of_namesake(key, path)):
                        keys.add(key)
                present.add(stat)
        self._reported = present
        return keys

    def _candidates(self, listings: DirectoryListings) -> Iterator[tuple[str, str]]:
        """Yield (log path, file path) for each file that is named like a rotated log, such as `app.log.1`.

        The log itself need not exist.
        """
        finder = self._finder
        selection = self._finder.selection
        for name, key in ({path: path for path in selection.named} | finder.olddirs).items():
            if listings.has_rotations(name) and (self._is_followed(key) or finder.awaits(key)):
                paths = listings.of(os.path.dirname(name)).named_after(os.path.basename(name))
                yield from ((key, path) for path in paths if is_usual_rotation(path, (name,)))
        paths = list(finder.compressed())
        for pattern in selection.patterns:
            paths += matches(self._context.plain_files, pattern + _ROTATION_SUFFIX, {})
        for path in paths:
            key = original_path(uncompressed(path))
            if key == uncompressed(path) or path in finder.matched or path.startswith(selection.excluded_folders):
                continue
            if self._is_followed(key) or (not self._is_rotation(key) and finder.awaits(key)):
                yield finder.owner_of(key) or key, path

    def _is_followed(self, key: str) -> bool:
        """Return whether a log is followed under this path. A file with several paths is followed under only one."""
        return key in self._finder.matched and key in self._context.trackers.by_key

    def _is_of_namesake(self, key: str, path: str) -> bool:
        """Return whether the file at `path` was already read as part of another log.

        Only logs with the same file name as `key` are checked, such as `b/app.log` for `a/app.log`.

        Raise OSError if the file is unreadable.
        """
        files = self._context.files
        generations = self._context.generations
        suffix = f"/{os.path.basename(key)}"
        others = (names for other, names in generations.by_key.items() if other != key and other.endswith(suffix))
        if not (theirs := [name for names in others for name in names]):
            return False
        with open_file(files, path) as handle:
            return bool(generations.held_by(theirs, handle))

    def _is_rotation(self, path: str) -> bool:
        """Return whether `path` is a dated rotation of a known log, such as `app-20261124.log` for `app.log`."""
        known = self._context.generations.by_key
        return is_dated(path) and any(key in known or key in self._finder.matched for key in without_numbers(path))
