"""Where a follower truncates its log, or restarts it, to match the leader. Pure.

Two logs are identical as far as they have the same leader epochs at the same offsets (KIP-101, KIP-595).
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from moldau.core.log.epochs import UNDEFINED, LeaderEpochs


def where_to_cut(epochs: LeaderEpochs, end_offset: int, leader_epoch: int, leader_end: int) -> int:
    """The offset to truncate to, given that `leader_epoch` ends at `leader_end` on the leader.

    If this log lacks that epoch, it is truncated to the end of the previous one, and the follower fetches again.
    """
    known, known_end = epochs.end_offset_for(leader_epoch, end_offset)
    if known == UNDEFINED:
        return min(leader_end, end_offset)
    if known != leader_epoch:
        return min(known_end, end_offset)
    return min(known_end, leader_end, end_offset)


class Way(Enum):
    """What a follower does after OFFSET_OUT_OF_RANGE."""

    CUT = "truncate the log to the offset"
    ANEW = "empty the log, and begin at the offset"
    GO_ON = "fetch again"


class Step(NamedTuple):
    way: Way
    offset: int


def after_out_of_range(end_offset: int, leader_start: int, leader_end: int) -> Step:
    """The action for a follower whose `end_offset` is outside the leader's log."""
    if leader_end < end_offset:  # an unclean election lost the records after it
        return Step(Way.CUT, leader_end)
    if leader_start > end_offset:
        return Step(Way.ANEW, leader_start)
    return Step(Way.GO_ON, end_offset)  # the leader has moved on since
