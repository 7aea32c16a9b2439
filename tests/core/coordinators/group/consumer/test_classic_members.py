"""Classic members among those of KIP-848: they share partitions, one join after the other."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.coordinators.classic_groups import RANGE
from tests.support.coordinators.consumer_groups import Consumers, Member
from tests.support.metadata.images import created, with_topics
from tests.support.wire.classic_consumer import ClassicConsumer

REBALANCE = ErrorCode.REBALANCE_IN_PROGRESS


def test_both_kinds_share_the_partitions() -> None:
    consumers = Consumers()
    new = Member(consumers, "new")
    new.beat()
    old = ClassicConsumer(consumers)
    for _ in range(5):
        old.live()
        new.beat()
    assert (len(new.partitions), len(old.partitions)) == (2, 2)
    assert not set(new.partitions) & set(old.partitions)
    shown = {member.member_id: bool(member.subscription.classic) for member in consumers.described().members}
    assert shown == {"new": False, old.member_id: True}
    assert consumers.described().state.value == "Stable"


def test_new_partitions_bring_classic_members_back() -> None:
    consumers = Consumers(consumer_migration_policy="upgrade")
    new = Member(consumers, "new")
    new.beat()
    old = ClassicConsumer(consumers)
    old.live()
    new.leave()
    for _ in range(2):
        old.live()
    assert old.beat() is ErrorCode.NONE
    consumers.learn(created(consumers.image, NewTopic("u", 1, 1))[0])
    assert old.beat() is ErrorCode.NONE  # the new topic is none of its
    consumers.learn(with_topics(NewTopic("t", 6, 1)))
    assert old.beat() is REBALANCE
    old.live()
    assert len(old.partitions) == 6


def test_a_classic_heartbeat_needs_a_classic_member_and_its_generation() -> None:
    consumers = Consumers()
    Member(consumers, "new").beat()
    old = ClassicConsumer(consumers)
    old.live()
    assert consumers.beat(old.member_id, old.generation + 1) is ErrorCode.ILLEGAL_GENERATION
    assert consumers.beat("new", 2) is ErrorCode.UNKNOWN_MEMBER_ID


def test_a_classic_member_that_does_not_rejoin_is_removed() -> None:
    consumers = Consumers()
    new = Member(consumers, "new")
    new.beat()
    old = ClassicConsumer(consumers, rebalance=20_000)
    old.live()
    new.beat()
    new.beat()  # has given up half: the classic member shall come for it
    for _ in range(2):
        assert old.beat() is REBALANCE
        consumers.wait(9_000)
        new.beat()
    consumers.wait(3_000)
    assert old.beat() is ErrorCode.UNKNOWN_MEMBER_ID


def test_an_expired_classic_member_drops_its_partitions_before_it_rejoins() -> None:
    consumers = Consumers()
    new = Member(consumers, "new")
    new.beat()
    old = ClassicConsumer(consumers, is_cooperative=True)
    for _ in range(4):
        old.live()
        new.beat()
    assert len(old.partitions) == 2
    consumers.wait(10_000)
    old.next = "join"
    old.act()
    assert len(old.partitions) == 2
    old.act()
    assert old.partitions == []
    for _ in range(4):
        old.live()
        new.beat()
    assert (len(old.partitions), len(new.partitions)) == (2, 2)


def test_only_consumers_with_a_common_protocol_get_in() -> None:
    consumers = Consumers()
    Member(consumers, "new").beat()
    assert consumers.join(kind="connect").error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert consumers.join(protocols=()).error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    first = consumers.join(protocols=RANGE)  # not the bytes of a subscription
    assert first.error is ErrorCode.MEMBER_ID_REQUIRED
    assert consumers.join(first.join.member_id, protocols=RANGE).error is ErrorCode.UNKNOWN_SERVER_ERROR
    ClassicConsumer(consumers).live()
    assert consumers.join(protocols=(("other", b""),)).error is ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_an_administrator_removes_members_of_both_kinds() -> None:
    consumers = Consumers()
    Member(consumers, "new", instance_id="i").beat()
    Member(consumers, "newer").beat()
    old = ClassicConsumer(consumers)
    old.live()
    assert consumers.leave(("", "i"), old.member_id, "stranger", ("newer", "j")) == [
        ErrorCode.NONE,
        ErrorCode.NONE,
        ErrorCode.UNKNOWN_MEMBER_ID,
        ErrorCode.UNKNOWN_MEMBER_ID,
    ]
    assert [member.member_id for member in consumers.described().members] == ["newer"]
