"""Finds the replicas that a restored node lacks, because a reassignment ended between the backups of its cluster.

`moldau restore` leaves RESTORED_FILE. At the next start the node compares the metadata of its own backup with the
cluster's. A replica that counts as complete only in the cluster's was still being copied, or was already given up.
If it cannot be copied again, the node stops, and the file keeps the reason for later starts.
"""

from __future__ import annotations

from moldau.core.metadata.image.metadata_image import MetadataImage


def incomplete_replicas(backup: MetadataImage, current: MetadataImage, node_id: int) -> set[tuple[bytes, int]]:
    """The replicas, by topic id and partition, that the cluster relies on although the backup has only a part."""
    return {
        (topic.id, index)
        for topic in current.topics_by_id.values()
        if (earlier := backup.topics_by_id.get(topic.id)) is not None
        for index, (now, then) in enumerate(zip(topic.partitions, earlier.partitions, strict=False))
        if node_id in (*now.isr, *now.eligible)
        and (node_id not in then.replicas or (node_id in then.adding and node_id not in then.isr))
    }


def loss_notice(current: MetadataImage, incomplete: set[tuple[bytes, int]]) -> str:
    """What to tell the operator if an incomplete replica is its partition's only one; otherwise empty."""
    topics = current.topics_by_id
    names = sorted(
        f"{topics[id].name}-{index}" for id, index in incomplete if len(topics[id].partitions[index].replicas) == 1
    )
    if not names:
        return ""
    return (
        f"This node's backup lacks records of {', '.join(names)}: a reassignment ended between the backups of the "
        "nodes. Replace each of these directories with that of the other broker, which keeps it with the suffix -stray"
    )
