"""Decides when a fixed window closes, is revised, expires and is deleted, for both aggregation engines.

    open ---`closing`---> revisable ---`shown`---> final ---`keep`---> retired
                          revisable ---a limit of `Timing`-----------> retired

The arrows name the times of `TimeProgress` that must pass the window. If late records revise, `shown` is the step's
horizon. Otherwise only idle partitions keep it behind `closing`.

Later records can still correct the result of a "revisable" window. A "retired" window is hidden, and its state is being
deleted. When revisable windows exceed a limit, the oldest is retired first. Later records for it are counted as
expired.

These rules are the same for all aggregate functions. An engine only stores groups and computes results: see
`WindowStore`.

Windows close in the order of their start times. A large window emits its results over several commits, while its input
is paused. A `ClosingCursor` records which results were emitted. It is committed together with them, so a crash neither
loses nor repeats a result. Time does not advance for later steps until the window has emitted all its results.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import NamedTuple, Protocol

from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.aggregation.partial.result_headers import EARLY, revision_headers
from moldau.streams.dsl.topology import AggregationNode
from moldau.streams.dsl.windows import Hopping
from moldau.streams.state.closed_windows import ClosedWindow, ClosedWindows, ClosingCursor
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

logger = logging.getLogger("moldau.streams")

# Fixed size estimates that count towards `revise_bytes`. Actual sizes are not used, because adding a column would then
# change which records expire.
_WINDOW_BYTES = 1024
ROW_BYTES = 24
_WINDOWS_AT_ONCE = 100  # the most windows to close in one step; each takes about a millisecond
_ROWS_AT_ONCE = 1 << 14

InPieces = Callable[[Callable[[int], int]], bool]  # see `OperatorContext.in_pieces`


class ClosedRows(NamedTuple):
    """The progress of closing one window.

    `rows` is the number of results emitted. `last_group` is the group to resume after, or None if the window is
    complete. `values` is the number of input values that a complete window stores beside its groups.
    """

    rows: int
    last_group: bytes | None = None
    values: int = 0


class WindowStore(Protocol):
    """Stores the aggregated groups in the windows of one table partition. A window is identified by its start."""

    def starts(self, since: int, before: int) -> list[int]:
        """Return the sorted start times of the windows that have had records, except those marked for deletion."""

    def emit_closed(self, starts: Sequence[int], after: bytes, most_rows: int) -> list[ClosedRows]:
        """Emit about `most_rows` results of closing windows, in the order of `starts`.

        Handle at least one window, and return one item for each handled window. The last of these windows may have
        results left. To resume that window, pass it first in `starts`, and pass its `last_group` as `after`. An empty
        `after` starts at the first group.
        """

    def emit_early(self, starts: Sequence[int], *, every_group: bool) -> None:
        """Emit early results.

        By default, only groups with new records since the last call are included. The flag `every_group` includes all
        groups.
        """

    def save_closing(self, window: int, closing: ClosedWindow | None) -> None:
        """Store the revision state of a closed window, or delete that state if `closing` is None."""

    def add_waiting(self, size: int) -> None:
        """Note that `size` more bytes of state are now kept only for revisions."""

    def shorten(self, time: int) -> None:
        """Report that a limit has ended the revisions of the results up to an event time."""

    def retire(self, since: int, before: int) -> None:
        """Hide a range of windows at once. Their state is deleted later, by `delete_retired`."""

    @property
    def has_retired(self) -> bool:
        """Whether `delete_retired` has anything left to delete."""

    def delete_retired(self, most_rows: int) -> int:
        """Delete about `most_rows` entries of retired windows. Return the work done in rows, or 0 if none is left."""


class WindowRules:
    """Closes, corrects and deletes the fixed windows of one table partition.

    A commit calls `admit` before it adds records, and `advance` afterwards. `once` means that the program stops at the
    end of its input.
    """

    def __init__(
        self, what: AggregationNode, closings: ClosedWindows, store: WindowStore, in_pieces: InPieces, *, once: bool
    ) -> None:
        self._name = what.name
        self._group = what.group
        self._window = what.group.fixed_window
        self._closings = closings
        self._store = store
        self._in_pieces = in_pieces
        self._once = once
        # Windows that start before this time are closed. The time can move back if an idle partition gets records
        # again.
        self._open_since = UNKNOWN
        self._early_tick: int | None = None
        self._has_emitted_early = False
        self._warnings = LogLimiter(logger, interval_ms=60_000)
        self.closed_before = max([closings.final_before, *(window + 1 for window in closings.revisable)])

    def input_time(self, progress: TimeProgress, now_ms: int, *, has_records: bool) -> TimeProgress:
        """Return the time that closes windows: the input's progress, or the clock for processing-time windows.

        The clock time is raised if necessary, so that a clock that went back cannot reopen a window.
        """
        if not self._window.by_clock:
            return progress
        if self._once and not has_records:
            return TimeProgress(ended=progress.ended)
        now = max(now_ms, self._window.previous_end(self._closings.final_before))
        return TimeProgress(now, now)

    def result_time(self, window: int) -> int:
        """Return the timestamp of a window's results, which is the window's last millisecond."""
        return UNKNOWN if window == UNKNOWN else self._window.end(window) - 1

    # Methods that are called when records arrive.

    def accepts(self, window: int) -> bool:
        """Return whether a window still accepts records, because it is neither final nor expired."""
        return window >= self._closings.final_before and self._closings.is_kept(window)

    def warn_expired(self, records: int, first_window: int, now_ms: int) -> None:
        self._warnings.warn(
            "table %s: %d records expired: their windows (the first begins at %d) can no longer be corrected. To "
            "correct them for longer, increase revise_for or revise_bytes in window()",
            self._name,
            records,
            first_window,
            now_ms=now_ms,
        )

    def admit(self, first_window: int, now_ms: int) -> None:
        """Prepare for new records in `first_window` and later windows.

        If one of these windows is closing and has emitted only some of its results, emit the rest first.
        """
        self._open_since = min(self._open_since, first_window)
        # A window must not change while it closes. The input is normally paused during that time, so this loop runs
        # only directly after a restart.
        while (cursor := self._closings.cursor) is not None and first_window <= cursor.window:
            self._close_some(deque([cursor.window]), self._closings.final_before, now_ms, _ROWS_AT_ONCE)

    def emits_changes(self, window: int) -> bool:
        """Return whether changes to a window are emitted at once, as revisions or as early results."""
        return window in self._closings.revisable or (self._group.early_ms == 0 and self.accepts(window))

    def changed(self, window: int, added_rows: int) -> bytes | None:
        """Return the headers for a window's changed results. For a closed window, also record a new revision."""
        if (closing := self._closings.revisable.get(window)) is None:
            return EARLY
        revision = closing.revision + 1
        self._keep_revisable(window, ClosedWindow(closing.closed_ms, revision, closing.size + self._size(added_rows)))
        return revision_headers(revision)

    # Methods that are called when time advances.

    def advance(self, progress: TimeProgress, now_ms: int) -> TimeProgress:
        """Close, finalize and delete the due windows. Return the time progress of the output.

        In the returned progress, `shown` is the timestamp of the first window that is not final. `closing` is the
        timestamp of the first window that has not emitted its results.
        """
        closings = self._closings
        final = max(closings.final_before, self._ended_before(progress.shown))
        before = max(final, self._ended_before(progress.closing))
        if unfinished := self._close(before, final, now_ms):
            final = min(final, unfinished[0])
            before = min(before, unfinished[0])
            progress = TimeProgress()
        self._open_since, self.closed_before = before, max(self.closed_before, before)
        if final > closings.final_before:
            for window in closings.finalize(final):
                self._store.save_closing(window, None)
            self._store.retire(UNKNOWN, final - self._group.keep_ms)
        if not unfinished:
            for window in closings.expire(now_ms, before):
                self._store.save_closing(window, None)
                self._store.retire(window, window + 1)
                self._store.shorten(self.result_time(window))
            self._emit_early(before, now_ms)
        if self._store.has_retired:
            self._in_pieces(self._store.delete_retired)
        return progress._replace(shown=self.result_time(final), closing=self.result_time(before))

    def _close(self, before: int, final: int, now_ms: int) -> Sequence[int]:
        """Close the windows that start earlier than the cutoff time (`before`).

        Return the windows that could not be closed within this commit's time budget.
        """
        cursor = self._closings.cursor
        since = max(self._open_since, self._closings.final_before) if cursor is None else cursor.window + 1
        ended = deque(self._open(since, before) if since < before else ())
        if cursor is not None:
            ended.appendleft(cursor.window)
        if ended:
            self._in_pieces(lambda most_rows: self._close_some(ended, final, now_ms, most_rows) if ended else 0)
        return ended

    def _close_some(self, ended: deque[int], final: int, now_ms: int, most_rows: int) -> int:
        """Emit about `most_rows` results, and remove the completed windows from `ended`. Return the rows handled.

        The results of windows that start at or after the time `final` can still be corrected later.
        """
        closings = self._closings
        starts = list(islice(ended, _WINDOWS_AT_ONCE))
        after = b"" if closings.cursor is None else closings.cursor.last_group
        pieces = self._store.emit_closed(starts, after, most_rows)
        for window, piece in zip(starts, pieces, strict=False):
            rows = piece.rows + (0 if closings.cursor is None else closings.cursor.rows)
            closings.cursor = None if piece.last_group is None else ClosingCursor(window, piece.last_group, rows)
            if closings.cursor is None and ended.popleft() >= final:
                size = _WINDOW_BYTES + self._size(rows) + piece.values * ROW_BYTES
                self._keep_revisable(window, ClosedWindow(now_ms, 0, size))
                self._store.add_waiting(size)
        return sum(max(piece.rows, 1) for piece in pieces)

    def _emit_early(self, before: int, now_ms: int) -> None:
        """Emit early results if a new interval has begun. After a restart, every group counts as changed."""
        if not self._group.early_ms:
            return
        last = self._early_tick
        self._early_tick = now_ms // self._group.early_ms
        if last not in (None, self._early_tick):
            self._store.emit_early(list(self._open(before, FUTURE)), every_group=not self._has_emitted_early)
            self._has_emitted_early = True

    def _open(self, since: int, before: int) -> Iterable[int]:
        """Yield the start times of the windows in a range, except those that are closed already."""
        return (window for window in self._store.starts(since, before) if window not in self._closings.revisable)

    def _keep_revisable(self, window: int, closing: ClosedWindow) -> None:
        self._closings.put(window, closing)
        self._store.save_closing(window, closing)

    def _size(self, rows: int) -> int:
        """Return the estimated bytes that `rows` rows count towards the `revise_bytes` limit.

        Hopping windows share their records, so the estimate is divided by the number of windows that overlap.
        """
        return rows * max(1, ROW_BYTES // (self._window.overlap if isinstance(self._window, Hopping) else 1))

    def _ended_before(self, time: int) -> int:
        """Return the cutoff for closed windows at the stream time `time`. Windows that start before it are closed."""
        return UNKNOWN if time == UNKNOWN else self._group.closed_before(time)
