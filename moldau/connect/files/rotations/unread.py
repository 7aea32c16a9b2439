"""Finds a log's rotated files, such as app.log.1, from which no line has been read.

No stored position describes their content, so they are chosen by name and time. Copies of known files are skipped.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from moldau.connect.files.file_system import FileStat
from moldau.connect.files.following.trackers import same_start
from moldau.connect.files.generations import HEAD_BYTES, SHORTEST_HEAD, has_head, head_of
from moldau.connect.files.gzip_files import GZIP, has_other_compression
from moldau.connect.files.rotations import rotation_names
from moldau.connect.files.rotations.locator import GenerationLocator
from moldau.connect.files.rotations.repeats import may_be_copy
from moldau.connect.files.rotations.search_state import ExaminedFiles, SearchedLog


class UnreadRotations:
    """Starts to track a log's rotated files that were never read.

    Use it after `GenerationLocator` has found the files that were read.
    """

    def __init__(self, log: SearchedLog, files: ExaminedFiles, locator: GenerationLocator) -> None:
        self._context = log.context
        self._log = log
        self._files = files
        self._locator = locator
        self.rotations: set[str] = set()  # all files that were recognized as rotations, read or not

    def track(self, *, retry: bool) -> list[str]:
        """Start to track the unread rotated files.

        Return the recent files that were skipped because their name or compression is not recognized.
        """
        context = self._context
        log = self._log
        files = self._files
        locator = self._locator
        candidates = self._candidates(locator.known_rotations())
        for path in files.oldest_first(list(candidates)):
            locator.claim(path, log.generations)
        known = locator.known_rotations()
        last = locator.last_path()
        self.rotations = known | candidates
        was_rotated = retry or last is None or not files.is_current(last)
        skipped: list[str] = []
        after_known = False
        for path in files.oldest_first(list(self.rotations)):
            stat = files.stats[path]
            after_known |= path in known
            if path in known or stat.id in context.trackers.by_id or not stat.size:
                continue
            if not log.generations and rotation_names.uncompressed(path) in context.generations.by_key:
                continue  # this file was already read as a separate log
            is_recent = stat.modified_ns > log.since_ns
            if has_other_compression(path):
                skipped += [path] if is_recent else []
            elif stat.id in context.repeats:
                context.track(path, stat.id, log.key, None)
            elif is_recent or after_known or self._has_unread_original() or not path.endswith(GZIP):
                is_new = is_recent or (after_known and was_rotated)
                with files.recording_errors(path, quiet=not is_new):
                    is_unread = self._is_unread(path, was_rotated=was_rotated) and is_new
                    if is_unread or self._arrived_late(path, after_known=after_known):
                        context.track(path, stat.id, log.key, None)
        return [*skipped, *self._unrecognized()] if was_rotated and log.generations and log.exists else skipped

    def _unrecognized(self) -> Iterator[str]:
        """Yield the recent, untracked files whose names are like the log's, but match no known rotation scheme."""
        target = self._log.target
        files = self._files
        for path, stat in files.stats.items():
            if path.startswith(target) or (self._locator.missing and target in rotation_names.without_numbers(path)):
                is_known = path in self.rotations or stat.id in self._context.trackers.by_id or files.is_current(path)
                if stat.modified_ns > self._log.since_ns and not is_known:
                    yield path

    def _candidates(self, known: set[str]) -> set[str]:
        """Return the files whose names suggest a rotation.

        Such a name has a usual form, or resembles the name of a rotated file in `known`.
        """
        log = self._log
        stats = self._files.stats
        candidates = {path for path in stats if log.has_usual_name(path) or log.is_in_olddir(path)}
        if not log.exists and not os.path.splitext(log.key)[1][1:].isalpha():
            return set()  # For example, worker.1 and worker.2 are separate logs if there is no file named worker.
        # Each naming scheme, with the modification time of the oldest file that uses it.
        schemes: dict[tuple[str, str, re.Pattern[str]], int] = {}
        for path in known:
            name = os.path.basename(path)
            original = next((stem for stem in log.file_names if rotation_names.around_stem(name, stem)), "\0")
            if log.exists or original != "\0":
                naming = os.path.dirname(path), original, rotation_names.scheme_of(name, original)
                schemes[naming] = min(stats[path].modified_ns, schemes.get(naming, stats[path].modified_ns))
        for (own_folder, original, scheme), oldest_ns in schemes.items():
            for folder in (own_folder, *self._later_dated_folders(own_folder)):
                listing = log.listings.of(folder)
                for path in listing.files if original == "\0" else listing.named_after(original):
                    is_in_range = folder == own_folder or listing.files[path].modified_ns >= oldest_ns
                    if is_in_range and scheme.fullmatch(rotation_names.uncompressed(os.path.basename(path))):
                        stats[path] = listing.files[path]
                        candidates.add(path)
        return {path for path in candidates if not self._files.is_current(path)}

    def _later_dated_folders(self, folder: str) -> list[str]:
        """Return the sibling folders with later dates, if `folder` has a name such as `2026-01`."""
        parent, name = os.path.split(folder)
        if not rotation_names.has_month(name) or folder in self._log.folders:
            return []
        scheme = rotation_names.scheme_of(name, "\0")
        siblings = self._log.listings.of(parent).folders
        return [other for other in siblings if other > folder and scheme.fullmatch(os.path.basename(other))]

    def _is_unread(self, path: str, *, was_rotated: bool) -> bool:
        """Return whether a rotated file has lines of its own, and is not just a copy of a known file."""
        if self._files.is_being_compressed(path):
            return False
        with self._files.open(path) as (handle, stat):
            if self._is_copy_of_current(handle, stat):
                return False
            # A gzip file may be the compressed form of a tracked file. Compare their contents, unless the gzip file is
            # both newer and shorter than the tracked file.
            for other in self._context.trackers.of(self._log.key) if path.endswith(GZIP) else ():
                may_be_original = other.stat.size <= stat.size or other.stat.modified_ns >= stat.modified_ns
                if may_be_original and self._context.trackers.is_copy(handle, stat.size, other):
                    return False
            head = self._context.files.pread(handle, HEAD_BYTES, 0)
            if any(self._is_older_copy(name, handle, head, stat) for name in self._log.generations):
                self._context.older_copies[stat.id] = stat
                return False
            # A rotation can go unnoticed: the log is copied and truncated, and the same first lines are written again.
            # In that case this file is the copy, and has the content that was read last.
            return was_rotated or self._context.generations.is_in(self._log.generations[-1], handle)

    def _has_unread_original(self) -> bool:
        """Return whether one of the log's tracked files is still unread and does not match the configured paths."""
        return any(file.generation is None and not file.matched for file in self._context.trackers.of(self._log.key))

    def _arrived_late(self, path: str, *, after_known: bool) -> bool:
        """Return whether a rotated file is unread although it is old, because it arrived after the newer log.

        This happens with rsync, which delivers the new log first.
        """
        if not (after_known or self._has_unread_original()) or not self._is_unread(path, was_rotated=True):
            return False
        with self._files.open(path) as (handle, stat):
            if self._context.generations.held_by(self._log.generations, handle):
                return False
            originals = self._context.trackers.unread_originals(self._log.key, handle)
        return after_known or any(stat.modified_ns > original.stat.modified_ns for original in originals)

    def _is_copy_of_current(self, handle: int, stat: FileStat) -> bool:
        """Return whether an open rotated file may be a copy of the beginning of the log's current file."""
        if self._log.current is None:
            return False
        self._files.stats[self._log.key] = self._log.current
        with self._files.open(self._log.key) as (current, _):
            return may_be_copy(self._context.generations, handle, stat, current)

    def _is_older_copy(self, name: str, handle: int, head: bytes, stat: FileStat) -> bool:
        """Return whether a file is an early copy of a log file, made before the last lines were written.

        `name` identifies the log file's content. If the result is True, that content is no longer reported as missing.
        """
        position = self._log.positions[name]
        original = self._locator.paths.get(name)
        if stat.size >= position.end or head[:1] == b"\0" or not has_head(name, head):
            return False
        if name in self._locator.paths and stat.modified_ns > position.seen_ms * 1_000_000:
            return False
        if (holder := self._files.stats.get(original or "")) and stat.modified_ns > holder.modified_ns:
            return False
        if head_of(name)[0] < min(SHORTEST_HEAD, stat.size):
            return False
        # Compare with the original file if it exists, because equal first bytes may be just a common banner.
        if original is not None:
            with self._files.open(original) as (other, _):
                if not same_start(self._context.files, handle, other, stat.size):
                    return False
        if self._locator.missing == name:
            self._locator.missing = None
        return True
