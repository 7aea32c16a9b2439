"""Which topics a consumer group reads."""

from __future__ import annotations

import struct

import pytest

from moldau.core.coordinators.group.classic.subscription import subscribed_topics
from moldau.core.protocol import codec
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolSubscription
from tests.support.coordinators.classic_groups import GROUP, Groups


def metadata(version: int, *topics: str) -> bytes:
    encode = codec.encoder(ConsumerProtocolSubscription, version)
    return struct.pack(">h", version) + encode(ConsumerProtocolSubscription(topics=list(topics)))


def topics_of(*subscriptions: bytes, kind: str = "consumer") -> frozenset[str] | None:
    groups = Groups(initial_rebalance_delay_ms=3000)
    for subscription in subscriptions:
        groups.enter(kind=kind, protocols=(("range", subscription),))
    for _ in range(3):
        groups.wait(3000)
    return subscribed_topics(groups.shard().groups[GROUP])


def test_subscribed_topics_are_collected_from_members_of_any_version() -> None:
    assert topics_of(metadata(0, "a", "b"), metadata(3, "b", "c")) == frozenset("abc")


@pytest.mark.parametrize("broken", [b"", b"\0", b"\0\0\0\0\0\5", b"\xff\xff\0\0\0\0"])
def test_an_unreadable_subscription_makes_the_topics_unknown(broken: bytes) -> None:
    assert topics_of(metadata(0, "a"), broken) is None


def test_other_protocol_types_have_no_subscribed_topics() -> None:
    assert topics_of(metadata(0, "a"), kind="connect") is None


def test_subscribed_topics_are_those_of_the_last_generation() -> None:
    groups = Groups()
    member, _ = groups.enter(protocols=(("range", metadata(0, "a")),))
    group = groups.shard().groups[GROUP]
    assert subscribed_topics(group) == {"a"}
    groups.enter(protocols=(("range", metadata(0, "b")),))
    assert subscribed_topics(group) == {"a"}  # the newcomer waits
    groups.join(member, protocols=(("range", metadata(0, "c")),))
    assert subscribed_topics(group) == {"b", "c"}


def test_topics_are_unknown_before_the_first_generation_and_empty_after_the_last() -> None:
    groups = Groups(initial_rebalance_delay_ms=3000)
    member, _ = groups.enter(protocols=(("range", metadata(0, "a")),))
    group = groups.shard().groups[GROUP]
    assert subscribed_topics(group) is None
    groups.wait(3000)
    assert subscribed_topics(group) == {"a"}
    groups.leave(member)
    assert subscribed_topics(group) == frozenset()
    groups.restart()
    assert subscribed_topics(groups.shard().groups[GROUP]) == frozenset()
