"""Windows lie side by side from 1970 on, before it too."""

from __future__ import annotations

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.streams.dsl.windows import milliseconds, tumbling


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
