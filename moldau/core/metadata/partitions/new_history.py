"""Raises a partition's leader epoch above any epoch that another copy of the partition may have used.

After a restore from a backup or the promotion of a mirror, new records may get the offsets of lost records. Readers can
tell the new records from the lost ones only if their leader epochs differ. The epochs of the lost records are unknown,
so the new epoch is derived from the clock. An epoch from the clock rises by one per second, which is faster than
elections raise an epoch.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.core.metadata.image.metadata_image import PartitionImage, TopicImage
from moldau.core.metadata.quorum_recovery import EPOCH_STEP, awaits_first_leader
from moldau.core.metadata.topics.topic_records import partition_record
from moldau.core.protocol.mirrors import HISTORY_GAP
from moldau.core.protocol.stored.metadata import PartitionRecord

ORIGIN_S = 1_735_689_600  # the start of 2025
CLOCK_EPOCH_MAX = 2_000_000_000  # reached in 2088; the limit keeps a wrong clock from overflowing the 32-bit epoch


def highest_epoch(topics: Iterable[TopicImage]) -> int:
    """Return the highest leader epoch of these topics, or 0 if there are none."""
    return max((partition.leader_epoch for topic in topics for partition in topic.partitions), default=0)


def first_epoch(known_epoch: int, wall_ms: int) -> int:
    """Return the leader epoch to start with after a restore or the promotion of a mirror.

    `known_epoch` is the highest epoch that is known to have been used.
    """
    return max(known_epoch + HISTORY_GAP, min(wall_ms // 1000 - ORIGIN_S, CLOCK_EPOCH_MAX))


def epoch_records(topics: Iterable[TopicImage], epoch: int) -> list[PartitionRecord]:
    """Return the records that raise all partitions of these topics to a leader epoch. The leaders stay the same."""
    # A PartitionChangeRecord can only add 1 to the epoch, so each partition is written again as a whole.
    return [
        partition_record(topic.id, index, _raised(old, epoch))
        for topic in topics
        for index, old in enumerate(topic.partitions)
        if old.leader_epoch < epoch
    ]


def _raised(partition: PartitionImage, epoch: int) -> PartitionImage:
    """Return a partition with a leader epoch of at least `epoch`."""
    # Keep the epoch a multiple of EPOCH_STEP. That marks a partition that has had no leader since a quorum recovery.
    if awaits_first_leader(partition):
        epoch += -epoch % EPOCH_STEP
    return partition._replace(leader_epoch=epoch, partition_epoch=partition.partition_epoch + 1)
