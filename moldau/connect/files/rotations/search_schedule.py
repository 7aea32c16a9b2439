"""Schedules repeated searches for a log's rotated files.

A search is repeated if files moved while it ran. It is also repeated if a log was replaced and its rotated file has not
appeared yet, as with rsync. That file is called a *late copy*. A *generation* identifies one file's content, even after
the file is renamed.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.connect.files.file_system import FileId

Layout = frozenset[tuple[str, FileId, bool]]  # each rotated file's path, its identity and whether it has content

_RETRY_MS = 1_000
_LATE_COPY_MS = 600_000


class _LateCopy(NamedTuple):
    generation: str
    since_ms: int
    due_ms: int


class SearchSchedule:
    """Keeps the time at which each log's rotated files must be searched for again."""

    def __init__(self) -> None:
        self.has_moved = False  # whether a file was found moved or overwritten since the last scan
        self._retry_ms: dict[str, int] = {}
        self._layouts: dict[str, Layout] = {}  # search results that a second search has yet to confirm
        self._late_copies: dict[str, _LateCopy] = {}
        # Reading a log is postponed if its files moved during the last search. This maps each such log to the end of
        # the delay.
        self._unsettled: dict[str, int] = {}

    def note_settled(self, key: str) -> None:
        """Note that no files moved during a log's last search. The log's unread files then need not wait."""
        self._unsettled.pop(key, None)

    def note_unsettled(self, key: str, until_ms: int) -> None:
        """Make a log's unread files wait, at most until `until_ms`, because a search may have missed an older file.

        An existing deadline is not extended.
        """
        self._unsettled.setdefault(key, until_ms)

    def is_unsettled(self, key: str, now_ms: int) -> bool:
        """Return whether a log's unread files must wait, because a search may have missed an older file."""
        return key in self._unsettled and now_ms <= self._unsettled[key]

    def is_pending(self, key: str) -> bool:
        """Return whether another search is scheduled for a log."""
        return key in self._retry_ms

    def is_any_due(self, now_ms: int) -> bool:
        """Return whether any log needs another search for its rotated files.

        A retry counts as soon as it is scheduled. A search for a rotated file that has not appeared yet counts only
        when it is due.
        """
        return bool(self._retry_ms) or any(late.due_ms <= now_ms for late in self._late_copies.values())

    def retries(self, now_ms: int) -> set[str]:
        """Return the logs whose scheduled retry is due, for example because their files moved during a search."""
        return {key for key, due_ms in self._retry_ms.items() if due_ms <= now_ms}

    def retry_at(self, key: str, due_ms: int) -> None:
        """Schedule a search for a log at `due_ms`, unless an earlier search is already scheduled."""
        self._retry_ms[key] = min(due_ms, self._retry_ms.get(key, due_ms))

    def note_move(self, key: str, now_ms: int) -> None:
        """Note that a log's file has moved. The log's files are then listed and matched again before the next read."""
        self._retry_ms[key] = now_ms
        self.has_moved = True

    def note_start(self, key: str) -> None:
        """Clear a log's scheduled retry, because its search is starting."""
        self._retry_ms.pop(key, None)

    def note_result(self, key: str, layout: Layout, now_ms: int, *, is_incomplete: bool) -> None:
        """Schedule another search if this search was incomplete or saw other files than the previous one.

        A search can miss files that move while it runs, so it is repeated until two results agree.
        """
        if self._layouts.pop(key, frozenset()) != layout or is_incomplete:
            self._layouts[key] = layout
            self._retry_ms[key] = now_ms + _RETRY_MS

    def expect_late_copy(self, key: str, generation: str, now_ms: int) -> None:
        """Schedule repeated searches for the old content of a replaced log.

        rsync delivers the rotated file after the new log, and a normal scan may not notice it.
        """
        if key not in self._late_copies or self._late_copies[key].generation != generation:
            self._late_copies[key] = _LateCopy(generation, now_ms, now_ms + _RETRY_MS)

    def note_found(self, key: str, generation: str) -> None:
        """Stop searching for a log's delayed rotated file, because it was found.

        `generation` identifies its content.
        """
        if key in self._late_copies and self._late_copies[key].generation == generation:
            del self._late_copies[key]

    def take_late(self, now_ms: int) -> set[str]:
        """Return the logs that are due for a search for a delayed rotated file, and schedule their next search.

        The interval doubles each time. The searches end once _LATE_COPY_MS has passed.
        """
        due = {key: late for key, late in self._late_copies.items() if late.due_ms <= now_ms}
        for key, late in due.items():
            self._late_copies[key] = late._replace(due_ms=2 * now_ms - late.since_ms)
            if now_ms - late.since_ms >= _LATE_COPY_MS:
                del self._late_copies[key]
        return set(due)
