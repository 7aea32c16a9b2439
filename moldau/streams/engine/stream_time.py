"""The stream time of a partition is its highest timestamp so far, capped at the wall clock.

A partition is idle when it has been read to its end and has received nothing for `idle`, by default 5 seconds. With
`--once`, only empty partitions are idle. Only data makes a record late. Idleness may close a window sooner, but such a
result can be corrected. When data resumes, windows without a result open again.

The watermark of a step is the earliest stream time of its partitions that are not idle. It follows the clock while all
are idle. Windows close and timers fire up to the watermark, so if results are missing, look for the first step whose
watermark lags. The console, `/status` and the metric `moldau_streams_watermark_seconds{program, stage}` show it. With
several processes the earliest is shown, so an idle source may appear to lag behind the step after it.

An idle program commits about once a second to pass the time on. To save work, the clock reaches joins, sessions and
timers at intervals. An interval is a sixteenth of the time spent idle, but at least 1 and at most 8 seconds. Wall-clock
timers of an idle program may fire up to half a second late.

Windows drop a record that is more than `ahead` in the future. It is counted as `future`, and sent to the dead letter
topic if there is one. Timestamps that appear to be in seconds cause one warning.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from moldau.streams.dsl.topology import SourceNode
from moldau.streams.engine.user_loop import UserLoop
from moldau.streams.engine.work_budget import WorkBudget
from moldau.streams.state.size_limit import SizeLimit

Timestamps = npt.NDArray[np.int64]

REPEAT_MS = 10_000
UNKNOWN = -(1 << 62)  # below every timestamp
FUTURE = 1 << 62  # replaces the stream time of a record that is too far ahead of the clock


class ClockMode(Enum):
    """Which future records move a test's clock forward. None move a real clock."""

    NONE = 0
    NEAR = 1  # those within the stream's `ahead` of the latest one
    ALL = 2


@dataclass(slots=True)
class EngineClock:
    """Shared by the tasks of an engine. `once`: the program ends at the end of its input, so no time passes."""

    now_ms: int = FUTURE
    once: bool = False
    follows: ClockMode = ClockMode.NONE
    followed_ms: int = UNKNOWN
    budget: WorkBudget = field(default_factory=WorkBudget)
    user_loop: UserLoop = field(default_factory=UserLoop)
    size_limit: SizeLimit = field(default_factory=SizeLimit)
    rebalances: int = 0

    def repeat_round(self, now_ms: int) -> int:
        """Whenever this changes, all tasks send their stream times again, for targets that have restarted.

        With `once`, only a rebalance changes it: a slow program that repeats them at intervals would never be idle.
        """
        return self.rebalances if self.once else now_ms // REPEAT_MS


class TimeProgress(NamedTuple):
    """Windows that end before `shown` are final. Those before `closing` get a result, which may be corrected.

    `ended`: with --once, everything was read.
    """

    shown: int = UNKNOWN
    closing: int = UNKNOWN
    idle: bool = False
    ended: bool = False


def combined_progress(sources: Collection[TimeProgress]) -> TimeProgress:
    """The progress of several partitions: an idle one keeps no window open."""
    active = [each.closing for each in sources if not each.idle]
    closing = min(active) if active else max(each.closing for each in sources)
    return TimeProgress(min(each.shown for each in sources), closing, not active, all(each.ended for each in sources))


class StreamTime:
    """The time of one source partition. `stored` is what `encode` returned."""

    def __init__(self, source: SourceNode, clock: EngineClock, stored: str = "") -> None:
        shown, _, quiet = stored.partition("+")
        self.shown = int(shown) if shown else UNKNOWN
        self._source = source
        self._clock = clock
        self._earlier_quiet_ms = int(quiet or 0)  # before the restart
        self._quiet_since_ms: int | None = None
        self._quiet_ms = 0

    def encode(self) -> str:
        if self.shown == UNKNOWN:
            return ""
        quiet_ms = self._earlier_quiet_ms + self._quiet_ms
        return f"{self.shown}+{quiet_ms}" if quiet_ms else str(self.shown)

    def observe(self, timestamps: Timestamps) -> Timestamps:
        """Advance by a batch's timestamps. Returns the stream time at each record, or FUTURE."""
        self._quiet_since_ms, self._quiet_ms, self._earlier_quiet_ms = None, 0, 0
        running = np.maximum.accumulate(timestamps)
        future = None
        if running[-1] > self._clock.now_ms:
            future, limit = self._future(timestamps)
            running = np.minimum(np.maximum.accumulate(np.where(future, UNKNOWN, timestamps)), limit)
        running = np.maximum(running, self.shown)
        self.shown = int(running[-1])
        return running if future is None else np.where(future, FUTURE, running)

    def _future(self, timestamps: Timestamps) -> tuple[npt.NDArray[np.bool_], int]:
        """Which records are too far ahead, and the time that no record may move the partition beyond."""
        clock, ahead_ms = self._clock, self._source.ahead_ms
        if clock.follows is ClockMode.NONE:
            return timestamps > clock.now_ms + ahead_ms, clock.now_ms
        future = np.zeros(len(timestamps), np.bool_)
        latest = max(clock.now_ms, clock.followed_ms)
        for index, timestamp in enumerate(timestamps.tolist()):
            if clock.follows is ClockMode.NEAR and timestamp > latest + ahead_ms:
                future[index] = True
            else:
                latest = max(latest, timestamp)
        clock.followed_ms = latest
        return future, latest

    def wait(self, fetched_ms: int) -> None:
        """Note an empty fetch at the high watermark."""
        if self._quiet_since_ms is None:
            self._quiet_since_ms = fetched_ms
        self._quiet_ms = max(self._quiet_ms, fetched_ms - self._quiet_since_ms)

    def progress(self) -> TimeProgress:
        idle_ms, empty = self._source.idle_ms, self.shown == UNKNOWN
        if self._quiet_since_ms is not None:
            if self._clock.once:
                return TimeProgress(self.shown, self.shown, empty, ended=True)
            if idle_ms is not None and empty:
                if self._clock.follows is ClockMode.ALL:  # a test that does not set the clock waits for nothing
                    return TimeProgress(idle=True)
                return TimeProgress(idle=max(self._quiet_ms, self._clock.followed_ms - self._quiet_since_ms) >= idle_ms)
            if idle_ms is not None and self._quiet_ms >= idle_ms:
                return TimeProgress(self.shown, self.shown + self._earlier_quiet_ms + self._quiet_ms, idle=True)
        return TimeProgress(self.shown, self.shown)
