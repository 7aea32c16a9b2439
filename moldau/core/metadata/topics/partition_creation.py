"""Handles CreatePartitions, with Kafka's checks and messages. Existing partitions never change."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.configs.config_records import is_conditional
from moldau.core.metadata.decision import Decision, MetadataRecord, MutationQuotaCheck, unlimited
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType, TopicImage
from moldau.core.metadata.mirrors.mirrored_topics import mirror_of
from moldau.core.metadata.partitions.new_history import highest_epoch
from moldau.core.metadata.topics import placement_constraints, replica_placer
from moldau.core.metadata.topics.replica_placer import Placer, random_placer
from moldau.core.metadata.topics.tenant_policy import TenantTopicPolicy
from moldau.core.metadata.topics.topic_creation import DUPLICATE_TOPIC, TOO_MANY_PARTITIONS, RandomBytes, new_partition
from moldau.core.metadata.topics.topic_records import OPERATIONS_MAX
from moldau.core.protocol.mirrors import HISTORY_GAP

CONDITIONAL = (
    "The topic has moldau.append.condition=key-version: with more partitions its keys would map differently. "
    "Create a new topic and copy the records."
)


class NewPartitions(NamedTuple):
    """A topic, its new partition count, and optionally the replicas of each new partition."""

    name: str
    partitions: int
    assignments: Sequence[Sequence[int]] | None = None
    by_mirror: bool = False


# By topic name, in request order; None means success.
PartitionCreationResults = dict[str, Refusal | None]


def decide_partition_creation(
    image: MetadataImage,
    growths: Sequence[NewPartitions],
    random: RandomBytes,
    admit: MutationQuotaCheck = unlimited,
    policy: TenantTopicPolicy | None = None,
    avoided: Collection[int] = (),
) -> Decision[PartitionCreationResults]:
    """Add partitions, with one result per name. A rejected topic does not affect the others."""
    policy = policy or TenantTopicPolicy(image)
    place = random_placer(random, avoided)
    counts = Counter(growth.name for growth in growths)
    outcomes: PartitionCreationResults = {}
    records: list[MetadataRecord] = []
    for growth in growths:
        if counts[growth.name] > 1:
            outcomes[growth.name] = DUPLICATE_TOPIC
            continue
        new = _add_partitions(image, growth, OPERATIONS_MAX - len(records), admit, policy, place)
        if isinstance(new, Refusal):
            outcomes[growth.name] = new
        else:
            outcomes[growth.name] = None
            records += new
            policy.add_partitions(growth.name, len(new))
    return Decision(records, outcomes)


def _add_partitions(
    image: MetadataImage,
    growth: NewPartitions,
    room: int,
    admit: MutationQuotaCheck,
    policy: TenantTopicPolicy,
    place: Placer,
) -> list[MetadataRecord] | Refusal:
    """Return the records that add partitions to one topic, or an error.

    `room` is the number of partitions that the request may still create.
    """
    topic = image.topics_by_name.get(growth.name)
    if topic is None:
        return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    count = len(topic.partitions)
    more = growth.partitions - count
    if more == 0:
        return Refusal(ErrorCode.INVALID_PARTITIONS, f"Topic already has {count} partition(s).")
    if more < 0:
        text = (
            f"The topic {growth.name} currently has {count} partition(s); {growth.partitions} would not be an increase."
        )
        return Refusal(ErrorCode.INVALID_PARTITIONS, text)
    if growth.assignments is not None and len(growth.assignments) != more:
        text = (
            f"Attempted to add {more} additional partition(s), but only {len(growth.assignments)} assignment(s) "
            "were specified."
        )
        return Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)
    if is_conditional(image.config(ResourceType.TOPIC, growth.name)):
        return Refusal(ErrorCode.INVALID_PARTITIONS, CONDITIONAL)
    if not growth.by_mirror and (mirror := mirror_of(image, growth.name)):
        return Refusal(ErrorCode.POLICY_VIOLATION, f"Mirror {mirror} copies this topic. Add partitions at its source.")
    if more > room:
        return TOO_MANY_PARTITIONS
    refused = policy.partitions_refusal(growth.name, more) or admit(more)
    if refused is not None:
        return refused
    placed = _place_replicas(image, topic, more, growth.assignments, place)
    if isinstance(placed, Refusal):
        return placed
    live = {broker.id for broker in image.live_brokers()}
    # An epoch of at least HISTORY_GAP shows that the topic was restored or mirrored. The original topic may have had
    # more partitions. Start the new partitions at the topic's highest epoch, so that readers do not mistake them for
    # those lost partitions.
    epoch = highest_epoch([topic])
    epoch = epoch if epoch >= HISTORY_GAP else 0
    return [
        new_partition(image, topic.id, index, replicas, live, epoch) for index, replicas in enumerate(placed, count)
    ]


def _place_replicas(
    image: MetadataImage, topic: TopicImage, more: int, assignments: Sequence[Sequence[int]] | None, place: Placer
) -> list[list[int]] | Refusal:
    """Choose the replicas of a topic's new partitions, or validate their manual assignments."""
    factor = len(topic.partitions[0].replicas) - len(topic.partitions[0].removing)  # ignore replicas that are leaving
    settings = image.config(ResourceType.TOPIC, topic.name)
    if assignments is None:
        return place(placement_constraints.supporting_brokers(image, settings), more, factor)
    for index, replicas in enumerate(assignments, len(topic.partitions)):
        problem = replica_placer.assignment_problem(image, index, replicas, factor)
        problem = problem or placement_constraints.constraint_problem(image, settings, replicas)
        if problem is not None:
            return Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, problem)
    return [list(replicas) for replicas in assignments]
