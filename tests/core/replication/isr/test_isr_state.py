"""Who is in sync, and what that means for the high watermark."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.isr.isr_state import IsrChange, IsrChangeRetry, IsrState, IsrTimeouts

LAG_MS = 1000
PATIENCE = IsrTimeouts(LAG_MS, 400)
STATE = PartitionImage(leader=1, leader_epoch=5, partition_epoch=7, replicas=(1, 2, 3), isr=(1, 2, 3))


class Brokers:
    """Who may join."""

    def __init__(self) -> None:
        self.away: set[int] = set()

    def __call__(self, id: int, epoch: int) -> bool:
        return id not in self.away and epoch in (-1, 10 * id)


def in_sync(state: PartitionImage = STATE, epoch_start: int = 0, eligible: Brokers | None = None) -> IsrState:
    return IsrState(1, state, epoch_start, 0, eligible or Brokers())


def fetched(of: IsrState, id: int, offset: int, leader_end: int, now_ms: int = 0) -> None:
    of.followers[id].broker_epoch = 10 * id
    of.followers[id].fetched(offset, leader_end, now_ms)


def test_the_smallest_end_is_committed() -> None:
    replicas = in_sync()
    assert replicas.committed(9, 0, PATIENCE) == -1  # nobody has said yet what it has
    fetched(replicas, id=2, offset=5, leader_end=9)
    fetched(replicas, id=3, offset=7, leader_end=9)
    assert replicas.committed(9, 0, PATIENCE) == 5
    assert replicas.committed(4, 0, PATIENCE) == 4  # our own disk is behind


def test_an_out_of_sync_follower_does_not_hold_back_the_watermark_for_long() -> None:
    replicas = in_sync(STATE._replace(isr=(1, 2)))
    fetched(replicas, id=2, offset=9, leader_end=9)
    fetched(replicas, id=3, offset=1, leader_end=9, now_ms=5000)
    assert replicas.committed(9, 5000, PATIENCE) == 9
    replicas.followers[3].caught_up_ms = 4900  # nearly there: the watermark must not run away from it
    assert replicas.committed(9, 5000, PATIENCE) == 1
    assert replicas.committed(9, 5401, PATIENCE) == 9  # it does not even ask


def test_a_follower_joins_when_it_has_what_is_committed_and_what_was_there_when_the_epoch_began() -> None:
    brokers = Brokers()
    replicas = in_sync(STATE._replace(isr=(1, 2)), epoch_start=6, eligible=brokers)
    fetched(replicas, id=3, offset=5, leader_end=9)
    assert replicas.expansion(4) is None
    fetched(replicas, id=3, offset=6, leader_end=9)
    assert replicas.expansion(7) is None
    brokers.away = {3}
    assert replicas.expansion(6) is None
    brokers.away = set()
    change = replicas.expansion(6)
    assert change == IsrChange((1, 2, 3), 5, 7)
    assert replicas.maximal == {1, 2, 3}
    assert replicas.isr == (1, 2)
    assert replicas.expansion(6) is None, "one change at a time"
    assert replicas.shrink_lagging(9, 99_999, LAG_MS) is None


def test_a_lagging_follower_counts_until_the_controller_accepts_the_shrink() -> None:
    replicas = in_sync()
    fetched(replicas, id=2, offset=9, leader_end=9, now_ms=100)
    fetched(replicas, id=3, offset=4, leader_end=9, now_ms=100)
    replicas.on_leader_append(12, 150)
    assert replicas.shrink_lagging(12, 1000, LAG_MS) is None
    change = replicas.shrink_lagging(12, 1050, LAG_MS)
    assert change == IsrChange((1, 2), 5, 7)
    assert replicas.committed(12, 1050, PATIENCE) == 4
    replicas.on_change_accepted(change, (1, 2), 5, 8)
    assert replicas.committed(12, 2050, PATIENCE) == 9
    assert (replicas.isr, replicas.partition_epoch, replicas.pending) == ((1, 2), 8, None)


def test_a_silent_follower_leaves_the_isr_early_if_enough_replicas_remain() -> None:
    replicas = in_sync()
    for id in (2, 3):
        fetched(replicas, id, offset=9, leader_end=9, now_ms=100)
    replicas.on_leader_append(9, 100)
    replicas.on_leader_append(12, 150)
    fetched(replicas, id=2, offset=10, leader_end=12, now_ms=500)  # slow, but there
    assert replicas.without_silent(leader_end=12, now_ms=550, silence_max_ms=400, least=2) is None
    assert replicas.without_silent(leader_end=12, now_ms=551, silence_max_ms=400, least=3) is None
    assert replicas.without_silent(leader_end=12, now_ms=551, silence_max_ms=400, least=2) == IsrChange((1, 2), 5, 7)
    assert replicas.without_silent(leader_end=12, now_ms=551, silence_max_ms=400, least=2) is None, (
        "one change at a time"
    )


def test_a_caught_up_follower_stays_in_sync_while_nothing_is_written() -> None:
    replicas = in_sync()
    for id in (2, 3):
        fetched(replicas, id, offset=9, leader_end=9, now_ms=10)
    replicas.on_leader_append(9, 10)
    assert replicas.shrink_lagging(9, 1_000_000, LAG_MS) is None
    replicas.on_leader_append(10, 1_000_000)  # who had everything until now has as long as ever
    assert replicas.shrink_lagging(10, 1_000_900, LAG_MS) is None
    assert replicas.shrink_lagging(10, 1_001_100, LAG_MS) == IsrChange((1,), 5, 7)


def test_a_follower_that_is_always_a_little_behind_is_in_sync() -> None:
    replicas = in_sync()
    fetched(replicas, id=3, offset=0, leader_end=0)
    for now_ms in range(0, 5000, 500):
        fetched(replicas, 2, now_ms, now_ms + 500, now_ms)
    assert replicas.followers[2].caught_up(5000, 4500, LAG_MS)


@pytest.mark.parametrize(
    ("code", "verdict", "pending"),
    [
        (ErrorCode.INELIGIBLE_REPLICA, IsrChangeRetry.DONE, False),
        (ErrorCode.INVALID_UPDATE_VERSION, IsrChangeRetry.DONE, True),  # newer metadata is on its way
        (ErrorCode.UNKNOWN_SERVER_ERROR, IsrChangeRetry.AGAIN, True),
        (-1, IsrChangeRetry.AGAIN, True),
    ],
)
def test_the_error_of_an_isr_change_decides_whether_it_is_retried(
    code: int, verdict: IsrChangeRetry, pending: bool
) -> None:
    replicas = in_sync(STATE._replace(isr=(1, 2)))
    fetched(replicas, id=3, offset=9, leader_end=9)
    change = replicas.expansion(0)
    assert change is not None
    assert replicas.on_change_failed(change, code) is verdict
    assert (replicas.pending is not None) == pending
    assert replicas.maximal == ({1, 2, 3} if pending else {1, 2})


def test_only_newer_metadata_replaces_a_pending_change() -> None:
    replicas = in_sync(STATE._replace(isr=(1, 2)))
    fetched(replicas, id=3, offset=9, leader_end=9)
    change = replicas.expansion(0)
    assert change is not None
    replicas.update(STATE._replace(isr=(1,), partition_epoch=7), 0)
    assert replicas.pending is change
    replicas.update(STATE._replace(isr=(1, 3), replicas=(1, 3, 4), partition_epoch=9), 0)
    assert (replicas.isr, replicas.pending is None, set(replicas.followers)) == ((1, 3), True, {3, 4})
    assert replicas.followers[3].end_offset == 9
    replicas.on_change_accepted(change, (1, 2, 3), 5, 8)
    assert replicas.on_change_failed(change, -1) is IsrChangeRetry.DONE
    assert replicas.isr == (1, 3)
    assert (replicas.broker_epoch(3), replicas.broker_epoch(9)) == (30, -1)


@given(
    ends=st.lists(st.integers(0, 20), min_size=2, max_size=2),
    isr=st.sampled_from([(1,), (1, 2), (1, 3), (1, 2, 3)]),
    own=st.integers(0, 20),
)
def test_committed_records_are_on_all_in_sync_replicas(ends: list[int], isr: tuple[int, ...], own: int) -> None:
    replicas = in_sync(STATE._replace(isr=isr))
    for id, end in zip((2, 3), ends, strict=True):
        fetched(replicas, id, end, 20)
    committed = replicas.committed(own, 0, PATIENCE)
    assert committed <= min([own, *(end for id, end in zip((2, 3), ends, strict=True) if id in isr)])
    assert replicas.complete == (isr == (1, 2, 3))
    if replicas.complete:
        assert committed == replicas.min_end_offset(own)
