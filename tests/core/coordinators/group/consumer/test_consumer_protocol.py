"""The bytes of the classic consumer protocol, there and back."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.group.consumer import consumer_protocol
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from tests.support.metadata.images import with_topics

IMAGE = with_topics(NewTopic("t", 2, 1), NewTopic("u", 1, 1))
T, U = (IMAGE.topics_by_name[name].id for name in "tu")


@pytest.mark.parametrize("version", range(4))
def test_an_assignment_round_trips_in_each_version(version: int) -> None:
    given = {U: frozenset({0}), T: frozenset({1, 0}), b"x" * 16: frozenset({0})}
    said = consumer_protocol.write_assignment(given, IMAGE, version)
    assert consumer_protocol.version_of(said) == version
    assignment = consumer_protocol.read(ConsumerProtocolAssignment, said)
    assert [topic.topic for topic in assignment.assigned_partitions] == ["t", "u"]
    assert consumer_protocol.assigned_of(assignment, IMAGE) == {T: {0, 1}, U: {0}}


def test_owned_partitions_of_unknown_topics_are_ignored() -> None:
    said = b"\0\1\0\0\0\1\0\1t\xff\xff\xff\xff\0\0\0\2\0\1t\0\0\0\1\0\0\0\1\0\4gone\0\0\0\1\0\0\0\0"
    subscription = consumer_protocol.read(ConsumerProtocolSubscription, said)
    assert subscription.topics == ["t"]
    assert consumer_protocol.owned_of(subscription, IMAGE) == {T: {1}}


def test_a_newer_subscription_version_is_read_by_its_known_fields() -> None:
    said = b"\0\x09\0\0\0\1\0\1t\xff\xff\xff\xff\0\0\0\0\0\0\0\5\xff\xffmore"
    assert consumer_protocol.read(ConsumerProtocolSubscription, said).generation_id == 5


@pytest.mark.parametrize("said", [b"", b"\0", b"\xff\xff", b"\0\0\0\0\0\1"])
def test_a_malformed_subscription_raises_corrupt_data(said: bytes) -> None:
    with pytest.raises(CorruptData):
        consumer_protocol.read(ConsumerProtocolSubscription, said)
