"""Replicas assigned to log directories by the brokers that have them."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.brokers import broker_records
from moldau.core.metadata.brokers.directory_assignment import decide_directories
from moldau.core.metadata.partitions.partition_change import default_settings
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.assign_replicas_to_dirs import (
    AssignReplicasToDirsRequest,
    PlacedDirectory,
    PlacedPartition,
    PlacedTopic,
)
from tests.support.metadata.images import DIRECTORY, registration, replayed, with_brokers, with_topics

SECOND = b"s" * 16
LOST = b"l" * 16


def test_replicas_are_assigned_and_those_in_a_lost_directory_are_led_by_others() -> None:
    image = with_brokers((2,))
    two = broker_records.decide_registration(registration(1, (DIRECTORY, SECOND)), image.offset + 1)
    image = with_topics(
        NewTopic("t", assignments=[(0, [1, 2]), (1, [1, 2])]),
        NewTopic("u", assignments=[(0, [2])]),
        image=replayed(image, two.records),
    )
    t = image.topics_by_name["t"].id
    u = image.topics_by_name["u"].id
    request = AssignReplicasToDirsRequest(
        1,
        image.brokers[1].epoch,
        [
            PlacedDirectory(SECOND, [PlacedTopic(t, [PlacedPartition(0), PlacedPartition(9)])]),
            PlacedDirectory(LOST, [PlacedTopic(t, [PlacedPartition(1)]), PlacedTopic(u, [PlacedPartition(0)])]),
            PlacedDirectory(SECOND, [PlacedTopic(b"?" * 16, [PlacedPartition(0)])]),
        ],
    )
    decision = decide_directories(image, request, default_settings)
    codes = [part.error_code for each in decision.answer for topic in each.topics for part in topic.partitions]
    assert codes == [
        ErrorCode.NONE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NONE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_ID,
    ]
    first, second = replayed(image, decision.records).topics_by_name["t"].partitions
    assert (first.directories[0], first.leader) == (SECOND, 1)
    assert (second.directories[0], second.leader, second.isr) == (LOST, 2, (2,))
