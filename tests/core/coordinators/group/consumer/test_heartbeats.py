"""Who is let through with a heartbeat, and what static members may do."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.consumer import heartbeats
from moldau.core.coordinators.group.consumer.heartbeats import subscription_after
from moldau.core.coordinators.group.consumer.member import MemberSubscription
from moldau.core.coordinators.group.consumer.requests import ConsumerHeartbeatParams
from tests.support.coordinators.consumer_groups import Consumers, Member


def test_epochs_that_are_not_the_members_fence_it() -> None:
    consumers = Consumers()
    member = Member(consumers, "one")
    member.beat()
    newer = consumers.ask("one", 3).answer
    older = consumers.ask("one", 1).answer
    assert newer.error is older.error is ErrorCode.FENCED_MEMBER_EPOCH
    assert newer.message == (
        "The consumer group member has a greater member epoch (3) than the one known by the group coordinator (2). "
        "The member must abandon all its partitions and rejoin."
    )
    assert "has a smaller member epoch (1)" in older.message


def test_a_member_that_missed_a_response_gets_it_again_with_its_previous_epoch() -> None:
    consumers = Consumers()
    one = Member(consumers, "one")
    two = Member(consumers, "two")
    one.beat()
    two.beat()
    one.beat()
    epoch = one.epoch
    owned = one.owned
    lost = one.beat()  # the answer with the new epoch, which never arrives
    assert lost.epoch > epoch
    assert consumers.ask("one", epoch, owned=None).answer.error is ErrorCode.FENCED_MEMBER_EPOCH
    again = consumers.ask("one", epoch, owned=owned).answer
    assert (again.error, again.epoch, again.assignment) == (ErrorCode.NONE, lost.epoch, None)
    again = consumers.ask("one", epoch, owned=owned, topics=frozenset({"t"}), rebalance_timeout_ms=1000).answer
    assert (again.epoch, again.assignment) == (lost.epoch, owned)  # it said everything, so it hears everything


def test_a_member_may_join_again_at_any_time() -> None:
    consumers = Consumers()
    member = Member(consumers, "one")
    first = member.beat()
    member.epoch = 0
    member.owned = {}
    assert member.beat() == first


def test_a_static_member_keeps_its_partitions_while_it_is_away() -> None:
    consumers = Consumers()
    stays = Member(consumers, "stays")
    goes = Member(consumers, "goes", instance_id="i")
    consumers.settle(stays, goes)
    had = goes.partitions
    assert goes.leave(-2).epoch == -2
    assert stays.beat().assignment is None  # nothing changes for the others
    back = Member(consumers, "back", instance_id="i")
    back.beat()
    assert back.partitions == had
    assert goes.beat().error is ErrorCode.FENCED_INSTANCE_ID
    assert {member.member_id for member in consumers.described().members} == {"stays", "back"}


def test_an_instance_that_has_not_left_is_not_replaced() -> None:
    consumers = Consumers()
    Member(consumers, "one", instance_id="i").beat()
    answer = Member(consumers, "two", instance_id="i").beat()
    assert answer.error is ErrorCode.UNRELEASED_INSTANCE_ID
    assert answer.message == (
        "Static member two with instance id i cannot join the group because the instance id is owned by one member."
    )


def test_an_unknown_member_or_instance_id_is_rejected() -> None:
    consumers = Consumers()
    Member(consumers, "one").beat()
    dynamic = consumers.ask("two", 2).answer
    static = consumers.ask("two", 2, instance_id="i").answer
    assert (dynamic.error, dynamic.message) == (ErrorCode.UNKNOWN_MEMBER_ID, "Member two is not a member of group g.")
    assert (static.error, static.message) == (ErrorCode.UNKNOWN_MEMBER_ID, "Instance id i is unknown.")


def test_a_broken_expression_is_refused_and_leaves_nothing() -> None:
    consumers = Consumers()
    answer = Member(consumers, "one", regex="[").beat()
    assert answer.error is ErrorCode.INVALID_REGULAR_EXPRESSION
    assert consumers.log.end_offset == 0


def test_a_group_has_so_many_patterns_and_no_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(heartbeats, "PATTERNS_MAX", 2)
    consumers = Consumers()
    for number in range(2):
        assert Member(consumers, f"m{number}", regex=f"t{number}").beat().error is ErrorCode.NONE
    assert Member(consumers, "m2", regex="t2").beat().error is ErrorCode.INVALID_REGULAR_EXPRESSION
    assert Member(consumers, "m3", regex="t1").beat().error is ErrorCode.NONE


@pytest.mark.parametrize("field", ["topics", "regex", "rack_id", "assignor", "instance_id"])
def test_omitted_heartbeat_fields_keep_their_values(field: str) -> None:
    value = frozenset({"t"}) if field == "topics" else "x"
    before = MemberSubscription(**{field: value}, rebalance_timeout_ms=5)
    ask = ConsumerHeartbeatParams(group_id="g", member_id="one", epoch=1)
    assert subscription_after(before, ask) is before
    changed = ConsumerHeartbeatParams(group_id="g", member_id="one", epoch=1, rebalance_timeout_ms=6)
    assert subscription_after(before, changed) == MemberSubscription(**{field: value}, rebalance_timeout_ms=6)
