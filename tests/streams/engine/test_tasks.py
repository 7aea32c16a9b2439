"""What is kept with positions lets a task go on as if it had never ended."""

from __future__ import annotations

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, count, tumbling
from moldau.streams.aggregation.partial.internal_formats import SourceTimes
from moldau.streams.columnar.records import from_lists
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.repartition import idle_step_ms
from moldau.streams.errors import WriteFailed
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress


class Row(msgspec.Struct):
    at: int


@pytest.mark.old_defaults
def test_two_streams_of_one_topic_keep_a_time_each() -> None:
    app = App("test")
    for name, timestamp in (("by-value", "at"), ("by-record", None)):
        words = app.stream("numbers", value=Row, timestamp=timestamp)
        words.group_by_key().window(tumbling(timedelta(seconds=1))).aggregate(name, n=count()).to(name)
    driver = TestDriver(app)
    driver.send("numbers", Row(5000), key="k", at=100)
    assert driver._times["numbers", 0] == "5000,100"
    driver.restart()
    driver.send("numbers", Row(10), key="k", at=200)
    assert driver.dropped == {"late": 1}  # by its value, not by its record's time


def test_an_engine_without_records_keeps_nothing() -> None:
    app = App("test")
    app.stream("words", value=str).to("copies")
    engine = StreamEngine(app.plan(), {"words": 1}, lambda *_: None)
    engine.open("words", 0, "", {})
    engine.wait("words", 0, 1)
    engine.commit(2)
    assert engine.times("words", 0) == ""


def test_windows_wait_for_a_partition_that_was_not_read_yet() -> None:
    heard = SourceTimes()

    def write(topic: str, key: bytes | None, value: bytes | None, *_: object) -> None:
        if key is None:
            heard.take(value or b"")

    app = App("test")
    words = app.stream("words", value=str).group_by("value").window(tumbling(timedelta(seconds=1)))
    words.aggregate("counts", n=count())
    topics = app.plan().inputs
    engine = StreamEngine(app.plan(), dict.fromkeys(topics, 2), write)
    for partition in range(2):
        engine.open("words", partition, "", {})
    engine.feed("words", 0, from_lists([None], [b"a"], [9000], [0]))
    engine.commit(1)
    assert heard.progress().closing == UNKNOWN
    engine.wait("words", 1, 2)  # it was read to its end, and there was nothing
    engine.wait("words", 1, 5002)
    engine.commit(5002)
    assert heard.progress().closing == 9000


def test_a_rejected_write_is_not_treated_as_a_program_error() -> None:
    def refuse(*_: object) -> None:
        raise WriteFailed("fenced")

    app = App("test")
    app.stream("words", value=str).to("copies")
    engine = StreamEngine(app.plan(), {"words": 1}, refuse)
    engine.open("words", 0, "", {})
    with pytest.raises(WriteFailed):
        engine.feed("words", 0, from_lists([None], [b"a"], [0], [0]))


def test_an_idle_time_is_sent_less_often_the_longer_it_is_idle() -> None:
    steps = [idle_step_ms(TimeProgress(0, quiet_ms, idle=True)) for quiet_ms in (5000, 31_000, 32_000, 10**9)]
    assert steps == [1000, 1000, 2000, 8000]
    assert idle_step_ms(TimeProgress(0, 10**9)) == 1000
