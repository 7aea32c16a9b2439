"""ListPartitionReassignments: nothing moves on one node; what a cluster left behind is told."""

from __future__ import annotations

import pytest

from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    ListPartitionReassignmentsTopics,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from moldau.core.protocol.stored.metadata import PartitionChangeRecord
from moldau.core.server.handlers.list_partition_reassignments import list_partition_reassignments
from tests.support.coordinators.group_context import Broker
from tests.support.metadata.images import replayed, with_topics
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic


def test_the_list_is_empty_without_reassignments(wire: Wire) -> None:
    topic = new_topic(wire, 2)
    for asked in (
        None,
        [],
        [ListPartitionReassignmentsTopics(topic.name, [0, 9]), ListPartitionReassignmentsTopics("nothing", [0])],
    ):
        request = ListPartitionReassignmentsRequest(1000, asked)
        answer = wire.call(request, ListPartitionReassignmentsResponse, 0)
        assert (answer.error_code, answer.error_message, answer.topics) == (0, None, [])


@pytest.mark.parametrize("asked", [None, [ListPartitionReassignmentsTopics("t", [0, 1, 7])]])
def test_ongoing_reassignments_are_listed(asked: list[ListPartitionReassignmentsTopics] | None) -> None:
    image = with_topics(NewTopic("t", 2, 1), NewTopic("u", 1, 1))
    change = PartitionChangeRecord(
        partition_id=1,
        topic_id=image.topics_by_name["t"].id,
        replicas=[1, 2],
        adding_replicas=[2],
        removing_replicas=[1],
    )
    broker = Broker(image=replayed(image, [change]))
    answer = broker.ask(list_partition_reassignments, ListPartitionReassignmentsRequest(1000, asked), 0)
    moving = OngoingPartitionReassignment(1, [1, 2], [2], [1])
    assert answer.topics == [OngoingTopicReassignment("t", [moving])]
