"""When summer time ends, an hour of local times comes twice. The first matching rule decides which one a line means.

1. If the line's envelope, such as that of a container runtime, has a time in one of the two hours, that hour is meant.
2. If the later instant is more than five minutes in the future, the first hour is meant.
3. If the later instant is within a minute of the clock, and the file or sender is new or has paused for a second, the
   second hour is meant.
4. The first hour is meant until the times of the file or sender step back by more than five minutes.

The last rule needs sorted lines. A task warns once if it uses that rule, and counts `ambiguous_times`. The file source
stores the rule's state in its offsets, so it survives a restart. `Parse` tells senders apart by the record's key.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from typing import Any, NamedTuple

logger = logging.getLogger("moldau.connect")

_ORIGIN_FIELDS = ("file", "sender", "tag", "key")
_ORIGINS_MAX = 16_384
_DISORDER_MS = 300_000  # lines may be this far out of order, and a writer's clock this far ahead
_LIVE_MS = 60_000
_PAUSE_MS = 1000
_DAY_MS = 86_400_000
_GUESSED = (
    "The local time of a line%s is in the hour that came twice at the end of summer time. Only the order of the lines "
    "shows which, so it may be wrong by an hour. A zone in the line avoids this. The counter ambiguous_times has "
    "further ones."
)


class RepeatedMinute(int):
    """The first instant of a local minute that comes again `shift_ms` later."""

    shift_ms: int


class _Previous(NamedTuple):
    time_ms: int
    read_ms: int


class RepeatedHours:
    """The caller sets `line` before it parses one. While that is None, a time is the first of the two."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()  # the caller may set its task's
        # The fields that name the line's origin, the time of reading, and the time of its envelope.
        self.line: tuple[Mapping[str, Any], int, int | None] | None = None
        self.count = 0  # of the times that had two meanings
        self.previous: dict[str, _Previous] = {}  # by origin: its last time that had two meanings
        self._guessed_line: object = None  # several formats may try one line
        self._warned_ms = 0  # a time of the last hour that was warned of

    def last_of(self, own: Mapping[str, Any]) -> int | None:
        """Return the last time that was chosen for an origin, for `resume` after a restart."""
        previous = self.previous.get(_origin(own))
        return None if previous is None else previous.time_ms

    def resume(self, own: Mapping[str, Any], time_ms: int) -> None:
        """Continue the order of an origin's lines after this time."""
        self.previous[_origin(own)] = _Previous(time_ms, 0)

    def choose(self, first_ms: int, second_ms: int) -> int:
        """One of the two. It is the same each time, if several formats try a line."""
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
        self._guessed_line = self.line
        self.counts["ambiguous_times"] += 1
        if abs(time_ms - self._warned_ms) > _DAY_MS:
            self._warned_ms = time_ms
            origin = own.get("file") or own.get("sender")
            logger.warning(_GUESSED, f" from {origin}" if origin else "")


def _origin(own: Mapping[str, Any]) -> str:
    return repr([own.get(name) for name in _ORIGIN_FIELDS])


def _is_before_second(first_ms: int, second_ms: int, read_ms: int) -> bool:
    return first_ms <= read_ms + _DISORDER_MS < second_ms


def _is_second(first_ms: int, second_ms: int, read_ms: int, previous: _Previous | None) -> bool:
    if _is_before_second(first_ms, second_ms, read_ms):
        return False
    # A backlog of the first hour also passes the clock's time, but without a pause.
    if abs(read_ms - second_ms) <= _LIVE_MS and (previous is None or read_ms - previous.read_ms >= _PAUSE_MS):
        return True
    return previous is not None and first_ms < previous.time_ms - _DISORDER_MS <= second_ms
