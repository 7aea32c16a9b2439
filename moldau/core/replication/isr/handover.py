"""Decides when a leader that restarted after a crash must hand over to a follower with a longer log.

A crash can remove records after a log's last checkpoint, and recovery cannot tell that they existed. Normally the
controller notices such a loss by comparing the logs of all replicas. If that comparison was not possible, the loss
first shows when a follower has more records than the leader. These records may never have been committed, so the leader
is not marked as damaged. Instead, the leader makes itself and that follower the only ISR members, and then steps down.
This is safe whether or not the records were committed.
"""

from __future__ import annotations

from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.replication.partition import Partition


def is_successor(partition: Partition, state: PartitionImage, follower: int, offset: int, last_epoch: int) -> bool:
    """Return whether a follower with a longer log must become the leader instead of being truncated.

    The follower's log ends at `offset` in `last_epoch`.
    """
    log = partition.log
    in_sync = partition.in_sync
    if in_sync is None or follower in in_sync.isr or follower not in in_sync.followers or follower in in_sync.lost:
        return False
    if not log.durable or not offset > log.end_offset == log.replica.recovered_end:
        return False
    # The follower must have every committed record. This is certain if the controller lists it as eligible, or if its
    # log contains the leader's whole log.
    if follower in state.eligible or not log.end_offset:
        return True
    return log.end_offset_for(last_epoch, partition.leader_epoch) == (last_epoch, log.end_offset)
