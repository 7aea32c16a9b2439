"""Decides where a follower truncates or restarts its log to match the leader.

Two logs are identical as far as they have the same leader epochs at the same offsets (KIP-101, KIP-595).
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from moldau.core.log.leader_epoch_cache import UNDEFINED, LeaderEpochCache


def truncation_offset(epochs: LeaderEpochCache, end_offset: int, leader_epoch: int, leader_end: int) -> int:
    """Return the offset to truncate to, given that `leader_epoch` ends at `leader_end` on the leader.

    If the follower's log lacks that epoch, return the end of its latest earlier epoch. The follower then fetches again
    to compare that epoch.
    """
    known, known_end = epochs.end_offset_for(leader_epoch, end_offset)
    if known == UNDEFINED:
        return min(leader_end, end_offset)
    if known != leader_epoch:
        return min(known_end, end_offset)
    return min(known_end, leader_end, end_offset)


class OutOfRangeAction(Enum):
    """What a follower does after OFFSET_OUT_OF_RANGE."""

    TRUNCATE = "truncate the log to the offset"
    RESET = "empty the log, and begin at the offset"
    RETRY = "fetch again"


class OutOfRangeStep(NamedTuple):
    action: OutOfRangeAction
    offset: int


def after_out_of_range(end_offset: int, leader_start: int, leader_end: int) -> OutOfRangeStep:
    """Return what a follower must do when its `end_offset` is outside the leader's log."""
    if leader_end < end_offset:  # an unclean election has lost the records after `leader_end`
        return OutOfRangeStep(OutOfRangeAction.TRUNCATE, leader_end)
    if leader_start > end_offset:
        return OutOfRangeStep(OutOfRangeAction.RESET, leader_start)
    return OutOfRangeStep(OutOfRangeAction.RETRY, end_offset)  # the offset is back in the leader's range by now
