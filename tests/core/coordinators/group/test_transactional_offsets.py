"""Positions of a transaction: held until its marker, live as after a restart."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.coordinators.group.requests import OffsetCommitParams, OffsetToCommit
from moldau.core.log.producer_state.transactions import build_marker
from tests.support.coordinators.classic_groups import Groups
from tests.support.coordinators.transaction_coordinator import value

PRODUCER = (7, 0)


def commit(groups: Groups, offset: int, **more: Any) -> Any:
    fields = {"member_id": "", "instance_id": None, "generation": -1, "transactional": True, **more}
    ask = OffsetCommitParams(
        group_id="g",
        retention_ms=-1,
        offsets=[
            OffsetToCommit(topic="t", topic_id=ZERO_UUID, partition=0, offset=offset, leader_epoch=-1, metadata="")
        ],
        knows_group_id_not_found=False,
        **fields,
    )
    return value(groups.coordinator.commit_in_transaction(ask, PRODUCER))


def end(groups: Groups, *, commits: bool) -> ErrorCode:
    marker = build_marker(PRODUCER, 1, 0, commit=commits)
    error = value(groups.coordinator.end_transaction(0, marker))
    assert isinstance(error, ErrorCode)
    return error


def position(groups: Groups) -> int | None:
    found = groups.shard().offsets.get("g", "t", 0)
    return None if found is None else found.offset


def test_pending_offsets_take_effect_only_with_a_commit_marker() -> None:
    groups = Groups()
    for commits in (True, False):
        assert commit(groups, 5 if commits else 9) == [ErrorCode.NONE]
        assert groups.shard().offsets.has_pending("g")
        assert end(groups, commits=commits) is ErrorCode.NONE
        assert not groups.shard().offsets.has_pending("g")
        assert position(groups) == 5


def test_pending_offsets_survive_a_reload() -> None:
    groups = Groups()
    commit(groups, 5)
    groups.coordinator.on_partition_led(0, groups.log)
    assert position(groups) is None
    assert groups.shard().offsets.has_pending("g")
    end(groups, commits=True)
    groups.coordinator.on_partition_led(0, groups.log)
    assert position(groups) == 5


def test_a_batch_that_the_log_refuses_changes_nothing() -> None:
    groups = Groups()
    commit(groups, 5)
    shard = groups.shard()
    groups.log.refuses = ErrorCode.INVALID_PRODUCER_EPOCH
    assert commit(groups, 6) is ErrorCode.INVALID_PRODUCER_EPOCH
    groups.log.refuses = None
    assert groups.shard() is shard
    end(groups, commits=True)
    assert position(groups) == 5


def test_members_are_checked_where_they_are_named() -> None:
    groups = Groups()
    member, _ = groups.enter()
    assert commit(groups, 5) == [ErrorCode.NONE]
    assert commit(groups, 5, member_id="stranger", generation=1) is ErrorCode.UNKNOWN_MEMBER_ID
    assert commit(groups, 5, member_id=member, generation=9) is ErrorCode.ILLEGAL_GENERATION
