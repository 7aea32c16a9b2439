"""Consumer groups as a whole: members come, share, go silent, go away, and come back after a restart."""

from __future__ import annotations

from dataclasses import replace

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.config import GroupConfig
from moldau.core.coordinators.group.states import ClassicGroupState
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.coordinators.classic_groups import Asked
from tests.support.coordinators.consumer_groups import Consumers, Member
from tests.support.metadata.images import created


def shared(*members: Member) -> list[int]:
    """How many partitions each has; nobody has one that another has."""
    places = [place for member in members for place in member.partitions]
    assert len(places) == len(set(places)), "a partition with two owners"
    return [len(member.partitions) for member in members]


def test_the_first_member_owns_all_partitions_and_gives_half_to_the_second() -> None:
    consumers = Consumers()
    one = Member(consumers, "one")
    two = Member(consumers, "two")
    answer = one.beat()
    assert (answer.error, answer.member_id, answer.epoch, answer.interval_ms) == (ErrorCode.NONE, "one", 2, 5000)
    assert shared(one) == [4]
    assert two.beat().epoch == 3
    assert shared(one, two) == [4, 0]  # what it is to get still belongs to the first
    assert one.beat().epoch == 2  # asked to give up two
    assert two.beat().assignment is None
    assert one.beat().epoch == 3  # it did
    two.beat()
    assert shared(one, two) == [2, 2]
    assert consumers.described().state.value == "Stable"


def test_a_heartbeat_that_brings_nothing_new_writes_nothing() -> None:
    consumers = Consumers()
    member = Member(consumers, "one")
    member.beat()
    written = consumers.log.end_offset
    answer = member.beat()
    assert (answer.epoch, answer.assignment, consumers.log.end_offset) == (2, None, written)


def test_partitions_of_a_leaving_or_silent_member_are_reassigned() -> None:
    consumers = Consumers()
    one, two, three = (Member(consumers, name) for name in ("one", "two", "three"))
    consumers.settle(one, two, three)
    assert two.leave().epoch == -1
    consumers.settle(one, three)
    assert shared(one, three) == [2, 2]
    consumers.wait(44_000)
    one.beat()
    consumers.wait(2_000)
    consumers.settle(one)
    assert shared(one) == [4]
    assert three.beat().error is ErrorCode.UNKNOWN_MEMBER_ID


def test_a_member_that_does_not_revoke_in_time_is_removed() -> None:
    consumers = Consumers()
    one = Member(consumers, "one", rebalance_timeout_ms=30_000)
    two = Member(consumers, "two")
    one.beat()
    two.beat()
    kept = one.owned
    one.beat()
    consumers.wait(29_000)
    assert one.beat(owned=kept).error is ErrorCode.NONE  # alive, but it still reads what it should not
    consumers.wait(1_000)
    assert one.beat(owned=kept).error is ErrorCode.UNKNOWN_MEMBER_ID
    consumers.settle(two)
    assert shared(two) == [4]


def test_a_restart_changes_nothing() -> None:
    consumers = Consumers()
    one = Member(consumers, "one")
    two = Member(consumers, "two")
    consumers.settle(one, two)
    before = consumers.described()
    written = consumers.log.end_offset
    consumers.restart()
    assert consumers.described() == before
    one.beat()
    two.beat()
    assert (shared(one, two), consumers.log.end_offset) == ([2, 2], written)
    consumers.wait(45_000)  # sessions began anew with the restart
    assert consumers.described().state.value == "Empty"


def test_many_who_come_at_once_cost_one_assignment() -> None:
    consumers = Consumers(consumer_assignment_interval_ms=1000)
    one = Member(consumers, "one")
    two = Member(consumers, "two")
    one.beat()
    answer = two.beat()
    assert (answer.epoch, answer.assignment, consumers.described().state.value) == (2, {}, "Assigning")
    consumers.wait(1000)
    consumers.settle(one, two)
    assert shared(one, two) == [2, 2]


def test_the_time_between_two_assignments_may_change() -> None:
    consumers = Consumers(consumer_assignment_interval_ms=1000)
    Member(consumers, "one").beat()
    consumers.coordinator.reconfigure(GroupConfig(consumer_assignment_interval_ms=0))
    assert Member(consumers, "two").beat().epoch == 3


def test_new_partitions_and_topics_are_found() -> None:
    consumers = Consumers()
    member = Member(consumers, "one", regex="t.*")
    member.beat()
    consumers.learn(created(consumers.image, NewTopic("tt", 2, 1), NewTopic("u", 2, 1))[0])
    consumers.settle(member)
    assert shared(member) == [6]


def test_an_assignment_is_told_when_it_is_committed() -> None:
    consumers = Consumers(commits_by_itself=False)
    first = consumers.ask("one", 0, topics=frozenset({"t"}), rebalance_timeout_ms=1000, owned={})
    again = consumers.ask("one", 0, topics=frozenset({"t"}), rebalance_timeout_ms=1000, owned={})
    assert first.waits
    assert again.waits
    consumers.log.commit()
    assert first.answer == again.answer


def test_group_configs_override_the_session_and_heartbeat_times() -> None:
    consumers = Consumers()
    own = {(32, "g"): {"consumer.session.timeout.ms": "50000", "consumer.heartbeat.interval.ms": "7000"}}
    consumers.learn(replace(consumers.image, configs=own))
    member = Member(consumers, "one")
    assert member.beat().interval_ms == 7000
    consumers.wait(49_000)
    assert consumers.described().state.value == "Stable"
    consumers.wait(1_000)
    assert consumers.described().state.value == "Empty"


def test_a_full_group_rejects_a_new_member() -> None:
    consumers = Consumers(consumer_max_size=1)
    Member(consumers, "one").beat()
    answer = Member(consumers, "two").beat()
    assert answer.error is ErrorCode.GROUP_MAX_SIZE_REACHED
    assert answer.message == "The consumer group has reached its maximum capacity of 1 members."


def test_only_a_joining_heartbeat_creates_a_group() -> None:
    consumers = Consumers()
    answer = consumers.ask("one", 3).answer
    assert (answer.error, answer.message) == (ErrorCode.GROUP_ID_NOT_FOUND, "Consumer group g not found.")
    assert Asked(consumers.coordinator.describe_consumers("g")).answer is ErrorCode.GROUP_ID_NOT_FOUND


def test_an_empty_classic_group_gives_way_and_its_offsets_stay() -> None:
    consumers = Consumers()
    consumers.commit(7)
    member = Member(consumers, "one")
    member.beat()
    for _ in range(2):
        assert consumers.committed() == {("t", 0): 7}
        assert consumers.state() is ClassicGroupState.DEAD  # of the classic kind there is none any more
        assert consumers.described().members[0].member_id == "one"
        consumers.restart()


def test_commits_need_the_members_epoch() -> None:
    consumers = Consumers()
    member = Member(consumers, "one")
    member.beat()
    assert consumers.commit(1, member="one", generation=2).answer == [ErrorCode.NONE]
    assert consumers.commit(2, member="one", generation=3).error is ErrorCode.STALE_MEMBER_EPOCH
    assert consumers.commit(2, member="two", generation=2).error is ErrorCode.UNKNOWN_MEMBER_ID
    assert consumers.commit(2).error is ErrorCode.UNKNOWN_MEMBER_ID
    member.leave()
    assert consumers.commit(3).answer == [ErrorCode.NONE]
