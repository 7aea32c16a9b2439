"""The last N records, wherever offsets have none."""

from __future__ import annotations

import pytest
from confluent_kafka import KafkaError, KafkaException
from hypothesis import given
from hypothesis import strategies as st

from moldau.cli.common.errors import CliError
from moldau.cli.records import last_records
from moldau.cli.records.last_records import last_offsets
from tests.support.cli.fake_client import FakeConsumer, FakeMessage, FakeTopic


def log(*partitions: str) -> FakeTopic:
    """Partitions as texts: r is a record, any other character an offset without one."""
    held = FakeTopic()
    for number, offsets in enumerate(partitions):
        held.partitions[number] = []
        for each in offsets:
            if each == "r":
                held.add(number, b"")
            else:
                held.add_marker(number)
    return held


def found(held: FakeTopic, count: int) -> list[int]:
    bounds = {("topic", partition): held.bounds(partition) for partition in held.partitions}
    consumer = FakeConsumer(held, {"enable.partition.eof": True}, lambda: None)
    return list(last_offsets(consumer, bounds, count, 10.0).values())  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("offsets", "count", "start"),
    [
        ("", 3, 0),
        ("rrrrr", 0, 5),
        ("rrrrr", 2, 3),
        ("rrrrr", 9, 0),
        ("rrr-", 2, 1),
        ("rr-------r-", 2, 1),
        ("------r", 2, 0),
        ("rrr------", 1, 2),
        ("---------", 4, 0),
    ],
)
def test_the_start_offset_counts_only_records(offsets: str, count: int, start: int) -> None:
    assert found(log(offsets), count) == [start]


@given(st.lists(st.text("r-", max_size=40), min_size=1, max_size=3), st.integers(0, 12), st.integers(1, 8))
def test_the_start_offsets_give_the_requested_number_of_records(
    partitions: list[str], count: int, longest: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(last_records, "_LONGEST_STRETCH", longest)
        starts = found(log(*partitions), count)
    for offsets, start in zip(partitions, starts, strict=True):
        assert offsets[start:].count("r") == min(count, offsets.count("r"))


def test_the_start_offset_is_found_in_a_log_that_does_not_begin_at_zero() -> None:
    held = log("rrrr")
    held.lows[0] = 100
    for number, message in enumerate(held.partitions[0]):
        assert message is not None
        message.offset_ = 100 + number
    held.add_marker(0)
    assert found(held, 2) == [102]


def test_the_search_ignores_group_authorization_errors() -> None:
    held = log("rrr")
    error = KafkaError(KafkaError.GROUP_AUTHORIZATION_FAILED)
    held.partitions[0].append(FakeMessage(None, topic=None, partition=-1, error=error))
    held.add(0, b"")
    assert found(held, 2) == [2]


def test_a_topic_error_is_raised() -> None:
    held = log("rrr")
    held.partitions[0].append(FakeMessage(None, error=KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED)))
    with pytest.raises(KafkaException):
        found(held, 1)


def test_a_silent_cluster_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FakeConsumer, "poll", lambda *_: None)
    consumer = FakeConsumer(log("rrr"), {"enable.partition.eof": True}, lambda: None)
    with pytest.raises(CliError, match="topic-0 has more records"):
        last_offsets(consumer, {("topic", 0): (0, 3)}, 1, timeout_s=0.0)  # type: ignore[arg-type]
