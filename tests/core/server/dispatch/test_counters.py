"""Error codes are found wherever an answer has them; the loop's meter."""

from __future__ import annotations

from collections import deque

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_groups import DescribedGroup, DescribeGroupsResponse
from moldau.core.protocol.messages.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from moldau.core.server.dispatch.counters import (
    IDLE_WINDOW_MS,
    EventLoopMeter,
    FetchCounters,
    ResponseCounters,
    TopicFetchCounters,
    error_fields,
    quantiles,
    timing,
)
from moldau.core.server.metrics.definitions import LOOP_LAG
from tests.support.deploy.metrics_scrape import Samples


def encode(_answer: object) -> bytes:
    return b"encoded"


def test_error_codes_are_counted_at_any_depth_of_a_response() -> None:
    counts = ResponseCounters()
    top = counts.counting(encode, HeartbeatResponse)
    assert top(HeartbeatResponse(error_code=ErrorCode.UNKNOWN_MEMBER_ID)) == b"encoded"
    top(HeartbeatResponse())
    deep = counts.counting(encode, OffsetCommitResponse)
    parts = [OffsetCommitResponsePartition(index, code) for index, code in enumerate((0, 25, 12, 25))]
    deep(OffsetCommitResponse(topics=[OffsetCommitResponseTopic(name="t", partitions=parts)]))
    counts.counting(encode, DescribeGroupsResponse)(DescribeGroupsResponse(groups=[DescribedGroup(error_code=16)]))
    assert counts.errors == {25: 3, 12: 1, 16: 1}


def test_a_message_without_codes_is_not_looked_at() -> None:
    assert error_fields(HeartbeatRequest) is None
    assert ResponseCounters().counting(encode, HeartbeatRequest) is encode


def answer(topic: str, *parts: PartitionData) -> FetchResponse:
    return FetchResponse(responses=[FetchableTopicResponse(topic, b"i" * 16, list(parts))])


def test_fetches_count_bytes_and_failures_by_topic() -> None:
    counts = FetchCounters()
    by_name = counts.counting_chunks(lambda _answer: [], by_id=False)
    by_id = counts.counting_chunks(lambda _answer: [], by_id=True)
    by_name(answer("t", PartitionData(0, records=b"12345"), PartitionData(1, records=b"")))
    by_name(answer("t", PartitionData(0, ErrorCode.OFFSET_OUT_OF_RANGE, records=b"")))
    by_id(answer("", PartitionData(0, records=b"123")))
    by_name(FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND))
    assert counts.topics == {"t": TopicFetchCounters(2, 5, 1), b"i" * 16: TopicFetchCounters(1, 3, 0)}
    assert counts.of("t", b"i" * 16) == TopicFetchCounters(3, 8, 1)
    assert counts.errors == {1: 1, 70: 1}
    counts.forget("t")
    counts.forget("never there")
    assert counts.of("t", b"i" * 16) == TopicFetchCounters(1, 3, 0)
    assert counts.gone == TopicFetchCounters(2, 5, 1)


def test_an_unknown_partition_counts_as_a_failure_of_its_known_topic() -> None:
    counts = FetchCounters()
    unknown = PartitionData(7, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, records=b"")
    counts.counting_chunks(lambda _answer: [], by_id=False)(answer("t", PartitionData(0, records=b"12"), unknown))
    assert counts.topics == {"t": TopicFetchCounters(1, 2, 1)}
    assert counts.failed_unknown == 0


def test_response_times_are_recorded_and_summed_up_as_quantiles() -> None:
    times: deque[int] = deque()
    clock = iter([1_000_000, 3_500_000])
    assert timing(encode, times, lambda: next(clock))(HeartbeatResponse()) == b"encoded"
    assert list(times) == [2_500_000]
    assert quantiles([], (0.5,)) == []
    assert quantiles([number * 1_000_000 for number in range(1000)], (0.5, 0.99, 0.999, 1.0)) == [500, 990, 999, 999]


def test_topics_that_are_not_there_take_no_room() -> None:
    counts = FetchCounters()
    count = counts.counting_chunks(lambda _answer: [], by_id=False)
    for index in range(100):
        count(answer(f"made-up-{index}", PartitionData(0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, records=b"")))
    assert counts.topics == {}
    assert counts.failed_unknown == 100
    assert counts.errors == {3: 100}


def test_the_meter_reports_event_loop_lag_and_idle_share() -> None:
    busy_ns = 0
    meter = EventLoopMeter(100, lambda: busy_ns)
    for tick in range(IDLE_WINDOW_MS // 100 + 1):
        meter.tick(tick * 100)
        busy_ns += 25_000_000
    assert meter.idle == 0.75
    assert meter.busy_s == busy_ns / 1e9
    meter.tick(IDLE_WINDOW_MS + 100 + 450)
    page = Samples(meter.lag.text(LOOP_LAG))
    assert page.get("moldau_event_loop_lag_seconds_count") == IDLE_WINDOW_MS // 100 + 1
    assert page.get("moldau_event_loop_lag_seconds_sum") == 0.45
