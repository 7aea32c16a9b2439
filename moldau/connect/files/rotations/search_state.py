"""Holds the state of a search for a log's rotated files.

A *rotation* is a rotated file, such as `app.log.1`. A *generation* identifies one file's content, even after the file
is renamed.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from moldau.connect.files.file_system import FileId, FileStat, LogFiles, open_file, resolved
from moldau.connect.files.following.trackers import TrackedFiles
from moldau.connect.files.generations import FileGenerations
from moldau.connect.files.gzip_files import GZIP
from moldau.connect.files.rotations import rotation_names
from moldau.connect.files.rotations.listings import DirectoryListing, DirectoryListings

SHORTEST_PROOF = 32  # the minimum number of equal bytes that identify a file by content alone


@dataclass(slots=True)
class SearchContext:
    """The state that all searches for rotated files share within one `FileFollower`.

    `track(path, file_id, key, generation)` starts to follow a file.
    """

    plain_files: LogFiles
    files: LogFiles  # a view of `plain_files` in which gzip files appear uncompressed
    generations: FileGenerations
    trackers: TrackedFiles
    track: Callable[[str, FileId, str, str | None], None]
    # Finds the log that rotates its files into a given folder. For example, it maps old/app.log to app.log if the
    # rotated files of app.log are moved to old/.
    owner_of: Callable[[str], str | None]
    left_out: dict[str, str]
    finished_gzips: dict[str, FileStat] = field(default_factory=dict)  # fully read gzip files, by generation
    # Copied files that can be skipped, because all their lines were read from another file.
    older_copies: dict[FileId, FileStat] = field(default_factory=dict)
    # Files that look like copies but must be read, because the application wrote the same lines again.
    repeats: set[FileId] = field(default_factory=set)

    def forget_except(self, present: Container[FileStat]) -> None:
        """Drop stale entries from the caches of files that need no reading.

        A gzip file is dropped if it has no stored read position. A copied file is dropped if it is not in `present`.
        """
        self.finished_gzips = {
            name: gzip for name, gzip in self.finished_gzips.items() if name in self.generations.positions
        }
        self.older_copies = {file_id: copy for file_id, copy in self.older_copies.items() if copy in present}


class SearchedLog:
    """Describes a log at the start of a search for its rotated files, and tests which files may belong to it."""

    def __init__(self, context: SearchContext, listings: DirectoryListings, key: str, since_ms: int) -> None:
        self.context = context
        self.listings = listings
        self.key = key
        self.positions = context.generations.positions
        # The ids of the log's known files, oldest first.
        self.generations = list(context.generations.by_key.get(key, ()))
        # A file that was modified after this time may have unread lines.
        self.since_ns = max([since_ms, *(self.positions[name].seen_ms for name in self.generations)]) * 1_000_000
        self.target = resolved(context.plain_files, key)
        self.paths = list(dict.fromkeys((self.target, key)))
        self.folders = [os.path.dirname(path) for path in self.paths]
        self.file_names = list(dict.fromkeys(map(os.path.basename, self.paths)))
        self.current = listings.of(os.path.dirname(key)).files.get(key)  # the file that has the log's path now
        self.exists = self.current is not None

    def has_little_content(self) -> bool:
        """Return whether too little of the log's newest file was read to recognize that file by its content."""
        return not self.generations or self.positions[self.generations[-1]].end < SHORTEST_PROOF

    def related_files(self, listing: DirectoryListing) -> dict[str, FileStat]:
        """Return the files of a folder whose names contain the name of the log or of its symlink target."""
        return {path: listing.files[path] for name in self.file_names for path in listing.named_after(name)}

    def has_usual_name(self, path: str) -> bool:
        """Return whether a file is next to the log and has a usual rotation name, such as `app.log.1`."""
        return rotation_names.is_usual_rotation(path, self.paths)

    def may_be_rotation(self, path: str) -> bool:
        """Return whether a file is named like a rotated file of this log, regardless of its folder."""
        return self.has_usual_name(path) or self.listings.is_named_for(path, self.key)

    def may_hold_generation(self, path: str) -> bool:
        """Return whether a file could belong to this log, judging by its name and folder."""
        return path in self.paths or self._is_beside(path) or self.can_match_by_content(path)

    def can_match_by_content(self, path: str) -> bool:
        """Return whether matching content is enough to identify `path` as a rotated file of this log.

        Equal content is not always enough, because another program's log can begin with the same lines.
        """
        if not self.generations or not self.exists:
            return bool(self.generations) and self.listings.is_named_for(path, self.key)
        folder = os.path.dirname(path)
        other_logs = {os.path.join(folder, name) for name in self.file_names}.difference(self.paths)
        if not self._is_beside(path) and any(other in self.listings.of(folder).files for other in other_logs):
            return False  # The other folder has its own log of this name, and the file belongs to it.
        if self.has_little_content():
            return self.is_in_olddir(path, is_likely=self.is_in_selected_archive(path) or self._is_in_subfolder(path))
        return rotation_names.looks_archived(path, self.target)

    def is_in_olddir(self, path: str, *, is_likely: bool = False) -> bool:
        """Return whether a file was rotated from this log into a separate folder, such as logrotate's `olddir`.

        Normally, the folder must already be known to belong to this log. With `is_likely`, another folder is accepted
        on two conditions: the log has no rotated files in its own folder, and no log of the same name was read in the
        other folder.
        """
        if not self.may_be_rotation(path):
            return False
        # If no line of the log was read yet, contents cannot be compared. Assume that a subfolder holds the log's
        # rotated files, as with logrotate's `olddir`.
        is_likely |= not self.generations and self._is_in_subfolder(path)
        is_unclaimed = is_likely and self.path_beside(path) not in self.context.generations.by_key
        if is_unclaimed and not self.listings.has_rotations(self.key):
            return True
        return self.context.owner_of(self.path_beside(path)) == self.key

    def is_in_selected_archive(self, path: str) -> bool:
        """Return whether a file is in an archive folder for this log.

        A folder counts as an archive if the connector's patterns match rotated files in it, such as `app.log.1`, but no
        current `app.log`.
        """
        return os.path.dirname(path) in self.listings.archives.get(os.path.basename(self.key), ())

    def path_beside(self, path: str) -> str:
        """Return the path that the log would have in the folder of `path`."""
        return os.path.join(os.path.dirname(path), os.path.basename(self.key))

    def _is_beside(self, path: str) -> bool:
        """Return whether a file is in the log's folder.

        If the log no longer exists, the file must also be named like a rotated file, such as `app.log.1`.
        """
        return os.path.dirname(path) in self.folders and (self.exists or self.has_usual_name(path))

    def _is_in_subfolder(self, path: str) -> bool:
        return os.path.dirname(os.path.dirname(path)) == os.path.dirname(self.key)


@dataclass(slots=True)
class ExaminedFiles:
    """The files that one search considers, and the errors from reading these files."""

    _log: SearchedLog
    stats: dict[str, FileStat] = field(default_factory=dict)  # by path, from the directory listings
    unreadable: dict[str, str] = field(default_factory=dict)  # the reason, by path
    incomplete: bool = False  # A file was being moved or compressed, so the search must be repeated soon.
    saw_move: bool = False

    def is_current(self, path: str) -> bool:
        """Return whether a path leads to the log's current file."""
        return self._log.current is not None and self.stats[path].id == self._log.current.id

    def is_being_compressed(self, path: str) -> bool:
        """Return whether a path is a gzip file whose uncompressed original still exists."""
        return path.endswith(GZIP) and rotation_names.uncompressed(path) in self.stats

    def oldest_first(self, paths: list[str]) -> list[str]:
        """Sort rotated files from oldest to newest, and put the log's current file last."""
        times = {path: self.stats[path].modified_ns for path in paths if not self.is_current(path)}
        return [*rotation_names.oldest_first(times, trust_times=True), *(path for path in paths if path not in times)]

    @contextmanager
    def open(self, path: str) -> Iterator[tuple[int, FileStat]]:
        """Yield a file's descriptor and state. Raise FileNotFoundError if another file has taken the path."""
        with open_file(self._log.context.files, path) as handle:
            if (stat := self._log.context.files.fstat(handle)).id != self.stats[path].id:
                raise FileNotFoundError(path)
            yield handle, stat

    @contextmanager
    def recording_errors(self, path: str, *, quiet: bool = False) -> Iterator[None]:
        """Catch and record an OSError from reading a file. With `quiet`, record only whether the file has moved."""
        try:
            yield
        except OSError as error:
            self.saw_move |= isinstance(error, FileNotFoundError)
            self.incomplete |= not (quiet or isinstance(error, PermissionError))
            has_original = (original := rotation_names.uncompressed(path)) != path and original in self.stats
            if not (quiet or has_original or isinstance(error, FileNotFoundError)):
                self.unreadable[path] = error.strerror or "unreadable"
