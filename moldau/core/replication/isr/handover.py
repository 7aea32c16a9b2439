"""A leader that restarted after a crash hands over to a follower with a longer log.

A start cannot see that records above the last checkpoint are missing. If the controller could not compare the logs of
all replicas, the first sign is a follower that has more. That follower may only have uncommitted records, so the leader
does not count as damaged. It makes the follower its only peer in the ISR and steps down, which is safe in both cases.
"""

from __future__ import annotations

from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.partition import Partition


def is_successor(partition: Partition, state: PartitionImage, follower: int, offset: int, last_epoch: int) -> bool:
    """Whether a follower whose log ends at `offset` in `last_epoch` must lead instead of being truncated."""
    log, in_sync = partition.log, partition.in_sync
    if in_sync is None or follower in in_sync.isr or follower not in in_sync.followers or follower in in_sync.lost:
        return False
    if not log.durable or not offset > log.end_offset == log.replica.recovered_end:
        return False
    # It must have every committed record: either the controller knows that, or its log contains this one.
    if follower in state.eligible or not log.end_offset:
        return True
    return log.end_offset_for(last_epoch, partition.leader_epoch) == (last_epoch, log.end_offset)
