"""Groups that change their protocol at work, both ways, and those that may not."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.states import ClassicGroupState
from tests.support.coordinators.classic_groups import Asked
from tests.support.coordinators.consumer_groups import Consumers, Member
from tests.support.wire.classic_consumer import ClassicConsumer


def test_a_group_migrates_to_the_consumer_protocol_and_back_with_its_offsets() -> None:
    consumers = Consumers()
    consumers.commit(7)
    old = ClassicConsumer(consumers)
    old.live()
    assert (consumers.state(), len(old.partitions)) == (ClassicGroupState.STABLE, 4)
    new = Member(consumers, "new")
    assert new.beat().epoch == old.generation + 1
    assert new.partitions == []  # the classic member has still everything
    for _ in range(4):
        old.live()
        new.beat()
    assert (len(new.partitions), len(old.partitions)) == (2, 2)
    consumers.restart()
    assert consumers.described().state.value == "Stable"
    new.leave()
    assert consumers.state() is ClassicGroupState.PREPARING_REBALANCE
    consumers.restart()  # the group still knows that it has to rebalance
    assert consumers.state() is ClassicGroupState.PREPARING_REBALANCE
    old.live()
    assert (consumers.state(), len(old.partitions)) == (ClassicGroupState.STABLE, 4)
    assert consumers.committed() == {("t", 0): 7}


def test_a_member_that_waits_in_a_classic_join_rejoins_after_the_upgrade() -> None:
    consumers = Consumers()
    one = ClassicConsumer(consumers)
    two = ClassicConsumer(consumers)
    one.live()
    two.member_id, waiting = consumers.enter(protocols=(("range", two.subscription()),))
    assert waiting.waits
    new = Member(consumers, "new")
    new.beat()
    assert waiting.error is ErrorCode.REBALANCE_IN_PROGRESS
    for _ in range(5):
        for member in (one, two):
            member.live()
        new.beat()
    assert sorted(len(member.partitions) for member in (one, two, new)) == [1, 1, 2]


def test_a_member_that_dies_in_a_classic_join_is_removed_after_the_upgrade() -> None:
    consumers = Consumers()
    one = ClassicConsumer(consumers)
    one.live()
    dead, waiting = consumers.enter(protocols=(("range", one.subscription()),))
    consumers.wait(9_000)
    one.beat()
    consumers.wait(2_000)  # its session would be over, but for the answer that it waits for
    new = Member(consumers, "new")
    new.beat()
    assert waiting.error is ErrorCode.REBALANCE_IN_PROGRESS
    consumers.wait(10_000)
    assert dead not in [member.member_id for member in consumers.described().members]


def test_an_upgrade_during_a_cooperative_rebalance_assigns_no_partition_twice() -> None:
    consumers = Consumers()
    one = ClassicConsumer(consumers, is_cooperative=True)
    one.live()
    others = [ClassicConsumer(consumers, is_cooperative=True) for _ in range(2)]
    for other in others:  # the second interrupts a generation whose assignment nobody has heard
        other.act()
        other.act()
        one.next = "join"
        one.act()
    new = Member(consumers, "new")
    new.beat()
    assert (one.partitions, new.partitions) == ([("t", index) for index in range(4)], [])
    for _ in range(8):
        for member in (one, *others):
            member.live()
        new.beat()
        reading = [place for member in (one, *others, new) for place in member.partitions]
        assert len(reading) == len(set(reading))
    assert [len(member.partitions) for member in (one, *others, new)] == [1, 1, 1, 1]


def test_a_static_member_keeps_its_partitions_across_protocols() -> None:
    consumers = Consumers()
    old = ClassicConsumer(consumers, instance="i")
    old.live()
    new = Member(consumers, "new", instance_id="i")
    assert (new.beat().epoch, len(new.partitions)) == (old.generation, 4)
    assert old.beat() is ErrorCode.FENCED_INSTANCE_ID
    back = ClassicConsumer(consumers, instance="i")
    for _ in range(3):
        back.live()
    assert (consumers.state(), len(back.partitions)) == (ClassicGroupState.STABLE, 4)


@pytest.mark.parametrize(
    ("policy", "kind", "why"),
    [
        ("downgrade", "consumer", "online upgrade is disabled"),
        ("DISABLED", "consumer", "online upgrade is disabled"),
        ("Upgrade", "connect", "the group does not use the consumer embedded protocol"),
        ("bidirectional", "consumer", "the embedded consumer protocol is malformed"),
    ],
)
def test_a_classic_group_that_cannot_be_upgraded_rejects_the_new_member(policy: str, kind: str, why: str) -> None:
    consumers = Consumers(consumer_migration_policy=policy)
    consumers.enter(kind=kind)
    answer = Member(consumers, "new").beat()
    assert (answer.error, answer.message) == (
        ErrorCode.GROUP_ID_NOT_FOUND,
        f"Cannot upgrade classic group g to consumer group because {why}.",
    )
    assert consumers.state() is ClassicGroupState.COMPLETING_REBALANCE


def test_without_downgrades_classic_members_stay_among_themselves() -> None:
    consumers = Consumers(consumer_migration_policy="upgrade")
    new = Member(consumers, "new")
    new.beat()
    old = ClassicConsumer(consumers)
    old.live()
    new.leave()
    for _ in range(2):
        old.live()
    assert len(old.partitions) == 4
    assert consumers.described().members[0].subscription.classic


def test_an_empty_group_gives_way_to_a_classic_member() -> None:
    consumers = Consumers()
    Member(consumers, "new").beat()
    assert consumers.leave("new") == [ErrorCode.NONE]
    old = ClassicConsumer(consumers)
    old.live()
    assert (consumers.state(), old.generation, len(old.partitions)) == (ClassicGroupState.STABLE, 1, 4)
    assert Asked(consumers.coordinator.describe_consumers("g")).answer is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
