"""When the rotations of a key are searched for again, although none of its followed files has changed."""

from __future__ import annotations

from typing import NamedTuple

from moldau.connect.files.file_system import FileId

Layout = frozenset[tuple[str, FileId, bool]]  # each rotation's path, its identity and whether it has content

_RETRY_MS = 1_000
_LATE_COPY_MS = 600_000


class _LateCopy(NamedTuple):
    generation: str
    since_ms: int
    due_ms: int


class SearchSchedule:
    def __init__(self) -> None:
        self.has_moved = False  # whether a file was not where or what it had been, since the last scan ended
        self._retry_ms: dict[str, int] = {}
        self._layouts: dict[str, Layout] = {}  # what a search saw that no second one has confirmed yet
        self._late_copies: dict[str, _LateCopy] = {}
        self._unsettled: dict[str, int] = {}  # the keys whose last search saw files move, and until when they wait

    def note_settled(self, key: str) -> None:
        self._unsettled.pop(key, None)

    def note_unsettled(self, key: str, until_ms: int) -> None:
        """Note that a search may have missed a rotation. The time of the first of several such searches counts."""
        self._unsettled.setdefault(key, until_ms)

    def is_unsettled(self, key: str, now_ms: int) -> bool:
        """Return whether no further file of this key may be begun, because an older one may be missing."""
        return key in self._unsettled and now_ms <= self._unsettled[key]

    def is_pending(self, key: str) -> bool:
        return key in self._retry_ms

    def is_any_due(self, now_ms: int) -> bool:
        return bool(self._retry_ms) or any(late.due_ms <= now_ms for late in self._late_copies.values())

    def retries(self, now_ms: int) -> set[str]:
        """Return the keys whose search is due because their files were moving."""
        return {key for key, due_ms in self._retry_ms.items() if due_ms <= now_ms}

    def retry_at(self, key: str, due_ms: int) -> None:
        self._retry_ms[key] = min(due_ms, self._retry_ms.get(key, due_ms))

    def note_move(self, key: str, now_ms: int) -> None:
        """Ask for a scan and a search before any further file is read."""
        self._retry_ms[key], self.has_moved = now_ms, True

    def note_start(self, key: str) -> None:
        self._retry_ms.pop(key, None)

    def note_result(self, key: str, layout: Layout, now_ms: int, *, is_incomplete: bool) -> None:
        """Files that move during a search can escape it, so it is repeated until two in a row see the same."""
        if self._layouts.pop(key, frozenset()) != layout or is_incomplete:
            self._layouts[key], self._retry_ms[key] = layout, now_ms + _RETRY_MS

    def expect_late_copy(self, key: str, generation: str, now_ms: int) -> None:
        """Keep searching for a replaced generation: rsync delivers its rotation later, and no scan may see it."""
        if key not in self._late_copies or self._late_copies[key].generation != generation:
            self._late_copies[key] = _LateCopy(generation, now_ms, now_ms + _RETRY_MS)

    def note_found(self, key: str, generation: str) -> None:
        if key in self._late_copies and self._late_copies[key].generation == generation:
            del self._late_copies[key]

    def take_late(self, now_ms: int) -> set[str]:
        """Return the keys whose search for a late copy is due. The pauses double, and end after some minutes."""
        due = {key: late for key, late in self._late_copies.items() if late.due_ms <= now_ms}
        for key, late in due.items():
            self._late_copies[key] = late._replace(due_ms=2 * now_ms - late.since_ms)
            if now_ms - late.since_ms >= _LATE_COPY_MS:
                del self._late_copies[key]
        return set(due)
