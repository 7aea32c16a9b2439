"""Times of source partitions are told when they close a window, and again after a while; tables are marked once."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from moldau.streams.dsl.topology import Grouping
from moldau.streams.dsl.windows import tumbling
from moldau.streams.engine.repartition import StreamTimeBroadcaster
from moldau.streams.engine.stream_time import EngineClock, TimeProgress
from moldau.streams.state.formats.internal_formats import SourceTimes

SECONDS = Grouping({}, {}, tumbling(timedelta(seconds=1)), 500)


def test_stream_time_is_broadcast_when_it_closes_a_window() -> None:
    told: list[tuple[int, int]] = []
    heard = SourceTimes()

    def write(topic: str, key: bytes | None, value: bytes | None, timestamp: Any = None, partition: int = -1) -> None:
        heard.take(value or b"")
        told.append((partition, heard.progress().shown))

    times = StreamTimeBroadcaster("moved", (0, 1), 2, [SECONDS], write, EngineClock())
    for time, now_ms in ((1400, 0), (1499, 1), (1500, 2), (2499, 3), (2499, 20_000)):
        times.broadcast(TimeProgress(time, time), now_ms)
    assert told == [(0, 1400), (1, 1400), (0, 1500), (1, 1500), (0, 2499), (1, 2499)]


def test_with_once_only_a_rebalance_repeats_the_stream_time() -> None:
    clock, written = EngineClock(once=True), []
    times = StreamTimeBroadcaster("moved", (0, 1), 1, [SECONDS], lambda *record: written.append(record), clock)
    for now_ms, rebalances, count in (0, 1, 1), (60_000, 1, 1), (60_001, 2, 2):
        clock.rebalances = rebalances
        times.broadcast(TimeProgress(1400, 1400), now_ms)
        assert len(written) == count
