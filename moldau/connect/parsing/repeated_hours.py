"""Resolves local times in the hour that occurs twice when summer time ends.

The first matching rule decides which occurrence a log line means:

1. A wrapper, such as a container runtime, may have added its own timestamp to the line. If that timestamp is within
   five minutes of the second occurrence, the second is used. If it is within five minutes of the first, or between the
   two, the first is used.
2. If the second occurrence is more than five minutes in the future, the first is used.
3. If the second occurrence is within a minute of now, and the line is not part of a backlog, the second is used.
4. The first is used until the times from the same file or sender jump back by more than five minutes.

The last rule is a guess that is right only if the lines are in order, so using it logs a warning. To continue after a
restart, the file source stores the last chosen time in its offsets.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from typing import Any, NamedTuple

logger = logging.getLogger("moldau.connect")

_ORIGIN_FIELDS = ("file", "sender", "tag", "key")
_ORIGINS_MAX = 16_384
_DISORDER_MS = 300_000  # the tolerance for lines that are out of order, and for a writer's clock that is ahead
_LIVE_MS = 60_000
_PAUSE_MS = 1000
_DAY_MS = 86_400_000
_GUESSED = (
    "The local time of a line%s is in the hour that came twice at the end of summer time. The timestamp is guessed "
    "from the order of the lines, and may be wrong by an hour. To avoid this, log times with a zone. Further cases "
    "are counted in ambiguous_times."
)


class RepeatedMinute(int):
    """The epoch milliseconds of the first occurrence of a repeated local minute. The second is `shift_ms` later."""

    shift_ms: int


class _Previous(NamedTuple):
    time_ms: int
    read_ms: int


class RepeatedHours:
    """Chooses between the two meanings of a local time at the end of summer time.

    Before parsing a log line, the caller sets `line` to say where and when the line was read. If `line` is None, the
    earlier time is chosen.
    """

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()  # the caller may replace it with the task's counters
        # Describes the current line, to help resolve an ambiguous time. The first item has the fields that name the
        # file or sender. The second is the time of reading. The third is the time that a wrapper, such as a container
        # runtime, has added.
        self.line: tuple[Mapping[str, Any], int, int | None] | None = None
        self.count = 0  # the number of ambiguous times seen
        self.previous: dict[str, _Previous] = {}  # the last ambiguous time of each file or sender
        # The last line whose time was guessed. Several formats may parse one line, but the guess must be counted only
        # once.
        self._guessed_line: object = None
        self._warned_ms = 0  # the log time of the last warning

    def last_of(self, own: Mapping[str, Any]) -> int | None:
        """Return the last time that was chosen for a file or sender, or None.

        `own` has the fields that identify the file or sender. Pass the result to `resume` after a restart.
        """
        previous = self.previous.get(_origin(own))
        return None if previous is None else previous.time_ms

    def resume(self, own: Mapping[str, Any], time_ms: int) -> None:
        """Restore a result of `last_of` after a restart. The fields in `own` name the file or sender."""
        self.previous[_origin(own)] = _Previous(time_ms, 0)

    def choose(self, first_ms: int, second_ms: int) -> int:
        """Return which of two instants the current line's ambiguous local time means.

        The result stays the same if several formats parse the same line.
        """
        self.count += 1
        if self.line is None:
            return first_ms
        own, read_ms, envelope_ms = self.line
        if envelope_ms is not None and first_ms - _DISORDER_MS <= envelope_ms <= second_ms + _DISORDER_MS:
            return first_ms if envelope_ms < second_ms - _DISORDER_MS else second_ms
        origin = _origin(own)
        previous = self.previous.pop(origin, None)
        time_ms = second_ms if _is_second(first_ms, second_ms, read_ms, previous) else first_ms
        self.previous[origin] = _Previous(time_ms, read_ms)
        if len(self.previous) > _ORIGINS_MAX:
            del self.previous[next(iter(self.previous))]
        is_live = time_ms == second_ms and abs(read_ms - second_ms) <= _LIVE_MS
        if not (is_live or _is_before_second(first_ms, second_ms, read_ms) or self.line is self._guessed_line):
            self._report_guess(first_ms, own)
        return time_ms

    def _report_guess(self, time_ms: int, own: Mapping[str, Any]) -> None:
        """Count and report a log timestamp that is ambiguous because daylight saving time has ended."""
        self._guessed_line = self.line
        self.counts["ambiguous_times"] += 1
        if abs(time_ms - self._warned_ms) > _DAY_MS:
            self._warned_ms = time_ms
            origin = own.get("file") or own.get("sender")
            logger.warning(_GUESSED, f" from {origin}" if origin else "")


def _origin(own: Mapping[str, Any]) -> str:
    """Return a key that identifies the file or sender of a line."""
    return repr([own.get(name) for name in _ORIGIN_FIELDS])


def _is_before_second(first_ms: int, second_ms: int, read_ms: int) -> bool:
    """Return whether a line was read between the two occurrences of its local time.

    Five minutes are added to the time of reading, because the writer's clock may be ahead.
    """
    return first_ms <= read_ms + _DISORDER_MS < second_ms


def _is_second(first_ms: int, second_ms: int, read_ms: int, previous: _Previous | None) -> bool:
    """Return whether an ambiguous local time means its second occurrence, judging by clock and line order."""
    if _is_before_second(first_ms, second_ms, read_ms):
        return False
    # If the second occurrence is close to now, the line was probably just written. But it could also be an hour-old
    # line from a backlog. A backlog is read without pauses, so trust the clock only if there was a pause before the
    # line.
    if abs(read_ms - second_ms) <= _LIVE_MS and (previous is None or read_ms - previous.read_ms >= _PAUSE_MS):
        return True
    return previous is not None and first_ms < previous.time_ms - _DISORDER_MS <= second_ms
