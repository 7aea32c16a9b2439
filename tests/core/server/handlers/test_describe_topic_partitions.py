"""DescribeTopicPartitions on the wire: pages, cursors, and names that are none."""

from __future__ import annotations

import uuid

import pytest

from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.describe_topic_partitions import (
    AskedCursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    TopicRequest,
)
from moldau.core.protocol.stored.metadata import FenceBrokerRecord, PartitionChangeRecord
from moldau.core.server.handlers.describe_topic_partitions import describe_topic_partitions
from tests.support.coordinators.group_context import Broker
from tests.support.metadata.images import replayed, with_topics
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, new_topic

Cursor = tuple[str, int] | None


def ask(
    wire: Wire, *names: str, limit: int = 2000, cursor: Cursor = None
) -> tuple[list[tuple[str, int, list[int]]], Cursor]:
    """Topics with their error and partitions, and where the next page begins."""
    asked = None if cursor is None else AskedCursor(*cursor)
    request = DescribeTopicPartitionsRequest([TopicRequest(name) for name in names], limit, asked)
    answer = wire.call(request, DescribeTopicPartitionsResponse, 0)
    topics = [
        (topic.name or "", topic.error_code, [part.partition_index for part in topic.partitions])
        for topic in answer.topics
    ]
    after = answer.next_cursor
    return topics, None if after is None else (after.topic_name, after.partition_index)


@pytest.fixture
def two(wire: Wire) -> tuple[Topic, Topic]:
    """One partition and four; in this order by name."""
    stem = uuid.uuid4().hex
    return new_topic(wire, 1, f"{stem}-a"), new_topic(wire, 4, f"{stem}-b")


def test_a_topic_is_described_with_its_partitions(wire: Wire) -> None:
    topic = new_topic(wire, 2)
    request = DescribeTopicPartitionsRequest([TopicRequest(topic.name)])
    answer = wire.call(request, DescribeTopicPartitionsResponse, 0)
    (told,) = answer.topics
    assert (told.error_code, told.name, told.topic_id, told.is_internal) == (0, topic.name, topic.id, False)
    assert told.topic_authorized_operations == 3576
    assert [part.partition_index for part in told.partitions] == [0, 1]
    part = told.partitions[0]
    assert (part.leader_id, part.replica_nodes, part.isr_nodes, part.offline_replicas) == (1, [1], [1], [])
    assert (part.leader_epoch, part.eligible_leader_replicas, part.last_known_elr) == (0, [], [])
    assert answer.next_cursor is None


def test_the_partition_limit_splits_the_response_into_pages(wire: Wire, two: tuple[Topic, Topic]) -> None:
    a, b = (topic.name for topic in two)
    assert ask(wire, b, a, b) == ([(a, 0, [0]), (b, 0, [0, 1, 2, 3])], None)
    assert ask(wire, b, a, limit=2) == ([(a, 0, [0]), (b, 0, [0])], (b, 1))
    assert ask(wire, b, a, limit=2, cursor=(b, 1)) == ([(b, 0, [1, 2])], (b, 3))
    assert ask(wire, b, a, limit=2, cursor=(b, 3)) == ([(b, 0, [3])], None)
    assert ask(wire, b, a, limit=1) == ([(a, 0, [0])], (b, 0))
    for nonsense in (0, -1):
        assert ask(wire, b, a, limit=nonsense) == ([(a, 0, [0])], (b, 0))
    assert ask(wire, b, limit=4) == ([(b, 0, [0, 1, 2, 3])], None)
    last = b + "z"
    assert ask(wire, b, last, limit=4) == ([(b, 0, [0, 1, 2, 3])], (last, 0))


def test_a_cursor_resumes_at_its_partition_or_is_rejected(wire: Wire, two: tuple[Topic, Topic]) -> None:
    a, b = (topic.name for topic in two)
    assert ask(wire, a, b, cursor=(b, 2)) == ([(b, 0, [2, 3])], None)
    for beyond in (4, 9):
        assert ask(wire, a, b, cursor=(b, beyond)) == ([(b, 0, [])], None)
    assert ask(wire, b, cursor=(a, 0)) == ([(b, 42, [])], None)
    assert ask(wire, b, a, b, cursor=(b, -1)) == ([(b, 42, []), (a, 42, []), (b, 42, [])], None)
    gone = a + "0"
    assert ask(wire, gone, b, cursor=(gone, 3)) == ([(gone, 3, []), (b, 0, [0, 1, 2, 3])], None)


def test_invalid_and_unknown_names_get_their_errors_in_order(wire: Wire, two: tuple[Topic, Topic]) -> None:
    a = two[0].name
    told, cursor = ask(wire, a, "a b", "..", "x" * 250, a + "-gone")
    assert sorted(told) == sorted(
        [("..", 17, []), ("a b", 17, []), (a, 0, [0]), (a + "-gone", 3, []), ("x" * 250, 17, [])]
    )
    assert [name for name, _, _ in told] == sorted(name for name, _, _ in told)
    assert cursor is None


def test_an_empty_name_fails_only_its_own_topic(wire: Wire, two: tuple[Topic, Topic], oracle: bool) -> None:
    if oracle:
        pytest.skip("the oracle fails the whole request")
    a = two[0].name
    assert ask(wire, "", a) == ([("", 17, []), (a, 0, [0])], None)


def test_an_empty_request_pages_through_all_topics(wire: Wire, two: tuple[Topic, Topic]) -> None:
    a, b = (topic.name for topic in two)
    told, cursor = ask(wire)
    assert (a, 0, [0]) in told
    assert cursor is None
    told, cursor = ask(wire, limit=1, cursor=(a, 0))
    assert told == [(a, 0, [0])]
    assert cursor == (b, 0)
    # The cursor's topic is not there any more: the next one follows.
    told, _ = ask(wire, limit=2, cursor=(a + "-gone", 7))
    assert told[0] == (b, 0, [0, 1])
    assert ask(wire, cursor=(a, -1)) == ([], None)


def test_a_leaderless_partition_reports_eligible_and_offline_replicas() -> None:
    image = with_topics(NewTopic("t", 1, 1))
    topic = image.topics_by_name["t"]
    broker = image.brokers[1]
    image = replayed(
        image,
        [
            PartitionChangeRecord(partition_id=0, topic_id=topic.id, leader=-1, isr=[], eligible_leader_replicas=[1]),
            FenceBrokerRecord(id=1, epoch=broker.epoch),
        ],
    )
    answer = Broker(image=image).ask(describe_topic_partitions, DescribeTopicPartitionsRequest([TopicRequest("t")]), 0)
    (part,) = answer.topics[0].partitions
    assert part == DescribeTopicPartitionsResponsePartition(0, 0, -1, 1, [1], [], [1], [], [1])
