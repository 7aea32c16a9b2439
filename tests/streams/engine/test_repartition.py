"""Times of source partitions are told when they close a window, and again after a while; tables are marked once."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from moldau.streams.columnar.records import from_lists
from moldau.streams.dsl.plan import JoinPlan
from moldau.streams.dsl.schema import value_type
from moldau.streams.dsl.topology import Grouping, JoinNode, TableSource
from moldau.streams.dsl.windows import tumbling
from moldau.streams.engine.repartition import StreamTimeBroadcaster, TableCopier
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.state.internal_formats import SourceTimes

SECONDS = Grouping({}, {}, tumbling(timedelta(seconds=1)), 500)


def test_times_are_told_where_they_close_a_window() -> None:
    told: list[tuple[int, int]] = []
    heard = SourceTimes()

    def write(topic: str, key: bytes | None, value: bytes | None, timestamp: Any = None, partition: int = -1) -> None:
        heard.take(value or b"")
        told.append((partition, heard.progress().shown))

    times = StreamTimeBroadcaster("moved", (0, 1), 2, [SECONDS], write)
    for time, now_ms in ((1400, 0), (1499, 1), (1500, 2), (2499, 3), (2499, 20_000)):
        times.broadcast(TimeProgress(time, time), now_ms)
    assert told == [(0, 1400), (1, 1400), (0, 1500), (1, 1500), (0, 2499), (1, 2499)]


def test_a_table_is_copied_and_its_end_marked_once() -> None:
    written: list[tuple[bytes | None, bytes | None, int]] = []
    dropped: list[tuple[str, tuple[str, int, int]]] = []

    def write(topic: str, key: bytes | None, value: bytes | None, timestamp: Any = None, partition: int = -1) -> None:
        written.append((key, value, partition))

    join = JoinNode("join", TableSource("users", value_type(str)), None, keeps_unmatched=False, combine=max)
    plan = JoinPlan(None, None, join, "", "", "table", copied=True)  # type: ignore[arg-type]  # it needs only the topics
    copy = TableCopier(plan, (1, 3), 2, write, lambda reason, record: dropped.append((reason, record)))
    copy.feed(from_lists([b"ann", None, b"bob"], [b"1", b"2", None], [0, 0, 0], [0, 1, 2]))
    copy.mark_copied()
    copy.mark_copied()
    marks = [(b"\0moldau.read:1", b"3", target) for target in range(2)]
    assert written == [(b"ann", b"1", -1), (b"bob", None, -1), *marks]
    assert dropped == [("null-key", ("users", 1, 1))]
