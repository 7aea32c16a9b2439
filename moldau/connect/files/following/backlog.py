"""Decides the order in which files with unread lines are read.

A "log" here is a file together with its rotated predecessors. The most recently modified log comes first. Within one
log, the files are read oldest first.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from moldau.connect.files.following.follow_context import FollowContext
from moldau.connect.files.following.line_reader import LineReader
from moldau.connect.files.following.trackers import TrackedFile
from moldau.connect.files.positions import LineBlock
from moldau.connect.files.rotations.rotation_names import is_dated, oldest_first, without_numbers

POLL_BYTES = 1 << 24  # the approximate limit for the bytes that one poll returns from all files


class Backlog:
    """The queue of files with unread lines. It includes files that must wait until older rotated files are read."""

    def __init__(self, context: FollowContext, reader: LineReader) -> None:
        self.bytes_read = 0  # the bytes read since the last call of `fill`
        self._context = context
        self._reader = reader
        self._queue: list[tuple[str, TrackedFile]] = []  # (log path, file) pairs in reading order

    def __bool__(self) -> bool:
        return bool(self._queue)

    def fill(self, trackers: Iterable[TrackedFile], matched_paths: Container[str]) -> None:
        """Rebuild the queue after a scan: the newest log comes first, and each log's files are oldest first."""
        groups: dict[str, list[TrackedFile]] = {}
        for tracker in trackers:
            originals = without_numbers(tracker.key) if is_dated(tracker.key) else ()
            group = next((path for path in originals if path in matched_paths), tracker.key)
            groups.setdefault(group, []).append(tracker)
        names = sorted(groups, key=lambda name: (max(file.stat.modified_ns for file in groups[name]), name))
        self._queue = [(name, tracker) for name in reversed(names) for tracker in self._by_age(name, groups[name])]
        self.bytes_read = 0

    def read(self) -> list[LineBlock]:
        """Read one block of lines from each queued file, up to about POLL_BYTES in total.

        A file is skipped while one of its rotated predecessors has unread lines, or is still being searched for.
        """
        trackers = self._context.trackers
        searches = self._context.searches
        now_ms = self._context.clock.now_ms
        blocks: list[LineBlock] = []
        unfinished: set[str] = set()  # logs whose newer files must wait for an unfinished older file
        queue = self._queue
        self._queue = []
        size = 0
        for group, tracker in queue:
            if tracker not in trackers:
                continue
            if tracker.generation is None and searches.is_unsettled(tracker.key, now_ms):
                searches.note_move(tracker.key, now_ms)
                unfinished.add(group)
            if group not in unfinished and size < POLL_BYTES and (block := self._reader.next_lines(tracker)):
                blocks.append(block)
                size += len(block.data)
            if tracker in trackers and not tracker.exhausted:
                self._queue.append((group, tracker))
                unfinished.add(group)
            elif searches.has_moved and searches.is_pending(tracker.key):
                unfinished.add(group)
        self.bytes_read += size
        return blocks

    def _by_age(self, group: str, members: list[TrackedFile]) -> list[TrackedFile]:
        """Sort the files of one log from oldest to newest, with the log's current file last."""
        if len(members) == 1:
            return members
        times = {member.path: member.stat.modified_ns for member in members if member.path != group}
        paths = oldest_first(times, trust_times=group in self._context.generations.by_key)
        ranks = {path: rank for rank, path in enumerate(paths)}
        # If one of the files is deleted but still open, sort by modification time. The number in the deleted file's
        # name no longer shows its age, because the other files may have been renumbered since.
        by_time = any(map(self._context.trackers.is_deleted, members))

        def age(tracker: TrackedFile) -> tuple[bool, bool, int, int]:
            is_current = tracker.matched and tracker.path == group
            return is_current, tracker.position is None, by_time * tracker.stat.modified_ns, ranks.get(tracker.path, -1)

        return sorted(members, key=age)
