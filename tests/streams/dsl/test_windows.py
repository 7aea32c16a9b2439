"""Windows lie side by side from 1970 on, before it too."""

from __future__ import annotations

from datetime import timedelta

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.streams import App, count
from moldau.streams.aggregation.partial.window_assignment import assign_panes
from moldau.streams.dsl.windows import DynamicWindow, FixedWindow, milliseconds, tumbling


@given(size=st.integers(1, 10**9), time=st.integers(-(10**14), 10**14))
def test_each_time_is_in_its_window(size: int, time: int) -> None:
    start = tumbling(timedelta(milliseconds=size)).start(time)
    assert start <= time < start + size
    assert start % size == 0


def test_an_invalid_window_size_or_grace_is_rejected() -> None:
    with pytest.raises(ValueError, match="at least 1 ms"):
        tumbling(timedelta(0))
    with pytest.raises(TypeError, match="must be a timedelta"):
        tumbling(60)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="grace is -1 day"):
        milliseconds(timedelta(days=-1), "grace")


def test_an_unknown_fixed_window_is_not_taken_for_a_tumbling_one() -> None:
    class Shifted(FixedWindow):
        def _call(self) -> str:
            return "shifted()"

        def start(self, timestamp: int) -> int:
            return (timestamp - 1) // self.size_ms * self.size_ms + 1

    times = np.asarray([10])
    with pytest.raises(TypeError, match="Shifted is not a supported kind of window"):
        assign_panes(Shifted(10), 0, times, times)


def test_an_unknown_dynamic_window_is_not_taken_for_a_sliding_one() -> None:
    class Bursts(DynamicWindow):
        default_keep_ms = 0
        reach_ms = 10

        def _call(self) -> str:
            return "bursts()"

        def key_bound(self, timestamp: int) -> int:
            return timestamp

    with pytest.raises(TypeError, match="Bursts is not a supported kind of window"):
        App("shop").stream("clicks").group_by("user").window(Bursts()).aggregate("bursts", clicks=count())
