"""Computes leader and ISR changes when a broker leaves or returns, and for periodic elections."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from moldau.core.metadata.brokers.log_directories import directory_of
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage
from moldau.core.metadata.partitions.partition_change import (
    ElectionRules,
    ElectionStrategy,
    LeaderCandidates,
    PartitionTarget,
    TopicConfigLookup,
    build_partition_change,
    election_rules,
)
from moldau.core.protocol.stored.metadata import PartitionChangeRecord


def remove_from_isrs(
    image: MetadataImage,
    broker_id: int,
    settings: TopicConfigLookup,
    *,
    lost: bool = False,
    directories: Collection[bytes] | None = None,
) -> Iterator[PartitionChangeRecord]:
    """Remove a broker from all ISRs, and elect other leaders for its partitions.

    If eligible leader replicas (ELR) are disabled, the last ISR member stays in the ISR but stops leading. `lost` says
    that the broker may have lost records, so it is removed from the ELR too. `directories` limits the change to
    replicas in these directories.
    """
    candidates = LeaderCandidates(image, without=broker_id)

    def without(partition: PartitionImage) -> PartitionTarget:
        left = [replica for replica in partition.isr if replica != broker_id]
        return PartitionTarget(in_sync=left, lost=(broker_id,) if lost else ())

    def concerned(partition: PartitionImage) -> bool:
        if directories is not None and directory_of(partition, broker_id) not in directories:
            return False
        return broker_id in partition.isr or partition.leader == broker_id or (lost and broker_id in partition.eligible)

    yield from _changes(image, concerned, without, candidates, settings)


def move_leadership_away(
    image: MetadataImage, broker_id: int, settings: TopicConfigLookup
) -> Iterator[PartitionChangeRecord]:
    """Move leadership away from a hung broker wherever another in-sync replica can lead.

    The broker keeps leading its other partitions, because it may still be alive. Where the broker loses leadership, it
    also leaves the ISR, so that it does not delay acknowledgements. However, it stays in an ISR that would otherwise
    fall below `min.insync.replicas`.
    """
    candidates = LeaderCandidates(image, without=broker_id)
    for topic in image.topics_by_id.values():
        for index, partition in enumerate(topic.partitions):
            left = [replica for replica in partition.isr if replica != broker_id]
            if partition.leader != broker_id or not any(candidates.may_lead(partition, replica) for replica in left):
                continue
            rules = election_rules(image, topic, settings)
            target = PartitionTarget(in_sync=left if len(left) >= rules.min_in_sync else None)
            record = build_partition_change((topic, index), target, candidates, rules)
            if record is not None:
                yield record


def elect_for_unfenced(
    image: MetadataImage, broker_id: int, settings: TopicConfigLookup
) -> Iterator[PartitionChangeRecord]:
    """Elect leaders for the leaderless partitions of a broker that is being unfenced."""
    candidates = LeaderCandidates(image, also=broker_id)

    def leaderless(partition: PartitionImage) -> bool:
        return partition.leader == NO_LEADER and broker_id in partition.replicas

    yield from _changes(image, leaderless, _unchanged, candidates, settings)


def elect_preferred(image: MetadataImage, settings: TopicConfigLookup) -> Iterator[PartitionChangeRecord]:
    """Elect the preferred replica wherever it is in sync."""

    def elsewhere(partition: PartitionImage) -> bool:
        return partition.leader != partition.replicas[0] and partition.replicas[0] in partition.isr

    yield from _changes(
        image,
        concerned=elsewhere,
        target=_unchanged,
        candidates=LeaderCandidates(image),
        settings=settings,
        choice=ElectionStrategy.PREFERRED,
    )


def elect_uncleanly(image: MetadataImage, settings: TopicConfigLookup) -> Iterator[PartitionChangeRecord]:
    """Elect leaders for leaderless partitions, uncleanly where the topic allows it."""

    def leaderless(partition: PartitionImage) -> bool:
        return partition.leader == NO_LEADER

    candidates = LeaderCandidates(image)
    for record in _changes(image, leaderless, _unchanged, candidates, settings):
        if record.leader >= 0:
            yield record


def leads_any(image: MetadataImage, broker_id: int) -> bool:
    """Return whether a broker leads any partition."""
    return any(partition.leader == broker_id for topic in image.topics_by_id.values() for partition in topic.partitions)


def is_imbalanced(image: MetadataImage) -> bool:
    """Return whether any replicated partition is not led by its preferred replica."""
    partitions = (partition for topic in image.topics_by_id.values() for partition in topic.partitions)
    return any(len(partition.replicas) > 1 and partition.leader != partition.replicas[0] for partition in partitions)


def shares_an_isr(image: MetadataImage, broker_id: int) -> bool:
    """Return whether a broker is in any ISR that has other members too."""
    partitions = (partition for topic in image.topics_by_id.values() for partition in topic.partitions)
    return any(broker_id in partition.isr and len(partition.isr) > 1 for partition in partitions)


def _unchanged(_partition: PartitionImage) -> PartitionTarget:
    """Return a target that requests no change, so that only the leader election runs."""
    return PartitionTarget()


def _changes(
    image: MetadataImage,
    concerned: Callable[[PartitionImage], bool],
    target: Callable[[PartitionImage], PartitionTarget],
    candidates: LeaderCandidates,
    settings: TopicConfigLookup,
    choice: ElectionStrategy | None = None,
) -> Iterator[PartitionChangeRecord]:
    """Yield the change records for the partitions that `concerned` selects. `target` gives each desired state.

    Without `choice`, the rules of each topic decide the election strategy.
    """
    for topic in image.topics_by_id.values():
        rules: ElectionRules | None = None
        for index, partition in enumerate(topic.partitions):
            if not concerned(partition):
                continue
            rules = rules or election_rules(image, topic, settings)
            strategy = choice or rules.choice
            record = build_partition_change((topic, index), target(partition), candidates, rules, strategy)
            if record is not None:
                yield record
