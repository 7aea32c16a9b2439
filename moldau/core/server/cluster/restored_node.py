"""Finds the replicas that are incomplete on a node that was restored from a backup.

The nodes of a cluster are backed up at slightly different times. If a reassignment finishes in between, the cluster
counts a replica as complete although the node's backup has only a part of it, or nothing.

`moldau restore` creates RESTORED_FILE. At the next start, the node compares the metadata in its backup with the
cluster's metadata to find such replicas. If an incomplete replica cannot be copied from another broker, the node stops.
It writes the reason into RESTORED_FILE, so that later starts report that reason too.
"""

from __future__ import annotations

from moldau.core.metadata.image.metadata_image import MetadataImage


def incomplete_replicas(backup: MetadataImage, current: MetadataImage, node_id: int) -> set[tuple[bytes, int]]:
    """Return the replicas that the cluster counts as complete, but that are incomplete in the backup.

    Each replica is a pair of topic id and partition.
    """
    return {
        (topic.id, index)
        for topic in current.topics_by_id.values()
        if (earlier := backup.topics_by_id.get(topic.id)) is not None
        for index, (now, then) in enumerate(zip(topic.partitions, earlier.partitions, strict=False))
        if node_id in (*now.isr, *now.eligible)
        and (node_id not in then.replicas or (node_id in then.adding and node_id not in then.isr))
    }


def loss_notice(current: MetadataImage, incomplete: set[tuple[bytes, int]]) -> str:
    """Return a message about the partitions whose only replica is incomplete, or "" if there are none."""
    topics = current.topics_by_id
    names = sorted(
        f"{topics[id].name}-{index}" for id, index in incomplete if len(topics[id].partitions[index].replicas) == 1
    )
    if not names:
        return ""
    return (
        f"This node's backup lacks records of {', '.join(names)}: a reassignment ended between the backups of the "
        "nodes. Replace each of these directories with the other broker's copy, which has the suffix -stray"
    )
