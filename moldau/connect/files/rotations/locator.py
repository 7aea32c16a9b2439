"""Finds where a log's earlier files are after a rotation, so that reading continues in them.

A *generation* identifies one file's content, wherever that content is now. A renamed file is recognized by its inode. A
copied or compressed file is recognized by its content.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable
from contextlib import suppress

from moldau.connect.files.file_system import FileId, open_file
from moldau.connect.files.generations import HEAD_BYTES, has_head, head_of, inode_of
from moldau.connect.files.gzip_files import GZIP, LENGTH_MODULUS, copied_ns, has_other_compression, peek_gzip
from moldau.connect.files.rotations import rotation_names
from moldau.connect.files.rotations.listings import DirectoryListing
from moldau.connect.files.rotations.repeats import find_repeats
from moldau.connect.files.rotations.search_state import SHORTEST_PROOF, ExaminedFiles, SearchContext, SearchedLog

_MAX_UNRELATED_FILES = 1000  # the maximum number of files with unrelated names that are compared by content


class GenerationLocator:
    """Finds where each known file (generation) of a log is now, and starts to track it there."""

    def __init__(self, log: SearchedLog, files: ExaminedFiles) -> None:
        self._context = log.context
        self._log = log
        self._files = files
        # The current path of each known file that was found. It is None if the file is deleted but still open.
        self.paths: dict[str, str | None] = {}
        self.missing: str | None = None  # the id of the log's newest known file, if that file was not found
        self._folders: list[DirectoryListing] = []  # the folders that were searched last
        # Files that have the same content as a known file, but are too old to be that file.
        self._outdated: set[str] = set()
        self._ambiguous: set[str] = set()  # files with the same first bytes and length as another file

    def run(self, *, may_be_rotated: bool) -> None:
        """Find where the log's known files are now. Widen the search if the newest known file is missing."""
        log = self._log
        listings = self._log.listings
        is_nearby = listings.is_rotated_nearby(log.key)
        self._locate(wide=not is_nearby and may_be_rotated, finds_repeats=True)
        if self._lacks_last() and (log.exists or (not is_nearby and listings.is_rotated_nearby(log.key, wide=True))):
            self._locate(wide=True, finds_repeats=not is_nearby)
        if self._lacks_last() and log.exists:
            self._locate_among_unrelated()
        if log.generations and log.generations[-1] not in self.paths:
            self.missing = log.generations[-1]

    def last_path(self) -> str | None:
        """Return the current path of the log's newest known file, or None if the path is unknown."""
        return self.paths.get(self._log.generations[-1]) if self._log.generations else None

    def known_rotations(self) -> set[str]:
        """Return the paths at which the log's known files were found, except the log's current file."""
        return {path for path in self.paths.values() if path is not None and not self._files.is_current(path)}

    def claim(self, path: str, names: list[str], *, quiet: bool = False) -> None:
        """If the file at `path` has the content of a known file, resume reading at that file's stored position.

        `names` has the ids of the known files to compare with. A known file whose path was already found is skipped.
        """
        context = self._context
        stat = self._files.stats[path]
        wanted = [name for name in reversed(names) if self.paths.get(name) is None]
        wanted = [name for name in wanted if not context.generations.was_truncated(name, path, stat.id, surely=True)]
        if not wanted or stat.id in context.trackers.by_id or path in self.paths.values():
            return
        if stat.id in context.repeats or path in self._outdated or has_other_compression(path):
            return
        name = None
        size = 0
        with self._files.recording_errors(path, quiet=quiet):
            name, size = self._content_of(path, wanted)
        if name is None:
            return
        is_open = name in self.paths  # the deleted original is still being read
        self.paths[name] = path
        if is_open and not self._drop_original(name, path, size):
            return
        if not path.endswith(GZIP) or path == self._log.key or size > self._log.positions[name].end:
            context.track(path, stat.id, self._log.key, name)
        else:
            context.finished_gzips[name] = stat

    def _lacks_last(self) -> bool:
        """Return whether the log's newest known file has not been found. Return False if it has no known files."""
        return bool(self._log.generations) and self.last_path() is None

    def _locate(self, *, wide: bool, finds_repeats: bool) -> None:
        """Search the folders near the log for its known files: first by inode, then by time, then by content alone."""
        log = self._log
        files = self._files
        self._folders = [listing for path in log.paths for listing in log.listings.around(path, wide=wide)]
        for folder in log.folders:
            if (error := log.listings.of(folder).error) is not None:
                self._context.left_out[folder] = f"{error}: the folder cannot be searched for rotated files"
        self._locate_by_inode()
        for listing in self._folders:
            files.stats.update(log.related_files(listing))
        ordered = sorted(files.oldest_first(list(files.stats)), key=lambda path: not log.has_usual_name(path))
        self._claim_by_time(path for path in ordered if log.may_be_rotation(path) and log.may_hold_generation(path))
        if finds_repeats:
            self._note_repeats()
        for path in filter(log.may_hold_generation, ordered):
            self.claim(path, log.generations)

    def _locate_by_inode(self) -> None:
        """Find the log's known files that are already tracked, or that still have their original inode."""
        generations = self._context.generations
        trackers = self._context.trackers.of(self._log.key)
        for tracker in trackers:
            if not tracker.matched and (listing := self._folder_with(tracker.id)):
                tracker.path = listing.by_id[tracker.id]  # update the path, so that a renamed file can be reopened
        held = {tracker.generation: tracker.id for tracker in trackers}
        for name in self._log.generations:
            file_id = held.get(name) or inode_of(name)
            listing = self._folder_with(file_id)
            path = None if listing is None or file_id is None else listing.by_id[file_id]
            if path is not None and name not in held and generations.has_reused_inode(name, path):
                continue
            if listing is not None and path is not None:
                self._files.stats[path] = listing.files[path]
            if name in held:
                self.paths[name] = path
            elif path is not None and not generations.was_truncated(name, path, self._files.stats[path].id):
                self.claim(path, [] if name in self.paths else [name])

    def _folder_with(self, file_id: FileId | None) -> DirectoryListing | None:
        """Return the listing of the searched folder that contains this file, or None."""
        return next((listing for listing in self._folders if file_id in listing.by_id), None)

    def _claim_by_time(self, oldest_first: Iterable[str]) -> None:
        """Match rotated files to the log's known files by their modification times.

        Content alone is not enough, because several files may have the same lines. Each rotated file is therefore
        compared with one candidate: the newest known file that already existed when the rotated file was last modified.
        """
        times = self._context.generations.modified_ms
        is_wanted = any(self.paths.get(name) is None for name in self._log.generations if name in times)
        for path in oldest_first if is_wanted else ():
            stat = self._files.stats[path]
            for time_ns in sorted({stat.modified_ns, copied_ns(self._context.plain_files, path, stat)}):
                begun = [name for name in self._log.generations if times.get(name, math.inf) <= time_ns // 1_000_000]
                self.claim(path, [max(reversed(begun), key=times.__getitem__)] if begun else [])

    def _note_repeats(self) -> None:
        """Tell apart the log's files that have equal content.

        One such file may be the newest file that was already read. Others may be new files, to which the application
        wrote the same lines again. The new files are recorded, so that they are read too.
        """
        context = self._context
        log = self._log
        stats = {path: stat for path, stat in self._files.stats.items() if path == log.key or log.may_be_rotation(path)}
        may_be_equal = len({stat.size for stat in stats.values()}) < len(stats) or any(GZIP in path for path in stats)
        if may_be_equal and any(stat.id not in context.trackers.by_id for stat in stats.values()):
            last = self.last_path()
            paths = (rotation_names.uncompressed(last), last) if last and last != log.key else ()
            holder = next((path for path in paths if path in stats), None)
            repeats = find_repeats(log, stats, holder)
            context.repeats.update(stats[path].id for path in repeats.paths)
            self._outdated.update(repeats.outdated)
            self._ambiguous.update(repeats.lookalikes)
            if repeats.original is not None:
                self.claim(repeats.original, log.generations[-1:])

    def _locate_among_unrelated(self) -> None:
        """Look for the log's newest known file among recent files whose names are unrelated to the log's name."""
        stats = self._files.stats
        others = {path: stat for listing in self._folders for path, stat in listing.files.items() if path not in stats}
        for path in sorted(others, key=lambda path: -others[path].modified_ns)[:_MAX_UNRELATED_FILES]:
            if self._lacks_last() and self._log.can_match_by_content(path):
                stats[path] = others[path]
                self.claim(path, self._log.generations[-1:], quiet=True)
                if self._lacks_last():
                    del stats[path]

    def _drop_original(self, name: str, path: str, size: int) -> bool:
        """Switch from a deleted but still open file to its copy at `path`, if possible. Return whether that happened.

        The switch happens only if the copy is longer than the original, or if the copy now has the original's path (as
        after rsync). Otherwise the original stays open, because a writer may still append to it.
        """
        trackers = self._context.trackers
        original = trackers.holders(self._log.key, name)[0]
        if size <= original.stat.size and path != original.path:
            self._context.older_copies[self._files.stats[path].id] = self._files.stats[path]
            return False
        with self._files.recording_errors(path), self._files.open(path) as (handle, _):
            if trackers.is_copy(handle, original.stat.size, original):
                trackers.remove(original)
                return True
        return False

    def _content_of(self, path: str, names: list[str]) -> tuple[str | None, int]:
        """Identify a file by its content. Return the matching entry of `names` (or None), and the content's size.

        `names` lists known files (generations). A gzip file is not fully decompressed if its first bytes and its
        trailer identify it.
        """
        if path.endswith(GZIP):
            first = peek_gzip(self._context.plain_files, path)
            names = [name for name in names if has_head(name, first.head)]
            may_be_other = path in self._ambiguous or self._files.stats[path].modified_ns > self._log.since_ns
            for name in names:
                end = self._log.positions[name].end
                is_certain = head_of(name)[0] >= min(HEAD_BYTES, end) and first.head[:1] != b"\0"
                is_certain &= end <= HEAD_BYTES or not may_be_other
                is_whole = is_certain and (first.length - end) % LENGTH_MODULUS == 0
                if is_whole or self._context.finished_gzips.get(name) == self._files.stats[path]:
                    return name, end
        if not names:
            return None, 0
        with self._files.open(path) as (handle, stat):
            held = self._context.generations.held_by(names, handle)
            return max(held, key=lambda name: self._log.positions[name].end, default=None), stat.size


def claim_copies(context: SearchContext, paths: list[str], keys: Iterable[str]) -> None:
    """Recognize archived copies of known logs, and resume them at their stored positions.

    `paths` has the files to examine, and `keys` has the paths of the logs. This finds copies of a log's older files.
    The normal search for rotated files does not look for such copies.
    """
    heads: dict[int, dict[int, list[str]]] = {}  # known files, by the length and CRC of their first bytes
    for key in keys:
        held = {tracker.generation for tracker in context.trackers.of(key)}
        for name in context.generations.by_key.get(key, ()):
            if name not in held and context.generations.positions[name].end >= SHORTEST_PROOF:
                length, check = head_of(name)
                heads.setdefault(length, {}).setdefault(check, []).append(name)
    for path in paths if heads else ():
        # Ignore errors here, because the first read of the file reports them.
        with suppress(OSError), open_file(context.files, path) as handle:
            head = context.files.pread(handle, HEAD_BYTES, 0)
            for names in (by_check.get(zlib.crc32(head[:length]), []) for length, by_check in heads.items()):
                for name in names:
                    key = context.generations.positions[name].key
                    if rotation_names.looks_archived(path, key) and context.generations.is_in(name, handle):
                        context.track(path, context.plain_files.fstat(handle).id, key, name)
                        names.remove(name)
                        break
