r"""Follows text files that grow and rotate, and returns every line once. The file system and time are arguments.

Each line comes with its generation (one file's content from its first byte on) and its byte range [start, end). A
caller that stores the position of the last line can tell a new follower where to resume.

After a crash only those positions remain. A new follower finds each generation again, and trusts a file only if the
head and the last line are still where they were. A running follower uses the same search, so an idle file needs no open
descriptor.


    renamed               same inode: read on; the old name is a new generation, from its first byte
    copied and truncated  the rest is read from the copy, which is found by its content
    replaced by a copy    the copy is found by its content, and read on
    replaced by a part    read on if the copy is completed soon
    shorter, or other     a new generation, from its first byte

A file's rotations share its key and are read oldest first. Among different files the newest goes first.
A last line without its newline is by default returned once its file has been idle for a minute, with `once` as soon as
nothing else is left to read. If it continues later, its rest is a line of its own, and so are the pieces of a line
longer than MAX_LINE_BYTES; a newline that follows such a piece ends it and is not an empty line.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress

from moldau.connect.files.checksums import ContentChecksums
from moldau.connect.files.discovery import FileFinder
from moldau.connect.files.file_system import SAMPLE_BYTES, UTF_16, FileId, FileStat, LogFiles, OsLogFiles, why_not_text
from moldau.connect.files.generations import HEAD_BYTES, FileGenerations, has_head
from moldau.connect.files.gzip_files import GZIP, GzipFiles
from moldau.connect.files.listings import DirectoryListings
from moldau.connect.files.oversized import boundary_before
from moldau.connect.files.positions import FilePosition, LineBlock, last_line_end, whole_characters
from moldau.connect.files.replacements import BACKUP_SUFFIX, COPY_WAIT_MS, Replacements
from moldau.connect.files.rotation_names import is_dated, oldest_first, original_path, without_numbers
from moldau.connect.files.rotations import Layout, RotationSearch, SearchContext, claim_copies
from moldau.connect.files.trackers import TrackedFile, TrackedFiles, open_with_stat
from moldau.connect.files.watched_files import Changes, WatchedFiles

MAX_LINE_BYTES = 1 << 19
_READ_BYTES = 1 << 17  # bytes per read, unless a line is longer: data that fits the CPU cache splits twice as fast
_POLL_BYTES = 1 << 24  # bytes that one call returns, roughly, however many files have more
_IDLE_MS = 60_000
_DELETED_IDLE_MS = 1_000  # for the last line of a deleted file, which a stop would lose
_HEADER_LINES = 32  # for the titles above a header, and some rows to compare it with
_EDGE_BYTES = 1 << 16  # where a file's first or last line is looked for
MAX_OPEN_FILES = 500  # that are open at once
MAX_GENERATIONS = 200  # that are remembered for one key

# While some files have a backlog, rescan after this many bytes per file: checking a file costs about as much as reading
# that, and there may be thousands.
_BYTES_PER_SCAN = 1 << 13
_BYTES_PER_PARTIAL_SCAN = 1 << 22
_MANY_FILES = 50  # a scan of fewer is cheap: if one is slow, something else caused it, such as garbage collection

# A key without a file is forgotten after this time, or per-container and per-day names would add positions forever. A
# directory that returns sooner, such as a network mount, is not read again.
_GONE_MS = 7 * 24 * 3_600_000
_LOOK_FOR_GONE_MS = 3_600_000

# After a longer time between two polls, files may have been written and moved without being seen.
_WATCHED_MS = 10_000

# How soon a search is repeated that met an incomplete compressed file, or may have overlapped with a rotation.
_INCOMPLETE_MS = 1_000


class FileFollower:
    """Follow `named` files, those that `patterns` match, and every text file in `folders`.

    `positions`: where to resume, by generation. With `once` it reads only what exists at the first poll. `encoding`:
    that of files without a byte order mark. `closed`: generations whose absence needs no warning.
    `ran_ms`: when an earlier follower is known to have run; later rotations are read.
    `skips`: whether a new file is read only from its end on; its second argument says if this is the first scan.
    `headers`: whether blocks carry their file's first lines. `gone_ms`: how long a deleted file's positions are kept.
    `watched`: the same files, if changes to them can be reported. `checksums`: for files that may be written again.
    `last_line_ms`: how long a file must be unchanged before a last line without its newline is returned.
    `copy_wait_ms`: how long a file that seems to be an incomplete copy of its predecessor is left unread.
    `births`: the birth times of real files by generation, which the follower keeps up to date.
    """

    def __init__(
        self,
        files: LogFiles,
        named: Sequence[str],
        folders: Sequence[str],
        positions: Mapping[str, FilePosition],
        *,
        once: bool = False,
        without: Sequence[str] = (),
        patterns: Sequence[str] = (),
        most_files: int = MAX_OPEN_FILES,
        encoding: str = "utf-8",
        closed: Iterable[str] = (),
        ran_ms: int | None = None,
        is_excluded: Callable[[str], bool] | None = None,
        skips: Callable[[FileStat, bool], bool] | None = None,
        headers: bool = False,
        gone_ms: int | None = None,
        watched: WatchedFiles | None = None,
        checksums: ContentChecksums | None = None,
        last_line_ms: int | None = None,
        copy_wait_ms: int = COPY_WAIT_MS,
        births: dict[str, int] | None = None,
    ) -> None:
        self.has_scanned_all = False  # whether the last `read` looked at every file
        self._skips = skips
        self._headers = headers
        self._gone_ms = _GONE_MS if gone_ms is None else gone_ms
        self._watched = watched
        self.left_out: dict[str, str] = {}  # what is not read, and why
        self.split_lines: dict[str, bool] = {}  # files of which a line was returned too early, and whether that is sure
        self.long_lines: set[str] = set()  # files of which a line was returned in pieces
        self.reread: list[str] = []  # files that are read from their start although they begin like their predecessor
        self._last_line_ms = (0 if once else _IDLE_MS) if last_line_ms is None else last_line_ms
        self._checksums = checksums
        self._files = GzipFiles(files)
        self._plain_files = files
        self._finder = FileFinder(watched or files, named, folders, patterns, without, self.left_out, is_excluded)
        self._without = tuple(without)
        self._encoding = encoding
        self._once = once
        self._generations = FileGenerations(self._files, MAX_GENERATIONS, checksums, births)
        self._positions = self._generations.positions
        self._replacements = Replacements(self._files, self._generations, 0 if once else copy_wait_ms)
        self._unreported: dict[str, str] = {}  # by key: a missing generation whose copy may still arrive
        self.forgotten = self._generations.forgotten  # (key, generation) of obsolete positions
        self._trackers = TrackedFiles(self._files, most_files)
        self._open = self._trackers.by_id
        self._sources = SearchContext(files, self._files, self._generations, self._trackers, self._track, self.left_out)
        self._matched: dict[str, FileStat] = {}  # the configured paths that exist
        # Rotated or deleted files that were last checked through their descriptor. Nothing may report their changes,
        # and once it is closed another file can get the inode.
        self._detached: set[FileId] = set()
        self._ignored: dict[FileId, tuple[str, int]] = {}  # files that are not text, with their path and size
        self._copies: dict[FileId, int] = {}  # files that equal a followed one, and since when
        self._search_ms: dict[str, int] = {}  # when to search for rotations again, by key
        self._layouts: dict[str, Layout] = {}  # by key: what a search saw that no second one has confirmed yet
        self._gone: dict[str, int] = {}  # keys without a file, and since when
        self._look_for_gone_ms = 0
        self._now_ms = 0
        self._polled_ms: int | None = None
        self._moved = False  # whether a file was not where or what it had been
        self._backlog: list[TrackedFile] = []  # files with a backlog, or waiting for older rotations; in reading order
        self._groups: dict[FileId, str] = {}  # the rotation group of each of those
        self._read_since_scan = 0  # bytes
        for generation, position in sorted(positions.items(), key=lambda item: item[1].seen_ms):
            self._generations.remember(generation, position)
        self._generations.closed.update(closed)
        self._ran_ms = ran_ms

    def read(self, now_ms: int, *, scan_all: bool = True) -> list[LineBlock]:
        """The new lines, a block per file; empty once everything was returned.

        Without `scan_all` it looks only at the files that are reported to have changed, if it can.
        """
        self._now_ms, self.has_scanned_all = now_ms, False
        if self._reads_backlog() and (blocks := self._read_each(self._backlog)):
            return blocks
        changes = None if self._watched is None else self._watched.changes()
        if changes is not None and not scan_all and not self._moved:
            return self._read_changed(changes)
        self.has_scanned_all = True
        for _ in range(3):  # files can move between the scan and the read
            if not self._once or self._polled_ms is None or self._moved:
                self._scan()
            self._polled_ms, self._read_since_scan, self._moved = now_ms, 0, False
            blocks = self._read_each(self._in_order(each for each in self._open.values() if not each.exhausted))
            if not self._once or not blocks:
                blocks += self._last_lines()
            if blocks or not self._moved:
                break
        return blocks

    def _read_changed(self, changes: Changes) -> list[LineBlock]:
        is_idle = not (changes.paths or self._search_ms or self._backlog or self._detached)
        if not is_idle:
            self._scan(changes)
        if self._watched is not None and self._watched.gap is None:
            self._polled_ms = self._now_ms
        self._read_since_scan, self._moved = 0, False
        if is_idle:
            return []
        return self._read_each(self._in_order([each for each in self._open.values() if not each.exhausted]))

    def has_more(self, key: str) -> bool:
        """Whether a file or its rotations are known to have unread lines."""
        return any(not each.exhausted for each in self._trackers.of(key))

    @property
    def is_skipping(self) -> bool:
        """Whether a file that is read from its end on has no position yet."""
        return any(each.skip_to for each in self._open.values())

    @property
    def is_scan_unproductive(self) -> bool:
        """Whether there is no backlog, and the last scan was expensive and cost more than reading the new data."""
        files = len(self._open)
        return files >= _MANY_FILES and not self._backlog and self._read_since_scan < _BYTES_PER_SCAN * files

    def take_closed_changes(self, busy: Collection[str]) -> list[tuple[str, FilePosition, bool]]:
        """Each generation that was closed or reopened, with its position and whether it is closed. `busy` ones wait."""
        names = sorted(name for name in self._generations.closed_changes if name not in busy)
        self._generations.closed_changes.difference_update(names)
        return [(name, self._positions[name], name in self._generations.closed) for name in names]

    def unread_deleted(self) -> list[tuple[str, int]]:
        """Return the key and the number of unread bytes of each file that only this follower can still read."""
        unfinished = (tracker for tracker in self._open.values() if tracker.stat.size > tracker.offset)
        return [(file.key, file.stat.size - file.offset) for file in unfinished if self._sources.is_deleted(file)]

    def close(self) -> None:
        self._trackers.close()
        if self._watched is not None:
            self._watched.end()

    # Reading order.

    def _reads_backlog(self) -> bool:
        """Whether to read only the backlog, without a new scan."""
        self._backlog = [tracker for tracker in self._backlog if self._open.get(tracker.id) is tracker]
        most = _BYTES_PER_SCAN * len(self._open)
        if self._watched is not None and self._watched.is_active:
            most = min(most, _BYTES_PER_PARTIAL_SCAN)
        look_is_due = not self._once and self._read_since_scan >= most
        return bool(self._backlog) and not self._moved and not look_is_due

    def _in_order(self, trackers: Iterable[TrackedFile]) -> list[TrackedFile]:
        groups: dict[str, list[TrackedFile]] = {}
        for tracker in trackers:
            originals = without_numbers(tracker.key) if is_dated(tracker.key) else ()
            group = next((path for path in originals if path in self._matched), tracker.key)
            groups.setdefault(group, []).append(tracker)
        self._groups = {tracker.id: group for group, members in groups.items() for tracker in members}
        ordered = []
        for group in sorted(groups, key=lambda name: (max(t.stat.modified_ns for t in groups[name]), name))[::-1]:
            ordered += self._oldest_first(group, groups[group])
        return ordered

    def _oldest_first(self, group: str, members: list[TrackedFile]) -> list[TrackedFile]:
        if len(members) == 1:
            return members
        times = {each.path: each.stat.modified_ns for each in members if each.path != group}
        by_age = oldest_first(times, trust_times=group in self._generations.by_key)
        ranks = {path: rank for rank, path in enumerate(by_age)}

        def age(tracker: TrackedFile) -> tuple[bool, bool, int]:
            is_current = tracker.matched and tracker.path == group
            return is_current, tracker.position is None, ranks.get(tracker.path, -1)

        return sorted(members, key=age)

    def _read_each(self, trackers: Sequence[TrackedFile]) -> list[LineBlock]:
        """A piece of each file that has something new."""
        blocks: list[LineBlock] = []
        unfinished: set[str] = set()  # groups whose older files have more: the newer ones wait, to keep the order
        self._backlog, size = [], 0
        for tracker in trackers:
            group = self._groups[tracker.id]
            if group in unfinished or size >= _POLL_BYTES:
                self._backlog.append(tracker)
                continue
            block = self._guarded(tracker, self._read)
            if block is not None:
                blocks.append(block)
                size += len(block.data)
            if self._open.get(tracker.id) is tracker and not tracker.exhausted:
                self._backlog.append(tracker)
                unfinished.add(group)
            elif tracker.key in self._search_ms and self._moved:
                unfinished.add(group)
        self._read_since_scan += size
        return blocks

    # File discovery.

    def _find(self, changes: Changes | None) -> tuple[dict[FileId, str], list[TrackedFile]]:
        """Update `_matched`. Returns where the files that were looked at are, and the trackers that this concerns."""
        watched = self._watched
        with nullcontext() if watched is None else watched.scan(changes):
            matched = dict(self._finder.find(None if watched is None else watched.is_in_scan))
        places: dict[FileId, str] = {}
        for path, found in matched.items():
            places.setdefault(found.id, path)
        if changes is None:
            self._matched = matched
            if watched is not None and len(matched) >= _MANY_FILES:
                watched.begin()
            return places, list(self._open.values())
        paths = changes.paths | matched.keys()
        if changes.folders:
            known = (*self._matched, *(each.path for each in self._open.values()))
            paths.update(path for path in known if path.startswith(changes.folders))
        for path in paths:
            self._matched.pop(path, None)
        self._matched.update(matched)
        trackers = {file_id: each for file_id, each in self._open.items() if each.path in paths or file_id in places}
        trackers |= {file_id: self._open[file_id] for file_id in self._detached if self._is_unmatched(file_id)}
        # A rotation's last lines precede those of the new file, even if they are not reported yet.
        for key in paths | {each.key for each in trackers.values()}:
            trackers |= {each.id: each for each in self._trackers.of(key) if not each.matched}
        return places, list(trackers.values())

    def _is_unmatched(self, file_id: FileId) -> bool:
        return file_id in self._open and not self._open[file_id].matched

    def _scan(self, changes: Changes | None = None) -> None:
        places, trackers = self._find(changes)
        retries = {key for key, due_ms in self._search_ms.items() if self._now_ms >= due_ms}
        changed = set(retries)
        self._detached.clear()
        for tracker in trackers:
            if self._has_changed(tracker, places.get(tracker.id)):
                changed.add(tracker.key)
        new = [path for file_id, path in places.items() if file_id not in self._open and not self._is_ignored(path)]
        for path in new:
            if self._generations.of_inode(self._matched[path].id):
                self._continue_in_inode(path)
            if self._polled_ms is not None:  # other files may have come and gone under this name
                changed.update(key for key in (path, self._key(path)) if key in self._generations.by_key)
        if self._polled_ms is None:  # positions also remain of files that are no longer configured
            keys = {*self._matched, *map(self._key, self._matched), *self._trackers.by_key}
            changed.update(key for key in self._generations.by_key if key in keys or self._finder.awaits(key))
        if not self._was_watching and (self._polled_ms or self._ran_ms) is not None:
            changed.update(map(self._key, new))  # a file that is new to us may have been rotated already
        listings = DirectoryListings(self._plain_files, self._without)
        doubtful = [key for key in sorted(changed) if not self._search(key, listings, retry=key in retries)]
        if doubtful:
            listings = DirectoryListings(self._plain_files, self._without)
        for key in doubtful:
            self._search(key, listings, retry=key in retries, is_final=True)
        if self._polled_ms is None:
            claim_copies(
                self._sources, [path for path in new if self._matched[path].id not in self._open], self._matched
            )
        for path in new:
            if self._matched[path].id not in self._open:
                self._follow_new(path)
        for file_id, path in places.items():
            if (known := self._open.get(file_id)) is not None:
                known.path, known.matched = path, True
        if changes is not None:
            for tracker in trackers:
                if not tracker.matched:
                    self._close_if_deleted(tracker)
            return
        self._copies = {file_id: since for file_id, since in self._copies.items() if file_id in places}
        if self._now_ms >= self._look_for_gone_ms:
            self._look_for_gone_ms = self._now_ms + min(_LOOK_FOR_GONE_MS, self._gone_ms // 2)
            self._forget_gone(listings)

    @property
    def _was_watching(self) -> bool:
        return self._polled_ms is not None and self._now_ms - self._polled_ms <= _WATCHED_MS

    def _has_changed(self, tracker: TrackedFile, place: str | None) -> bool:
        """Update a tracker. Returns whether its file may have been rotated."""
        moved = tracker.matched if place is None else place != tracker.path
        found = self._matched[place] if place is not None else self._stat_of_unmatched(tracker)
        is_open = tracker.id in self._trackers.handles
        if found is None or (moved and not is_open and tracker.position is None):  # the inode may have been reused
            if found is None and tracker.stat.size > tracker.offset and tracker.position is None:
                self.left_out.setdefault(tracker.path, "it was moved or removed before it was read")
            if found is None and self._was_complete(tracker) and tracker.generation is not None:
                self._generations.set_closed(tracker.generation, closed=True)
            self._trackers.remove(tracker)
            return True
        tracker.path, tracker.matched = place or tracker.path, place is not None
        if found == tracker.stat and not moved:
            return False
        if found != tracker.stat:
            tracker.stat, tracker.active_ms, tracker.exhausted = found, self._now_ms, False
        if tracker.position is None:
            return True
        self._guarded(tracker, lambda _tracker, _handle: None)
        return moved or tracker.id not in self._open

    def _was_complete(self, tracker: TrackedFile) -> bool:
        """Whether a file that has vanished was idle and fully read a moment ago, and no other has taken its name."""
        is_idle = self._now_ms - tracker.active_ms >= _IDLE_MS and tracker.stat.size == tracker.offset
        return is_idle and self._was_watching and not (tracker.matched and tracker.path in self._matched)

    def _stat_of_unmatched(self, tracker: TrackedFile) -> FileStat | None:
        handle = self._trackers.handles.get(tracker.id)
        if handle is not None:
            self._detached.add(tracker.id)
        try:
            found = self._plain_files.stat(tracker.path) if handle is None else self._plain_files.fstat(handle)
        except OSError:
            return None
        if found.id != tracker.id:
            return None
        return tracker.stat if tracker.path.endswith(GZIP) else found

    def _is_ignored(self, path: str) -> bool:
        found = self._matched[path]
        name, size = self._ignored.get(found.id, ("", 0))  # another name or a smaller size: another file in that inode
        return name == path and (found.size == size or found.size > size >= SAMPLE_BYTES)

    def _key(self, path: str) -> str:
        """app.log.1 belongs to app.log, but 10.0.0.1 and worker.2 are files of their own."""
        family = original_path(path)
        is_rotation = family in self._matched or os.path.splitext(family)[1] in (".log", ".txt", ".out", ".err")
        return family if is_rotation and path not in self._finder.named else path

    def _search(self, key: str, listings: DirectoryListings, *, retry: bool, is_final: bool = False) -> bool:
        """Returns False if the last generation may have moved after `listings` were taken, and they must be renewed."""
        self._search_ms.pop(key, None)
        is_known = key in self._generations.by_key
        since_ms = 0 if is_known else self._polled_ms or self._ran_ms or self._now_ms
        search = RotationSearch(self._sources, listings, key, since_ms, retry=retry)
        search.run()
        is_missing = search.missing in self._positions and search.missing not in self._generations.closed
        if is_missing and search.path_exists and not is_final:
            return False
        if not self._was_watching:
            search.suspect_neighbours(self._polled_ms or 0)
        # Files that move during a search can escape it, so it is repeated until two in a row see the same.
        is_settled = self._layouts.pop(key, frozenset()) == search.layout
        if search.incomplete or not is_settled:
            self._layouts[key] = search.layout
            self._search_ms[key] = self._now_ms + _INCOMPLETE_MS
        for path in search.suspects:
            if path not in self._matched:
                self.left_out[path] = f"it may be a rotation of {key}, but its name or compression is not recognized"
        self._unreported.pop(key, None)
        if search.replaced is not None and self._checksums is None:  # a data file that is written again is news
            self._replacements.expect(key, search.replaced, self._now_ms)
        else:
            self._replacements.end(key)
        if self._now_ms < (deadline_ms := self._replacements.deadline_ms(key)):
            self._search_ms.setdefault(key, deadline_ms)
            if is_missing and search.missing is not None:
                self._unreported[key] = search.missing
            return True
        for tracker in self._trackers.of(key) if deadline_ms else ():
            tracker.exhausted &= tracker.generation is not None
        if is_missing and search.missing is not None:
            self._generations.set_closed(search.missing, closed=not search.incomplete)
            self._report_loss(search.missing, path_exists=search.path_exists)
        return True

    def _report_loss(self, generation: str, *, path_exists: bool) -> None:
        position, what = self._positions[generation], "rotated or truncated" if path_exists else "moved or removed"
        self.left_out[f"{position.key} after byte {position.end}"] = (
            f"the file was {what} and its old content was not found; any further lines in it are lost"
            + (", as are those of later rotations that were not found" if path_exists else "")
        )

    def _forget_gone(self, listings: DirectoryListings) -> None:
        """Forget the keys whose files have all been gone for long."""
        for key, names in list(self._generations.by_key.items()):
            folder, name = os.path.split(key)
            if key in self._trackers.by_key or key in map(original_path, listings.of(folder).named_after(name)):
                self._gone.pop(key, None)
            elif self._now_ms - self._gone.setdefault(key, self._now_ms) >= self._gone_ms:
                for generation in list(names):
                    self._generations.forget(generation)
                del self._gone[key]
        for generation in self._sources.finished_gzips.keys() - self._positions.keys():
            del self._sources.finished_gzips[generation]
        if self._polled_ms is not None:
            self._finder.forget_gone()
            present = set(self._matched.values())
            self._sources.older_copies = {
                each.id: each for each in self._sources.older_copies.values() if each in present
            }

    # Matching files to generations.

    def _continue_in_inode(self, path: str) -> None:
        if (both := self._opened(path, path)) is None:
            return
        handle, found = both
        try:
            for name in self._generations.of_inode(found.id):
                key = self._positions[name].key
                is_taken = any(each.generation == name for each in self._trackers.of(key))
                if is_taken or self._generations.has_reused_inode(name, handle):
                    continue
                if self._generations.is_in(name, handle):
                    self._generations.note_birth(name, handle)  # older offsets lack it
                    self._track(path, found.id, key, name)
                    return
        except OSError as error:
            self.left_out[path] = error.strerror or "unreadable"
        finally:
            self._files.close(handle)

    def _follow_new(self, path: str) -> None:
        key = self._key(path)
        if self._is_copy(path, key):
            return
        self._track(path, self._matched[path].id, key, None)
        tracker = self._open.get(self._matched[path].id)
        if tracker is None or tracker.replaces_unread or self._skips is None:
            return
        if self._skips(tracker.stat, self._polled_ms is None):
            tracker.skip_to = tracker.stat.size

    def _is_copy(self, path: str, key: str) -> bool:
        """Whether a file with a rotation's name repeats lines of its original, which may be truncated next."""
        found = self._matched[path]
        if key.endswith(BACKUP_SUFFIX) and key.removesuffix(BACKUP_SUFFIX) in self._matched:
            key = key.removesuffix(BACKUP_SUFFIX)
        originals = [key] if key != path else [] if self._polled_ms is None else list(without_numbers(path))
        live = [each for name in originals for each in self._trackers.of(name) if each.path == name and each.matched]
        if key != path and (current := self._matched.get(key)) is not None and current.id in self._open:
            live.append(self._open[current.id])
        if not originals or (key == path and not live):
            return False
        if not found.size:  # too early to tell
            return True
        if (both := self._opened(path, key)) is None:
            return True
        try:
            is_copy = any(self._trackers.is_copy(both[0], both[1].size, each) for each in live)
            is_older = key != path and self._sources.older_copies.get(found.id) == found
        finally:
            self._files.close(both[0])
        if not is_copy:
            return is_older
        is_lasting = self._now_ms - self._copies.setdefault(found.id, self._now_ms) >= _IDLE_MS
        if key != path and (is_lasting or self._once):
            self.left_out[path] = f"it is a copy of {key}"
        return key != path or not is_lasting

    def _opened(self, path: str, key: str) -> tuple[int, FileStat] | None:
        try:
            return open_with_stat(self._files, path)
        except FileNotFoundError:  # renamed since its name was read
            self._search_ms[key] = self._now_ms
        except OSError as error:
            self.left_out[path] = error.strerror or "unreadable"
        return None

    def _track(self, path: str, file_id: FileId, key: str, generation: str | None) -> None:
        if (both := self._opened(path, key)) is None:
            return
        handle, found = both
        if found.id != file_id:  # another file has taken the name since it was examined
            self._search_ms[key], self._moved = self._now_ms, True
        if found.id != file_id or found.kind != "file" or found.id in self._open:
            self._files.close(handle)
            return
        if generation is None and path != key:
            generation = self._moved_generation(path, key, handle)
        tracker = TrackedFile(path, found, key, None, None, self._now_ms, found.size if self._once else None)
        for original in self._sources.unread_originals(key, handle) if generation is None and self._detached else ():
            # It stays until it is idle: its few bytes may be equal by chance, and its true copy yet to come.
            tracker.skip_to, tracker.replaces_unread = max(tracker.skip_to, original.skip_to), True
            original.offset, original.skip_to, original.exhausted = original.stat.size, 0, True
        self._trackers.add(tracker, handle)
        if generation is not None:
            self._resume(tracker, handle, generation)
        tracker.exhausted = found.size == tracker.offset

    def _resume(self, tracker: TrackedFile, handle: int, generation: str) -> None:
        tracker.generation, tracker.position = generation, self._positions[generation]
        self._generations.set_closed(generation, closed=False)
        tracker.encoding, tracker.offset = self._encoding_of(self._files.pread(handle, 2, 0)), tracker.position.end
        feed = "\n".encode(tracker.encoding)
        tracker.line_ended = self._files.pread(handle, len(feed), max(0, tracker.offset - len(feed))) == feed

    def _awaits_copy(self, tracker: TrackedFile, handle: int) -> bool:
        """Whether a new file must wait because it may be an incomplete copy. A complete one is resumed."""
        key = tracker.key
        if tracker.path != key or (generation := self._replacements.awaited(key)) is None:
            return False
        if not self._generations.is_in(generation, handle):
            is_early = self._now_ms < self._replacements.deadline_ms(key)
            return is_early and self._replacements.is_partial_copy(generation, handle)
        for holder in self._trackers.of(key):
            if holder.generation == generation:
                self._trackers.remove(holder)
        self._resume(tracker, handle, generation)
        self._replacements.end(key)
        self._unreported.pop(key, None)
        return False

    def _begin_generation(self, tracker: TrackedFile, handle: int, head: bytes) -> str:
        if tracker.path == tracker.key:
            if self._checksums is None and self._replacements.repeats_lines(tracker.key, handle):
                self.reread.append(tracker.path)
            self._replacements.end(tracker.key)
        if (missing := self._unreported.pop(tracker.key, None)) is not None and missing in self._positions:
            self._generations.set_closed(missing, closed=True)
            self._report_loss(missing, path_exists=True)
        name = self._generations.new_name(tracker.id, head)
        self._generations.note_birth(name, handle)
        return name

    def _moved_generation(self, path: str, key: str, handle: int) -> str | None:
        """The generation that a rotation holds, if it left its own file after the scan had looked there."""
        with suppress(OSError):  # the first read reports it
            head = self._files.pread(handle, HEAD_BYTES, 0)
            for name in list(reversed(self._generations.by_key.get(key, {}))):
                if not (has_head(name, head) and self._generations.is_in(name, handle)):
                    continue
                for holder in self._trackers.of(key):
                    if holder.generation == name and holder.path == path + GZIP:  # gzip has yet to remove this file
                        self._trackers.remove(holder)
                    elif holder.generation == name:
                        self._guarded(holder, lambda _tracker, _handle: None)
                if all(other.generation != name for other in self._trackers.of(key)):
                    return name
        return None

    def _guarded(self, tracker: TrackedFile, read: Callable[[TrackedFile, int], LineBlock | None]) -> LineBlock | None:
        """Read from a file if it still holds what was read from it. If not, the next scan finds where that went."""
        try:
            handle = self._trackers.handle(tracker)
            if self._is_intact(tracker, handle):
                return read(tracker, handle)
        except FileNotFoundError:
            self._search_ms[tracker.key], self._moved = self._now_ms, True
            return None
        except OSError as error:
            self.left_out[tracker.path] = error.strerror or "unreadable"
            self._trackers.remove(tracker)
            return None
        self._search_ms[tracker.key], self._moved = self._now_ms, True
        self._trackers.remove(tracker)
        return None

    def _is_intact(self, tracker: TrackedFile, handle: int) -> bool:
        if tracker.path.endswith(GZIP):  # it does not change, and reading backwards in it is slow
            return True
        if tracker.generation is None or tracker.position is None:
            return self._files.fstat(handle).size >= tracker.stat.size
        return self._generations.matches(tracker.generation, tracker.position, handle)

    # Reading.

    def _read(self, tracker: TrackedFile, handle: int) -> LineBlock | None:
        if tracker.generation is None and self._awaits_copy(tracker, handle):
            tracker.exhausted = True
            return None
        if tracker.generation is None and not self._starts_as_text(tracker, handle):
            tracker.exhausted, tracker.skip_to = True, 0
            return None
        if tracker.skip_to and (skipped := self._skip(tracker, handle)) is not None:
            return skipped
        data = self._unread(tracker, handle, _READ_BYTES)
        tracker.exhausted = len(data) < _READ_BYTES
        feed = "\n".encode(tracker.encoding)
        end = last_line_end(data, feed)
        if end == 0 and not tracker.exhausted:
            data = self._unread(tracker, handle, MAX_LINE_BYTES)
            end = last_line_end(data, feed)
            tracker.exhausted = not end and len(data) < MAX_LINE_BYTES
        if end:
            return self._block_of(tracker, handle, data[:end])
        if end := self._end_of_cr_lines(tracker, handle, data):
            return self._block_of(tracker, handle, data[:end], "\r")
        if len(data) == MAX_LINE_BYTES:
            self.long_lines.add(tracker.path)
            if len(feed) == 1:
                data = data[: boundary_before(data.decode("latin-1"), len(data))]
            return self._block_of(tracker, handle, data[: whole_characters(data, tracker.encoding)])
        return None

    def _skip(self, tracker: TrackedFile, handle: int) -> LineBlock | None:
        """Move to the end, or to the start of a line that is still being written."""
        feed = "\n".encode(tracker.encoding)
        size, tracker.skip_to = tracker.skip_to - tracker.skip_to % len(feed), 0
        start = max(tracker.offset, size - _EDGE_BYTES)
        data = self._files.pread(handle, max(0, size - start), start)
        end = last_line_end(data, feed) or last_line_end(data, "\r".encode(tracker.encoding))
        if self._age_ms(tracker) >= _IDLE_MS or (not end and start > tracker.offset):
            end = len(data)
        if not end:
            return None
        first = last_line_end(data, feed, end - len(feed))
        tracker.offset = start + first
        tracker.exhausted = start + end == tracker.stat.size
        return self._block_of(tracker, handle, data[first:end])._replace(is_skipped=True)

    def _end_of_cr_lines(self, tracker: TrackedFile, handle: int, data: bytes) -> int:
        """The end of the last line in `data`, which has no line feed, if the file ends its lines with CR; else 0."""
        feed = "\r".encode(tracker.encoding)
        end = last_line_end(data, feed)
        if not end:
            return 0
        head = self._files.pread(handle, SAMPLE_BYTES, 0) if tracker.offset else data
        if last_line_end(head, "\n".encode(tracker.encoding)):
            return 0
        # A CR at the very end may be the first half of CR LF.
        return end if any(last_line_end(each, feed, len(each) - len(feed)) for each in (head, data)) else 0

    def _starts_as_text(self, tracker: TrackedFile, handle: int) -> bool:
        """Find the encoding, and skip the NULs that a writer without O_APPEND leaves after a truncation."""
        head = self._files.pread(handle, SAMPLE_BYTES, 0)
        tracker.encoding, tracker.offset = self._encoding_of(head), 0
        width = len("\n".encode(tracker.encoding))
        if head.startswith(b"\0" * width):
            files, is_plain = self._plain_files, not tracker.path.endswith(GZIP)
            start = files.data_start(handle) if is_plain and isinstance(files, OsLogFiles) else 0
            while (data := self._files.pread(handle, MAX_LINE_BYTES, start)) and data.count(0) == len(data):
                start += len(data)
            start += len(data) - len(data.lstrip(b"\0"))
            tracker.offset = start - start % width
            head = b"\0" + self._files.pread(handle, SAMPLE_BYTES, start) if data else b""
        if width == 1 and (reason := why_not_text(head)) is not None:
            self.left_out[tracker.path] = reason
            self._ignored[tracker.id] = (tracker.path, tracker.stat.size)
            self._trackers.remove(tracker)
            return False
        if self._ignored.pop(tracker.id, None) is not None:
            self.left_out.pop(tracker.path, None)
        return bool(head)

    def _unread(self, tracker: TrackedFile, handle: int, most: int) -> bytes:
        """Up to `most` bytes after what was already returned."""
        if not tracker.line_ended:
            # The last piece may have been a whole line whose end was not written yet.
            both = "\r\n".encode(tracker.encoding)
            width = len(both) // 2
            after = self._files.pread(handle, 2 * width, tracker.offset)
            if len(after) < width or after == both[:width]:
                return b""
            skipped = 2 * width if after == both else width if after[:width] == both[width:] else 0
            is_short = tracker.position is not None and tracker.offset - tracker.position.start < _READ_BYTES
            is_after_cr = self._files.pread(handle, width, max(0, tracker.offset - width)) == both[:width]
            if is_short and not (skipped or is_after_cr):
                self.split_lines[tracker.path] = True
            tracker.offset += skipped
            tracker.line_ended = True
        room = most if tracker.limit is None else min(most, tracker.limit - tracker.offset)
        return self._files.pread(handle, room, tracker.offset) if room > 0 else b""

    def _last_lines(self) -> list[LineBlock]:
        """The last lines without a newline of idle files, which then release their descriptors."""
        blocks, size = [], 0
        for tracker in list(self._open.values()):
            if not tracker.matched:
                self._close_if_deleted(tracker)
            if not tracker.exhausted or not self._is_idle(tracker):
                continue
            may_be_replaced = not (self._once or tracker.was_copy_sought) and tracker.key in self._matched
            if may_be_replaced and self._sources.is_deleted(tracker):
                # rsync delivers the new file first, and then the rotated one with the last lines of this.
                tracker.was_copy_sought, self._search_ms[tracker.key], self._moved = True, self._now_ms, True
                continue
            if tracker.stat.size > tracker.offset:
                if size < _POLL_BYTES and (block := self._guarded(tracker, self._last_line)) is not None:
                    blocks.append(block)
                    size += len(block.data)
                    continue
                if size >= _POLL_BYTES or self._open.get(tracker.id) is not tracker:
                    continue
            # A writer that has not reopened its log continues in the latest rotation, so that one stays watched.
            if tracker.matched or self._is_latest_rotation(tracker):
                self._trackers.release(tracker)
            elif not self._once:
                self._trackers.remove(tracker)
        return blocks

    def _is_idle(self, tracker: TrackedFile) -> bool:
        has_last_line = tracker.stat.size > tracker.offset
        if self._once:
            return not (has_last_line and self._last_line_ms and self._age_ms(tracker) < self._last_line_ms)
        wait_ms = self._last_line_ms if has_last_line else _IDLE_MS
        # If another file has its name, the rest of the line may still arrive in a rotation that rsync copies.
        if has_last_line and tracker.key not in self._matched and self._sources.is_deleted(tracker):
            wait_ms = min(wait_ms, _DELETED_IDLE_MS)
        return self._now_ms - tracker.active_ms >= wait_ms

    def _age_ms(self, tracker: TrackedFile) -> int:
        return self._now_ms - tracker.stat.modified_ns // 1_000_000

    def _close_if_deleted(self, tracker: TrackedFile) -> None:
        if tracker.generation is not None and tracker.id in self._trackers.handles:
            is_complete = tracker.stat.size == tracker.offset and self._sources.is_deleted(tracker)
            self._generations.set_closed(tracker.generation, closed=is_complete)

    def _is_latest_rotation(self, tracker: TrackedFile) -> bool:
        if tracker.generation not in list(self._generations.by_key.get(tracker.key, ()))[-2:]:
            return False
        try:
            return self._plain_files.stat(tracker.path).id == tracker.id
        except OSError:
            return False

    def _last_line(self, tracker: TrackedFile, handle: int) -> LineBlock | None:
        data = self._unread(tracker, handle, MAX_LINE_BYTES)
        if not data or last_line_end(data, "\n".encode(tracker.encoding)):
            return None
        if self._once:
            if self._files.fstat(handle).size != tracker.limit:
                return None
            if not self._last_line_ms and self._age_ms(tracker) < _IDLE_MS:
                self.split_lines[tracker.path] = False
            return self._block_of(tracker, handle, data)
        # Its writer may have stopped within a character.
        return self._block_of(tracker, handle, data[: whole_characters(data, tracker.encoding)])

    def _block_of(self, tracker: TrackedFile, handle: int, data: bytes, newline: str = "\n") -> LineBlock:
        if tracker.position is not None and not self._is_intact(tracker, handle):
            raise FileNotFoundError(tracker.path)  # truncated since the last check: `data` may be from its successor
        if tracker.generation is None:
            head = self._files.pread(handle, min(HEAD_BYTES, tracker.offset + len(data)), 0) if tracker.offset else data
            tracker.generation = self._begin_generation(tracker, handle, head[:HEAD_BYTES])
        if self._headers and (tracker.header is None or tracker.offset < _EDGE_BYTES):  # they may have grown
            start = LineBlock("", "", self._files.pread(handle, _EDGE_BYTES, 0), 0, tracker.encoding, newline)
            tracker.header = start.cut(_HEADER_LINES)[0].data
        block = LineBlock(
            tracker.key, tracker.generation, data, tracker.offset, tracker.encoding, newline, tracker.header
        )
        if self._checksums is not None:
            self._checksums.add(block, self._files, handle)
        tracker.position = block.position(self._now_ms)
        tracker.line_ended = data.endswith("\n".encode(tracker.encoding))
        tracker.offset, tracker.active_ms = tracker.position.end, self._now_ms
        self._generations.remember(tracker.generation, tracker.position)
        return block

    def _encoding_of(self, head: bytes) -> str:
        return next((name for mark, name in UTF_16.items() if head.startswith(mark)), self._encoding)
