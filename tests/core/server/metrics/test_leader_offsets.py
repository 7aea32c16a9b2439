"""What other brokers say of their partitions: asked once per leader, remembered, bounded in time and bytes."""

from __future__ import annotations

import logging
from collections import deque
from types import SimpleNamespace

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartitionResponse,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from moldau.core.server.metrics import leader_offsets
from moldau.core.server.metrics.leader_offsets import TIMEOUT_MS, LeaderOffsets, MetricsPartition
from tests.support.log.log_batches import make_batch
from tests.support.manual_clock import ManualClock

ID = b"t" * 16


class Cluster:
    """Partition n of the topic "t" is led by broker n; this is broker 0. Requests wait for the test's answer."""

    def __init__(self) -> None:
        self.sent: deque = deque()
        self.clock = ManualClock()
        peers = SimpleNamespace(send=lambda broker, _purpose, *rest: self.sent.append((broker, *rest)))
        image = SimpleNamespace(partition=lambda topic, index: SimpleNamespace(leader=index) if topic == "t" else None)
        self.leaders = LeaderOffsets(SimpleNamespace(node_id=0, peers=peers), self.clock, lambda: image)

    def answer(self, outcome: object) -> tuple[int, object]:
        broker, request, then, _timeout = self.sent.popleft()
        then(outcome)
        return broker, request


def place(index: int) -> MetricsPartition:
    return MetricsPartition("t", ID, index)


def ends(*parts: tuple[int, int, int]) -> ListOffsetsResponse:
    found = [ListOffsetsPartitionResponse(index, error, offset=offset) for index, error, offset in parts]
    return ListOffsetsResponse(topics=[ListOffsetsTopicResponse("t", found)])


def records(index: int, data: bytes, error: int = 0) -> FetchResponse:
    return FetchResponse(responses=[FetchableTopicResponse("t", ID, [PartitionData(index, error, 9, records=data)])])


def test_each_leader_is_asked_once_and_a_silent_one_keeps_what_it_said() -> None:
    cluster = Cluster()
    wanted = [place(1), place(2), place(2), MetricsPartition("gone", ID, 1)]
    asked = cluster.leaders.ends(wanted)
    assert len(cluster.sent) == 2
    assert not asked.done
    answers = {1: ends((1, 0, 11)), 2: ends((2, 0, 22))}
    while cluster.sent:
        cluster.answer(answers[cluster.sent[0][0]])
    assert asked.value == {place(1): 11, place(2): 22}

    again = cluster.leaders.ends(wanted)
    answers = {1: ends((1, 0, 12)), 2: RequestFailure.TIMED_OUT}
    while cluster.sent:
        cluster.answer(answers[cluster.sent[0][0]])
    assert again.value == {place(1): 12, place(2): 22}
    cluster.leaders.ends([])
    assert cluster.leaders._ends == {}, "what nobody reads is forgotten"


def test_a_request_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_offsets, "PARTITIONS_AT_ONCE", 2)
    cluster = Cluster()
    asked = cluster.leaders.ends([MetricsPartition("t", bytes([number]) * 16, 1) for number in range(5)])
    counts = []
    while cluster.sent:
        assert not asked.done
        _, request = cluster.answer(RequestFailure.LOST)
        counts.append(sum(len(topic.partitions) for topic in request.topics))
    assert sorted(counts) == [1, 2, 2]
    assert asked.value == {}


def test_a_refusal_is_logged_once_and_names_the_way_out(caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster()
    with caplog.at_level(logging.WARNING):
        for _ in range(2):
            asked = cluster.leaders.ends([place(1)])
            cluster.answer(ends((1, ErrorCode.TOPIC_AUTHORIZATION_FAILED, -1)))
            assert asked.value == {}
    assert caplog.text.count("TOPIC_AUTHORIZATION_FAILED") == 1
    assert "super.users" in caplog.text


def test_timestamps_are_fetched_one_at_a_time_from_each_leader() -> None:
    cluster = Cluster()
    asked = cluster.leaders.times([(place(1), 5), (place(0), 1), (place(2), 6), (place(3), 7)])
    assert [each[0] for each in cluster.sent] == [1]
    _, request = cluster.answer(records(1, bytes(make_batch(timestamp=1000))))
    (part,) = request.topics[0].partitions
    assert (part.fetch_offset, part.partition_max_bytes, request.max_wait_ms) == (5, 1, 100)
    assert [each[0] for each in cluster.sent] == [2], "nobody asks itself"
    cluster.answer(records(2, b"no batch"))
    cluster.answer(records(3, b"", ErrorCode.OFFSET_OUT_OF_RANGE))
    assert asked.value == {(place(1), 5): 1000}


def test_a_failed_leader_is_skipped_and_lookups_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster()
    asked = cluster.leaders.times([(place(1), 5), (place(1), 6), (place(2), 7), (place(3), 8)])
    cluster.answer(RequestFailure.LOST)
    assert [each[0] for each in cluster.sent] == [2]
    cluster.clock.advance(TIMEOUT_MS)
    cluster.answer(records(2, bytes(make_batch(timestamp=7))))
    assert asked.value == {(place(2), 7): 7}
    assert not cluster.sent

    monkeypatch.setattr(leader_offsets, "BYTES_MAX", 10)
    asked = cluster.leaders.times([(place(1), 5), (place(2), 6)])
    cluster.answer(records(1, bytes(make_batch(timestamp=8))))
    assert asked.value == {(place(1), 5): 8}
