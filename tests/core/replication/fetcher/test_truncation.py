"""Where two logs agree, by their leader epochs alone."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.replication.fetcher.truncation import (
    OutOfRangeAction,
    OutOfRangeStep,
    after_out_of_range,
    truncation_offset,
)


@pytest.mark.parametrize(
    ("entries", "end", "leader", "cut"),
    [
        ([(0, 0), (2, 10)], 20, (2, 15), 15),  # the leader's epoch 2 was shorter
        ([(0, 0), (2, 10)], 20, (1, 12), 10),  # epoch 1 was never here: where 0 ended
        ([(0, 0), (2, 10)], 20, (0, 5), 5),
        ([(3, 0)], 20, (1, 7), 0),  # nothing in common
        ([], 0, (1, 7), 0),
    ],
)
def test_the_log_is_truncated_where_it_diverges_from_the_leader(
    entries: list[tuple[int, int]], end: int, leader: tuple[int, int], cut: int
) -> None:
    assert truncation_offset(LeaderEpochCache(entries), end, *leader) == cut


def epochs_of(log: list[int]) -> LeaderEpochCache:
    found = LeaderEpochCache()
    for offset, epoch in enumerate(log):
        found.assign(epoch, offset)
    return found


@given(
    common=st.lists(st.integers(0, 3), max_size=6),
    mine=st.lists(st.sampled_from((4, 6, 8)), max_size=6),
    theirs=st.lists(st.sampled_from((5, 7, 9)), max_size=6),
)
def test_logs_are_cut_to_just_what_they_have_in_common(common: list[int], mine: list[int], theirs: list[int]) -> None:
    """Each number is the epoch of the batch at that offset; no two leaders had the same epoch."""
    follower = sorted(common) + sorted(mine)
    leader = sorted(common) + sorted(theirs)
    leader_epochs = epochs_of(leader)
    for _ in range(20):
        epochs = epochs_of(follower)
        if not follower:
            break
        known, end = leader_epochs.end_offset_for(epochs.latest, len(leader), 10)
        if known == epochs.latest and end >= len(follower):
            break  # the leader sends what follows
        cut = truncation_offset(epochs, len(follower), known, end)
        assert cut < len(follower), "nothing was cut, and the leader would say the same again"
        del follower[cut:]
    assert follower == sorted(common)


@pytest.mark.parametrize(
    ("end", "leader_start", "leader_end", "step"),
    [
        (10, 0, 7, OutOfRangeStep(OutOfRangeAction.TRUNCATE, 7)),
        (10, 12, 30, OutOfRangeStep(OutOfRangeAction.RESET, 12)),
        (10, 5, 30, OutOfRangeStep(OutOfRangeAction.RETRY, 10)),
        (10, 10, 10, OutOfRangeStep(OutOfRangeAction.RETRY, 10)),
    ],
)
def test_out_of_range_leads_to_the_step_that_the_leader_offsets_require(
    end: int, leader_start: int, leader_end: int, step: OutOfRangeStep
) -> None:
    assert after_out_of_range(end, leader_start, leader_end) == step
