"""The source searches for the rotated files of each log, and reads them oldest first.

- A partly read file is found by its inode or content, under any name. It may be next to the log or its symlink target,
  in a subdirectory, or in a sibling directory. With a usual name, it may be in any directory that `file` covers.
- If that file is not found, a warning gives the byte after which lines may be lost. Deleting a file that the running
  connector has read completely causes no warning.
- An unread rotation is found if its name differs from that file's name only in numbers and dates, or looks like
  `app.log.1`, `app.log-20261124` or `app-2026-11-24.log`. It may be in a later directory with a date, such as
  `2026-02/` after `2026-01/`.
- A warning lists the rotations that are compressed with anything but gzip. If the partly read file has an unusual name,
  the warning also lists the files next to it that changed meanwhile. These files are not read.
- While a log's rotations are being renamed or compressed, its unread files wait for up to `files.copy.wait.ms`. That
  keeps the order.

Implementation:
1. A generation that was read before is found by its inode, or by its content if it was copied or compressed.
2. The name under which it is found shows the naming scheme. Newer files with such names were never read.

The search covers the path's folder, that of a symbolic link's target, and their subfolders. If the last generation is
not there, it also covers the folders beside them, and all with selected rotations of that name. If it is not there
either, that is reported.
"""

from __future__ import annotations

import math
import os
import re
import zlib
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from moldau.connect.files.file_system import COMPRESSED_NAMES, FileId, FileStat, LogFiles, resolved
from moldau.connect.files.following.trackers import TrackedFile, TrackedFiles, open_with_stat, same_start
from moldau.connect.files.generations import HEAD_BYTES, SHORTEST_HEAD, FileGenerations, has_head, head_of, inode_of
from moldau.connect.files.gzip_files import GZIP, LENGTH_MODULUS, copied_ns, peek_gzip
from moldau.connect.files.rotations import rotation_names
from moldau.connect.files.rotations.listings import DirectoryListing, DirectoryListings
from moldau.connect.files.rotations.repeats import Copy, find_repeats, may_be_copy, prefix_size
from moldau.connect.files.rotations.replacements import BACKUP_SUFFIX
from moldau.connect.files.rotations.search_schedule import Layout
from moldau.connect.files.watching.discovery import MANY_FILES

_SHORTEST_PROOF = 32  # bytes that must match if a file's name has nothing in common with the followed one
_CLOSING_NS = 60 * 10**9  # a rotation may be written or compressed a little after its successor was created
_MAX_UNRELATED_FILES = 1000  # files with unrelated names that are compared


@dataclass(slots=True)
class SearchContext:
    """What all searches of a follower use. `track(path, file_id, key, generation)` starts to follow a file."""

    plain_files: LogFiles
    files: LogFiles  # with gzip files uncompressed
    generations: FileGenerations
    trackers: TrackedFiles
    track: Callable[[str, FileId, str, str | None], None]
    owner_of: Callable[[str], str | None]  # see `FileFinder.owner_of`
    left_out: dict[str, str]
    finished_gzips: dict[str, FileStat] = field(default_factory=dict)  # by generation: not to be uncompressed again
    older_copies: dict[FileId, FileStat] = field(default_factory=dict)  # files with only lines that were read elsewhere
    repeats: set[FileId] = field(default_factory=set)  # of the last search: files that are new despite a known content

    def forget_except(self, present: Container[FileStat]) -> None:
        """Forget the files that are gone."""
        self.finished_gzips = {
            name: gzip for name, gzip in self.finished_gzips.items() if name in self.generations.positions
        }
        self.older_copies = {file_id: copy for file_id, copy in self.older_copies.items() if copy in present}


def was_copied_and_rewritten(
    sources: SearchContext, listings: DirectoryListings, tracker: TrackedFile, *, is_first_scan: bool
) -> bool:
    """Return whether a file was copied, truncated and given the same content again, as a daily job's log may be.

    A log that is appended to is longer than its copy if it is newer. One that is newer and equal was written again,
    and so was one that lacks the copy's last lines.
    """
    stat, position = tracker.stat, tracker.position
    if position is None or tracker.path != tracker.key or stat.modified_ns <= position.seen_ms * 1_000_000:
        return False
    is_complete, seen_ns = stat.size == position.end, position.seen_ms * 1_000_000
    if tracker not in sources.trackers or not (is_complete or is_first_scan or listings.has_rotations(tracker.key)):
        return False
    if not _is_unchanged(sources.files, tracker):
        return False
    may_be_header = is_first_scan and position.end <= HEAD_BYTES  # with which the log begins after each truncation
    is_wide = (is_complete or may_be_header) and not _is_rotated_nearby(listings, tracker.key)
    near, name = listings.around(tracker.key, wide=False), os.path.basename(tracker.key)
    for listing in listings.around(tracker.key, wide=is_wide):
        for path in listing.named_after(name):
            namesake = os.path.join(os.path.dirname(path), name)
            if not is_complete and namesake in sources.generations.by_key and listing not in near:
                continue  # another followed log may have the same header
            if listing.files[path].modified_ns >= stat.modified_ns or not _is_named_for(listings, path, tracker.key):
                continue
            if copied_ns(sources.plain_files, path, listing.files[path]) > seen_ns:
                with suppress(OSError):
                    handle, copy = open_with_stat(sources.files, path)
                    try:
                        if sources.trackers.is_copy(handle, copy.size, tracker):
                            is_rewritten = copy.size == stat.size
                        else:  # both continue the same lines, in different ways
                            is_rewritten = sources.generations.is_in(tracker.generation or "", handle)
                        if is_rewritten:
                            return _is_unchanged(sources.files, tracker)
                    finally:
                        sources.files.close(handle)
    return False


def _is_unchanged(files: LogFiles, tracker: TrackedFile) -> bool:
    """A write sets the time before the size."""
    with suppress(OSError):
        return files.stat(tracker.path) == tracker.stat
    return False


def _is_rotated_nearby(listings: DirectoryListings, key: str, *, wide: bool = False) -> bool:
    """Whether a key has rotations in or below its folder, or with `wide` beside it. The nearest are its own."""
    name = os.path.basename(key)
    paths = (path for listing in listings.around(key, wide=wide) for path in listing.named_after(name))
    return any(_is_named_for(listings, path, key) for path in paths)


def _is_named_for(listings: DirectoryListings, path: str, key: str) -> bool:
    """Whether a file has a usual name of the key's rotations, and is not beside another log with the key's name."""
    folder = os.path.dirname(path)
    namesake = os.path.join(folder, os.path.basename(key))
    is_free = namesake == key or namesake not in listings.of(folder).files
    return is_free and rotation_names.is_usual_rotation(path, (namesake,))


def claim_copies(sources: SearchContext, paths: list[str], keys: Iterable[str]) -> None:
    """Recognize, among followed files, the copies of earlier generations that no search had a reason to look for."""
    heads: dict[int, dict[int, list[str]]] = {}  # generations by the length and the CRC of their head
    for key in keys:
        held = {each.generation for each in sources.trackers.of(key)}
        for name in sources.generations.by_key.get(key, ()):
            if name not in held and sources.generations.positions[name].end >= _SHORTEST_PROOF:
                length, check = head_of(name)
                heads.setdefault(length, {}).setdefault(check, []).append(name)
    for path in paths if heads else ():
        with suppress(OSError):  # it is reported when the file is opened for reading
            handle = sources.files.open(path)
            try:
                head = sources.files.pread(handle, HEAD_BYTES, 0)
                for names in (by_check.get(zlib.crc32(head[:length]), []) for length, by_check in heads.items()):
                    for name in names:
                        key = sources.generations.positions[name].key
                        if _looks_archived(path, key) and sources.generations.is_in(name, handle):
                            sources.track(path, sources.plain_files.fstat(handle).id, key, name)
                            names.remove(name)
                            break
            finally:
                sources.files.close(handle)


def _looks_archived(path: str, original: str) -> bool:
    name, own = os.path.basename(path), os.path.basename(original)
    if name == own:
        return False
    other_extension = os.path.splitext(name)[1] != os.path.splitext(own)[1]
    return other_extension or rotation_names.is_dated(name) or rotation_names.around_stem(name, own) is not None


class RotationSearch:
    """One search for one key. `since_ms`: up to when its files were watched, if that is later than the last line."""

    def __init__(
        self, sources: SearchContext, listings: DirectoryListings, key: str, since_ms: int, *, retry: bool
    ) -> None:
        self.incomplete = False  # a file was being moved or compressed: search again soon
        self.missing: str | None = None  # the last generation, if no file has it
        self.suspects: list[str] = []  # recent files that may be rotations but are not read
        self.unreadable: dict[str, str] = {}  # why, by path
        self.current_head = b""  # the first bytes of the current file before the search, if none of it was read
        self._saw_move = False
        self._outdated: set[str] = set()  # files with a generation's content that are older than it
        self._lookalikes: set[str] = set()  # files that their head and length do not identify
        self._sources = sources
        self._listings = listings
        self._key = key
        self._retry = retry
        self._positions = sources.generations.positions
        self._names = list(sources.generations.by_key.get(key, ()))
        self._since_ns = max([since_ms, *(self._positions[name].seen_ms for name in self._names)]) * 1_000_000
        self._target = resolved(sources.plain_files, key)
        self._originals = list(dict.fromkeys(map(os.path.basename, (self._target, key))))
        self._current = listings.of(os.path.dirname(key)).files.get(key)
        self._located: dict[str, str | None] = {}  # by generation; None: only a descriptor is left of it
        self._seen: dict[str, FileStat] = {}
        self._near: list[DirectoryListing] = []
        self._history: set[str] = set()  # the files that were recognized as rotations

    @property
    def path_exists(self) -> bool:
        return self._current is not None

    @property
    def layout(self) -> Layout:
        """After `run`: the rotations that it saw. If a later search sees others, this one may have missed some."""
        return frozenset((path, self._seen[path].id, self._seen[path].size > 0) for path in self._history)

    @property
    def lost(self) -> str | None:
        """After `run`: the last generation, if no file has it and that is not known yet."""
        is_news = self.missing in self._positions and self.missing not in self._sources.generations.closed
        return self.missing if is_news else None

    @property
    def replaced(self) -> str | None:
        """After `run`: the last generation, if other content has its path and it was not kept as a rotation."""
        if not self._names or not self.path_exists:
            return None
        last = self._names[-1]
        return last if self._located.get(last) in (None, self._target + BACKUP_SUFFIX) else None

    @property
    def namesakes(self) -> set[str]:
        """After `run`: the key's name in each other folder to which it is rotated."""
        paths = (path for path in self._known_rotations() if _is_named_for(self._listings, path, self._key))
        return {self._namesake(path) for path in paths} - {self._key}

    def run(self) -> None:
        """Track every file that has unread lines of this key."""
        self._sources.repeats.clear()
        self._read_current_head()
        is_nearby = _is_rotated_nearby(self._listings, self._key)
        is_far = not is_nearby and self._may_be_rotated()
        self._locate(wide=is_far, finds_repeats=True)
        if self._is_last_missing() and (
            self.path_exists or (not is_nearby and _is_rotated_nearby(self._listings, self._key, wide=True))
        ):
            self._locate(wide=True, finds_repeats=not is_nearby)
        if self._is_last_missing() and self.path_exists:
            self._locate_among_unrelated()
        if self._names and self._names[-1] not in self._located:
            self.missing = self._names[-1]
        if self._sources.owner_of(self._key) is None:
            self._track_unread()

    def is_settled(self, later: DirectoryListings) -> bool:
        """After `run`: return whether later listings agree with it. If not, it may have missed a file."""
        folders = {os.path.dirname(path) for path in (self._key, self._target, *self._history)}
        if self._saw_move or self._family(self._listings, folders) != self._family(later, folders):
            return False
        for tracker in self._sources.trackers.of(self._key):
            listing = later.of(os.path.dirname(tracker.path))
            is_listed = any(tracker.id in other.by_id for other in (listing, *map(later.of, folders)))
            is_listed |= tracker.matched and tracker.path != self._key and bool(listing.files)
            if is_listed and getattr(listing.files.get(tracker.path), "id", None) != tracker.id:
                return False
        return True

    def _family(self, listings: DirectoryListings, folders: Iterable[str]) -> Layout:
        return frozenset(
            (path, listing.files[path].id, listing.files[path].size > 0)
            for listing in map(listings.of, folders)
            for path in (*(path for name in self._originals for path in listing.named_after(name)), *self._history)
            if path in listing.files
        )

    def _read_current_head(self) -> None:
        tracker = None if self._current is None else self._sources.trackers.by_id.get(self._current.id)
        if self._current is not None and (tracker is None or tracker.generation is None):
            self._seen[self._key] = self._current
            with self._reading(self._key, quiet=True), self._opened(self._key) as (handle, _):
                self.current_head = self._sources.files.pread(handle, HEAD_BYTES, 0)
            del self._seen[self._key]

    def _note_repeats(self) -> None:
        stats = {path: stat for path, stat in self._seen.items() if path == self._key or self._may_be_rotation(path)}
        sources = self._sources
        may_be_equal = len({stat.size for stat in stats.values()}) < len(stats) or any(GZIP in path for path in stats)
        if may_be_equal and any(stat.id not in sources.trackers.by_id for stat in stats.values()):
            last = self._located.get(self._names[-1]) if self._names else None
            paths = (rotation_names.uncompressed(last), last) if last and last != self._key else ()
            holder = next((path for path in paths if path in stats), None)
            repeats = find_repeats(sources.plain_files, sources.generations, self._key, stats, self._since_ns, holder)
            sources.repeats.update(stats[path].id for path in repeats.paths)
            self._outdated.update(repeats.outdated)
            self._lookalikes.update(repeats.lookalikes)
            if repeats.original is not None:
                self._claim(repeats.original, self._names[-1:])

    def copies(self, since_ms: int) -> Iterator[Copy]:
        """After `run`: the rotations made after `since_ms` that give no lines, because a later file begins with them.

        If such a rotation was followed by a truncation, the same lines were written again, and nothing shows that.
        """
        sources, known = self._sources, self._known_rotations()
        current = [file for file in sources.trackers.of(self._key) if file.path == self._key and file.matched]
        for path in filter(self._may_be_rotation, sorted(self._seen)):
            stat = self._seen[path]
            if path in known:  # an earlier generation with the same lines may have taken it
                later, after_ms = [self._key], current[0].began_ms if current else math.inf
            elif stat.id not in sources.trackers.by_id and stat.size and not self._is_being_compressed(path):
                newer = (other for other in sorted(known) if self._seen[other].modified_ns >= stat.modified_ns)
                later, after_ms = [self._key, *newer], since_ms
            else:
                continue
            made_ms = copied_ns(sources.plain_files, path, stat) // 1_000_000
            for other in later if made_ms > after_ms else ():
                with suppress(OSError):  # the search reports it
                    if size := prefix_size(sources.files, path, other):
                        yield Copy(path, made_ms, *size)

    def suspect_neighbours(self, watched_ms: int) -> None:
        """After `run`: add the files that may be later rotations, if the last known one has a name of no usual form.

        Nothing in a file that was never read proves where it came from, so these are reported and not read.
        """
        if self._has_little_content and self.path_exists and not _is_rotated_nearby(self._listings, self._key):
            self.suspects += [
                path
                for listing in self._listings.around(self._key, wide=True)
                for path in listing.named_after(os.path.basename(self._key))
                if listing.files[path].modified_ns > self._since_ns
                and path not in self._history
                and self._namesake(path) not in self._sources.generations.by_key
                and _is_named_for(self._listings, path, self._key)
                and os.path.dirname(path) not in self._listings.archives.get(os.path.basename(self._key), ())
            ]
        last = self._located.get(self._names[-1]) if self._names else None
        if last is None or self._current is None or self._is_current(last):
            return
        is_olddir = self._is_in_olddir(last) and not rotation_names.has_month(os.path.basename(os.path.dirname(last)))
        if (self._has_usual_name(last) or is_olddir) and not rotation_names.uncompressed(last).endswith(".old"):
            return
        first_ns = max(self._since_ns + 1, watched_ms * 1_000_000, self._seen[last].modified_ns)
        last_ns = self._current.modified_ns + _CLOSING_NS
        stems = [name for name in self._originals if rotation_names.around_stem(os.path.basename(last), name)]
        listing = self._listings.of(os.path.dirname(last))
        others = {path: listing.files[path] for path in (listing.named_after(stems[0]) if stems else listing.files)}
        # Dated folders: 2026-11-24/app.log
        others |= {
            path: found for path, found in self._seen.items() if os.path.basename(path) == os.path.basename(last)
        }
        self.suspects += [
            path
            for path, found in others.items()
            if found.size
            and first_ns <= found.modified_ns <= last_ns
            and found.id not in self._sources.trackers.by_id
            and found.id != self._current.id
            and path not in self._history
        ]

    def _may_be_rotated(self) -> bool:
        """Whether a wide search is worth its cost. Only rotations tell a new file from one with the same lines."""
        has_changed = self._retry or (self._current is not None and self._current.modified_ns > self._since_ns)
        is_cheap = len(self._sources.generations.by_key) < MANY_FILES
        return len(self._names) > 1 or bool(self._names and (self.current_head or (has_changed and is_cheap)))

    def _is_last_missing(self) -> bool:
        return bool(self._names) and self._located.get(self._names[-1]) is None

    def _locate(self, *, wide: bool, finds_repeats: bool) -> None:
        places = dict.fromkeys((self._target, self._key))
        self._near = [listing for path in places for listing in self._listings.around(path, wide=wide)]
        for folder in map(os.path.dirname, places):
            if (error := self._listings.of(folder).error) is not None:
                self._sources.left_out[folder] = f"{error}: rotated files cannot be found in it"
        trackers = self._sources.trackers.of(self._key)
        for tracker in trackers:  # so that a renamed file can be opened again
            if not tracker.matched:
                tracker.path = next(
                    (each.by_id[tracker.id] for each in self._near if tracker.id in each.by_id), tracker.path
                )
        held = {each.generation: each.id for each in trackers}
        for name in self._names:
            file_id = held.get(name) or inode_of(name)
            listing = next((each for each in self._near if file_id in each.by_id), None)
            path = None if listing is None or file_id is None else listing.by_id[file_id]
            if path is not None and name not in held and self._sources.generations.has_reused_inode(name, path):
                continue
            if listing is not None and path is not None:
                self._seen[path] = listing.files[path]
            if name in held:
                self._located[name] = path
            elif path is not None and not self._sources.generations.was_truncated(name, path, self._seen[path].id):
                self._claim(path, [] if name in self._located else [name])
        for listing in self._near:
            related = {path: listing.files[path] for name in self._originals for path in listing.named_after(name)}
            self._seen.update(related)
        ordered = sorted(self._in_order(list(self._seen)), key=lambda path: not self._has_usual_name(path))
        self._claim_by_time(path for path in ordered if self._may_be_rotation(path) and self._may_hold(path))
        if finds_repeats:
            self._note_repeats()
        for path in ordered:
            if self._may_hold(path):
                self._claim(path, self._names)

    def _may_hold(self, path: str) -> bool:
        return path in (self._key, self._target) or self._is_beside(path) or self._can_be_proven(path)

    def _claim_by_time(self, oldest_first: Iterable[str]) -> None:
        """Generations may have equal lines, but a rotation holds the last one that had begun by its time."""
        times = self._sources.generations.modified_ms
        is_wanted = any(self._located.get(name) is None for name in self._names if name in times)
        for path in oldest_first if is_wanted else ():
            stat = self._seen[path]
            for time_ns in sorted({stat.modified_ns, copied_ns(self._sources.plain_files, path, stat)}):
                begun = [name for name in self._names if times.get(name, math.inf) <= time_ns // 1_000_000]
                self._claim(path, [max(reversed(begun), key=times.__getitem__)] if begun else [])

    def _locate_among_unrelated(self) -> None:
        strangers = {path: found for each in self._near for path, found in each.files.items() if path not in self._seen}
        for path in sorted(strangers, key=lambda path: -strangers[path].modified_ns)[:_MAX_UNRELATED_FILES]:
            if self._is_last_missing() and self._can_be_proven(path):
                self._seen[path] = strangers[path]
                self._claim(path, self._names[-1:], quiet=True)
                if self._is_last_missing():
                    del self._seen[path]

    def _is_beside(self, path: str) -> bool:
        return os.path.dirname(path) in map(os.path.dirname, (self._target, self._key)) and (
            self.path_exists or self._has_usual_name(path)
        )

    def _can_be_proven(self, path: str) -> bool:
        """Whether equal content is enough. Other programs' live logs can begin with the same lines."""
        if not self._names or not self.path_exists:
            return bool(self._names) and _is_named_for(self._listings, path, self._key)
        folder = os.path.dirname(path)
        namesakes = {os.path.join(folder, name) for name in self._originals} - {self._key, self._target}
        if not self._is_beside(path) and any(namesake in self._listings.of(folder).files for namesake in namesakes):
            return False  # it is a rotation of that folder's own log
        if self._has_little_content:
            is_selected = folder in self._listings.archives.get(os.path.basename(self._key), ())
            return self._is_in_olddir(path, is_likely=is_selected or self._is_below(path))
        return _looks_archived(path, self._target)

    @property
    def _has_little_content(self) -> bool:
        """Whether too little was read to show where the log is rotated to: nothing, or only a short header."""
        return not self._names or self._positions[self._names[-1]].end < _SHORTEST_PROOF

    def _claim(self, path: str, names: list[str], *, quiet: bool = False) -> None:
        """Continue in this file, if it holds one of these generations that no other file was found to hold."""
        sources, found = self._sources, self._seen[path]
        wanted = [name for name in reversed(names) if self._located.get(name) is None]
        wanted = [name for name in wanted if not sources.generations.was_truncated(name, path, found.id, surely=True)]
        if not wanted or found.id in sources.trackers.by_id or path in self._located.values():
            return
        if found.id in sources.repeats or path in self._outdated:
            return
        if path.endswith(COMPRESSED_NAMES) and not path.endswith(GZIP):
            return
        name, size = None, 0
        with self._reading(path, quiet=quiet):
            name, size = self._content_of(path, wanted)
        if name is None:
            return
        is_open = name in self._located  # the deleted original is still being read
        self._located[name] = path
        if is_open and not self._drop_original(name, path, size):
            return
        if not path.endswith(GZIP) or size > self._positions[name].end:
            sources.track(path, found.id, self._key, name)
        else:
            sources.finished_gzips[name] = found

    def _drop_original(self, name: str, path: str, size: int) -> bool:
        """Stop reading a generation's deleted file if the copy at `path` has replaced it, as rsync does it.

        Other copies with no further lines are not continued: a writer may still append to the original.
        """
        trackers = self._sources.trackers
        original = trackers.holders(self._key, name)[0]
        if size <= original.stat.size and path != original.path:
            self._sources.older_copies[self._seen[path].id] = self._seen[path]
            return False
        with self._reading(path), self._opened(path) as (handle, _):
            if trackers.is_copy(handle, original.stat.size, original):
                trackers.remove(original)
                return True
        return False

    def _content_of(self, path: str, names: list[str]) -> tuple[str | None, int]:
        """The generation that a file holds, and the file's size."""
        sources = self._sources
        if path.endswith(GZIP):
            first = peek_gzip(sources.plain_files, path)
            names = [name for name in names if has_head(name, first.head)]
            may_be_other = path in self._lookalikes or self._seen[path].modified_ns > self._since_ns
            for name in names:
                end = self._positions[name].end
                is_certain = head_of(name)[0] >= min(HEAD_BYTES, end) and first.head[:1] != b"\0"
                is_certain &= end <= HEAD_BYTES or not may_be_other
                is_whole = is_certain and (first.length - end) % LENGTH_MODULUS == 0
                if is_whole or sources.finished_gzips.get(name) == self._seen[path]:
                    return name, end
        if not names:
            return None, 0
        with self._opened(path) as (handle, found):
            held = sources.generations.held_by(names, handle)
            return max(held, key=lambda name: self._positions[name].end, default=None), found.size

    def _track_unread(self) -> None:
        """The rotations of which no line has been read."""
        candidates = self._candidates(self._known_rotations())
        for path in self._in_order(list(candidates)):
            self._claim(path, self._names)
        known = self._known_rotations()
        history = self._in_order(list(known | candidates))
        self._history = set(history)
        last = self._located.get(self._names[-1]) if self._names else None
        was_rotated = self._retry or last is None or not self._is_current(last)
        after_known = False
        for path in history:
            found = self._seen[path]
            after_known |= path in known
            if path in known or found.id in self._sources.trackers.by_id or not found.size:
                continue
            if not self._names and rotation_names.uncompressed(path) in self._sources.generations.by_key:
                continue  # it was followed under its own name
            is_recent = found.modified_ns > self._since_ns
            if path.endswith(COMPRESSED_NAMES) and not path.endswith(GZIP):
                self.suspects += [path] if is_recent else []
            elif found.id in self._sources.repeats:
                self._sources.track(path, found.id, self._key, None)
            elif is_recent or after_known or self._has_unread_original or not path.endswith(GZIP):
                is_new = is_recent or (after_known and was_rotated)
                with self._reading(path, quiet=not is_new):
                    is_unread = self._is_unread(path, was_rotated=was_rotated) and is_new
                    if is_unread or self._has_come_late(path, after_known=after_known):
                        self._sources.track(path, found.id, self._key, None)
        if was_rotated and self._names and self.path_exists:
            self.suspects += [
                path
                for path, found in self._seen.items()
                if (
                    path.startswith(self._target)
                    or (self.missing and self._target in rotation_names.without_numbers(path))
                )
                and path not in history
                and found.modified_ns > self._since_ns
                and found.id not in self._sources.trackers.by_id
                and not self._is_current(path)
            ]

    def _known_rotations(self) -> set[str]:
        return {path for path in self._located.values() if path is not None and not self._is_current(path)}

    def _candidates(self, known: set[str]) -> set[str]:
        """The files whose names fit a scheme that this key's rotations are known to have, or a usual one."""
        found = {path for path in self._seen if self._has_usual_name(path) or self._is_in_olddir(path)}
        if not self.path_exists and not os.path.splitext(self._key)[1][1:].isalpha():
            return set()  # worker.1 and worker.2 are not rotations of a file that does not exist
        schemes: dict[tuple[str, str, re.Pattern[str]], int] = {}  # with the time of the oldest file that has it
        for path in known:
            name = os.path.basename(path)
            original = next((each for each in self._originals if rotation_names.around_stem(name, each)), "\0")
            if self.path_exists or original != "\0":
                naming = os.path.dirname(path), original, rotation_names.scheme_of(name, original)
                schemes[naming] = min(self._seen[path].modified_ns, schemes.get(naming, self._seen[path].modified_ns))
        for (own_folder, original, scheme), oldest_ns in schemes.items():
            for folder in (own_folder, *self._later_dated_folders(own_folder)):
                listing = self._listings.of(folder)
                for path in listing.files if original == "\0" else listing.named_after(original):
                    is_in_range = folder == own_folder or listing.files[path].modified_ns >= oldest_ns
                    if is_in_range and scheme.fullmatch(rotation_names.uncompressed(os.path.basename(path))):
                        self._seen[path] = listing.files[path]
                        found.add(path)
        return {path for path in found if not self._is_current(path)}

    def _later_dated_folders(self, folder: str) -> list[str]:
        """The archives of later days or months, if rotations were moved to a folder such as 2026-01."""
        parent, name = os.path.split(folder)
        if not rotation_names.has_month(name) or folder in map(os.path.dirname, (self._target, self._key)):
            return []
        scheme = rotation_names.scheme_of(name, "\0")
        return [
            other
            for other in self._listings.of(parent).folders
            if other > folder and scheme.fullmatch(os.path.basename(other))
        ]

    def _has_usual_name(self, path: str) -> bool:
        return rotation_names.is_usual_rotation(path, (self._key, self._target))

    def _may_be_rotation(self, path: str) -> bool:
        return self._has_usual_name(path) or _is_named_for(self._listings, path, self._key)

    def _is_in_olddir(self, path: str, *, is_likely: bool = False) -> bool:
        """With `is_likely`, a usual name is enough, unless the log is rotated in place or another has that folder."""
        if not self._may_be_rotation(path):
            return False
        namesake = self._namesake(path)
        # Before a log's first line is read, no content can show where it is rotated to.
        is_likely |= not self._names and self._is_below(path)
        is_unclaimed = is_likely and namesake not in self._sources.generations.by_key
        if is_unclaimed and not self._listings.has_rotations(self._key):
            return True
        return self._sources.owner_of(namesake) == self._key

    def _is_below(self, path: str) -> bool:
        return os.path.dirname(os.path.dirname(path)) == os.path.dirname(self._key)

    def _namesake(self, path: str) -> str:
        return os.path.join(os.path.dirname(path), os.path.basename(self._key))

    def _is_current(self, path: str) -> bool:
        return self._current is not None and self._seen[path].id == self._current.id

    def _is_being_compressed(self, path: str) -> bool:
        return path.endswith(GZIP) and rotation_names.uncompressed(path) in self._seen

    def _is_unread(self, path: str, *, was_rotated: bool) -> bool:
        sources = self._sources
        if self._is_being_compressed(path):
            return False
        with self._opened(path) as (handle, found):
            if self._is_copy_of_current(handle, found):
                return False
            others = sources.trackers.of(self._key) if path.endswith(GZIP) else []
            # A copy that was made after a file's last write is not shorter than that file.
            others = [
                file for file in others if file.stat.size <= found.size or file.stat.modified_ns >= found.modified_ns
            ]
            if any(sources.trackers.is_copy(handle, found.size, other) for other in others):
                return False
            head = sources.files.pread(handle, HEAD_BYTES, 0)
            if any(self._is_older_copy(name, handle, head, found) for name in self._names):
                sources.older_copies[found.id] = found
                return False
            # A file that seems not to have been rotated may have been truncated and given the same header again.
            return was_rotated or sources.generations.is_in(self._names[-1], handle)

    @property
    def _has_unread_original(self) -> bool:
        return any(each.generation is None and not each.matched for each in self._sources.trackers.of(self._key))

    def _has_come_late(self, path: str, *, after_known: bool) -> bool:
        """Whether a rotation was never read, although its successor may have been: rsync delivers that one first."""
        sources = self._sources
        if not (after_known or self._has_unread_original) or not self._is_unread(path, was_rotated=True):
            return False
        with self._opened(path) as (handle, found):
            if sources.generations.held_by(self._names, handle):
                return False
            originals = sources.trackers.unread_originals(self._key, handle)
        return after_known or any(found.modified_ns > original.stat.modified_ns for original in originals)

    def _is_copy_of_current(self, handle: int, found: FileStat) -> bool:
        if self._current is None:
            return False
        self._seen[self._key] = self._current
        with self._opened(self._key) as (current, _):
            return may_be_copy(self._sources.generations, handle, found, current)

    def _is_older_copy(self, name: str, handle: int, head: bytes, found: FileStat) -> bool:
        """Whether the file was copied from a generation before the last lines of that were written."""
        position = self._positions[name]
        if found.size >= position.end or head[:1] == b"\0" or not has_head(name, head):
            return False
        if name in self._located and found.modified_ns > position.seen_ms * 1_000_000:
            return False
        if (holder := self._seen.get(self._located.get(name) or "")) and found.modified_ns > holder.modified_ns:
            return False
        if head_of(name)[0] < min(SHORTEST_HEAD, found.size):
            return False
        if (original := self._located.get(name)) is not None:  # otherwise only a banner may be equal
            with self._opened(original) as (other, _):
                if not same_start(self._sources.files, handle, other, found.size):
                    return False
        if self.missing == name:
            self.missing = None
        return True

    def _in_order(self, paths: list[str]) -> list[str]:
        times = {path: self._seen[path].modified_ns for path in paths if not self._is_current(path)}
        return [*rotation_names.oldest_first(times, trust_times=True), *(path for path in paths if path not in times)]

    @contextmanager
    def _opened(self, path: str) -> Iterator[tuple[int, FileStat]]:
        handle, found = open_with_stat(self._sources.files, path)
        try:
            if found.id != self._seen[path].id:
                raise FileNotFoundError(path)
            yield handle, found
        finally:
            self._sources.files.close(handle)

    @contextmanager
    def _reading(self, path: str, *, quiet: bool = False) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._saw_move |= isinstance(error, FileNotFoundError)
            if quiet:
                return
            self.incomplete |= not isinstance(error, PermissionError)
            if not isinstance(error, FileNotFoundError) and rotation_names.uncompressed(
                path
            ) not in self._seen.keys() - {path}:
                self.unreadable[path] = error.strerror or "unreadable"
