"""Who may commit and read offsets of a group with members."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from tests.support.coordinators.classic_groups import Asked
from tests.support.coordinators.consumer_groups import Consumers, Member

STALE = ErrorCode.STALE_MEMBER_EPOCH


def test_an_older_epoch_may_commit_partitions_that_were_owned_then() -> None:
    consumers = Consumers()
    one = Member(consumers, "one")
    two = Member(consumers, "two")
    one.beat()
    consumers.settle(one, two)
    assert one.epoch == 3
    mine = one.partitions[0][1]
    theirs = two.partitions[0][1]
    how = {"topic_id": consumers.topic_id(), "member": "one"}
    assert consumers.commit(1, partition=mine, generation=2, **how).answer == [ErrorCode.NONE]
    assert consumers.commit(1, partition=mine, generation=1, **how).error is STALE
    assert consumers.commit(1, partition=theirs, generation=2, **how).error is STALE
    assert consumers.commit(1, partition=mine, generation=4, **how).error is STALE


def test_old_requests_know_no_member_epochs() -> None:
    consumers = Consumers()
    Member(consumers, "one").beat()
    assert consumers.commit(1, member="one", generation=2, version=8).error is ErrorCode.UNSUPPORTED_VERSION


def test_an_offset_fetch_with_a_member_id_is_validated() -> None:
    consumers = Consumers()
    Member(consumers, "one").beat()

    def read(member: str | None, epoch: int) -> ErrorCode:
        answer = consumers.coordinator.fetch("g", None, require_stable=False, member=(member, epoch))
        return Asked(answer).error

    assert read(None, -1) is read("", -1) is read("one", 2) is ErrorCode.NONE
    assert read("one", 3) is STALE
    assert read("two", 2) is read(None, 2) is ErrorCode.UNKNOWN_MEMBER_ID


def test_offsets_go_with_their_group_and_stay_while_they_are_read() -> None:
    consumers = Consumers(offsets_retention_minutes=1, offsets_retention_check_interval_ms=1000)
    consumers.commit(5)
    member = Member(consumers, "one")
    for _ in range(3):
        member.beat()
        consumers.wait(30_000)
    assert consumers.committed() == {("t", 0): 5}
    assert Asked(consumers.coordinator.delete_offsets("g", [("t", [0])])).answer == [
        ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    ]
    assert Asked(consumers.coordinator.delete("g")).answer is ErrorCode.NON_EMPTY_GROUP
    member.leave()
    consumers.wait(1000)
    consumers.wait(1000)
    assert consumers.committed() == {}
    assert Asked(consumers.coordinator.describe_consumers("g")).answer is ErrorCode.GROUP_ID_NOT_FOUND


def test_an_empty_group_is_deleted_with_all_it_has() -> None:
    consumers = Consumers()
    member = Member(consumers, "one", regex="t.*")
    member.beat()
    consumers.commit(5, member="one", generation=2)
    member.leave()
    assert Asked(consumers.coordinator.delete("g")).answer is ErrorCode.NONE
    for _ in range(2):
        assert consumers.committed() == {}
        assert consumers.shard().consumers.by_id == consumers.shard().groups == {}
        consumers.restart()
