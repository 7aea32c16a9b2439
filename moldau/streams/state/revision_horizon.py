"""Decides when results become final, if late records revise them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

import numpy as np
import numpy.typing as npt

from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

_SLOTS = 8  # The clock is divided into this many slots for each period. More would enlarge every committed offset.


class RevisionHorizon:
    """Tracks the event time before which results are final.

    The horizon stays `period_ms` behind the input's event time. It also stays behind each record for `period_ms` on the
    clock after the record's arrival. So nothing is final during the first period, and neither a backlog that is read
    quickly nor a clock that is fast can move the horizon past other records.
    """

    def __init__(self, period_ms: int) -> None:
        self.time = UNKNOWN
        self.stored: list[int] = []  # the state, for `restore`
        self._period_ms = period_ms
        self._slot_ms = max(1, period_ms // _SLOTS)
        self._holds: dict[int, int] = {}  # the earliest event time that is held until each wall-clock time
        self._noted_ms = UNKNOWN

    def restore(self, stored: Sequence[int]) -> None:
        """Add the state that a partition has stored. Partitions can come from different processes."""
        if not stored:
            return
        self.time = min(self.time, stored[0]) if self.stored else stored[0]
        for until_ms, time in zip(stored[1::2], stored[2::2], strict=True):
            self._holds[until_ms] = min(time, self._holds.get(until_ms, time))
        self._changed()

    def hold(self, time: int, now_ms: int) -> None:
        """Keep the results from an event time on open to revision for a period."""
        self._noted_ms = now_ms
        until_ms = -(-now_ms // self._slot_ms) * self._slot_ms + self._period_ms
        if time < self._holds.get(until_ms, FUTURE):
            self._holds[until_ms] = time
            self._changed()

    def hold_earliest(self, times: npt.NDArray[np.int64], now_ms: int) -> None:
        """Call `hold` for the earliest of these times that is not final already."""
        earliest = int(times.min(initial=FUTURE))
        self.hold(earliest if earliest >= self.time else int(times[times >= self.time].min(initial=FUTURE)), now_ms)

    @property
    def is_due(self) -> bool:
        """Whether `advance` may move the horizon. Without new input nothing grows, so the horizon stays."""
        return bool(self._holds) and min(self._holds) <= self._noted_ms

    def advance(self, closing: int, newest: int) -> None:
        """Move the horizon. `closing` is the input's `TimeProgress.closing`, and `newest` its highest stream time."""
        if UNKNOWN in (closing, newest):
            return
        self._holds = {until_ms: time for until_ms, time in self._holds.items() if until_ms > self._noted_ms}
        self.time = max(self.time, min([min(closing, newest) - self._period_ms, *self._holds.values()]))
        self._changed()

    def applied(self, progress: TimeProgress) -> TimeProgress:
        """Return the progress with the horizon as the time that makes results final."""
        return progress._replace(shown=min(self.time, progress.closing))

    def _changed(self) -> None:
        self.stored = [self.time, *chain.from_iterable(self._holds.items())]
