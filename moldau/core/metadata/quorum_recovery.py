"""Builds the metadata for a quorum that was recovered from one surviving node.

The survivor may lack the last committed changes. So producer ids, epochs and node ids jump past any value that the old
quorum may have used. No leader or ISR is trusted: every broker is fenced, and `log_comparison` elects the leaders.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from moldau.core.base.options import INT_MAX
from moldau.core.metadata.brokers.departed_brokers import MAX_ID
from moldau.core.metadata.image.metadata_image import (
    CLUSTER_DEFAULT,
    NO_LEADER,
    MetadataImage,
    PartitionImage,
    ResourceType,
)

PRODUCER_ID_JUMP = 1_000_000_000
EPOCH_STEP = 1_000_000
NODE_ID_JUMP = 100


def recovered_image(image: MetadataImage, voters: Iterable[int] = ()) -> MetadataImage:
    """Return the image for the recovered quorum's first snapshot. `voters` are the old voters."""
    topics = [
        topic._replace(partitions=tuple(map(_without_leader, topic.partitions)))
        for topic in image.topics_by_id.values()
    ]
    return dataclasses.replace(
        image,
        brokers={id: dataclasses.replace(broker, fenced=True) for id, broker in image.brokers.items()},
        topics_by_id={topic.id: topic for topic in topics},
        topics_by_name={topic.name: topic for topic in topics},
        next_producer_id=image.next_producer_id + PRODUCER_ID_JUMP,
        configs={**image.configs, (ResourceType.BROKER, CLUSTER_DEFAULT): _with_reserved_node_ids(image, voters)},
    )


def _with_reserved_node_ids(image: MetadataImage, voters: Iterable[int]) -> dict[str, str]:
    """Return the cluster-wide configs with a range of node ids reserved.

    The old quorum may have had nodes that the surviving node does not know. `serve --join` skips the reserved range, so
    that it does not reuse their ids.
    """
    defaults = image.config(ResourceType.BROKER, CLUSTER_DEFAULT)
    stored = defaults.get(MAX_ID, "")
    highest = max([*image.brokers, *voters, int(stored) if stored.isdecimal() else 0])
    return {**defaults, MAX_ID: str(min(highest + NODE_ID_JUMP, INT_MAX))}


def complete_replicas(partition: PartitionImage) -> tuple[int, ...]:
    """Return the replicas that have every committed record, according to the metadata."""
    return tuple(dict.fromkeys((*partition.isr, *partition.eligible))) or partition.last_known_eligible


def awaits_first_leader(partition: PartitionImage) -> bool:
    """Return whether a partition has had no leader since the quorum was recovered.

    Recovery marks this by setting the leader epoch to a multiple of EPOCH_STEP.
    """
    return partition.leader == NO_LEADER and partition.leader_epoch > 0 and partition.leader_epoch % EPOCH_STEP == 0


def _without_leader(partition: PartitionImage) -> PartitionImage:
    """Return a partition's state after a quorum recovery: leaderless, and with much higher epochs."""
    leaderless = partition._replace(
        leader=NO_LEADER,
        # Raise the epoch by more than EPOCH_STEP, to a multiple of EPOCH_STEP.
        leader_epoch=(partition.leader_epoch // EPOCH_STEP + 2) * EPOCH_STEP,
        partition_epoch=partition.partition_epoch + EPOCH_STEP,
    )
    if len(partition.replicas) == 1:
        return leaderless
    # Also store the replicas that have all committed records as the "last known ELR". Unlike the ELR itself, that list
    # survives a crash of these brokers and does not need the ELR feature.
    complete = complete_replicas(partition)
    return leaderless._replace(isr=(), eligible=tuple(sorted(complete)), last_known_eligible=complete)
