"""Starts to follow newly discovered files.

A new file may have content that was read before, for example under another name. Reading then resumes at the stored
position. A file that is only a copy of a followed file is skipped.

If a new file reuses the inode of a deleted file, their birth times tell them apart.
"""

from __future__ import annotations

import os
from collections.abc import Container
from contextlib import suppress
from itertools import islice

from moldau.connect.files.file_system import FileId, FileStat, open_file
from moldau.connect.files.following.follow_context import IDLE_MS, FollowContext
from moldau.connect.files.following.line_reader import LineReader
from moldau.connect.files.following.trackers import TrackedFile, open_with_stat
from moldau.connect.files.generations import HEAD_BYTES, SHORTEST_HEAD, has_head
from moldau.connect.files.gzip_files import GZIP
from moldau.connect.files.rotations.listings import DirectoryListings
from moldau.connect.files.rotations.repeats import prefix_size
from moldau.connect.files.rotations.replacements import BACKUP_SUFFIX
from moldau.connect.files.rotations.rotation_names import is_usual_rotation, without_numbers
from moldau.connect.files.rotations.search_state import SearchContext
from moldau.connect.files.watching.discovery import FileFinder

_MAX_NAMESAKES = 200  # the maximum number of same-named logs that a file is compared with


class NewFiles:
    """Decides whether to follow each new file, and from which position.

    All methods except `track` expect paths that are in `FileFinder.matched`.
    """

    def __init__(self, context: FollowContext, finder: FileFinder, reader: LineReader) -> None:
        self.search_context = SearchContext(
            context.plain_files,
            context.files,
            context.generations,
            context.trackers,
            self.track,
            finder.owner_of,
            context.notices.left_out,
        )
        self._context = context
        self._finder = finder
        self._reader = reader
        # When each copy of a followed file was first seen. This tells lasting copies from temporary copies.
        self._copies: dict[FileId, int] = {}

    def continue_in_inode(self, path: str) -> None:
        """Resume reading a file if a position is stored for its inode, and the file's content still matches."""
        generations = self._context.generations
        if not generations.of_inode(self._finder.matched[path].id) or (opened := self._open(path, path)) is None:
            return
        handle, stat = opened
        try:
            for name in generations.of_inode(stat.id):
                key = generations.positions[name].key
                if self._context.trackers.holders(key, name) or generations.has_reused_inode(name, handle):
                    continue
                if not generations.was_truncated(name, path, stat.id) and generations.is_in(name, handle):
                    generations.note_birth(name, handle)  # offsets of older releases have no birth time
                    self.track(path, stat.id, key, name)
                    return
        except OSError as error:
            self._context.notices.left_out[path] = error.strerror or "unreadable"
        finally:
            self._context.files.close(handle)

    def follow(self, path: str) -> None:
        """Start to follow a new file. Skip it if it is already tracked, or is a copy of a followed file."""
        key = self._finder.key_of(path)
        file_id = self._finder.matched[path].id
        if file_id in self._context.trackers.by_id or self._is_copy(path, key):
            return
        self.track(path, file_id, key, None)
        tracker = self._context.trackers.by_id.get(file_id)
        skips = self._context.options.skips_content
        if tracker and not tracker.replaces_unread and skips and skips(tracker.stat, self._context.clock.is_first_scan):
            tracker.skip_to = tracker.stat.size

    def track(self, path: str, file_id: FileId, key: str, generation: str | None) -> None:
        """Open a file and start to track it.

        If its content was read before, `generation` identifies that content, and reading resumes at the stored
        position. Otherwise reading begins at the start.
        """
        context = self._context
        now_ms = self._context.clock.now_ms
        if (opened := self._open(path, key)) is None:
            return
        handle, stat = opened
        if stat.id != file_id:  # another file has taken the name since it was examined
            context.searches.note_move(key, now_ms)
        if stat.id != file_id or stat.kind != "file" or stat.id in context.trackers.by_id:
            context.files.close(handle)
            return
        if generation is None and path != key and stat.id not in self.search_context.repeats:
            generation = self._moved_generation(path, key, handle)
        tracker = TrackedFile(
            path,
            stat,
            key,
            generation=None,
            position=None,
            active_ms=now_ms,
            limit=stat.size if context.options.once else None,
        )
        for original in context.trackers.unread_originals(key, handle) if generation is None else ():
            # The new file seems to be a copy of a deleted file that was never read, so read only the copy. The contents
            # may match only by coincidence, and the real copy may arrive later. The deleted file therefore stays
            # tracked until it is idle.
            tracker.skip_to = max(tracker.skip_to, original.skip_to)
            tracker.replaces_unread = True
            original.offset = original.stat.size
            original.skip_to = 0
            original.exhausted = True
        context.trackers.add(tracker, handle)
        tracker.birth_us = context.generations.birth_of(handle)
        tracker.began_ms = now_ms if generation is None else context.generations.positions[generation].seen_ms
        if generation is not None:
            self._reader.resume(tracker, handle, generation)
        tracker.exhausted = stat.size == tracker.offset

    def note_olddir(self, key: str, listings: DirectoryListings) -> None:
        """Detect whether a folder receives the rotated files of a log in another folder (logrotate's `olddir`).

        For example, `key` is `old/app.log`, which does not exist, although `old/app.log.1` does. If a followed
        `app.log` elsewhere begins with the content of the newest rotated file, that log is rotated into `old`. The
        contents must be compared, because copytruncate makes its copy before the log shows any sign of a rotation.
        """
        context = self._context
        folder, name = os.path.split(key)
        files = listings.of(folder).files
        matched = self._finder.matched
        now_ms = context.clock.now_ms
        rotations = [path for path in listings.of(folder).named_after(name) if is_usual_rotation(path, (key,))]
        newest = max(rotations, key=lambda path: files[path].modified_ns, default=None)
        if newest is None or files[newest].id in context.trackers.by_id:
            return
        is_fresh = now_ms - files[newest].modified_ns // 1_000_000 < context.options.copy_wait_ms
        if is_fresh or key not in context.generations.by_key:
            for log in islice((log for log in matched if log.endswith(f"/{name}")), _MAX_NAMESAKES):
                is_known = log in context.generations.by_key or matched[log].modified_ns <= files[newest].modified_ns
                with suppress(OSError):  # an unreadable file is reported later, by the rotation search
                    if is_known and not listings.has_rotations(log) and prefix_size(context.files, newest, log):
                        self._finder.olddirs[key] = log

    def note_copied_files(self) -> None:
        """Add a notice for each new file whose content was already read from a file in another folder.

        The earlier file must have had the same name, and must no longer be followed.
        """
        context = self._context
        generations = self._context.generations
        earlier: dict[str, list[str]] = {}  # the ids of files that are no longer followed, by file name
        for key, names in generations.by_key.items():
            if key not in self._finder.matched and not context.trackers.of(key):
                earlier.setdefault(os.path.basename(key), []).append(next(reversed(names)))
        for tracker in context.trackers.by_id.values():
            namesakes = earlier.get(os.path.basename(tracker.path))
            if not namesakes or tracker.generation or tracker.skip_to or tracker.key in generations.by_key:
                continue
            # Ignore errors here, because the first read of the file reports them.
            with suppress(OSError), open_file(context.files, tracker.path) as handle:
                held = generations.held_by(namesakes[-_MAX_NAMESAKES:], handle)
                for position in map(generations.positions.__getitem__, held):
                    # Ignore a match with a short file that no longer exists. That file may have held only a header
                    # line, which unrelated files can have too.
                    if position.end >= SHORTEST_HEAD or context.plain_files.stat(position.key).size:
                        context.notices.copied[tracker.path] = position.key

    def forget_copies_except(self, present: Container[FileId]) -> None:
        self._copies = {file_id: since_ms for file_id, since_ms in self._copies.items() if file_id in present}

    def _is_copy(self, path: str, key: str) -> bool:
        """Return whether to skip a file for now, because it seems to be a copy of a followed log.

        copytruncate makes such a copy just before it truncates the log.
        """
        matched = self._finder.matched
        trackers = self._context.trackers
        clock = self._context.clock
        stat = matched[path]
        if key.endswith(BACKUP_SUFFIX) and key.removesuffix(BACKUP_SUFFIX) in matched:
            key = key.removesuffix(BACKUP_SUFFIX)
        if key != path:
            originals = [key]
        elif clock.is_first_scan:
            originals = []
        else:
            originals = list(without_numbers(path))
        live = [file for name in originals for file in trackers.of(name) if file.path == name and file.matched]
        if key != path and key in matched and matched[key].id in trackers.by_id:
            live.append(trackers.by_id[matched[key].id])
        if key == path and not live:
            return False
        # An empty or unreadable file cannot be compared yet, so skip it for now.
        if not stat.size or (opened := self._open(path, key)) is None:
            return True
        try:
            is_copy = any(trackers.is_copy(opened[0], opened[1].size, original) for original in live)
        finally:
            self._context.files.close(opened[0])
        if not is_copy:
            return key != path and self.search_context.older_copies.get(stat.id) == stat
        # Schedule a search for rotated files, which decides whether to warn about this new copy.
        if key != path and stat.id not in self._copies:
            self._context.searches.retry_at(key, clock.now_ms)
        is_lasting = clock.now_ms - self._copies.setdefault(stat.id, clock.now_ms) >= IDLE_MS
        if key != path and (is_lasting or self._context.options.once):
            self._context.notices.left_out[path] = f"it is a copy of {key}"
        return key != path or not is_lasting

    def _moved_generation(self, path: str, key: str, handle: int) -> str | None:
        """Detect that a followed file was copied to this rotated file during the current scan.

        Return the id of the copied content (its generation), or None. The scan can miss such a rotation if it checked
        the original just before the original was truncated or compressed.
        """
        generations = self._context.generations
        trackers = self._context.trackers
        in_gzip: list[str] = []
        with suppress(OSError):
            gzip = self._context.plain_files.stat(path + GZIP)
            in_gzip = [name for name, stat in self.search_context.finished_gzips.items() if stat.id == gzip.id]
        with suppress(OSError):  # an unreadable file is reported later, by its first read
            head = self._context.files.pread(handle, HEAD_BYTES, 0)
            for name in list(reversed(generations.by_key.get(key, {}))):
                may_have_moved = name in in_gzip or trackers.holders(key, name)
                if not (may_have_moved and has_head(name, head) and generations.is_in(name, handle)):
                    continue
                for holder in trackers.holders(key, name):
                    if holder.path == path + GZIP:  # Prefer the uncompressed file, which gzip has not removed yet.
                        trackers.remove(holder)
                    else:
                        self._reader.verify(holder)
                if not trackers.holders(key, name):
                    return name
        return None

    def _open(self, path: str, key: str) -> tuple[int, FileStat] | None:
        """Return a file's descriptor and stat. On failure, schedule a retry or note the error, and return None."""
        try:
            return open_with_stat(self._context.files, path)
        except FileNotFoundError:  # the file was renamed after the folder was listed
            self._context.searches.retry_at(key, self._context.clock.now_ms)
        except OSError as error:
            self._context.notices.left_out[path] = error.strerror or "unreadable"
        return None
