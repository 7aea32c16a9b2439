"""Decides when a leader that restarted after a crash must hand over to a follower with a longer log.

Recovery cannot detect missing records above the last checkpoint. If the controller could not compare the logs of all
replicas, the first sign is a follower with more records. These records may just be uncommitted, so the leader does not
count as damaged. It makes the follower its only peer in the ISR and steps down, which is safe either way.
"""

from __future__ import annotations

from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.partition import Partition


def is_successor(partition: Partition, state: PartitionImage, follower: int, offset: int, last_epoch: int) -> bool:
    """Return whether a follower with a longer log must become the leader instead of being truncated.

    The follower's log ends at `offset` in `last_epoch`.
    """
    log, in_sync = partition.log, partition.in_sync
    if in_sync is None or follower in in_sync.isr or follower not in in_sync.followers or follower in in_sync.lost:
        return False
    if not log.durable or not offset > log.end_offset == log.replica.recovered_end:
        return False
    # The follower must have every committed record: the controller knows so, or its log contains the leader's log.
    if follower in state.eligible or not log.end_offset:
        return True
    return log.end_offset_for(last_epoch, partition.leader_epoch) == (last_epoch, log.end_offset)
