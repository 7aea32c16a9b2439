"""Stream time: the latest timestamp so far, and idleness."""

from __future__ import annotations

import numpy as np

from moldau.streams.dsl.topology import SourceNode
from moldau.streams.execution.stream_time import EngineClock, StreamTime
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress, combined_progress

SOURCE = SourceNode("in", None, "stop", ahead_ms=100)


def test_stream_time_never_goes_back() -> None:
    time = StreamTime(SOURCE, EngineClock(), "5")
    assert time.observe(np.array([3, 9, 7])).tolist() == [5, 9, 9]
    assert time.observe(np.array([1])).tolist() == [9]


def test_no_record_moves_stream_time_beyond_the_clock() -> None:
    time = StreamTime(SOURCE, EngineClock(now_ms=50))
    assert time.observe(np.array([151, 10, 150, 20])).tolist() == [FUTURE, 10, 50, 50]


def test_idleness_advances_the_closing_time_until_the_next_record() -> None:
    time = StreamTime(SOURCE, EngineClock())
    time.observe(np.array([100]))
    time.wait(9000)
    time.wait(13_999)
    assert time.progress() == TimeProgress(100, 100)
    time.wait(14_000)
    assert time.progress() == TimeProgress(100, 5100, idle=True)
    time.observe(np.array([110]))
    assert time.progress() == TimeProgress(110, 110)


def test_with_once_only_an_empty_partition_is_idle() -> None:
    times = [StreamTime(SOURCE, EngineClock(once=True), stored) for stored in ("", "100")]
    for time in times:
        time.wait(0)
        time.wait(60_000)
    assert combined_progress([time.progress() for time in times]) == TimeProgress(UNKNOWN, 100, ended=True)
