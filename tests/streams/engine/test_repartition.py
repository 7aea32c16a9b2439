"""Times of source partitions are told when they close a window, and again after a while; tables are marked once."""

from __future__ import annotations

from datetime import timedelta

from moldau.streams import App, count
from moldau.streams.aggregation.partial.internal_formats import SourceTimes
from moldau.streams.dsl.time_rules import Timing
from moldau.streams.dsl.topology import Grouping
from moldau.streams.dsl.windows import tumbling
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.repartition import StreamTimeBroadcaster
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.state.size_limit import SizeLimit
from moldau.streams.state.time_progress import TimeProgress

SECONDS = Grouping(by={}, kinds={}, window=tumbling(timedelta(seconds=1)), timing=Timing(500))


def test_stream_time_is_broadcast_when_it_closes_a_window() -> None:
    told: list[tuple[int, int]] = []
    heard = SourceTimes()

    def write(topic, key, value, timestamp=None, partition=-1, headers=None) -> None:
        heard.take(value or b"")
        told.append((partition, heard.progress().shown))

    handover = Handover(write, 0, SizeLimit())
    times = StreamTimeBroadcaster("moved", 1, 2, [SECONDS], handover)
    for time, repeats in ((1400, 0), (1499, 0), (1500, 0), (2499, 0), (2499, 1)):
        handover.round = repeats
        times.broadcast({0: TimeProgress(time, time)})
    assert told == [(0, 1400), (1, 1400), (0, 1500), (1, 1500), (0, 2499), (1, 2499)]


def test_with_once_only_a_rebalance_repeats_the_stream_time() -> None:
    clock = EngineClock(once=True)
    written = []
    app = App("app")
    app.stream("words", value=str).group_by("value").window(SECONDS.window).aggregate("counts", n=count())
    plan = app.plan()
    engine = StreamEngine(plan, dict.fromkeys(plan.inputs, 1), lambda *record: written.append(record), clock)
    engine.open("words", 0, "1400", {})
    for now_ms, rebalances, expected in (0, 1, 1), (60_000, 1, 1), (60_001, 2, 2):
        clock.rebalances = rebalances
        engine.commit(now_ms)
        assert len(written) == expected
